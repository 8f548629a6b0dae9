package consensus

import (
	"slices"
	"testing"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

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
