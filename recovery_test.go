package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"math"
	"net/http"
	"os"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"

	"pontoon/api"
	"pontoon/internal/base/config"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend"
	"pontoon/internal/replication/consistency"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/membership"
	"pontoon/internal/frontend/status"
	"pontoon/internal/replication/recovery"
	"pontoon/internal/replication/storage"
	"pontoon/internal/testing/cluster"
)

// A member without data must not report that a key does not exist, not even to stale reads.
func TestNoReadsWithoutData(t *testing.T) {
	withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
		c.leader().fill("k", 50)
		c.isolate(4, true)
		f := c.join(4)
		if _, _, err := f.store.Get(c.ctx(), "k00001", frontend.ReadOptions{Stale: true}); !errors.Is(err, errs.NoState) {
			t.Errorf("a stale read: %v", err)
		}
		err := f.store.Read(c.ctx(), frontend.ReadOptions{Stale: true}, true, func(*kv.View) error { return nil })
		if !errors.Is(err, errs.NoState) {
			t.Errorf("a stale list: %v", err)
		}
		later := make(chan error, 1)
		go func() { // min_revision waits for the state
			_, _, err := f.store.Get(c.ctx(), "k00001", frontend.ReadOptions{Stale: true, MinRevision: 50})
			later <- err
		}()
		c.wait("the read to wait", func() bool { return f.store.state.Revision.Waiting() > 0 })
		c.isolate(f.id, false)
		if err := <-later; err != nil {
			t.Errorf("a stale read with min_revision: %v", err)
		}
		c.check()
		if _, _, err := f.store.Get(c.ctx(), "k00001", frontend.ReadOptions{Stale: true}); err != nil {
			t.Error(err)
		}
	})
}

// After a restart, a member applies its log before it serves reads and watches. Otherwise even a stale read could go
// back in time, and a watch would deliver old changes as new ones.
func TestRestartedMemberAppliesItsLogFirst(t *testing.T) {
	withCluster(t, 1, nil, func(t *testing.T, c *testCluster) {
		c.leader().fill("k", 50)
		c.stop(1)
		read := make(chan struct{})
		c.tamper = func(_ uint64, e *raftpb.Entry) *raftpb.Entry {
			<-read
			return e
		}
		n, answer := c.start(1), make(chan int64, 1)
		go func() {
			h, err := n.store.History(c.ctx(), frontend.ReadOptions{Stale: true})
			if err != nil {
				t.Error(err)
			}
			answer <- h.Revision()
		}()
		c.wait("the read to wait, or to return", func() bool {
			return n.store.state.Applied.Waiting() > 0 || len(answer) > 0
		})
		close(read)
		if got := <-answer; got < 51 {
			t.Errorf("the read shows revision %d, want 51 or later", got)
		}
	})
}

// image copies the data directory of a member, as if its machine was imaged. running states whether the member keeps
// running. restore replaces the directory with the copy, and leaves the member stopped.
func (c *testCluster) image(id uint64, running bool) (restore func()) {
	c.t.Helper()
	dir := c.config(id).DataDir
	if running {
		defer c.nodes[id].hang()()
	} else {
		c.stop(id)
		defer c.start(id)
	}
	must(c.t, os.CopyFS(dir+".image", os.DirFS(dir)))
	return func() {
		c.stop(id)
		must(c.t, errors.Join(os.RemoveAll(dir), os.Rename(dir+".image", dir)))
	}
}

// wantRetired waits until a member has retired, and checks that it cannot start again.
func (c *testCluster) wantRetired(id uint64) {
	c.t.Helper()
	c.nodes[id].ends()
	if err := c.stop(id); !errors.Is(err, storage.ErrRetired) {
		c.t.Fatalf("member %d ended with %v", id, err)
	}
	if _, err := c.tryStart(id, nil); !errors.Is(err, storage.ErrRetired) {
		c.t.Fatalf("start the retired member %d: %v", id, err)
	}
}

// waitTicks waits until a member has ticked a number of times.
func (n *testNode) waitTicks(ticks int) {
	end := n.tick() + uint64(ticks)
	n.c.wait("ticks to pass", func() bool { return n.tick() >= end })
}

// wantNoLeader checks that a member does not find a leader within several election timeouts.
func (n *testNode) wantNoLeader() {
	n.c.t.Helper()
	n.waitTicks(10 * n.cfg.ElectionTicks)
	if l := n.store.Leader(); l != raft.None {
		n.c.t.Fatalf("member %d follows member %d, which lacks acknowledged writes", n.id, l)
	}
}

