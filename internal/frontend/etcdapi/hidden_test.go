package etcdapi

import (
	"errors"
	"io"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/internal/data/kv"
)

// A client that may only read gets nothing about a value that was replaced at the compacted revision.
func TestCompactedValueIsHidden(t *testing.T) {
	n := serve(t)
	n.put(t, "k", "swordfish", "k", "clean", "k", "newest") // revisions 2 to 4
	n.Apply(kv.Command{Op: kv.OpCompact, Revision: 3})
	c := n.dial(t, clientv3.Config{Username: "reader", Password: n.token(t, "reader", kv.Rights{Grants: []kv.Grant{{}}})})
	ctx := t.Context()

	events := (<-c.Watch(ctx, "k", clientv3.WithRev(3), clientv3.WithPrevKV())).Events
	if len(events) != 2 || events[0].PrevKv != nil || string(events[1].PrevKv.GetValue()) != "clean" {
		t.Errorf("the watch returned %v, want two events, and a previous value only in the second", events)
	}

	if _, err := c.HashKV(ctx, c.Endpoints()[0], 2); !errors.Is(err, rpctypes.ErrCompacted) {
		t.Errorf("HashKV of a compacted revision returned %v, want %v", err, rpctypes.ErrCompacted)
	}
	if _, err := c.HashKV(ctx, c.Endpoints()[0], 3); err != nil {
		t.Errorf("HashKV of the oldest revision returned %v, want no error", err)
	}

	snapshot, err := c.SnapshotWithVersion(ctx)
	if err != nil {
		t.Fatal(err)
	}
	defer snapshot.Snapshot.Close()
	file, err := io.ReadAll(snapshot.Snapshot)
	if err != nil {
		t.Fatal(err)
	}
	if strings.Contains(string(file), "swordfish") || !strings.Contains(string(file), "clean") {
		t.Error("the snapshot has the compacted value, or lacks the next one")
	}
}
