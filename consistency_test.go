package main

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/config"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/identity"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/metrics"
	"pontoon/internal/base/secret"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
	"pontoon/internal/data/watch"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/access"
	"pontoon/internal/frontend/httpapi"
	"pontoon/internal/replication/consensus"
	"pontoon/internal/replication/consistency"
	"pontoon/internal/replication/proposal"
	"pontoon/internal/replication/storage"
)

// newFaultyCluster starts n members. From the time that the ID of one is stored in faulty, that member applies
// commands as modified by change.
func newFaultyCluster(
	t *testing.T, n int, change func(*kv.Command), cfg func(*config.Config),
) (c *testCluster, faulty *atomic.Uint64) {
	t.Helper()
	faulty = new(atomic.Uint64)
	c = makeCluster(t, cfg)
	c.differ = true
	c.tamper = func(id uint64, e *raftpb.Entry) *raftpb.Entry {
		var b kv.Batch
		if id != faulty.Load() || e.GetType() != raftpb.EntryNormal || kv.DecodeBatch(e.GetData(), &b) != nil {
			return e
		}
		var commands [][]byte
		for i := range b.Commands {
			change(&b.Commands[i])
			commands = append(commands, kv.AppendCommand(nil, &b.Commands[i]))
		}
		out := proto.Clone(e).(*raftpb.Entry)
		out.Data = kv.AppendBatch(nil, b.Member, b.Incarnation, b.Seq, commands...)
		return out
	}
	c.startAll(n)
	return c, faulty
}

// The faults are modifications of the commands that a member applies.
var (
	wrongValue = func(c *kv.Command) {
		if c.Op == kv.OpPut && c.Key == "wrong" {
			c.Value = []byte("wronged")
		}
	}
	// The data is correct, but the response is not.
	wrongAnswer = func(c *kv.Command) {
		if c.Op == kv.OpDelete && c.Key == "wrong" {
			c.If.Kind = kv.CheckExists
		}
	}
)

// flip flips a bit of a value in memory. The value may be read at the same time.
//
//go:norace
func (n *testNode) flip(key string) {
	n.c.t.Helper()
	n.store.data.Lock()
	defer n.store.data.Unlock()
	e, ok := n.store.data.State.Get(key)
	if !ok {
		n.c.t.Fatalf("no key %q", key)
	}
	e.Value[0] ^= 4
}

// waitForCheckpoint waits until the members have compared all of their data.
func (c *testCluster) waitForCheckpoint() {
	c.t.Helper()
	c.wait("the last checkpoint", func() bool {
		for _, n := range c.nodes {
			if r := n.store.state.Status.Load().Consistency; !r.Newest.Comparable || r.Wanted {
				return false
			}
		}
		return true
	})
}

func (n *testNode) waitForStatus(want consistency.Status) {
	n.c.t.Helper()
	n.c.wait(fmt.Sprintf("member %d: %v", n.id, want), func() bool { return n.store.state.Consistency() == want })
}

// checkRejects checks that all requests to the member fail with this error.
func (n *testNode) checkRejects(want error) {
	n.c.t.Helper()
	refused := func(what string, call func(context.Context) error) {
		n.c.t.Helper()
		// A suspect member waits for a majority until the deadline.
		ctx, cancel := context.WithTimeout(n.c.ctx(), 5*testTick)
		defer cancel()
		if err := call(ctx); !errors.Is(err, want) {
			n.c.t.Errorf("member %d, %s: %v", n.id, what, err)
		}
	}
	for _, o := range []frontend.ReadOptions{{}, {Stale: true}, {MinRevision: 1}, {Stale: true, Revision: 1}} {
		refused(fmt.Sprintf("get with %+v", o), func(ctx context.Context) error {
			_, _, err := n.store.Get(ctx, "good", o)
			return err
		})
	}
	refused("list", func(ctx context.Context) error {
		return n.store.Read(ctx, frontend.ReadOptions{Stale: true}, true, func(*kv.View) error { return nil })
	})
	refused("history", func(ctx context.Context) error {
		_, err := n.store.History(ctx, frontend.ReadOptions{Stale: true})
		return err
	})
	refused("lease", func(ctx context.Context) error {
		_, _, err := n.store.Leases(ctx, 1, 1, frontend.ReadOptions{Stale: true})
		return err
	})
	refused("put", func(ctx context.Context) error { _, err := n.store.put(ctx, "refused", nil); return err })
	refused("watch", func(context.Context) error {
		_, _, _, err := n.store.Subscribe(watch.Filter{Spans: []kv.Span{kv.Prefix("")}}, true)
		return err
	})
}

