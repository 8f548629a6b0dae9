package consensus

import (
	"slices"
	"testing"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/membership"
	"pontoon/internal/replication/messages"
	"pontoon/internal/replication/storage"
)

// A member that recovers with T = 5 follows the rules of package recovery.
func TestRecoveryRules(t *testing.T) {
	n := restoreTestNode(t, func(disk *storage.Loaded) { disk.Recovering = 5 }, 2)
	n.settle(t)
	if err := n.node.Step(message(raftpb.MsgHeartbeat, 2, 6)); err != nil { // the new log starts in term 6
		t.Fatal(err)
	}
	n.settle(t)
	n.sent = nil
	sent := func(typ raftpb.MessageType) (found *raftpb.Message) {
		for _, m := range n.sent {
			if m.GetType() == typ {
				found = m
			}
		}
		n.sent = nil
		return found
	}
	appends := func(from, term, index, logTerm uint64, ents ...*raftpb.Entry) *raftpb.Message {
		m := message(raftpb.MsgApp, from, term)
		m.Index, m.LogTerm, m.Commit, m.Entries = new(index), new(logTerm), new(uint64(1)), ents
		return m
	}
	checkActive := func(when string, want bool) {
		t.Helper()
		if n.recovery.Active() != want {
			t.Fatalf("%s: recovering is %v", when, n.recovery.Active())
		}
	}

	// The member does not vote or campaign.
	for _, typ := range []raftpb.MessageType{raftpb.MsgPreVote, raftpb.MsgVote, raftpb.MsgTimeoutNow} {
		m := message(typ, 3, 9)
		m.Index, m.LogTerm = new(uint64(100)), new(uint64(8))
		if typ != raftpb.MsgTimeoutNow {
			m.Context = []byte("CampaignTransfer") // otherwise raft ignores it while there is a leader
		}
		n.take(t, m)
		if len(n.sent) > 0 {
			t.Errorf("it responded to %v with %v", typ, n.sent[0].GetType())
		}
	}
	for range 20 * n.Config.ElectionTicks {
		n.Tick()
		n.settle(t)
	}
	if m := sent(raftpb.MsgPreVote); m != nil || n.leadership.State != raft.StateFollower || n.leadership.Term != 6 {
		t.Errorf("it campaigned: %v, %v in term %d", m, n.leadership.State, n.leadership.Term)
	}

	// At first, it does not respond to the leader of an old term; later, it responds with the newer term.
	last := n.last()
	old := appends(2, 5, last, 1, entry(last+1, 5))
	n.take(t, old)
	if len(n.sent) > 0 {
		t.Errorf("it immediately responded to an old leader with %v", n.sent[0].GetType())
	}
	for range 10 {
		n.Tick()
	}
	n.take(t, old)
	if r := sent(raftpb.MsgAppResp); r.GetTerm() != 6 || n.last() != last {
		t.Errorf("it responded to an old leader with %v, and the log ends at entry %d", r, n.last())
	}

	// It follows a new leader, but is still recovering until it has an entry of a later term than T.
	n.take(t, appends(3, 7, last, 1, entry(last+1, 5)))
	if r := sent(raftpb.MsgAppResp); r.GetReject() || r.GetIndex() != last+1 {
		t.Fatalf("it responded to a new leader with %v", r)
	}
	checkActive("with the entries of terms up to 5", true)
	n.take(t, appends(3, 7, last+1, 5, entry(last+2, 7)))
	checkActive("with an entry of term 7", false)
	m := message(raftpb.MsgVote, 2, 8)
	m.Index, m.LogTerm, m.Context = new(last+2), new(uint64(7)), []byte("CampaignTransfer")
	n.take(t, m)
	if r := sent(raftpb.MsgVoteResp); r != nil {
		t.Errorf("it voted for a member that had not responded to its query: %v", r)
	}
	n.HandleProgress(&messages.Progress{Member: 2, Members: n.table()})
	n.settle(t)
	if r := sent(raftpb.MsgVoteResp); r == nil || r.GetReject() {
		t.Errorf("it did not vote after its recovery: %v", r)
	}
}

