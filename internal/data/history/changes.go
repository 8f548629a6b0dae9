package history

import (
	"iter"
	"slices"
	"sort"
	"unsafe"

	"pontoon/internal/data/record"
)

// Changes are the events of one revision, sorted by key. They share the memory of the history, and
// need much less of it than a slice of Event.
type Changes struct {
	events []event
	IsPart bool // the revision is too large, so these are only some of its events, and valid only until the next part
	More   bool // another part follows
}

// Revisions returns the changes of each revision from the given one on, in ascending order. Like Events, it skips
// revisions up to Compacted. An archived revision whose Changes.Bytes would exceed maxBytes comes in parts.
func (h History) Revisions(from, maxBytes int64) iter.Seq[Changes] {
	return func(yield func(Changes) bool) {
		var last Changes
		size := int64(0)
		for b, e := range h.archived(from) {
			if last.Len() > 0 && last.Revision() < e.revision {
				if !yield(last) {
					return
				}
				last = Changes{}
				size = 0
			}
			if size > maxBytes {
				if !yield(Changes{events: last.events, IsPart: true, More: true}) {
					return
				}
				last = Changes{events: last.events[:0], IsPart: true}
				size = 0
			}
			unpacked := b.unpack(e)
			last.events = append(last.events, *unpacked)
			size += unpacked.memory()
		}
		if last.Len() > 0 && !yield(last) {
			return
		}

		for events := h.recent(from); len(events) > 0; {
			n := 1
			for n < len(events) && events[n].revision == events[0].revision {
				n++
			}
			if !yield(Changes{events: events[:n:n]}) {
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
		size += c.events[i].memory()
	}
	return size
}

func (e *event) memory() int64 { return int64(unsafe.Sizeof(*e)) + int64(len(e.prev)+len(e.next)) }

// In returns the changes of keys in the span. It takes logarithmic time.
func (c Changes) In(span record.Span) Changes {
	start := sort.Search(len(c.events), func(i int) bool { return c.events[i].key() >= span.Start })
	events := c.events[start:]
	end := sort.Search(len(events), func(i int) bool { return !span.Contains(events[i].key()) })
	return Changes{events: events[:end]}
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
	return puts, Changes{events: slices.DeleteFunc(slices.Clone(c.events), isPut)}
}

// Clone returns a copy that does not keep other revisions in memory.
func (c Changes) Clone() Changes { return Changes{events: slices.Clone(c.events)} }

// EventsByOperation returns all events, in the order of the operations that caused them.
func (c Changes) EventsByOperation() iter.Seq[Event] {
	return func(yield func(Event) bool) {
		for i := range InOperationOrder(c.Len(), func(i int) uint32 { return c.events[i].order }) {
			if !yield(c.events[i].event()) {
				return
			}
		}
	}
}

// Events returns all events, in key order.
func (c Changes) Events() iter.Seq[Event] {
	return func(yield func(Event) bool) {
		for i := range c.events {
			if !yield(c.events[i].event()) {
				return
			}
		}
	}
}
