package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"pontoon/api"
	"pontoon/internal/base/config"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/data/replica"
	"pontoon/internal/data/watch"
	"pontoon/internal/frontend"
	"pontoon/internal/replication/consistency"
	"pontoon/internal/replication/proposal"
	"pontoon/internal/replication/storage"
	"pontoon/internal/testing/cluster"
)

// This file tests when a running member stops serving clients: if it is cut off or full, if its disk stalls, or if its
// data is wrong.

// The remaining tests are about members that keep their data, but cannot serve clients for a while.

// monitor runs the monitors of package status on all members, until the test ends.
func (c *testCluster) monitor() {
	ctx, cancel := context.WithCancel(context.Background())
	var all sync.WaitGroup
	c.t.Cleanup(func() { cancel(); all.Wait() })
	nodes := maps.Clone(c.nodes)
	for _, n := range nodes {
		n.store.quota.SetDisk(1 << 40)
		n.store.Connect(func(ctx context.Context, id types.ID, _ string, status any) error {
			*status.(*api.Status) = nodes[uint64(id)].store.Status(ctx)
			return nil
		})
		all.Go(func() { n.store.MonitorVoters(ctx) })
		all.Go(func() { n.store.MonitorAvailability(ctx) })
	}
}

// wantVerdict waits until the member is unavailable for this reason, or available if it is nil. The health checks must
// agree.
func (n *testNode) wantVerdict(want error, within time.Duration) {
	n.c.t.Helper()
	timeout := time.After(within)
	for changed, why := n.store.Unavailable(); why != want; changed, why = n.store.Unavailable() {
		select {
		case <-changed:
		case <-timeout:
			n.c.t.Fatalf("after %v, member %d is unavailable with %v, want %v", within, n.id, why, want)
		}
	}
	start := time.Now()
	code, report := frontend.ReportChecks(n.store.Checks(n.c.ctx()), false)
	if (code == http.StatusOK) != (want == nil) || time.Since(start) > time.Second || n.store.Gauges().Unavailable != (want != nil) {
		n.c.t.Fatalf("the health checks of member %d returned %d after %v: %s", n.id, code, time.Since(start), report)
	}
}

// wantStillAvailable fails if any member becomes unavailable in the next ten seconds.
func (c *testCluster) wantStillAvailable() {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Second)
	defer cancel()
	var all sync.WaitGroup
	for id, n := range c.nodes {
		all.Go(func() {
			if why := n.awaitUnavailable(ctx); why != nil {
				c.t.Errorf("member %d has become unavailable: %v", id, why)
			}
		})
	}
	all.Wait()
}

// awaitUnavailable returns why the member has become unavailable, or nil if ctx ends first.
func (n *testNode) awaitUnavailable(ctx context.Context) error {
	for {
		changed, why := n.store.Unavailable()
		if why != nil || ctx.Err() != nil {
			return why
		}
		select {
		case <-changed: // also closed by other changes, such as a pause of the lease clock
		case <-ctx.Done():
		}
	}
}

// defaultTick makes seconds of virtual time cheap.
func defaultTick(cfg *config.Config) { cfg.TickInterval = 100 * time.Millisecond }

// A member is unavailable for as long as another cluster keeps calling it, and then serves its own data again.
// Its leases do not expire while it refuses their renewals.
func TestClaimedMemberIsUnavailable(t *testing.T) {
	withCluster(t, 1, defaultTick, func(t *testing.T, c *testCluster) {
		c.level()
		c.monitor()
		n := c.leader()
		n.mustPut("k", "v")
		for _, command := range []*kv.Command{{Op: kv.OpGrant, Lease: 7, TTL: 8 * time.Second}, {Op: kv.OpPut, Key: "lock", Lease: 7}} {
			_, err := n.store.Propose(c.ctx(), command)
			must(t, err)
		}
		for range 5 {
			n.store.Claimed(3)
			synctest.Wait()
			if _, why := n.store.Unavailable(); !errors.Is(why, errs.Outdated) {
				t.Fatalf("a claimed member is unavailable with %v, want %v", why, errs.Outdated)
			}
			time.Sleep(5 * time.Second) // a pause between the other cluster's calls
			_, err := n.store.Propose(c.ctx(), &kv.Command{Op: kv.OpPut, Key: "k"})
			if err == nil || !strings.Contains(err.Error(), "another cluster") {
				t.Fatalf("a put returned %v, want an error that names another cluster", err)
			}
		}
		n.wantVerdict(nil, 10*time.Second)
		n.mustGet("k", "v")
		time.Sleep(3 * time.Second) // the client has not noticed yet
		n.mustGet("lock", "")
	})
}

