package history

import (
	"iter"
	"slices"
	"sort"

	"pontoon/internal/data/record"
)

// Revision describes one revision in the history, without rebuilding any values. It can have millions of changes, so
// it does not collect them.
type Revision struct {
	Number int64
	Author string
	Series string // the same for all revisions of one undo, restore or import; otherwise empty

	events []event // of a recent revision
	block  *block  // for an archived one
	at     int     // the position of its first event in block
	change KeyChange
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
	b := r.block
	if b == nil {
		return
	}
	for e := range b.fromPosition(r.at, r.Number) {
		r.change = KeyChange{Key: b.bases[e.key].Key(), Deleted: e.deleted, block: b, key: e.key, prevAt: e.prev, at: e.at}
		if e.revision > r.Number || !yield(&r.change) {
			return
		}
	}
}

// KeyChange is the change of one key in a Revision.
type KeyChange struct {
	Key     string // shares the memory of an entry, so clone it to keep it
	Deleted bool

	prev, next      record.Record // for a recent event
	block           *block        // for an archived one
	key, prevAt, at int           // packedEvent.key, packedEvent.prev and packedEvent.at
}

// Before returns the record that the change replaced or deleted, or record.None.
func (c *KeyChange) Before() record.Record {
	if c.block != nil {
		return c.block.recordAfter(c.key, c.prevAt)
	}
	return c.prev
}

// Created reports whether the key did not exist before the change. It is cheaper than Before.
func (c *KeyChange) Created() bool {
	if c.block != nil {
		return c.block.version(c.key, c.prevAt).deleted
	}
	return c.prev == record.None
}

// Leased reports whether the key had a lease both before and after the change, ignoring a side on which it did not
// exist.
func (c *KeyChange) Leased() bool {
	if c.block != nil {
		return !c.block.isPermanent(c.key, c.prevAt) && !c.block.isPermanent(c.key, c.at)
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
		visit := func(next Revision, author string) (more bool) {
			r = next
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
			if !visit(Revision{Number: e.revision, events: recent[start:end]}, e.author) {
				return
			}
			end = start
		}
		for i := min(h.archive.find(to), h.archive.len()-1); i >= 0; i-- {
			b := h.archive.block(i)
			for e := range b.firstEvents {
				if e.revision <= to && !visit(Revision{Number: e.revision, block: b, at: e.at}, b.authors[e.author]) {
					return
				}
			}
		}
	}
}

// firstEvents returns the first event of each revision in a block, in descending order.
func (b *block) firstEvents(yield func(packedEvent) bool) {
	later := packedEvent{revision: b.last}
	var events []packedEvent // of one page, which can only be decoded from its start
	for page := len(b.pages); page >= 0; page-- {
		events = events[:0]
		for offset := 0; offset < len(b.page(page).events); {
			var e packedEvent
			e, offset = b.read(page*pageSize + offset)
			events = append(events, e)
		}
		for _, e := range slices.Backward(events) {
			if e.revision < later.revision && !yield(later) {
				return
			}
			later = e
		}
	}
	yield(later)
}
