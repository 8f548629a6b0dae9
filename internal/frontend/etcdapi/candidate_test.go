package etcdapi

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	epb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/testing/poll"
)

// queueCall is Lock or Campaign for the name "q".
type queueCall struct {
	name string
	gone string // The message of the error if the caller's key is deleted.
	call func(ctx context.Context, c *clientv3.Client, lease int64) error
}

var queueCalls = []queueCall{
	{"Lock", "mutex: session is expired", func(ctx context.Context, c *clientv3.Client, lease int64) error {
		r := &lpb.LockRequest{Name: []byte("q"), Lease: lease}
		return errorOf(lpb.NewLockClient(c.ActiveConnection()).Lock(ctx, r))
	}},
	{"Campaign", "election: not leader", func(ctx context.Context, c *clientv3.Client, lease int64) error {
		r := &epb.CampaignRequest{Name: []byte("q"), Lease: lease}
		return errorOf(epb.NewElectionClient(c.ActiveConnection()).Campaign(ctx, r))
	}},
}

// start makes the call in the background, and returns a channel for its error.
func (q queueCall) start(ctx context.Context, c *clientv3.Client, lease int64) <-chan error {
	ended := make(chan error, 1)
	go func() {
		ctx, cancel := context.WithTimeout(ctx, poll.Timeout)
		defer cancel()
		ended <- q.call(ctx, c, lease)
	}()
	return ended
}

// serveQueue starts a node on which the key "q/1" holds the lock, and lease 2 exists.
func serveQueue(t *testing.T) *testNode {
	n := serve(t)
	n.put(t, "q/1", "")
	n.grant(t, 2)
	return n
}

func (n *testNode) awaitWatcher(t *testing.T) {
	t.Helper()
	poll.Until(t, "the candidate to wait", func() bool { return n.Hub.Len() > 0 })
}

// A restore brings back a candidate's key under another lease. The candidate wins with that key only if it can attach
// the key to its own lease.
func TestCandidateWithRestoredKey(t *testing.T) {
	for _, q := range queueCalls {
		n := serve(t)
		c := n.dial(t, clientv3.Config{})
		n.Apply(kv.Command{Op: kv.OpPut, Key: "q/7", TTL: time.Minute})
		if err := q.call(t.Context(), c, 7); !errors.Is(err, rpctypes.ErrGRPCLeaseNotFound) {
			t.Errorf("%s without its lease: %v", q.name, err)
		}

		n.grant(t, 7)
		err := q.call(t.Context(), c, 7)
		if e, _ := n.Clone().Get("q/7"); err != nil || e.Lease != 7 {
			t.Errorf("%s: %v; the key has lease %d, want 7", q.name, err, e.Lease)
		}
	}
}

