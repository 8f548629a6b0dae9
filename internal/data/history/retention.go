package history

import (
	"errors"
	"fmt"
	"iter"
	"slices"

	"github.com/cespare/xxhash/v2"

	"pontoon/internal/data/codec"
)

// This file limits the history. New events are kept in a list. When that is full, the oldest ones move to the archive,
// which compresses them. When data and history together exceed their limit, the archive drops its oldest blocks.
//
// A delete does not change the sum of data and history, because it only moves records from one to the other. So a
// delete of any size stays in the history until later writes need its memory.
//
// The history has no clock, so it cannot drop events by age. The leader proposes those drops (see package quota).

// Limits are the limits that the state enforces after each command, in bytes.
type Limits struct {
	// Total limits the size of the data plus History.Bytes, from 0 to 2^60.
	Total int64
	// ForDisk means that disk space determines Total, not memory. It affects only History.Shortened.
	ForDisk bool
	// Min is the size at which the history is no longer shortened to meet Total, from 0 to 2^60. The events that are
	// not archived yet are kept in any case.
	Min int64
	// Block limits a block of the archive, in addition to a sixteenth of the data, from 0 to 2^60.
	Block int64
	// Recent limits the events that are not archived yet, from 0 to MaxRecentBytes.
	Recent int64
}

// maxLimit keeps sums of limits from overflowing.
const maxLimit = 1 << 60

// MaxRecentBytes is the largest value of Limits.Recent.
const MaxRecentBytes = 8 << 20

// DefaultLimits apply until the first kv.OpLimitHistory.
var DefaultLimits = Limits{Total: 256 << 20, Block: 16 << 20, Recent: MaxRecentBytes}

// Code encodes or decodes the limits.
func (l *Limits) Code(c *codec.Coder) {
	codec.Number(c, &l.Total)
	c.Bool(&l.ForDisk)
	codec.Number(c, &l.Min)
	codec.Number(c, &l.Block)
	codec.Number(c, &l.Recent)
}

func (l *Limits) hash() uint64 {
	var out codec.Coder
	l.Code(&out)
	return xxhash.Sum64(out.Encoded())
}

// Validate returns an error if a limit is out of range.
func (l *Limits) Validate() error {
	return errors.Join(
		checkLimit("data and history", l.Total, maxLimit),
		checkLimit("the shortest history", l.Min, maxLimit),
		checkLimit("a block", l.Block, maxLimit),
		checkLimit("the recent events", l.Recent, MaxRecentBytes),
	)
}

func checkLimit(what string, bytes, most int64) error {
	if bytes < 0 || bytes > most {
		return fmt.Errorf("%s must have 0 to %d bytes, not %d", what, most, bytes)
	}
	return nil
}

// maxBlock returns the size in bytes at which a block is always complete. Only whole blocks can be dropped, so a block
// must be small compared with both limits of the history: the room within Total, and that of History.Excess. Otherwise,
// exceeding a limit by one byte could drop most of the history. The formula is part of the format, because all members
// must end their blocks at the same revisions.
func (l *Limits) maxBlock(data int64) int64 { return min(l.room(data)/8, l.Block+data/16) }

// room returns how many bytes the history may use in addition to the data.
func (l *Limits) room(data int64) int64 { return max(l.Total-data, l.Min) }

// Shortened reports whether the most recent drop was caused by Limits.Total, and whether ForDisk was set then.
func (h History) Shortened() (shortened, forDisk bool) {
	return h.retention.Shortened, h.retention.ShortenedForDisk
}

// PeakData returns the approximate peak data size during the period that the history covers.
func (h History) PeakData() int64 {
	peak := h.data
	for i := range h.archive.len() {
		peak = max(peak, h.archive.block(i).peakData)
	}
	return peak
}

// Limits returns the current limits.
func (h History) Limits() Limits { return h.retention.Limits }

// Retention says how far back a history reaches, and why.
type Retention struct {
	Compacted int64 // the latest revision that was dropped
	Oldest    int64 // the highest revision that was passed to Compact, for etcd's API; see History.Oldest
	Limits    Limits

	Shortened, ShortenedForDisk bool // see History.Shortened
}

// Retention returns the current retention.
func (r *Recorder) Retention() Retention { return r.retention }

// SetLimits sets the limits for later calls to Archive and Overflow.
func (r *Recorder) SetLimits(l Limits) { r.retention.Limits = l }

// Archive compresses the oldest revisions until the rest fit within Limits.Recent. data is the size of the data before
// the latest changes.
func (r *Recorder) Archive(data int64) {
	if r.size > r.retention.Limits.Recent {
		r.archiveExcess(data)
	}
	if r.trimmedSize > r.retention.Limits.Recent/4 {
		r.releaseTrimmed()
	}
}