// If the data of one member differs, whether it is the leader or not, this is detected, and only that member stops
// serving clients.
func TestDivergedMemberStopsServing(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]struct {
		change func(*kv.Command)
		inject func(n *testNode, others []*testNode)
	}{
		"value in memory": {func(*kv.Command) {}, func(n *testNode, _ []*testNode) { n.flip("good") }},
		"value in memory that is overwritten": {func(*kv.Command) {}, func(n *testNode, others []*testNode) {
			n.flip("good")
			others[0].mustPut("good", "1")
		}},
		"value applied": {wrongValue, func(_ *testNode, others []*testNode) { others[0].mustPut("wrong", "right") }},
		"answer": {wrongAnswer, func(_ *testNode, others []*testNode) {
			if _, err := others[0].store.delete(others[0].c.ctx(), "wrong"); err != nil {
				others[0].c.t.Error(err)
			}
		}},
	} {
		for _, leads := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s, leader %v", name, leads), func(t *testing.T) {
				virtual(t, func(t *testing.T) {
					c, faulty := newFaultyCluster(t, 3, fault.change, nil)
					bad := c.follower()
					if leads {
						bad = c.leader()
					}
					bad.mustPut("good", "1")
					var others []*testNode
					for _, id := range slices.Sorted(maps.Keys(c.nodes)) {
						if n := c.nodes[id]; n != bad {
							others = append(others, n)
							n.mustGet("good", "1")
						}
					}
					w, _, _, err := bad.store.Subscribe(watch.Filter{Spans: []kv.Span{kv.Prefix("")}}, false)
					must(t, err)
					defer w.Close()
					c.waitForCheckpoint()
					faulty.Store(bad.id)
					fault.inject(bad, others)
					bad.waitForStatus(consistency.Diverged)
					bad.checkRejects(errs.Diverged)
					c.wait("the watch to be closed", func() bool { _, st := w.Take(make([]watch.Message, 8)); return st.Dropped })
					c.wait("another leader", func() bool { l := others[0].store.Leader(); return l != 0 && l != bad.id })
					for _, n := range others {
						n.mustPut("after", "2")
						n.mustGet("good", "1")
						n.mustGet("after", "2")
						if st := n.store.state.Consistency(); st != consistency.Consistent {
							t.Errorf("member %d %v", n.id, st)
						}
					}

					// It still votes and stores the log, so one of the others can stop.
					gone := others[0]
					c.stop(gone.id)
					others[1].mustPut("after", "3")
					others[1].mustGet("after", "3")
					c.start(gone.id)

					// After a restart, it rebuilds its data.
					faulty.Store(0)
					c.stop(bad.id)
					n := c.start(bad.id)
					n.mustGet("good", "1")
					n.mustGet("after", "3")
					c.check()
				})
			})
		}
	}
}