// The other cluster stops calling when the operator removes this member from it. A second cluster must not serve then.
func TestSecondClusterStaysUnavailable(t *testing.T) {
	for name, tt := range map[string]struct {
		written, restarted bool
		callers            []uint64
		want               bool
	}{
		"never written":         {callers: []uint64{2}, want: true},
		"called by two members": {written: true, callers: []uint64{2, 3}, want: true},
		"after a restart":       {written: true, restarted: true, callers: []uint64{2, 3}, want: false},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 1, defaultTick, func(t *testing.T, c *testCluster) {
				n := c.leader()
				if tt.written {
					n.mustPut("k", "v")
				}
				if tt.restarted {
					must(t, c.stop(n.id))
					n = c.start(n.id)
				}
				c.monitor()
				for _, id := range tt.callers {
					n.store.Claimed(id)
					synctest.Wait()
				}
				time.Sleep(time.Minute) // no member calls anymore
				if _, why := n.store.Unavailable(); (why != nil) != tt.want {
					t.Errorf("the member is unavailable with %v, want unavailable: %v", why, tt.want)
				}
			})
		})
	}
}

func TestOutdatedMemberIsUnavailable(t *testing.T) {
	for name, tt := range map[string]struct {
		start func(*testNode) (end func())
		want  error
	}{
		"cut off": {func(n *testNode) func() {
			n.c.isolate(n.id, true)
			return func() { n.c.isolate(n.id, false) }
		}, errs.NoLeader},
		"hanging": {(*testNode).hang, errs.Outdated},
	} {
		for role, pick := range map[string]func(*testCluster) *testNode{
			"leader": (*testCluster).leader, "follower": (*testCluster).follower,
		} {
			t.Run(name+" "+role, func(t *testing.T) {
				withCluster(t, 3, defaultTick, func(t *testing.T, c *testCluster) {
					c.level()
					c.monitor()
					n := pick(c)
					n.wantVerdict(nil, 0)
					end := sync.OnceFunc(tt.start(n))
					defer end()
					testUnavailable(n, tt.want)
					end()
					n.wantVerdict(nil, 2*time.Second)
					n.mustGet("k", "new")
				})
			})
		}
	}
}

// testUnavailable checks a member that has just lost contact with the others.
func testUnavailable(n *testNode, want error) {
	t, c, start := n.c.t, n.c, time.Now()
	waiting := make(chan error, 2)
	go func() { _, err := n.store.put(c.ctx(), "other", nil); waiting <- err }()
	go func() { waiting <- n.store.Sync(c.ctx(), frontend.ReadOptions{}) }()
	n.wantVerdict(want, 3100*time.Millisecond)
	if first, second := <-waiting, <-waiting; first == nil || second == nil {
		t.Error("a request has succeeded")
	}
	_, err := n.store.put(c.ctx(), "k", nil)
	syncErr := n.store.Sync(c.ctx(), frontend.ReadOptions{})
	for _, err := range []error{err, syncErr, n.store.RemoveMember(c.ctx(), 9, membership.KeepQuorum)} {
		if !errors.Is(err, want) || errs.Find(err).Outcome != api.OutcomeNotApplied {
			t.Errorf("a new request returned %v, want %v", err, want)
		}
	}
	if took := time.Since(start); took > 3100*time.Millisecond {
		t.Errorf("requests have waited for %v", took)
	}
	stale := frontend.ReadOptions{Consistency: frontend.Stale}
	if e, _, err := n.store.Get(c.ctx(), "k", stale); err != nil || string(e.Value) != "v" {
		t.Errorf("a stale read returned %q, %v", e.Value, err)
	}
	other := c.nodes[n.id%3+1]
	other.mustPut("k", "new")
	other.wantVerdict(nil, 0)
}

