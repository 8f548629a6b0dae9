package frontend

import (
	"context"
	"errors"
	"sync"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/host"
)

// holdEvery is the interval at which a Hold is checked. Most holds are released before their first check.
const holdEvery = 100 * time.Millisecond

// Hold limits the old data that a request keeps in memory while it waits for its client, or for a budget.
//
// A view, a history, a watcher's queue or an entry costs nothing when it is read, because it shares the memory of the
// store. But each later write can leave the request as the only owner of the data that the write replaced, which can
// add up to a second copy of all data. Reserving that much in advance would rule out exports of large stores, and
// counting it would slow down every write. Instead, the memory is reclaimed by aborting the request if both of these
// conditions hold:
//
//   - The next garbage collection could find the live heap above Limits.MaxHeap, at which the member rejects writes.
//   - The store has released records that were current while the request was waiting (kv.History.Released). Otherwise,
//     aborting the request would free next to nothing.
//
// A snapshot from the leader replaces all data at once. While it is being loaded, a request is aborted unless two
// copies of the data fit in memory.
type Hold struct {
	store  Store
	limits *Limits
	abort  func()

	mu struct {
		sync.Mutex
		timer  *time.Timer
		active bool
		since  int64 // The revision of the store at the first check. Zero means that there has been no check yet.
	}
}

// NewHold returns an inactive hold. abort must make the request return. It is called only between Begin and Release.
func NewHold(s Store, l *Limits, abort func()) *Hold {
	return &Hold{store: s, limits: l, abort: abort}
}

// Begin activates the hold, unless it is already active, and returns it. It may be called again after Release.
func (h *Hold) Begin() *Hold {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.mu.active || h.limits.MaxHeap == 0 {
		return h
	}
	h.mu.active = true
	h.mu.since = 0
	if h.mu.timer == nil {
		h.mu.timer = time.AfterFunc(holdEvery, h.check)
	} else {
		h.mu.timer.Reset(holdEvery)
	}
	return h
}

// Release deactivates the hold. It has no effect on a nil or inactive hold.
func (h *Hold) Release() {
	if h == nil {
		return
	}
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.mu.active {
		h.mu.active = false
		h.mu.timer.Stop()
	}
}

func (h *Hold) check() {
	ctx, cancel := context.WithTimeout(context.Background(), holdEvery)
	defer cancel()
	now, err := h.store.History(ctx, ReadOptions{Stale: true})

	h.mu.Lock()
	defer h.mu.Unlock()
	switch {
	case !h.mu.active:
		return
	case errors.Is(err, errs.ReadTimeout) && 2*host.LiveHeap() > h.limits.MaxHeap: // a snapshot is being loaded
		h.abortRequest()
		return
	case err != nil: // the member's data is suspect; the next check tries again
	case h.mu.since == 0:
		h.mu.since = now.Revision()
	case h.mu.since < now.Released() && host.NextLiveHeap() > h.limits.MaxHeap:
		h.abortRequest()
		return
	}
	h.mu.timer.Reset(holdEvery)
}

func (h *Hold) abortRequest() {
	h.limits.AbortLog.Warn("slow response aborted: memory is low; if it was a backup, retry it when there are fewer " +
		"writes, or give the member more memory")
	h.abort()
}
