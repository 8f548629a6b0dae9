package etcdapi

import (
	"context"
	"runtime"
	"sync"
	"time"
)

// watchSlots limits how many streams that have fallen behind send at the same time. After a burst, hundreds of them
// would otherwise compete for the CPUs with every write, and with the streams that are up to date.
type watchSlots chan struct{}

// After either of these times, a stream continues without a slot, so that clients that do not read cannot block others.
const (
	maxSlotWait = 500 * time.Millisecond // for a free slot
	maxSlotTime = 10 * time.Millisecond  // with a slot; enough for a large round
)

// newWatchSlots leaves half of the CPUs for other work.
func newWatchSlots() watchSlots { return make(watchSlots, max(1, runtime.GOMAXPROCS(0)/2)) }

// acquire waits until a slot is free or ctx ends, for at most maxSlotWait.
func (s watchSlots) acquire(ctx context.Context) (release func()) {
	ctx, cancel := context.WithTimeout(ctx, maxSlotWait)
	defer cancel()
	select {
	case s <- struct{}{}:
	case <-ctx.Done():
		return func() {}
	}
	free := sync.OnceFunc(func() { <-s })
	limit := time.AfterFunc(maxSlotTime, free)
	return func() {
		limit.Stop()
		free()
	}
}
