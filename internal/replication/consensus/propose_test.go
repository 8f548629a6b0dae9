package consensus

import (
	"bytes"
	"math"
	"testing"
	"time"

	dto "github.com/prometheus/client_model/go"
	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/data/kv"
	"pontoon/internal/data/leaseclock"
	"pontoon/internal/replication/messages"
	"pontoon/internal/replication/proposal"
)

// While an append is in flight, a leader delays its own proposals and those of followers. It appends them together when
// that append is committed, or after two ticks.
func TestLeaderDelaysBatch(t *testing.T) {
	for _, commits := range []bool{true, false} {
		n := newTestNode(t)
		n.lead(t)
		ackAll := func() {
			m := message(raftpb.MsgAppResp, 2, n.leadership.Term)
			m.Index = new(n.last())
			n.take(t, m)
		}
		ackAll() // the leader's own first entry
		propose := func() {
			n.Proposals.Add(proposal.New(&kv.Command{Op: kv.OpPut, Key: "c"}), n.ticks)
			n.settle(t)
		}
		propose()
		first := n.last()
		propose()
		propose()
		forwarded := message(raftpb.MsgProp, 2, 0)
		forwarded.Entries = []*raftpb.Entry{{Data: testBatch("k", "v")}}
		n.Step(forwarded)
		n.settle(t)
		if n.last() != first || n.Proposals.Waiting() != 2 || len(n.proposer.pendingProposals) != 1 {
			t.Fatalf("with one entry in flight: %d more entries; %d own and %d forwarded proposals are waiting",
				n.last()-first, n.Proposals.Waiting(), len(n.proposer.pendingProposals))
		}
		if commits {
			ackAll()
		} else {
			n.Tick()
			n.settle(t)
			if n.Proposals.Waiting() != 2 || len(n.proposer.pendingProposals) != 1 {
				t.Error("the proposals waited for less than two ticks")
			}
			must(t, n.node.Propose(testBatch("tick", "of the leader")))
			n.settle(t)
			first = n.last()
			n.Tick()
			n.settle(t)
		}
		if commits && n.last() != first+2 {
			t.Errorf("the leader appended %d entries after the commit, want 2", n.last()-first)
		}
		if !commits && n.last() < first+2 {
			t.Errorf("the leader appended %d entries after the second tick, want at least 2", n.last()-first)
		}
		if own, forwarded := n.Proposals.Waiting(), len(n.proposer.pendingProposals); own != 0 || forwarded != 0 {
			t.Errorf("committed %v: %d own and %d forwarded proposals are waiting, want none", commits, own, forwarded)
		}
	}
}

// A follower forwards one batch, and a second one only after an append.
func TestFollowerForwards(t *testing.T) {
	n := newTestNode(t)
	app := message(raftpb.MsgApp, 2, 2)
	app.Index, app.LogTerm, app.Commit = new(uint64(1)), new(uint64(1)), new(uint64(1))
	n.take(t, app)
	forwards := func() (count int) {
		for _, m := range n.sent {
			if m.GetType() == raftpb.MsgProp {
				count++
			}
		}
		return count
	}
	propose := func(want int) {
		t.Helper()
		n.Proposals.Add(proposal.New(&kv.Command{Op: kv.OpPut, Key: "c"}), n.ticks)
		n.settle(t)
		if got := forwards(); got != want {
			t.Errorf("%d batches forwarded, want %d", got, want)
		}
	}
	propose(1)
	propose(1)
	app.Entries = []*raftpb.Entry{entry(2, 2)}
	n.take(t, app)
	if got := forwards(); got != 2 {
		t.Errorf("%d batches forwarded after an append, want 2", got)
	}
	propose(2)
	applied := func(seq uint64) {
		n.Proposals.Applied(&kv.Batch{Member: 1, Incarnation: 1, Seq: seq}, n.Proposals.Open()[0].Data)
	}
	applied(1) // the second batch is in flight, and no append has arrived since it was sent
	propose(2)
	applied(2)
	n.settle(t)
	if got := forwards(); got != 3 {
		t.Errorf("%d batches forwarded with none in flight, want 3", got)
	}
}

