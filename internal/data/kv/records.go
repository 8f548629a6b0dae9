package kv

import (
	"sort"

	"pontoon/internal/data/record"
)

// records are the entries of a state, sorted by key. A clone takes constant time: both share tree
// nodes until one of them writes to those.
type records struct{ sortedSet[record.Record] }

func newRecords() records {
	return records{newSortedSet(func(a, b record.Record) bool { return a.Key() < b.Key() })}
}

// Lookup returns the record of a key, or record.None.
func (t records) Lookup(key string) record.Record {
	r, _ := t.Get(record.Pivot(key))
	return r
}

// walk calls f for each record in the span, in ascending order, until f returns false.
func (t records) walk(span record.Span, f func(record.Record) bool) {
	t.Ascend(record.Pivot(span.Start), func(r record.Record) bool { return span.Contains(r.Key()) && f(r) })
}

// walkBackward is walk in descending order.
func (t records) walkBackward(span record.Span, f func(record.Record) bool) {
	within := func(r record.Record) bool { return span.Contains(r.Key()) && f(r) }
	if span.End == "" {
		t.Reverse(within)
		return
	}
	t.Descend(record.Pivot(span.End), func(r record.Record) bool { return r.Key() == span.End || within(r) })
}

// count returns the number of keys in the span.
func (t records) count(span record.Span) int {
	if span.Empty() {
		return 0
	}
	if span.IsSingleKey() { // one lookup is enough
		if _, ok := t.Get(record.Pivot(span.Start)); ok {
			return 1
		}
		return 0
	}
	end := t.Len()
	if span.End != "" {
		end = t.rank(span.End)
	}
	return end - t.rank(span.Start)
}

// rank returns the number of keys less than key.
func (t records) rank(key string) int {
	return sort.Search(t.Len(), func(i int) bool {
		r, _ := t.GetAt(i)
		return r.Key() >= key
	})
}

func (t records) clone() records { return records{t.Copy()} }