// With the default tick, a difference is detected within two seconds. The next start does not use a snapshot that
// was written in between.
func TestDivergenceIsReportedInTime(t *testing.T) {
	virtual(t, func(t *testing.T) {
		defaultTick := func(cfg *config.Config) { cfg.TickInterval = config.Default().TickInterval }
		c, faulty := newFaultyCluster(t, 3, wrongValue, defaultTick)
		l, bad := c.leader(), c.follower()
		l.mustPut("good", "1")
		bad.mustGet("good", "1")
		c.waitForCheckpoint()
		faulty.Store(bad.id)
		begin := time.Now()
		l.mustPut("wrong", "right")
		<-bad.store.state.Applied.Wait(l.store.state.Applied.At())
		bad.node.requestSnapshot()
		c.wait("a snapshot with wrong data", func() bool { return bad.node.status.Load().SnapshotIndex > 1 })
		snapshot := bad.node.status.Load().SnapshotIndex
		bad.waitForStatus(consistency.Diverged)
		took := time.Since(begin)
		t.Logf("detected after %v", took)
		if took > 2*time.Second {
			t.Errorf("detected after %v", took)
		}
		bad.onLoop(func() {
			if s, err := bad.node.rules.MemLog().Snapshot(); err == nil {
				t.Errorf("the member would send the snapshot of entry %d", s.GetMetadata().GetIndex())
			}
		})
		l.mustPut("more", "1")
		<-bad.store.state.Applied.Wait(l.store.state.Applied.At())
		faulty.Store(0)
		c.stop(bad.id)
		if got := bad.node.status.Load().SnapshotIndex; got != snapshot {
			t.Errorf("wrote another snapshot, of entry %d", got)
		}
		n := c.start(bad.id)
		if got := n.node.status.Load().SnapshotIndex; got != 1 {
			t.Errorf("started from the snapshot of entry %d", got)
		}
		if _, err := os.Stat(n.disk.SnapshotPath(snapshot)); !errors.Is(err, os.ErrNotExist) {
			t.Errorf("the snapshot with wrong data was not deleted: %v", err)
		}
		n.mustGet("wrong", "right")
		c.check()
	})
}

// Two voters cannot determine which one is wrong. So neither responds to clients until the third voter is back.
func TestMajorityResolvesDifference(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, faulty := newFaultyCluster(t, 3, wrongValue, nil)
		l := c.leader()
		l.mustPut("good", "1")
		var bad, third *testNode
		for _, n := range c.nodes {
			switch {
			case n == l:
			case bad == nil:
				bad = n
			default:
				third = n
			}
		}
		c.stop(third.id)
		c.waitForCheckpoint()
		faulty.Store(bad.id)
		l.mustPut("wrong", "right")
		l.waitForStatus(consistency.Suspect)
		bad.waitForStatus(consistency.Suspect)
		l.checkRejects(errs.StateSuspect)
		bad.checkRejects(errs.StateSuspect)
		c.start(third.id)
		bad.waitForStatus(consistency.Diverged)
		l.waitForStatus(consistency.Consistent)
		c.nodes[third.id].mustGet("wrong", "right")
		l.mustPut("good", "2")
		l.mustGet("good", "2")
		c.stop(bad.id)
	})
}

// If the third voter does not come back, the operator can remove the wrong one. Until then, no lease expires, and
// clients get no response to writes that were pending when the difference was detected.
func TestRemovalResolvesDifference(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, faulty := newFaultyCluster(t, 2, wrongValue, nil)
		l, bad := c.leader(), c.follower()
		if _, err := l.store.Propose(c.ctx(), &kv.Command{Op: kv.OpGrant, TTL: time.Hour}); err != nil {
			t.Fatal(err)
		}
		faulty.Store(bad.id)
		l.mustPut("wrong", "right")
		l.waitForStatus(consistency.Suspect)
		bad.waitForStatus(consistency.Suspect)
		late := proposal.New(&kv.Command{Op: kv.OpPut, Key: "late"})
		l.store.proposeC <- late // Propose would wait for the result of the comparison
		clock := func() (clock, revision int64) {
			l.store.data.RLock()
			defer l.store.data.RUnlock()
			return l.store.data.State.Clock(), l.store.data.State.Revision()
		}
		c.wait("the write", func() bool { _, r := clock(); return r == 2 })
		c.wait("the clock to stop", func() bool { // after the ticks that were proposed before
			before, _ := clock()
			tick := l.tick()
			c.wait("some ticks", func() bool { return l.tick() > tick+20 })
			now, _ := clock()
			return now == before
		})
		if len(late.Done()) != 0 {
			t.Error("a client got a response before the difference was resolved")
		}
		must(t, l.store.RemoveMember(c.ctx(), bad.id, false))
		l.waitForStatus(consistency.Consistent)
		l.mustGet("wrong", "right")
		<-late.Done()
		if r, err := late.Outcome(); err != nil || r.Revision != 3 {
			t.Errorf("the write: %+v, %v", r, err)
		}
	})
}

