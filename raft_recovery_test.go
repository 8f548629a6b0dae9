package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"pontoon/api"
	"pontoon/internal/base/config"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/status"
	"pontoon/internal/replication/handshake"
	"pontoon/internal/replication/storage"
	"pontoon/internal/testing/cluster"
	"pontoon/internal/testing/disktest"
	"pontoon/internal/testing/effort"
)

// This file tests how a member recovers its data: from its own snapshot and log, or from the leader's snapshot.

func TestSnapshotAndRestart(t *testing.T) {
	withCluster(t, 1, small, func(t *testing.T, c *testCluster) {
		n := c.leader()
		binary := "\x00\xff\xfe/\xc3\xa9"
		n.mustPut(binary, binary)
		n.fill("k", many())
		c.wait("a snapshot", func() bool { return n.node.status.Load().SnapshotIndex > 100 })
		c.stop(1)
		n = c.start(1)
		n.mustGet(binary, binary)
		if n.keys() != many()+1 {
			t.Fatalf("%d keys after the restart, want %d", n.keys(), many()+1)
		}
		c.check()
	})
}

// Members can be restarted while clients write and snapshots are written.
func TestRestartsDuringWrites(t *testing.T) {
	withCluster(t, 3, small, func(t *testing.T, c *testCluster) {
		c.leader()
		done, writer := make(chan struct{}), c.nodes[1]
		go func() {
			defer close(done)
			writer.fill("k", many())
		}()
		victim := c.nodes[3]
		for range 3 {
			select {
			case <-victim.store.state.Applied.Wait(victim.store.state.Applied.At() + 100):
			case <-done: // the restarts took longer than the writes
			}
			must(t, c.stop(3))
			victim = c.start(3)
		}
		<-done
		c.check()
		if got := c.nodes[3].keys(); got != many()+1 {
			t.Fatalf("%d keys on the restarted member, want %d", got, many()+1)
		}
	})
}

// Each snapshot contains the data at one log entry, although clients write meanwhile.
func TestSnapshotsAreConsistent(t *testing.T) {
	withCluster(t, 1, small, func(t *testing.T, c *testCluster) {
		n := c.leader()
		n.fill("k", 2*many())
		c.wait("snapshots", func() bool { return n.node.status.Load().SnapshotIndex > 200 })
		files, err := n.disk.Snapshots()
		if err != nil || len(files) == 0 {
			t.Fatal(files, err)
		}
		for _, i := range files {
			h, state, err := n.disk.ReadSnapshot(i)
			if errors.Is(err, os.ErrNotExist) {
				continue // purged meanwhile
			}
			if err != nil || h.Index != i || state.Applied() != i {
				t.Fatalf("snapshot %d: header %d, state %d, %v", i, h.Index, state.Applied(), err)
			}
			if err := state.Check(); err != nil {
				t.Fatalf("snapshot %d: %v", i, err)
			}
		}
	})
}

// A member can start from a snapshot if there are no log entries after it (etcd#7098).
func TestServesAfterStartFromSnapshot(t *testing.T) {
	withCluster(t, 1, small, func(t *testing.T, c *testCluster) {
		n := c.leader()
		n.mustPut("k", "v")
		before := n.node.status.Load().SnapshotIndex
		n.node.requestSnapshot()
		c.wait("the snapshot", func() bool { return n.node.status.Load().SnapshotIndex > before })
		c.stop(1)
		n = c.start(1)
		if at := n.store.state.Applied.At(); at < 2 {
			t.Fatalf("starts at entry %d", at)
		}
		n.mustPut("k", "w")
		n.mustGet("k", "w")
	})
}

// The log that a member loads starts after its snapshot (etcd#7056).
func TestLogStartsAfterSnapshot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disktest.SmallSegments(t, 16<<10)
		c := newCluster(t, 1, small)
		c.leader().fill("k", many())
		c.stop(1)
		r := loadDisk(t, 1, c.config(1).DataDir)
		if r.Snap.Index < 100 || r.State.Applied() != r.Snap.Index {
			t.Fatalf("snapshot %d, state %d", r.Snap.Index, r.State.Applied())
		}
		if len(r.Entries) > 0 && r.Entries[0].GetIndex() != r.Snap.Index+1 {
			t.Fatalf("the log begins with entry %d", r.Entries[0].GetIndex())
		}
		for range 3 {
			c.start(1)
			c.leader().mustHaveMany()
			c.stop(1)
		}
	})
}

