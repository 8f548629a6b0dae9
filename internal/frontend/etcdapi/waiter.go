package etcdapi

import (
	"context"

	"pontoon/internal/frontend/fairshare"
)

// mayWait reports whether a call may start waiting for other clients. It checks the limits that the call already counts
// toward; see fairshare.MayWait.
func (s *Server) mayWait(ctx context.Context, principal string) bool {
	if !s.active.MayWait(principal, s.limits.MaxConns) {
		return false
	}
	c := connOf(ctx)
	if c == nil {
		return true
	}
	c.mu.Lock()
	budget := c.mu.budget
	calls := len(c.mu.calls)
	c.mu.Unlock()
	return fairshare.MayWait(int64(calls), int64(s.maxConnCalls())) && s.makeRoomForWaiter(budget)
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
