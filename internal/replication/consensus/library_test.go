package consensus

import (
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/replication/messages"
)

// These tests check the undocumented behavior of the raft library that this package relies on. If one fails after an
// upgrade, see docs/contributing/workarounds.md.

// rawReply passes m directly to raft, and returns raft's message to member 2 before any rule has changed it.
func (n *testNode) rawReply(t *testing.T, m *raftpb.Message) *raftpb.Message {
	t.Helper()
	must(t, n.node.Step(m))
	for _, reply := range n.node.Ready().Messages {
		if reply.GetTo() == 2 {
			return reply
		}
	}
	t.Fatalf("raft sent nothing after %v", m)
	return nil
}

// Raft neither sets nor reads the fields in which attachTimes puts the measurements.
func TestRaftIgnoresHeartbeatFields(t *testing.T) {
	// Each exchange consists of the leader's heartbeat, the follower's response, and the leader's answer to the read.
	exchange := func(extra *raftpb.Message) *raftpb.Message {
		leader := newLeader(t)
		m := message(raftpb.MsgReadIndex, 2, 0)
		m.Entries = []*raftpb.Entry{{Data: []byte("read")}}
		m = leader.rawReply(t, m)
		m.Commit = nil // the follower does not have the leader's entries
		for _, receiver := range []*testNode{newTestNode(t), leader} {
			if m.GetIndex() != 0 || m.GetRejectHint() != 0 {
				t.Errorf("raft sent %v, want no Index or RejectHint, which attachTimes overwrites", m)
			}
			if m.GetVote() != 0 || m.GetReject() {
				t.Errorf("raft sent %v, want no Vote or Reject, which attachTimes overwrites", m)
			}
			proto.Merge(m, extra)
			m.From, m.To = m.To, m.From // each test node is member 1
			m = receiver.rawReply(t, m)
		}
		return m
	}
	large := new(uint64(1000))
	want := exchange(&raftpb.Message{})
	got := exchange(&raftpb.Message{Index: large, RejectHint: large, Vote: large, Reject: new(true)})
	if got.GetType() != raftpb.MsgReadIndexResp || !proto.Equal(got, want) {
		t.Errorf("with measurements, the leader sends %v; without them, %v", got, want)
	}
}

// A heartbeat's context counts the reads in the current term, and a response also confirms all earlier reads.
func TestRaftNumbersReads(t *testing.T) {
	n := newLeader(t)
	const reads = 3
	for want := uint64(1); want <= reads; want++ {
		n.node.ReadIndex([]byte{byte(want)})
		n.settle(t)
		if got, _ := readNumber(n.lastSent(raftpb.MsgHeartbeat)); got != want {
			t.Fatalf("read %d has the number %d", want, got)
		}
	}
	response := message(raftpb.MsgHeartbeatResp, 2, n.leadership.Term)
	response.Context = n.lastSent(raftpb.MsgHeartbeat).Context
	must(t, n.receive(response))
	if got := len(n.node.Ready().ReadStates); got != reads {
		t.Errorf("the last response confirms %d of %d reads", got, reads)
	}
}

// The early MsgStorageAppendResp does not count toward a commit, and raft accepts the message from markApplied.
func TestRaftStorageResponses(t *testing.T) {
	n := newLeader(t)
	n.hung = true
	must(t, n.node.Propose(testBatch("k", "v")))
	n.settle(t)
	n.acknowledge(t, 2, n.last())
	if st := n.node.BasicStatus(); st.GetCommit() == n.last() {
		t.Error("an entry was committed although only one of three disks has it")
	}
	n.hung = false
	n.settle(t)
	if got := n.node.BasicStatus().Applied; got != n.last() {
		t.Errorf("raft's applied index is %d, want %d", got, n.last())
	}
}

// MsgTimeoutNow alone makes a follower campaign, with a context that its peers accept.
func TestRaftCampaignsOnRequest(t *testing.T) {
	n := newTestNode(t)
	n.take(t, message(raftpb.MsgTimeoutNow, 2, 1))
	vote := n.lastSent(raftpb.MsgVote)
	if vote == nil {
		t.Fatal("the follower did not campaign")
	}
	must(t, messages.Check(vote, vote.GetTo(), 1))
}