// A member keeps one snapshot and the log after it.
func TestPurge(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disktest.SmallSegments(t, 16<<10)
		c := newCluster(t, 1, small)
		n := c.leader()
		n.fill("k", 2*many())
		n.mustPut("last", "x")
		want := n.stateHash()
		var files []uint64
		c.wait("one snapshot, and only one segment that starts before it", func() bool {
			var err error
			if files, err = n.disk.Snapshots(); err != nil || len(files) != 1 || files[0] < 100 {
				return false
			}
			before := 0
			for _, s := range disktest.Segments(t, n.cfg.DataDir) {
				var seq, first uint64
				if _, err := fmt.Sscanf(filepath.Base(s), "%016x-%016x.wal", &seq, &first); err != nil {
					t.Fatal(err)
				}
				if first < files[0] {
					before++
				}
			}
			return before == 1
		})
		c.stop(1)
		n = c.start(1)
		c.leader().mustGet("last", "x")
		if got := n.stateHash(); got != want {
			t.Error("loading the snapshot yields different data")
		}
	})
}

// The previous snapshot is deleted within two seconds, even if no client writes after the new one.
func TestIdleClusterPurges(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *config.Config) { cfg.TickInterval = config.Default().TickInterval })
		c.leader().mustPut("k", "first")
		c.waitForCheckpoint()
		c.leader().mustPut("k", "v")
		begin := time.Now()
		for _, n := range c.nodes {
			n.mustGet("k", "v")
			n.node.requestSnapshot()
		}
		for _, n := range c.nodes {
			c.wait("only the new snapshot", func() bool {
				files, err := n.disk.Snapshots()
				return err == nil && len(files) == 1 && files[0] > 1
			})
		}
		if took := time.Since(begin); took > 2*time.Second {
			t.Errorf("deleted after %v", took)
		}
	})
}

func TestFailedSnapshotStopsMember(t *testing.T) {
	withCluster(t, 1, small, func(t *testing.T, c *testCluster) {
		n := c.leader()
		n.mustPut("k", "v")
		must(t, os.Rename(n.disk.SnapshotDir(), n.disk.SnapshotDir()+".away"))
		must(t, os.WriteFile(n.disk.SnapshotDir(), []byte("not a directory"), 0o600))
		for i := 0; ; i++ {
			if _, err := n.store.put(c.ctx(), fmt.Sprint(i), []byte("v")); err != nil {
				break
			}
			if i > 5000 {
				t.Fatal("the member did not write a snapshot")
			}
		}
		n.ends()
		if err := c.stop(1); !errors.Is(err, storage.ErrDisk) || !strings.Contains(err.Error(), "write snapshot") {
			t.Fatalf("ended with %v", err)
		}
		dir := n.disk.SnapshotDir()
		must(t, errors.Join(os.Remove(dir), os.Rename(dir+".away", dir)))
		c.start(1)
		c.leader().mustGet("k", "v")
	})
}

// A copy of the data directory is what a crash of the process leaves. Each copy that is taken during writes and
// snapshots can be loaded, and has the writes that were acknowledged before.
func TestCrashDuringWrites(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disktest.SmallSegments(t, 32<<10)
		c := newCluster(t, 1, small)
		c.leader()
		c.stop(1)
		var acked atomic.Int64
		images := map[string]int64{} // path → last acknowledged write
		saves, from, to := 0, os.DirFS(c.config(1).DataDir), t.TempDir()
		n := c.startWith(1, onWrite(func(_ cluster.Write, write func() error) error {
			if saves++; saves%40 == 0 {
				before, image := acked.Load(), filepath.Join(to, fmt.Sprint(saves))
				if err := os.CopyFS(image, from); err == nil { // it fails if a file is deleted meanwhile
					images[image] = before
				}
			}
			return write()
		}))
		c.leader()
		for i := range effort.Pick[int64](240, 500) {
			n.mustPut(fmt.Sprintf("k%06d", i), strings.Repeat("x", 300))
			acked.Store(i)
		}
		c.stop(1)
		if len(images) < 5 {
			t.Fatalf("only %d copies", len(images))
		}
		for dir, before := range images {
			r := loadDisk(t, 1, dir)
			for _, e := range r.Entries {
				if e.GetType() == raftpb.EntryNormal && len(e.GetData()) > 0 {
					disktest.Apply(t, r.State, e)
				}
			}
			if _, ok := r.State.Get(fmt.Sprintf("k%06d", before)); !ok {
				t.Errorf("write %d was acknowledged, but is not in the copy", before)
			}
		}
	})
}

