package consensus

import (
	"slices"
	"testing"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/membership"
)

// Reports of followers.
var (
	fast    = peerReport{syncTime: ms, priority: 50}
	slow    = peerReport{syncTime: 100 * ms, priority: 50}
	slowest = peerReport{syncTime: 2 * time.Second, priority: 50}
	hung    = peerReport{syncTime: time.Hour, priority: 50}
	witness = peerReport{syncTime: ms}
)

func TestTransfer(t *testing.T) {
	healthy := func(*testNode) {}
	slowDisk := func(n *testNode) { n.syncTime = 900 * ms }
	hungDisk := func(n *testNode) { n.hung = true }
	diverged := (*testNode).diverge
	changing := func(n *testNode) { // the change is never proposed, because no follower confirms that it is alive
		n.Change(NewChangeRequest(t.Context(), change(membership.OpRemove, membership.Member{ID: 2})))
	}
	preferred := peerReport{priority: 51}
	for name, x := range map[string]struct {
		leader func(*testNode)
		others []peerReport  // of members 2 and 3; a member without a report is down
		after  time.Duration // until the transfer to member 3; zero if there is none
	}{
		"equal members":                         {healthy, []peerReport{fast, fast}, 0},
		"a slow disk":                           {slowDisk, []peerReport{fast, fast}, 0},
		"a hung disk":                           {hungDisk, []peerReport{witness, slow}, 2 * time.Second},
		"a hung disk, and very slow others":     {hungDisk, []peerReport{witness, slowest}, 5 * time.Second},
		"a hung disk, and a member is down":     {hungDisk, []peerReport{fast}, 0},
		"two disks hang":                        {hungDisk, []peerReport{hung, fast}, 0},
		"all disks hang":                        {hungDisk, []peerReport{hung, hung}, 0},
		"the best of the fit voters":            {hungDisk, []peerReport{{priority: 99, cannotLead: true}, witness}, 2 * time.Second},
		"diverged data":                         {diverged, []peerReport{hung, witness}, 100 * ms},
		"diverged data, and no other disk":      {diverged, []peerReport{hung, hung}, 0},
		"a higher priority":                     {healthy, []peerReport{fast, preferred}, preferredFor},
		"a higher priority, but unable to lead": {healthy, []peerReport{hung, {priority: 51, cannotLead: true}}, 0},
		"a higher priority, during a change":    {changing, []peerReport{fast, preferred}, 0},
		"a higher priority, but hung":           {healthy, []peerReport{fast, {priority: 51, syncTime: time.Hour}}, 0},
	} {
		n := newLeader(t)
		n.now = n.latency.started.Add(time.Hour)
		n.work(t, 100*ms, x.others...)
		x.leader(n)
		n.work(t, max(0, x.after-100*ms), x.others...)
		early := n.campaigns()
		var want []uint64
		if x.after == 0 {
			n.work(t, 2*preferredFor, x.others...)
		} else {
			n.work(t, time.Second, x.others...)
			want = []uint64{3}
		}
		if got := n.campaigns(); len(early) > 0 || !slices.Equal(got, want) {
			t.Errorf("%s: asked members %v too early, and then %v, want %v", name, early, got, want)
		}
		n.work(t, 20*time.Second, x.others...) // the target never campaigns
		if attempts := len(n.campaigns()); want != nil && (attempts > 2) != n.hung {
			t.Errorf("%s: %d more attempts in 20 s; only a hung disk should be exempt from the backoff", name, attempts)
		}
	}
}

// The followers notice a stall of shared storage a little later than the leader.
func TestNoTransferIfAllDisksStall(t *testing.T) {
	n := newLeader(t)
	n.hung = true
	for stalled := -500 * ms; stalled < time.Minute; stalled += 100 * ms {
		report := fast
		if stalled >= hangTime {
			report.syncTime = stalled
		}
		n.work(t, 100*ms, report, report)
		if got := n.campaigns(); len(got) > 0 {
			t.Fatalf("after a stall of %v, the leader requested the campaigns %v, want none", stalled, got)
		}
		if stalled > 2*time.Second && n.status.HangsAloneFor > 0 {
			t.Fatalf("after a stall of %v on all disks, HangsAloneFor is %v, want 0", stalled, n.status.HangsAloneFor)
		}
	}
}

// A write that spans a clock advance is not hung, however long a clock advance is.
func TestLongTickIsNotAHang(t *testing.T) {
	n := newLeader(t)
	n.Config.TickInterval = 10 * time.Second
	n.Config.ElectionTimeout = 100 * time.Second
	n.hung = true
	n.append(t, 10)
	for _, want := range []time.Duration{0, 10 * time.Second} {
		n.Tick()
		if got := n.hangsFor(); got != want {
			t.Errorf("the write hangs for %v, want %v", got, want)
		}
	}
}

