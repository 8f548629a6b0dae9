package history

import (
	"iter"
	"sort"
	"time"

	"pontoon/internal/data/record"
)

// Revision describes one revision in the history, without rebuilding any values. It can have millions of changes, so
// it does not collect them.
type Revision struct {
	Number int64
	Time   time.Time // see History.Time
	Author string
	Series string // the same for all revisions of one undo, restore or import; otherwise empty

	events []event       // of a recent revision
	block  *block        // for an archived one
	packed []packedEvent // its events in the page of block in which it starts
	rest   int           // the position in block at which it may continue, or 0 if it ends in that page

	change  KeyChange
	current packedEvent // the event of change, if that is not in packed
}

// Changes returns the changes, sorted by key. There is at least one. A KeyChange is valid only until the next one is
// returned.
func (r *Revision) Changes(yield func(*KeyChange) bool) {
	for i := range r.events {
		e := &r.events[i]
		r.change = KeyChange{Key: e.key(), Deleted: e.next == record.None, prev: e.prev, next: e.next}
		if !yield(&r.change) {
			return
		}
	}
	for i := range r.packed {
		if !yield(r.unpack(&r.packed[i])) {
			return
		}
	}
	if r.rest == 0 {
		return
	}
	for r.current = range r.block.fromPosition(r.rest, r.Number) {
		if r.current.revision > r.Number || !yield(r.unpack(&r.current)) {
			return
		}
	}
}

// unpack returns the change of an archived event.
func (r *Revision) unpack(e *packedEvent) *KeyChange {
	c := &r.change
	c.Key = r.block.bases[e.key].Key()
	c.Deleted = e.deleted
	c.block = r.block
	c.packed = e
	return c
}

// KeyChange is the change of one key in a Revision.
type KeyChange struct {
	Key     string // shares the memory of an entry, so clone it to keep it
	Deleted bool

	prev, next record.Record // for a recent event
	block      *block        // for an archived one
	packed     *packedEvent  // in block
}

// Before returns the record that the change replaced or deleted, or record.None.
func (c *KeyChange) Before() record.Record {
	if c.block != nil {
		return c.block.recordAfter(c.packed.key, c.packed.prev)
	}
	return c.prev
}

// Created reports whether the key did not exist before the change. It is cheaper than Before.
func (c *KeyChange) Created() bool {
	if c.block != nil {
		return c.block.version(c.packed.key, c.packed.prev).deleted
	}
	return c.prev == record.None
}

// Leased reports whether the key had a lease both before and after the change, ignoring a side on which it did not
// exist.
func (c *KeyChange) Leased() bool {
	if c.block != nil {
		if c.block.isPermanent(c.packed) {
			return false
		}
		before := c.block.version(c.packed.key, c.packed.prev)
		return !c.block.isPermanent(&before)
	}
	return !isPermanent(c.prev) && !isPermanent(c.next)
}

// isPermanent reports whether a record exists and has no lease.
func isPermanent(r record.Record) bool { return r != record.None && r.Entry().Lease == 0 }

// Backward returns the revisions up to the given one, newest first. A Revision is valid only until the next one is
// returned.
func (h History) Backward(to int64) iter.Seq[*Revision] {
	return func(yield func(*Revision) bool) {
		var r Revision
		visit := func(number int64, author string) (more bool) {
			r.Number = number
			r.Time = h.timeline.timeOf(number)
			r.Author, r.Series = splitAuthor(author)
			return r.Number > h.retention.Compacted && yield(&r) // the first block may still have dropped revisions
		}

		recent := eventList(h.events)
		end := sort.Search(len(recent), func(i int) bool { return recent[i].revision > to })
		for start := end - 1; start >= 0; start-- {
			e := &recent[start]
			if start > 0 && recent[start-1].revision == e.revision {
				continue
			}
			r.events = recent[start:end]
			if !visit(e.revision, e.author) {
				return
			}
			end = start
		}
		for i := min(h.archive.find(to), h.archive.len()-1); i >= 0; i-- {
			r = Revision{block: h.archive.block(i)}
			for r.packed, r.rest = range r.block.backward {
				first := &r.packed[0]
				if first.revision <= to && !visit(first.revision, r.block.authors[first.author]) {
					return
				}
			}
		}
	}
}

// backward returns the revisions of a block in descending order, as Revision.packed and Revision.rest. Callers read each
// revision several times, and thus do not have to decode its events again, unless they are in a later page.
func (b *block) backward(yield func(events []packedEvent, rest int) bool) {
	perPage := min(b.events, pageSize/len(eventHeader{}))
	events := b.decodePage(make([]packedEvent, 0, perPage), len(b.pages)) // a page can only be decoded from its start
	earlier := make([]packedEvent, 0, perPage)
	for page := len(b.pages); page >= 0; page-- {
		earlier = b.decodePage(earlier[:0], page-1)
		rest := (page + 1) * pageSize
		for end := len(events); end > 0; {
			revision := events[end-1].revision
			start := end - 1
			for start > 0 && events[start-1].revision == revision {
				start--
			}
			startsEarlier := len(earlier) > 0 && earlier[len(earlier)-1].revision == revision
			if !startsEarlier && !yield(events[start:end], rest) {
				return
			}
			end = start
			rest = 0
		}
		events, earlier = earlier, events
	}
}

// decodePage appends the events of a page to dst. Page -1 has none.
func (b *block) decodePage(dst []packedEvent, page int) []packedEvent {
	for offset := 0; page >= 0 && offset < len(b.page(page).events); {
		var e packedEvent
		e, offset = b.read(page*pageSize + offset)
		dst = append(dst, e)
	}
	return dst
}
