package etcdapi

import (
	"context"

	"pontoon/internal/base/errs"
	"pontoon/internal/frontend/fairshare"
)

// mayWait reports whether checkWaiter accepts a call.
func (s *Server) mayWait(ctx context.Context, principal string) bool {
	return s.checkWaiter(ctx, principal) == nil
}

// checkWaiter returns errs.Overloaded if a call may not start waiting for other clients. It checks the limits that the
// call already counts toward; see fairshare.MayWait. The limit is errs.LimitCallMemory if the shortage passes by itself.
func (s *Server) checkWaiter(ctx context.Context, principal string) error {
	if !s.active.MayWait(principal, s.limits.MaxConns) {
		return errs.LimitWaiters.Reached()
	}
	c := connOf(ctx)
	if c == nil {
		return nil
	}

	c.mu.Lock()
	budget := c.mu.budget
	calls := len(c.mu.calls)
	c.mu.Unlock()
	if !fairshare.MayWait(int64(calls), int64(s.maxConnCalls())) || !s.hasRoomForStream(budget.principal) {
		return errs.LimitWaiters.Reached()
	}
	if !s.makeRoomForWaiter(budget) {
		return errs.LimitCallMemory.Reached()
	}
	return nil
}

// acquireWatch reserves n bytes for a watch or another waiter, and reports whether they were available. If so, the
// caller must release them with releaseWatch.
func (s *Server) acquireWatch(principal string, n int64) bool {
	memory := &s.limits.Memory.Streams
	if !memory.TryReserve(principal, n) {
		return false
	}
	if !memory.MayWait(principal) { // The HTTP API needs the same budget for all HTTP/2 requests.
		s.releaseWatch(principal, n)
		return false
	}
	return true
}

func (s *Server) releaseWatch(principal string, n int64) {
	s.limits.Memory.Streams.Release(principal, n)
}
