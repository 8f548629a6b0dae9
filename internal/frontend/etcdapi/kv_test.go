package etcdapi

import (
	"errors"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
)

// Calls that collect many entries reserve memory for them, and release it. Other calls work even if no memory is free.
func TestMemoryForResults(t *testing.T) {
	n := serve(t)
	for id := range int64(smallResponse/entryBytes + 1) {
		n.grant(t, id+1)
	}
	n.fill(t, smallRange+1, 1)
	s, ctx := n.server, directCall(t)
	get := func(options string) func() error {
		r := parse[pb.RangeRequest](t, `key: "0" range_end: "a" `+options)
		return func() error { return errorOf(s.Range(ctx, r)) }
	}
	deletes := parse[pb.TxnRequest](t, strings.Repeat(`success {request_delete_range {key: "x"}}`, 1_000))
	s.waiting.Used.Store(maxWaiting) // so that calls fail instead of waiting for memory
	budget := &s.limits.Memory.Responses
	for name, tt := range map[string]struct {
		call    func() error
		without error // the result without memory
	}{
		"all keys":         {get(""), errs.Overloaded},
		"a high limit":     {get("limit: 1001"), errs.Overloaded},
		"a low limit":      {get("limit: 1000"), nil},
		"sorted keys":      {get("limit: 1 sort_order: DESCEND"), errs.Overloaded},
		"filtered keys":    {get("limit: 1 min_mod_revision: 1"), errs.Overloaded},
		"a count":          {get("count_only: true"), nil},
		"all leases":       {func() error { return errorOf(s.LeaseLeases(ctx, nil)) }, errs.Overloaded},
		"mirrored changes": {func() error { return errorOf(s.applyRevisions(ctx, deletes)) }, errs.Overloaded},
		"keys of a lease": {
			func() error { return errorOf(s.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: 1})) }, errs.Overloaded,
		},
	} {
		if err := tt.call(); err != nil || budget.Used() != 0 {
			t.Fatalf("%s: %v; %d bytes are still reserved", name, err, budget.Used())
		}
		budget.Force("", budget.Limit)
		if err := tt.call(); !errors.Is(err, tt.without) {
			t.Errorf("%s without memory: %v, want %v", name, err, tt.without)
		}
		budget.Release("", budget.Limit)
	}
}

func TestRangeSizeIsLimited(t *testing.T) {
	n := serve(t)
	n.put(t, "a", "123", "b", "1")
	n.server.limits.Memory.Responses.Limit = 2 // a response may be up to twice this size
	for end, want := range map[string]error{"b": nil, "c": errs.ReadsTooMuch} {
		r := &pb.RangeRequest{Key: []byte("a"), RangeEnd: []byte(end)}
		if _, err := n.server.Range(directCall(t), r); !errors.Is(err, want) {
			t.Errorf("up to %s: %v, want %v", end, err, want)
		}
	}
}

// After a restore, the history is empty. The current revision can still be read.
func TestRangeWithoutHistory(t *testing.T) {
	n := serve(t)
	n.put(t, "a", "2")
	n.do(t, kv.Command{Op: kv.OpRaise, Revision: 100})
	r, err := n.server.Range(directCall(t), &pb.RangeRequest{Key: []byte("a"), Revision: 100})
	if err != nil || r.Count != 1 {
		t.Errorf("%v, %v", r, err)
	}
}
