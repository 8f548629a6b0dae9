package consensus

import (
	"encoding/binary"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/metrics"
	"pontoon/internal/data/kv"
	"pontoon/internal/replication/messages"
	"pontoon/internal/replication/proposal"
)

// A heartbeat response confirms reads only if it is from a member, and of the current term.
func TestHeartbeatResponsesOfOtherTerms(t *testing.T) {
	n := newTestNode(t)
	n.lead(t)
	term := n.leadership.Term
	n.tracker.readSent = 9
	for _, x := range []struct{ from, term, read uint64 }{{2, term, 5}, {2, term, 3}, {3, term - 1, 7}, {77, term, 7}} {
		m := message(raftpb.MsgHeartbeatResp, x.from, x.term)
		m.Context = binary.LittleEndian.AppendUint64(nil, x.read)
		n.Step(m)
	}
	if want := map[uint64]uint64{2: 5}; !maps.Equal(n.tracker.confirmedReads, want) {
		t.Fatalf("answered %v, want %v", n.tracker.confirmedReads, want)
	}
	n.Step(message(raftpb.MsgHeartbeat, 3, term+1))
	n.settle(t)
	if len(n.tracker.confirmedReads) != 0 {
		t.Fatalf("responses %v of term %d still count in term %d", n.tracker.confirmedReads, term, n.leadership.Term)
	}
}

// A distant learner always lacks the newest entries, and under load these are many. It has caught up when it has every
// entry that is older than an election timeout.
func TestCaughtUp(t *testing.T) {
	for behind, want := range map[int]bool{1: true, 8: true, 12: false} { // in ticks; an election timeout is ten
		n := newTestNode(t)
		n.connected = true
		n.lead(t)
		var last []uint64
		ack := func(from, index uint64) {
			m := message(raftpb.MsgAppResp, from, n.leadership.Term)
			m.Index = new(index)
			n.Step(m)
			n.settle(t)
		}
		for range 30 {
			for range 50 {
				must(t, n.node.Propose(testBatch("k", "v")))
			}
			n.settle(t)
			last = append(last, n.last())
			ack(2, last[len(last)-1])
			if len(last) > behind {
				ack(3, last[len(last)-1-behind])
			}
			n.Tick()
		}
		if got := n.tracker.caughtUp(3); got != want {
			t.Errorf("%d ticks and %d entries behind: caught up is %v", behind, 50*behind, got)
		}
	}
}

// If voters are unreachable, the leader logs whether the cluster can survive another failure.
func TestUnreachableVotersAreLogged(t *testing.T) {
	n := newTestNode(t)
	n.connected = true
	core, logs := observer.New(zapcore.InfoLevel)
	n.lead(t)
	respond := func(ids ...uint64) {
		for range 25 {
			for _, id := range ids {
				n.Step(message(raftpb.MsgHeartbeatResp, id, n.leadership.Term))
				n.acknowledge(t, id, n.last())
			}
			n.Tick()
			n.settle(t)
		}
	}
	five := *n.table()
	for id := uint64(4); id <= 5; id++ {
		five.Members = append(slices.Clone(five.Members), membership.Member{ID: id, PeerURLs: []string{testURL(id)}})
	}
	n.Logger = zap.New(core)
	for _, x := range []struct {
		table  *membership.Table
		alive  []uint64 // voters that respond, besides this member
		logged string
	}{
		{n.table(), []uint64{2, 3}, ""},
		{n.table(), []uint64{2}, "one more failure will stop all writes"},
		{n.table(), []uint64{2}, ""}, // not repeated
		{n.table(), []uint64{2, 3}, "all voters are connected"},
		{&five, []uint64{2, 3, 4}, "voters unreachable"},
		{&five, []uint64{2, 3}, "one more failure will stop all writes"},
	} {
		n.status.Members = x.table
		respond(x.alive...)
		logged := logs.TakeAll()
		matches := len(logged) == 0
		if x.logged != "" {
			matches = len(logged) == 1 && strings.Contains(logged[0].Message, x.logged)
		}
		if !matches {
			t.Errorf("%d voters, responses from %v: logged %v, want %q", len(x.table.Members), x.alive, logged, x.logged)
		}
		if got := n.status.AliveVoters; got != len(x.alive)+1 {
			t.Errorf("%d voters count as alive with responses from %v, want %d", got, x.alive, len(x.alive)+1)
		}
	}
}

