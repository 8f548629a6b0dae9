package fairshare

import (
	"context"
	"math/bits"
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

// Cover raises the reservation to n bytes of b or b.Huge without waiting, and reports whether this was possible. If
// not, nothing remains reserved. The principal must be the same in all calls.
func (c *Claim) Cover(b *Budget, principal string, n int64) bool {
	hasTurn := c.held > 0 && c.budget == b.Huge // a read that runs again may begin with less than it has waited for
	if b.Huge != nil && (n > b.Limit/3 || hasTurn) {
		b = b.Huge
	}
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
	if c.held == 0 {
		return b.tryClaim(c.principal, n)
	}
	return b.tryReserve(c.principal, n-c.held, b.spare())
}

// tryClaim reserves n bytes unless that would overtake a claim in the same queue, and reports whether it did.
func (b *Budget) tryClaim(principal string, n int64) bool {
	return !b.queues.has(b.queueFor(principal, n)) && b.tryReserve(principal, n, b.spare())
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
	b := c.budget
	err := b.queues.InTurn(ctx, b.queueFor(c.principal, n), b.Name, func() error { return c.reserve(ctx, n) })
	if err != nil {
		return err
	}
	c.held = n
	c.awaited = n
	return nil
}

// overtakenFor is how long a large claim waits at the front of its queue before it tries Budget.Huge.
const overtakenFor = time.Second

// reserve waits for n bytes. A steady flow of smaller claims takes all memory as soon as it is released, so a large
// claim that has waited for a while also accepts free memory in Budget.Huge.
func (c *Claim) reserve(ctx context.Context, n int64) error {
	b := c.budget
	if b.Huge == nil || n <= b.Limit/16 {
		return b.reserve(ctx, c.principal, n, b.spare())
	}
	for {
		limited, cancel := context.WithTimeout(ctx, overtakenFor)
		err := b.reserve(limited, c.principal, n, b.spare())
		cancel()
		if err == nil || ctx.Err() != nil {
			return err
		}
		if b.Huge.tryClaim(c.principal, n) {
			c.budget = b.Huge
			return nil
		}
	}
}

// longWait is the time after which Await reports a delay. Clients that do not read are disconnected sooner.
const longWait = 10 * time.Second

// Await is Cover followed by Wait, for a response that must not be dropped. It suits the messages of watches, thousands
// of which may wait at once. It reports a long wait to log, which may be nil.
func (c *Claim) Await(ctx context.Context, b *Budget, principal string, n int64, log *metrics.Refusals) error {
	if c.Cover(b, principal, n) {
		return nil
	}
	warning := time.AfterFunc(longWait, func() { log.WatchDelayed(b.Name) })
	defer warning.Stop()
	return c.Wait(ctx)
}

// Held returns the n reserved bytes, and the budget that they are in.
func (c *Claim) Held() (b *Budget, n int64) { return c.budget, c.held }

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

// queueKey selects a claim's queue. Only the first claim in a queue tries to reserve memory, so a release does not wake
// thousands of goroutines. Except in Budget.Huge, a claim waits neither behind another token, whose share may be used
// up, nor behind a claim of more than twice its size.
type queueKey struct {
	principal string
	sizeBits  int
}

func (b *Budget) queueFor(principal string, n int64) queueKey {
	if b.inOrder {
		return queueKey{}
	}
	return queueKey{principal, bits.Len64(uint64(n))}
}

// WaitingClaims returns the number of claims that are waiting for this budget, or for b.Huge.
func (b *Budget) WaitingClaims() int {
	n := b.queues.Len()
	if b.Huge != nil {
		n += b.Huge.WaitingClaims()
	}
	return n
}
