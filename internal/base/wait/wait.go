// Package wait has small types for coordination between goroutines.
//
//	Index      a number that only grows, such as the applied index, with callbacks for values
//	Value      a value that one goroutine publishes, and others read or watch for changes
//	TaskQueue  functions to run on the goroutine that owns some data
//	Backlog    a queue in front of a channel, so that the sender does not block
//	Group      goroutines that stop together
//
// For example, to wait until entry 42 is applied:
//
//	var applied wait.Index
//	done := applied.Wait(42)
//	go applied.Advance(42)
//	<-done
//
// Callbacks of an Index run exactly once, on the goroutine that calls Advance or Call, and must not block. A caller
// that stops waiting must cancel its callback; otherwise the Index keeps it until the target is reached, possibly
// forever.
package wait

import (
	"context"
	"slices"
	"sort"
	"sync"
	"sync/atomic"
	"time"
)

// Index is a number that only grows. The zero value is 0 and ready to use.
//
// The callbacks are in a sorted slice instead of a heap, because --max-in-flight limits how many requests can wait.
type Index struct {
	at atomic.Uint64 // written while holding mu
	mu struct {
		sync.Mutex
		waiting []*call // sorted by target; all targets are above at
	}
}

type call struct {
	target uint64
	f      func()
}

// dueAt returns how many of the waiting calls are due when the number is at. The caller must hold mu.
func (x *Index) dueAt(at uint64) int {
	return sort.Search(len(x.mu.waiting), func(i int) bool { return x.mu.waiting[i].target > at })
}

// Call runs f once the number is at least target, unless cancel is called first. If that is already the case, f runs
// before Call returns.
func (x *Index) Call(target uint64, f func()) (cancel func()) {
	c := &call{target: target, f: f}
	x.mu.Lock()
	if x.At() < target {
		x.mu.waiting = slices.Insert(x.mu.waiting, x.dueAt(target), c)
		x.mu.Unlock()
		return func() { x.cancel(c) }
	}
	x.mu.Unlock()
	f()
	return func() {}
}

func (x *Index) cancel(c *call) {
	x.mu.Lock()
	defer x.mu.Unlock()
	if i := slices.Index(x.mu.waiting, c); i >= 0 {
		x.mu.waiting = slices.Delete(x.mu.waiting, i, i+1)
	}
}

// Wait returns a channel that is closed once the number is at least target. It cannot be canceled, so it is only for
// callers that will not stop waiting.
func (x *Index) Wait(target uint64) <-chan struct{} {
	done := make(chan struct{})
	x.Call(target, func() { close(done) })
	return done
}

// Waiting returns the number of pending callbacks.
func (x *Index) Waiting() int {
	x.mu.Lock()
	defer x.mu.Unlock()
	return len(x.mu.waiting)
}

// Advance raises the number to at and runs the callbacks that are due, lowest target first. It does nothing if the
// number is already at least at.
func (x *Index) Advance(at uint64) {
	x.mu.Lock()
	x.at.Store(max(x.At(), at))
	due := slices.Clone(x.mu.waiting[:x.dueAt(at)])
	x.mu.waiting = slices.Delete(x.mu.waiting, 0, len(due))
	x.mu.Unlock()
	for _, c := range due {
		c.f()
	}
}

// At returns the number.
func (x *Index) At() uint64 { return x.at.Load() }

// Sleep waits for d. If ctx is done first, it returns ctx.Err().
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Canceled is a context that has already ended.
var Canceled = func() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}()

// Signal wakes the receiver of c, which has capacity 1. It never blocks: pending signals count as one.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
