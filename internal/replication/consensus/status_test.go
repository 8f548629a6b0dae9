package consensus

import (
	"errors"
	"testing"

	"go.etcd.io/raft/v3"

	"pontoon/internal/data/leaseclock"
)

// Other goroutines see a change only after Publish, and are not woken without one.
func TestPublish(t *testing.T) {
	n := newTestNode(t)
	n.lead(t)
	n.Publish()
	changed, status := n.RaftStatus.Watch()
	if status.Lead != n.Config.ID || status.Last != n.last() {
		t.Errorf("published %+v", status)
	}

	n.Publish()
	select {
	case <-changed:
		t.Error("an unchanged status was published again")
	default:
	}
}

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