// The data of a member that has just started may be that of a cluster that was lost and replaced.
func TestOnceCurrent(t *testing.T) {
	withCluster(t, 3, defaultTick, func(t *testing.T, c *testCluster) {
		c.leader().mustPut("k", "v")
		c.level()
		id := c.follower().id
		if err := c.stop(id); err != nil {
			t.Fatal(err)
		}
		c.isolate(id, true)
		n := c.start(id)
		c.monitor()
		onceCurrent := frontend.ReadOptions{Consistency: frontend.StaleOnceCurrent}
		if err := n.store.Sync(c.ctx(), onceCurrent); err == nil {
			t.Error("a read has succeeded before the member has heard from its cluster")
		}
		if err := n.store.Sync(c.ctx(), frontend.ReadOptions{Consistency: frontend.Stale}); err != nil {
			t.Errorf("a stale read returned %v, want it to succeed", err)
		}

		c.isolate(id, false)
		n.wantVerdict(nil, 10*time.Second)
		c.wantStillAvailable()
		c.isolate(id, true)
		if err := n.store.Sync(c.ctx(), onceCurrent); err != nil {
			t.Errorf("a read during a later outage returned %v, want it to succeed", err)
		}
		c.isolate(id, false)
	})
}

// A member that hears from the leader, but does not receive its entries, has outdated data too.
func TestMemberWithoutEntriesIsUnavailable(t *testing.T) {
	withCluster(t, 3, defaultTick, func(t *testing.T, c *testCluster) {
		c.level()
		c.monitor()
		n := c.follower()
		n.onLoop(func() {
			n.node.admit = func(m *raftpb.Message) {
				if m.GetType() != raftpb.MsgApp {
					n.node.rules.Step(m)
				}
			}
		})
		c.leader().mustPut("k", "new")
		n.wantVerdict(errs.Outdated, 3100*time.Millisecond)
	})
}

// Neither an election nor a command that keeps all members busy is a reason to send clients away.
func TestBusyMembersStayAvailable(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := makeCluster(t, defaultTick)
		c.tamper = func(_ uint64, e *raftpb.Entry) *raftpb.Entry {
			if bytes.Contains(e.Data, []byte("slow")) {
				time.Sleep(8 * time.Second)
			}
			return e
		}
		c.startAll(3)
		c.level()
		c.monitor()
		n, written := c.follower(), make(chan error, 1)
		go func() { written <- n.write("slow", nil) }()
		c.wantStillAvailable()
		must(t, <-written)
		time.AfterFunc(1500*time.Millisecond, c.leader().hang())
		c.wantStillAvailable()
	})
}

// A member that is out of space sends its clients away only while the others have space.
func TestFullMemberIsUnavailable(t *testing.T) {
	withCluster(t, 3, defaultTick, func(t *testing.T, c *testCluster) {
		c.level()
		c.monitor()
		n, leader := c.follower(), c.leader()
		lease, err := n.store.Propose(c.ctx(), &kv.Command{Op: kv.OpGrant, TTL: 20 * time.Second})
		must(t, err)
		renew := &kv.Command{Op: kv.OpKeepAlive, Lease: lease.Lease.ID}
		want := func(n *testNode, put, read error) {
			t.Helper()
			_, err := n.store.put(c.ctx(), "k", nil)
			if got := n.store.Sync(c.ctx(), frontend.ReadOptions{}); !errors.Is(err, put) || !errors.Is(got, read) {
				t.Errorf("member %d: put: %v, want %v; read: %v, want %v", n.id, err, put, got, read)
			}
			if r, err := n.store.Propose(c.ctx(), renew); err != nil || r.Refused != kv.NotRefused {
				t.Errorf("member %d: renewal: %v, %v", n.id, r.Refused, err)
			}
			if n.store.Full() != (put == errs.DiskLow) {
				t.Errorf("member %d: wrong alarm", n.id)
			}
		}
		n.store.quota.SetDisk(0)
		n.wantVerdict(errs.MemberFull, 3*time.Second)
		want(n, errs.MemberFull, errs.MemberFull)
		want(leader, nil, nil)
		c.wait("the other follower to be the successor", func() (other bool) {
			leader.onLoop(func() { other = leader.node.rules.TransferTarget() == 6-n.id-leader.id })
			return other
		})
		must(t, n.export(c.ctx(), io.Discard)) // the backup may go to another disk

		for _, n := range c.nodes {
			n.store.quota.SetDisk(0)
		}
		n.wantVerdict(nil, 2*time.Second)
		for range 3 { // the lease does not expire meanwhile
			c.wantStillAvailable()
		}
		for _, n := range c.nodes {
			want(n, errs.DiskLow, nil)
			_, err = n.store.delete(c.ctx(), "k")
			must(t, err)
		}

		c.transferTo(n.id) // renewals stay out of the log under a new leader, too
		c.wantStillAvailable()
		want(n, errs.DiskLow, nil)
		c.quiet()
		before := n.node.status.Load().Last
		want(n, errs.DiskLow, nil)
		if last := n.node.status.Load().Last; last != before {
			t.Errorf("the log ends at entry %d after a renewal, want it to remain at %d", last, before)
		}
	})
}