// A follower that lacks entries which the leader has compacted gets a snapshot. If the snapshot is lost, the leader
// sends another one: raft sends nothing else until it learns about the loss.
func TestFollowerCatchesUpBySnapshot(t *testing.T) {
	withCluster(t, 3, small, func(t *testing.T, c *testCluster) {
		l, f := c.leader(), c.follower()
		c.isolate(f.id, true)
		l.fill("k", many())
		l.waitForCompaction(f.store.state.Applied.At())
		var sent atomic.Int64
		c.net.Drop(func(m *raftpb.Message) bool { return m.GetType() == raftpb.MsgSnap && sent.Add(1) == 1 })
		c.isolate(f.id, false)
		<-f.store.state.Applied.Wait(l.store.state.Applied.At())
		c.check()
		if n := sent.Load(); n < 2 {
			t.Errorf("%d snapshots were sent, want 2 or more", n)
		}
		if f.keys() != many()+1 {
			t.Fatalf("%d keys, want %d", f.keys(), many()+1)
		}
		// After a restart, the member starts from that snapshot.
		c.stop(f.id)
		f = c.start(f.id)
		f.mustHaveMany()
	})
}

// A follower can catch up while the leader compacts its log constantly. This caused a panic with ErrCompacted.
func TestFollowerFarBehindWhileLeaderCompacts(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *config.Config) { cfg.SnapshotEntries, cfg.CatchUpBytes = 5, 0 })
		l, f := c.leader(), c.follower()
		done := make(chan struct{})
		go func() {
			defer close(done)
			l.fill("k", many())
		}()
		for cut := true; ; cut = !cut {
			c.isolate(f.id, cut)
			at := l.store.state.Applied.At()
			select {
			case <-l.store.state.Applied.Wait(at + 20):
				continue
			case <-done:
			}
			break
		}
		c.isolate(f.id, false)
		c.check()
		if got := f.keys(); got != many()+1 {
			t.Fatalf("%d keys, want %d", got, many()+1)
		}
	})
}

// If the disk damages a snapshot that a follower needs, the leader writes a new one, even if there are no new
// entries, so that both snapshots have the same index.
func TestDamagedSnapshotIsReplaced(t *testing.T) {
	t.Parallel()
	for name, harm := range map[string]func(t *testing.T, path string){
		"flipped": func(t *testing.T, path string) {
			disktest.Rewrite(t, path, func(b []byte) []byte { b[len(b)*2/3] ^= 1; return b })
		},
		"cut": func(t *testing.T, path string) {
			disktest.Rewrite(t, path, func(b []byte) []byte { return b[:len(b)/2] })
		},
		"gone": func(t *testing.T, path string) {
			must(t, os.Remove(path))
		},
	} {
		t.Run(name, func(t *testing.T) {
			virtual(t, func(t *testing.T) {
				c := newCluster(t, 3, func(cfg *config.Config) {
					cfg.SnapshotEntries, cfg.CatchUpBytes = 1<<40, 1<<10
				})
				l, f := c.leader(), c.follower()
				c.check()
				c.isolate(f.id, true)
				l.fill("k", 300)
				at := l.store.state.Applied.At()
				l.node.requestSnapshot()
				c.wait("a snapshot of the last entry", func() bool { return l.node.status.Load().SnapshotIndex >= at })
				index := l.node.status.Load().SnapshotIndex
				l.onLoop(func() {
					if err := l.node.rules.MemLog().Compact(index); err != nil && !errors.Is(err, raft.ErrCompacted) {
						t.Error(err)
					}
				})
				harm(t, l.disk.SnapshotPath(index))
				c.isolate(f.id, false)
				c.wait("the follower", func() bool { return f.store.state.Applied.At() >= at })
				if _, err := l.disk.VerifySnapshot(l.node.status.Load().SnapshotIndex); err != nil {
					t.Errorf("the newest snapshot: %v", err)
				}
				c.check()
				c.stop(l.id) // it can start from the new snapshot
				c.start(l.id)
				c.check()
			})
		})
	}
}