// A vote waits until the candidate and this member have compared what they remember. After a silence, they do it again,
// because the memory of a machine can be reverted, too.
func TestVoteWaitsForComparison(t *testing.T) {
	n := newTestNode(t, 2)
	ask := func() (responded bool) {
		n.sent = nil
		m := message(raftpb.MsgVote, 2, n.node.BasicStatus().GetTerm()+1)
		m.Index, m.LogTerm = new(n.last()), new(uint64(1))
		m.Context = []byte("CampaignTransfer")
		n.take(t, m)
		return len(n.sent) > 0
	}
	for _, silence := range []uint64{0, 1000} {
		n.ticks += silence
		if ask() {
			t.Errorf("after %d ticks: it responded before the comparison", silence)
		}
		n.HandleProgress(&messages.Progress{Member: 2, Members: n.table()})
		n.settle(t)
		if len(n.sent) == 0 {
			t.Errorf("after %d ticks: it did not respond after the comparison", silence)
		}
		if !ask() {
			t.Errorf("after %d ticks: it did not respond to the next request", silence)
		}
	}
}

// If a member was rolled back and does not know of its latest start, each response to its queries reports that start,
// because a response can be lost.
func TestRollbackIsReported(t *testing.T) {
	n := newTestNode(t)
	for _, x := range []struct{ start, last, reported uint64 }{
		{start: 10, last: 0, reported: 10},
		{start: 20, last: 0, reported: 10}, // it does not know yet what this member remembers
		{start: 20, last: 10, reported: 20},
		{start: 30, last: 10, reported: 20}, // rolled back
		{start: 30, last: 10, reported: 20},
		{start: 30, last: 20, reported: 30}, // it has received the report
	} {
		p := n.Progress(messages.Start{Member: 2, Incarnation: x.start, Last: x.last})
		if got := p.Start.Remembered.Incarnation; got != x.reported {
			t.Errorf("start %d after %d: start %d was reported, want %d", x.start, x.last, got, x.reported)
		}
	}
}

// A member that starts its recovery because of a wrong heartbeat ends it again when the leader denies that entries are
// missing, or when a majority shows that there was no leader in that term.
func TestFalseAlarm(t *testing.T) {
	for _, claimed := range []uint64{1, 7} {
		n := newTestNode(t)
		n.progress = func() *messages.Progress {
			return &messages.Progress{Member: 2, Members: n.table(), Term: 1, Match: map[uint64]uint64{1: n.last()}}
		}
		m := message(raftpb.MsgHeartbeat, 2, claimed)
		m.Commit = new(n.last() + 1)
		if err := n.receive(m); err != nil || !n.recovery.Active() {
			t.Fatalf("after a wrong heartbeat: recovering is %v, %v", n.recovery.Active(), err)
		}
		n.Tick()
		n.settle(t)
		if claimed == 7 { // no leader has this term, and one of the two other members is not a majority
			if !n.recovery.Active() {
				t.Error("the recovery ended after the response of a single member")
			}
			p := n.progress()
			p.Member = 3
			n.HandleProgress(p)
			n.ticks += 10
			n.Tick()
			n.settle(t)
		}
		if term := n.node.BasicStatus().GetTerm(); n.recovery.Active() || term != 1 {
			t.Errorf("heartbeat of term %d: recovering is %v, in term %d", claimed, n.recovery.Active(), term)
		}
	}
}