// A snapshot from the leader repairs a diverged member.
func TestSnapshotRepairsDivergedMember(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, faulty := newFaultyCluster(t, 3, wrongValue, small)
		l, bad := c.leader(), c.follower()
		faulty.Store(bad.id)
		l.mustPut("wrong", "right")
		bad.waitForStatus(consistency.Diverged)
		faulty.Store(0)
		c.wait("a healthy leader", func() bool { l = c.leader(); return l != bad })
		c.isolate(bad.id, true)
		for i := range 200 {
			l.mustPut(fmt.Sprint("k", i%10), strings.Repeat("x", 200))
		}
		c.isolate(bad.id, false)
		bad.waitForStatus(consistency.Consistent)
		bad.mustGet("wrong", "right")
		bad.mustPut("wrong", "written by it")
		c.check()
	})
}

// Before a snapshot is written, its data is checked. If it is damaged, the member stops serving, but the process
// continues.
func TestNoSnapshotOfDamagedData(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, _ := newFaultyCluster(t, 1, wrongValue, nil)
		n := c.leader()
		n.mustPut("good", "1")
		n.node.requestSnapshot()
		c.wait("a snapshot", func() bool { return n.node.status.Load().SnapshotIndex > 1 })
		good := n.node.status.Load().SnapshotIndex
		n.flip("good")
		n.store.data.Lock()
		state := n.store.data.State.Clone()
		n.store.data.Unlock()
		header := storage.SnapshotHeader{Index: 99, Term: 1, Members: n.node.Table()}
		if _, err := n.disk.WriteSnapshot(header, state); !errors.Is(err, kv.ErrBroken) {
			t.Fatalf("got %v", err)
		}
		n.node.requestSnapshot()
		n.waitForStatus(consistency.Diverged)
		if got := n.node.status.Load().SnapshotIndex; got != good {
			t.Errorf("the member wrote a snapshot of entry %d", got)
		}
		synctest.Wait() // the previous snapshot is deleted in the background
		if names, _ := filepath.Glob(filepath.Join(n.disk.SnapshotDir(), "*")); len(names) != 1 {
			t.Errorf("files: %v", names)
		}
		c.stop(1)
		n = c.start(1)
		n.mustGet("good", "1")
		if got := n.node.status.Load().SnapshotIndex; got != good {
			t.Errorf("the member started from the snapshot of entry %d, want %d", got, good)
		}
	})
}

// Without new writes, the members stop comparing their data.
func TestIdleClusterWritesNoCheckpoints(t *testing.T) {
	withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
		l := c.leader()
		l.mustPut("a", "1")
		c.waitForCheckpoint()
		c.quiet()
		at, tick := l.node.status.Load().Last, l.tick()
		c.wait("some more ticks", func() bool { return l.tick() > tick+4*consistency.CheckpointTicks })
		if got := l.node.status.Load().Last; got != at {
			t.Errorf("the log grew from entry %d to %d", at, got)
		}
	})
}

// The HTTP API, the health checks and the metrics report that a member has diverged.
func TestDivergedMemberOverHTTP(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c, _ := newFaultyCluster(t, 3, wrongValue, nil)
		n := c.follower()
		n.mustPut("good", "1")
		ask := n.httpAPI()
		for _, path := range []string{"/livez", "/readyz"} {
			if status, body := ask(http.MethodGet, path, "x"); status != http.StatusOK {
				t.Errorf("%s of a healthy member: %d %s", path, status, body)
			}
		}
		if _, body := ask(http.MethodGet, "/metrics", "x"); !strings.Contains(body, "\npontoon_diverged 0\n") {
			t.Error("pontoon_diverged is not 0")
		}
		n.flip("good")
		n.waitForStatus(consistency.Diverged)
		for _, call := range [][2]string{
			{"GET", "/good"}, {"PUT", "/good"},
			{"GET", "/v1/kv/good?consistency=stale"}, {"PUT", "/v1/kv/good"}, {"DELETE", "/v1/kv/good"},
			{"GET", "/v1/kv?prefix=g"}, {"GET", "/v1/watch?prefix=g"}, {"GET", "/v1/kv/good?history=3"},
		} {
			status, body := ask(call[0], call[1], "x")
			stopping := strings.Contains(body, `"code":"stopping"`) && strings.Contains(body, `"outcome":"not_applied"`)
			if status != http.StatusServiceUnavailable || !stopping {
				t.Errorf("%s %s: %d %s", call[0], call[1], status, body)
			}
		}
		for _, path := range []string{"/livez?verbose", "/readyz?verbose"} {
			status, body := ask(http.MethodGet, path, "x")
			if status != http.StatusServiceUnavailable || !strings.Contains(body, errs.Diverged.Error()) {
				t.Errorf("%s: %d %s", path, status, body)
			}
		}
		if _, body := ask(http.MethodGet, "/metrics", "x"); !strings.Contains(body, "\npontoon_diverged 1\n") {
			t.Error("pontoon_diverged is not 1")
		}
		if status, _ := ask(http.MethodGet, "/v1/members", "x"); status != http.StatusOK {
			t.Errorf("members: %d", status)
		}
		status, body := ask(http.MethodGet, "/v1/status", "x")
		if status != http.StatusOK || !strings.Contains(body, `"diverged":true`) {
			t.Errorf("status: %d %s", status, body)
		}
	})
}

