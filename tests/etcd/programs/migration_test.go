package programs

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"

	"pontoon/tests/etcd/launch"
	"pontoon/tests/internal/harness"
)

// These tests follow docs/from-etcd.md and docs/reference/back-to-etcd.md: from etcd to Pontoon, and from there to a
// new etcd cluster.

// side is the source or the target of a migration.
type side struct {
	store
	anonymous bool                  // it has no users or tokens
	startFrom func(snapshot string) // starts all members
}

func (e *etcdCluster) side() side {
	return side{
		store:     e.store(),
		anonymous: true,
		startFrom: func(snapshot string) {
			for _, m := range e.members {
				m.Restore(launch.Tool(e.T, launch.Etcdutl), snapshot)
			}
			e.start()
		},
	}
}

func (c *cluster) side() side {
	return side{
		store:     c.store("root"),
		startFrom: func(snapshot string) { c.start("--initial-data", snapshot) },
	}
}

// migrate starts the target from a snapshot of the source, whose writers must have stopped.
func (w *workspace) migrate(from, to side) {
	w.Helper()
	if !from.anonymous { // etcd will require authentication too, so it needs the user of the client certificate
		w.etcdctl(from.store, "user", "add", "root", "--no-password")
		w.etcdctl(from.store, "user", "grant-role", "root", "root")
	}
	to.startFrom(w.saveSnapshot(from.store))
}

func (w *workspace) saveSnapshot(s store) string {
	w.Helper()
	file := filepath.Join(w.TempDir(), "snapshot.db")
	s.addrs = s.addrs[:1]
	w.etcdctl(s, "snapshot", "save", file)
	return file
}

func (w *workspace) must(err error) {
	w.Helper()
	harness.Must(w, err)
}

// A running Kubernetes cluster moves to Pontoon and back. Its controllers are not restarted: they work only if the
// revisions continue.
func TestMigrateKubernetes(t *testing.T) {
	w := newWorkspace(t)
	first, k := w.newEtcd(3), newKubernetes(w)
	first.start()
	from := first.side()
	server := k.serve(from.store)
	k.control("--controllers=deployment,replicaset,serviceaccount")
	k.ctl("create", "deployment", "web", "--image=web")
	k.ctl("create", "configmap", "counter", "--from-literal=n=0")
	var increments atomic.Int64
	var counter sync.WaitGroup
	ctx, cancel := context.WithCancel(t.Context())
	defer counter.Wait()
	defer cancel()
	counter.Go(func() { k.count(ctx, &increments) })
	works := func(pods int) {
		t.Helper()
		before := increments.Load()
		k.ctl("scale", "deployment", "web", "--replicas="+strconv.Itoa(pods))
		k.waitFor("the pods", func() bool { return strings.Count(k.ctl("get", "pods", "--output=name"), "\n") == pods })
		k.waitFor("the counter", func() bool { return increments.Load() > before+10 || t.Failed() })
	}

	for _, to := range []side{w.newPontoon().side(), w.newEtcd(3).side()} {
		works(8)
		stopped := time.Now()
		end(server, syscall.SIGKILL)
		w.migrate(from, to)
		server = k.serve(to.store)
		t.Logf("writes paused for %v", time.Since(stopped))
		from = to
		works(4)
	}
}

// count increments a counter until ctx ends, and checks that no acknowledged increment is lost or repeated, and that
// the resourceVersion never decreases.
func (k *kubernetes) count(ctx context.Context, increments *atomic.Int64) {
	var last counter
	for pace := time.Tick(20 * time.Millisecond); ctx.Err() == nil; <-pace {
		next := last
		next.Data.N++
		got, ok := k.sendCounter(ctx, http.MethodPut, next)
		if ok {
			increments.Add(1)
		} else if got, ok = k.sendCounter(ctx, http.MethodGet, next); !ok { // the increment may have taken effect
			continue
		}
		if got != last && (got.Data != next.Data || got.Metadata.Version <= last.Metadata.Version) {
			k.Errorf("the counter was %+v, and is now %+v", last, got)
			return
		}
		last = got
	}
}

// counter is a ConfigMap.
type counter struct {
	Metadata struct {
		Name    string `json:"name"`
		Version int64  `json:"resourceVersion,string,omitempty"`
	} `json:"metadata"`
	Data struct {
		N int64 `json:"n,string"`
	} `json:"data"`
}

func (k *kubernetes) sendCounter(ctx context.Context, method string, c counter) (got counter, ok bool) {
	c.Metadata.Name = "counter"
	body, _ := json.Marshal(c) // neither call can fail with these arguments
	req, _ := http.NewRequestWithContext(ctx, method, k.url+"/api/v1/namespaces/default/configmaps/counter",
		strings.NewReader(string(body)))
	resp, err := k.client.Do(req)
	if err != nil {
		return got, false
	}
	defer resp.Body.Close()
	err = json.NewDecoder(resp.Body).Decode(&got)
	return got, err == nil && resp.StatusCode == http.StatusOK
}

