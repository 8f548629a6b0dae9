package etcdapi

import (
	"context"
	"errors"
	"fmt"
	"math"
	"net"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/peer"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/conns"
	"pontoon/internal/frontend/fairshare"
	"pontoon/internal/testing/poll"
)

// holder describes a connection that has been idle for a while. Its sizes are in thousandths of Memory.Calls.
type holder struct {
	name       string // the principal, which is empty for root, then a slash and any text
	streams    int
	unfinished int
}

// connect opens the connection, without a network or a handler.
func (h holder) connect(t *testing.T, s *Server) *rpcConn {
	end, _ := net.Pipe()
	c := s.newConn(end, nil)
	t.Cleanup(func() { c.Close() })
	principal, _, _ := strings.Cut(h.name, "/")
	c.identify(principal)
	for i := range h.streams + h.unfinished {
		ctx := beginCall(t, c)
		if i < h.streams {
			countAsStream(ctx, renewingStream)
		}
	}
	s.limits.Memory.Calls.Force(principal, c.mu.used)
	c.mu.reserved = c.mu.used
	return c
}

// beginCall adds a call to a connection, and returns the context of its handler.
func beginCall(t *testing.T, c *rpcConn) context.Context {
	c.received(conns.Frame{Kind: conns.FrameHeaders, Stream: c.highest + 1})
	ctx := context.WithValue(t.Context(), callKey{}, &call{stream: c.highest})
	return peer.NewContext(ctx, &peer.Peer{LocalAddr: c.LocalAddr()})
}

// The count of streams decides which connections are closed for a new call, and how a new watch is refused.
func TestShortageOfCallMemory(t *testing.T) {
	const (
		put, watch = false, true
		served     = errs.Limit("")
		transient  = errs.LimitCallMemory
		persistent = errs.LimitWaiters
	)
	for _, tt := range []struct {
		name       string
		holders    []holder
		principal  string
		waits      bool
		want       errs.Limit
		wantClosed []string
	}{
		{"a burst is closed instead of larger idle streams",
			[]holder{{"/idle", 600, 0}, {"/burst", 0, 400}}, "", put, served, []string{"/burst"}},
		{"idle streams beyond the limit are closed",
			[]holder{{"/idle", 990, 0}, {"/burst", 0, 10}}, "", put, served, []string{"/idle"}},
		{"only the streams of the user beyond its limit are closed",
			[]holder{{"a/idle", 350, 0}, {"/idle", 400, 0}, {"/burst", 0, 250}}, "", put, served, []string{"a/idle"}},
		{"a user's burst does not close its own idle streams",
			[]holder{{"a/idle", 300, 0}, {"a/burst", 0, 200}}, "a", put, served, []string{"a/burst"}},
		{"a watch begins beside a hung sender",
			[]holder{{"/hung", 0, 990}}, "", watch, served, nil},
		{"a hung sender is closed for a watch that does not fit",
			[]holder{{"/hung", 0, 1000}}, "", watch, served, []string{"/hung"}},
		{"a hung sender is closed for the first watch of a user",
			[]holder{{"/hung", 0, 970}}, "a", watch, served, []string{"/hung"}},
		{"a hung sender is closed for a user with many streams",
			[]holder{{"a/idle", 200, 0}, {"b/idle", 390, 0}, {"/hung", 0, 215}}, "a", watch, served, []string{"/hung"}},
		{"a user without room closes no small upload",
			[]holder{{"a/idle", 30, 0}, {"b/idle", 835, 0}, {"/upload", 0, 10}}, "a", put, transient, nil},
		{"the last watch of a user closes no upload",
			[]holder{{"a/idle", 332, 0}, {"/upload", 0, 100}}, "a", watch, served, nil},
		{"a watch at the total limit closes nothing",
			[]holder{{"/idle", 875, 0}, {"/upload", 0, 100}}, "", watch, persistent, nil},
		{"a watch at its user's limit closes nothing",
			[]holder{{"a/idle", 333, 0}, {"/upload", 0, 100}}, "a", watch, persistent, nil},
		{"a call at its user's limit closes nothing of others",
			[]holder{{"a/idle", 333, 0}, {"/upload", 0, 500}}, "a", put, transient, nil},
		{"a user's own calls are closed instead of another's upload",
			[]holder{{"a/calls", 0, 300}, {"b/idle", 300, 0}, {"/upload", 0, 150}}, "a", watch, served, []string{"a/calls"}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			limits := frontend.Limits{Memory: fairshare.NewMemory(1000 * callBytes), MaxConns: 100}
			s := New(1, nil, nil, limits, Monitoring{}, zap.NewNop())
			defer s.Close()
			open := map[string]*rpcConn{}
			for _, h := range tt.holders {
				open[h.name] = h.connect(t, s)
			}
			s.clock.Add(idleSteps)

			c := holder{name: tt.principal}.connect(t, s)
			ctx := beginCall(t, c)
			err := c.reserve(expired, math.MaxInt64)
			if err == nil && tt.waits {
				err = s.acceptWaitingStream(ctx, tt.principal, watchingStream)
			}
			c.Close()
			var closed []string
			for name, c := range open {
				if c.mu.closed {
					closed = append(closed, name)
				}
				c.Close()
			}
			if got := errs.LimitOf(err); got != tt.want || !slices.Equal(closed, tt.wantClosed) {
				t.Errorf("the call reached the limit %q and closed %q, want %q and %q", got, closed, tt.want, tt.wantClosed)
			}
			if got := s.streams.Used(); got != 0 {
				t.Errorf("closed connections count for %d bytes of streams, want 0", got)
			}
		})
	}
}

