package kv

import (
	"cmp"
	"iter"
	"slices"
	"sort"
	"unsafe"

	"github.com/cespare/xxhash/v2"

	"pontoon/internal/data/codec"
	"pontoon/internal/data/record"
)

// event is one change of one key. At most one of its records is empty. It shares them with the
// events before and after it, and with the current entries, so it needs no copies.
type event struct {
	revision   int64
	prev, next record.Record // before and after the change
	author     string        // see Command.author
	hash       uint64        // result of checksum when the event was created
}

func (e *event) key() string { return cmp.Or(e.next, e.prev).Key() }

// size returns how many bytes the event occupies: its own memory, and the record that only it keeps
// in memory.
func (e *event) size() int64 { return 64 + int64(len(e.prev)) }

// checksum excludes next, because that is either prev of the key's following event, or the current
// entry.
func (e *event) checksum() uint64 {
	return codec.Fold(e.prev.Hash(), uint64(e.revision), xxhash.Sum64String(e.author))
}

// history has the latest events, in ascending order of revision and key. It is complete for all
// revisions after compacted. retention.go decides when events are archived and dropped.
type history struct {
	archive archive // the events before the first one of events, and possibly some up to compacted
	// events is only appended to, and elements never change. So a History or a clone that shares
	// the slice is not affected by later changes.
	events      []event
	compacted   int64  // the latest revision that was dropped
	oldest      int64  // the revision of the latest compaction by a client of etcd's API; see History.Oldest
	size        int64  // sum of event.size
	trimmedSize int64  // the same for dropped events that are still in memory, before events[0]
	sum         uint64 // of event.hash, modulo 2^64
	limits      HistoryLimits

	shortened, shortenedForDisk bool // see History.Shortened
}

// clone returns a copy that shares all events. An append to either copies them.
func (h *history) clone() history {
	c := *h
	c.events = slices.Clip(h.events)
	c.archive = h.archive.clone()
	return c
}

func (h *history) add(e event) {
	if len(h.events) == cap(h.events) {
		h.trimmedSize = 0 // append will copy the remaining events to new memory
	}
	e.hash = e.checksum()
	h.events = append(h.events, e)
	h.size += e.size()
	h.sum += e.hash
}

// bytes returns the memory that the events use, including those in the archive.
func (h *history) bytes() int64 { return h.size + h.archive.bytes() }

// drop drops all revisions up to the given one.
func (h *history) drop(to int64) {
	h.compacted = max(h.compacted, to)
	h.shortened = false
	h.archive.drop(to)
	h.remove(to)
}

// remove removes all revisions up to the given one from events.
func (h *history) remove(to int64) {
	for len(h.events) > 0 && h.events[0].revision <= to {
		e := &h.events[0]
		h.size -= e.size()
		h.trimmedSize += e.size()
		h.sum -= e.hash
		h.events = h.events[1:]
	}
}

// releaseTrimmed frees the memory of the events that were removed from the list.
func (h *history) releaseTrimmed() {
	// Without spare capacity, the next event would cause another copy.
	capacity := len(h.events) + len(h.events)/3
	h.events = append(make([]event, 0, capacity), h.events...)
	h.trimmedSize = 0
}

// History is a snapshot of the events in a state. It is not affected by later changes of the state,
// and is safe for concurrent use.
type History struct {
	history  // a copy that is only read
	revision int64
	data     int64 // State.Memory
	marks    []mark
}

// History returns the current history in constant time.
func (s *State) History() History {
	return History{history: s.history, revision: s.revision, data: s.Memory(), marks: s.timeline.marks}
}

// Revision returns the latest revision.
func (h History) Revision() int64 { return h.revision }

// Compacted returns the latest revision whose events were dropped, or 0 if there is none. All later
// events are available, and so are Views from this revision on.
func (h History) Compacted() int64 { return h.compacted }

// Bytes returns the memory that the history uses.
func (h History) Bytes() int64 { return h.bytes() }