// A snapshot must match its message and this cluster. Nothing remains of a rejected one.
func TestRejectedSnapshots(t *testing.T) {
	withCluster(t, 1, nil, func(t *testing.T, c *testCluster) {
		n := c.leader()
		n.mustPut("k", "v") // so that the leader's first entry is committed
		const at = 1 << 40
		table, term := n.node.Table(), n.node.status.Load().Term
		file := func(index uint64, members *membership.Table) io.Reader {
			state := kv.NewState()
			state.SetApplied(index)
			header, err := json.Marshal(storage.SnapshotHeader{Index: index, Term: term, Members: members})
			must(t, err)
			var b bytes.Buffer
			must(t, kv.WriteSnapshot(&b, header, state))
			return &b
		}
		meta := &raftpb.SnapshotMetadata{Index: new(uint64(at)), Term: new(term), ConfState: membership.ConfState(table)}
		good := &raftpb.Snapshot{Metadata: meta}
		foreign := *table
		foreign.ClusterID++
		for name, x := range map[string]struct {
			message *raftpb.Snapshot
			file    io.Reader
		}{
			"no snapshot in the message": {nil, file(at, table)},
			"no metadata in the message": {&raftpb.Snapshot{}, file(at, table)},
			"garbage":                    {good, strings.NewReader("garbage")},
			"another index":              {good, file(at+1, table)},
			"another cluster":            {good, file(at, &foreign)},
		} {
			n.checkUnchanged(t, func() {
				m := &raftpb.Message{Type: raftpb.MsgSnap.Enum(), From: new(uint64(2)), To: new(n.id), Term: new(term)}
				m.Snapshot = x.message
				if err := n.node.ReceiveSnapshot(c.ctx(), m, x.file); err == nil {
					t.Errorf("%s: accepted", name)
				}
			})
			if left, err := os.ReadDir(n.disk.SnapshotDir()); err != nil || len(left) != 1 {
				t.Errorf("%s: left %v, %v", name, left, err)
			}
		}
	})
}

// A leader that is cut off collects entries that are never committed. The others continue, compact their log, and
// send it a snapshot. After a restart, it must not have the old entries.
func TestOldLeaderInstallsSnapshot(t *testing.T) {
	withCluster(t, 3, small, func(t *testing.T, c *testCluster) {
		var old *testNode
		c.wait("a leader", func() (leads bool) {
			old = c.leader()
			old.mustPut("k", "v")
			old.onLoop(func() {
				if leads = old.node.raw.BasicStatus().RaftState == raft.StateLeader; !leads {
					return
				}
				c.isolate(old.id, true)
				for i := range 150 {
					if err := old.node.raw.Propose(testBatch("lost", fmt.Sprint(i))); err != nil {
						t.Errorf("entry %d: %v", i, err)
					}
				}
				old.node.tasks.Wake()
			})
			return leads
		})
		var next *testNode
		c.wait("another leader", func() bool {
			for _, n := range c.nodes {
				if l := c.nodes[n.store.Leader()]; n != old && l != nil && l != old {
					next = l
				}
			}
			return next != nil
		})
		for i := range 60 {
			next.mustPut(fmt.Sprint("k", i), strings.Repeat("x", 200))
		}
		for _, n := range c.nodes { // any of them may become the leader
			if n != old {
				n.waitForCompaction(9)
			}
		}
		ours, theirs := uint64(0), next.node.status.Load().Last
		old.onLoop(func() { ours = old.node.status.Load().Last })
		if ours <= theirs {
			t.Fatalf("the old leader has %d entries, and the others %d; the test needs more on the old leader", ours, theirs)
		}
		// The old leader gets the snapshot, but no entry after it. It rejects earlier ones, which shows a new leader that it
		// needs a snapshot.
		sent := false
		c.net.Drop(func(m *raftpb.Message) bool {
			if m.GetType() == raftpb.MsgSnap && m.GetTo() == old.id {
				sent = true
			}
			return sent && m.GetType() == raftpb.MsgApp && m.GetTo() == old.id && len(m.GetEntries()) > 0
		})
		c.isolate(old.id, false)
		c.wait("the snapshot", func() bool { return old.node.status.Load().SnapshotIndex > 10 })
		c.stop(old.id)
		r := loadDisk(t, old.id, old.cfg.DataDir)
		if n := len(r.Entries); n > 0 {
			t.Errorf("after snapshot %d of term %d, there are %d entries, the first of term %d",
				r.Snap.Index, r.Snap.Term, n, r.Entries[0].GetTerm())
		}
		c.net.Drop(nil)
		c.start(old.id)
		c.check()
	})
}