// A user that fills its share with calls that keep arriving cannot have another client's slow upload closed.
func TestOwnCallsCloseNoUpload(t *testing.T) {
	limits := frontend.Limits{Memory: fairshare.NewMemory(1000 * callBytes), MaxConns: 100}
	s := New(1, nil, nil, limits, Monitoring{}, zap.NewNop())
	defer s.Close()
	holder{name: "b/idle", streams: 300}.connect(t, s)
	upload := holder{name: "/upload", unfinished: 20}.connect(t, s)
	s.clock.Add(idleSteps)

	c := holder{name: "a/calls", unfinished: 340}.connect(t, s)
	beginCall(t, c)
	err := c.reserve(expired, callBytes)
	if errs.LimitOf(err) != errs.LimitCallMemory || upload.mu.closed {
		t.Errorf("the next call got %v, and closed the upload: %t; want a refusal, and false", err, upload.mu.closed)
	}
}

// A client that hangs is found even if it waits for a lock, and its kernel accepts the events of its watch. Without
// unfinished calls, either one keeps the connection open.
func TestStreamsDoNotHideUnfinishedCalls(t *testing.T) {
	uses := map[string]func(c *rpcConn){
		"a waiting Lock call": func(c *rpcConn) {
			c.addWorking(1)
			countAsStream(beginCall(t, c), candidateCall)
			c.s.clock.Add(idleSteps)
		},
		"a watch with events": func(c *rpcConn) {
			ctx := beginCall(t, c)
			countAsStream(ctx, watchingStream)
			c.s.clock.Add(idleSteps)
			event, err := c.s.newReply(ctx, &pb.WatchResponse{}, 0)
			if err == nil {
				_, err = limitedCodec.Marshal(event)
			}
			if err != nil {
				t.Fatal(err)
			}
			event.Free()
		},
	}
	for name, use := range uses {
		for unfinished := range 2 {
			s := New(1, nil, nil, frontend.Limits{Memory: fairshare.NewMemory(1 << 20)}, Monitoring{}, zap.NewNop())
			defer s.Close()
			c := holder{streams: 1, unfinished: unfinished}.connect(t, s)
			use(c)
			if got, want := c.stuckBytes(anyReservation) > 0, unfinished > 0; got != want {
				t.Errorf("with %s and %d unfinished calls, the connection is stuck: %t, want %t", name, unfinished, got, want)
			}
		}
	}
}