// Oldest returns the compacted revision in etcd's sense, which is the oldest one that its API may read, or 0 if there
// was no compaction. A client's compaction (OpCompact) raises it without dropping any events. Otherwise, it is the
// oldest revision with events.
//
// It equals Compacted if only the entries of that revision are known: after OpEraseHistory, and in a state from an etcd
// snapshot, where some versions of etcd omit the deletions, and all omit the previous values.
func (h History) Oldest() int64 {
	if h.oldest >= h.compacted {
		return h.oldest
	}
	return h.compacted + 1
}

// ForEtcd returns the history as etcd's API shows it, in which Compacted includes what clients have compacted.
func (h History) ForEtcd() History {
	h.compacted = max(h.compacted, h.oldest-1)
	return h
}

// Released returns the latest revision whose events were dropped or archived. The state no longer keeps the records
// that these events have replaced, except for the base records of the archive.
func (h History) Released() int64 { return max(h.compacted, h.archive.last.last) }

// recent returns the events from a revision on that are not in the archive.
func (h *History) recent(from int64) []event {
	i, _ := slices.BinarySearchFunc(h.events, max(from, h.compacted+1), func(e event, from int64) int {
		return cmp.Compare(e.revision, from)
	})
	return h.events[i:]
}

// archived returns the events in the archive from a revision on.
func (h *History) archived(from int64) iter.Seq2[*block, packedEvent] {
	return h.archive.from(max(from, h.compacted+1))
}

// Events calls f for each event from a revision on, in ascending order of revision and key, until f
// returns false. It skips events up to Compacted without an error, so the caller must check this
// first.
func (h History) Events(from int64, f func(Event) bool) {
	for b, e := range h.archived(from) {
		if !f(b.unpack(e).event()) {
			return
		}
	}
	h.recentEvents(from, f)
}

// Expand decides which values of an archived event are rebuilt: the new entry, and the previous one. A few bytes in the
// archive can stand for a large value, so rebuilding values accounts for most of a scan's time and memory. e has only
// its revision, key and type, and size is an upper bound on the length of each value.
type Expand func(e Event, size int) (next, prev bool)

// Scan is like Events, but an archived event has only the entries that expand asks for, and their values are valid only
// until f returns. It allocates one buffer for the new values, and one for the previous ones.
func (h History) Scan(from int64, expand Expand, f func(Event) bool) {
	var nextBuffer, prevBuffer []byte
	for b, packed := range h.archived(from) {
		base := b.bases[packed.key]
		e := Event{Revision: packed.revision, Deleted: packed.deleted}
		e.Entry.Key = base.Key()
		e.Entry.ModRevision = packed.revision

		before := b.version(packed.key, packed.prev)
		maxSize := len(base) + max(len(packed.difference), len(before.difference))
		next, prev := expand(e, maxSize)
		if next && !packed.deleted {
			e.Entry = b.entryAfter(packed, &nextBuffer)
		}
		if prev && !before.deleted {
			e.Prev = b.entryAfter(before, &prevBuffer)
		}
		if !f(e) {
			return
		}
	}
	h.recentEvents(from, f)
}

func (h *History) recentEvents(from int64, f func(Event) bool) {
	for _, e := range h.recent(from) {
		if !f(e.event()) {
			return
		}
	}
}

// Changes are the events of one revision, sorted by key. They share the memory of the history, and
// need much less of it than a slice of Event.
type Changes struct{ events []event }

// Revisions returns the changes of each revision from the given one on, in ascending order. Like
// Events, it skips revisions up to Compacted.
func (h History) Revisions(from int64) iter.Seq[Changes] {
	return func(yield func(Changes) bool) {
		var last Changes
		for b, e := range h.archived(from) {
			if last.Len() > 0 && last.Revision() < e.revision {
				if !yield(last) {
					return
				}
				last = Changes{}
			}
			last.events = append(last.events, *b.unpack(e))
		}
		if last.Len() > 0 && !yield(last) {
			return
		}

		for events := h.recent(from); len(events) > 0; {
			n := 1
			for n < len(events) && events[n].revision == events[0].revision {
				n++
			}
			if !yield(Changes{events[:n:n]}) {
				return
			}
			events = events[n:]
		}
	}
}

