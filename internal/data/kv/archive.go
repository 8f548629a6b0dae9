package kv

import (
	"iter"
	"slices"
	"sort"
)

const (
	// minSegment is how many bytes of events a complete segment has, unless it would then be too large.
	minSegment = 1 << 20
	// maxKeys limits the memory for the keys of the last segment, and the time to find them again after a restart.
	maxKeys = 1 << 18
)

// archive contains the older events of a long history, in ascending order.
type archive struct {
	maxSize   int64     // in bytes; zero disables the archive
	minEvents int64     // minSegment, except in tests
	size      int64     // sum of segment.size over segments
	sum       uint64    // sum of segment.hash over segments, modulo 2^64
	segments  []segment // complete ones; copied when it changes, because readers share it
	last      segment   // the one that grows
}

// len returns the number of segments.
func (a *archive) len() int {
	if a.last.isEmpty() {
		return len(a.segments)
	}
	return len(a.segments) + 1
}

// segment returns a segment by number, from the oldest one.
func (a *archive) segment(i int) *segment {
	if i < len(a.segments) {
		return &a.segments[i]
	}
	return &a.last
}

// clone returns a copy that can be changed independently.
func (a *archive) clone() archive {
	c := *a
	c.last = a.last.clone()
	return c
}

// derived returns the numbers that snapshots do not contain, for State.Check.
func (a *archive) derived() []int64 {
	all := []int64{a.size}
	for i := range a.len() {
		s := a.segment(i)
		all = append(all, s.first, s.eventBytes)
	}
	return all
}

// hash returns a digest of all segments.
func (a *archive) hash() uint64 { return a.sum + a.last.hash() }

// bytes returns the size of all segments.
func (a *archive) bytes() int64 { return a.size + a.last.size() }

// add adds the event that follows the last one. All events of a revision are in one segment.
func (a *archive) add(e *event) {
	if e.revision > a.last.last && a.isComplete(&a.last) {
		a.append(segment{})
	}
	a.last.add(e)
}

// isComplete reports whether the next revision belongs in a new segment. Base records take at most half of a complete
// segment, whatever clients write, unless it reaches a limit first. Only whole segments can be dropped, so each takes
// at most about an eighth of the archive.
func (a *archive) isComplete(s *segment) bool {
	return s.eventBytes >= max(s.baseBytes, a.minEvents) || s.size() >= a.maxSize/8 || len(s.bases) >= maxKeys
}

// append adds a segment. From then on, events are added to it instead of the previous one.
func (a *archive) append(s segment) {
	if !a.last.isEmpty() {
		a.size += a.last.size()
		a.sum += a.last.hash()
		a.last.keys = nil
		a.segments = append(slices.Clip(a.segments), a.last)
	}
	a.last = s
}

// compact drops the segments that only have revisions up to the given one.
func (a *archive) compact(to int64) {
	n := a.find(to + 1)
	for i := range min(n, len(a.segments)) {
		a.size -= a.segments[i].size()
		a.sum -= a.segments[i].hash()
	}
	if n > len(a.segments) {
		a.segments = nil
		a.last = segment{}
	} else if n > 0 {
		a.segments = slices.Clone(a.segments[n:])
	}
}

// find returns the number of the first segment with events from the given revision on, or len if there is none.
func (a *archive) find(from int64) int {
	return sort.Search(a.len(), func(i int) bool { return a.segment(i).last >= from })
}

// from returns the events from a revision on, each with its segment.
func (a *archive) from(revision int64) iter.Seq2[*segment, packedEvent] {
	return func(yield func(*segment, packedEvent) bool) {
		for i := a.find(revision); i < a.len(); i++ {
			s := a.segment(i)
			for e := range s.from(revision) {
				if !yield(s, e) {
					return
				}
			}
		}
	}
}
