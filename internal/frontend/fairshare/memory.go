package fairshare

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/wait"
)

// Memory limits the memory that clients can make this member use. Both APIs share it. Each purpose has its own budget,
// so that clients who do not read their responses do not block writes.
type Memory struct {
	Requests  Budget // bodies, until the command has been applied
	Results   Budget // results of etcd's API, until their responses have their own reservation
	Responses Budget // until the client has read them
	Streams   Budget // HTTP/2 requests, without their bodies and responses: many share a connection
	Calls     Budget // the same for gRPC, including small responses, except those to reads and watches
	Renewals  Budget // leases that a stream of etcd's API renews together, and their responses while Calls is full
	Writes    Budget // responses to applied writes of etcd's API, while their usual budget is full
	Public    Budget // gRPC calls that need no token

	// SmallReads is for small responses to gRPC reads. In Calls, a burst of them would leave no room for writes.
	SmallReads Budget
	// SmallEvents is for small messages to gRPC watches. One change can fill it, so nothing else depends on it.
	SmallEvents Budget
}

// NewMemory returns budgets of limit bytes each, except that Renewals and Public get an eighth of that, SmallEvents
// and Writes get a quarter, and Results and SmallReads divide limit between them.
func NewMemory(limit int64) *Memory {
	m := &Memory{
		Requests:  Budget{Name: errs.LimitRequestMemory, Limit: limit},
		Results:   Budget{Name: errs.LimitResultMemory, Limit: limit - limit/4},
		Responses: Budget{Name: errs.LimitResponseMemory, Limit: limit},
		Streams:   Budget{Name: errs.LimitStreamMemory, Limit: limit},
		Calls:     Budget{Name: errs.LimitCallMemory, Limit: limit},
		Renewals:  Budget{Name: errs.LimitResponseMemory, Limit: limit / 8},
		Writes:    Budget{Name: errs.LimitResponseMemory, Limit: limit / 4},
		Public:    Budget{Name: errs.LimitUnidentified, Limit: limit / 8},

		SmallReads:  Budget{Name: errs.LimitResponseMemory, Limit: limit / 4},
		SmallEvents: Budget{Name: errs.LimitResponseMemory, Limit: limit / 4},
	}
	for _, b := range []*Budget{&m.Results, &m.Responses} {
		b.Huge = &Budget{Name: b.Name, Limit: b.Limit, inOrder: true}
	}
	return m
}

// Budget is a number of bytes, which tokens share as described for Slots. Reserve memory before you allocate it, and
// release the reservation when you no longer use the memory. The principal must be the same in both calls.
type Budget struct {
	Name  errs.Limit
	Limit int64 // must not change once the budget is in use
	// Reclaim, if it is not nil, is called when a principal cannot reserve n bytes. It takes memory back from a client
	// that is not reading, and reports whether it found such a client. Set it before the budget is in use.
	Reclaim func(principal string, n int64) bool
	// Huge, if it is not nil, serves the claims that need more than a third of this budget. Here, such a claim would
	// block all others once it is served, and could wait forever while smaller ones overtake it.
	Huge *Budget

	inOrder bool // no claim overtakes another, so even one that needs the whole budget gets its turn
	bytes   Slots
	queues  Queues[queueKey]
	waiting atomic.Int32
	freed   wait.Value[struct{}] // stored when memory is released while a request is waiting
}

// TryReserve reserves n bytes, and reports whether this was possible. If nothing else is reserved, it accepts any
// number, so that a large response does not fail forever.
func (b *Budget) TryReserve(principal string, n int64) bool { return b.tryReserve(principal, n, 0) }

// tryReserve is TryReserve for a limit that is lower by spare bytes.
func (b *Budget) tryReserve(principal string, n, spare int64) bool {
	for !b.bytes.acquire(principal, n, b.Limit-spare) {
		if b.Reclaim == nil || !b.Reclaim(principal, n+spare) {
			return false
		}
	}
	return true
}

// ReclaimEvery is the interval at which a waiting request calls Budget.Reclaim again.
const ReclaimEvery = 50 * time.Millisecond

// CheckGrowth returns errs.ExceedsMemory if a request that already holds held bytes could not reserve n more even if it
// were the only request. In that case, waiting or retrying cannot help.
func (b *Budget) CheckGrowth(principal string, held, n int64) error {
	most := b.Limit
	if principal != "" {
		most /= 2
	}
	if held > 0 && held+n > most {
		return fmt.Errorf("%w: the limit is %d bytes", errs.ExceedsMemory, most)
	}
	return nil
}

// Reserve is TryReserve, but waits until ctx ends. If the caller has reserved something else, ctx must have a deadline,
// so that callers cannot wait for each other forever.
func (b *Budget) Reserve(ctx context.Context, principal string, n int64) error {
	return b.reserve(ctx, principal, n, 0)
}

// reserve is Reserve for a limit that is lower by spare bytes.
func (b *Budget) reserve(ctx context.Context, principal string, n, spare int64) error {
	b.waiting.Add(1)
	defer b.waiting.Add(-1)
	for {
		freed := b.freed.Changed()
		if b.tryReserve(principal, n, spare) {
			return nil
		}
		select {
		case <-freed:
		case <-time.After(ReclaimEvery):
		case <-ctx.Done():
			return b.Name.Reached()
		}
	}
}

// MayWait is like Slots.MayWait, for a request that has reserved part of this budget.
func (b *Budget) MayWait(principal string) bool { return b.MayWaitWith(principal, 0) }

// MayWaitWith returns what MayWait would return if the principal had reserved n more bytes.
func (b *Budget) MayWaitWith(principal string, n int64) bool {
	return b.bytes.mayWait(principal, n, b.Limit)
}

// Force reserves n bytes in any case, for memory that is already in use.
func (b *Budget) Force(principal string, n int64) { b.bytes.add(principal, n) }

// Release returns n reserved bytes.
func (b *Budget) Release(principal string, n int64) {
	b.bytes.add(principal, -n)
	if b.waiting.Load() != 0 {
		b.freed.Store(struct{}{})
	}
}

// Used returns how many bytes are reserved.
func (b *Budget) Used() int64 { return b.bytes.Used.Load() }

// HasWaiters reports whether any request is waiting for this budget.
func (b *Budget) HasWaiters() bool { return b.waiting.Load() > 0 }

// Held returns how many bytes a principal has reserved. It is zero for the empty principal, which has no share.
func (b *Budget) Held(principal string) int64 {
	_, held := b.bytes.add(principal, 0)
	return held
}

// Unidentified limits the requests of clients that this member cannot identify. Each may use memory before it is
// rejected, so a new request ends the oldest one. Legitimate requests take only milliseconds.
type Unidentified struct {
	Most int // requests at once

	mu struct {
		sync.Mutex
		ends []func() // at most Most, oldest first
	}
}

// Add adds a request. end aborts it, and must have no effect if the request has already ended.
func (u *Unidentified) Add(end func()) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.mu.ends) == u.Most {
		u.mu.ends[0]()
		u.mu.ends[0] = nil // so that the request can be freed
		u.mu.ends = u.mu.ends[1:]
	}
	u.mu.ends = append(u.mu.ends, end)
}
