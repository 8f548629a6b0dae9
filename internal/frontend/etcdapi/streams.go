package etcdapi

import (
	"context"
	"errors"
	"strings"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"pontoon/internal/base/errs"
)

// Memory.Calls holds calls that end within milliseconds, and streams, which can last for days. Server.streams counts
// the streams separately, against the same limit. If the budget runs short, this count answers one question: would the
// streams be at the limit for waiters even if all other calls ended? If so, the shortage is persistent; otherwise, it
// is transient. "Bursts of writes" in docs/decisions/limits.md lists what follows from the answer.
//
// Compare the streams with the limit, not with the memory currently reserved. For a user that only watches, streams
// account for all of its reserved memory, however far it is from its limit.

// streamKind describes a call that lasts as long as its client wants.
type streamKind struct {
	waits        bool // it is refused at the limit for waiters
	keepsRequest bool // it has a single request, which stays in memory until the call ends
	unary        bool // its handler counts as working all the time
}

var (
	renewingStream  = streamKind{}
	healthStream    = streamKind{keepsRequest: true}
	watchingStream  = streamKind{waits: true}
	observingStream = streamKind{waits: true, keepsRequest: true}
	candidateCall   = streamKind{waits: true, keepsRequest: true, unary: true}
)

// countAsStream adds a call to Server.streams until the call ends. It returns false instead if a waiting call would
// exceed the limit. It does nothing for a JSON call, which is not part of Memory.Calls.
func countAsStream(ctx context.Context, kind streamKind) bool {
	c := connOf(ctx)
	if c == nil {
		return true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	call, open := c.mu.calls[callOf(ctx).stream]
	if !open {
		return true // the handler is about to notice
	}

	call.streamBytes = callBytes
	if kind.keepsRequest {
		call.streamBytes += call.memory()
	}
	call.isCandidate = kind.unary
	if kind.unary {
		c.mu.candidates++
	}
	c.mu.streams += call.streamBytes
	c.s.streams.Force(c.mu.budget.principal, call.streamBytes)
	if kind.waits && !c.s.streams.MayWait(c.mu.budget.principal) {
		c.uncountStream(call)
		return false
	}
	return true
}

// uncountStream undoes countAsStream, if the call has been counted. The caller holds c.mu.
func (c *rpcConn) uncountStream(call *openCall) {
	if call.streamBytes == 0 {
		return
	}
	if call.isCandidate {
		c.mu.candidates--
	}
	c.mu.streams -= call.streamBytes
	c.s.streams.Release(c.mu.budget.principal, call.streamBytes)
	call.streamBytes = 0
}

// smallMessages is the memory in bytes for the messages that a connection's streams can receive without a reservation.
// It is enough for 100 lease renewals, which therefore do not wait for other clients' calls.
const smallMessages = callBytes / 2

// hasOnlyStreams reports whether the connection has no unfinished calls or large messages. The caller holds c.mu.
func (c *rpcConn) hasOnlyStreams() bool {
	return c.mu.streams > 0 && c.mu.used <= c.mu.streams+smallMessages
}

// hasRoomForStream reports whether a principal could open another waiting stream if all other calls ended.
func (s *Server) hasRoomForStream(principal string) bool {
	return s.streams.MayWaitWith(principal, callBytes)
}

// blockedByOthersCalls reports whether a principal's shortage in Memory.Calls is caused by the unfinished calls of
// other principals. Without this check, a principal could fill its share with its own calls, and so cause every slow
// upload to be aborted.
func (s *Server) blockedByOthersCalls(principal string) bool {
	calls := &s.limits.Memory.Calls
	all := calls.Used() - s.streams.Used()
	own := calls.Held(principal) - s.streams.Held(principal)
	return own < all/2 && s.hasRoomForStream(principal)
}

// errRetryStream refuses or ends a stream during a transient shortage. etcd's Go client retries it at its next
// endpoint, whereas "too many requests" would end all watches of the stream for good.
var errRetryStream = status.Error(codes.Unavailable, "etcdserver: busy with other requests; retry later")

// isResumed reports whether a call is one that clients keep open, and must be able to open again: a watch or a renewal.
func isResumed(c *call) bool {
	if c.json {
		return strings.HasSuffix(c.path, "/watch") || strings.HasSuffix(c.path, "/lease/keepalive")
	}
	return c.path == pb.Watch_Watch_FullMethodName || c.path == pb.Lease_LeaseKeepAlive_FullMethodName
}

// isTransientShortage reports whether err is caused by a limit that only short requests fill.
func isTransientShortage(err error) bool {
	limit := errs.LimitOf(err)
	if limit == errs.LimitWaiters || limit == errs.LimitConnections {
		return false
	}
	return errors.Is(err, errs.Overloaded) || errors.Is(err, errs.NotProposed)
}
