package consensus

import (
	"errors"
	"slices"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	progress "go.etcd.io/raft/v3/tracker"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/internal/base/membership"
)

var errRefused = errors.New("connection refused")

// newSnapshotSender returns a leader whose follower 3 needs a snapshot, and the transfer of that snapshot.
func newSnapshotSender(t *testing.T) (*testNode, *SnapshotTransfer) {
	t.Helper()
	n := newLeader(t)
	n.append(t, 10)
	n.follow(t, 1, 2)
	n.memLog.newest = snapshotOf(n.last(), n.leadership.Term, membership.ConfState(n.table()))
	must(t, n.memLog.Compact(n.last()))
	n.node.ReportUnreachable(3)
	transfer, _ := n.awaitTransfer(t, func() { n.follow(t, 1, 2) })
	return n, transfer
}

// awaitTransfer calls tick until raft requests a snapshot. It returns the transfer, and how much time has passed.
func (n *testNode) awaitTransfer(t *testing.T, tick func()) (*SnapshotTransfer, time.Duration) {
	t.Helper()
	isSnapshot := func(m *raftpb.Message) bool { return m.GetType() == raftpb.MsgSnap }
	for waited := n.Config.TickInterval; waited <= 2*MaxSnapshotPause; waited += n.Config.TickInterval {
		n.sent = nil
		tick()
		if i := slices.IndexFunc(n.sent, isSnapshot); i >= 0 {
			m := n.sent[i]
			return n.StartSnapshotTransfer(m.GetTo(), m.GetSnapshot().GetMetadata().GetIndex()), waited
		}
	}
	t.Fatalf("raft requested no snapshot within %v, want one", 2*MaxSnapshotPause)
	return nil, 0
}

// failTransfers fails a transfer and its successors. It returns the next transfer, and the pauses in seconds.
func (n *testNode) failTransfers(
	t *testing.T, transfer *SnapshotTransfer, count int, verification time.Duration, tick func(),
) (_ *SnapshotTransfer, pauses []float64) {
	t.Helper()
	for range count {
		n.SnapshotFailed(transfer, errRefused, verification)
		var pause time.Duration
		transfer, pause = n.awaitTransfer(t, tick)
		pauses = append(pauses, pause.Seconds())
	}
	return transfer, pauses
}

func TestPauseAfterFailedSnapshots(t *testing.T) {
	for verification, want := range map[time.Duration][]float64{
		0:               {1, 2, 4, 8, 16, 16},
		5 * time.Second: {5, 10, 20, 40, 60, 60},
		time.Hour:       {60, 60}, // the process was suspended
	} {
		n, transfer := newSnapshotSender(t)
		_, pauses := n.failTransfers(t, transfer, len(want), verification, func() { n.follow(t, 1, 2) })
		if !slices.Equal(pauses, want) {
			t.Errorf("with a verification of %v, the pauses are %v s, want %v", verification, pauses, want)
		}
	}
}

// If writes come to depend on the follower, the running pause ends early, and later pauses are short.
func TestPauseDoesNotProlongOutage(t *testing.T) {
	for fault, tick := range map[string]func(*testing.T, *testNode){
		"the other follower is silent": func(t *testing.T, n *testNode) {
			n.Tick()
			n.take(t, message(raftpb.MsgHeartbeatResp, 3, n.leadership.Term))
		},
		"the other follower acknowledges nothing": func(t *testing.T, n *testNode) {
			n.append(t, 10)
			n.follow(t, 1)
		},
	} {
		n, transfer := newSnapshotSender(t)
		transfer, _ = n.failTransfers(t, transfer, 5, 0, func() { n.follow(t, 1, 2) })
		_, pauses := n.failTransfers(t, transfer, 3, 0, func() { tick(t, n) })
		if pauses[0] > 1.5 || !slices.Equal(pauses[1:], []float64{1, 1}) {
			t.Errorf("%s: the pauses are %v s, want at most 1.5 for the first, and then 1", fault, pauses)
		}
	}
}

// The result of a transfer from an earlier term does not end the current transfer.
func TestResultOfEarlierTerm(t *testing.T) {
	for result, report := range map[string]func(*testNode, *SnapshotTransfer){
		"success": func(n *testNode, earlier *SnapshotTransfer) { n.SnapshotSent(earlier) },
		"failure": func(n *testNode, earlier *SnapshotTransfer) { n.SnapshotFailed(earlier, errRefused, 0) },
	} {
		n, earlier := newSnapshotSender(t)
		n.take(t, message(raftpb.MsgHeartbeat, 2, n.leadership.Term+1))
		n.lead(t)
		rejection := message(raftpb.MsgAppResp, 3, n.leadership.Term)
		rejection.Reject = new(true)
		rejection.Index = new(n.last() - 1)
		latest, _ := n.awaitTransfer(t, func() { n.take(t, rejection) })
		if latest == nil {
			t.Fatal("the transfer of the new term was not started, want it to start at once")
		}

		report(n, earlier)
		n.follow(t, 50, 2)
		if state := n.tracker.progressOf(3).State; state != progress.StateSnapshot {
			t.Errorf("after the %s of the earlier transfer, the follower is in %v, want StateSnapshot", result, state)
		}
		n.SnapshotSent(latest)
		if state := n.tracker.progressOf(3).State; state != progress.StateProbe {
			t.Errorf("after the latest transfer, the follower is in %v, want StateProbe", state)
		}
	}
}

func TestOneTransferAtATime(t *testing.T) {
	n, running := newSnapshotSender(t)
	if n.StartSnapshotTransfer(3, n.last()) != nil {
		t.Error("a second transfer was started, want only the running one")
	}
	n.SnapshotSent(running)
	if n.StartSnapshotTransfer(3, n.last()) == nil {
		t.Error("no transfer was started after the first had ended, want one")
	}
}

// A snapshot may arrive although its response is lost. The pause must then not keep the log in memory.
func TestPauseEndsWithAcknowledgment(t *testing.T) {
	n, transfer := newSnapshotSender(t)
	n.SnapshotFailed(transfer, errRefused, time.Minute)
	n.follow(t, 2, 2, 3)
	if left := len(n.snapshots.sending); left != 0 {
		t.Errorf("%d transfers remain after the follower has caught up, want none", left)
	}
}

func TestFailedSnapshotIsLogged(t *testing.T) {
	n, transfer := newSnapshotSender(t)
	core, logs := observer.New(zap.WarnLevel)
	n.Logger = zap.New(core)
	n.SnapshotFailed(transfer, errRefused, 0)
	if logs.FilterField(zap.Uint64("to", 3)).FilterField(zap.Error(errRefused)).Len() != 1 {
		t.Errorf("the log has %v, want one warning with the member and the cause", logs.All())
	}
}