// A member can start after a crash right before or after it installed a snapshot: the hard state never refers to a
// snapshot that the log does not have (etcd#10219, #13929).
func TestCrashWhileInstalling(t *testing.T) {
	t.Parallel()
	for _, late := range []bool{false, true} {
		t.Run(fmt.Sprintf("late=%v", late), func(t *testing.T) {
			withCluster(t, 3, small, func(t *testing.T, c *testCluster) {
				l, f := c.leader(), c.follower()
				l.mustPut("k", "v")
				c.stop(f.id)
				f = c.startWith(f.id, onWrite(func(w cluster.Write, write func() error) error {
					if w != cluster.Install {
						return write()
					}
					if late {
						return errors.Join(write(), errInjected)
					}
					return errInjected
				}))
				c.leader()
				c.isolate(f.id, true)
				l.fill("k", many())
				l.waitForCompaction(f.store.state.Applied.At())
				c.isolate(f.id, false)
				f.ends()
				if err := c.stop(f.id); !errors.Is(err, storage.ErrDisk) {
					t.Fatalf("ended with %v", err)
				}
				f = c.start(f.id)
				c.leader()
				f.mustHaveMany()
				c.check()
			})
		})
	}
}

// Members save what they promise before they send the promise, during elections, transfers, appends, and snapshots.
// See cluster.Recorder.
func TestPromisesAreSavedFirst(t *testing.T) {
	withCluster(t, 3, small, func(t *testing.T, c *testCluster) {
		recs := map[uint64]*cluster.Recorder{}
		for id := range uint64(3) {
			id++
			c.stop(id)
			c.startWith(id, func(d *storage.Store, r *storage.Loaded) diskStore {
				recs[id] = cluster.NewRecorder(t, id, d, r)
				return recs[id]
			})
		}
		c.net.Drop(func(m *raftpb.Message) bool {
			if r := recs[m.GetFrom()]; r != nil { // otherwise the message only asks for a connection
				r.CheckMessage(m)
			}
			return false
		})
		c.leader()
		for round := range effort.Pick(2, 3) {
			l, f := c.leader(), c.follower()
			c.isolate(f.id, true)
			l.fill(fmt.Sprint(round, "-"), many())
			l.waitForCompaction(f.store.state.Applied.At())
			c.isolate(f.id, false)
			<-f.store.state.Applied.Wait(l.store.state.Applied.At())
			c.transferTo(f.id)
		}
		c.check()
		var sum cluster.Counts
		for _, r := range recs {
			n := r.Counts()
			sum.Installs += n.Installs
			sum.Releases += n.Releases
			sum.Promises += n.Promises
		}
		if sum.Installs == 0 || sum.Releases == 0 || sum.Promises < 10 {
			t.Fatalf("there was too little to check: %+v", sum)
		}
	})
}

// largeValue returns a different value for each key. 200 of them exceed both a transaction and the recent history.
func largeValue(key string) string { return fmt.Sprintf("%*s", 64<<10, key) }

