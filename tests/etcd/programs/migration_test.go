package programs

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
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

	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// These tests follow docs/move-from-etcd.md: from etcd to Pontoon, and from there to a new etcd cluster.

// side is the source or the target of a migration.
type side struct {
	store
	credentials []string              // flags of pontoon mirror, without --from or --to
	anonymous   bool                  // it has no users or tokens
	startFrom   func(snapshot string) // starts all members
	restart     func(i int)           // kills a member and starts it again
}

func (e *etcdCluster) side() side {
	return side{
		store: e.store(), credentials: []string{"-cert=" + e.pair}, anonymous: true,
		startFrom: func(snapshot string) { e.restore(snapshot); e.start() },
		restart:   func(i int) { e.killMember(i); e.startMember(i) },
	}
}

func (c *cluster) side() side {
	return side{
		store: c.store("root"), credentials: []string{"-secret-file=" + c.secret},
		startFrom: func(snapshot string) { c.start("--initial-data", snapshot) },
		restart:   func(i int) { c.members[i].Kill(); c.startMember(i) },
	}
}

// mirror is a pontoon mirror process.
type mirror struct {
	*workspace
	cmd *exec.Cmd
}

func (w *workspace) startMirror(from, to side) mirror {
	w.Helper()
	args := []string{"mirror"}
	if to.anonymous && !from.anonymous {
		args = append(args, "--allow-anonymous")
	}
	for flag, s := range map[string]side{"--from": from, "--to": to} {
		for _, rest := range append([]string{"=" + s.endpoints(), "-ca=" + s.ca}, s.credentials...) {
			args = append(args, flag+rest)
		}
	}
	return mirror{w, w.spawn(exec.Command(pontoontest.Binary(w), args...))}
}

// waitForOutput waits until the mirror has printed a text. The test fails if it prints an error instead.
func (m mirror) waitForOutput(text string) {
	m.Helper()
	m.waitFor("pontoon mirror to print "+text, func() bool {
		out, err := os.ReadFile(m.cmd.Stdout.(*os.File).Name())
		m.must(err)
		found := strings.Contains(string(out), text)
		if !found && strings.Contains(string(out), "pontoon: ") {
			m.Fatalf("pontoon mirror did not print %q:\n%s", text, out)
		}
		return found
	})
}

// finish presses Ctrl-C, and waits until the mirror has succeeded.
func (m mirror) finish() {
	m.Helper()
	m.must(m.cmd.Process.Signal(os.Interrupt))
	m.waitForOutput("both clusters have the same")
	m.must(m.cmd.Wait())
}