func TestDivergedMemberIsUnavailable(t *testing.T) {
	for status, tt := range map[consistency.Status]struct {
		want   error
		within time.Duration
	}{
		consistency.Diverged: {errs.Diverged, 600 * time.Millisecond},
		consistency.Suspect:  {errs.StateSuspect, 3100 * time.Millisecond},
	} {
		t.Run(fmt.Sprint(status), func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				c := makeCluster(t, defaultTick)
				c.differ = true
				var frozen atomic.Bool // the next commit would publish the real status
				c.tamper = func(_ uint64, e *raftpb.Entry) *raftpb.Entry {
					if frozen.Load() {
						<-t.Context().Done()
					}
					return e
				}
				c.startAll(1)
				c.level()
				c.monitor()
				n := c.leader()
				synctest.Wait()
				frozen.Store(true)
				n.store.pretendConsistency(status)
				n.wantVerdict(tt.want, tt.within)
			})
		})
	}
}

// These tests are about slow and stalled disks. A stalled disk stops only the writes that need it, and a member gives up
// its leadership or its clients only if a majority works without its disk.

// diskControl changes the speed of a member's disk.
type diskControl struct {
	stalled  atomic.Bool
	syncTime atomic.Int64 // time.Duration
}

// controlDisks restarts all members with disks that the test controls, and runs their monitors.
func (c *testCluster) controlDisks() map[uint64]*diskControl {
	disks := map[uint64]*diskControl{}
	for _, m := range c.table {
		disk := &diskControl{}
		disks[m.ID] = disk
		must(c.t, c.stop(m.ID))
		c.startWith(m.ID, onWrite(func(w cluster.Write, write func() error) error {
			for disk.stalled.Load() && c.t.Context().Err() == nil {
				time.Sleep(testTick)
			}
			time.Sleep(time.Duration(disk.syncTime.Load()))
			if w == cluster.SaveState { // a vote takes two syncs
				time.Sleep(time.Duration(disk.syncTime.Load()))
			}
			return write()
		}))
	}
	c.monitor()
	c.check()
	return disks
}

// wantAlive fails unless the member passes its liveness check.
func (n *testNode) wantAlive() {
	n.c.t.Helper()
	if code, report := frontend.ReportChecks(n.store.Live(n.c.ctx()), false); code != http.StatusOK {
		n.c.t.Errorf("member %d fails its liveness check: %s", n.id, report)
	}
}

// A majority elects a leader even if it needs a voter whose syncs take 2 s, and whose log is behind.
func TestElectionWithSlowVoter(t *testing.T) {
	for _, voters := range []int{3, 5} {
		t.Run(fmt.Sprint(voters, " voters"), func(t *testing.T) {
			withCluster(t, voters, defaultTick, func(t *testing.T, c *testCluster) {
				disks := c.controlDisks()
				l, slow := c.leader(), c.follower()
				disks[slow.id].syncTime.Store(int64(2 * time.Second))
				c.isolate(slow.id, true)
				l.mustPut("k", "before")
				must(t, c.stop(l.id))
				for id := range c.nodes {
					if id != slow.id && len(c.nodes) > voters/2+1 {
						must(t, c.stop(id))
					}
				}
				c.isolate(slow.id, false)

				c.wait("a write to succeed", func() bool { return slow.write("k", []byte("after")) == nil })
			})
		})
	}
}

// If no majority works, all members keep their roles, serve reads and pass the liveness check. Writes wait.
func TestStallWithoutWorkingMajority(t *testing.T) {
	for name, x := range map[string]struct {
		members   int
		all, down bool // all disks stall, not only the leader's; a follower is down
	}{
		"the only member":  {members: 1},
		"shared storage":   {members: 3, all: true},
		"a member is down": {members: 3, down: true},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, x.members, defaultTick, func(t *testing.T, c *testCluster) {
				disks := c.controlDisks()
				l := c.leader()
				term := l.node.status.Load().Term
				if x.down {
					must(t, c.stop(c.follower().id))
				}
				for id, disk := range disks {
					disk.stalled.Store(x.all || id == l.id)
				}
				written := make(chan error, 1)
				go func() { written <- l.write("k", []byte("v")) }()
				synctest.Wait() // the write has reached the stalled disks

				c.wantStillAvailable()
				for _, n := range c.nodes {
					n.wantAlive()
					n.mustGet("check", "check")
				}
				for _, disk := range disks {
					disk.stalled.Store(false)
				}
				must(t, <-written)
				if now := l.node.status.Load().Term; now != term {
					t.Errorf("the term has risen from %d to %d", term, now)
				}
			})
		})
	}
}