// leadFourVoters returns the leader of voters 1 to 4 and learner 5, long after it has appended three entries. behind
// maps each responding member to the number of entries it lacks. The others hang after receiving all entries.
func leadFourVoters(t *testing.T, behind map[uint64]uint64) (*testNode, *observer.ObservedLogs) {
	n := restoreTestNode(t, withMembers(5, 4))
	core, logs := observer.New(zapcore.WarnLevel)
	n.connected, n.Logger = true, zap.New(core)
	n.lead(t)
	for range 3 {
		n.append(t, 10)
	}
	for id := uint64(2); id <= 5; id++ {
		n.acknowledge(t, id, n.last()-behind[id])
	}
	for range 40 {
		n.Tick()
		for id := range behind {
			n.take(t, message(raftpb.MsgHeartbeatResp, id, n.leadership.Term))
		}
	}
	return n, logs
}

// Half of the voters is not a majority, and neither a learner nor a voter that hangs adds to one.
func TestDecisionsWithFourVoters(t *testing.T) {
	type decisions struct {
		alive           int64
		successor       uint64 // for a transfer of leadership
		blocked, warned bool   // nothing can be committed; the log says that no other voter may fail
		askedToCampaign string
	}
	for _, x := range []struct {
		behind map[uint64]uint64
		want   decisions
	}{
		{map[uint64]uint64{2: 1, 3: 0, 4: 0, 5: 0}, decisions{4, 3, false, false, "[]"}},
		{map[uint64]uint64{2: 2, 3: 1, 4: 0, 5: 0}, decisions{4, 4, true, false, "[4]"}},
		{map[uint64]uint64{2: 1, 3: 0, 5: 0}, decisions{3, 3, true, true, "[3]"}},
		{map[uint64]uint64{2: 2, 3: 1, 5: 0}, decisions{3, 3, true, true, "[]"}}, // only 2 and 3 would vote for 3
	} {
		n, logs := leadFourVoters(t, x.behind)
		got := decisions{
			int64(n.status.AliveVoters), n.TransferTarget(), n.status.Stall.BlocksWrites(),
			logs.FilterMessageSnippet("one more failure").Len() > 0, fmt.Sprint(n.campaigns()),
		}
		if got != x.want || n.Changing() {
			t.Errorf("behind by %v: %+v, want %+v; promotes the learner: %v", x.behind, got, x.want, n.Changing())
		}
	}
}

// A member that hangs keeps its connections, and one that lacks entries still responds. Neither gets a larger role.
func TestUnfitMembersGetNoRole(t *testing.T) {
	for _, x := range []struct {
		behind map[uint64]uint64
		op     membership.Op
		id     uint64
		want   error
		match  uint64 // the log ends at entry 5
	}{
		{map[uint64]uint64{2: 0, 3: 0, 5: 0}, membership.OpTransferLeader, 4, errs.TransferRefused, 5},
		{map[uint64]uint64{2: 0, 3: 0, 4: 0}, membership.OpPromote, 5, errs.LearnerBehind, 5},
		{map[uint64]uint64{2: 0, 3: 0, 5: 1}, membership.OpPromote, 5, errs.LearnerBehind, 4},
	} {
		n, _ := leadFourVoters(t, x.behind)
		err := n.changer.check(NewChangeRequest(t.Context(), change(x.op, membership.Member{ID: x.id})))
		_, responds := x.behind[x.id]
		if p := n.Peer(x.id); !errors.Is(err, x.want) || p.Match != x.match || p.Alive != responds {
			t.Errorf("behind by %v: %s %d: %v, want %v; the member is %+v", x.behind, x.op, x.id, err, x.want, p)
		}
	}
}

// An election counts as one change of leader, although there is no leader in between.
func TestLeaderChangesAreCounted(t *testing.T) {
	n, reg := newTestNode(t), prometheus.NewRegistry()
	n.Metrics = metrics.New(reg)
	for _, lead := range []uint64{2, raft.None, 3, 3, raft.None} {
		n.updateLeadership(raft.Ready{SoftState: &raft.SoftState{Lead: lead, RaftState: raft.StateFollower}})
	}
	all, err := reg.Gather()
	must(t, err)
	for _, m := range all {
		if m.GetName() == "pontoon_leader_changes_total" && m.Metric[0].Counter.GetValue() != 2 {
			t.Errorf("%v changes of leader, want 2", m.Metric[0].Counter.GetValue())
		}
	}
}

// A replacement is one log entry, but two changes for raft. A second copy of that entry changes nothing.
func TestApplyReplacement(t *testing.T) {
	n := newTestNode(t)
	n.take(t, message(raftpb.MsgHeartbeat, 2, 1))
	cc, err := membership.EncodeChange(n.table().Replacement(n.table().Members[1], 7))
	must(t, err)
	for _, want := range []error{nil, membership.ErrNoChange} {
		res := n.ApplyChange(&raftpb.Entry{Type: raftpb.EntryConfChangeV2.Enum(), Data: marshal(t, cc)})
		got := n.node.Status().Config.String()
		if res.Err != want || got != "voters=(1 3) learners=(4)" || n.Peer(2).LastContact >= 0 {
			t.Errorf("%v, want %v; raft has %s, and member 2 is %+v", res.Err, want, got, n.Peer(2))
		}
	}
}