// An open stream keeps renewing many leases while another client's calls hold all memory.
func TestRenewalsContinueDuringBurst(t *testing.T) {
	n := serve(t)
	n.grant(t, 1)
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	defer cancel()
	renewal := &pb.LeaseKeepAliveRequest{ID: 1}
	stream, err := exchange(ctx, n.dial(t, clientv3.Config{}).ActiveConnection(), pb.Lease_LeaseKeepAlive_FullMethodName, renewal)
	calls := &n.server.limits.Memory.Calls
	calls.Force("", calls.Limit)
	n.server.clock.Add(idleSteps)

	const leases = 50
	for round := range 3 {
		for range leases {
			err = errors.Join(err, stream.SendMsg(renewal))
		}
		for range leases {
			err = errors.Join(err, stream.RecvMsg(&pb.LeaseKeepAliveResponse{}))
		}
		if err != nil {
			t.Fatalf("round %d of renewals failed with %.200v, want success", round, err)
		}
	}
}

// A connection with a stream stops reading while another of its calls has no memory. It reads again as soon as that
// call has been refused, although there is still no memory.
func TestRefusedCallDoesNotStopStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		limits := frontend.Limits{Memory: fairshare.NewMemory(1 << 20), DefaultTimeout: 5 * time.Second}
		s := New(1, nil, nil, limits, Monitoring{}, zap.NewNop())
		defer s.Close()
		c := holder{streams: 1}.connect(t, s)
		limits.Memory.Calls.Force("other", limits.Memory.Calls.Limit)
		refused := callOf(beginCall(t, c)).stream

		read := make(chan error, 1)
		go func() {
			_, err := throttledReader{c, strings.NewReader("renewal")}.Read(make([]byte, 1))
			read <- err
		}()
		synctest.Wait()
		if len(read) > 0 {
			t.Fatalf("a read without memory for the new call returned %v, want it to wait", <-read)
		}

		start := time.Now()
		c.mu.Lock()
		c.endCall(refused)
		c.mu.Unlock()
		err := <-read
		if took := time.Since(start); err != nil || took > fairshare.ReclaimEvery {
			t.Errorf("the read returned %v after %v, want success within %v", err, took, fairshare.ReclaimEvery)
		}
	})
}

// A connection waits for memory only until the request timeout.
func TestConnectionStopsWaitingForMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = 5 * time.Second
		limits := frontend.Limits{Memory: fairshare.NewMemory(1 << 20), DefaultTimeout: timeout}
		s := New(1, nil, nil, limits, Monitoring{}, zap.NewNop())
		defer s.Close()
		c := holder{}.connect(t, s)
		calls := &limits.Memory.Calls
		calls.Force("other", calls.Limit)
		release := time.AfterFunc(2*timeout, func() { calls.Release("other", calls.Limit) }) // so the test cannot hang
		defer release.Stop()
		beginCall(t, c)

		start := time.Now()
		_, err := throttledReader{c, strings.NewReader("request")}.Read(make([]byte, 1))
		took := time.Since(start)
		if errs.LimitOf(err) != errs.LimitCallMemory || took != timeout {
			t.Errorf("a read without memory returned %v after %v, want %v after %v",
				err, took, calls.Name.Reached(), timeout)
		}
	})
}

// Streams that began before their connection was identified count for its principal afterward, and only until they end.
func TestStreamsMoveToIdentifiedPrincipal(t *testing.T) {
	s := New(1, nil, nil, frontend.Limits{Memory: fairshare.NewMemory(1 << 20)}, Monitoring{}, zap.NewNop())
	defer s.Close()
	end, _ := net.Pipe()
	c := s.newConn(end, nil)
	countAsStream(beginCall(t, c), renewingStream)
	c.identify("app")
	if got := s.streams.Held("app"); got != callBytes {
		t.Errorf("the principal's streams hold %d bytes, want %d", got, callBytes)
	}
	c.Close()
	if got := s.streams.Used(); got != 0 {
		t.Errorf("after the connection was closed, streams hold %d bytes, want 0", got)
	}
}

