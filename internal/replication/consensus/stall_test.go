package consensus

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"pontoon/internal/testing/effort"

	"go.etcd.io/raft/v3/raftpb"
)

func TestMain(m *testing.M) { effort.Main(m) }

// follow lets ticks pass. In each, members 2 and 3 answer heartbeats, and those in acks acknowledge all entries.
func (n *testNode) follow(t *testing.T, ticks int, acks ...uint64) {
	t.Helper()
	for range ticks {
		n.Tick()
		n.settle(t)
		for id := uint64(2); id <= 3; id++ {
			n.take(t, message(raftpb.MsgHeartbeatResp, id, n.leadership.Term))
			if slices.Contains(acks, id) {
				n.acknowledge(t, id, n.last())
			}
		}
	}
}

func (n *testNode) acknowledge(t *testing.T, id, index uint64) {
	t.Helper()
	m := message(raftpb.MsgAppResp, id, n.leadership.Term)
	m.Index = new(index)
	n.take(t, m)
}

// newLeader returns a leader whose followers have all entries.
func newLeader(t *testing.T) *testNode {
	t.Helper()
	n := newTestNode(t)
	n.connected = true
	n.lead(t)
	n.follow(t, 30, 2, 3)
	return n
}

func (n *testNode) append(t *testing.T, value int) {
	t.Helper()
	must(t, n.node.Propose(testBatch("k", string(make([]byte, value)))))
	n.settle(t)
}

// campaigns returns the members that this one has asked to campaign since the last call.
func (n *testNode) campaigns() (asked []uint64) {
	for _, m := range n.sent {
		if m.GetType() == raftpb.MsgTimeoutNow {
			asked = append(asked, m.GetTo())
		}
	}
	n.sent = nil
	return asked
}

// stallTicks is the number of ticks after which a follower that acknowledges nothing has stalled.
func (n *testNode) stallTicks() int { return stallTimeouts * 2 * n.Config.ElectionTicks }

// If followers answer heartbeats but receive no log entries, the leader reports it. If it can commit nothing without
// them, it also gives up leadership.
func TestStalledFollowers(t *testing.T) {
	n := newLeader(t)
	n.append(t, 10)
	n.follow(t, n.stallTicks()+1, 2)
	if s := n.status.Stall; s == nil || !slices.Equal(s.Members, []uint64{3}) || s.Blocked {
		t.Errorf("one follower receives no entries: reported %+v", s)
	}
	n.follow(t, n.Config.ElectionTicks, 2)
	if !slices.Equal(n.replaced, []uint64{3}) {
		t.Errorf("replaced the connections to %v, want only member 3", n.replaced)
	}
	n.append(t, 10)
	n.follow(t, n.stallTicks()-1)
	if asked := n.campaigns(); len(asked) > 0 {
		t.Errorf("asked %v to campaign too early", asked)
	}
	n.follow(t, 2)
	if s := n.status.Stall; s == nil || !slices.Equal(s.Members, []uint64{2, 3}) || !s.Blocked {
		t.Errorf("no follower receives entries: reported %+v", s)
	}
	if asked := n.campaigns(); !slices.Equal(asked, []uint64{2}) {
		t.Errorf("asked %v to campaign, want only member 2, which has more entries", asked)
	}
	n.follow(t, 2, 2, 3)
	if s := n.status.Stall; s != nil {
		t.Errorf("all followers receive entries again: reported %v", s)
	}
}

// If two followers have the same log, and the first does not become the leader, the other one is asked next.
func TestFollowersAreAskedInTurn(t *testing.T) {
	n := newLeader(t)
	n.append(t, 10)
	n.follow(t, 100)
	if asked := n.campaigns(); !slices.Equal(asked, []uint64{2, 3}) {
		t.Errorf("asked %v to campaign, want 2 and then 3", asked)
	}
}

// Members pass leadership on less and less often if this does not help.
func TestLeadershipIsNotPassedAroundForever(t *testing.T) {
	effort.Sequential(t)
	n := newLeader(t)
	n.append(t, 10)
	perHour := func() (count int) {
		for range 60 {
			n.follow(t, int(n.stalls.ticksIn(time.Minute)))
			count += len(n.campaigns())
		}
		return count
	}
	if first, second := perHour(), perHour(); first < 2 || first > 15 || second > 6 {
		t.Errorf("gave up leadership %d times in the first hour, and %d times in the second", first, second)
	}
}

// A former leader reports for some time why it is no longer the leader.
func TestFormerLeaderReportsStall(t *testing.T) {
	n := newLeader(t)
	n.append(t, 10)
	n.follow(t, n.stallTicks()+1)
	beat := message(raftpb.MsgHeartbeat, 2, n.leadership.Term+1)
	for tick := range n.stalls.ticksIn(keepReport) {
		n.take(t, beat)
		n.Tick()
		if s := n.status.Stall; s == nil || !s.Former || s.Blocked {
			t.Fatalf("%d ticks later: reported %+v", tick, s)
		}
	}
	n.take(t, beat)
	n.Tick()
	if s := n.status.Stall; s != nil {
		t.Errorf("still reported: %v", s)
	}
}