// A leader counts on an entry that this member acknowledged. The member recovers, unless its log can be the one with
// which it did so: it ends in term 5 with entry 3.
func TestHasAcknowledged(t *testing.T) {
	for _, x := range []struct {
		name                   string
		term, match, matchTerm uint64 // of the leader's response
		recovers               bool
	}{
		{"the last entry", 5, 3, 5, false},
		{"an earlier entry", 5, 2, 4, false},
		{"an entry after the last one", 5, 4, 5, true},
		{"another entry at this index", 5, 3, 4, true},
		{"an entry with which the leader's log begins", 5, 3, 0, false},
		{"a leader of an earlier term", 4, 9, 4, false},
		{"a leader of a term that this disk does not know", 6, 3, 5, true},
	} {
		n := newTestNode(t)
		m := message(raftpb.MsgApp, 2, 5)
		m.Index, m.LogTerm, m.Commit = new(uint64(1)), new(uint64(1)), new(uint64(1))
		m.Entries = []*raftpb.Entry{entry(2, 4), entry(3, 5)}
		n.take(t, m)
		n.HandleProgress(&messages.Progress{Member: 2, Members: n.table(), Term: x.term,
			Match: map[uint64]uint64{1: x.match}, MatchTerm: x.matchTerm})
		if n.recovery.Active() != x.recovers {
			t.Errorf("%s: recovering is %v", x.name, !x.recovers)
		}
	}
}

// After the loss of a majority, operators compare the last entries of the members. A leader can send entries of an
// earlier term, so the term of the last entry is not always the current term.
func TestLastTerm(t *testing.T) {
	n := newTestNode(t)
	m := message(raftpb.MsgApp, 2, 5)
	m.Index, m.LogTerm, m.Entries = new(uint64(1)), new(uint64(1)), []*raftpb.Entry{entry(2, 3)}
	n.take(t, m)
	if index, term := n.last(), n.Status.LastTerm.Load(); index != 2 || term != 3 {
		t.Errorf("the last entry has index %d and term %d, want 2 and 3", index, term)
	}
}

// A member reports a promotion or its own removal while the change is in the log but not yet in the member table.
func TestUnappliedChangeIsReported(t *testing.T) {
	for _, x := range []struct {
		op       membership.Op
		id       uint64
		reported bool
	}{{membership.OpPromote, 4, true}, {membership.OpRemove, 1, true}, {membership.OpRemove, 3, false}} {
		n := newTestNode(t)
		cc, err := membership.EncodeChange(change(x.op, membership.Member{ID: x.id}))
		must(t, err)
		e := entry(3, 2)
		e.Type, e.Data = raftpb.EntryConfChangeV2.Enum(), marshal(t, cc)
		for _, step := range []struct {
			entry  *raftpb.Entry
			commit uint64
			want   bool
		}{{entry(2, 2), 1, false}, {e, 2, x.reported}, {entry(4, 2), 3, false}} {
			m := message(raftpb.MsgApp, 2, 2)
			m.Index, m.LogTerm = new(n.last()), new(n.Status.LastTerm.Load())
			m.Entries, m.Commit = []*raftpb.Entry{step.entry}, new(step.commit)
			n.take(t, m)
			if got := n.Progress(messages.Start{Member: 2}).Changing; got != step.want {
				t.Errorf("%s %d with commit index %d: Changing is %v, want %v", x.op, x.id, step.commit, got, step.want)
			}
		}
	}
}

// A member that is restored from an image made while it was the only voter steps down as soon as it detects the
// rollback.
func TestSoleVoterDoesNotLeadDuringRecovery(t *testing.T) {
	soleVoter := func(disk *storage.Loaded) { disk.Snap.Members.Members = disk.Snap.Members.Members[:1] }
	heartbeat := message(raftpb.MsgHeartbeat, 2, 7)
	heartbeat.Commit = new(uint64(100))
	query := messages.Start{Member: 2, Promised: messages.Promise{Term: 7}, Remembered: messages.Memory{Incarnation: 99}}
	for name, reveal := range map[string]func(*testNode){
		"heartbeat": func(n *testNode) { n.take(t, heartbeat) },
		"query":     func(n *testNode) { n.Progress(query) },
	} {
		n := restoreTestNode(t, soleVoter, 2, 3)
		if n.settle(t); !n.isLeader() {
			t.Fatal("the only voter is not the leader")
		}
		reveal(n)
		for range 3 * n.Config.ElectionTicks {
			if n.settle(t); !n.recovery.Active() || n.isLeader() {
				t.Fatalf("after a %s: recovering is %v and leading is %v, want true and false",
					name, n.recovery.Active(), n.isLeader())
			}
			n.Tick()
		}
	}
}

