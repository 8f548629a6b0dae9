// Package history keeps the latest changes of the store, for watches, for reads of older revisions, and for undo.
//
// An Event is the change of one key at one revision. Recent events are in a list, and share their records with the
// current entries. Older ones move to the archive, which compresses them in blocks. The oldest blocks are dropped when
// space runs out. Readers get the same events from the list and from the archive.
//
// The history is part of the replicated state, so it is deterministic like package kv. It knows nothing about commands.
// Where its limits depend on the size of the data, the caller passes that size in bytes (kv.State.Memory).
//
// # Changing it
//
// The state machine owns a Recorder:
//
//	add     Add for each changed key, then Finish and SetTime (recorder.go, times.go)
//	trim    Archive, Overflow and Shorten after each command; Drop, Compact and Erase on request (retention.go)
//	hash    Digest
//	save    an Encoder splits it into parts for a snapshot, and a Decoder joins them again (sections.go)
//
// # Reading it
//
// Everyone else gets a History, which never changes and needs no lock:
//
//	iterate   Events, Scan and Revisions go forward; Backward and KeyEvents go back
//	rewind    Rewind for all keys, Before for one
//	times     Time and RevisionAt convert between revisions and times
//
// archive.go, block.go and patch.go implement the archive.
package history
