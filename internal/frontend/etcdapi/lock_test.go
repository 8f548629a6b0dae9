package etcdapi

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	epb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend"
	"pontoon/internal/testing/poll"
)

// A lock has one holder. When it is released, the next one in the queue gets it.
func TestLockService(t *testing.T) {
	n := serve(t)
	locks := lpb.NewLockClient(n.dial(t, clientv3.Config{}).ActiveConnection())
	first, err := locks.Lock(t.Context(), &lpb.LockRequest{Name: []byte("l")})
	if err != nil {
		t.Fatal(err)
	}
	second := make(chan string, 1)
	go func() {
		_, body := n.post(t, "/v3/lock/lock", "{\"name\":`l`}")
		second <- body
	}()
	poll.Until(t, "two who want it", func() bool { return n.Changes().Revision() == 3 })
	select {
	case body := <-second:
		t.Fatal("two hold the lock: ", body)
	default:
	}
	if _, err := locks.Unlock(t.Context(), &lpb.UnlockRequest{Key: first.Key}); err != nil {
		t.Fatal(err)
	}
	if body := <-second; !strings.Contains(body, `"key":"`) {
		t.Error(body)
	}
	poll.Until(t, "no waiting calls", func() bool { return n.server.core.limits.Memory.Streams.Used() == 0 })
}

// A lock belongs to the lease that the client names, so it is released when that lease ends.
func TestLockWithLease(t *testing.T) {
	n := serve(t)
	c := n.dial(t, clientv3.Config{})
	locks, request := lpb.NewLockClient(c.ActiveConnection()), &lpb.LockRequest{Name: []byte("l"), Lease: 5}
	if _, err := locks.Lock(t.Context(), request); !errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
		t.Errorf("before the lease exists: %v", err)
	}
	n.grant(t, 5)
	lock, err := locks.Lock(t.Context(), request)
	if err != nil {
		t.Fatal(err)
	}
	if e, _, err := n.Replica.Get(t.Context(), string(lock.Key), 0); err != nil || e.Lease != 5 {
		t.Errorf("the lock has lease %d, %v", e.Lease, err)
	}
}

// A client that gives up just as it gets the lock does not keep the lock.
func TestLockCanceledTooLate(t *testing.T) {
	n := serve(t)
	c := n.dial(t, clientv3.Config{})
	ctx, giveUp := context.WithCancel(directCall(t))
	defer giveUp()
	proposals := 0
	n.propose = func() {
		proposals++
		if proposals == 2 { // The first one grants the lease, and the second one creates the key.
			giveUp()
		}
	}
	if _, err := n.server.services.lock.Lock(ctx, &lpb.LockRequest{Name: []byte("l")}); err == nil {
		t.Error("the call succeeded")
	}
	if r, err := c.Leases(t.Context()); err != nil || len(r.Leases) != 0 {
		t.Errorf("the lease was not revoked: %v, %v", r, err)
	}
}

// A client that gives up waiting does not get the lock later.
func TestCanceledLock(t *testing.T) {
	n := serve(t)
	locks := lpb.NewLockClient(n.dial(t, clientv3.Config{}).ActiveConnection())
	if _, err := locks.Lock(t.Context(), &lpb.LockRequest{Name: []byte("l")}); err != nil {
		t.Fatal(err)
	}
	ctx, giveUp := context.WithCancel(t.Context())
	done := make(chan error, 1)
	go func() {
		_, err := locks.Lock(ctx, &lpb.LockRequest{Name: []byte("l")})
		done <- err
	}()
	poll.Until(t, "two who want it", func() bool { return n.Changes().Revision() == 3 })
	giveUp()
	if err := <-done; err == nil {
		t.Error("two hold the lock")
	}
	poll.Until(t, "one who wants it", func() bool { return n.Clone().Len() == 1 })
}

// A holder that repeats its call, for example after a lost response, keeps the lock if that call fails or is canceled.
func TestFailedRepetitionKeepsLock(t *testing.T) {
	calls := map[string]func(context.Context, *Server) error{
		"Lock": func(ctx context.Context, s *Server) error {
			return errorOf(s.services.lock.Lock(ctx, &lpb.LockRequest{Name: []byte("l"), Lease: 5}))
		},
		"Campaign": func(ctx context.Context, s *Server) error {
			return errorOf(s.services.election.Campaign(ctx, &epb.CampaignRequest{Name: []byte("l"), Lease: 5}))
		},
	}
	for name, call := range calls {
		for _, want := range []error{errs.ReadTimeout, context.Canceled} {
			t.Run(name+", "+want.Error(), func(t *testing.T) {
				n := serve(t)
				n.grant(t, 5)
				if err := call(directCall(t), n.server); err != nil {
					t.Fatal(err)
				}

				// The repeated call finds its key, but cannot read whether that key is the oldest one.
				ctx, giveUp := context.WithCancel(directCall(t))
				defer giveUp()
				n.OnAccepted = func() {
					n.Unconfirmed = errs.ReadTimeout
					if want == context.Canceled {
						giveUp()
					}
				}
				if err := call(ctx, n.server); !errors.Is(err, want) {
					t.Errorf("the repeated call returned %v, want %v", err, want)
				}
				if _, held := n.Clone().Get("l/5"); !held {
					t.Error("the holder's key was deleted, want it to remain")
				}
			})
		}
	}
}