// A member reports its last promise, so that its peers can later detect that it was rolled back. A leader also
// reports what the other members have acknowledged.
func TestPromiseIsReported(t *testing.T) {
	n := newTestNode(t)
	check := func(when string, want messages.Promise) *messages.Progress {
		t.Helper()
		p := n.Progress(messages.Start{Member: 2})
		if p.Start.Promised != want {
			t.Errorf("%s: it reports %+v, want %+v", when, p.Start.Promised, want)
		}
		return p
	}
	m := message(raftpb.MsgApp, 2, 5)
	m.Index, m.LogTerm, m.Entries = new(uint64(1)), new(uint64(1)), []*raftpb.Entry{entry(2, 4)}
	n.take(t, m)
	if p := check("after an append", messages.Promise{Term: 5, Index: 2, EntryTerm: 4}); p.Match != nil {
		t.Errorf("a follower reports the entries of others: %v", p.Match)
	}
	n.take(t, message(raftpb.MsgHeartbeat, 3, 6))
	check("in a new term", messages.Promise{Term: 6})
	n.lead(t)
	m = message(raftpb.MsgAppResp, 2, 7)
	m.Index = new(uint64(2))
	n.take(t, m)
	p := check("as the leader", messages.Promise{Term: 7, Vote: 1, Index: n.last(), EntryTerm: 7})
	if p.Match[2] != 2 || p.MatchTerm != 4 {
		t.Errorf("the leader counts the entries %v, in term %d; want entry 2 of term 4", p.Match, p.MatchTerm)
	}
}

// A leader that learns that it has lost entries steps down immediately, before it replaces them with others.
func TestRolledBackLeaderStepsDown(t *testing.T) {
	n := newTestNode(t)
	n.lead(t)
	lost := messages.Promise{Term: n.leadership.Term, Index: n.last() + 1}
	n.Progress(messages.Start{Member: 2, Promised: lost, Remembered: messages.Memory{Promised: lost}})
	n.settle(t)
	if l := n.leadership; !n.recovery.Active() || l.State != raft.StateFollower || l.Term != lost.Term+1 {
		t.Errorf("recovering is %v, as %v in term %d", n.recovery.Active(), l.State, l.Term)
	}
}

// A member that restarts before it knows T queries its peers. Then it leaves all terms up to T, and asks the leader of
// such a term to transfer leadership.
func TestRecoveryLeavesOldTerms(t *testing.T) {
	n := restoreTestNode(t, func(disk *storage.Loaded) { disk.Recovering = storage.UnknownTerm }, 1, 2, 3)
	n.HandleProgress(&messages.Progress{Member: 3, Members: n.table(), Term: 4})
	n.progress = func() *messages.Progress {
		return &messages.Progress{Member: 2, Members: n.table(), Term: 5, Match: map[uint64]uint64{2: 9, 3: 9}}
	}
	for range 20 {
		n.Tick()
		n.settle(t)
	}
	if n.recovery.Term() != 5 || n.leadership.Term != 6 {
		t.Errorf("recovering up to term %d, now in term %d; want 5 and 6", n.recovery.Term(), n.leadership.Term)
	}
	if !slices.ContainsFunc(n.sent, func(m *raftpb.Message) bool {
		return m.GetType() == raftpb.MsgTransferLeader && m.GetTo() == 2 && m.GetFrom() == 3 && m.GetTerm() == 5
	}) {
		t.Errorf("it did not ask member 2 to transfer leadership to member 3: %v", n.sent)
	}
}