// A candidate fails if its key is deleted, and wins if only the key ahead of it is deleted.
func TestCandidateKeyDeleted(t *testing.T) {
	const ahead, own = "q/1", "q/2"
	del := func(key string) kv.Command { return kv.Command{Op: kv.OpDelete, Key: key} }
	txn := func(ops ...kv.TxnOp) kv.Command { return kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{Then: ops}} }
	opDel := func(key string) kv.TxnOp { return kv.TxnOp{Op: kv.OpDeleteRange, Span: record.SingleKey(key)} }
	opPut := func(key string) kv.TxnOp { return kv.TxnOp{Op: kv.OpPut, Key: key, Lease: 2} }
	type change func(*testing.T, *testNode)
	apply := func(commands ...kv.Command) change {
		return func(_ *testing.T, n *testNode) { n.Apply(commands...) }
	}
	expire := func(_ *testing.T, n *testNode) { n.pass(time.Minute) }
	unlock := func(t *testing.T, n *testNode) {
		_, err := n.server.services.lock.Unlock(directCall(t), &lpb.UnlockRequest{Key: []byte(own)})
		if err != nil {
			t.Error(err)
		}
	}
	resign := func(t *testing.T, n *testNode) {
		e, _ := n.Clone().Get(own)
		leader := &epb.LeaderKey{Name: []byte("q"), Key: []byte(own), Rev: e.CreateRevision, Lease: 2}
		_, err := n.server.services.election.Resign(directCall(t), &epb.ResignRequest{Leader: leader})
		if err != nil {
			t.Error(err)
		}
	}
	other := kv.Command{Op: kv.OpPut, Key: "other"}
	compact := kv.Command{Op: kv.OpCompact, Revision: 1000}
	skip := kv.Skip(1000) // A restore begins with this command.
	restore := apply(skip)
	both := func(first, second change) change {
		return func(t *testing.T, n *testNode) {
			first(t, n)
			second(t, n)
		}
	}
	for _, row := range []struct {
		name       string
		change     change
		wins, kept bool // kept is set if the candidate's key exists at the end.
	}{
		{name: "lease expired", change: expire},
		{name: "lease revoked", change: apply(kv.Command{Op: kv.OpRevoke, Lease: 2})},
		{name: "deleted", change: apply(del(own))},
		{name: "deleted by range", change: apply(kv.Command{Op: kv.OpDeleteRange, Span: record.Prefix(own)})},
		{name: "deleted in a transaction", change: apply(txn(opDel(own)))},
		{name: "unlocked", change: unlock},
		{name: "resigned", change: resign},
		{name: "deleted with the key ahead", change: apply(txn(opDel(ahead), opDel(own)))},
		{name: "created again", change: apply(del(own), txn(opPut(own))), kept: true},
		{name: "created again in one revision", change: apply(txn(opDel(own), opPut(own))), kept: true},
		{name: "created again as the oldest", change: apply(txn(opDel(ahead), opDel(own), opPut(own))), kept: true},
		{name: "deleted and compacted", change: apply(del(own), other, compact)},
		{name: "deleted before a restore", change: apply(del(own), skip)},
		{name: "deleted after a restore", change: both(restore, apply(del(own)))},
		{name: "key ahead deleted", change: apply(del(ahead)), wins: true, kept: true},
		{name: "key ahead created again", change: apply(txn(opDel(ahead), opPut(ahead))), wins: true, kept: true},
		{name: "key ahead deleted and compacted", change: apply(del(ahead), other, compact), wins: true, kept: true},
		{name: "key ahead deleted after a restore", change: both(restore, apply(del(ahead))), wins: true, kept: true},
	} {
		for _, q := range queueCalls {
			for _, when := range []string{"while waiting", "before subscribing"} {
				t.Run(fmt.Sprintf("%s/%s/%s", q.name, row.name, when), func(t *testing.T) {
					n := serveQueue(t)
					var changed atomic.Bool
					n.OnSubscribe = func() error {
						if when == "while waiting" {
							return nil
						}
						already := changed.Swap(true)
						if !already {
							row.change(t, n)
						}
						return nil
					}
					ended := q.start(t.Context(), n.dial(t, clientv3.Config{}), 2)
					if when == "while waiting" {
						n.awaitWatcher(t)
						row.change(t, n)
					}
					var want error
					if !row.wins {
						want = status.Error(codes.FailedPrecondition, q.gone)
					}
					err := <-ended
					if !errors.Is(err, want) {
						t.Errorf("got %v, want %v", err, want)
					}
					_, exists := n.Clone().Get(own)
					if exists != row.kept {
						t.Errorf("the key exists: %v, want %v", exists, row.kept)
					}
				})
			}
		}
	}
}

// A candidate waits if one transaction has created both its key and a lower one. If it gives up, its key is deleted.
func TestCandidatesOfOneRevision(t *testing.T) {
	for _, q := range queueCalls {
		t.Run(q.name, func(t *testing.T) {
			n := serve(t)
			n.grant(t, 2)
			puts := []kv.TxnOp{{Op: kv.OpPut, Key: "q/1"}, {Op: kv.OpPut, Key: "q/2", Lease: 2}}
			n.Apply(kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{Then: puts}})
			ctx, giveUp := context.WithCancel(t.Context())
			defer giveUp()
			ended := q.start(ctx, n.dial(t, clientv3.Config{}), 2)
			poll.Until(t, "the candidate to wait or win", func() bool { return n.Hub.Len() > 0 || len(ended) > 0 })
			giveUp()
			err := <-ended
			if status.Code(err) != codes.Canceled {
				t.Fatalf("got %v, want a canceled call", err)
			}
			poll.Until(t, "the candidate to leave", func() bool { return n.Clone().Len() == 1 })
		})
	}
}