// All kinds of reads wait for raft, unless they may be stale.
func TestReadsWaitForRaft(t *testing.T) {
	virtual(t, func(t *testing.T) {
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
	})
}

// A renewal is sent to the leader like a read, and takes effect with the next tick. Unlike a read, its outcome is
// unknown if there is no response.
func TestRenewalInMemory(t *testing.T) {
	withCluster(t, 1, nil, func(t *testing.T, c *testCluster) {
		n := c.leader()
		if _, err := n.store.Propose(c.ctx(), &kv.Command{Op: kv.OpGrant, Lease: 1, TTL: 10 * time.Minute}); err != nil {
			t.Fatal(err)
		}
		data := func() *kv.State { return n.store.data.Clone() }
		deadline := func() int64 { l, _ := data().Lease(1); return l.Deadline }
		c.wait("the lease to start", func() bool { return deadline() != 0 })
		renew := &kv.Command{Op: kv.OpKeepAlive, Lease: 1}
		if _, err := n.store.Propose(c.ctx(), renew); err != nil { // the first renewal has a log entry
			t.Fatal(err)
		}
		c.wait("the lease to start again", func() bool { return deadline() != 0 })
		before := deadline()
		if _, err := n.store.Propose(c.ctx(), renew); err != nil {
			t.Fatal(err)
		}
		pending := data().Clock() + n.store.data.MaxClockAhead.Milliseconds() // the latest tick that may have been proposed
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
	})
}

// Renewals wait together, both for the log and for the leader, and each gets its own result.
func TestRenewalsInOneCall(t *testing.T) {
	const leases = 50
	withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
		n := c.follower()
		for id := int64(1); id <= leases; id++ {
			_, err := n.store.Propose(c.ctx(), &kv.Command{Op: kv.OpGrant, Lease: id, TTL: time.Minute})
			must(t, err)
		}
		c.wait("the leases to start", func() bool {
			l, _ := n.store.data.Clone().Lease(leases)
			return l.Deadline != 0
		})

		// The first renewal of each lease needs the log, and so does the renewal of a lease that does not exist.
		for _, inLog := range []int{leases + 1, 1} {
			var renewals []*frontend.Renewal
			for id := int64(1); id <= leases+1; id++ {
				renewals = append(renewals, &frontend.Renewal{Command: &kv.Command{Op: kv.OpKeepAlive, Lease: id}})
			}
			before := n.store.state.Applied.At()
			proposed := counterValue(t, n.node.metrics.Proposals)
			n.store.Renew(c.ctx(), renewals)

			for i, r := range renewals[:leases] {
				if r.Err != nil || r.Result.Lease == nil || r.Result.Lease.ID != int64(i+1) {
					t.Fatalf("lease %d: %+v", i+1, r)
				}
			}
			if missing := renewals[leases]; missing.Err != nil || missing.Result.Refused != kv.RefusedNoLease {
				t.Errorf("a lease that does not exist: %+v", missing)
			}
			if got := counterValue(t, n.node.metrics.Proposals) - proposed; got != inLog {
				t.Errorf("%d renewals were proposed, want %d", got, inLog)
			}
			if entries := n.store.state.Applied.At() - before; entries >= leases {
				t.Errorf("%d renewals took %d log entries", leases, entries)
			}
		}
	})
}