// Revision returns the revision of the changes. There must be at least one.
func (c Changes) Revision() int64 { return c.events[0].revision }

// Len returns the number of events.
func (c Changes) Len() int { return len(c.events) }

// Bytes returns how much memory the changes keep in use, including both the old and the new entries.
func (c Changes) Bytes() (size int64) {
	for i := range c.events {
		size += int64(unsafe.Sizeof(event{})) + int64(len(c.events[i].prev)+len(c.events[i].next))
	}
	return size
}

// In returns the changes of keys in the span. It takes logarithmic time.
func (c Changes) In(span record.Span) Changes {
	start := sort.Search(len(c.events), func(i int) bool { return c.events[i].key() >= span.Start })
	events := c.events[start:]
	end := sort.Search(len(events), func(i int) bool { return !span.Contains(events[i].key()) })
	return Changes{events[:end]}
}

// Split separates puts from deletes.
func (c Changes) Split() (puts, deletes Changes) {
	for _, e := range c.events {
		if e.next != record.None {
			puts.events = append(puts.events, e)
		}
	}
	switch puts.Len() {
	case 0:
		return puts, c
	case c.Len():
		return c, deletes
	}
	isPut := func(e event) bool { return e.next != record.None }
	return puts, Changes{slices.DeleteFunc(slices.Clone(c.events), isPut)}
}

// Clone returns a copy that does not keep other revisions in memory.
func (c Changes) Clone() Changes { return Changes{slices.Clone(c.events)} }

// Events returns all events.
func (c Changes) Events() iter.Seq[Event] {
	return func(yield func(Event) bool) {
		for i := range c.events {
			if !yield(c.events[i].event()) {
				return
			}
		}
	}
}

// KeyEvents calls f for each event of one key, newest first, until f returns false.
func (h History) KeyEvents(key string, f func(Event) bool) {
	recent := h.recent(0)
	for i := len(recent) - 1; i >= 0; i-- {
		if e := &recent[i]; e.key() == key && !f(e.event()) {
			return
		}
	}
	for i := h.archive.len() - 1; i >= 0; i-- {
		b := h.archive.block(i)
		first, last, ok := b.ofKey(key, h.compacted+1)
		if !ok {
			continue
		}
		for at := last; at >= first; {
			e, _ := b.read(at)
			if !f(b.unpack(e).event()) {
				return
			}
			at = e.prev
		}
	}
}

// Before returns the entry that a key had at revision, if the key has changed since, without
// Expires. It returns false if the key did not exist then, or has not changed. revision must be at
// least Compacted. Before reads all events after revision.
func (h History) Before(key string, revision int64) (record.Entry, bool) {
	for i := h.archive.find(revision + 1); i < h.archive.len(); i++ {
		b := h.archive.block(i)
		if first, _, ok := b.ofKey(key, revision+1); ok {
			e, _ := b.read(first)
			prev := b.recordAfter(e.key, e.prev)
			return prev.Entry(), prev != record.None
		}
	}
	for _, e := range h.recent(revision + 1) {
		if e.key() == key {
			return e.prev.Entry(), e.prev != record.None
		}
	}
	return record.Entry{}, false
}

// event converts e for clients.
func (e *event) event() Event {
	prev := e.prev.Entry()
	if e.next == record.None {
		return Event{Revision: e.revision, Deleted: true, Entry: record.Entry{Key: prev.Key, ModRevision: e.revision}, Prev: prev}
	}
	return Event{Revision: e.revision, Entry: e.next.Entry(), Prev: prev}
}
