package fairshare

import (
	"context"
	"math/bits"
	"sync"
	"sync/atomic"
	"time"

	"pontoon/internal/base/metrics"
)

// Claim is the memory reservation for a read, whose size is known only after the read has run. If Cover fails, the read
// drops its result, calls Wait, and runs again. So a waiting read holds no data.
//
// Claims leave an eighth of the budget to requests that cannot run again, such as writes. The zero Claim has
// reserved nothing. A Claim is not safe for concurrent use.
type Claim struct {
	budget    *Budget
	principal string
	held      int64 // bytes that are reserved
	wanted    int64 // bytes that Cover could not reserve; if it is not zero, held is zero
	awaited   int64 // the part of held that Wait has reserved
}

// Cover raises the reservation to n bytes of b without waiting, and reports whether this was possible. If not, nothing
// remains reserved. The principal must be the same in all calls.
func (c *Claim) Cover(b *Budget, principal string, n int64) bool {
	if b != c.budget {
		c.Release()
	}
	c.budget = b
	c.principal = principal
	if n <= c.held {
		return true
	}
	if !c.grow(n) {
		c.Release()
		c.wanted = n
		return false
	}
	c.held = n
	c.wanted = 0
	return true
}

// grow reserves the difference between n and c.held, and reports whether this was possible.
func (c *Claim) grow(n int64) bool {
	b := c.budget
	if n <= c.awaited+c.awaited/8 { // Otherwise, a read of steadily growing data would lose its turn every time.
		b.Force(c.principal, n-c.held)
		return true
	}
	if c.held == 0 && b.queues.has(queueFor(c.principal, n)) {
		return false
	}
	return b.tryReserve(c.principal, n-c.held, b.spare())
}

// spare returns the number of bytes that claims leave free.
func (b *Budget) spare() int64 { return b.Limit / 8 }

// MustWait reports whether Cover has failed, and neither Wait nor Release has been called since.
func (c *Claim) MustWait() bool { return c.wanted > 0 }

// Wait reserves what Cover could not. It returns errs.Overloaded if ctx ends first. The caller limits the number of
// waiting reads; see MayWait.
func (c *Claim) Wait(ctx context.Context) error {
	n := c.wanted
	c.wanted = 0
	err := c.budget.inTurn(ctx, queueFor(c.principal, n), func() error {
		return c.budget.reserve(ctx, c.principal, n, c.budget.spare())
	})
	if err != nil {
		return err
	}
	c.held = n
	c.awaited = n
	return nil
}

// longWait is the time after which ReserveInTurn reports a delay. Clients that do not read are disconnected sooner.
const longWait = 10 * time.Second

// ReserveInTurn reserves n bytes as a Claim does, for a caller that holds no other part of b. It suits the messages of
// watches, thousands of which may wait at once. It reports a long wait to log, which may be nil. It returns
// errs.Overloaded if ctx ends first.
func (b *Budget) ReserveInTurn(ctx context.Context, principal string, n int64, log *metrics.Refusals) error {
	var c Claim
	huge := n > b.Limit/3
	if !huge && c.Cover(b, principal, n) {
		return nil
	}

	warning := time.AfterFunc(longWait, func() { log.WatchDelayed(b.Name) })
	defer warning.Stop()
	if huge {
		return b.overdraw(ctx, principal, n)
	}
	return c.Wait(ctx)
}

// overdraw reserves n bytes as soon as any memory is free. A message that needs most of a share would otherwise wait
// forever while smaller ones overtake it. All such messages use one queue, so at most one of them exceeds the limit.
func (b *Budget) overdraw(ctx context.Context, principal string, n int64) error {
	return b.inTurn(ctx, queueKey{sizeBits: -1}, func() error {
		if err := b.reserve(ctx, principal, 1, b.spare()); err != nil {
			return err
		}
		b.Force(principal, n-1)
		return nil
	})
}

// inTurn joins a queue, and calls reserve on reaching the front. It returns errs.Overloaded if ctx ends before that.
func (b *Budget) inTurn(ctx context.Context, key queueKey, reserve func() error) error {
	turn := b.queues.join(key)
	defer b.queues.leave(key)
	select {
	case turn <- struct{}{}:
		defer func() { <-turn }()
	case <-ctx.Done():
	}
	if ctx.Err() != nil {
		return b.Name.Reached()
	}
	return reserve()
}

// Take empties the claim, and returns its n reserved bytes, which the caller must release in b.
func (c *Claim) Take() (b *Budget, n int64) {
	n = c.held
	*c = Claim{budget: c.budget, principal: c.principal}
	return c.budget, n
}

// Release ends the reservation, if there is one.
func (c *Claim) Release() {
	b, n := c.Take()
	if n > 0 {
		b.Release(c.principal, n)
	}
}

// claimQueues serves waiting claims in arrival order. Only the first claim in a queue tries to reserve
// memory, so a release does not wake thousands of goroutines.
type claimQueues struct {
	length atomic.Int64 // the total length of all queues
	mu     struct {
		sync.Mutex
		byKey map[queueKey]*claimQueue // no queue is empty
	}
}

// queueKey selects a queue. A claim waits neither behind another token, whose share may be used up, nor behind a claim
// of more than twice its size, which may need the whole budget.
type queueKey struct {
	principal string
	sizeBits  int
}

func queueFor(principal string, n int64) queueKey { return queueKey{principal, bits.Len64(uint64(n))} }

type claimQueue struct {
	turn   chan struct{} // a semaphore with one slot, which the first claim holds
	length int
}

func (q *claimQueues) has(key queueKey) bool {
	if q.length.Load() == 0 { // every watch event gets here, so avoid the lock
		return false
	}
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.mu.byKey[key] != nil
}

// join counts a claim until leave is called, and returns the queue's semaphore.
func (q *claimQueues) join(key queueKey) chan struct{} {
	q.mu.Lock()
	defer q.mu.Unlock()
	if q.mu.byKey == nil {
		q.mu.byKey = map[queueKey]*claimQueue{}
	}
	queue := q.mu.byKey[key]
	if queue == nil {
		queue = &claimQueue{turn: make(chan struct{}, 1)}
		q.mu.byKey[key] = queue
	}
	queue.length++
	q.length.Add(1)
	return queue.turn
}

func (q *claimQueues) leave(key queueKey) {
	q.mu.Lock()
	defer q.mu.Unlock()
	queue := q.mu.byKey[key]
	queue.length--
	q.length.Add(-1)
	if queue.length == 0 {
		delete(q.mu.byKey, key)
	}
}

// WaitingClaims returns the number of claims that are waiting for this budget.
func (b *Budget) WaitingClaims() int { return int(b.queues.length.Load()) }
