package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/internal/testing/effort"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/config"
	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
	"pontoon/internal/replication/consensus"
	"pontoon/internal/replication/messages"
	"pontoon/internal/replication/storage"
	"pontoon/internal/testing/cluster"
	"pontoon/internal/testing/disktest"
)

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
			sent = sent || m.GetType() == raftpb.MsgSnap && m.GetTo() == old.id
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

// memoryLog returns the first entry of the member's log in memory, and the size of all entries in bytes.
func (n *testNode) memoryLog() (first uint64, held int64) {
	n.c.t.Helper()
	ctx, cancel := context.WithTimeout(n.c.ctx(), 10*time.Second)
	defer cancel()
	err := n.node.runOnLoop(ctx, func() {
		first, _ = n.node.rules.MemLog().FirstIndex()
		last, _ := n.node.rules.MemLog().LastIndex()
		ents, _ := n.node.rules.MemLog().Entries(first, last+1, math.MaxUint64)
		for _, e := range ents {
			held += messages.EntryBytes(e)
		}
	})
	if err != nil {
		n.c.t.Fatal(err)
	}
	return first, held
}

// Between two snapshots, the log in memory does not grow without limit. A follower that needs earlier entries gets a
// snapshot that is written for it.
func TestMemoryLogIsBounded(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *config.Config) {
			cfg.SnapshotEntries, cfg.SnapshotBytes, cfg.CatchUpBytes = 1<<40, 1<<40, 64<<10
		})
		l, f := c.leader(), c.follower()
		c.isolate(f.id, true)
		large := strings.Repeat("x", 100<<10)
		for i := range 100 {
			l.mustPut(fmt.Sprintf("k%d", i%10), large)
		}
		at := f.store.state.Applied.At()
		c.wait("the leader to drop the entries that the follower lacks", func() bool {
			first, _ := l.memoryLog()
			return first > at+1
		})
		const limit = consensus.TrimEvery + 5*64<<10 + 1<<20 // between two checks, for a follower that lags, and one entry
		for _, n := range c.nodes {                          // each member trims its log when it has time
			c.wait("a short log", func() bool { _, held := n.memoryLog(); return held <= limit })
		}
		if got := l.node.status.Load().SnapshotIndex; got != 1 {
			t.Fatalf("the leader wrote a snapshot at entry %d, although none was due", got)
		}
		c.isolate(f.id, false)
		c.wait("the snapshot for the follower", func() bool { return f.node.status.Load().SnapshotIndex > 1 })
		f.mustGet("k9", large)
		l.mustPut("after", "1")
		f.mustGet("after", "1")
		c.check()
		if files, err := f.disk.Snapshots(); err != nil || len(files) != 1 {
			t.Errorf("the follower has the snapshots %v, %v; want only the one that its log starts with", files, err)
		}
	})
}

// For a connected follower that lags, the leader keeps up to four times more log in memory than usual, so that it
// needs no snapshot.
func TestMemoryLogWaitsForConnectedFollower(t *testing.T) {
	virtual(t, func(t *testing.T) {
		c := newCluster(t, 3, func(cfg *config.Config) {
			cfg.SnapshotEntries, cfg.SnapshotBytes, cfg.CatchUpBytes = 1<<40, 1<<40, 2<<20
		})
		l, f := c.leader(), c.follower()
		// Only its appends are lost.
		c.net.Drop(func(m *raftpb.Message) bool { return m.GetType() == raftpb.MsgApp && m.GetTo() == f.id })
		large := strings.Repeat("x", 100<<10)
		for i := range 60 { // 6 MiB: the log is trimmed once, and is longer than CatchUpBytes
			l.mustPut(fmt.Sprint("k", i%10), large)
		}
		c.wait("the log to be checked", func() bool {
			var due bool
			l.onLoop(func() { due = l.node.rules.MemLog().TrimDue(l.node.rules.Ticks()) })
			return !due
		})
		if first, _ := l.memoryLog(); first > f.node.status.Load().Last+1 {
			t.Errorf("the log starts at entry %d, but a connected follower has only entry %d", first, f.node.status.Load().Last)
		}
		c.net.Drop(nil)
		f.mustGet("k9", large)
		if got := f.node.status.Load().SnapshotIndex; got != 1 {
			t.Errorf("the follower got a snapshot of entry %d", got)
		}
		c.check()
	})
}
