package fairshare

import (
	"context"
	"sync"
	"sync/atomic"

	"pontoon/internal/base/errs"
)

// Queues lets the callers with the same key proceed one at a time, in arrival order. The zero value is ready to use.
// Its users must limit the number of waiting callers.
type Queues[K comparable] struct {
	length atomic.Int64 // the total length of all queues
	mu     struct {
		sync.Mutex
		byKey map[K]*queue // no queue is empty
	}
}

type queue struct {
	turn   chan struct{} // a semaphore with one slot, which the first caller holds
	length int
}

// InTurn joins a queue, and calls f on reaching the front. It returns limit.Reached() if ctx ends before that.
func (q *Queues[K]) InTurn(ctx context.Context, key K, limit errs.Limit, f func() error) error {
	turn := q.join(key)
	defer q.leave(key)
	select {
	case turn <- struct{}{}:
		defer func() { <-turn }()
	case <-ctx.Done():
	}
	if ctx.Err() != nil {
		return limit.Reached()
	}
	return f()
}

// Len returns the number of callers in all queues, including those whose turn it is.
func (q *Queues[K]) Len() int { return int(q.length.Load()) }

func (q *Queues[K]) has(key K) bool {
	if q.length.Load() == 0 { // every watch event gets here, so avoid the lock
		return false
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.mu.byKey[key] != nil
}

// join counts a caller until leave is called, and returns the queue's semaphore.
func (q *Queues[K]) join(key K) chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.mu.byKey == nil {
		q.mu.byKey = map[K]*queue{}
	}
	entry := q.mu.byKey[key]
	if entry == nil {
		entry = &queue{turn: make(chan struct{}, 1)}
		q.mu.byKey[key] = entry
	}
	entry.length++
	q.length.Add(1)
	return entry.turn
}

func (q *Queues[K]) leave(key K) {
	q.mu.Lock()
	defer q.mu.Unlock()
	entry := q.mu.byKey[key]
	entry.length--
	q.length.Add(-1)
	if entry.length == 0 {
		delete(q.mu.byKey, key)
	}
}
