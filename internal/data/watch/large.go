package watch

import (
	"cmp"
	"sync"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// A single command can delete a million keys. Such a revision exceeds the limit of the watchers' queues, and is called
// large. Watchers that keep up still receive it: all messages share the form in which the history has it, which needs
// only the memory of the deleted entries and 72 bytes for each of them.
//
// The publisher reads revisions from the history, and the state machine does not wait for it. So a revision that
// exceeds the history's own limits could be dropped before it is published, which would end all watches. Keep prevents
// that by holding on to the history as it was before the drop.

const (
	maxKept  = 4 // histories that wait for the publisher; each has at most one command that exceeds its limits
	maxLarge = 2 // large revisions in a queue

	// MaxLargeBytes is the default for SetLargest.
	MaxLargeBytes = 128 << 20
)

// SetLargest limits the size of a revision in bytes. Watchers that want any part of a larger revision are dropped. Call
// SetLargest before the first Add.
func (h *Hub) SetLargest(bytes int64) { h.limits.largest = bytes }

// kept has histories that the state has dropped before they were published.
type kept struct {
	sync.Mutex
	histories []history.History // in ascending order of revision
}

// Keep is called before the state compacts the history through revision to. It stores changes for PublishHistory if
// some of these revisions have not been published, and reports whether it did. It never waits for the publisher. If the
// publisher is too far behind, Keep discards the oldest changes, and the watchers are dropped.
func (h *Hub) Keep(changes history.History, to int64) bool {
	if h.Len() == 0 || to <= h.Published() {
		return false
	}

	h.kept.Lock()
	defer h.kept.Unlock()
	histories := h.kept.histories
	if len(histories) > 0 && to <= histories[len(histories)-1].Revision() { // it is already kept
		return false
	}
	if len(histories) == maxKept {
		histories = append(histories[:0], histories[1:]...)
	}
	h.kept.histories = append(histories, changes)
	return true
}

// Discard forgets all changes that were kept, because they are wrong.
func (h *Hub) Discard() { h.kept.take() }

func (k *kept) take() []history.History {
	k.Lock()
	defer k.Unlock()
	all := k.histories
	k.histories = nil
	return all
}

// isLarge reports whether the events of a revision exceed the limit of a queue.
func (h *Hub) isLarge(c history.Changes) bool {
	_, limit := h.queueLimits()
	return c.IsPart || int64(c.Len())*eventBytes+c.Bytes() > limit
}

func (h *Hub) largest() int64 { return cmp.Or(h.limits.largest, MaxLargeBytes) }

// publishLarge is Publish for a revision that exceeds the limit of a queue, or for a part of one.
func (h *Hub) publishLarge(c history.Changes) {
	revision := c.Revision()
	fits := !c.IsPart && c.Bytes() <= h.largest()
	if fits {
		c = c.Clone()
	}
	puts, deletes := c.Split()

	if !h.begin(revision) {
		return
	}

	var dropped []*Watcher
	for w := range h.mu.all {
		if revision <= w.after {
			continue
		}
		var wanted history.Changes
		switch {
		case w.noPuts && w.noDeletes:
			continue
		case w.noPuts:
			wanted = deletes
		case w.noDeletes:
			wanted = puts
		default:
			wanted = c
		}
		parts := w.matching(wanted)
		if parts == nil {
			continue
		}

		if !fits {
			w.end(eventsMissing, revision-1)
			dropped = append(dropped, w)
		} else if !w.enqueue(&Message{Revision: revision, large: parts}) {
			dropped = append(dropped, w)
		}
	}
	// The revision counts as published only after its last part. Otherwise, a watcher whose keys are in a later part
	// would report the revision as delivered before it is dropped.
	if c.More {
		revision--
	}
	h.finish(revision, dropped)
}

// matching returns the changes that match the terms of w, without duplicates.
func (w *Watcher) matching(c history.Changes) (parts []history.Changes) {
	spans := make([]record.Span, len(w.terms))
	for i, t := range w.terms {
		spans[i] = t.keys
	}
	for _, span := range record.MergeSpans(spans) {
		if part := c.In(span); part.Len() > 0 {
			parts = append(parts, part)
		}
	}
	return parts
}
