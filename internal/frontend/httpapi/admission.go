package httpapi

import (
	"strconv"
	"sync/atomic"

	"pontoon/internal/base/errs"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/conns"
	"pontoon/internal/frontend/fairshare"
)

// sharedSlots counts what all requests of the HTTP API use together.
type sharedSlots struct {
	exports, imports fairshare.Slots // in progress
	active           fairshare.Slots // connections with active requests of tokens; with HTTP/2, each request counts
	streams          atomic.Int64    // HTTP/2 requests in progress (see frontend.Limits.MaxConns)
	unidentified     fairshare.Unidentified
	bodyStreams      fairshare.Slots // HTTP/2 requests whose body is being read
	busy             atomic.Int64    // connections with active requests, except health checks
}

// admission is the share of one request in sharedSlots.
type admission struct {
	shared  *sharedSlots
	req     *frontend.Request
	conn    *conns.Conn // nil in some tests
	isHTTP2 bool

	busy   bool // counted in conn.busy
	active bool // counted in shared.active
}

// beginBusy counts the request's connection as busy, and reports whether that is within the limit.
func (s *admission) beginBusy() bool {
	if s.conn == nil {
		return true
	}
	s.busy = true
	firstOnConn := s.conn.AddBusy(1) == 1
	return !firstOnConn || s.shared.busy.Add(1) <= int64(s.req.Limits.MaxConns)
}

// beginActive counts a busy request toward its token's share of the connections, and reports whether it fits.
func (s *admission) beginActive() bool {
	principal := s.req.Principal()
	if principal == "" || !s.busy {
		return true
	}
	s.active = s.shared.active.Acquire(principal, s.req.Limits.MaxConns)
	return s.active
}

// checkStreams rejects an HTTP/2 request if there are too many.
func (s *admission) checkStreams() error {
	if most := s.req.Limits.MaxConns; s.isHTTP2 && s.shared.streams.Load() > int64(most) {
		return s.limitReached(errs.LimitConnections, most, "concurrent HTTP/2 requests", "")
	}
	return nil
}

// release undoes beginBusy and beginActive.
func (s *admission) release() {
	if s.active {
		s.shared.active.Release(s.req.Principal())
	}
	s.endBusy()
}

func (s *admission) endBusy() {
	if s.busy && s.conn.AddBusy(-1) == 0 {
		s.shared.busy.Add(-1)
	}
	s.busy = false
}

// mayWait reports whether the request may start waiting for other clients. It checks the limits that the request
// already counts toward; see fairshare.MayWait.
func (s *admission) mayWait() bool {
	a := s.shared
	principal := s.req.Principal()
	limit := s.req.Limits.MaxConns
	if !fairshare.MayWait(a.busy.Load(), int64(limit)) || !a.active.MayWait(principal, limit) {
		return false
	}
	if !s.isHTTP2 {
		return true
	}
	return fairshare.MayWait(a.streams.Load(), int64(limit)) && s.req.Limits.Memory.Streams.MayWait(principal)
}

// longRead runs a call that may read all keys or the entire history. Such calls share semaphore slots with exports.
func (s *admission) longRead(run func() error) error {
	err := s.acquireExport("concurrent exports", "retry when another export has finished, or on another member")
	if err != nil {
		return err
	}
	defer s.releaseExport()
	return run()
}

// acquireExport takes a slot for an export until releaseExport is called. The texts are for limitReached.
func (s *admission) acquireExport(what, hint string) error {
	if most := s.req.Limits.MaxExports; !s.shared.exports.Acquire(s.req.Principal(), most) {
		return s.limitReached(errs.LimitExports, most, what, hint)
	}
	return nil
}

func (s *admission) releaseExport() { s.shared.exports.Release(s.req.Principal()) }

const maxImports = 64 // concurrent streamed imports

// inImportSlot runs a call with a body of any length. Such calls never use all slots for requests, because they wait
// for their clients most of the time while other requests wait for a slot.
func (s *admission) inImportSlot(run func() error) error {
	most := max(min(maxImports, s.req.Limits.MaxInFlight/2), 1)
	principal := s.req.Principal()
	if !s.shared.imports.Acquire(principal, most) {
		return s.limitReached(errs.LimitImports, most, "concurrent imports",
			"retry when another import has finished, or on another member")
	}
	defer s.shared.imports.Release(principal)
	return run()
}

// limitReached returns the error for a request that needs one of a limited number of slots.
func (s *admission) limitReached(name errs.Limit, limit int, what, hint string) error {
	detail := "this member has reached its limit of " + strconv.Itoa(limit) + " " + what
	if s.req.Token != nil && s.req.Principal() != "" {
		detail += ", of which a token can use at most half"
	}
	return &errs.Error{Err: name.Reached(), Detail: detail, Hint: hint}
}
