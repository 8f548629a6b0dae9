package main

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/internal/consistency"
	"pontoon/internal/errs"
	"pontoon/internal/frontend"
	"pontoon/internal/membership"
	"pontoon/internal/watch"
	"pontoon/kv"
)

// All kinds of reads wait for raft, unless they may be stale.
func TestReadsWaitForRaft(t *testing.T) {
	t.Parallel()
	n := newCluster(t, 1, nil).leader()
	n.mustPut("k", "v")
	n.mustGet("k", "v")
	defer n.hang()()
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for o, want := range map[frontend.ReadOptions]error{{}: errs.ReadTimeout, {Stale: true}: nil} {
		got := map[string]error{}
		_, _, got["Get"] = n.store.Get(ended, "k", o)
		got["Read"] = n.store.Read(ended, o, false, func(*kv.View) error { return nil })
		_, got["History"] = n.store.History(ended, o)
		_, _, got["Leases"] = n.store.Leases(ended, 1, 1, o)
		for method, err := range got {
			if !errors.Is(err, want) {
				t.Errorf("%s with %+v: %v, want %v", method, o, err, want)
			}
		}
	}
}

// A renewal is sent to the leader like a read, and takes effect with the next tick. Unlike a read, its outcome is
// unknown if there is no response.
func TestRenewalInMemory(t *testing.T) {
	t.Parallel()
	c := newCluster(t, 1, nil)
	n := c.leader()
	announce := change(membership.OpUpdate, membership.Member{ID: n.id, Level: membership.Level})
	if _, err := n.node.changeMembers(c.ctx(), announce); err != nil {
		t.Fatal(err)
	}
	if _, err := n.store.Propose(c.ctx(), &kv.Command{Op: kv.OpGrant, Lease: 1, TTL: 10 * time.Minute}); err != nil {
		t.Fatal(err)
	}
	data := func() *kv.State { _, s := n.store.data.Present(true); return s }
	deadline := func() int64 { l, _ := data().Lease(1); return l.Deadline }
	c.wait("the lease to start", func() bool { return deadline() != 0 })
	before, renew := deadline(), &kv.Command{Op: kv.OpKeepAlive, Lease: 1}
	if _, err := n.store.Propose(c.ctx(), renew); err != nil {
		t.Fatal(err)
	}
	pending := data().Clock() + n.store.data.TickAhead.Milliseconds() // the latest tick that may have been proposed
	c.wait("the next tick", func() bool { return data().Clock() > pending })
	if after := deadline(); after <= before {
		t.Errorf("the deadline was %d before the renewal, and is now %d", before, after)
	}

	defer n.hang()()
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	if _, err := n.store.Propose(ended, renew); !errors.Is(err, errs.CommitTimeout) {
		t.Errorf("a renewal without a response: %v", err)
	}
}

// While members disagree about the data, watches receive no changes. They continue when it is confirmed.
func TestWatchesWaitForAgreement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := idleStore()
		go s.dispatch(t.Context())
		w, _, _, err := s.Subscribe(watch.Filter{Keys: []string{"k"}}, false)
		if err != nil {
			t.Fatal(err)
		}
		s.data.State.Apply(1, &kv.Batch{Commands: []kv.Command{put("k", "v")}}, nil)
		for _, status := range []consistency.Status{consistency.Suspect, consistency.Consistent} {
			s.state.Consistency.Store(status)
			s.state.SignalChanges()
			synctest.Wait()
			if n, _ := w.Take(make([]watch.Message, 1)); (n > 0) != (status == consistency.Consistent) {
				t.Errorf("%v: %d messages", status, n)
			}
		}
	})
}

// A page of leases starts at a given ID, and is limited by both the number of leases and their total number of keys.
func TestLeasePages(t *testing.T) {
	t.Parallel()
	n := newCluster(t, 1, nil).leader()
	const full = frontend.MaxListedKeys/frontend.MaxLeaseKeys + 1 // leases on a page if each has the maximum number of keys
	for id := int64(1); id <= full+1; id++ {
		txn := &kv.Txn{}
		for i := range frontend.MaxLeaseKeys {
			txn.Then = append(txn.Then, kv.TxnOp{Op: kv.OpPut, Key: fmt.Sprint(id, "/", i), Lease: id})
		}
		for _, c := range []*kv.Command{{Op: kv.OpGrant, Lease: id, TTL: time.Hour}, {Op: kv.OpTxn, Txn: txn}} {
			if _, err := n.store.Propose(t.Context(), c); err != nil {
				t.Fatal(err)
			}
		}
	}
	for _, row := range []struct {
		from         int64
		limit, count int
		more         bool
	}{{1, 2, 2, true}, {full, 2, 2, false}, {1, full + 1, full, true}} {
		page, more, err := n.store.Leases(t.Context(), row.from, row.limit, frontend.ReadOptions{})
		if err != nil || len(page) != row.count || more != row.more {
			t.Fatalf("%+v: %d leases, more: %v, %v", row, len(page), more, err)
		}
		if l := page[0]; l.ID != row.from || len(l.Keys) != frontend.MaxLeaseKeys || l.Remaining.Round(time.Hour) != time.Hour {
			t.Errorf("%+v: the first lease is %d, with %d keys and %v left", row, l.ID, len(l.Keys), l.Remaining)
		}
	}
}