// roles returns the leader and the two followers of a cluster of three.
func (c *testCluster) roles() (leader, follower, other uint64) {
	id := c.leader().id
	return id, id%3 + 1, (id+1)%3 + 1
}

// Only members A and B have an acknowledged entry, and B is rolled back while A is down. C has only been a follower, and
// B has restarted several times before it reaches C. Still, B retires instead of helping to elect C.
func TestRollbackIsDetected(t *testing.T) {
	t.Parallel()
	for _, running := range []bool{false, true} {
		t.Run(fmt.Sprint("running=", running), func(t *testing.T) {
			withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
				a, b, other := c.roles()
				c.check()
				restore := c.image(b, running)
				c.check()
				c.nodes[other].waitTicks(2)
				c.isolate(other, true)
				c.nodes[a].mustPut("only here", "v")
				c.stop(a)
				restore()
				for range 3 {
					c.stop(b)
					c.start(b)
				}
				c.isolate(other, false)
				c.wantRetired(b)
				c.nodes[other].wantNoLeader()
				c.start(a)
				c.isolate(other, false)
				c.nodes[other].mustGet("only here", "v")
			})
		})
	}
}

// An image may be restored while the replacement of its member is being committed. The member then finds the replacement
// in its own log. It must retire, because a removed member would never start its successor.
func TestMemberThatAppliesItsReplacementRetires(t *testing.T) {
	withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
		c.check()
		l := c.leader() // only the leader is certain to learn of the commit
		self, _ := l.node.Table().Get(l.id)
		change, err := membership.EncodeChange(l.node.Table().Replacement(self, 1))
		must(t, err)
		must(t, l.node.runOnLoop(t.Context(), func() { err = l.node.raw.ProposeConfChange(change) }))
		must(t, err)
		c.wantRetired(l.id)
	})
}

// A leader hangs and is replaced. Then a follower is rolled back, and reaches only the former leader. That one must
// neither confirm a stale read nor commit a write with its help.
func TestRollbackDoesNotReviveOldLeader(t *testing.T) {
	withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
		a, b, other := c.roles()
		old := c.nodes[a]
		restore := c.image(b, false)
		c.check()
		resume := old.hang()
		defer resume()
		c.isolate(a, true)
		c.nodes[other].mustPut("check", "new")
		restore()
		c.net.Partition(b, other, true)
		c.net.Partition(a, b, false)
		c.start(b)
		resume()
		if e, _, err := old.store.Get(c.ctx(), "check", frontend.ReadOptions{}); err == nil {
			t.Errorf("the former leader returned %q", e.Value)
		}
		ctx, cancel := context.WithTimeout(c.ctx(), time.Second)
		defer cancel()
		if _, err := old.store.put(ctx, "k", nil); err == nil {
			t.Error("the former leader acknowledged a write")
		}
		c.wantRetired(b)
		c.isolate(a, false)
		old.mustGet("check", "new")
	})
}

// A member is removed while it is down. Another one is rolled back to before the removal, and retires. When the leader
// fails and the removed member comes back, these two must not elect a leader.
func TestRetiredMemberDoesNotElectRemovedOne(t *testing.T) {
	withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
		a, b, removed := c.roles()
		restore := c.image(b, false)
		c.check()
		c.stop(removed)
		must(t, c.nodes[a].store.RemoveMember(c.ctx(), removed, false))
		c.nodes[a].fill("k", 20)
		restore()
		c.net.Drop(func(m *raftpb.Message) bool { return m.GetType() != recovery.Hello })
		c.start(b)
		c.nodes[b].ends()
		c.stop(a)
		c.net.Drop(nil)
		c.start(removed)
		c.wantRetired(b)
		c.nodes[removed].wantNoLeader()
	})
}

// Images of all members can be restored together if all were stopped when they were made.
func TestRollbackOfAllMembers(t *testing.T) {
	withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
		each := func(f func(id uint64)) {
			for id := range uint64(3) {
				f(id + 1)
			}
		}
		c.leader().mustPut("k", "before")
		each(func(id uint64) { must(t, c.stop(id)) })
		must(t, os.CopyFS(c.dir+".image", os.DirFS(c.dir)))
		each(func(id uint64) { c.start(id) })
		c.leader().mustPut("k", "after")
		c.check()
		each(func(id uint64) { must(t, c.stop(id)) })
		must(t, errors.Join(os.RemoveAll(c.dir), os.Rename(c.dir+".image", c.dir)))
		each(func(id uint64) { c.start(id) })
		c.check()
		c.leader().mustGet("k", "before")
	})
}

