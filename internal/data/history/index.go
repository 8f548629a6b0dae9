package history

import (
	"iter"
	"math"
	"slices"
	"sort"
	"strings"
	"sync"
	"sync/atomic"

	"pontoon/internal/data/record"
)

// This file finds the changes to specific keys among all other changes, for resumed watches and reads of old revisions.
//
// Each block, and the list of recent events, can have an index: the positions of its events, sorted by key. Writes do
// not maintain it. Instead, readers scan the events until they have wasted about as much time on other keys as sorting
// would take, and then one of them builds the index. Events that are added later are scanned, and eventually indexed, in
// the same way. So a single read never pays for an index, and a fleet of watches pays for it once.
//
// An index takes 4 bytes per event, and is freed together with its events. It affects only the speed of reads, so it is
// not part of snapshots, checksums or History.Bytes, and may differ between members.

const (
	// scansPerSort is the number of scans of a part that take about as long as indexing it.
	scansPerSort = 4
	// maxLookup limits the events that a lookup collects. Beyond that, a scan is faster, because it can stop early.
	maxLookup = 4096
)

// part is a block or the list of recent events. It is not empty, and its positions increase with the revisions.
type part[E any] interface {
	extent() (first, last int64, events int)
	from(revision int64) iter.Seq[E]
	eventAt(position uint32) E
	describe(E) (key string, revision int64)
	sortByKey() *sortedPart[E]
}

// sortedPart is an immutable copy of a part, with the positions of its events in the order of their keys.
type sortedPart[E any] struct {
	part[E]
	positions []uint32
}

// keyIndex is shared by all copies of a part, and is safe for concurrent use. The copies may have different extents,
// but must agree on each revision that they have in common, because a search of one copy returns events from whichever
// copy was sorted. So a clone needs a new keyIndex before it adds an event, or readers of the original would get events
// that only the clone has.
type keyIndex[E any] struct {
	wasted atomic.Int64 // events of other keys that scans have read since the last sort
	mu     struct {
		sync.Mutex
		sorted *sortedPart[E] // nil until the first sort
	}
}

// search returns the events of p from a revision on, in order, and whether their keys are in the spans. It omits the
// events of other keys as far as the index allows. The rest are included so that the caller can limit its work.
func (x *keyIndex[E]) search(p part[E], from int64, spans []record.Span) iter.Seq2[E, bool] {
	return func(yield func(E, bool) bool) {
		first, last, _ := p.extent()
		next := max(from, first)

		// The index may have been built from an older or a newer copy than p. So its results are limited to the
		// revisions of p, and the revisions after its end are scanned.
		indexHelps := true
		if sorted := x.covering(p, next); sorted != nil {
			var positions []uint32
			positions, indexHelps = sorted.lookup(spans, next, last)
			for _, at := range positions {
				if !yield(sorted.eventAt(at), true) {
					return
				}
			}
			if indexHelps {
				_, indexed, _ := sorted.extent()
				next = indexed + 1
			}
		}

		if next > last {
			return
		}
		wasted := scanPart(p, next, spans, yield)
		if indexHelps {
			x.wasted.Add(wasted)
		}
	}
}

// scanPart is search without an index. It returns the number of events of other keys that it has read.
func scanPart[E any](p part[E], from int64, spans []record.Span, yield func(E, bool) bool) (wasted int64) {
	for e := range p.from(from) {
		key, _ := p.describe(e)
		matches := slices.ContainsFunc(spans, func(s record.Span) bool { return s.Contains(key) })
		if !matches {
			wasted++
		}
		if !yield(e, matches) {
			break
		}
	}
	return wasted
}

// covering returns the index if it contains the revision, and otherwise nil. It first sorts p if a sort is due.
func (x *keyIndex[E]) covering(p part[E], revision int64) *sortedPart[E] {
	x.mu.Lock()
	defer x.mu.Unlock()
	if _, _, events := p.extent(); x.wasted.Load() >= scansPerSort*int64(events) {
		x.mu.sorted = p.sortByKey()
		x.wasted.Store(0)
	}

	if x.mu.sorted == nil {
		return nil
	}
	if first, last, _ := x.mu.sorted.extent(); revision < first || revision > last {
		return nil
	}
	return x.mu.sorted
}

// lookup returns the positions of the events in the spans between two revisions, inclusive, in ascending order. It
// reports false if the spans have more than maxLookup events.
func (s *sortedPart[E]) lookup(spans []record.Span, first, last int64) (positions []uint32, ok bool) {
	for _, span := range spans {
		found := s.within(span)
		if len(positions)+len(found) > maxLookup {
			return nil, false
		}
		positions = append(positions, found...)
	}

	positions = slices.DeleteFunc(positions, func(at uint32) bool {
		_, revision := s.describe(s.eventAt(at))
		return revision < first || revision > last
	})
	slices.Sort(positions)
	return slices.Compact(positions), true // the spans may overlap
}