// A delete can be undone after all members have restarted from a snapshot and the leader has changed. In the long
// version of the test, the delete is larger than the recent history.
func TestUndoAfterRestart(t *testing.T) {
	withCluster(t, 3, small, func(t *testing.T, c *testCluster) {
		const tooMany = 200 // for one transaction
		keys := effort.Pick(20, tooMany)
		first := c.leader()
		for i := range keys {
			key := fmt.Sprintf("app/%03d", i)
			first.mustPut(key, largeValue(key))
		}
		mistake := kv.Command{Op: kv.OpDeleteRange, Span: record.Prefix("app/"), Wall: time.Now().UnixMilli()}
		deleted, err := first.store.Propose(c.ctx(), &mistake)
		must(t, err)
		index := first.store.state.Applied.At()
		_, err = first.store.Propose(c.ctx(), &kv.Command{Op: kv.OpCompact, Revision: deleted.Revision})
		must(t, err)

		c.wait("snapshots after the delete", func() bool {
			first.fill("other/", 20)
			return snapshotsInclude(c, index)
		})
		for id := uint64(1); id <= 3; id++ {
			must(t, c.stop(id))
			if loaded := loadDisk(t, id, c.config(id).DataDir); loaded.Snap.Index < index {
				t.Fatalf("member %d would replay the delete from its log", id)
			}
		}
		for id := uint64(1); id <= 3; id++ {
			if id != first.id {
				c.start(id)
			}
		}
		c.leader()
		c.start(first.id)
		c.level()

		// One member makes the plan, and another one applies it.
		var plan api.Plan
		status, body := c.leader().httpAPI()("GET", "/v1/undo?prefix=app/", "")
		must(t, json.Unmarshal([]byte(body), &plan))
		isComplete := int(plan.Create.Count) == keys && plan.NotAtomic == (keys == tooMany)
		if status != http.StatusOK || !isComplete || plan.Revision != deleted.Revision-1 {
			t.Fatalf("plan: %d %.500s", status, body)
		}
		target := fmt.Sprintf("/v1/undo?change=%s&base=%d", plan.Change.Change(), plan.Base)
		if status, body := c.follower().httpAPI()("POST", target, ""); status != http.StatusOK {
			t.Fatalf("undo: %d %s", status, body)
		}
		for i := range keys {
			key := fmt.Sprintf("app/%03d", i)
			c.nodes[first.id].mustGet(key, largeValue(key))
		}
		c.check()
	})
}

// snapshotsInclude reports whether the snapshots of all members include a log entry.
func snapshotsInclude(c *testCluster, index uint64) bool {
	for _, n := range c.nodes {
		if files, err := n.disk.Snapshots(); err != nil || files[0] < index { // a start uses the oldest one
			return false
		}
	}
	return true
}

// These tests cover restarts, and disks that fail or were rolled back.

// A member without data must not report that a key does not exist, not even to stale reads.
func TestNoReadsWithoutData(t *testing.T) {
	withCluster(t, 3, nil, func(t *testing.T, c *testCluster) {
		c.leader().fill("k", 50)
		c.isolate(4, true)
		f := c.join(4)
		stale := frontend.ReadOptions{Consistency: frontend.Stale}
		if _, _, err := f.store.Get(c.ctx(), "k00001", stale); !errors.Is(err, errs.NoState) {
			t.Errorf("a stale read: %v", err)
		}
		err := f.store.Read(c.ctx(), stale, replica.LongRead, func(*kv.View) error { return nil })
		if !errors.Is(err, errs.NoState) {
			t.Errorf("a stale list: %v", err)
		}
		later := make(chan error, 1)
		go func() { // min_revision waits for the state
			options := frontend.ReadOptions{Consistency: frontend.Stale, MinRevision: 50}
			_, _, err := f.store.Get(c.ctx(), "k00001", options)
			later <- err
		}()
		c.wait("the read to wait", func() bool { return f.store.state.Revision.Waiting() > 0 })
		c.isolate(f.id, false)
		if err := <-later; err != nil {
			t.Errorf("a stale read with min_revision: %v", err)
		}
		c.check()
		if _, _, err := f.store.Get(c.ctx(), "k00001", frontend.ReadOptions{Consistency: frontend.Stale}); err != nil {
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
			h, err := n.store.History(c.ctx(), frontend.ReadOptions{Consistency: frontend.Stale})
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
		must(t, c.nodes[a].store.RemoveMember(c.ctx(), removed, membership.KeepQuorum))
		c.nodes[a].fill("k", 20)
		restore()
		c.net.Drop(func(m *raftpb.Message) bool { return m.GetType() != handshake.Hello })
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
		stale := frontend.ReadOptions{Consistency: frontend.Stale}
		if _, _, err := a.store.Get(c.ctx(), "only here", stale); err != nil {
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
						calls++
						tooEarly := w == cluster.SaveEntries && calls <= 20
						if !armed.Load() || w != op || tooEarly {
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
