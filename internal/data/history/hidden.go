package history

import "sort"

// Hidden returns the revision of the latest compaction or erasure that a client has requested, or 0. The values that
// were replaced up to this revision may be secrets that the client wanted to remove. Undo still needs them, but only
// clients that may write all keys may see them.
//
// A compaction only hides revisions instead of dropping them, because a routine compaction job would otherwise make it
// impossible to undo a mistake.
func (h History) Hidden() int64 { return h.retention.Oldest }

// Visible returns the history as if the revisions up to Hidden had been dropped, unless showHidden is set.
func (h History) Visible(showHidden bool) History {
	if !showHidden {
		h.hide()
	}
	return h
}

// WithoutHidden is History.Visible for a recorder. The result must only be read.
func (r *Recorder) WithoutHidden() Recorder {
	c := Recorder{contents: r.contents}
	c.hide()
	return c
}

func (c *contents) hide() {
	c.retention.Compacted = max(c.retention.Compacted, c.retention.Oldest)
	marks := c.timeline.marks
	later := sort.Search(len(marks), func(i int) bool { return marks[i].revision > c.retention.Compacted })
	c.timeline.marks = marks[max(later-1, 0):]
}
