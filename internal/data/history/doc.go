// Package history keeps the store's latest changes for watches, reads of older revisions, and undo.
//
// An Event is a change to one key at one revision. Recent events are kept in a list and share their records with the
// current entries. Older ones move to the archive, which compresses them in blocks. The oldest blocks are dropped when
// space runs out. Readers get the same events from the list and from the archive.
//
// The history is part of the replicated state, so it is deterministic like package kv. It knows nothing about commands.
// Where its limits depend on the size of the data, the caller passes that size in bytes (kv.State.Memory).
//
// # Changing the history
//
// The state machine owns a Recorder:
//
//	add     Add for each changed key, then Finish and SetTime (recorder.go, times.go)
//	trim    Archive, Overflow and Shorten after each command; Drop, Compact and Erase on request (retention.go)
//	hash    Digest
//	save    an Encoder splits the history into parts for a snapshot; a Decoder reassembles them (sections.go)
//
// # Reading the history
//
// All other code gets a History, which never changes and needs no lock:
//
//	iterate   Events, Scan and Revisions go forward; Backward and KeyEvents go back
//	rewind    Rewind for a range of keys, Before for one
//	times     Time and RevisionAt convert between revisions and times
//
// archive.go, block.go and patch.go implement the archive. index.go lets readers skip the changes of other keys.
// order.go restores the order in which a transaction made its changes. format12.go converts a history that lacks it.
package history
