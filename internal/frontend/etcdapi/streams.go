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
// streams be at the limit for waiters even if all other calls ended? If so, the shortage lasts; otherwise, it passes.
// "Bursts of writes" in docs/decisions/limits.md lists what follows from the answer.
//
// The streams must not be compared with what happens to be reserved. They hold all of that for every user that only
// watches, however far the user is from its limit.

// streamSlack is added to the count for each stream. It covers a small message, such as a renewal, and makes the count
// reach the limit before the budget does.
const streamSlack = 512 // bytes

// Values for the second argument of countAsStream.
const (
	keepsRequest     = true  // the call has a single request, which stays in memory until the call ends
	releasesRequests = false // the client sends a stream of requests
)

// countAsStream adds a call that lasts as long as its client wants to Server.streams, until the call ends. It does
// nothing for a JSON call, which is not part of Memory.Calls.
func countAsStream(ctx context.Context, withRequest bool) {
	c := connOf(ctx)
	if c == nil {
		return
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	call, open := c.mu.calls[callOf(ctx).stream]
	if !open {
		return
	}
	call.streamBytes = callBytes + streamSlack
	if withRequest {
		call.streamBytes += call.memory()
	}
	c.addStreamBytes(call.streamBytes)
}

// addStreamBytes changes what the connection counts for in Server.streams. The caller holds c.mu.
func (c *rpcConn) addStreamBytes(n int64) {
	if n != 0 {
		c.mu.streams += n
		c.s.streams.Force(c.mu.budget.principal, n)
	}
}

// hasRoomForStream reports whether a principal could open another waiting stream if all other calls ended.
func (s *Server) hasRoomForStream(principal string) bool {
	return s.streams.MayWaitWith(principal, callBytes+streamSlack)
}

// blockedByOthersCalls reports whether a principal that lacks memory in Memory.Calls may blame the unfinished calls of
// other principals. Without the comparison, it could fill its share with its own calls, and then have every slow upload
// ended.
func (s *Server) blockedByOthersCalls(principal string) bool {
	calls := &s.limits.Memory.Calls
	all := calls.Used() - s.streams.Used()
	own := calls.Held(principal) - s.streams.Held(principal)
	return own < all/2 && s.hasRoomForStream(principal)
}

// errRetryStream refuses or ends a stream during a passing shortage. etcd's Go client retries it at its next endpoint,
// whereas too many requests would end all watches of the stream for good.
var errRetryStream = status.Error(codes.Unavailable, "etcdserver: busy with other requests; retry later")

// isResumed reports whether a call is one that clients keep open, and must be able to open again: a watch or a renewal.
func isResumed(c *call) bool {
	if c.json {
		return strings.HasSuffix(c.path, "/watch") || strings.HasSuffix(c.path, "/lease/keepalive")
	}
	return c.path == pb.Watch_Watch_FullMethodName || c.path == pb.Lease_LeaseKeepAlive_FullMethodName
}

// isPassingShortage reports whether err is caused by a limit that only short requests fill.
func isPassingShortage(err error) bool {
	limit := errs.LimitOf(err)
	if limit == errs.LimitWaiters || limit == errs.LimitConnections {
		return false
	}
	return errors.Is(err, errs.Overloaded) || errors.Is(err, errs.NotProposed)
}
