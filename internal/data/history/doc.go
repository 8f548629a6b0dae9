// Package history keeps the store's latest changes for watches, reads of older revisions, and undo.
//
// A revision numbers one atomic change of the store, and is not a log index. An entry is a key with its value and
// metadata, not a log entry. A record is the immutable stored form of an entry, and "the data" means all current
// entries.
//
// An Event is a change to one key at one revision. Recent events are kept in a list and share their records with the
// current entries. Older ones move to the archive, which compresses them in blocks. The oldest blocks are dropped when
// space runs out. Readers get the same events from the list and from the archive.
//
// The package knows nothing about commands. Where its limits depend on the size of the data, the caller passes that
// size in bytes (kv.State.Memory).
//
// # Invariants
//
// The history is complete after History.Compacted, and revisions are only dropped whole and oldest first. So a reader
// that starts after that revision misses no event, and needs no other check.
//
// The history is part of the replicated state, so that a watch can resume on any member. Members compare checksums of
// it, and one that differs from the majority stops serving. All members must therefore end their blocks and drop
// revisions at the same points, whichever build they run and whenever they last loaded a snapshot. That is why sizes
// are calculated instead of measured, and why the package reads no clock. A constant or formula that is "part of the
// format" affects these results. Changing it requires a new feature level, which all members adopt at the same log
// entry; otherwise, the first upgraded member would differ from the others.
//
// Events are never changed in place. A History shares their memory with the Recorder and reads it without a lock, so
// the Recorder only appends, or switches to a new array.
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
