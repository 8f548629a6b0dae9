package history

import (
	"iter"
	"slices"

	"pontoon/internal/data/record"
)

// Revision describes one revision in the history, without rebuilding any values.
type Revision struct {
	Number  int64
	Author  string
	Series  string      // the same for all revisions of one undo, restore or import; otherwise empty
	Changes []KeyChange // at least one, sorted by key
}

// KeyChange is the change of one key in a Revision.
type KeyChange struct {
	Key     string // shares the memory of an entry, so clone it to keep it
	Deleted bool

	prev, next      record.Record // for a recent event
	block           *block        // for an archived one
	key, prevAt, at int           // packedEvent.key, packedEvent.prev and packedEvent.at
}

// Before returns the entry that the change replaced or deleted, without Expires, and whether there was one.
func (c *KeyChange) Before() (record.Entry, bool) {
	prev := c.prev
	if c.block != nil {
		prev = c.block.recordAfter(c.key, c.prevAt)
	}
	return prev.Entry(), prev != record.None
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
		flush := func() bool {
			slices.Reverse(r.Changes)
			more := len(r.Changes) == 0 || yield(&r)
			r.Changes = r.Changes[:0]
			return more
		}
		add := func(revision int64, author string, change KeyChange) bool {
			if revision != r.Number && !flush() {
				return false
			}
			if revision <= to {
				r.Number = revision
				r.Author, r.Series = splitAuthor(author)
				r.Changes = append(r.Changes, change)
			}
			return revision > h.compacted // the first block may still have dropped revisions
		}

		for _, e := range slices.Backward(h.events) {
			change := KeyChange{Key: e.key(), Deleted: e.next == record.None, prev: e.prev, next: e.next}
			if !add(e.revision, e.author, change) {
				return
			}
		}
		for i := min(h.archive.find(to), h.archive.len()-1); i >= 0; i-- {
			b := h.archive.block(i)
			for e := range b.backward() {
				change := KeyChange{
					Key:     b.bases[e.key].Key(),
					Deleted: e.deleted,
					block:   b,
					key:     e.key,
					prevAt:  e.prev,
					at:      e.at,
				}
				if !add(e.revision, b.authors[e.author], change) {
					return
				}
			}
		}
		flush()
	}
}

// backward returns all events of a block in descending order.
func (b *block) backward() iter.Seq[packedEvent] {
	return func(yield func(packedEvent) bool) {
		var events []packedEvent // of one page, which can only be decoded from its start
		for page := len(b.pages); page >= 0; page-- {
			events = events[:0]
			for offset := 0; offset < len(b.page(page).events); {
				var e packedEvent
				e, offset = b.read(page*pageSize + offset)
				events = append(events, e)
			}
			for _, e := range slices.Backward(events) {
				if !yield(e) {
					return
				}
			}
		}
	}
}
