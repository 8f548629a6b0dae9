// Package backupfile reads and writes the backup format. Exports, imports and saved undo plans use the same format.
// Package backup decides where backups are stored, and encrypts and signs them.
//
// # Format
//
// A backup has one JSON object per line (NDJSON): first the tokens, then the entries in key order, and finally a
// trailer. Blank lines are ignored, and unknown fields are errors.
//
//	{"token":"app","value_b64":"…"}
//	{"key":"color","value":"blue","create_revision":2,"mod_revision":5,"version":2,"protected":true}
//	{"key_b64":"/w==","value":"","create_revision":7,"mod_revision":7,"version":1,"protected":true}
//	{"end":true,"items":2,"revision":9,"tokens":1}
//
// A token line contains the token's name and an encoded kv.SavedToken. Tokens come first so that a restore knows,
// before it writes any keys, whether tokens will protect them. The revocation of a deleted token's certificates is also
// a token line; see kv.SavedRevocation.
//
// An entry is an api.Entry, in the notation of package kvjson. Only its key and its value are required. A key with a
// lease also has "lease" (the ID), "ttl" (the full TTL) and "expires" (an RFC 3339 time).
//
// If a cluster requires authentication, each entry of its exports is marked as protected. The mark is on the entries,
// not in the trailer, because an import writes keys long before it reads the trailer, and because a part of an export
// must keep the mark. Tokens cannot replace the mark: a cluster with a secret may have none, and an export may omit
// them.
//
// The trailer is an api.Trailer. It contains the store's revision and the counts of items (entries and deletes) and
// tokens, so that a reader can detect missing lines. Only an ordinary import may omit it.
//
// Imports and saved plans can also delete keys. In a saved plan, "replaces" is the revision of the version that the
// line replaces, or 0 if the key was missing:
//
//	{"key":"color","value":"red","mod_revision":2,"replaces":5}
//	{"key":"size","delete":true,"replaces":8}
package backupfile
