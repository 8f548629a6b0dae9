package history

import (
	"cmp"
	"slices"
	"strings"

	"pontoon/internal/data/record"
)

// pending collects the changes of one revision, and merges them into events.
type pending struct {
	changes   []change // in the order in which they were made
	following int      // the total length of change.following
	data      int64    // see Recorder.AddDeletes
}

// change is the change of one key, or a series of deletes in key order. A series needs only one record for each key
// instead of a whole event. With an event for each, a delete of all keys could exhaust the memory of every member, and
// would do so again when the log is replayed at each start.
type change struct {
	event
	following []record.Record // the records that were deleted after event.prev
}

// maxReusedChanges keeps a huge transaction from leaving a huge buffer behind.
const maxReusedChanges = 1 << 14

// add adds a change, and sets its Order; see order.go.
func (p *pending) add(c change) {
	if n := len(p.changes); n > 0 {
		c.order = p.changes[n-1].order
		if c.key() <= p.changes[n-1].lastKey() {
			c.order++
		}
	}
	p.changes = append(p.changes, c)
	p.following += len(c.following)
}

func (c *change) lastKey() string {
	if n := len(c.following); n > 0 {
		return c.following[n-1].Key()
	}
	return c.key()
}

// reset discards the changes.
func (p *pending) reset() {
	clear(p.changes) // so that the reused slice does not keep the records in memory
	*p = pending{changes: p.changes[:0]}
	if cap(p.changes) > maxReusedChanges {
		p.changes = nil
	}
}

// compareChanges sorts changes by key. Order increases between two changes of one key, so these keep their sequence.
func compareChanges(a, b change) int {
	return cmp.Or(strings.Compare(a.key(), b.key()), cmp.Compare(a.order, b.order))
}

// merged returns the net change of each key, in key order. Only reset may be called afterward.
func (p *pending) merged(yield func(event) bool) {
	slices.SortFunc(p.changes, compareChanges)
	for rest := p.changes; len(rest) > 0; {
		e := rest[0].event
		key := e.key()
		rest = skipFirst(rest)
		for len(rest) > 0 && rest[0].key() == key {
			e.next = rest[0].next
			e.order = rest[0].order
			rest = skipFirst(rest)
		}
		createdAndDeleted := e.prev == record.None && e.next == record.None
		if !createdAndDeleted && !yield(e) {
			return
		}
	}
}

// skipFirst removes the first event from sorted changes, and keeps them sorted.
func skipFirst(changes []change) []change {
	first := &changes[0]
	if len(first.following) == 0 {
		*first = change{} // frees the slice of a series
		return changes[1:]
	}
	first.prev = first.following[0]
	first.following = first.following[1:]
	for i := 1; i < len(changes) && compareChanges(changes[i], changes[i-1]) < 0; i++ {
		changes[i-1], changes[i] = changes[i], changes[i-1]
	}
	return changes
}
