package consensus

import (
	"slices"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/data/kv"
	"pontoon/internal/data/leaseclock"
	"pontoon/internal/replication/consistency"
	"pontoon/internal/replication/fsm"
	"pontoon/internal/replication/storage"
)

// newOnlyMember returns the leader of a cluster without other members.
func newOnlyMember(t *testing.T) *testNode {
	n := restoreTestNode(t, func(disk *storage.Loaded) { disk.Snap.Members.Members = disk.Snap.Members.Members[:1] })
	n.wait(t, 3*time.Second)
	return n
}

// newLeaderAtBarrier returns a leader that must not append, because the commit of a change is not on its disk yet.
func newLeaderAtBarrier(t *testing.T) *testNode {
	n := newLeader(t)
	n.hung = true
	must(t, n.node.ProposeConfChange(removalOf3(t)))
	n.settle(t)
	n.follow(t, 1, 2, 3)
	return n
}

// proposedBy calls f, and returns the batches that the member then appends to its log or forwards to the leader.
// It discards a Ready, so the member cannot be used afterward.
func (n *testNode) proposedBy(t *testing.T, f func()) []kv.Batch {
	t.Helper()
	f()
	rd := n.node.Ready()
	entries := rd.Entries
	for _, m := range rd.Messages {
		if m.GetType() == raftpb.MsgProp {
			entries = append(entries, m.GetEntries()...)
		}
	}
	proposed := make([]kv.Batch, len(entries))
	for i, e := range entries {
		must(t, kv.DecodeBatch(e.GetData(), &proposed[i]))
	}
	return proposed
}

// Only a leader advances the lease clock, and only while it may append and its data is not in doubt.
func TestWhoAdvancesClock(t *testing.T) {
	for name, x := range map[string]struct {
		start  func(*testing.T) *testNode
		status consistency.Status
		want   int
	}{
		"a leader":                {newLeader, consistency.Consistent, 1},
		"a suspect leader":        {newLeader, consistency.Suspect, 0},
		"a diverged leader":       {newLeader, consistency.Diverged, 0},
		"a leader at the barrier": {newLeaderAtBarrier, consistency.Consistent, 0},
		"a follower":              {newFollower, consistency.Consistent, 0},
	} {
		n := x.start(t)
		n.ApplyStatus.Store(fsm.ApplyStatus{Consistency: consistency.Summary{Status: x.status}})
		n.setClock(leaseclock.ClockState{Term: n.leadership.Term, Active: true, Unfinished: true})
		if got := len(n.proposedBy(t, n.Tick)); got != x.want {
			t.Errorf("%s proposed %d clock advances, want %d", name, got, x.want)
		}
	}
}

// A leader proposes checkpoints, each with its checksum at the previous one. A suspect member reports its own checksum.
func TestProposedChecksums(t *testing.T) {
	elected := func(t *testing.T) *testNode {
		n := newTestNode(t)
		n.lead(t)
		return n
	}
	changed := consistency.Summary{
		Newest:   consistency.Checkpoint{Index: 9, Checksum: 99, Comparable: true},
		Compared: consistency.Checkpoint{Index: 7, Checksum: 77, Comparable: true},
		Wanted:   true,
	}
	unchanged := changed
	unchanged.Wanted = false
	restarted := changed
	restarted.Newest.Comparable = false
	suspect := changed
	suspect.Status = consistency.Suspect
	diverged := changed
	diverged.Status = consistency.Diverged

	checkpoint := kv.Checksum{Member: 1, Checkpoint: true, Index: 9, Sum: 99}
	report := kv.Checksum{Member: 1, Index: 7, Sum: 77}
	for name, x := range map[string]struct {
		start   func(*testing.T) *testNode
		summary consistency.Summary
		want    []kv.Checksum
	}{
		"a leader":                         {newLeader, changed, []kv.Checksum{checkpoint}},
		"an idle leader":                   {newLeader, unchanged, nil},
		"a restarted leader":               {newLeader, restarted, []kv.Checksum{{Member: 1, Checkpoint: true}}},
		"a suspect leader":                 {newLeader, suspect, []kv.Checksum{report, checkpoint}},
		"a diverged leader":                {newLeader, diverged, nil},
		"a leader at the barrier":          {newLeaderAtBarrier, suspect, nil},
		"a leader before its first commit": {elected, changed, nil},
		"a follower":                       {newFollower, changed, nil},
		"a suspect follower":               {newFollower, suspect, []kv.Checksum{report}},
		"the only member":                  {newOnlyMember, changed, nil},
		"the only member, still suspect":   {newOnlyMember, suspect, []kv.Checksum{report, checkpoint}},
	} {
		n := x.start(t)
		n.ticks += consistency.CheckpointTicks
		n.ApplyStatus.Store(fsm.ApplyStatus{Consistency: x.summary})
		var got []kv.Checksum
		for _, b := range n.proposedBy(t, n.Tick) {
			sum, _ := b.Checksum()
			got = append(got, sum)
		}
		if !slices.Equal(got, x.want) {
			t.Errorf("%s proposed %+v, want %+v", name, got, x.want)
		}
	}
}