// An acknowledgement is not repeated within a clock advance, but it is in the next one, because the first may have been lost.
func TestNoDuplicateAcks(t *testing.T) {
	n := newTestNode(t)
	last := n.last()
	for i, x := range []struct {
		index   uint64
		entries []*raftpb.Entry
		tick    bool
		want    int
	}{
		{index: last, entries: []*raftpb.Entry{entry(last+1, 5)}, want: 1},
		{index: last + 1, want: 0},
		{index: last + 9, want: 1}, // rejected
		{index: last + 9, want: 1},
		{index: last + 1, tick: true, want: 1},
		{index: last + 1, entries: []*raftpb.Entry{entry(last+2, 5)}, want: 1},
	} {
		if x.tick {
			n.Tick()
			n.settle(t)
		}
		n.sent = nil
		m := message(raftpb.MsgApp, 2, 5)
		m.Index, m.LogTerm, m.Entries, m.Commit = new(x.index), new(uint64(5)), x.entries, new(last)
		if x.index == last {
			m.LogTerm = new(uint64(1))
		}
		n.take(t, m)
		if len(n.sent) != x.want {
			t.Errorf("the responses to append %d are %v, want %d", i, n.sent, x.want)
		}
	}
}

// The total size of parked proposals is limited.
func TestPendingProposalBytesAreBounded(t *testing.T) {
	n := newTestNode(t)
	prop := message(raftpb.MsgProp, 2, 0)
	prop.Entries = []*raftpb.Entry{{Data: make([]byte, 16<<10)}}
	n.proposer.pendingBytes = maxUncommitted - 4*messages.EntryBytes(prop.Entries...)
	for range 8 {
		n.proposer.keepPending(prop)
	}
	if len(n.proposer.pendingProposals) != 4 {
		t.Fatalf("%d proposals were parked, although there is space for 4", len(n.proposer.pendingProposals))
	}
}

// forward gives the member a proposal from member 2 to write the given key.
func (n *testNode) forward(key string) {
	m := message(raftpb.MsgProp, 2, 0)
	m.Entries = []*raftpb.Entry{{Data: testBatch(key, "v")}}
	n.Step(m)
}

// A pending proposal no longer counts toward the size limit once raft has taken it.
func TestPendingProposalBytesAreReleased(t *testing.T) {
	n := newLeader(t)
	n.proposer.dropped = true // proposals wait until the next tick
	n.forward("k")
	if n.proposer.pendingBytes == 0 {
		t.Fatal("before the tick, 0 bytes are pending, want the size of the proposal")
	}

	n.Tick()
	n.settle(t)
	if got := n.proposer.pendingBytes; got != 0 {
		t.Errorf("after the tick, %d proposals and %d bytes are pending, want none",
			len(n.proposer.pendingProposals), got)
	}
}

// Raft drops proposals during a leadership transfer. A forwarded one stays pending however often that happens, and is
// appended when the transfer has failed.
func TestDroppedProposalStaysPending(t *testing.T) {
	n := newLeader(t)
	before := n.last()
	n.node.TransferLeader(3)
	n.forward("k")
	n.follow(t, 2, 2, 3) // the leader retries at each tick
	if got := len(n.proposer.pendingProposals); got != 1 {
		t.Fatalf("during the transfer, %d proposals are pending, want 1", got)
	}

	n.follow(t, n.Config.ElectionTicks, 2, 3)
	if got := n.last() - before; got != 1 {
		t.Errorf("after the transfer has timed out, the leader has appended %d entries, want 1", got)
	}
}

// The total size of the proposals that a leader accepts while nothing is committed is limited.
func TestUncommittedBytesAreBounded(t *testing.T) {
	n := newTestNode(t)
	n.lead(t)
	before := n.last()
	value := make([]byte, 1<<20)
	for seq := uint64(1); seq <= 2*maxUncommitted>>20; seq++ {
		put := kv.AppendCommand(nil, &kv.Command{Op: kv.OpPut, Key: "k", Value: value})
		m := message(raftpb.MsgProp, 2, 0)
		m.Entries = []*raftpb.Entry{{Data: kv.AppendBatch(nil, 2, 1, seq, put)}}
		n.proposer.proposeForwarded(m)
	}
	for n.node.HasReady() {
		n.round(t)
	}
	if accepted := (n.last() - before) << 20; accepted > maxUncommitted+1<<20 {
		t.Errorf("the log has %d MiB of uncommitted entries; the limit is %d MiB", accepted>>20, maxUncommitted>>20)
	}
}

