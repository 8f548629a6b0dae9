package etcdapi

import (
	"context"
	"net/http"
	"sync/atomic"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend"
	"pontoon/internal/testing/poll"
)

// startedNode is a member that has not heard from its cluster since its start, until heard is set.
type startedNode struct {
	*testNode
	heard    atomic.Bool
	refusals atomic.Int64
}

func (n *startedNode) Sync(ctx context.Context, o frontend.ReadOptions) error {
	if !n.heard.Load() && o.Consistency != frontend.Stale {
		n.refusals.Add(1)
		return errs.NoLeader
	}
	return n.testNode.Sync(ctx, o)
}

func (n *startedNode) History(ctx context.Context, o frontend.ReadOptions) (history.History, error) {
	if err := n.Sync(ctx, o); err != nil {
		return history.History{}, err
	}
	return n.testNode.History(ctx, o)
}

func (n *startedNode) Read(
	ctx context.Context, o frontend.ReadOptions, kind replica.ReadKind, f func(*kv.View) error,
) error {
	if err := n.Sync(ctx, o); err != nil {
		return err
	}
	return n.testNode.Read(ctx, o, kind, f)
}

func TestNoReadBeforeTheClusterIsHeard(t *testing.T) {
	n := &startedNode{testNode: newTestNode()}
	n.startAs(t, n, func(*frontend.Limits) {})
	n.Apply(putsOf(1, 1), putsOf(1, 2))
	expectRanges := func(want int) {
		t.Helper()
		for _, body := range []string{`{"key":"MA==","serializable":true}`, `{"key":"MA==","serializable":true,"revision":2}`} {
			if status, text := n.post(t, "/v3/kv/range", body); status != want {
				t.Errorf("%s returned %d %s, want status %d", body, status, text, want)
			}
		}
	}
	expectRanges(http.StatusServiceUnavailable)

	before := n.refusals.Load()
	events := make(chan clientv3.WatchResponse, 1)
	c := n.dial(t, clientv3.Config{})
	go func() { events <- <-c.Watch(t.Context(), "0", clientv3.WithRev(2)) }()
	poll.Until(t, "the watch to wait", func() bool { return n.refusals.Load() > before+1 || len(events) > 0 })
	if len(events) > 0 {
		t.Fatalf("the watch got %v, want it to wait", <-events)
	}

	n.heard.Store(true)
	expectRanges(http.StatusOK)
	if r := <-events; len(r.Events) == 0 {
		t.Errorf("the watch ended with %v, want its events", r.Err())
	}
}
