package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pontoon/internal/testing/effort"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/status"
	"pontoon/internal/replication/messages"
	"pontoon/internal/replication/storage"
	"pontoon/internal/testing/cluster"
	"pontoon/internal/testing/disktest"
)

// damages are ways in which a stopped member can lose synced data.
var damages = map[string]func(t *testing.T, d *storage.Store){
	"the end of the log": func(t *testing.T, d *storage.Store) {
		names := disktest.Segments(t, d.Dir)
		disktest.Rewrite(t, names[len(names)-1], func(b []byte) []byte {
			size := len(disktest.Used(t, names[len(names)-1]))
			clear(b[size*2/3:])
			return b
		})
	},
	"the middle of the log": func(t *testing.T, d *storage.Store) {
		names := disktest.Segments(t, d.Dir)
		disktest.Rewrite(t, names[len(names)-1], func(b []byte) []byte {
			middle := len(disktest.Used(t, names[len(names)-1])) / 2
			for i := range 8 { // up to seven bytes may be the padding of a record, where damage is harmless
				b[middle+i] ^= 4
			}
			return b
		})
	},
	"all snapshots": func(t *testing.T, d *storage.Store) {
		files, err := d.Snapshots()
		must(t, err)
		for _, f := range files {
			disktest.Rewrite(t, d.SnapshotPath(f), func(b []byte) []byte { return b[:len(b)/2] })
		}
	},
	"the whole log": func(t *testing.T, d *storage.Store) {
		must(t, os.RemoveAll(d.LogDir()))
	},
	"log and snapshots": func(t *testing.T, d *storage.Store) {
		must(t, errors.Join(os.RemoveAll(d.LogDir()), os.RemoveAll(d.SnapshotDir())))
	},
}

// A member that has lost data recovers automatically, while clients write. No acknowledged write is lost.
func TestRecovery(t *testing.T) {
	t.Parallel()
	for name, damage := range damages {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
				l, f := c.leader(), c.follower()
				l.fill("before", 50)
				c.check()
				c.stop(f.id)
				damage(t, f.disk)
				acked := make(chan []string)
				healed := make(chan struct{})
				go func() { acked <- l.putUntil(healed) }()
				f = c.start(f.id)
				if !f.node.raft.Recovery().Active() || f.store.recoveryCheck() == nil {
					t.Fatal("the member does not recover")
				}
				c.wait("the member to vote again", func() bool { return !f.node.raft.Recovery().Active() })
				close(healed)
				keys := <-acked
				c.check()
				for _, key := range append(keys, "before00049") {
					if _, _, err := f.store.Get(c.ctx(), key, frontend.ReadOptions{Stale: true}); err != nil {
						t.Errorf("get %q: %v", key, err)
					}
				}
				if got, want := f.stateHash(), c.leader().stateHash(); got != want {
					t.Error("the data differs")
				}
				if _, err := os.Stat(filepath.Join(f.cfg.DataDir, "recovering")); err == nil {
					t.Error("the file recovering still exists")
				}
				c.stop(f.id)
				f = c.start(f.id)
				if f.node.raft.Recovery().Active() {
					t.Error("the member recovers again after a restart")
				}
				c.check()
			})
		})
	}
}

// putUntil writes until end is closed, and returns the acknowledged keys. Writes may fail while the leader changes.
func (n *testNode) putUntil(end <-chan struct{}) (acked []string) {
	for i := 0; ; i++ {
		select {
		case <-end:
			return acked
		default:
		}
		key := fmt.Sprint("during", i)
		_, err := n.store.put(n.c.ctx(), key, []byte(key))
		if err == nil {
			acked = append(acked, key)
		} else if !errors.Is(err, errs.NoLeader) && !errors.Is(err, errs.CommitTimeout) {
			n.c.t.Errorf("put: %v", err)
			return acked
		}
		<-time.After(diskLatency)
	}
}

// recoveryCheck returns the result of the check in /readyz that fails during recovery.
func (s *kvstore) recoveryCheck() error {
	for _, c := range s.Checks(context.Background()) {
		if c.Name == "log complete" {
			return c.Err
		}
	}
	return nil
}

