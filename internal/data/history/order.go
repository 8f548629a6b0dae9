package history

import (
	"cmp"
	"iter"
	"slices"

	"pontoon/internal/data/record"
)

// The events of a revision are stored in key order, on which watchers, indexes and snapshots rely. However, etcd's API
// delivers them in the order of the transaction's operations (see "API guarantees" in etcd's documentation). Each event
// therefore has an Order. It starts at zero in each revision, and increases by one with each change whose key is not
// greater than that of the previous change. Sorting by Order, and then by key, restores the order of the changes.
//
// Order is zero if the changes were made in key order, as is the case for a put, a range delete or the end of a lease.
// A transaction increases Order at most once per operation.

// rank is the part of an event that determines its place in operation order, apart from its key.
type rank struct {
	revision int64
	order    uint32
}

// series is a sequence of adjacent events with the same rank.
type series[E any] struct {
	order       uint32
	first, last E
}

// reorder converts events from key order to operation order. between rereads the events from first to last.
//
// A revision can have millions of events, and each watch reads them, so reorder does not collect them. It immediately
// yields those whose Order is zero. For the others, it keeps only the first and last event of each series, and rereads
// the series at the end of the revision. An operation adds one series and can split one other, so memory use depends
// only on the number of operations.
func reorder[E any](events iter.Seq[E], rankOf func(E) rank, between func(first, last E) iter.Seq[E]) iter.Seq[E] {
	return func(yield func(E) bool) {
		var postponed []series[E]
		yieldPostponed := func() (more bool) {
			slices.SortStableFunc(postponed, func(a, b series[E]) int { return cmp.Compare(a.order, b.order) })
			for _, s := range postponed {
				for e := range between(s.first, s.last) {
					if !yield(e) {
						return false
					}
				}
			}
			postponed = postponed[:0]
			return true
		}

		var previous rank
		for e := range events {
			current := rankOf(e)
			if len(postponed) > 0 && current.revision != previous.revision && !yieldPostponed() {
				return
			}
			switch {
			case current.order == 0:
				if !yield(e) {
					return
				}
			case current == previous:
				postponed[len(postponed)-1].last = e
			default:
				postponed = append(postponed, series[E]{current.order, e, e})
			}
			previous = current
		}
		yieldPostponed()
	}
}

// InOperationOrder takes the n events of one revision in key order, and returns their indexes in operation order. The
// order function returns the Event.Order of the event at an index.
func InOperationOrder(n int, order func(i int) uint32) iter.Seq[int] {
	between := func(first, last int) iter.Seq[int] {
		return func(yield func(int) bool) {
			for i := first; i <= last; i++ {
				if !yield(i) {
					return
				}
			}
		}
	}
	return reorder(between(0, n-1), func(i int) rank { return rank{order: order(i)} }, between)
}

func (e packedEvent) rank() rank { return rank{e.revision, e.order} }
func (e *event) rank() rank      { return rank{e.revision, e.order} }

// between returns the events from first to last, inclusive.
func (b *block) between(first, last packedEvent) iter.Seq[packedEvent] {
	return func(yield func(packedEvent) bool) {
		for e := range b.fromPosition(first.at, first.revision) {
			if e.at > last.at || !yield(e) {
				return
			}
		}
	}
}

// between returns the events from first to last, inclusive. They must have the same revision.
func (l eventList) between(first, last *event) iter.Seq[*event] {
	revision := Changes{events: l[l.find(first.revision):l.find(first.revision+1)]}
	found := revision.In(record.Span{Start: first.key(), End: last.key() + "\x00"})
	return eventList(found.events).from(first.revision)
}
