package etcdapi

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	lpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/internal/data/kv"
	"pontoon/internal/frontend"
)

// delayedNode makes each write slow.
type delayedNode struct{ *testNode }

func (n delayedNode) Propose(ctx context.Context, c *kv.Command) (kv.Result, error) {
	time.Sleep(310 * time.Millisecond) // longer than the threshold
	return n.testNode.Propose(ctx, c)
}

// The log names slow calls, their keys and their senders, but no values, no credentials and no locks.
func TestSlowCallsAreLogged(t *testing.T) {
	t.Parallel()
	core, logs := observer.New(zap.WarnLevel)
	n := newTestNode()
	n.grant(t, 1)
	token := n.token(t, "app", kv.AllRights)
	n.startAs(t, delayedNode{n}, func(l *frontend.Limits) { l.SlowLog = frontend.NewSlowLog(zap.New(core), 0) })
	c := n.dial(t, clientv3.Config{Username: "app", Password: token})
	txn := parse[pb.TxnRequest](t, `success {request_delete_range {key: "b" range_end: "c"}}`)

	_, putErr := c.Put(t.Context(), "a", "private")
	_, txnErr := pb.NewKVClient(c.ActiveConnection()).Txn(t.Context(), txn)
	_, lockErr := lpb.NewLockClient(c.ActiveConnection()).Lock(t.Context(), &lpb.LockRequest{Name: []byte("l"), Lease: 1})
	if err := errors.Join(putErr, txnErr, lockErr); err != nil {
		t.Fatal(err)
	}

	got := ""
	for _, line := range logs.All() {
		got += fmt.Sprintln(line.ContextMap())
	}
	const sender, rest = ` from:127.0.0.1:\d+ `, ` response_bytes:\d+ token:app took:\S+\n`
	want := regexp.MustCompile(`^map.call:/etcdserverpb.KV/Put` + sender + `key:a` + rest +
		`map.call:/etcdserverpb.KV/Txn` + sender + `range:.b c.` + rest + `$`)
	if !want.MatchString(got) {
		t.Errorf("the log has these lines:\n%swant %s", got, want)
	}
}