// After a Lock call has ended, a handler that is working keeps its connection open again.
func TestEndedLockCallHidesNoWork(t *testing.T) {
	s := New(1, nil, nil, frontend.Limits{Memory: fairshare.NewMemory(1 << 20)}, Monitoring{}, zap.NewNop())
	defer s.Close()
	c := holder{unfinished: 1}.connect(t, s)
	lock := beginCall(t, c)
	countAsStream(lock, candidateCall)
	c.mu.Lock()
	c.endCall(callOf(lock).stream)
	c.mu.Unlock()

	c.addWorking(1)
	s.clock.Add(idleSteps)
	if got := c.stuckBytes(anyReservation); got != 0 {
		t.Errorf("%d bytes count as stuck while a handler is working, want 0", got)
	}
}

// A client that does not read its renewals loses its connection, so that it cannot use up their budget.
func TestUnreadRenewalsAreReclaimed(t *testing.T) {
	memory := fairshare.NewMemory(1 << 20)
	s := New(1, nil, nil, frontend.Limits{Memory: memory}, Monitoring{}, zap.NewNop())
	defer s.Close()
	c := holder{streams: 1}.connect(t, s)
	ctx := beginCall(t, c)
	callOf(ctx).path = pb.Lease_LeaseKeepAlive_FullMethodName
	memory.Calls.Force("", memory.Calls.Limit)
	renewal, err := s.newReply(ctx, &pb.LeaseKeepAliveResponse{}, 0)
	if err == nil {
		_, err = limitedCodec.Marshal(renewal)
	}
	if err != nil || memory.Renewals.Used() == 0 {
		t.Fatalf("a renewal in a burst returned %v and holds %d bytes of its budget, want some", err, memory.Renewals.Used())
	}
	c.mu.calls[callOf(ctx).stream].unreadSteps = conns.UnreadSteps

	memory.Renewals.Force("", memory.Renewals.Limit-memory.Renewals.Used())
	if !memory.Renewals.TryReserve("", 1) {
		t.Error("there is no memory for another renewal, want the unread one to make room")
	}
}

// While reads wait for memory, a watch must not take the memory that remains for writes.
func TestWatchLeavesRoomBesideWaitingReads(t *testing.T) {
	n := serve(t)
	n.put(t, "large", strings.Repeat("v", 2*smallResponse))
	memory := n.server.limits.Memory
	memory.Responses.Force("", memory.Responses.Limit)
	c := n.dial(t, clientv3.Config{})
	go c.Get(t.Context(), "large")
	poll.Until(t, "the read to wait", func() bool { return memory.Responses.WaitingClaims() > 0 })

	n.server.streams.Force("", memory.Calls.Limit*7/8-callBytes)
	_, err := exchange(t.Context(), c.ActiveConnection(), pb.Watch_Watch_FullMethodName, watchRequest)
	if !errors.Is(err, errRetryStream) {
		t.Errorf("the watch got %v, want %v", err, errRetryStream)
	}
}

// Each kind of call that can last for days counts as a stream until it ends.
func TestWaitersCountAsStreams(t *testing.T) {
	for kind, wait := range waiterKinds {
		n := serve(t)
		n.put(t, "q/1", "")
		ctx, cancel := context.WithCancel(t.Context())
		conn := n.dial(t, clientv3.Config{}).ActiveConnection()
		go wait(ctx, conn)
		poll.Until(t, kind+" to count as a stream", func() bool { return n.server.streams.Used() >= callBytes })
		cancel()
		poll.Until(t, kind+" to stop counting", func() bool { return n.server.streams.Used() == 0 })
	}
}

// exchange opens a stream, sends one message, and waits for the first response.
func exchange(ctx context.Context, conn *grpc.ClientConn, method string, request proto.Message) (grpc.ClientStream, error) {
	stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true, ServerStreams: true}, method)
	if err != nil {
		return nil, err
	}
	_ = stream.SendMsg(request)                              // If the stream has ended, RecvMsg returns the reason.
	return stream, stream.RecvMsg(&pb.LeaseRevokeResponse{}) // It decodes the header of any response.
}

var watchRequest = &pb.WatchRequest{
	RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: &pb.WatchCreateRequest{Key: []byte("k")}},
}

