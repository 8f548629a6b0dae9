package frontend

import (
	"context"
	"errors"
	"sync"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/host"
	"pontoon/internal/base/space"
	"pontoon/internal/data/history"
)

// pinCheckInterval is the interval at which a Pin is checked. Most pins are released before their first check.
const pinCheckInterval = 100 * time.Millisecond

// abortGrace is how long an aborted backup may take to send its error, before its client is disconnected.
const abortGrace = time.Second

// Pin limits the old data that a request keeps in memory while it waits for its client, or for a budget.
//
// A view, a history, a watcher's queue or an entry costs nothing when it is read, because it shares the memory of the
// store. But each later write can leave the request as the only owner of the data that the write replaced, which can
// add up to a second copy of all data. Reserving that much in advance would rule out exports of large stores, and
// counting it would slow down every write. Instead, the memory is reclaimed by aborting the request if both of these
// conditions hold:
//
//   - The live heap is close to Limits.MaxHeap, at which the member rejects writes.
//   - The store has released records that were current while the request was waiting (History.Released). Otherwise,
//     aborting the request would free next to nothing.
//
// A snapshot from the leader replaces all data at once. While it is being loaded, a request is aborted unless two
// copies of the data fit in memory.
type Pin struct {
	store  Store
	limits *Limits
	abort  func()
	cancel context.CancelCauseFunc // nil except for backups

	mu struct {
		sync.Mutex
		timer    *time.Timer
		active   bool
		canceled bool  // cancel has been called, so the next check calls abort
		since    int64 // The revision of the store at the first check. Zero means that there has been no check yet.
	}
}

// NewPin returns an inactive pin. abort must make the request return. It is called only between Begin and Release.
func NewPin(s Store, l *Limits, abort func()) *Pin {
	return &Pin{store: s, limits: l, abort: abort}
}

// PinBackup returns an active pin, and a context for the backup. The pin aborts the backup by canceling the context
// with the cause errs.BackupAborted, so that the backup can tell its client why. It calls disconnect only if it has not
// been released after abortGrace. Release also cancels the context.
func PinBackup(ctx context.Context, s Store, l *Limits, disconnect func()) (context.Context, *Pin) {
	p := NewPin(s, l, disconnect)
	ctx, p.cancel = context.WithCancelCause(ctx)
	return ctx, p.Begin()
}

// Begin activates the pin, unless it is already active, and returns it. It may be called again after Release.
func (p *Pin) Begin() *Pin {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.active || p.limits.MaxHeap == 0 {
		return p
	}
	p.mu.active = true
	p.mu.since = 0
	if p.mu.timer == nil {
		p.mu.timer = time.AfterFunc(pinCheckInterval, p.check)
	} else {
		p.mu.timer.Reset(pinCheckInterval)
	}
	return p
}

// Release deactivates the pin. It has no effect on a nil or inactive pin.
func (p *Pin) Release() {
	if p == nil {
		return
	}
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.mu.active {
		p.mu.active = false
		p.mu.timer.Stop()
	}
	if p.cancel != nil {
		p.cancel(nil)
	}
}

func (p *Pin) check() {
	ctx, cancel := context.WithTimeout(context.Background(), pinCheckInterval)
	defer cancel()
	now, err := p.store.History(ctx, ReadOptions{Consistency: Stale, ShowHidden: true}) // hidden values use memory too
	p.mu.Lock()
	since := p.mu.since
	p.mu.Unlock()
	mustAbort := p.mustAbort(since, now, err) // can wait for a garbage collection, which must not delay Release

	p.mu.Lock()
	defer p.mu.Unlock()
	if !p.mu.active || p.mu.since != since { // the pin was released in the meantime
		return
	}
	if p.mu.canceled {
		p.abort()
		return
	}
	if mustAbort {
		p.abortRequest()
		return
	}
	if err == nil && p.mu.since == 0 {
		p.mu.since = now.Revision()
	}
	p.mu.timer.Reset(pinCheckInterval)
}

// mustAbort applies the rules in the documentation of Pin to the result of Store.History.
func (p *Pin) mustAbort(since int64, now history.History, err error) bool {
	if errors.Is(err, errs.ReadTimeout) { // a snapshot is being loaded
		return 2*host.LiveHeap() > p.limits.MaxHeap
	}
	if err != nil { // the member's data is suspect; the next check tries again
		return false
	}
	keepsOldData := since != 0 && since < now.Released()
	return keepsOldData && host.LiveHeapExceeds(space.MaxPinnedHeap(p.limits.MaxHeap))
}

// abortRequest makes the request return. The caller holds the lock.
func (p *Pin) abortRequest() {
	p.limits.Refusals.Add(errs.LimitData)
	p.limits.AbortLog.Warn("slow response aborted: memory is low; if it was a backup, retry it when there are fewer " +
		"writes, or give the member more memory")
	if p.cancel == nil {
		p.abort()
		return
	}
	p.cancel(errs.BackupAborted)
	p.mu.canceled = true
	p.mu.timer.Reset(abortGrace)
}