// A waiting call ends when its token is deleted.
func TestCandidateLosesToken(t *testing.T) {
	for _, q := range queueCalls {
		t.Run(q.name, func(t *testing.T) {
			n := serveQueue(t)
			n.token(t, "admin", kv.AllRights)
			password := n.token(t, "app", kv.AllRights)
			ended := q.start(t.Context(), n.dial(t, clientv3.Config{Username: "app", Password: password}), 2)
			n.awaitWatcher(t)
			n.do(t, kv.Command{Op: kv.OpDeleteToken, Key: "app"})
			err := <-ended
			if err == nil || status.Code(err) == codes.DeadlineExceeded {
				t.Errorf("got %v, want an authentication error", err)
			}
		})
	}
}

// A second call with the same lease keeps the key. Only Campaign changes its value, and only if the value differs.
func TestCandidateAdoptsKey(t *testing.T) {
	n := serve(t)
	n.grant(t, 26)
	conn := n.dial(t, clientv3.Config{}).ActiveConnection()
	for _, value := range []string{"a", "a", "b"} {
		request := &epb.CampaignRequest{Name: []byte("q"), Lease: 26, Value: []byte(value)}
		r, err := epb.NewElectionClient(conn).Campaign(t.Context(), request)
		if err != nil {
			t.Fatalf("could not campaign with value %s: %v", value, err)
		}
		if string(r.Leader.Key) != "q/1a" || r.Leader.Rev != 2 {
			t.Fatalf("Campaign with value %s returned the leader %v, want the key q/1a from revision 2",
				value, r.Leader)
		}
		if r.Header.Revision != 2 {
			t.Fatalf("Campaign with value %s returned revision %d, want 2", value, r.Header.Revision)
		}
	}
	r, err := lpb.NewLockClient(conn).Lock(t.Context(), &lpb.LockRequest{Name: []byte("q"), Lease: 26})
	if err != nil || string(r.Key) != "q/1a" || r.Header.Revision != 3 {
		t.Errorf("Lock returned %v and error %v, want the key q/1a at revision 3", r, err)
	}
	e, _ := n.Clone().Get("q/1a")
	if string(e.Value) != "b" || e.Version != 2 {
		t.Errorf("got %+v, want value b in version 2", e)
	}
}

// If the holder calls again with the same lease and that call fails, the holder keeps its key.
func TestFailedCallKeepsHoldersKey(t *testing.T) {
	n := serve(t)
	n.grant(t, 26)
	elections := epb.NewElectionClient(n.dial(t, clientv3.Config{}).ActiveConnection())
	campaign := func(value string) error {
		return errorOf(elections.Campaign(t.Context(), &epb.CampaignRequest{Name: []byte("q"), Lease: 26, Value: []byte(value)}))
	}
	var proposals atomic.Int32
	n.propose = func() {
		// The first call creates the key. The second one finds it, and then fails to change its value.
		if proposals.Add(1) == 3 {
			n.setLeader(0)
		} else {
			n.setLeader(1)
		}
	}
	if err := campaign("a"); err != nil {
		t.Fatal(err)
	}
	if err := campaign("b"); err == nil {
		t.Fatal("the second call succeeded")
	}
	if e, _ := n.Clone().Get("q/1a"); string(e.Value) != "a" {
		t.Errorf("got %+v, want the key with value a", e)
	}
}

// A candidate whose key stays in the queue must not get an error that means that nothing was written.
func TestCandidateThatCannotLeave(t *testing.T) {
	for _, q := range queueCalls {
		n := serveQueue(t)
		ended := q.start(t.Context(), n.dial(t, clientv3.Config{}), 2)
		n.awaitWatcher(t)
		n.Trouble.Store(errs.NoLeader)
		if err := <-ended; !errors.Is(err, rpctypes.ErrGRPCTimeout) {
			t.Errorf("%s returned %v, want %v", q.name, err, rpctypes.ErrGRPCTimeout)
		}
	}
}