func (n *testNode) recovering() bool { return n.node.raft.Recovery().Active() }

// Only members A and B have an acknowledged entry. B loses it, and A is cut off. B and C are a majority, but must
// not elect a leader, because both lack the entry.
func TestNoElectionWithoutOnlyCopy(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"the end of the log", "the whole log"} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
				a := c.leader()
				c.check()
				b, other := c.nodes[a.id%3+1], c.nodes[(a.id+1)%3+1]
				c.isolate(other.id, true)
				a.mustPut("only here", "v")
				c.stop(b.id)
				c.isolate(a.id, true)
				c.net.Partition(a.id, b.id, true) // isolate skips b, because it is stopped
				damages[name](t, b.disk)
				b = c.start(b.id)
				c.net.Partition(b.id, other.id, false)

				// B and C are connected, and C starts several elections.
				campaigns := 0
				seen := make(chan struct{}, 1<<10)
				c.net.Drop(func(m *raftpb.Message) bool {
					vote := m.GetType() == raftpb.MsgPreVote || m.GetType() == raftpb.MsgVote
					if vote && m.GetFrom() == other.id && m.GetTo() == b.id {
						select {
						case seen <- struct{}{}:
						default:
						}
					}
					return false
				})
				for campaigns < 5 {
					<-seen
					campaigns++
					other.campaign()
					for _, n := range []*testNode{b, other} {
						if l := n.store.Leader(); l == b.id || l == other.id {
							t.Fatalf("members %d and %d elected member %d, which lacks the entry", b.id, other.id, l)
						}
					}
				}
				c.net.Drop(nil)
				c.isolate(a.id, false)
				c.leader()
				a.mustGet("only here", "v")
				c.wait("the member to vote again", func() bool { return !b.node.raft.Recovery().Active() })
				b.mustGet("only here", "v")
				c.check()
			})
		})
	}
}

// A is the leader, B loses an entry that only A and B have, and C comes back. If B followed A in the same term, A
// would assume that B still has the entry. So B must wait for a leader that was elected without its vote.
func TestOldLeaderIsNotFollowed(t *testing.T) {
	withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
		a := c.leader()
		c.check()
		b, other := c.nodes[a.id%3+1], c.nodes[(a.id+1)%3+1]
		term := a.node.view.Soft.Load().Term
		c.isolate(other.id, true)
		a.mustPut("k", "v")
		c.stop(b.id)
		damages["the end of the log"](t, b.disk)
		b = c.start(b.id)
		if got := b.node.raft.Recovery().Term(); got != term {
			t.Fatalf("recovers up to term %d, but made promises up to term %d", got, term)
		}
		c.isolate(other.id, false)
		c.wait("the member to vote again", func() bool { return !b.node.raft.Recovery().Active() })
		if err := b.node.runOnLoop(c.ctx(), func() {
			last, err := b.node.raft.MemLog().Term(b.node.view.Last.Load())
			if err != nil || last <= term {
				t.Errorf("the member votes again, but its log ends in term %d, %v", last, err)
			}
		}); err != nil {
			t.Fatal(err)
		}
		b.mustGet("k", "v")
		c.check()
	})
}

// Recovery continues after restarts and more damage, until the member has caught up.
func TestRecoveryContinuesAfterRestart(t *testing.T) {
	withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
		c.leader().fill("k", 20)
		c.check()
		f := c.follower()
		c.stop(f.id)
		damages["the whole log"](t, f.disk)
		var term uint64
		c.isolate(f.id, true)
		for round := range 4 {
			f = c.start(f.id)
			got := f.node.raft.Recovery().Term()
			if got == 0 {
				t.Fatalf("round %d: the member votes", round)
			}
			if term != 0 && got < term {
				t.Fatalf("round %d: the member recovers up to term %d, before that up to term %d", round, got, term)
			}
			term = got
			c.stop(f.id)
			if round == 1 {
				damages["the middle of the log"](t, f.disk)
			}
		}
		dirs, err := filepath.Glob(filepath.Join(f.cfg.DataDir, "damaged-*"))
		if err != nil || len(dirs) != 1 {
			t.Errorf("damaged data is kept in %v, %v; want only the newest", dirs, err)
		}
		c.isolate(f.id, false)
		f = c.start(f.id)
		c.wait("the member to vote again", func() bool { return !f.node.raft.Recovery().Active() })
		c.check()
	})
}

