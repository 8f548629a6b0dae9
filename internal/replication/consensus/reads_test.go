package consensus

import (
	"errors"
	"slices"
	"testing"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/leaseclock"
	"pontoon/internal/replication/storage"
)

// restartedVoter is a single voter that has just been elected after a restart. Its log has an entry that it had
// acknowledged, but its commit index does not include it yet.
func restartedVoter(t *testing.T) *testNode {
	t.Helper()
	n := restoreTestNode(t, func(disk *storage.Loaded) {
		disk.Snap.Members.Members = disk.Snap.Members.Members[:2]
		disk.Snap.Members.Members[1].Learner = true
		disk.Entries = []*raftpb.Entry{entry(2, 1)}
	})
	for n.node.BasicStatus().RaftState != raft.StateLeader {
		n.round(t)
		n.finishWrite()
	}
	return n
}

// A single voter waits with its own reads until it has committed an entry in its term. Raft would answer immediately,
// with an outdated commit index.
func TestOwnReadWaitsForTheTerm(t *testing.T) {
	n := restartedVoter(t)
	n.leadership.Lead, n.leadership.State = 1, raft.StateLeader // as in the next Ready
	n.leadership.Term = n.node.BasicStatus().GetTerm()
	n.Reads.Join()
	n.reader.request()
	if !n.Reads.Pending(n.ticks) {
		t.Fatal("the read was sent before an entry of this term was committed")
	}
	n.settle(t)
	if n.leadership.committedTerm != n.leadership.Term || n.Reads.Pending(n.ticks) {
		t.Error("the read was not sent after an entry of this term was committed")
	}
}

// A leader answers reads of another voter immediately if the two are a majority. All others need a round of heartbeats.
func TestReadsWithoutHeartbeats(t *testing.T) {
	for name, row := range map[string]struct {
		voters      int
		from        uint64
		immediately bool
	}{
		"one of two voters":                {2, 2, true},
		"one of three voters":              {3, 3, true},
		"one of four voters":               {4, 3, false},
		"one of five voters":               {5, 3, false},
		"a learner":                        {2, 3, false},
		"its own, forwarded by a follower": {3, 1, false},
	} {
		t.Run(name, func(t *testing.T) {
			n := newTestNode(t)
			n.lead(t)
			acked := message(raftpb.MsgAppResp, 2, n.node.BasicStatus().GetTerm())
			acked.Index = new(n.last())
			n.take(t, acked)
			table := *n.table()
			for id := range uint64(5) {
				m := membership.Member{ID: id + 1, Learner: id >= uint64(row.voters)}
				table.Members = append(table.Members[:id:id], m)
			}
			n.status.Members = &table
			n.sent = nil
			read := message(raftpb.MsgReadIndex, row.from, 0)
			read.Term, read.Entries = nil, []*raftpb.Entry{{Data: []byte("context")}}
			n.take(t, read)
			var answer *raftpb.Message
			for _, m := range n.sent {
				if m.GetType() == raftpb.MsgReadIndexResp {
					answer = m
				}
			}
			if (answer != nil) != row.immediately {
				t.Fatalf("the leader sent %v; answered immediately: %v, want %v",
					n.sent, answer != nil, row.immediately)
			}
			if answer == nil {
				return
			}
			st := n.node.BasicStatus()
			if answer.GetTo() != row.from {
				t.Errorf("the answer goes to member %d, want %d", answer.GetTo(), row.from)
			}
			if answer.GetTerm() != st.GetTerm() {
				t.Errorf("the answer has term %d, want %d", answer.GetTerm(), st.GetTerm())
			}
			if answer.GetIndex() != st.GetCommit() {
				t.Errorf("the answer has index %d, want the commit index %d", answer.GetIndex(), st.GetCommit())
			}
			if got := string(answer.Entries[0].Data); got != "context" {
				t.Errorf(`the answer has the context %q, want "context"`, got)
			}
		})
	}
}

// The same applies to a read that a learner has forwarded.
func TestForwardedReadWaitsForTheTerm(t *testing.T) {
	n := restartedVoter(t)
	n.Step(&raftpb.Message{Type: raftpb.MsgReadIndex.Enum(), From: new(uint64(2)), To: new(uint64(1)),
		Entries: []*raftpb.Entry{{Data: []byte("0123456789abcdef")}}})
	for _, m := range n.node.Ready().Messages {
		if m.GetType() == raftpb.MsgReadIndexResp {
			t.Fatalf("member 2 was told to read at entry %d before an entry of this term was committed", m.GetIndex())
		}
	}
}