// Each lease of a batch is extended. Renew also waits for a renewal that turns out to need the log only after the
// leader has responded.
func TestBatchExtendsEachLease(t *testing.T) {
	withCluster(t, 1, nil, func(t *testing.T, c *testCluster) {
		n := c.leader()
		deadline := func(id int64) int64 {
			l, _ := n.store.data.Clone().Lease(id)
			return l.Deadline
		}
		var renewals []*frontend.Renewal
		before := map[int64]int64{}
		for id := int64(1); id <= 4; id++ {
			for _, op := range []kv.Op{kv.OpGrant, kv.OpKeepAlive} { // the first renewal needs the log
				_, err := n.store.Propose(c.ctx(), &kv.Command{Op: op, Lease: id, TTL: 10 * time.Minute})
				must(t, err)
				c.wait("the lease to start", func() bool { return deadline(id) != 0 })
			}
			before[id] = deadline(id)
			renewals = append(renewals, &frontend.Renewal{Command: &kv.Command{Op: kv.OpKeepAlive, Lease: id}})
		}

		resume := n.hang()
		var renewing sync.WaitGroup
		renewing.Go(func() { n.store.Renew(c.ctx(), renewals) })
		synctest.Wait()
		late := renewals[3]
		late.Command.TTL = time.Hour // it now differs from the lease's TTL, as if another client had changed that
		resume()
		renewing.Wait()
		if late.Err != nil || late.Result.Lease == nil || late.Result.Lease.TTL != time.Hour {
			t.Errorf("the renewal that needed the log: %+v", late)
		}
		for id, old := range before {
			c.wait(fmt.Sprint("a later deadline for lease ", id), func() bool { return deadline(id) > old })
		}
	})
}

func counterValue(t *testing.T, counter prometheus.Counter) int {
	registry := prometheus.NewRegistry()
	registry.MustRegister(counter)
	families, err := registry.Gather()
	must(t, err)
	return int(families[0].GetMetric()[0].GetCounter().GetValue())
}

