// Package snapshots moves data from Pontoon to etcd and back with snapshots, as etcdctl and etcdutl do.
package snapshots

import (
	"fmt"
	"math"
	"path/filepath"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/etcdutl/v3/snapshot"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"pontoon/tests/etcd/launch"
	"pontoon/tests/etcd/node"
	"pontoon/tests/internal/harness"
)

// etcd starts from a snapshot of Pontoon with the same keys, revisions, history and leases, and Pontoon from one of
// etcd.
func TestSnapshots(t *testing.T) {
	pontoon := connect(t, node.Start(t))
	moveAndReturn(t, pontoon, 1) // nothing was changed yet
	moveAndReturn(t, pontoon, change(t, pontoon))
}

// moveAndReturn moves the data to etcd, and from there to a new cluster. compacted is the oldest revision that can be
// read.
func moveAndReturn(t *testing.T, pontoon *clientv3.Client, compacted int64) {
	t.Helper()
	etcd := startEtcd(t, save(t, pontoon))
	compare(t, pontoon, etcd, compacted)
	compare(t, etcd, connect(t, node.Start(t, "--initial-data", save(t, etcd))), compacted)
}

func config(url, user, password string) clientv3.Config {
	return clientv3.Config{
		Endpoints: []string{url}, Username: user, Password: password, DialTimeout: time.Minute, Logger: zap.NewNop(),
	}
}

func connect(t *testing.T, url string) *clientv3.Client { return login(t, url, "", "") }

func login(t *testing.T, url, user, password string) *clientv3.Client {
	t.Helper()
	c, err := clientv3.New(config(url, user, password))
	harness.Must(t, err)
	t.Cleanup(func() { c.Close() })
	return c
}

// change makes changes of all kinds, and returns the compacted revision.
func change(t *testing.T, c *clientv3.Client) (compacted int64) {
	t.Helper()
	do := func(ops ...clientv3.Op) int64 {
		r, err := c.Txn(t.Context()).Then(ops...).Commit()
		harness.Must(t, err)
		return r.Header.Revision
	}
	for i, id := range []int64{0, 0, -2, math.MinInt64} { // the server replaces 0 with an ID
		ttl := int64(i+1) * 1000
		lease, err := clientv3.RetryLeaseClient(c).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: id, TTL: ttl})
		harness.Must(t, err)
		do(clientv3.OpPut(fmt.Sprint("lease", ttl), "", clientv3.WithLease(clientv3.LeaseID(lease.ID))))
	}
	for i := range 100 {
		key, value := fmt.Sprint("key", i%7), fmt.Sprint(i)
		do(clientv3.OpPut(key, value), clientv3.OpPut("a"+key, value), clientv3.OpDelete(fmt.Sprint("key", i%5+7)))
		revision := do(clientv3.OpDelete(fmt.Sprint("akey", i%3)), clientv3.OpPut(fmt.Sprint("key", i%5+7), value))
		if i == 50 {
			compacted = revision - 10
			if _, err := c.Compact(t.Context(), compacted); err != nil {
				t.Fatal(err)
			}
		}
	}
	do(clientv3.OpDelete("key", clientv3.WithPrefix()))
	return compacted
}

// save does what etcdctl snapshot save does, and returns the path of the file.
func save(t *testing.T, from *clientv3.Client) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "snapshot")
	manager := snapshot.NewV3(zap.NewNop())
	_, err := manager.Save(t.Context(), config(from.Endpoints()[0], from.Username, from.Password), path)
	harness.Must(t, err)
	status, err := manager.Status(path)
	harness.Must(t, err)
	if want := latest(t, from).Header.Revision; status.Revision != want {
		t.Errorf("etcdutl snapshot status: revision %d, want %d", status.Revision, want)
	}
	return path
}

// startEtcd starts etcd from a snapshot.
func startEtcd(t *testing.T, file string) *clientv3.Client {
	t.Helper()
	return connect(t, launch.Single(t, file).ClientURL)
}

func latest(t *testing.T, c *clientv3.Client) *clientv3.GetResponse { return at(t, c, 0) }

// at returns all keys at a revision.
func at(t *testing.T, c *clientv3.Client, revision int64) *clientv3.GetResponse {
	t.Helper()
	r, err := c.Get(t.Context(), "", clientv3.WithFromKey(), clientv3.WithRev(revision))
	harness.Must(t, err)
	return r
}

// compare compares the keys at all revisions from compacted on, the changes after it, and the leases.
func compare(t *testing.T, a, b *clientv3.Client, compacted int64) {
	t.Helper()
	last := latest(t, a).Header.Revision
	if got := latest(t, b).Header.Revision; got != last {
		t.Fatalf("revision %d, want %d", got, last)
	}
	same := func(x, y *mvccpb.KeyValue) bool { return proto.Equal(x, y) }
	for revision := compacted; revision <= last; revision++ {
		if want, got := at(t, a, revision).Kvs, at(t, b, revision).Kvs; !slices.EqualFunc(got, want, same) {
			t.Fatalf("keys at revision %d:\n got %v\nwant %v", revision, got, want)
		}
	}
	if compacted < last {
		want, got := changes(t, a, compacted+1, last), changes(t, b, compacted+1, last)
		if !slices.EqualFunc(got, want, func(x, y *clientv3.Event) bool {
			return x.Type == y.Type && same(x.Kv, y.Kv) && same(x.PrevKv, y.PrevKv)
		}) {
			t.Errorf("changes:\n got %v\nwant %v", got, want)
		}
	}
	if want, got := leases(t, a), leases(t, b); !slices.Equal(got, want) {
		t.Errorf("leases: got %v, want %v", got, want)
	}
}

// changes returns all changes between two revisions.
func changes(t *testing.T, c *clientv3.Client, from, to int64) (all []*clientv3.Event) {
	t.Helper()
	for r := range c.Watch(t.Context(), "", clientv3.WithFromKey(), clientv3.WithRev(from), clientv3.WithPrevKV()) {
		harness.Must(t, r.Err())
		if all = append(all, r.Events...); len(all) > 0 && all[len(all)-1].Kv.ModRevision == to {
			break
		}
	}
	return all
}

// leases returns the TTL and the keys of each lease.
func leases(t *testing.T, c *clientv3.Client) (all []string) {
	t.Helper()
	list, err := c.Leases(t.Context())
	harness.Must(t, err)
	for _, l := range list.Leases {
		r, err := c.TimeToLive(t.Context(), l.ID, clientv3.WithAttachedKeys())
		harness.Must(t, err)
		all = append(all, fmt.Sprintf("%x: %d s, keys %q", l.ID, r.GrantedTTL, r.Keys))
	}
	slices.Sort(all)
	return all
}