func TestElectionService(t *testing.T) {
	n := serve(t)
	e := epb.NewElectionClient(n.dial(t, clientv3.Config{}).ActiveConnection())
	name := &epb.LeaderRequest{Name: []byte("e")}
	if _, err := e.Leader(t.Context(), name); err == nil || !strings.Contains(err.Error(), "election: no leader") {
		t.Error("without a leader: ", err)
	}
	large := &epb.CampaignRequest{Name: name.Name, Value: make([]byte, 1<<20)}
	requests := &n.server.core.limits.Memory.Requests
	requests.Force("", requests.Limit*7/8)
	if _, err := e.Campaign(t.Context(), large); !errors.Is(err, rpctypes.ErrGRPCRequestTooManyRequests) {
		t.Fatal("without memory to hold the value while waiting: ", err)
	}
	won, err := e.Campaign(t.Context(), &epb.CampaignRequest{Name: name.Name, Value: []byte("a")})
	if err != nil {
		t.Fatal(err)
	}
	leaders, err := e.Observe(t.Context(), name)
	if err != nil {
		t.Fatal(err)
	}
	for _, value := range []string{"a", "b"} {
		if r, err := leaders.Recv(); err != nil || string(r.Kv.Value) != value {
			t.Fatalf("the observer received %v and error %v, want the value %s", r, err, value)
		}
		if _, err := e.Proclaim(t.Context(), &epb.ProclaimRequest{Leader: won.Leader, Value: []byte("b")}); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := e.Resign(t.Context(), &epb.ResignRequest{Leader: won.Leader}); err != nil {
		t.Errorf("could not resign: %v", err)
	}
	n.put(t, "e/next", "c", "e/waiting", "not the leader", "e/next", "d")
	for value := ""; value != "d"; { // the stream may skip values
		r, err := leaders.Recv()
		if value = string(r.GetKv().GetValue()); err != nil || len(value) != 1 {
			t.Fatalf("the observer received %v and error %v, want a leader's value, which has one letter", r, err)
		}
	}
}

// overloadedNode refuses a number of reads, and serves the later ones.
type overloadedNode struct {
	Node
	refusals int64
	reads    atomic.Int64
}

func (n *overloadedNode) Read(
	ctx context.Context, o frontend.ReadOptions, kind replica.ReadKind, f func(*kv.View) error,
) error {
	if n.reads.Add(1) <= n.refusals {
		return errs.Overloaded
	}
	return n.Node.Read(ctx, o, kind, f)
}

// An observer's stream stays open while the member is too busy to read the election's leader.
func TestObserveContinuesAfterOverload(t *testing.T) {
	n := newTestNode()
	overloaded := &overloadedNode{Node: n, refusals: 2}
	n.startAs(t, overloaded)
	n.put(t, "e/1", "a")
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	defer cancel()
	elections := epb.NewElectionClient(n.dial(t, clientv3.Config{}).ActiveConnection())
	leaders, err := elections.Observe(ctx, &epb.LeaderRequest{Name: []byte("e")})
	if err != nil {
		t.Fatalf("Observe returned %v, want no error", err)
	}

	r, err := leaders.Recv()
	if string(r.GetKv().GetValue()) != "a" {
		t.Fatalf("the observer received %v and the error %v, want the value a", r, err)
	}
	if reads := overloaded.reads.Load(); reads <= overloaded.refusals {
		t.Errorf("the observer made %d reads, want more than the %d refused ones", reads, overloaded.refusals)
	}
}

// Elections fail with the same codes and messages as in etcd.
func TestElectionErrors(t *testing.T) {
	s := serve(t).server
	ctx := directCall(t)
	former := &epb.LeaderKey{Key: []byte("e/1"), Rev: 1}
	for _, x := range []struct {
		err  error
		want string
	}{
		{errorOf(s.services.election.Proclaim(ctx, &epb.ProclaimRequest{})), `"leader" field must be provided`},
		{errorOf(s.services.election.Resign(ctx, &epb.ResignRequest{})), `"leader" field must be provided`},
		{errorOf(s.services.election.Proclaim(ctx, &epb.ProclaimRequest{Leader: former})), concurrency.ErrElectionNotLeader.Error()},
		{errorOf(s.services.election.Leader(ctx, &epb.LeaderRequest{})), concurrency.ErrElectionNoLeader.Error()},
	} {
		if !errors.Is(x.err, status.Error(codes.Unknown, x.want)) {
			t.Errorf("got %v, want %s", x.err, x.want)
		}
	}
	if _, err := s.services.election.Resign(ctx, &epb.ResignRequest{Leader: former}); err != nil {
		t.Error("a former leader cannot resign: ", err)
	}
}

// The calls that a member makes on behalf of a client are limited to the rights of the client's token.
func TestLockNeedsRights(t *testing.T) {
	n := serve(t)
	n.token(t, "admin", kv.AllRights)
	password := n.token(t, "app", kv.Rights{Grants: []kv.Grant{{Prefix: "app/", Write: true}}})
	c := n.dial(t, clientv3.Config{Username: "app", Password: password})
	lock := func(name string) error {
		_, err := lpb.NewLockClient(c.ActiveConnection()).Lock(t.Context(), &lpb.LockRequest{Name: []byte(name)})
		return err
	}
	if err := lock("app/l"); err != nil {
		t.Error(err)
	}
	if err := lock("other"); err == nil || !strings.Contains(err.Error(), "permission denied") {
		t.Error("a lock without the right to write it: ", err)
	}
	if code, body := n.post(t, "/v3/lock/lock", "{\"name\":`app/m`}", "Authorization", "Bearer "+password); code != 200 {
		t.Error(code, body)
	}
	if code, body := n.post(t, "/v3/lock/lock", "{\"name\":`app/m`}"); code == 200 {
		t.Error("without a token: ", body)
	}
}
