package kv

import (
	"cmp"
	"slices"

	"pontoon/internal/data/codec"
)

// ReplayWindow is the number of recent batches per member for which duplicates are detected. Older
// ones are always treated as duplicates, so a member must have fewer than ReplayWindow batches in
// flight.
const ReplayWindow = 1024

// window records which batches of one member were applied.
//
// If a member does not know whether a proposal survived a change of leader, it proposes the same
// batch again, and both may be committed. Only the first may take effect. It is not enough to
// remember the highest Seq, because proposals can overtake each other on the way to the leader: a
// batch that arrives late is not necessarily a duplicate.
type window struct {
	member      uint64 // never 0
	incarnation uint64 // the latest one; batches of earlier ones are refused
	high        uint64 // the highest Seq that was applied in this incarnation, at least 1
	// seen has one bit for each of the last ReplayWindow sequence numbers up to high, at Seq modulo
	// ReplayWindow. Bits of numbers before the first are zero.
	seen [ReplayWindow / 64]uint64
}

// admit reports whether the batch is new, and then records it.
func (s *State) admit(member, incarnation, seq uint64) bool {
	i, found := s.findWindow(member)
	if !found {
		s.windows = slices.Insert(s.windows, i, window{member: member, incarnation: incarnation})
	}
	w := &s.windows[i]
	if incarnation < w.incarnation {
		return false
	}
	if incarnation > w.incarnation {
		*w = window{member: member, incarnation: incarnation}
	}
	return w.admit(seq)
}

// BatchID identifies a batch among those of one member; see Batch.
type BatchID struct{ Incarnation, Seq uint64 }

// LatestBatch returns a member's latest incarnation and the highest Seq applied in it, or the zero
// BatchID if there is none. Batches of earlier incarnations are refused.
func (s *State) LatestBatch(member uint64) BatchID {
	if i, found := s.findWindow(member); found {
		return BatchID{s.windows[i].incarnation, s.windows[i].high}
	}
	return BatchID{}
}

func (w *window) admit(seq uint64) bool {
	if seq > w.high {
		// The window moves. The bits of the new numbers belonged to numbers that are now outside it.
		for back := range min(seq-w.high, ReplayWindow) {
			word, bit := w.locate(seq - back)
			*word &^= bit
		}
		w.high = seq
	}

	word, bit := w.locate(seq)
	tooOld := w.high-seq >= ReplayWindow // no overflow, because seq is at most high here
	alreadySeen := *word&bit != 0
	if tooOld || alreadySeen {
		return false
	}
	*word |= bit
	return true
}

// locate returns the bit for a sequence number, and the element of seen that contains it.
func (w *window) locate(seq uint64) (word *uint64, bit uint64) {
	return &w.seen[seq%ReplayWindow/64], 1 << (seq % 64)
}

// ForgetMember removes the replay window of a member. Call it on every replica when it applies the
// removal of the member, because windows are part of the state.
//
// After that, duplicates of the member's batches would not be detected. So the caller must not
// Apply batches of a removed member, but call SetApplied instead.
func (s *State) ForgetMember(member uint64) {
	if i, found := s.findWindow(member); found {
		s.windows = slices.Delete(s.windows, i, i+1)
	}
}

// findWindow returns the index of the window of a member, or where to insert it.
func (s *State) findWindow(member uint64) (int, bool) {
	return slices.BinarySearchFunc(s.windows, member, func(w window, m uint64) int { return cmp.Compare(w.member, m) })
}

func (w *window) code(c *codec.Coder) {
	codec.Number(c, &w.member)
	codec.Number(c, &w.incarnation)
	codec.Number(c, &w.high)
	for i := range w.seen {
		codec.Number(c, &w.seen[i])
	}
}
