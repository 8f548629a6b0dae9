// Package wait has small types for coordination between goroutines.
//
//	Index           a number that only grows, such as the applied index, with callbacks for values
//	Value           a value that one goroutine publishes, and others read or watch for changes
//	TaskQueue       functions to run on the goroutine that owns some data
//	Backlog         a queue in front of a channel, so that the sender does not block
//	LatencyTracker  detects distant peers by their response times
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
	"container/heap"
	"context"
	"sync"
	"time"
)

// Index is a number that only grows. The zero value is 0 and ready to use.
type Index struct {
	mu struct {
		sync.Mutex
		at      uint64
		waiting callHeap
	}
}

// Call runs f once the number is at least target, unless cancel is called first. If that is already the case, f runs
// before Call returns.
func (x *Index) Call(target uint64, f func()) (cancel func()) {
	c := &call{target: target, f: f}
	x.mu.Lock()
	if x.mu.at < target {
		heap.Push(&x.mu.waiting, c)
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
	if c.heapIndex >= 0 {
		heap.Remove(&x.mu.waiting, c.heapIndex)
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
	var due []func()
	if at > x.mu.at {
		x.mu.at = at
		for len(x.mu.waiting) > 0 && x.mu.waiting[0].target <= at {
			due = append(due, heap.Pop(&x.mu.waiting).(*call).f)
		}
	}
	x.mu.Unlock()
	for _, f := range due {
		f()
	}
}

// At returns the number.
func (x *Index) At() uint64 {
	x.mu.Lock()
	defer x.mu.Unlock()
	return x.mu.at
}

type call struct {
	target    uint64
	f         func()
	heapIndex int // position in callHeap; -1 after its removal
}

// callHeap is a heap with the lowest target first.
type callHeap []*call

func (c callHeap) Len() int           { return len(c) }
func (c callHeap) Less(i, j int) bool { return c[i].target < c[j].target }
func (c callHeap) Swap(i, j int) {
	c[i], c[j] = c[j], c[i]
	c[i].heapIndex, c[j].heapIndex = i, j
}

func (c *callHeap) Push(v any) {
	x := v.(*call)
	x.heapIndex = len(*c)
	*c = append(*c, x)
}

func (c *callHeap) Pop() any {
	last := len(*c) - 1
	x := (*c)[last]
	(*c)[last] = nil
	*c = (*c)[:last]
	x.heapIndex = -1
	return x
}

// Sleep waits for d. If ctx is done first, it returns ctx.Err().
func Sleep(ctx context.Context, d time.Duration) error {
	select {
	case <-time.After(d):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// Signal wakes the receiver of c, which has capacity 1. It never blocks: pending signals count as one.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
