package consensus

import (
	"errors"
	"testing"

	"go.etcd.io/raft/v3"

	"pontoon/internal/data/leaseclock"
	"pontoon/internal/replication/consistency"
	"pontoon/internal/replication/storage"
)

// Other goroutines see a change only after Publish, and are not woken without one.
func TestPublish(t *testing.T) {
	n := newTestNode(t)
	n.lead(t)
	n.Publish()
	changed, status := n.RaftStatus.Watch()
	if status.Lead != n.Config.ID || status.Last != n.last() || status.LastTerm != status.Term {
		t.Errorf("published %+v", status)
	}

	n.Publish()
	select {
	case <-changed:
		t.Error("an unchanged status was published again")
	default:
	}
}

// A member stops offering its snapshot when its data turns out to be wrong. It does offer a snapshot that it later
// receives from the leader.
func TestWrongDataWithdrawsSnapshot(t *testing.T) {
	n := newTestNode(t)
	n.Observe(n.ApplyStatus.Load())
	_, err := n.memLog.Snapshot()
	must(t, err)

	n.diverge()
	n.Observe(n.ApplyStatus.Load())
	if _, err := n.memLog.Snapshot(); !errors.Is(err, raft.ErrSnapshotTemporarilyUnavailable) {
		t.Errorf("the snapshot of wrong data is still offered to followers: %v", err)
	}

	n.snapshotInstalled(storage.SnapshotHeader{Index: 1, Term: 1, Members: n.table()})
	n.setClock(leaseclock.ClockState{Clock: 1}) // any change; the data is wrong until the snapshot is loaded
	n.Observe(n.ApplyStatus.Load())
	if _, err := n.memLog.Snapshot(); err != nil {
		t.Errorf("requesting the snapshot from the leader returned %v, want no error", err)
	}
}

// If a clock advance has left work for the next one, the leader does not wait for a tick.
func TestOverdueClockAdvancesAtOnce(t *testing.T) {
	n := newLeader(t)
	before := n.last()
	n.setClock(leaseclock.ClockState{Term: n.leadership.Term, Active: true, Unfinished: true})
	n.Observe(n.ApplyStatus.Load())
	n.settle(t)
	if got := n.last() - before; got != 1 {
		t.Errorf("the leader has proposed %d entries", got)
	}
}

// Clients wait while a member is suspect, so it reports its checksum without waiting for a tick.
func TestSuspectMemberReportsAtOnce(t *testing.T) {
	n := newFollower(t)
	applied := n.ApplyStatus.Load()
	applied.Consistency = consistency.Summary{Status: consistency.Suspect, Compared: consistency.Checkpoint{Index: 1}}
	n.ApplyStatus.Store(applied)
	if got := len(n.proposedBy(t, func() { n.Observe(applied) })); got != 1 {
		t.Errorf("the member proposed %d entries, want 1", got)
	}
}