// While members disagree about the data, watches receive no changes. They continue when it is confirmed.
func TestWatchesWaitForAgreement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := idleStore()
		go s.Dispatch(t.Context())
		w, _, _, err := s.Subscribe(watch.Filter{Spans: []kv.Span{kv.SingleKey("k")}}, false)
		must(t, err)
		s.data.State.Apply(1, &kv.Batch{Commands: []kv.Command{put("k", "v")}}, nil)
		for _, status := range []consistency.Status{consistency.Suspect, consistency.Consistent} {
			s.pretendConsistency(status)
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
	virtual(t, func(t *testing.T) {
		n := newCluster(t, 1, nil).leader()
		// A page has this number of leases if each has the maximum number of keys.
		const full = replica.MaxListedKeys/replica.MaxLeaseKeys + 1
		for id := int64(1); id <= full+1; id++ {
			txn := &kv.Txn{}
			for i := range replica.MaxLeaseKeys {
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
			l := page[0]
			if l.ID != row.from || len(l.Keys) != replica.MaxLeaseKeys || l.Remaining.Round(time.Hour) != time.Hour {
				t.Errorf("%+v: the first lease is %d, with %d keys and %v left", row, l.ID, len(l.Keys), l.Remaining)
			}
		}
	})
}

// httpAPI returns a function that sends a request to the member's HTTP API.
func (n *testNode) httpAPI() func(method, path, body string) (status int, response string) {
	reg := prometheus.NewRegistry()
	metrics.Register(reg, n.store.Gauges)
	who := &access.Access{Tokens: n.store, Log: n.c.logger}
	limits := frontend.Limits{
		MaxKeyBytes: 64, MaxValueBytes: 64, MaxInFlight: 16, DefaultTimeout: time.Minute, MaxTimeout: time.Minute,
		MaxConns: 16, MaxExports: 4, MaxTxnBytes: config.MaxTxnBytes, Memory: access.NewMemory(16 << 20),
	}
	api := httpapi.New(n.store, n.store.routes(), limits, who, httpapi.NewMetrics(reg, who), reg, n.c.logger)
	return func(method, path, body string) (int, string) {
		w, r := httptest.NewRecorder(), httptest.NewRequest(method, path, strings.NewReader(body))
		r.Header.Set("Accept", "application/json")
		api.ServeHTTP(w, r)
		return w.Code, w.Body.String()
	}
}

// Whatever one member has acknowledged, the next request sees on another one. Members are changed by any member, too.
func TestFourRequests(t *testing.T) {
	withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
		c.level()
		for i, step := range []struct {
			method, path, body string
			status             int
			contains           string
		}{
			{"GET", "/key", "", 404, "key_not_found"},
			{"PUT", "/key", "hello", 204, ""},
			{"GET", "/key", "", 200, "hello"},
			{"PUT", "/key", strings.Repeat("x", 65), 413, "too_large"},
			{"GET", "/" + strings.Repeat("k", 65), "", 414, "key_too_long"},
			{"POST", "/4", "localhost", 400, "peer URL"},
			{"POST", "/4", "http://127.0.0.1:1", 204, ""},
			{"GET", "/key", "", 200, "hello"},
			{"DELETE", "/key", "", 400, "not a member ID"},
			{"POST", "/5", "http://127.0.0.1:1", 409, "member_exists"},
			{"DELETE", "/4", "", 204, ""},
			{"POST", "/4", "http://127.0.0.1:2", 409, "member_exists"}, // the ID of a removed member is never reused
			{"POST", "/5", "http://127.0.0.1:1", 204, ""},              // but its URL is
		} {
			status, response := c.nodes[uint64(1+i%3)].httpAPI()(step.method, step.path, step.body)
			if status != step.status || !strings.Contains(response, step.contains) {
				t.Errorf("%s %s: %d %s, want %d and %q", step.method, step.path, status, response, step.status, step.contains)
			}
		}
	})
}

// drainedPort calls its function for each Shutdown.
type drainedPort struct {
	portServer
	shutdown func()
}

func (p drainedPort) Shutdown(context.Context) error { p.shutdown(); return nil }

// A stopping member waits longer for its writes only if a majority of the voters can commit them.
func TestDrainNeedsMajority(t *testing.T) {
	members := []membership.Member{{ID: 1}, {ID: 2}, {ID: 3}, {ID: 4}, {ID: 5, Learner: true}, {ID: 6, Learner: true}}
	for _, x := range []struct{ writes, alive, rounds int }{{0, 4, 1}, {1, 3, 4}, {1, 2, 1}} {
		n := &raftNode{proposals: proposal.NewQueue(1, 1, 1<<20, func() {})}
		n.status.Store(consensus.RaftStatus{Members: &membership.Table{Members: members}, AliveVoters: x.alive})
		for range x.writes {
			n.proposals.Add(proposal.New(new(put("k", "v"))), 0)
			n.proposals.Next()
		}
		rounds := 0
		(&server{node: n, ports: []port{{drainedPort{shutdown: func() { rounds++ }}, nil, true}}}).drainClients()
		if rounds != x.rounds {
			t.Errorf("%+v: waited %d times", x, rounds)
		}
	}
}

