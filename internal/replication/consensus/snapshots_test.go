package consensus

import (
	"testing"

	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/membership"
	"pontoon/internal/replication/storage"
)

// offeredSnapshot returns the index of the snapshot that a follower would get, or 0 if there is none.
func (n *testNode) offeredSnapshot() uint64 {
	snapshot, _ := n.memLog.Snapshot()
	return snapshot.GetMetadata().GetIndex()
}

// A joining member starts without a member table. It takes the table from its first snapshot, and can pass that
// snapshot on.
func TestFirstSnapshotOfJoiningMember(t *testing.T) {
	var header storage.SnapshotHeader
	n := restoreTestNode(t, func(disk *storage.Loaded) {
		header = storage.SnapshotHeader{Index: 7, Term: 2, Members: disk.Snap.Members}
		disk.Snap = storage.SnapshotHeader{}
		disk.Hard = &raftpb.HardState{}
	})
	m := message(raftpb.MsgSnap, 2, 2)
	m.Snapshot = header.Raft()
	must(t, n.CheckSnapshot(m, header))
	n.Step(m)
	n.round(t)
	n.write.Installed = header
	n.Saved()
	if n.table() != header.Members {
		t.Errorf("the member table is %+v, want %+v", n.table(), header.Members)
	}
	if got := n.offeredSnapshot(); got != 7 {
		t.Errorf("followers would get snapshot %d, want 7", got)
	}
}

// Followers get the newest snapshot only if they can continue from it. Otherwise a new one is requested.
func TestUnsuitableSnapshotIsReplaced(t *testing.T) {
	for name, x := range map[string]struct {
		event    func(*testNode)
		suitable bool
	}{
		"the log follows it":        {func(*testNode) {}, true},
		"a gap before the log":      {func(n *testNode) { must(t, n.memLog.Compact(2)) }, false},
		"a later membership change": {func(n *testNode) { n.ApplyChange(removalEntry(t, 2)) }, false},
		"its file is lost":          {func(n *testNode) { n.SnapshotLost(1) }, false},
		"another file is lost":      {func(n *testNode) { n.SnapshotLost(5) }, true},
	} {
		n := newTestNode(t)
		n.take(t, appendAfterFirst(entry(2, 2)))
		x.event(n)
		requested := false
		n.RequestSnapshot = func() { requested = true }
		if offered := n.offeredSnapshot() == 1; offered != x.suitable || requested == x.suitable {
			t.Errorf("%s: the snapshot is offered: %v, and a new one is requested: %v; want %v and %v",
				name, offered, requested, x.suitable, !x.suitable)
		}
	}
}

// If the file of the newest snapshot is lost, a new snapshot is requested before any follower needs it.
func TestLostSnapshotIsRewritten(t *testing.T) {
	n := newTestNode(t)
	requested := false
	n.RequestSnapshot = func() { requested = true }
	if newest := n.SnapshotLost(1); !newest || !requested {
		t.Errorf("SnapshotLost returns %v, and a snapshot is requested: %v; want both", newest, requested)
	}
}

// A leader keeps the entries that a follower needs to catch up, but not for a follower that has gone silent.
func TestLogIsKeptForFollower(t *testing.T) {
	startTransfer := func(n *testNode) { n.StartSnapshotTransfer(3, n.offeredSnapshot()) }
	raftSendsSnapshot := func(n *testNode) {
		must(t, n.memLog.Compact(n.offeredSnapshot()))
		n.node.ReportUnreachable(3)
		n.take(t, message(raftpb.MsgHeartbeatResp, 3, n.leadership.Term))
	}
	for name, x := range map[string]struct {
		entries int // after the snapshot; member 3 lacks them
		event   func(*testNode)
		silent  bool
		kept    bool
	}{
		"lags a little":               {entries: 3, kept: true},
		"lags a little, and is gone":  {entries: 3, silent: true},
		"lags too far":                {entries: 10},
		"waits for a snapshot":        {entries: 10, event: (*testNode).wantSnapshot, kept: true},
		"has waited, and is gone":     {entries: 10, event: (*testNode).wantSnapshot, silent: true},
		"is about to get a snapshot":  {entries: 10, event: raftSendsSnapshot, kept: true},
		"is silent during a transfer": {entries: 10, event: startTransfer, silent: true, kept: true},
	} {
		n := newLeader(t)
		n.Config.CatchUpBytes = 1500
		n.append(t, 10)
		snapshot := n.last()
		n.memLog.newest = snapshotOf(snapshot, n.leadership.Term, membership.ConfState(n.table()))
		for range x.entries {
			n.append(t, 1000)
		}
		n.follow(t, followerTicks/2, 2)
		if x.event != nil {
			x.event(n)
		}
		if x.silent {
			for range followerTicks + 1 {
				n.Tick()
				n.acknowledge(t, 2, n.last())
			}
		}

		n.trimLog()
		if first, _ := n.memLog.FirstIndex(); (first <= snapshot+1) != x.kept {
			t.Errorf("the follower %s: the log starts at entry %d; want entry %d to be kept: %v",
				name, first, snapshot+1, x.kept)
		}
	}
}