// With fewer than three voters, the others may not have all committed entries, so there is no automatic recovery.
func TestTooFewVotersToRecover(t *testing.T) {
	virtual(t, func(t *testing.T) {
		for _, voters := range []int{1, 2} {
			c := newCluster(t, voters, nil)
			c.leader().mustPut("k", "v")
			c.check()
			d := c.nodes[uint64(voters)].disk
			c.stop(uint64(voters))
			damages["the end of the log"](t, d)
			for range 2 {
				_, err := c.tryStart(uint64(voters), nil)
				why := fmt.Sprintf("not a majority of the %d voters", voters)
				if !errors.Is(err, storage.ErrRefused) || !strings.Contains(err.Error(), why) {
					t.Errorf("%d voters: %v", voters, err)
				}
			}
			if _, err := os.Stat(d.LogDir()); err != nil {
				t.Errorf("%d voters: the log was moved: %v", voters, err)
			}
		}
	})
}

// A member without data must not report that a key does not exist, not even to stale reads.
func TestNoReadsWithoutData(t *testing.T) {
	withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
		l, f := c.leader(), c.follower()
		l.fill("k", 50)
		c.check()
		c.stop(f.id)
		damages["the whole log"](t, f.disk)
		c.isolate(f.id, true)
		f = c.start(f.id)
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

// rollBack lets write run, and then replaces the data directory of a member with a copy from before, as if its
// machine was restored from an image. running states whether the member was running when the image was made.
func (c *testCluster) rollBack(id uint64, running bool, write func()) *testNode {
	c.t.Helper()
	dir := c.nodes[id].cfg.DataDir
	if !running {
		c.stop(id)
	}
	must(c.t, os.CopyFS(dir+".image", os.DirFS(dir)))
	if !running {
		c.start(id)
	}
	c.leader().mustPut("after the image", "v")
	c.check()
	last := c.nodes[id].node.view.Last.Load()
	for _, n := range c.nodes { // any of them may have to report it
		c.wait("the peers to know that it was newer", func() (known bool) {
			err := n.node.runOnLoop(c.ctx(), func() {
				memory := n.node.raft.Progress(messages.Start{Member: id}).Start.Remembered
				known = n.id == id || memory.Promised.Index >= last
			})
			return err == nil && known
		})
	}
	c.leader()
	write()
	c.stop(id)
	must(c.t, errors.Join(os.RemoveAll(dir), os.Rename(dir+".image", dir)))
	return c.start(id)
}

// A member with an older data directory detects that, and recovers, also in a cluster of two.
func TestRollbackRecovers(t *testing.T) {
	t.Parallel()
	for _, members := range []int{2, 3} {
		t.Run(fmt.Sprint(members), func(t *testing.T) {
			withCluster(t, members, nil, func(t *testing.T, c *testCluster) {
				l, f := c.leader(), c.follower()
				c.check()
				f = c.rollBack(f.id, false, func() {
					l.fill("lost", 50)
					c.check()
				})
				c.wait("the member to recover its data", func() bool {
					return f.store.state.Applied.At() >= l.store.state.Applied.At() && !f.recovering()
				})
				if _, _, err := f.store.Get(c.ctx(), "lost00049", frontend.ReadOptions{}); err != nil {
					t.Error(err)
				}
				c.check()
			})
		})
	}
}

// Only members A and B have an acknowledged entry. B is rolled back, and learns from A that it lacks the entry. Then
// A is cut off: B and C must not elect a leader, because both lack the entry.
func TestRollbackIsDetected(t *testing.T) {
	withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
		a := c.leader()
		c.check()
		b, other := c.nodes[a.id%3+1], c.nodes[(a.id+1)%3+1]
		b = c.rollBack(b.id, false, func() {
			c.check()
			c.net.Drop(func(m *raftpb.Message) bool { return m.GetTo() == other.id && m.GetType() == raftpb.MsgApp })
			a.mustPut("only here", "v")
		})
		c.wait("the member to detect the rollback", b.recovering)
		c.isolate(a.id, true)
		c.net.Drop(nil)
		for range 5 {
			other.campaign()
			ticks := other.tick()
			c.wait("an election timeout", func() bool { return other.tick() > ticks+uint64(2*other.cfg.ElectionTicks) })
			for _, n := range []*testNode{b, other} {
				if l := n.store.Leader(); l == b.id || l == other.id {
					t.Fatalf("members %d and %d elected member %d, which lacks the entry", b.id, other.id, l)
				}
			}
		}
		c.isolate(a.id, false)
		c.wait("the member to vote again", func() bool { return !b.recovering() })
		b.mustGet("only here", "v")
		c.check()
	})
}