// A follower that is being probed gets a large entry once, however many heartbeat responses arrive before or together
// with its response to the probe.
func TestProbesAreShort(t *testing.T) {
	const size = 100_000
	for _, small := range []int{0, 1} { // entries that fit into a probe
		n := newLeader(t)
		match := n.last()
		for range small {
			n.append(t, 10)
		}
		n.append(t, size)
		n.node.ReportUnreachable(2)
		n.sent = nil
		copies := func() (count int) {
			for _, m := range n.sent {
				if m.GetTo() == 2 && messages.EntryBytes(m.GetEntries()...) > size {
					count++
				}
			}
			return count
		}

		for range 3 {
			n.take(t, message(raftpb.MsgHeartbeatResp, 2, n.leadership.Term))
			n.Tick()
		}
		if got := copies(); got != 0 {
			t.Errorf("with %d small entries, the probes had %d copies of the large one, want 0", small, got)
		}
		n.Step(message(raftpb.MsgHeartbeatResp, 2, n.leadership.Term))
		n.acknowledge(t, 2, match+uint64(small))
		if got := copies(); got != 1 {
			t.Errorf("with %d small entries, the follower got %d copies of the large one, want 1", small, got)
		}
	}
}

// Only probes are shortened. On a follower, raft describes all peers as being probed, but proposals must stay complete.
func TestLargeProposalIsForwarded(t *testing.T) {
	n := newFollower(t)
	n.Proposals.Add(proposal.New(&kv.Command{Op: kv.OpPut, Key: "k", Value: make([]byte, maxProbeBytes)}), n.ticks)
	n.settle(t)
	if got := len(n.lastSent(raftpb.MsgProp).GetEntries()); got != 1 {
		t.Errorf("the follower forwarded %d entries, want 1", got)
	}
}

// An append is dropped only if it is a probe, and repeats entries that the follower may still be syncing.
func TestOnlyRepeatedProbesAreDropped(t *testing.T) {
	for name, x := range map[string]struct {
		change  func(*testNode, *raftpb.Message)
		dropped bool
	}{
		"the same probe": {func(*testNode, *raftpb.Message) {}, true},
		"another index":  {func(_ *testNode, m *raftpb.Message) { *m.Index-- }, false},
		"another term":   {func(_ *testNode, m *raftpb.Message) { *m.Term++ }, false},
		"no entries":     {func(_ *testNode, m *raftpb.Message) { m.Entries = nil }, false},
		"a later tick":   {func(n *testNode, _ *raftpb.Message) { n.ticks++ }, false},
		"not a probe":    {func(n *testNode, m *raftpb.Message) { n.acknowledge(t, m.GetTo(), n.last()) }, false},
	} {
		n := newTestNode(t)
		n.lead(t)
		probe := n.lastSent(raftpb.MsgApp)
		n.tracker.repeatsAppend(probe) // sends it in this tick
		x.change(n, probe)
		if got := n.tracker.repeatsAppend(probe); got != x.dropped {
			t.Errorf("%s: the append is dropped: %v, want %v", name, got, x.dropped)
		}
	}
}

// A member can become the leader before its first tick. A follower has then caught up if it has all entries, and
// replication to it works.
func TestCaughtUpBeforeFirstTick(t *testing.T) {
	n := newFollower(t)
	n.take(t, message(raftpb.MsgTimeoutNow, 2, 1))
	n.take(t, message(raftpb.MsgVoteResp, 2, 2))
	n.acknowledge(t, 2, n.last())
	if !n.tracker.caughtUp(2) {
		t.Error("a follower with all entries does not count as caught up, want it to count")
	}
	n.node.ReportUnreachable(2)
	if n.tracker.caughtUp(2) {
		t.Error("a follower that is being probed counts as caught up, want it not to count")
	}
}

// A leader keeps no state for a member that was removed.
func TestRemovedMemberIsForgotten(t *testing.T) {
	n := newLeader(t)
	n.startChange(t, changeOf(membership.OpRemove, 3))
	n.answerHeartbeats(t, 3, 2)
	n.acknowledge(t, 2, n.last())
	for name, got := range map[string][]uint64{
		"lastSeen":       slices.Collect(maps.Keys(n.tracker.lastSeen)),
		"confirmedReads": slices.Collect(maps.Keys(n.tracker.confirmedReads)),
		"appended":       slices.Collect(maps.Keys(n.tracker.appended)),
		"reports":        slices.Collect(maps.Keys(n.latency.reports)),
	} {
		if !slices.Equal(got, []uint64{2}) {
			t.Errorf("%s has members %v, want only member 2", name, got)
		}
	}
}
