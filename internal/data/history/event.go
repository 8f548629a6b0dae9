package history

import (
	"cmp"

	"github.com/cespare/xxhash/v2"

	"pontoon/internal/data/codec"
	"pontoon/internal/data/record"
)

// Event is one change of one key. A revision has at most one event per key.
type Event struct {
	Revision int64
	Deleted  bool
	Order    uint32       // sorting a revision's events by Order and then by key puts them in operation order
	Entry    record.Entry // the stored entry; for a delete, only Key and ModRevision, which is Revision
	Prev     record.Entry // the entry before the change; ModRevision is 0 if there was none
}

// The history records the author of each revision: the name of a token or a user, kv.AnonymousName, or one of these.
const (
	AuthorRoot    = "root" // a client with the cluster secret
	AuthorExpiry  = "\x00" // a lease has expired; no name contains this byte
	AuthorUnknown = ""     // the revision was loaded from another store
)

// event is one change of one key. At most one of its records is empty. It shares them with the
// events before and after it, and with the current entries, so it needs no copies.
type event struct {
	revision   int64
	prev, next record.Record // before and after the change
	author     string        // see AuthorRoot
	order      uint32        // see order.go
	format12   bool          // see format12.go
	hash       uint64        // result of checksum when the event was created
}

func (e *event) key() string { return cmp.Or(e.next, e.prev).Key() }

// size returns how many bytes the event occupies: its own memory, and the record that only it keeps in memory.
//
// The numbers are constants instead of the size of the struct, because they are part of the format. They decide when
// events are archived and dropped, which must not depend on a member's build or platform.
func (e *event) size() int64 {
	if e.format12 {
		return 64 + int64(len(e.prev))
	}
	return 72 + int64(len(e.prev))
}

// checksum excludes next, because that is either prev of the key's following event, or the current
// entry.
func (e *event) checksum() uint64 {
	if e.format12 {
		return codec.Fold(e.prev.Hash(), uint64(e.revision), xxhash.Sum64String(e.author))
	}
	return codec.Fold(e.prev.Hash(), uint64(e.revision), uint64(e.order), xxhash.Sum64String(e.author))
}

// event converts e for clients.
func (e *event) event() Event {
	prev := e.prev.Entry()
	if e.next == record.None {
		deleted := record.Entry{Key: prev.Key, ModRevision: e.revision}
		return Event{Revision: e.revision, Deleted: true, Order: e.order, Entry: deleted, Prev: prev}
	}
	return Event{Revision: e.revision, Order: e.order, Entry: e.next.Entry(), Prev: prev}
}