// The server passes the limits to its components, and runs their periodic tasks.
func TestServerConnectsItsParts(t *testing.T) {
	virtual(t, func(t *testing.T) {
		cfg, err := config.Parse([]string{"--data-dir", t.TempDir(), "--port=0", "--listen-peer=127.0.0.1:0",
			"--listen-etcd=127.0.0.1:0", "--disk-reserve=130MiB", "--max-data-bytes=40MiB"}, nil)
		must(t, err)
		cfg.ApplyMemoryLimit(64 << 30)
		s := newServer(cfg, zap.NewNop())
		ctx, stop := context.WithCancel(t.Context())
		must(t, s.start(ctx))
		q := s.store.quota
		if got := []int64{s.disk.Reserve, s.disk.MaxState, q.Memory.MaxHeap(), q.MaxData()}; q.DiskFree() == 0 ||
			!slices.Equal(got, []int64{130 << 20, 48 << 30, 48 << 30, 40 << 20}) {
			t.Errorf("the limits are %d, and %d bytes are free", got, q.DiskFree())
		}
		var drained []bool
		for _, p := range s.ports {
			drained = append(drained, p.clients)
		}
		s.dropPorts(t)
		if !slices.Equal(drained, []bool{false, true, true}) {
			t.Errorf("requests are completed at the ports for peers, HTTP and etcd's API: %v", drained)
		}
		ended := make(chan error)
		go func() { ended <- s.run(ctx) }()
		defer func() { stop(); must(t, <-ended) }()

		q.SetDisk(0) // until the next check
		time.Sleep(3 * time.Second)
		level := s.node.Table().Members[0].Level
		limited := s.store.data.History().Limits().Total == 50<<20
		if q.DiskLow() || level != 1 || !limited {
			t.Fatalf("disk low: %v; level %d; data and history are limited to 50 MiB: %v", q.DiskLow(), level, limited)
		}
		_, err = s.store.put(ctx, "k", []byte("v"))
		must(t, err)
		w, _, _, err := s.store.Subscribe(watch.Filter{Spans: []kv.Span{kv.SingleKey("k")}}, false)
		must(t, err)
		defer w.Close()
		synctest.Wait()
		(&testNode{c: &testCluster{t: t}, store: s.store}).flip("k")
		if time.Sleep(2 * time.Second); !w.IsDropped() {
			t.Error("a watch continues although the data in memory is damaged")
		}
		s.drain()
		stopping := func(c frontend.Check) bool { return errors.Is(c.Err, errs.Stopping) }
		_, err = s.store.state.Watches.Add(watch.Filter{}, 9)
		if err == nil || !slices.ContainsFunc(s.store.Checks(ctx), stopping) {
			t.Errorf("a member that stops is still ready, or accepts watches: %v", err)
		}
	})
}

// While a cluster migrates to TLS, requests need no token, but host names and client certificates are still checked.
func TestAccessDuringMigration(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	must(t, os.WriteFile(file, []byte(secret.New()), 0o600))
	cfg, err := config.Parse([]string{"--secret-file", file, "--insecure", "--data-dir", t.TempDir()}, nil)
	must(t, err)
	s := newServer(cfg, zap.NewNop())
	s.clientID, _, err = identity.OfMember(&cfg, s.log)
	must(t, err)
	if a := access.New(&cfg, s.clientID, nil, s.log); !a.Open || a.CheckHost("page.example") == nil || a.Trusts(&tls.ConnectionState{}) {
		t.Errorf("open: %v; hosts: %q; trusts any certificate: %v", a.Open, a.Hosts, a.Trusts(&tls.ConnectionState{}))
	}
}

// A member with 80 MiB of memory has buffers of 5 MiB, and a limited number of watches.
func TestLittleMemoryLimitsBuffers(t *testing.T) {
	withCluster(t, 1, func(cfg *config.Config) { cfg.ApplyMemoryLimit(80 << 20) }, func(t *testing.T, c *testCluster) {
		n := c.leader()
		if n.node.received.Put(&raftpb.Message{Context: make([]byte, 5<<20)}) {
			t.Error("a message of 5 MiB was queued")
		}
		for i := range 6 {
			n.mustPut(fmt.Sprint(i), strings.Repeat("x", 1<<20))
		}
		w, _, _, err := n.store.Subscribe(watch.Filter{Spans: []kv.Span{kv.Prefix("")}}, false)
		must(t, err)
		synctest.Wait()
		size := n.store.quota.Data()
		_, err = n.store.Propose(c.ctx(), &kv.Command{Op: kv.OpDeleteRange})
		must(t, err)
		if synctest.Wait(); !w.IsDropped() || size < 6<<20 {
			t.Errorf("%d bytes were deleted, want 6 MiB; the watch is cut: %v", size, w.IsDropped())
		}
		for range 16384 {
			_, _, _, err = n.store.Subscribe(watch.Filter{}, false)
		}
		if !errors.Is(err, errs.TooManyWatches) {
			t.Errorf("watch 16385: %v", err)
		}
	})
}
