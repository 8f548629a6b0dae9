package etcdapi

import (
	"sync/atomic"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/wait"
	"pontoon/internal/frontend/conns"
	"pontoon/internal/frontend/fairshare"
)

// A gRPC client that does not read keeps its responses in memory. It is disconnected once another client needs that
// memory. JSON handlers write their own responses, so they use conns.Conn.CloseIfStuck instead.
//
// The member's own delays must not count against a client. So a response counts only once it is encoded, calls count
// only while no handler is working on one, and time is measured by a clock that stops while the member gets no CPU.

const (
	stuckSteps = conns.StuckSteps // clock steps without progress, after which a client counts as not reading
	clockStep  = conns.StuckStep
)

// runClock advances Server.clock by one for each clockStep, until the server is closed. Unlike real time, this clock
// does not catch up after the member has had no CPU.
func (s *Server) runClock() {
	for wait.Sleep(s.incoming.closed, clockStep) == nil {
		s.clock.Add(1)
	}
}

// reservations reports whether a reservation is selected. unsent is true for a response, and false for a call, which
// may be an idle watch.
type reservations func(held share, unsent bool) bool

// reclaimer returns the function for b.Reclaim. If only a principal's share is used up, and not the whole budget, the
// function closes that principal's connections. But the share may be small only because others hold most of the memory.
// In that case, it also closes their connections, if they have unsent responses.
func (s *Server) reclaimer(b *fairshare.Budget) func(principal string, n int64) bool {
	var nextSearch atomic.Int64
	return func(principal string, n int64) bool {
		exhausted := share{b, principal}.exhausted(n)
		othersHoldMost := b.Held(principal) < b.Used()/2
		return s.closeStuck(b.Name, &nextSearch, func(held share, unsent bool) bool {
			inTheWay := exhausted || held.principal == principal || (unsent && othersHoldMost)
			return held.Budget == b && inTheWay
		})
	}
}

// makeRoomForWaiter reports whether a share has room for another waiter, after closing stuck connections with unsent
// responses if necessary. Waiters are refused before the budget is used up, so Budget.Reclaim would never be called.
func (s *Server) makeRoomForWaiter(in share) bool {
	responses := func(held share, unsent bool) bool { return unsent && held.Budget == in.Budget }
	for !in.MayWait(in.principal) {
		if !s.closeStuck(in.Name, &s.nextWaiterSearch, responses) {
			return false
		}
	}
	return true
}

// closeStuck closes the stuck connection that holds the most, and reports whether there was one. The search is slow if
// there are many connections, so one that fails is not repeated before nextSearch, which is in Unix nanoseconds.
func (s *Server) closeStuck(limit errs.Limit, nextSearch *atomic.Int64, selected reservations) bool {
	now := time.Now()
	if now.UnixNano() < nextSearch.Load() {
		return false
	}

	var worst *rpcConn
	most := int64(0)
	for key := range s.conns.Range {
		c := key.(*rpcConn)
		if size := c.stuckBytes(selected); size > most {
			worst = c
			most = size
		}
	}
	if worst == nil {
		nextSearch.Store(now.Add(fairshare.ReclaimEvery).UnixNano())
		return false
	}
	s.limits.Refusals.Add(limit)
	_ = worst.Close() // the client is not reading
	return true
}

// stuckBytes returns the size of the selected reservations, or zero if the client is reading.
func (c *rpcConn) stuckBytes(selected reservations) (n int64) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.now()-c.mu.progressAt < stuckSteps {
		return 0
	}

	handlersIdle := c.mu.working == 0 && c.now()-c.mu.workedAt >= stuckSteps
	if handlersIdle && selected(c.mu.budget, false) {
		n = c.mu.reserved
	}
	for s, size := range c.mu.unsent {
		if selected(s, true) {
			n += size
		}
	}
	return n
}
