package rpcconn

import (
	"context"
	"io"
	"math"
	"net"
	"runtime"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/wait"
	"pontoon/internal/frontend/fairshare"
)

// Share is the part of a budget that a principal may use.
type Share struct {
	*fairshare.Budget
	Principal string
}

// exhausted reports whether the whole budget, and not only this share, has less than n bytes left.
func (s Share) exhausted(n int64) bool { return s.Used()+n > s.Limit }

// Reserve reserves n bytes. If necessary, it waits for them until ctx ends, unless too many other callers are waiting.
// If it fails, it returns the error for the budget's limit.
func (p *Pool) Reserve(ctx context.Context, from Share, n int64) error {
	if from.TryReserve(from.Principal, n) {
		return nil
	}
	waiter := from.Principal
	if from.Budget == &p.limits.Memory.Public {
		waiter = "public" // together, clients without a token get as many slots as one token
	}
	if !p.waiting.Acquire(waiter, maxWaiting) {
		return from.Name.Reached()
	}
	defer p.waiting.Release(waiter)
	return from.Reserve(ctx, from.Principal, n)
}

// Identify charges all calls of this connection to a principal, unless another principal is already charged. The
// reservation in the public budget ends, and the next call of reserve replaces it.
func (c *Conn) Identify(principal string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	calls := &c.pool.limits.Memory.Calls
	if c.mu.budget.Budget == calls {
		return
	}
	c.mu.budget.Release(c.mu.budget.Principal, c.mu.reserved)
	c.pool.streams.Release(c.mu.budget.Principal, c.mu.streams)
	c.pool.streams.Force(principal, c.mu.streams)
	c.mu.budget = Share{calls, principal}
	c.mu.reserved = 0
}

// maxUnreserved is the number of bytes for which a connection can start calls before it waits for memory.
const maxUnreserved = 2 * CallBytes

// Admit reserves the memory for the call whose header has just been read, or returns the error for the budget's limit.
// It does not wait. Only the reading goroutine may call it.
func (c *Conn) Admit() error {
	err := c.reserve(wait.Canceled, CallBytes)
	// A few calls may start without memory if the whole budget is exhausted, rather than only the token's share. The
	// next Read then waits for memory.
	if err != nil && c.unreserved() <= maxUnreserved && c.mu.budget.exhausted(CallBytes) {
		return nil
	}
	return err
}

// throttledReader reads from the network only when there is memory for what has arrived before.
type throttledReader struct {
	conn    *Conn
	network io.Reader
}

func (r throttledReader) Read(p []byte) (int, error) {
	c := r.conn
	if c.mustReserve() {
		if err := c.awaitMemory(); err != nil {
			c.pool.limits.Refusals.Add(errs.LimitOf(err))
			return 0, err
		}
	}

	n, err := r.network.Read(p)
	if n >= readBuffer { // there may be more data, so let other clients continue
		runtime.Gosched()
	}
	c.pool.received.Add(float64(n))
	return n, err
}

// awaitMemory waits until the connection may read again, for up to the request timeout. It waits in short steps,
// because the call that needs the memory may have been refused. Once that call ends, the connection's streams can
// continue.
func (c *Conn) awaitMemory() error {
	deadline := time.Now().Add(c.pool.limits.DefaultTimeout)
	for c.mustReserve() {
		ctx, cancel := context.WithTimeout(context.Background(), fairshare.ReclaimEvery)
		err := c.reserve(ctx, math.MaxInt64)
		mayRetry := ctx.Err() != nil && time.Now().Before(deadline)
		cancel()
		if err != nil && !mayRetry {
			return err
		}
	}
	return nil
}

// mustReserve reports whether the connection needs more memory before it may read again.
func (c *Conn) mustReserve() bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	unreserved := c.mu.used - c.mu.reserved
	if c.mu.streams > 0 {
		return unreserved > smallMessages
	}
	return unreserved > 0
}

// unreserved returns the number of bytes that the calls use beyond the reservation.
func (c *Conn) unreserved() int64 {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.used - c.mu.reserved
}

// share returns the share that the connection's calls are charged to.
func (c *Conn) share() Share {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.mu.budget
}

// reserve reserves the memory that the calls use beyond the reservation, but at most maxBytes. It waits until ctx ends.
// Only the reading goroutine calls it.
func (c *Conn) reserve(ctx context.Context, maxBytes int64) error {
	c.mu.Lock()
	budget := c.mu.budget
	n := min(c.mu.used-c.mu.reserved, maxBytes)
	hasNoToken := budget.Budget == &c.pool.limits.Memory.Public
	if hasNoToken && c.mu.used > budget.Limit/16 {
		ctx = wait.Canceled // no legitimate client needs this much without a token, so it must not make logins wait
	}
	c.mu.Unlock()
	if n <= 0 {
		return nil
	}

	if err := c.pool.Reserve(ctx, budget, n); err != nil {
		return err
	}

	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.closed {
		budget.Release(budget.Principal, n)
		return net.ErrClosed
	}
	c.mu.reserved += n
	c.releaseSurplus() // calls may have ended meanwhile
	return nil
}

// releaseSurplus releases what is reserved but no longer used. The caller holds c.mu.
func (c *Conn) releaseSurplus() {
	if surplus := c.mu.reserved - c.mu.used; surplus > 0 {
		c.mu.reserved -= surplus
		c.mu.budget.Release(c.mu.budget.Principal, surplus)
	}
}

// releaseAll is called when the connection is closed.
func (c *Conn) releaseAll() {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, out := range c.mu.unsent {
		c.releaseOutbox(out, out.bytes)
	}
	c.mu.budget.Release(c.mu.budget.Principal, c.mu.reserved)
	for _, call := range c.mu.calls {
		c.uncountStream(call)
	}
	c.mu.closed = true
	c.mu.reserved = 0
	c.mu.used = 0
	clear(c.mu.calls)
}