// within returns the positions of the events in a span, in the order of their keys.
func (s *sortedPart[E]) within(span record.Span) []uint32 {
	found := s.positions[s.countBelow(s.positions, span.Start):]
	if span.End != "" {
		found = found[:s.countBelow(found, span.End)]
	}
	return found
}

// countBelow returns how many of the positions, which are sorted by key, belong to keys below limit.
func (s *sortedPart[E]) countBelow(positions []uint32, limit string) int {
	return sort.Search(len(positions), func(i int) bool {
		key, _ := s.describe(s.eventAt(positions[i]))
		return key >= limit
	})
}

// sortedNumbers returns the numbers below n in the order of their keys.
func sortedNumbers(n int, key func(uint32) string) []uint32 {
	numbers := make([]uint32, n)
	for i := range numbers {
		numbers[i] = uint32(i)
	}
	slices.SortFunc(numbers, func(a, b uint32) int { return strings.Compare(key(a), key(b)) })
	return numbers
}

// A block as a part.

// search is keyIndex.search for the block.
func (b *block) search(from int64, spans ...record.Span) iter.Seq2[packedEvent, bool] {
	return b.index.search(b, from, spans)
}

// searchChanged is like changedAfter, but only for the keys in a span. Unless the index helps, it compares each changed
// key with the span only once, whereas search would do so for each event. This matters for the pages of large lists.
func (b *block) searchChanged(revision int64, span record.Span) iter.Seq2[int, int] {
	sorted := b.index.covering(b, b.first)
	if sorted != nil && len(sorted.within(span)) <= maxLookup {
		return changedKeys(onlyMatches(b.search(revision+1, span)))
	}

	return func(yield func(key, at int) bool) {
		matches, others := 0, 0
		for key, at := range b.changedAfter(revision) {
			if !span.Contains(b.bases[key].Key()) {
				others++
				continue
			}
			matches++
			if !yield(key, at) {
				return
			}
		}
		indexCouldHelp := others > 0 && matches <= maxLookup
		if sorted == nil && indexCouldHelp {
			b.index.wasted.Add(b.scanLength(revision))
		}
	}
}

// scanLength estimates how many keys or events changedAfter reads.
func (b *block) scanLength(revision int64) int64 {
	if revision < b.first {
		return int64(len(b.bases))
	}
	fraction := float64(b.last-revision) / float64(b.last-b.first+1)
	return int64(fraction * float64(b.events))
}

func (b *block) extent() (first, last int64, events int) { return b.first, b.last, b.events }

func (b *block) describe(e packedEvent) (string, int64) { return b.bases[e.key].Key(), e.revision }

func (b *block) eventAt(position uint32) packedEvent {
	e, _ := b.read(int(position))
	return e
}

// sortByKey returns nil if the block's positions need more than 32 bits.
func (b *block) sortByKey() *sortedPart[packedEvent] {
	if len(b.pages) >= math.MaxUint32/pageSize {
		return nil
	}
	latest := b.latest()
	positions := make([]uint32, 0, b.events)
	for _, key := range sortedNumbers(len(b.bases), func(i uint32) string { return b.bases[i].Key() }) {
		for at := latest[key]; at >= 0; at = b.eventAt(uint32(at)).prev {
			positions = append(positions, uint32(at))
		}
	}
	clone := b.clone() // b points into a History, which would keep all other blocks in memory
	return &sortedPart[packedEvent]{&clone, positions}
}

// eventList is the list of recent events as a part.
type eventList []event

// searchRecent is keyIndex.search for the recent events.
func (h *History) searchRecent(from int64, spans ...record.Span) iter.Seq2[*event, bool] {
	if len(h.events) == 0 {
		return func(func(*event, bool) bool) {}
	}
	return h.index.search(eventList(h.events), from, spans)
}

func (l eventList) extent() (first, last int64, events int) {
	return l[0].revision, l[len(l)-1].revision, len(l)
}

func (l eventList) describe(e *event) (string, int64) { return e.key(), e.revision }

func (l eventList) eventAt(position uint32) *event { return &l[position] }

// find returns the position of the first event from a revision on.
func (l eventList) find(revision int64) int {
	return sort.Search(len(l), func(i int) bool { return l[i].revision >= revision })
}

func (l eventList) from(revision int64) iter.Seq[*event] {
	return func(yield func(*event) bool) {
		for i := l.find(revision); i < len(l); i++ {
			if !yield(&l[i]) {
				return
			}
		}
	}
}

func (l eventList) sortByKey() *sortedPart[*event] {
	return &sortedPart[*event]{l, sortedNumbers(len(l), func(i uint32) string { return l[i].key() })}
}

// onlyMatches drops the events of other keys from the result of a search.
func onlyMatches[E any](events iter.Seq2[E, bool]) iter.Seq[E] {
	return func(yield func(E) bool) {
		for e, matches := range events {
			if matches && !yield(e) {
				return
			}
		}
	}
}

// allFound returns all events in the result of a search, including those of other keys.
func allFound[E any](events iter.Seq2[E, bool]) iter.Seq[E] {
	return func(yield func(E) bool) {
		events(func(e E, _ bool) bool { return yield(e) })
	}
}