// The leader records lease renewals before it answers the read that they came with, and writes them with its next tick.
func TestRenewalsAreWrittenWithTheTick(t *testing.T) {
	n := newTestNode(t)
	n.lead(t)
	acked := message(raftpb.MsgAppResp, 2, n.node.BasicStatus().GetTerm())
	acked.Index = new(n.last())
	n.take(t, acked)
	read := message(raftpb.MsgReadIndex, 2, 0)
	read.Term, read.Entries = nil, []*raftpb.Entry{{Data: []byte("context")}, {Index: new(uint64(70))}}
	n.sent = nil
	n.take(t, read)
	if len(n.sent) != 1 || len(n.sent[0].Entries) != 1 {
		t.Fatalf("sent %v", n.sent)
	}
	n.Reads.Join(60) // its own
	n.settle(t)
	n.setClock(leaseclock.ClockState{Term: n.leadership.Term, Active: true, Clock: 2, Next: 1})
	n.node.TransferLeader(2)
	n.advanceClock()         // raft drops it
	n.node.TransferLeader(1) // ends the transfer
	n.advanceClock()
	var b kv.Batch
	if err := kv.DecodeBatch(n.node.Ready().Entries[0].Data, &b); err != nil || !slices.Equal(b.Commands[0].Advance.Renewed, []int64{60, 70}) {
		t.Errorf("proposed %+v, %v", b, err)
	}
}

// A follower sends lease renewals to the leader, with its read.
func TestFollowersForwardRenewals(t *testing.T) {
	n := newTestNode(t)
	n.take(t, message(raftpb.MsgHeartbeat, 2, 5))
	n.sent = nil
	n.Reads.Join(70)
	n.Reads.Join(60)
	n.settle(t)
	if len(n.sent) != 1 || n.sent[0].GetTo() != 2 {
		t.Fatalf("the follower sent %v, want one message to member 2", n.sent)
	}
	if entries := n.sent[0].Entries; len(entries) != 3 || entries[2].GetIndex() != 60 {
		t.Errorf("the read request has the entries %v, want three, the last for lease 60", entries)
	}
}

func isFinished(b *ReadBatch) bool {
	select {
	case <-b.Done():
		return true
	default:
		return false
	}
}

// answerRead gives a follower its leader's response to the last read request.
func (n *testNode) answerRead(t *testing.T, index uint64) {
	t.Helper()
	m := message(raftpb.MsgReadIndexResp, n.leadership.Lead, n.leadership.Term)
	m.Index = new(index)
	m.Entries = n.lastSent(raftpb.MsgReadIndex).GetEntries()
	n.take(t, m)
}

// A read continues once the member has applied the index that the leader has confirmed, and no sooner. A second
// response changes nothing.
func TestReadWaitsUntilIndexIsApplied(t *testing.T) {
	n := newFollower(t)
	read := n.Reads.Join()
	n.settle(t)
	n.answerRead(t, 3)
	n.answerRead(t, 1)
	if index, confirmed := read.Index(); index != 3 || !confirmed {
		t.Errorf("the read waits for entry %d, confirmed: %v; want 3 and true", index, confirmed)
	}
	n.Applied.Advance(2)
	if isFinished(read) {
		t.Fatal("the read has ended at entry 2, want it to wait for entry 3")
	}
	n.Applied.Advance(3)
	if !isFinished(read) || read.Err() != nil {
		t.Errorf("at entry 3, the read has ended: %v, with error %v; want true and none", isFinished(read), read.Err())
	}
}

// A read fails if the leader's commit index is lower than this member's was, because the leader has lost entries.
func TestReadFromLeaderThatLostEntries(t *testing.T) {
	for index, want := range map[uint64]error{1: errs.Diverged, 2: nil} {
		n := newTestNode(t)
		n.take(t, appendAfterFirst(entry(2, 2)))
		n.Applied.Advance(2)
		read := n.Reads.Join()
		n.settle(t)
		n.answerRead(t, index)
		if !isFinished(read) || !errors.Is(read.Err(), want) {
			t.Errorf("with read index %d, the read has ended: %v, with error %v; want true and %v",
				index, isFinished(read), read.Err(), want)
		}
		if (n.status.Loss != nil) != (want != nil) {
			t.Errorf("with read index %d, the reported loss is %v; want one: %v", index, n.status.Loss, want != nil)
		}
	}
}

// A follower repeats a read request that its leader has not answered.
func TestUnansweredReadIsRepeated(t *testing.T) {
	n := newFollower(t)
	n.Reads.Join()
	n.settle(t)
	n.sent = nil
	n.hearLeader(t, minTimeoutTicks)
	if n.lastSent(raftpb.MsgReadIndex) == nil {
		t.Errorf("after the timeout, the follower has sent %v, want another read request", n.sent)
	}
}