// If a batch has a higher incarnation than the member that it belongs to, all later batches of this member would
// count as old. The member continues with a higher incarnation. If that happens repeatedly between its writes, another
// process is using its ID, and the member reports it. An incarnation that no clock can have reached is rejected.
func TestDuplicateMember(t *testing.T) {
	withCluster(t, 2, nil, func(t *testing.T, c *testCluster) {
		l, f := c.leader(), c.follower()
		c.check()
		batch := func(incarnation uint64) *raftpb.Message {
			command := kv.AppendCommand(nil, &kv.Command{Op: kv.OpPut, Key: "theirs", Value: []byte("v")})
			e := &raftpb.Entry{Type: raftpb.EntryNormal.Enum(), Data: kv.AppendBatch(nil, f.id, incarnation, 1, command)}
			return f.stamped(&raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(f.id), To: new(l.id), Entries: []*raftpb.Entry{e}})
		}
		if err := l.node.Process(c.ctx(), batch(1<<64-1)); err == nil {
			t.Error("accepted a batch with the highest incarnation")
		}
		later := time.Now()
		supersede := func() {
			f.waitTicks(2) // a new incarnation begins with a handshake
			later = later.Add(time.Hour)
			incarnation := uint64(later.UnixMilli())
			must(t, l.node.Process(c.ctx(), batch(incarnation)))
			c.wait("the other batch to be applied", func() bool {
				f.store.data.RLock()
				defer f.store.data.RUnlock()
				return f.store.data.State.LatestBatch(f.id).Incarnation >= incarnation
			})
		}
		for i := range maxConflicts + 1 {
			f.mustPut(fmt.Sprint("mine", i), "v")
			supersede()
		}
		names := func() (err error) {
			for _, check := range f.store.Live(c.ctx()) {
				err = errors.Join(err, check.Err)
			}
			return err
		}
		c.wait("the member to detect it", func() bool { return errors.Is(names(), status.ErrDuplicateMember) })
		for range 2 {
			c.stop(f.id)
			f = c.start(f.id)
			f.mustPut("mine", "v")
			if err := names(); err != nil {
				t.Error(err)
			}
		}
		for range 2 * maxConflicts { // after a rollback, a member can find any number of its earlier starts in the log
			supersede()
			c.wait("the member to continue", func() bool { return names() == nil })
		}
		f.mustPut("mine", "v")
		c.check()
	})
}

// Two of three members are rolled back undetected, and continue without a write that only the third has. That one keeps its
// data, and acknowledges none of their entries.
func TestMajorityRollback(t *testing.T) {
	withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
		a := c.leader()
		c.check()
		rest := []uint64{a.id%3 + 1, (a.id+1)%3 + 1}
		restore := []func(){c.image(rest[0], false), c.image(rest[1], false)}
		a.mustPut("only here", "v")
		c.check()
		c.stop(a.id) // it forgets what it has seen
		for _, f := range restore {
			f()
		}
		for _, id := range rest {
			c.start(id)
		}
		l := c.leader()
		l.mustPut("theirs", "v")
		id := a.id
		var told, acked atomic.Uint64
		c.net.Drop(func(m *raftpb.Message) bool {
			reportsLoss := m.GetIndex() == math.MaxInt64 // raft never sees this response
			if m.GetType() == raftpb.MsgApp && m.GetTo() == id {
				told.Add(1)
			} else if m.GetType() == raftpb.MsgAppResp && m.GetFrom() == id && !m.GetReject() && !reportsLoss {
				acked.Store(max(acked.Load(), m.GetIndex()))
			}
			return false
		})
		a = c.start(id)
		l.fill("more", 50)
		c.wait("the member to receive entries from the others", func() bool { return told.Load() > 10 })
		c.wait("the leader to report the loss", func() bool { return l.store.DataLoss() != nil })
		if acked.Load() > 0 {
			t.Errorf("the member acknowledged entry %d", acked.Load())
		}
		if _, _, err := a.store.Get(c.ctx(), "only here", frontend.ReadOptions{Stale: true}); err != nil {
			t.Errorf("an entry that only this member has: %v", err)
		}
		l.mustPut("still", "v")
	})
}

// errInjected is the error of disks that fail on purpose.
var errInjected = fmt.Errorf("%w: injected", storage.ErrDisk)