// Data of all kinds moves to Pontoon and back, in snapshots that are saved during a compaction.
func TestMigrateData(t *testing.T) {
	w := newWorkspace(t)
	first := w.newEtcd(3)
	first.start()
	from := first.side()
	w.etcdctl(from.store, "user", "add", "root:secret")
	w.etcdctl(from.store, "auth", "enable")

	for _, to := range []side{w.newPontoon().side(), w.newEtcd(3).side()} {
		source := w.connect(from.store)
		source.changeEverything()
		to.startFrom(source.snapshotDuringCompaction())
		target := w.connect(to.store)
		if got, want := target.revision(), source.revision(); got != want {
			t.Fatalf("the target is at revision %d, want %d", got, want)
		}
		if got, want := target.content(), source.content(); !slices.Equal(got, want) {
			t.Fatalf("the keys and leases of the target are\n%q\nwant\n%q", got, want)
		}
		from = to
	}
}

// etcdClient is a client whose errors fail the test.
type etcdClient struct {
	*workspace
	api *clientv3.Client
}

func (w *workspace) connect(s store) etcdClient {
	w.Helper()
	c, err := clientv3.New(clientv3.Config{Endpoints: s.addrs, TLS: w.certificate.Config, DialTimeout: time.Minute, Logger: zap.NewNop()})
	w.must(err)
	w.Cleanup(func() { c.Close() })
	return etcdClient{w, c}
}

func (c etcdClient) do(op clientv3.Op) clientv3.OpResponse {
	c.Helper()
	resp, err := c.api.Do(c.Context(), op)
	c.must(err)
	return resp
}

func (c etcdClient) revision() int64 { return c.do(clientv3.OpGet("a")).Get().Header.Revision }

// grant creates a lease with a TTL in seconds.
func (c etcdClient) grant(ttl int64) clientv3.LeaseID {
	c.Helper()
	lease, err := c.api.Grant(c.Context(), ttl)
	c.must(err)
	return lease.ID
}

// putMany creates n keys, each in its own revision.
func (c etcdClient) putMany(prefix string, n int, options ...clientv3.OpOption) {
	c.Helper()
	var puts errgroup.Group
	puts.SetLimit(100)
	for i := range n {
		puts.Go(func() error {
			_, err := c.api.Put(c.Context(), fmt.Sprint(prefix, i), fmt.Sprintf("%0256d", i), options...)
			return err
		})
	}
	c.must(puts.Wait())
}

func (c etcdClient) changeEverything() {
	c.Helper()
	ended, remains := c.grant(1_000), c.grant(2_000)
	c.grant(3_000) // without keys
	for i := range 3 {
		c.do(clientv3.OpPut(fmt.Sprint("large", i), strings.Repeat("x", 3<<19-200), clientv3.WithLease(remains)))
	}
	c.do(clientv3.OpTxn(nil, []clientv3.Op{clientv3.OpPut("\xff\x00", "\x00"), clientv3.OpDelete("large0")}, nil))
	for _, n := range []int{500, 1_100} {
		c.putMany("range/", n)
		c.do(clientv3.OpDelete("range/", clientv3.WithPrefix()))
	}
	c.putMany("leased/", 1_100, clientv3.WithLease(ended))
	_, err := c.api.Revoke(c.Context(), ended)
	c.must(err)
}

// snapshotDuringCompaction saves a snapshot while etcd is still deleting old changes, and compacts again during the
// download.
func (c etcdClient) snapshotDuringCompaction() (file string) {
	c.Helper()
	revision := c.revision()
	_, err := c.api.Compact(c.Context(), revision-1)
	c.must(err)
	download, err := c.api.SnapshotWithVersion(c.Context())
	c.must(err)
	defer download.Snapshot.Close()
	_, err = c.api.Compact(c.Context(), revision)
	c.must(err)
	data, err := io.ReadAll(download.Snapshot)
	c.must(err)
	return c.file("snapshot.db", string(data))
}

// content describes all keys and all leases.
func (c etcdClient) content() (all []string) {
	c.Helper()
	keys := c.do(clientv3.OpGet("", clientv3.WithFromKey())).Get()
	for _, e := range keys.Kvs {
		all = append(all, fmt.Sprint(e.Key, sha256.Sum256(e.Value), e.CreateRevision, e.ModRevision, e.Version, e.Lease))
	}
	leases, err := c.api.Leases(c.Context())
	c.must(err)
	for _, l := range leases.Leases {
		ttl, err := c.api.TimeToLive(c.Context(), l.ID)
		c.must(err)
		all = append(all, fmt.Sprint(l.ID, ttl.GrantedTTL))
	}
	slices.Sort(all)
	return all
}