// Failing writes do not make any member unready while all members are waiting for the same disks.
func TestReadyDuringSharedStall(t *testing.T) {
	withCluster(t, 3, defaultTick, func(t *testing.T, c *testCluster) {
		disks := c.controlDisks()
		spared := c.follower()
		for id, disk := range disks {
			disk.stalled.Store(id != spared.id)
		}
		for _, n := range c.nodes {
			ctx, cancel := context.WithTimeout(t.Context(), 2*n.store.cfg.DefaultTimeout)
			_, err := n.store.put(ctx, "k", []byte("v"))
			cancel()
			code, report := frontend.ReportChecks(n.store.Checks(c.ctx()), true)
			if err == nil || code != http.StatusOK || !strings.Contains(report, "no write through this member has succeeded") {
				t.Errorf("member %d: the write returned %v, and the readiness check returned %d:\n%s", n.id, err, code, report)
			}
		}
	})
}

// A follower with a hung disk sends its clients away only while the others work without it.
func TestFollowersDiskHangs(t *testing.T) {
	withCluster(t, 3, defaultTick, func(t *testing.T, c *testCluster) {
		disks := c.controlDisks()
		l, f := c.leader(), c.follower()
		disks[f.id].stalled.Store(true)
		l.mustPut("k", "v")
		f.wantVerdict(errs.DiskHangs, 4*time.Second)
		f.wantAlive()

		must(t, c.stop(6-l.id-f.id))
		f.wantVerdict(nil, 2*time.Second)
		f.mustGet("k", "v")
	})
}

// No request waits for a leader's hung disk. The leader transfers leadership, reports the hang, and sends its clients to other
// members. When the disk works again, the member's priority makes it the leader again.
func TestLeadersDiskHangs(t *testing.T) {
	withCluster(t, 3, func(cfg *config.Config) { cfg.LeaderPriority = int(cfg.ID) }, func(t *testing.T, c *testCluster) {
		c.stop(3)
		var hangs atomic.Bool
		hung, resume := context.WithCancel(t.Context())
		defer resume()
		n := c.startWith(3, onWrite(func(_ cluster.Write, write func() error) error {
			if hangs.Load() {
				<-hung.Done()
			}
			return write()
		}))
		go n.store.MonitorAvailability(t.Context())
		c.wait("member 3 to lead", func() bool { return c.leader() == n })
		hangs.Store(true)
		n.mustPut("k", "v")
		c.wait("member 2 to lead", func() bool {
			start := time.Now()
			c.nodes[1].mustPut("k", "v")
			c.nodes[1].mustGet("k", "v")
			if took := time.Since(start); took > 2*testTick {
				t.Errorf("a write and a read took %v, want at most %v", took, 2*testTick)
			}
			return c.leader().id == 2
		})
		c.wait("member 3 to be unavailable", func() bool { _, err := n.store.Unavailable(); return err == errs.DiskHangs })
		n.wantAlive()
		st := n.store.Status(c.ctx())
		if len(st.Problems) == 0 || !strings.Contains(st.Problems[0], "the disk is slow") {
			t.Errorf("member 3 has the problems %q, want a slow disk first", st.Problems)
		}
		if st.SyncSeconds < 3 {
			t.Errorf("member 3 reports a sync time of %vs, want at least 3s", st.SyncSeconds)
		}
		if problems := c.nodes[2].store.Status(c.ctx()).Problems; len(problems) > 0 {
			t.Errorf("the new leader has the problems %q, want none", problems)
		}
		resume()
		c.wait("member 3 to lead again", func() bool { return c.leader() == n })
	})
}