// After a failed write, the raft loop ends immediately. The response to each waiting client is true.
func TestFailingDisk(t *testing.T) {
	t.Parallel()
	for _, op := range []cluster.Write{cluster.SaveEntries, cluster.SaveSnapshot, cluster.Release} {
		for _, late := range []bool{false, true} {
			t.Run(fmt.Sprintf("%s late=%v", op, late), func(t *testing.T) {
				withCluster(t, 1, small, func(t *testing.T, c *testCluster) {
					c.leader().mustPut("before", "x")
					c.stop(1)
					var armed atomic.Bool
					calls := 0
					n := c.startWith(1, onWrite(func(w cluster.Write, write func() error) error {
						if calls++; !armed.Load() || w != op || w == cluster.SaveEntries && calls <= 20 {
							return write()
						}
						if late {
							return errors.Join(write(), errInjected)
						}
						return errInjected
					}))
					c.leader().mustPut("healthy", "x")
					armed.Store(true)
					type answer struct {
						key string
						err error
					}
					answers := make(chan answer, 1<<16)
					var wg sync.WaitGroup
					for w := range 8 {
						wg.Go(func() {
							for i := 0; ; i++ {
								key := fmt.Sprint(w, "/", i)
								_, err := n.store.put(c.ctx(), key, []byte("v"))
								answers <- answer{key, err}
								if err != nil {
									return
								}
							}
						})
					}
					n.ends()
					ended := time.Now()
					wg.Wait()
					close(answers)
					if took := time.Since(ended); took > 5*time.Second {
						t.Errorf("waiting clients got a response after %v", took)
					}
					if err := c.stop(1); !errors.Is(err, storage.ErrDisk) {
						t.Fatalf("the loop ended with %v", err)
					}
					n = c.start(1)
					c.leader()
					n.mustGet("healthy", "x")
					for a := range answers {
						_, _, err := n.store.Get(c.ctx(), a.key, frontend.ReadOptions{})
						switch {
						case a.err == nil && err != nil:
							t.Errorf("%s was acknowledged, but is lost: %v", a.key, err)
						case a.err != nil && !errors.Is(a.err, errs.CommitTimeout) && err == nil:
							t.Errorf("%s was rejected (%v), but exists", a.key, a.err)
						}
					}
				})
			})
		}
	}
}

// If the disk of one member fails, the others continue, and it can come back.
func TestFailingDiskOfOneMember(t *testing.T) {
	withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
		for _, leads := range []bool{true, false} {
			n := c.follower()
			if leads {
				n = c.leader()
			}
			c.stop(n.id)
			var armed atomic.Bool
			n = c.startWith(n.id, onWrite(func(w cluster.Write, write func() error) error {
				if armed.Load() && w == cluster.SaveEntries {
					return errInjected
				}
				return write()
			}))
			for leads && c.leader() != n {
				c.transferTo(n.id)
			}
			c.leader()
			armed.Store(true)
			key := fmt.Sprint("at the failure ", leads)
			put := make(chan error, 1)
			go func() {
				_, err := n.store.put(c.ctx(), key, []byte("v"))
				put <- err
			}()
			n.ends()
			err := <-put
			if cerr := c.stop(n.id); !errors.Is(cerr, storage.ErrDisk) {
				t.Fatalf("ended with %v", cerr)
			}
			c.leader().mustPut("after", fmt.Sprint(leads))
			c.start(n.id)
			c.check()
			if _, _, gerr := c.leader().store.Get(c.ctx(), key, frontend.ReadOptions{}); err == nil && gerr != nil {
				t.Fatalf("acknowledged, but lost: %v", gerr)
			} else if err != nil && !errors.Is(err, errs.CommitTimeout) && gerr == nil {
				t.Fatalf("rejected with %v, but exists", err)
			}
		}
	})
}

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
	for _, err := range []error{err, n.store.Sync(c.ctx(), frontend.ReadOptions{}), n.store.RemoveMember(c.ctx(), 9, false)} {
		if !errors.Is(err, want) || errs.Find(err).Outcome != api.OutcomeNotApplied {
			t.Errorf("a new request returned %v, want %v", err, want)
		}
	}
	if took := time.Since(start); took > 3100*time.Millisecond {
		t.Errorf("requests have waited for %v", took)
	}
	if e, _, err := n.store.Get(c.ctx(), "k", frontend.ReadOptions{Stale: true}); err != nil || string(e.Value) != "v" {
		t.Errorf("a stale read returned %q, %v", e.Value, err)
	}
	other := c.nodes[n.id%3+1]
	other.mustPut("k", "new")
	other.wantVerdict(nil, 0)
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
		if want(n, errs.DiskLow, nil); n.node.status.Load().Last != before {
			t.Error("a renewal was logged")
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
