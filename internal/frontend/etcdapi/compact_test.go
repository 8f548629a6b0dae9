package etcdapi

import (
	"errors"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

// A compaction hides older revisions from every call of etcd's API, but the history keeps them for undo.
func TestCompactionOnlyHidesRevisions(t *testing.T) {
	n := serve(t)
	n.put(t, "k", "2", "k", "3", "k", "4", "k", "5") // the values are their revisions
	c := n.dial(t, clientv3.Config{})
	ctx := t.Context()
	if _, err := c.Compact(ctx, 4); err != nil {
		t.Fatal(err)
	}

	for name, call := range map[string]func(revision int64) error{
		"Range": func(revision int64) error { return errorOf(c.Get(ctx, "k", clientv3.WithRev(revision))) },
		"Txn": func(revision int64) error {
			return errorOf(c.Txn(ctx).Then(clientv3.OpGet("k", clientv3.WithRev(revision))).Commit())
		},
		"Watch": func(revision int64) error {
			r := <-c.Watch(ctx, "k", clientv3.WithRev(revision))
			if r.Canceled && r.CompactRevision != 4 {
				t.Errorf("the watch reports the compacted revision %d", r.CompactRevision)
			}
			return r.Err()
		},
		// HashKV accepts one more revision than the other calls.
		"HashKV": func(revision int64) error { return errorOf(c.HashKV(ctx, n.url, revision-1)) },
	} {
		if err := call(3); !errors.Is(err, rpctypes.ErrCompacted) {
			t.Errorf("%s before the compacted revision: %v", name, err)
		}
		if err := call(4); err != nil {
			t.Errorf("%s at the compacted revision: %v", name, err)
		}
	}
	if compacted := n.Changes().Compacted(); compacted != 0 {
		t.Errorf("the history was dropped up to revision %d", compacted)
	}
}

// A physical compaction is treated as an ordinary one. Maintenance jobs set this option, and must not make undo
// impossible.
func TestPhysicalCompaction(t *testing.T) {
	n := serve(t)
	n.put(t, "k", "2", "k", "3", "k", "4", "k", "5")
	for _, step := range []struct {
		request string
		err     error
	}{
		{"revision: 3", nil},
		{"revision: 3 physical: true", rpctypes.ErrGRPCCompacted},
		{"revision: 4 physical: true", nil},
		{"revision: 4", rpctypes.ErrGRPCCompacted},
		{"revision: 6 physical: true", rpctypes.ErrGRPCFutureRev},
	} {
		_, err := n.server.services.kv.Compact(directCall(t), parse[pb.CompactionRequest](t, step.request))
		if got := n.Changes().Compacted(); !errors.Is(err, step.err) || got != 0 {
			t.Errorf("%+v: %v, compacted %d", step, err, got)
		}
	}
	r, err := n.server.services.kv.Range(directCall(t), parse[pb.RangeRequest](t, `key: "k" revision: 4`))
	if err != nil || string(r.Kvs[0].Value) != "4" {
		t.Errorf("at the compacted revision: %v, %v", r, err)
	}
}
