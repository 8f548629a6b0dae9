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

// maxSlotTime is how long a stream can keep a slot. It then continues without one, so that a client that does not read
// cannot block the others.
const maxSlotTime = 2 * time.Millisecond

// newWatchSlots leaves half of the CPUs for other work.
func newWatchSlots() watchSlots { return make(watchSlots, max(1, runtime.GOMAXPROCS(0)/2)) }

// acquire waits until a slot is free or ctx ends.
func (s watchSlots) acquire(ctx context.Context) (release func()) {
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
