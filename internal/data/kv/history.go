package kv

import (
	"cmp"
	"iter"
	"slices"
	"sort"
	"unsafe"
)

// Limits of the list of events. After each command, the oldest revisions are dropped until the list meets both. In a
// long history (OpLongHistory), they are moved to the archive instead.
const (
	MaxEvents    = 100_000
	maxEventSize = 32 << 20 // sum of event.size, in bytes; lower if a member has little memory (OpHistory)
	maxRecent    = 8 << 20  // replaces maxEventSize in a long history, unless an eighth of its size is less
)

// Sizes of the history in bytes.
const (
	MaxHistory     = maxEventSize   // default, and maximum unless the history is long
	MinLongHistory = 2 * MaxHistory // a long history that is not longer than the default one may need this much
)

// event is one change of one key. At most one of its records is empty. It shares them with the
// events before and after it, and with the current entries, so it needs no copies.
type event struct {
	revision   int64
	prev, next record // before and after the change
	hash       uint64 // result of checksum when the event was created
}

func (e *event) key() string { return cmp.Or(e.next, e.prev).key() }

// size returns how many bytes the event occupies: its own memory, and the record that only it keeps
// in memory.
func (e *event) size() int64 { return 64 + int64(len(e.prev)) }

// checksum excludes next, because that is either prev of the key's following event, or the current
// entry.
func (e *event) checksum() uint64 { return fold(e.prev.hash(), uint64(e.revision)) }

