package kv

import (
	"errors"
	"iter"
	"slices"

	"pontoon/internal/data/codec"
)

// This file limits the history. New events are kept in a list. When that is full, the oldest ones move to the archive,
// which compresses them. When data and history together exceed their limit, the archive drops its oldest blocks.
//
// A delete does not change the sum of data and history, because it only moves records from one to the other. So a
// delete of any size stays in the history until later writes need its memory.
//
// The state has no clock, so it cannot drop events by age. The leader does that with OpDropHistory (see package quota).

// HistoryLimits are the limits that the state enforces after each command, in bytes.
type HistoryLimits struct {
	// Total limits the sum of State.Memory and History.Bytes, from 0 to 2^60.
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

// MaxRecentBytes is the largest value of HistoryLimits.Recent.
const MaxRecentBytes = 8 << 20

// DefaultHistoryLimits apply until the first OpLimitHistory.
var DefaultHistoryLimits = HistoryLimits{Total: 256 << 20, Block: 16 << 20, Recent: MaxRecentBytes}

func (l *HistoryLimits) code(c *codec.Coder) {
	codec.Number(c, &l.Total)
	c.Bool(&l.ForDisk)
	codec.Number(c, &l.Min)
	codec.Number(c, &l.Block)
	codec.Number(c, &l.Recent)
}

func (l *HistoryLimits) validate() error {
	return errors.Join(
		checkSize("data and history", l.Total, 0, maxMillis),
		checkSize("the shortest history", l.Min, 0, maxMillis),
		checkSize("a block", l.Block, 0, maxMillis),
		checkSize("the recent events", l.Recent, 0, MaxRecentBytes),
	)
}

// maxBlock returns the size in bytes at which a block is always complete. Only whole blocks can be dropped, so a
// block must be small compared with both limits of the history: the room within Total, and that of History.Excess.
func (l *HistoryLimits) maxBlock(data int64) int64 { return min(l.room(data)/8, l.Block+data/16) }

// room returns how many bytes the history may use in addition to the data.
func (l *HistoryLimits) room(data int64) int64 { return max(l.Total-data, l.Min) }

// Shortened reports whether the most recent drop was caused by HistoryLimits.Total, and whether ForDisk was set then.
func (h History) Shortened() (shortened, forDisk bool) { return h.shortened, h.shortenedForDisk }

// PeakData returns roughly the largest State.Memory during the period that the history covers.
func (h History) PeakData() int64 {
	peak := h.data
	for i := range h.archive.len() {
		peak = max(peak, h.archive.block(i).peakData)
	}
	return peak
}

// Limits returns the current limits.
func (h History) Limits() HistoryLimits { return h.limits }

// trimHistory archives and drops events until the history meets its limits. dataBefore is the result of Memory before
// the command.
func (s *State) trimHistory(dataBefore int64) {
	h := &s.history
	h.archiveExcess(dataBefore)
	for h.archive.len() > 0 && h.bytes() > h.limits.room(s.Memory()) {
		s.dropThrough(h.archive.block(0).last)
		h.shortened = true
		h.shortenedForDisk = h.limits.ForDisk
	}
	if h.trimmedSize > h.limits.Recent/4 {
		h.releaseTrimmed()
	}
}

// archiveExcess moves the oldest revisions to the archive until the list of events meets its limit.
func (h *history) archiveExcess(data int64) {
	if h.size <= h.limits.Recent {
		return
	}
	a := &h.archive
	maxBlock := h.limits.maxBlock(data)
	for h.size > h.limits.Recent {
		revision := h.events[0].revision
		for i := 0; i < len(h.events) && h.events[i].revision == revision; i++ {
			a.add(&h.events[i], maxBlock)
		}
		a.last.peakData = max(a.last.peakData, data)
		h.remove(revision)
	}
	if a.last.isComplete(maxBlock) {
		a.last.keys = nil // after a huge delete, the index is huge too
	}
}

// dropThrough drops all revisions up to the given one.
func (s *State) dropThrough(to int64) {
	if s.beforeDrop != nil {
		s.beforeDrop(s.History(), to)
	}
	s.history.drop(to)
}

// BeforeDrop makes the state call f before its history drops all revisions up to to. h still has
// them, so a slow reader can copy those that it has yet to read. f must not use the state. Clones of
// the state do not call it.
func (s *State) BeforeDrop(f func(h History, to int64)) { s.beforeDrop = f }

// limitHistory sets the limits of the history. applyCommand then enforces them.
func (s *State) limitHistory(c *Command, _ uint64) Result {
	s.history.limits = *c.Limits
	return Result{Revision: s.revision}
}

// dropHistory drops all revisions up to c.Revision. Their events may remain in memory and in snapshots, where nothing
// reads them, until their whole block is dropped.
func (s *State) dropHistory(c *Command, _ uint64) Result {
	s.dropThrough(min(c.Revision, s.revision))
	return Result{Revision: s.revision}
}

// compact hides the revisions before c.Revision from etcd's API. Its clients compact to free space, but the history has
// its own limits, and undo still needs these revisions.
func (s *State) compact(c *Command, _ uint64) Result {
	oldest := s.History().Oldest()
	to := min(c.Revision, s.revision)
	s.history.oldest = max(s.history.oldest, to)
	return Result{Revision: s.revision, AlreadyCompacted: oldest > 0 && to <= oldest}
}

// eraseHistory drops the whole history, so that neither memory nor later snapshots contain a replaced value. That
// includes the events of the current revision, because they contain the previous values.
func (s *State) eraseHistory(*Command, uint64) Result {
	s.history.oldest = s.revision
	s.dropThrough(s.revision)
	s.history.releaseTrimmed()
	return Result{Revision: s.revision}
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
	size := int64(0)
	peak := h.data
	for p := range h.periods() {
		peak = max(peak, p.peakData)
		size += p.bytes
		if size <= limit(peak) {
			start = p.first
		}
	}

	if start <= h.first() {
		return 0
	}
	return start - 1
}

// period is a part of the history whose memory can only be freed as a whole: a recent revision, or a block.
type period struct {
	first    int64 // revision
	bytes    int64
	peakData int64 // about the largest State.Memory during the period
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

// first returns the revision of the oldest event in memory, or the next revision if there is none.
func (h *History) first() int64 {
	switch {
	case h.archive.len() > 0:
		return h.archive.block(0).first
	case len(h.events) > 0:
		return h.events[0].revision
	}
	return h.revision + 1
}