// These tests cover members whose data differs from their peers'.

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
	for _, o := range []frontend.ReadOptions{
		{},
		{Consistency: frontend.Stale},
		{MinRevision: 1},
		{Consistency: frontend.Stale, Revision: 1},
	} {
		refused(fmt.Sprintf("get with %+v", o), func(ctx context.Context) error {
			_, _, err := n.store.Get(ctx, "good", o)
			return err
		})
	}
	refused("list", func(ctx context.Context) error {
		stale := frontend.ReadOptions{Consistency: frontend.Stale}
		return n.store.Read(ctx, stale, replica.LongRead, func(*kv.View) error { return nil })
	})
	refused("history", func(ctx context.Context) error {
		_, err := n.store.History(ctx, frontend.ReadOptions{Consistency: frontend.Stale})
		return err
	})
	refused("lease", func(ctx context.Context) error {
		_, _, err := n.store.Leases(ctx, 1, 1, frontend.ReadOptions{Consistency: frontend.Stale})
		return err
	})
	refused("put", func(ctx context.Context) error { _, err := n.store.put(ctx, "refused", nil); return err })
	refused("watch", func(context.Context) error {
		_, _, _, err := n.store.Subscribe(watch.Filter{Spans: []record.Span{record.Prefix("")}}, watch.EntriesFirst)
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
					w, _, _, err := bad.store.Subscribe(watch.Filter{Spans: []record.Span{record.Prefix("")}}, watch.OnlyChanges)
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
		must(t, l.store.RemoveMember(c.ctx(), bad.id, membership.KeepQuorum))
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
				t.Errorf("%s %s on a diverged member returned %d %s, want 503 with stopping and not_applied",
					call[0], call[1], status, body)
			}
		}
		for _, path := range []string{"/livez?verbose", "/readyz?verbose"} {
			status, body := ask(http.MethodGet, path, "x")
			if status != http.StatusServiceUnavailable || !strings.Contains(body, errs.Diverged.Error()) {
				t.Errorf("%s on a diverged member returned %d %s, want 503 with %q", path, status, body, errs.Diverged)
			}
		}
		if _, body := ask(http.MethodGet, "/metrics", "x"); !strings.Contains(body, "\npontoon_diverged 1\n") {
			t.Error("pontoon_diverged is not 1")
		}
		if status, _ := ask(http.MethodGet, "/v1/members", "x"); status != http.StatusOK {
			t.Errorf("/v1/members on a diverged member returned %d, want 200", status)
		}
		status, body := ask(http.MethodGet, "/v1/status", "x")
		if status != http.StatusOK || !strings.Contains(body, `"diverged":true`) {
			t.Errorf("status: %d %s", status, body)
		}
	})
}

// While members disagree about the data, watches receive no changes. They continue when it is confirmed.
func TestWatchesWaitForAgreement(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := idleStore()
		go s.Dispatch(t.Context())
		w, _, _, err := s.Subscribe(watch.Filter{Spans: []record.Span{record.SingleKey("k")}}, watch.OnlyChanges)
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

// A follower whose large batches are lost is not ready, although its no-op writes succeed. It becomes ready again once
// its client has given up.
func TestLostBatchesFailReadiness(t *testing.T) {
	withCluster(t, 3, defaultTick, func(t *testing.T, c *testCluster) {
		f := c.follower()
		value := make([]byte, 10_000)
		c.net.Drop(func(m *raftpb.Message) bool {
			return m.GetType() == raftpb.MsgProp && len(m.GetEntries()[0].GetData()) > len(value)
		})
		ready := func() bool {
			code, _ := frontend.ReportChecks(f.store.Checks(t.Context()), true)
			return code == http.StatusOK
		}

		for i := range 4 {
			ctx, cancel := context.WithTimeout(t.Context(), f.store.cfg.DefaultTimeout+time.Second/3)
			_, err := f.store.put(ctx, "k", value)
			cancel()
			if err == nil || ready() {
				t.Fatalf("write %d returned %v, and the member is ready: %v; want an error and false", i, err, ready())
			}
		}
		c.wait("the member to become ready", ready)
	})
}

// On a quick network, a lost batch is repeated after about ten heartbeats.
func TestLostBatchIsRepeated(t *testing.T) {
	withCluster(t, 3, defaultTick, func(t *testing.T, c *testCluster) {
		f := c.follower()
		value := make([]byte, 10_000)
		var copies atomic.Int32
		c.net.Drop(func(m *raftpb.Message) bool {
			isBatch := m.GetType() == raftpb.MsgProp && len(m.GetEntries()[0].GetData()) > len(value)
			return isBatch && copies.Add(1) == 1
		})
		start := time.Now()
		must(t, f.write("k", value))
		if took, limit := time.Since(start), 12*f.store.cfg.TickInterval; took > limit || copies.Load() != 2 {
			t.Errorf("the write took %v and %d copies, want at most %v and 2 copies", took, copies.Load(), limit)
		}
	})
}