// Followers forward checksums and client commands, but only a leader proposes checkpoints and ticks.
func TestForwardedProposals(t *testing.T) {
	tick := kv.AppendCommand(nil, &kv.Command{Op: kv.OpAdvanceClock, Advance: kv.ClockAdvance{Clock: 1 << 40, Seen: 1 << 40, Term: 7}})
	for what, x := range map[string]struct {
		data     []byte
		accepted bool
	}{
		"a checksum":                    {kv.AppendChecksum(nil, kv.Checksum{Member: 2, Index: 7, Sum: 8}), true},
		"a checkpoint":                  {kv.AppendChecksum(nil, kv.Checksum{Member: 2, Checkpoint: true, Index: 7, Sum: 8}), false},
		"a clock advance":               {kv.AppendBatch(nil, 2, 1, 1, tick), false},
		"a clock advance without an ID": {kv.AppendBatch(nil, 0, 0, 0, tick), false},
	} {
		err := checkProposal([]*raftpb.Entry{{Type: raftpb.EntryNormal.Enum(), Data: x.data}}, time.Now())
		if (err == nil) != x.accepted {
			t.Errorf("%s: %v", what, err)
		}
	}
}

// A leader advances the clock of leases only after an entry of its own term is applied.
func TestClockWaitsForTheTerm(t *testing.T) {
	n := newTestNode(t)
	n.lead(t)
	overdue := leaseclock.ClockState{
		Term: n.leadership.Term, Applied: n.last(), At: time.Now(), Active: true, Next: 1, Clock: 2,
	}
	former := overdue
	former.Term--
	n.setClock(former)
	n.advanceClock()
	if n.node.HasReady() {
		t.Error("a clock advance was proposed before an entry of the leader's own term was applied")
	}
	n.setClock(overdue)
	n.Health.Store(Health{LeasesPaused: true})
	n.advanceClock()
	if !n.node.HasReady() {
		t.Error("the first clock advance of a term was not proposed while leases are paused")
	}
	n.settle(t)
	n.Now = func() time.Time { return time.Now().Add(time.Minute) }
	n.advanceClock()
	if n.node.HasReady() {
		t.Error("a second clock advance was proposed while leases are paused")
	}
	n.Health.Store(Health{LeasesPaused: false})
	n.advanceClock()
	if !n.node.HasReady() {
		t.Error("no clock advance was proposed, although a deadline has passed")
	}
}

// A leader does not propose a clock advance that members could not decode, such as one with a time before 1970.
func TestInvalidAdvanceIsNotProposed(t *testing.T) {
	for year, proposed := range map[int]bool{1969: false, 1971: true} {
		n := newLeader(t)
		n.now = time.Date(year, 1, 1, 0, 0, 0, 0, time.UTC)
		n.setClock(leaseclock.ClockState{Term: n.leadership.Term, Active: true, Unfinished: true})
		before := n.last()
		n.advanceClock()
		n.settle(t)
		if got := n.last() > before; got != proposed {
			t.Errorf("in %d, the leader has proposed a clock advance: %v", year, got)
		}
	}
}

// A command that has waited for another reason still gets a whole election timeout to wait for a leader.
func TestOldCommandWaitsForElection(t *testing.T) {
	n := newLeader(t)
	p := proposal.New(&kv.Command{Op: kv.OpPut, Key: "k"})
	n.Proposals.Add(p, 0)
	n.Step(message(raftpb.MsgAppResp, 2, n.leadership.Term+1)) // the leader steps down
	n.round(t)

	for tick := range n.electionTimeoutTicks() + 1 {
		if len(p.Done()) > 0 {
			t.Fatalf("the command has failed after %d ticks without a leader", tick)
		}
		n.Tick()
		n.settle(t)
	}
	if len(p.Done()) == 0 {
		t.Error("the command is still waiting")
	}
}

// A leader appends forwarded proposals in the order of their arrival, because a follower repeats those that are
// overtaken.
func TestForwardedProposalsKeepTheirOrder(t *testing.T) {
	n := newLeader(t)
	before := n.last()
	n.proposer.dropped = true
	n.forward("first")
	n.proposer.dropped = false
	n.proposer.overlap = true
	n.forward("second")
	n.settle(t)

	entries, err := n.memLog.Entries(before+1, n.last()+1, math.MaxUint64)
	must(t, err)
	if len(entries) != 2 || !bytes.Equal(entries[0].GetData(), testBatch("first", "v")) {
		t.Errorf("the leader has appended %v, want the first proposal and then the second", entries)
	}
}