// If a member is rolled back, its peers know that it was newer. They must tell it before it votes, even if that takes
// long, and the member starts several times in between.
func TestRollbackIsDetectedAtStart(t *testing.T) {
	t.Parallel()
	for _, running := range []bool{false, true} {
		t.Run(fmt.Sprint("running=", running), func(t *testing.T) {
			withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
				a := c.leader()
				c.check()
				id, other := a.id%3+1, c.nodes[(a.id+1)%3+1]
				var asked atomic.Bool // for a vote
				c.rollBack(id, running, func() {
					c.isolate(other.id, true)
					a.mustPut("only here", "v")
					c.stop(a.id)
					c.net.Drop(func(m *raftpb.Message) bool {
						if m.GetType() == raftpb.MsgVote && m.GetFrom() == other.id {
							asked.Store(true)
						}
						return m.GetType() == cluster.Query
					})
					c.net.Partition(id, other.id, false)
				})
				for range 3 {
					c.stop(id)
					c.start(id)
				}
				b := c.nodes[id]
				asked.Store(false)
				c.wait("an election", func() (held bool) {
					if b.store.Leader() != raft.None {
						t.Fatal("elected a leader that lacks the entry")
					}
					return asked.Load()
				})
				c.net.Drop(nil)
				c.wait("the member to detect the rollback", b.recovering)
				c.start(a.id)
				c.isolate(other.id, false)
				c.wait("the member to vote again", func() bool { return !b.recovering() })
				b.mustGet("only here", "v")
				c.check()
			})
		})
	}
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
			return &raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(f.id), To: new(l.id), Entries: []*raftpb.Entry{e}}
		}
		if err := l.node.Process(c.ctx(), batch(1<<64-1)); err == nil {
			t.Error("accepted a batch with the highest incarnation")
		}
		later := time.Now()
		supersede := func() {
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

// Two of three members are rolled back, and continue without a write that only the third has. That one keeps its
// data, and acknowledges none of their entries.
func TestMajorityRollback(t *testing.T) {
	withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
		a := c.leader()
		c.check()
		rest := []uint64{a.id%3 + 1, (a.id+1)%3 + 1}
		for _, id := range rest {
			dir := c.nodes[id].cfg.DataDir
			c.stop(id)
			must(t, os.CopyFS(dir+".image", os.DirFS(dir)))
			c.start(id)
		}
		a = c.nodes[a.id]
		a.mustPut("only here", "v")
		c.check()
		for _, id := range []uint64{a.id, rest[0], rest[1]} {
			c.stop(id)
		}
		for _, id := range rest {
			dir := c.config(id).DataDir
			must(t, errors.Join(os.RemoveAll(dir), os.Rename(dir+".image", dir)))
			c.start(id)
		}
		l := c.leader()
		l.mustPut("theirs", "v")
		id := a.id
		var told, acked atomic.Uint64
		c.net.Drop(func(m *raftpb.Message) bool {
			if m.GetType() == raftpb.MsgApp && m.GetTo() == id {
				told.Add(1)
			} else if m.GetType() == raftpb.MsgAppResp && m.GetFrom() == id && !m.GetReject() {
				acked.Store(max(acked.Load(), m.GetIndex()))
			}
			return false
		})
		a = c.start(id)
		l.fill("more", 50)
		c.wait("the member to receive entries from the others", func() bool { return told.Load() > 10 })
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
	effort.SkipIfShort(t)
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
