package history

import "sort"

// Hidden returns the revision of the latest compaction or erasure that a client has requested, or 0. The values that
// were replaced up to this revision may be secrets that the client wanted to remove. Undo still needs them, but only
// clients that may write all keys may see them.
func (h History) Hidden() int64 { return h.oldest }

// WithoutHidden returns the history as if the revisions up to Hidden had been dropped.
func (h History) WithoutHidden() History {
	h.compacted = max(h.compacted, h.oldest)
	marks := h.timeline.marks
	later := sort.Search(len(marks), func(i int) bool { return marks[i].revision > h.compacted })
	h.timeline.marks = marks[max(later-1, 0):]
	return h
}
