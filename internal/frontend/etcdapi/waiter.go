package etcdapi

import (
	"context"

	"pontoon/internal/base/errs"
	"pontoon/internal/frontend/fairshare"
)

// mayWait reports whether a call other than a stream may start waiting for other clients. It checks the limits that the
// call already counts toward; see fairshare.MayWait.
func (s *Server) mayWait(ctx context.Context, principal string) bool {
	c := connOf(ctx)
	return s.hasSlotsForWaiter(c, principal) && (c == nil || s.makeRoomForWaiter(c.share()))
}

// acceptWaitingStream counts a watch or a similar call as a stream, or returns errs.Overloaded. The limit is
// errs.LimitCallMemory if the shortage is transient.
//
// Calls that end soon do not keep the stream out, because they cannot block writes for long. Reads that wait for memory
// can, so together with them, streams must leave room in Memory.Calls.
func (s *Server) acceptWaitingStream(ctx context.Context, principal string, kind streamKind) error {
	c := connOf(ctx)
	switch {
	case !s.hasSlotsForWaiter(c, principal):
		return errs.LimitWaiters.Reached()
	case c == nil:
		return nil
	case s.hasRoomForStream(c.share().principal) && !s.hasRoomBesideReads():
		return errs.LimitCallMemory.Reached()
	case !countAsStream(ctx, kind):
		return errs.LimitWaiters.Reached()
	}
	return nil
}

// hasSlotsForWaiter checks the limits on connections, and on the calls of c, which is nil for a JSON call.
func (s *Server) hasSlotsForWaiter(c *rpcConn, principal string) bool {
	if !s.active.MayWait(principal, s.limits.MaxConns) {
		return false
	}
	if c == nil {
		return true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	return fairshare.MayWait(int64(len(c.mu.calls)), int64(s.maxConnCalls()))
}

// hasRoomBesideReads reports whether one more stream stays within the limit for waiters if the reads that wait for
// memory count too.
func (s *Server) hasRoomBesideReads() bool {
	m := s.limits.Memory
	reads := m.Results.WaitingClaims() + m.Responses.WaitingClaims() + m.SmallReads.WaitingClaims()
	return fairshare.MayWait(s.streams.Used()+int64(reads+1)*callBytes, s.streams.Limit)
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
