package consensus

import (
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// A follower tells the leader if it would be a bad leader itself.
func TestFollowerReportsThatItCannotLead(t *testing.T) {
	for name, x := range map[string]struct {
		prepare func(*testNode)
		want    bool
	}{
		"healthy":            {func(*testNode) {}, false},
		"diverged":           {(*testNode).diverge, true},
		"loading a snapshot": {func(n *testNode) { n.status.SnapshotIndex++ }, true},
		"stalled as leader":  {func(n *testNode) { n.status.Stall = &Stall{Former: true} }, true},
		"unavailable":        {func(n *testNode) { n.Health.Store(Health{Unavailable: errTest}) }, true},
		"stopping":           {func(n *testNode) { n.Health.Store(Health{Stopping: true}) }, true},
	} {
		n := newTestNode(t)
		x.prepare(n)
		n.take(t, message(raftpb.MsgHeartbeat, 2, 1))
		if got := n.lastSent(raftpb.MsgHeartbeatResp).GetReject(); got != x.want {
			t.Errorf("%s: the follower reports that it cannot lead: %v, want %v", name, got, x.want)
		}
	}
}

// A leader measures the round trip to the nearest majority of the voters that are alive and have responded.
func TestMajorityRoundTrip(t *testing.T) {
	n := restoreTestNode(t, withMembers(5, 5))
	n.connected = true
	n.now = n.latency.started.Add(time.Hour)
	n.lead(t)
	n.wait(t, n.Config.TickInterval)
	sentAt := n.lastSent(raftpb.MsgHeartbeat).Index
	for _, id := range []uint64{3, 4, 2} { // after 10, 20 and 30 ms; member 5 does not respond
		n.now = n.now.Add(10 * ms)
		response := message(raftpb.MsgHeartbeatResp, id, n.leadership.Term)
		response.Index = sentAt
		n.take(t, response)
	}
	if got := n.tracker.majorityRoundTrip(); got != 20*ms {
		t.Errorf("the round trip takes %v, want 20ms", got)
	}
	n.connected = false
	if got := n.tracker.majorityRoundTrip(); got != 0 {
		t.Errorf("without a majority, the round trip takes %v, want 0", got)
	}
}

// A new leader does not assume that a voter's disk works before that voter has reported.
func TestDiskWithoutReport(t *testing.T) {
	n := newTestNode(t)
	n.connected = true
	n.lead(t)
	n.answerHeartbeats(t, 2)
	if got := n.tracker.workingVoters(0); !got[2] || got[3] {
		t.Errorf("the voters with working disks are %v, want members 1 and 2", got)
	}
}

// Commits have stalled if none happens for hangTime. Under load, there are always uncommitted entries.
func TestCommitStalled(t *testing.T) {
	for commits, want := range map[bool]bool{true: false, false: true} {
		n := newLeader(t)
		for range n.ticksIn(hangTime) + 1 {
			n.append(t, 10)
			if commits {
				n.acknowledge(t, 2, n.last()-1)
			}
			n.follow(t, 1)
		}
		if got := n.status.CommitStalled; got != want {
			t.Errorf("entries are being committed: %v: CommitStalled is %v, want %v", commits, got, want)
		}
	}
}

// An idle member writes only to measure a slow disk again, and rarely: a follower cannot campaign during a write.
func TestIdleMemberRarelyWrites(t *testing.T) {
	for syncTime, want := range map[time.Duration]int{ms: 0, SlowSync: 2} {
		n := newLeader(t)
		n.syncTime = syncTime
		n.work(t, time.Second, fast, fast)
		before := n.latency.syncs.count
		n.follow(t, int(n.ticksIn(2*recheckAfter+time.Second)), 2, 3)
		if got := n.latency.syncs.count - before; got != want {
			t.Errorf("with syncs of %v, an idle member wrote %d times, want %d", syncTime, got, want)
		}
	}
}