// A follower that has all entries is a better leader than one with a higher priority that lacks many.
func TestTransfereeHasCaughtUp(t *testing.T) {
	n := newLeader(t)
	n.append(t, 10)
	for _, x := range []struct {
		ticks int
		want  uint64
	}{{1, 3}, {15, 2}} {
		n.follow(t, x.ticks, 2)
		n.latency.reports[3] = peerReport{priority: 99}
		if got := n.TransferTarget(); got != x.want {
			t.Errorf("after %d more ticks, the target is member %d, want %d", x.ticks, got, x.want)
		}
	}
	if reason, _ := n.reasonToTransfer(transferee{id: 3, diskWorks: true, canLead: true, priority: 99}); reason != "" {
		t.Errorf("the follower that is behind would take over because %s, want no transfer", reason)
	}
}

// Only a leader has a transfer target, which must be a voter that is alive.
func TestNoTransferTarget(t *testing.T) {
	if got := newFollower(t).TransferTarget(); got != raft.None {
		t.Errorf("a follower's target is member %d, want none", got)
	}

	n := restoreTestNode(t, withMembers(4, 3))
	n.connected = true
	n.lead(t)
	n.replicateTo(t, 2*int(n.electionTimeoutTicks()), 2, 3, 4)
	n.tracker.forget(2)
	n.tracker.forget(3)
	if got := n.TransferTarget(); got != raft.None {
		t.Errorf("if only a learner is alive, the target is member %d, want none", got)
	}
}

// The only member does not try to give up leadership.
func TestOnlyMemberKeepsLeadership(t *testing.T) {
	n := newOnlyMember(t)
	n.diverge()
	n.wait(t, time.Second)
	if reason := n.transfer.reason; reason != "" {
		t.Errorf("the member transfers leadership because %s, want no transfer", reason)
	}
}

// If the target lacks entries that it can still get, it campaigns once it has them. The leader's vote then counts.
func TestTransferWaitsForMissingEntries(t *testing.T) {
	n := newLeader(t)
	n.work(t, 2*time.Second, fast) // member 3 is down
	n.append(t, 10)
	n.diverge()
	n.wait(t, n.Config.TickInterval)
	early := n.campaigns()
	n.acknowledge(t, 2, n.last())
	if got := n.campaigns(); len(early) > 0 || !slices.Equal(got, []uint64{2}) {
		t.Errorf("asked members %v before the acknowledgment, and %v after it; want none, and member 2", early, got)
	}
}

// Of two equal followers, the better leader is the one that has not just given up its leadership.
func TestFormerLeaderIsLastChoice(t *testing.T) {
	for former, want := range map[uint64]uint64{2: 3, 3: 2} {
		n := newTestNode(t)
		n.connected = true
		n.take(t, message(raftpb.MsgHeartbeat, former, 2))
		n.lead(t)
		n.follow(t, 3, 2, 3)
		if got := n.TransferTarget(); got != want {
			t.Errorf("after member %d, the target is member %d", former, got)
		}
	}
}

// Transfers for one reason do not delay a transfer for another, and a long calm period ends the backoff.
func TestBackoff(t *testing.T) {
	n := newTestNode(t)
	var b backoff
	for i, x := range []struct {
		after  time.Duration
		reason transferReason
		want   bool
	}{
		{0, higherPriority, true},
		{minPause, higherPriority, true},
		{minPause, higherPriority, false},
		{0, entriesLost, true},
		{minPause, entriesLost, true},
		{2 * maxPause, entriesLost, true},
		{minPause, entriesLost, true},
	} {
		n.ticks += n.ticksIn(x.after)
		if got := b.allows(n.core, x.reason); got != x.want {
			t.Errorf("attempt %d: %v, want %v", i, got, x.want)
		}
	}
}

// The leader tells a follower whether a majority works without its hung disk.
func TestFollowerHangsAlone(t *testing.T) {
	for name, x := range map[string]struct {
		leaderHangs bool
		others      []peerReport
		want        bool
	}{
		"no disk hangs":      {false, []peerReport{fast, fast}, false},
		"one disk hangs":     {false, []peerReport{{syncTime: 4 * time.Second}, fast}, true},
		"two disks hang":     {false, []peerReport{{syncTime: 4 * time.Second}, hung}, false},
		"the leader's hangs": {true, []peerReport{{syncTime: 4 * time.Second}, fast}, false},
		"a member is down":   {false, []peerReport{{syncTime: 4 * time.Second}}, false},
	} {
		leader, follower := newLeader(t), newTestNode(t)
		leader.hung = x.leaderHangs
		leader.work(t, 4*time.Second, x.others...)
		toFollower := slices.DeleteFunc(leader.sent, func(m *raftpb.Message) bool {
			return m.GetType() != raftpb.MsgHeartbeat || m.GetTo() != 2
		})
		beat := message(raftpb.MsgHeartbeat, 2, 2)
		beat.Reject = toFollower[len(toFollower)-1].Reject

		follower.hung = true
		follower.take(t, beat)
		follower.wait(t, 4*time.Second)
		if got := follower.status.HangsAloneFor > 0; got != x.want {
			t.Errorf("%s: the follower's disk hangs alone: %v", name, got)
		}
		follower.ReportDown(2)
		follower.wait(t, 200*ms)
		if follower.status.HangsAloneFor > 0 {
			t.Errorf("%s: the follower still relies on the report of a former leader", name)
		}
	}
}