// archiveExcess moves the oldest revisions to the archive until the list of events meets its limit.
func (r *Recorder) archiveExcess(data int64) {
	a := &r.archive
	maxBlock := r.retention.Limits.maxBlock(data)
	for r.size > r.retention.Limits.Recent {
		revision := r.events[0].revision
		for i := 0; i < len(r.events) && r.events[i].revision == revision; i++ {
			a.add(&r.events[i], maxBlock)
		}
		a.last.peakData = max(a.last.peakData, data)
		r.remove(revision)
	}
	if a.last.isComplete(maxBlock) {
		a.last.keys = nil // after a huge revision, the index is huge too
	}
}

// Overflow reports whether data and history together exceed Limits.Total and the archive has a block to drop. If so, to
// is the last revision of the oldest block. Pass it to Shorten, and then call Overflow again.
func (r *Recorder) Overflow(data int64) (to int64, overflows bool) {
	if r.archive.len() == 0 || r.bytes() <= r.retention.Limits.room(data) {
		return 0, false
	}
	return r.archive.block(0).last, true
}

// Drop drops all revisions up to the given one. Their events may remain in memory and in snapshots, where nothing reads
// them, until their whole block is dropped.
func (r *Recorder) Drop(to int64) {
	r.retention.Compacted = max(r.retention.Compacted, to)
	r.retention.Shortened = false
	r.archive.drop(to)
	r.remove(to)
	r.timeline.trim(r.retention.Compacted)
}

// Shorten is like Drop, but records that a lack of space was the reason; see History.Shortened.
func (r *Recorder) Shorten(to int64) {
	r.Drop(to)
	r.retention.Shortened = true
	r.retention.ShortenedForDisk = r.retention.Limits.ForDisk
}

// Erase drops all revisions, and leaves none of their events in memory. revision is the store's current revision.
func (r *Recorder) Erase(revision int64) {
	r.Drop(revision)
	r.releaseTrimmed()
}

// Compact hides the revisions before the given one from etcd's API, but keeps their events; see History.Oldest.
func (r *Recorder) Compact(revision int64) { r.retention.Oldest = max(r.retention.Oldest, revision) }

// remove removes all revisions up to the given one from events. It does not clear them, because a History may still be
// reading the same array. Their records therefore stay in memory, counted in trimmedSize, until grow or releaseTrimmed
// switches to a new array.
func (r *Recorder) remove(to int64) {
	for len(r.events) > 0 && r.events[0].revision <= to {
		e := &r.events[0]
		r.size -= e.size()
		r.trimmedSize += e.size()
		r.sum -= e.hash
		r.events = r.events[1:]
	}
}

// releaseTrimmed frees the memory of the events that were removed from the list.
func (r *Recorder) releaseTrimmed() {
	// Without spare capacity, the next event would cause another copy.
	capacity := len(r.events) + len(r.events)/3
	r.events = append(make([]event, 0, capacity), r.events...)
	r.index = new(keyIndex[*event])
	r.trimmedSize = 0
}

// Excess returns the latest revision that must be dropped to meet the following limit, or 0 if the limit is met. The
// history may use allowance bytes, plus a quarter of the data's peak size, plus the amount by which the data is now
// below that peak. So a delete of any size fits, but short-lived keys do not raise the limit. The peak is that of the
// period that the remaining history covers.
func (h History) Excess(allowance int64) int64 {
	limit := func(peak int64) int64 { return allowance + peak/4 + (peak - h.data) }
	if h.bytes() <= limit(h.PeakData()) {
		return 0 // the usual case reads no events
	}

	// Go back in time, and find the oldest start for which the limit holds. The search cannot stop at the first start
	// that exceeds it, because the data may have been much larger before that.
	start := h.revision + 1
	first := start // the revision of the oldest event seen so far
	size := int64(0)
	peak := h.data
	for p := range h.periods() {
		first = p.first
		peak = max(peak, p.peakData)
		size += p.bytes
		if size <= limit(peak) {
			start = p.first
		}
	}

	if start <= first {
		return 0
	}
	return start - 1
}

// period is a part of the history whose memory can only be freed as a whole: a recent revision, or a block.
type period struct {
	first    int64 // revision
	bytes    int64
	peakData int64 // the approximate peak data size during the period
}

// periods returns all periods of the history, newest first.
func (h *History) periods() iter.Seq[period] {
	return func(yield func(period) bool) {
		data := h.data
		bytes := int64(0) // of the events of one revision
		for i, e := range slices.Backward(h.events) {
			data += e.prev.Memory() - e.next.Memory()
			bytes += e.size()
			if i > 0 && h.events[i-1].revision == e.revision {
				continue
			}
			if !yield(period{first: e.revision, bytes: bytes, peakData: data}) {
				return
			}
			bytes = 0
		}
		for i := h.archive.len() - 1; i >= 0; i-- {
			b := h.archive.block(i)
			if !yield(period{b.first, b.size(), b.peakData}) {
				return
			}
		}
	}
}