// history has the latest events, in ascending order of revision and key. It is complete for all
// revisions after compacted.
type history struct {
	archive archive // the events before the first one of events, and possibly some up to compacted
	// events is only appended to, and elements never change. So a History or a clone that shares
	// the slice is not affected by later changes.
	events      []event
	compacted   int64  // the latest revision that was dropped
	size        int64  // sum of event.size
	trimmedSize int64  // the same for dropped events that are still in memory, before events[0]
	sum         uint64 // of event.hash, modulo 2^64
	loaded      bool   // a Loader has set compacted, and there has been no compaction since; see History.Oldest

	maxEvents int   // MaxEvents, except in tests
	maxSize   int64 // at most maxEventSize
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

// compact drops all revisions up to the given one.
func (h *history) compact(to int64) {
	if to >= h.compacted {
		h.compacted = to
		h.loaded = false
	}
	h.archive.compact(to)
	h.remove(to)
}

// pack moves all revisions up to the given one to the archive.
func (h *history) pack(to int64) {
	for i := 0; i < len(h.events) && h.events[i].revision <= to; i++ {
		h.archive.add(&h.events[i])
	}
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

// excess returns the latest revision that events must lose to meet the limits, or 0 if there is none.
func (h *history) excess() (revision int64) {
	size := h.size
	for i := 0; len(h.events)-i > h.maxEvents || size > h.maxSize; i++ {
		size -= h.events[i].size()
		revision = h.events[i].revision
	}
	return revision
}

// releaseTrimmed frees the memory of dropped events once there are many.
func (h *history) releaseTrimmed() {
	if h.trimmedSize > h.maxSize/4 {
		h.events = slices.Clone(h.events)
		h.trimmedSize = 0
	}
}

// trimHistory shortens the list of events and the archive until they meet their limits.
func (s *State) trimHistory() {
	h := &s.history
	if excess := h.excess(); excess != 0 {
		hasArchive := h.archive.maxSize > 0
		tooMuchToPack := h.size-h.maxSize > maxEventSize // packing so many changes would take too long
		if hasArchive && !tooMuchToPack {
			h.pack(excess)
		} else {
			s.dropHistory(excess)
		}
	}

	for h.archive.bytes() > h.archive.maxSize && h.canDropBlock() {
		s.dropHistory(h.archive.block(0).last)
	}
	h.releaseTrimmed()
}

// dropHistory drops all revisions up to the given one.
func (s *State) dropHistory(to int64) {
	if s.beforeDrop != nil {
		s.beforeDrop(s.History(), to)
	}
	s.history.compact(to)
}

// BeforeDrop makes the state call f before its history drops all revisions up to to. h still has
// them, so a slow reader can copy those that it has yet to read. f must not use the state. Clones of
// the state do not call it.
func (s *State) BeforeDrop(f func(h History, to int64)) { s.beforeDrop = f }

// canDropBlock reports whether the history is at least as long without its oldest block as it would be without an
// archive.
func (h *history) canDropBlock() bool {
	a := &h.archive
	events := len(h.events)
	size := h.size
	for i := 1; i < a.len(); i++ {
		events += a.block(i).events
		size += a.block(i).listBytes
	}
	enoughRemains := events >= MaxEvents || size >= maxEventSize
	return a.len() > 0 && (a.maxSize == 0 || enoughRemains)
}

// limit sets the size of the history in bytes, which includes the archive if there is one.
func (h *history) limit(bytes int64, archive bool) {
	h.maxSize = bytes
	h.archive.maxSize = 0
	if archive {
		h.maxSize = min(bytes/8, maxRecent)
		h.archive.maxSize = bytes - h.maxSize
	}
}

// LimitHistory returns the command that limits the history to a size in bytes, or nil if that is the current limit.
func (s *State) LimitHistory(bytes int64) *Command {
	c := &Command{Op: OpLongHistory, Bytes: bytes}
	if bytes < MinLongHistory {
		c = &Command{Op: OpHistory, Bytes: min(bytes, MaxHistory)}
	}
	if c.Bytes == s.history.maxSize+s.history.archive.maxSize {
		return nil
	}
	return c
}

// CompactHistory returns the command that drops the oldest block of the archive, or nil if that block has revisions
// after the given one.
func (s *State) CompactHistory(to int64) *Command {
	h := &s.history
	if !h.canDropBlock() || h.archive.block(0).last > to {
		return nil
	}
	return &Command{Op: OpCompact, Revision: h.archive.block(0).last + 1}
}

// History is a snapshot of the events in a state. It is not affected by later changes of the state,
// and is safe for concurrent use.
type History struct {
	history  // a copy that is only read
	revision int64
	marks    []mark
}

// History returns the current history in constant time.
func (s *State) History() History {
	return History{history: s.history, revision: s.revision, marks: s.timeline.marks}
}

// Revision returns the latest revision.
func (h History) Revision() int64 { return h.revision }

// Compacted returns the latest revision whose events were dropped, or 0 if there is none. All later
// events are available, and so are Views from this revision on.
func (h History) Compacted() int64 { return h.compacted }

// Oldest returns the compacted revision in etcd's sense, which is the oldest one that its API may read, or 0 if there
// was no compaction. Usually, it is the oldest revision with events. But an etcd snapshot has only the entries at its
// compacted revision: some versions of etcd omit the deletions, and all omit the previous values.
func (h History) Oldest() int64 {
	if h.compacted == 0 || h.loaded {
		return h.compacted
	}
	return h.compacted + 1
}

// Released returns the latest revision whose events were dropped or archived. The state no longer keeps the records
// that these events have replaced, except for the base records of the archive.
func (h History) Released() int64 { return max(h.compacted, h.archive.last.last) }

// recent returns the events from a revision on that are not in the archive.
func (h *History) recent(from int64) []event {
	i, _ := slices.BinarySearchFunc(h.events, from, func(e event, from int64) int {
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
		e.Entry.Key = base.key()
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
func (c Changes) In(span Span) Changes {
	start := sort.Search(len(c.events), func(i int) bool { return c.events[i].key() >= span.Start })
	events := c.events[start:]
	end := sort.Search(len(events), func(i int) bool { return !span.Contains(events[i].key()) })
	return Changes{events[:end]}
}

// Split separates puts from deletes.
func (c Changes) Split() (puts, deletes Changes) {
	for _, e := range c.events {
		if e.next != noRecord {
			puts.events = append(puts.events, e)
		}
	}
	switch puts.Len() {
	case 0:
		return puts, c
	case c.Len():
		return c, deletes
	}
	isPut := func(e event) bool { return e.next != noRecord }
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
	for i := len(h.events) - 1; i >= 0; i-- {
		if e := &h.events[i]; e.key() == key && !f(e.event()) {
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
func (h History) Before(key string, revision int64) (Entry, bool) {
	for i := h.archive.find(revision + 1); i < h.archive.len(); i++ {
		b := h.archive.block(i)
		if first, _, ok := b.ofKey(key, revision+1); ok {
			e, _ := b.read(first)
			prev := b.recordAfter(e.key, e.prev)
			return prev.entry(), prev != noRecord
		}
	}
	for _, e := range h.recent(revision + 1) {
		if e.key() == key {
			return e.prev.entry(), e.prev != noRecord
		}
	}
	return Entry{}, false
}

// event converts e for clients.
func (e *event) event() Event {
	prev := e.prev.entry()
	if e.next == noRecord {
		return Event{Revision: e.revision, Deleted: true, Entry: Entry{Key: prev.Key, ModRevision: e.revision}, Prev: prev}
	}
	return Event{Revision: e.revision, Entry: e.next.entry(), Prev: prev}
}