// Watches and renewals are told to retry, unless streams are the cause of the shortage.
func TestStatusOfRefusedStreams(t *testing.T) {
	tooMany := rpctypes.ErrGRPCRequestTooManyRequests
	for _, tt := range []struct {
		name                   string
		calls, streams         int64 // percent of the limit
		inFlight               int
		wantWatch, wantRenewal error
	}{
		{"calls that leave some of the share", 40, 0, 1000, nil, nil},
		{"calls that fill the share", 50, 0, 1000, errRetryStream, errRetryStream},
		{"streams that leave no room for waiters", 40, 40, 1000, tooMany, nil},
		{"streams that fill the share", 50, 50, 1000, tooMany, tooMany},
		{"too many requests in flight", 0, 0, 0, nil, errRetryStream},
	} {
		n := newTestNode()
		n.startAs(t, n, func(l *frontend.Limits) { l.MaxInFlight = tt.inFlight })
		ctx := metadata.AppendToOutgoingContext(t.Context(), rpctypes.TokenFieldNameGRPC, n.token(t, "app", kv.AllRights))
		token, _ := n.Token("app")
		calls := &n.server.limits.Memory.Calls
		calls.Force(token.Principal, calls.Limit*tt.calls/100)
		n.server.streams.Force(token.Principal, calls.Limit*tt.streams/100)

		conn := n.dial(t, clientv3.Config{}).ActiveConnection()
		if _, err := exchange(ctx, conn, pb.Watch_Watch_FullMethodName, watchRequest); !errors.Is(err, tt.wantWatch) {
			t.Errorf("%s: a watch got %v, want %v", tt.name, err, tt.wantWatch)
		}
		conn = n.dial(t, clientv3.Config{}).ActiveConnection()
		_, err := exchange(ctx, conn, pb.Lease_LeaseKeepAlive_FullMethodName, &pb.LeaseKeepAliveRequest{ID: 1})
		if !errors.Is(err, tt.wantRenewal) {
			t.Errorf("%s: a renewal got %v, want %v", tt.name, err, tt.wantRenewal)
		}
	}
}

func TestJSONRenewalIsToldToRetry(t *testing.T) {
	n := newTestNode()
	n.startAs(t, n, func(l *frontend.Limits) { l.MaxInFlight = 0 })
	if status, body := n.post(t, "/v3/lease/keepalive", `{"ID":1}`); status != http.StatusServiceUnavailable {
		t.Errorf("a renewal without a free slot returned %d %s, want 503", status, body)
	}
}

// A watch with a token that the member had to look up is not evicted by later calls without a token.
func TestWatchWithNewTokenIsNotEvicted(t *testing.T) {
	n := serve(t)
	n.token(t, "admin", kv.AllRights)
	n.server.access.Tokens = laggingTokens{n, func() error {
		n.token(t, "new", kv.AllRights)
		return nil
	}}
	ctx := metadata.AppendToOutgoingContext(t.Context(), rpctypes.TokenFieldNameGRPC, "ptn_new_secret")
	stream, err := exchange(ctx, n.dial(t, clientv3.Config{}).ActiveConnection(), pb.Watch_Watch_FullMethodName, watchRequest)
	if err != nil {
		t.Fatal(err)
	}

	for range maxUnidentified {
		n.server.unidentified.Add(func() {})
	}
	n.put(t, "k", "v")
	var r pb.WatchResponse
	if err := stream.RecvMsg(&r); err != nil || len(r.Events) != 1 {
		t.Errorf("the watch got %d events and %v, want the change", len(r.Events), err)
	}
}

// A watch whose right must be looked up waits for a free slot, instead of being canceled with "too many requests".
func TestWatchWaitsToLookUpRights(t *testing.T) {
	n := newTestNode()
	n.startAs(t, n, func(l *frontend.Limits) { l.MaxInFlight = 1 })
	n.token(t, "admin", kv.AllRights)
	c := n.dial(t, clientv3.Config{Token: n.token(t, "app", kv.Rights{Grants: []kv.Grant{{Prefix: "a/"}}})})
	slots := &n.server.access.InFlight
	slots.Acquire("", 1)
	time.AfterFunc(4*overloadPause, func() { slots.Release("") }) // the result is the same in either order

	r := <-c.Watch(t.Context(), "b")
	if got := fmt.Sprint(r.Err()); !strings.Contains(got, "permission denied") {
		t.Errorf("a watch of a forbidden key got %s, want permission denied", got)
	}
}