// A follower without a response sends no-op writes instead of copies, and does not count them as repeated batches.
func TestNoopWritesAreNotCounted(t *testing.T) {
	n := newTestNode(t)
	n.take(t, message(raftpb.MsgHeartbeat, 2, 2))
	n.Proposals.Add(proposal.New(&kv.Command{Op: kv.OpPut, Key: "k", Value: make([]byte, 1000)}), n.ticks)
	for range 35 {
		n.take(t, message(raftpb.MsgHeartbeat, 2, 2))
		n.Tick()
	}

	var copies, noops int
	for _, m := range n.sent {
		switch {
		case m.GetType() != raftpb.MsgProp:
		case len(m.GetEntries()[0].GetData()) > 1000:
			copies++
		default:
			noops++
		}
	}
	var metric dto.Metric
	must(t, n.Metrics.Reproposed.Write(&metric))
	repeated := metric.GetCounter().GetValue()
	if copies != 1 || noops != 3 || repeated != 0 {
		t.Errorf("%d copies, %d no-op writes and %v repeated batches, want 1, 3 and 0", copies, noops, repeated)
	}
}

// A leader does not step down while a follower's proposals are arriving, even though the follower's responses are
// waiting behind them. The proposals confirm no read, and the leader steps down once they stop.
func TestProposalsKeepLeader(t *testing.T) {
	n := newLeader(t)
	read := n.Reads.Join()
	for range 2 * n.electionTimeoutTicks() {
		n.forward("k")
		n.Tick()
		n.settle(t)
	}
	if _, confirmed := read.Index(); confirmed || !n.isLeader() {
		t.Fatalf("with only proposals, the member leads: %v, and a read is confirmed: %v; want true and false",
			n.isLeader(), confirmed)
	}

	for range n.electionTimeoutTicks() {
		n.Tick()
		n.settle(t)
	}
	if n.isLeader() {
		t.Error("the member still leads after an election timeout without any message, want it to step down")
	}
}

// A proposal shows only that its sender is active. With five voters, the leader and one follower are not a majority.
func TestProposalsOfMinorityDoNotKeepLeader(t *testing.T) {
	n := restoreTestNode(t, withMembers(5, 5))
	n.lead(t)
	for range 2 * n.electionTimeoutTicks() {
		n.forward("k")
		n.Tick()
		n.settle(t)
	}
	if n.isLeader() {
		t.Error("the member still leads after two election timeouts with only one follower, want it to step down")
	}
}

// queuePut adds a client's command to the queue.
func (n *testNode) queuePut() *proposal.Proposal {
	p := proposal.New(&kv.Command{Op: kv.OpPut, Key: "k"})
	n.Proposals.Add(p, n.ticks)
	return p
}

// A command that raft drops during a leadership transfer waits without keeping the raft loop busy, and goes to the next
// leader.
func TestDroppedCommandWaits(t *testing.T) {
	n := newLeader(t)
	n.node.TransferLeader(3)
	n.queuePut()
	n.settle(t)
	if n.Proposals.Waiting() != 1 || n.Busy() {
		t.Fatalf("during the transfer, %d commands are waiting, and the loop is busy: %v; want 1 and false",
			n.Proposals.Waiting(), n.Busy())
	}
	n.take(t, message(raftpb.MsgHeartbeat, 3, n.leadership.Term+1))
	if n.lastSent(raftpb.MsgProp).GetTo() != 3 {
		t.Errorf("after the transfer, the member has forwarded %v, want the command", n.lastSent(raftpb.MsgProp))
	}
}

// A command whose client has given up is not proposed.
func TestAbandonedCommandIsNotProposed(t *testing.T) {
	n := newFollower(t)
	n.queuePut().Abandon()
	n.settle(t)
	if m := n.lastSent(raftpb.MsgProp); m != nil {
		t.Errorf("the follower has forwarded %v, want nothing", m)
	}
}

// The number of pending proposals is limited, however small they are.
func TestPendingProposalsAreBounded(t *testing.T) {
	n := newTestNode(t)
	for range maxPendingProposals + 1 {
		n.forward("k")
	}
	if got := len(n.proposer.pendingProposals); got != maxPendingProposals {
		t.Errorf("%d proposals are pending, want %d", got, maxPendingProposals)
	}
}
