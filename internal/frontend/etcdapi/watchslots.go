package etcdapi

import (
	"context"
	"runtime"
	"time"
)

// watchSlots limits how many streams that have fallen behind send at the same time. After a burst, hundreds of them
// would otherwise compete for the CPUs with every write, and with the streams that are up to date.
type watchSlots chan struct{}

// After any of these times, a stream continues without a slot, so that clients that read slowly cannot block others.
const (
	maxSlotWait  = 500 * time.Millisecond // for a free slot
	maxSlotTime  = 10 * time.Millisecond  // with a slot; enough for a large round
	maxSlotStall = 2 * time.Millisecond   // with a slot, but without sending a message
)

// newWatchSlots leaves half of the CPUs for other work.
func newWatchSlots() watchSlots { return make(watchSlots, max(1, runtime.GOMAXPROCS(0)/2)) }

// heldSlot is one of the watchSlots. Its methods do nothing if it is nil or has expired.
type heldSlot struct {
	slots  watchSlots
	expiry *time.Timer // frees the slot
	end    time.Time
}

// acquire waits for a free slot. It returns nil after maxSlotWait, or when ctx ends.
func (s watchSlots) acquire(ctx context.Context) *heldSlot {
	ctx, cancel := context.WithTimeout(ctx, maxSlotWait)
	defer cancel()
	select {
	case s <- struct{}{}:
		expiry := time.AfterFunc(maxSlotStall, func() { <-s })
		return &heldSlot{slots: s, expiry: expiry, end: time.Now().Add(maxSlotTime)}
	case <-ctx.Done():
		return nil
	}
}

// extend is called after each message.
func (h *heldSlot) extend() {
	if h != nil && h.expiry.Stop() {
		h.expiry.Reset(min(maxSlotStall, time.Until(h.end)))
	}
}

func (h *heldSlot) release() {
	if h != nil && h.expiry.Stop() {
		<-h.slots
	}
}