// A former leader that is elected again keeps its report, but gives its followers the full time to acknowledge entries.
func TestStallOfEarlierTerm(t *testing.T) {
	n := newLeader(t)
	n.append(t, 10)
	n.follow(t, n.stallTicks()+1)
	n.take(t, message(raftpb.MsgHeartbeat, 2, n.leadership.Term+1))
	n.lead(t)
	n.follow(t, n.stallTicks()-1)
	if s := n.status.Stall; s == nil || !s.Former {
		t.Errorf("reported %+v, want the stall of the earlier term", s)
	}
}

// The connections to a stalled follower are replaced less and less often, so that a slow append eventually arrives.
func TestReconnectsSlowDown(t *testing.T) {
	n := newLeader(t)
	n.append(t, 10)
	stall := n.stallTicks()
	n.follow(t, stall, 2)
	for i, pause := range []int{n.Config.ElectionTicks, stall, 2 * stall, 4 * stall} {
		n.follow(t, pause-1, 2)
		early := len(n.replaced)
		n.follow(t, 1, 2)
		if got := len(n.replaced); early != i || got != i+1 {
			t.Fatalf("%d reconnects just before the end of pause %d, and %d after it; want %d and %d",
				early, i, got, i, i+1)
		}
	}
}

// A follower has not stalled while it is receiving a snapshot, although the log has the entries after that snapshot.
func TestSnapshotTransferIsNotAStall(t *testing.T) {
	n, _ := newSnapshotSender(t)
	n.follow(t, 2*n.stallTicks(), 2)
	if s := n.status.Stall; s.Problem() != nil || s.Len() != 0 {
		t.Errorf("reported %+v, want no problem and no stalled members", s)
	}
}

// These conditions are not stalls.
func TestSlowFollowersHaveNotStalled(t *testing.T) {
	for name, pass := range map[string]func(*testing.T, *testNode){
		"each append takes two seconds": func(t *testing.T, n *testNode) {
			n.append(t, 10)
			for range 10 {
				n.append(t, 10)
				n.follow(t, 20)
				n.acknowledge(t, 2, n.last()-1)
				n.acknowledge(t, 3, n.last()-1)
			}
		},
		"a large entry on a slow network": func(t *testing.T, n *testNode) {
			n.append(t, 4<<20)
			n.follow(t, n.stallTicks()+150)
		},
		"the followers hang": func(t *testing.T, n *testNode) {
			n.append(t, 10)
			for range 10 {
				n.follow(t, 15)
				for range 8 {
					n.Tick()
					n.settle(t)
				}
			}
		},
		"a snapshot is on its way": func(t *testing.T, n *testNode) {
			n.needSnapshots(t)
			n.SnapshotFailed(n.StartSnapshotTransfer(2, n.last()), errRefused, 0)
			n.follow(t, 1000)
		},
	} {
		n := newLeader(t)
		pass(t, n)
		if s := n.status.Stall; s != nil || len(n.campaigns()) > 0 {
			t.Errorf("%s: reported %v", name, s)
		}
	}
}

// needSnapshots removes an entry from the log that the followers lack.
func (n *testNode) needSnapshots(t *testing.T) {
	t.Helper()
	n.append(t, 10)
	must(t, n.memLog.Compact(n.last()))
	for id := uint64(2); id <= 3; id++ {
		n.node.ReportUnreachable(id)
	}
}

// A follower that answers heartbeats, but repeatedly does not receive a snapshot, has stalled. Its connections are not
// replaced, because it needs the snapshot first.
func TestFailedSnapshots(t *testing.T) {
	n := newLeader(t)
	n.needSnapshots(t)
	for range snapshotTries {
		n.SnapshotFailed(n.StartSnapshotTransfer(2, n.last()), errRefused, 0)
	}
	n.follow(t, n.stallTicks()+1)
	if s := n.status.Stall; s == nil || !slices.Equal(s.Members, []uint64{2}) {
		t.Errorf("reported %+v", s)
	}
	n.follow(t, n.Config.ElectionTicks)
	if len(n.replaced) > 0 {
		t.Errorf("replaced the connections to %v, want none", n.replaced)
	}
}

func TestStallText(t *testing.T) {
	for want, s := range map[string]Stall{
		"heartbeats reach member 2, but log entries do not":                               {Members: []uint64{2}},
		"writes are blocked: heartbeats reach members 2, 3 and 4, but log entries do not": {Members: []uint64{2, 3, 4}, Blocked: true},
		"while this member was the leader, heartbeats reached members 2 and 3, but log entries did not": {
			Members: []uint64{2, 3}, Former: true,
		},
	} {
		want += ": check their logs, the MTU, firewalls and proxies between them"
		if got := fmt.Sprint(s.Problem()); got != want {
			t.Errorf("%q, want %q", got, want)
		}
	}
}