// beginMigration starts the mirror and the target, and waits until changes are being copied.
func (w *workspace) beginMigration(from, to side) mirror {
	w.Helper()
	if !from.anonymous { // etcd will require authentication too, so it needs the user of the client certificate
		w.etcdctl(from.store, "user", "add", "root", "--no-password")
		w.etcdctl(from.store, "user", "grant-role", "root", "root")
	}
	m := w.startMirror(from, to)
	to.startFrom(w.saveSnapshot(from.store))
	m.waitForOutput("behind the source")
	return m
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
		m := w.beginMigration(from, to)
		works(8)
		stopped := time.Now()
		end(server, syscall.SIGKILL)
		m.finish()
		finished := time.Since(stopped)
		server, from = k.serve(to.store), to
		t.Logf("writes paused for %v, of which the mirror took %v", time.Since(stopped), finished)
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

// Data of all kinds moves to Pontoon and back, while the mirror and members of both clusters are killed.
func TestMigrateData(t *testing.T) {
	w := newWorkspace(t)
	first := w.newEtcd(3)
	first.start()
	from := first.side()
	w.etcdctl(from.store, "user", "add", "root:secret")
	w.etcdctl(from.store, "auth", "enable")
	from.credentials = append(from.credentials, "-user=root:wrong")
	pontoon := w.newPontoon().side()
	w.startMirror(from, pontoon).waitForOutput("use credentials")
	from.credentials = append(from.credentials, "-user=root:secret")

	for _, to := range []side{pontoon, w.newEtcd(3).side()} {
		source := w.connect(from.store)
		source.changeEverything()
		m := w.startMirror(from, to)
		to.startFrom(source.snapshotDuringCompaction())
		target := w.connect(to.store)
		start := target.revision()
		source.changeEverything()

		end(m.cmd, syscall.SIGKILL)
		source.putMany("backlog/", 5_000)
		m = w.startMirror(from, to)
		m.waitForOutput("the target has the same")
		began, behind := time.Now(), source.revision()-target.revision()
		w.waitFor("the target to catch up", func() bool { return target.revision() == source.revision() })
		t.Logf("caught up at %.0f revisions/s", float64(behind)/time.Since(began).Seconds())

		for i := range 3 {
			source.putMany("faults/", 500)
			to.restart(i)
			from.restart(i)
		}
		source.outliveShortLease()
		m.finish()
		// The mirror compacts etcd if a restart has left a request unanswered.
		first := <-target.api.Watch(t.Context(), "", clientv3.WithFromKey(), clientv3.WithRev(start+1))
		start = max(start, first.CompactRevision)
		if want, got := source.content(start), target.content(start); !slices.Equal(got, want) {
			t.Fatalf("the %d keys, changes and leases of the target differ from the %d of the source", len(got), len(want))
		}
		from = to
	}
}

// If the mirror is started too late, a lease ends in the target. Both clusters can still have the same revision.
func TestMigrateTooLate(t *testing.T) {
	w := newWorkspace(t)
	first, to := w.newEtcd(1), w.newPontoon().side()
	first.start()
	source := w.connect(first.store())
	source.do(clientv3.OpPut("lock", "", clientv3.WithLease(source.keepLease(t.Context(), 4))))
	to.startFrom(w.saveSnapshot(first.store()))
	source.do(clientv3.OpPut("other", ""))
	target := w.connect(to.store)
	w.waitFor("the lease to end", func() bool { return target.revision() == source.revision() })
	w.startMirror(first.side(), to).waitForOutput(`key "lock" exists only in the source`)
}

// etcdClient is a client whose errors fail the test.
type etcdClient struct {
	*workspace
	api *clientv3.Client
}

func (w *workspace) connect(s store) etcdClient {
	w.Helper()
	c, err := clientv3.New(clientv3.Config{Endpoints: s.addrs, TLS: w.tls, DialTimeout: time.Minute, Logger: zap.NewNop()})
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

// keepLease creates a lease, and renews it until ctx ends.
func (c etcdClient) keepLease(ctx context.Context, ttl int64) clientv3.LeaseID {
	c.Helper()
	lease, err := c.api.Grant(ctx, ttl)
	c.must(err)
	_, err = c.api.KeepAlive(ctx, lease.ID)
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
	ended, remains := c.keepLease(c.Context(), 1_000), c.keepLease(c.Context(), 2_000)
	c.keepLease(c.Context(), 3_000) // without keys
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

// outliveShortLease lets a key expire while another one with a shorter TTL is renewed, but only in this cluster.
func (c etcdClient) outliveShortLease() {
	c.Helper()
	short := c.keepLease(c.Context(), 3)
	long, err := c.api.Grant(c.Context(), 5)
	c.must(err)
	c.do(clientv3.OpPut("renewed", "", clientv3.WithLease(short)))
	c.do(clientv3.OpPut("expires", "", clientv3.WithLease(long.ID)))
	c.waitFor("a key to expire", func() bool { return c.do(clientv3.OpGet("expires")).Get().Count == 0 })
	_, err = c.api.Revoke(c.Context(), short)
	c.must(err)
}

// content describes all keys, all leases, and all changes after a revision.
func (c etcdClient) content(after int64) (all []string) {
	c.Helper()
	keys := c.do(clientv3.OpGet("", clientv3.WithFromKey())).Get()
	for _, e := range keys.Kvs {
		all = append(all, fmt.Sprint(e.Key, sha256.Sum256(e.Value), e.CreateRevision, e.ModRevision, e.Version, e.Lease))
	}
	changes := c.api.Watch(c.Context(), "", clientv3.WithFromKey(), clientv3.WithRev(after+1))
	for after < keys.Header.Revision {
		resp := <-changes
		c.must(resp.Err())
		for _, e := range resp.Events {
			after = e.Kv.ModRevision
			all = append(all, fmt.Sprint(after, e.Type, e.Kv.Key, sha256.Sum256(e.Kv.Value)))
		}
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
