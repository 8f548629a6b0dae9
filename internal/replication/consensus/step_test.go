package consensus

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"slices"
	"testing"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
	"pontoon/internal/replication/handshake"
)

// Check rejects these messages, and does not change them.
func TestRejectedMessages(t *testing.T) {
	n := newTestNode(t)
	removed := *n.table()
	removed.Removed = []uint64{8}
	n.status.Members = &removed
	n.Publish()
	learner := membership.Member{ID: 4, PeerURLs: []string{testURL(4)}, Learner: true}
	cc, err := membership.EncodeChange(change(membership.OpAdd, learner))
	must(t, err)
	with := func(m *raftpb.Message, f func(*raftpb.Message)) *raftpb.Message { f(m); return m }
	prop := func(ents ...*raftpb.Entry) *raftpb.Message {
		return with(message(raftpb.MsgProp, 2, 0), func(m *raftpb.Message) { m.Term, m.Entries = nil, ents })
	}
	read := func(data ...[]byte) *raftpb.Message {
		return with(message(raftpb.MsgReadIndex, 2, 0), func(m *raftpb.Message) {
			m.Term = nil
			for _, d := range data {
				m.Entries = append(m.Entries, &raftpb.Entry{Data: d})
			}
		})
	}
	app := func(index, logTerm uint64, ents ...*raftpb.Entry) *raftpb.Message {
		return with(message(raftpb.MsgApp, 2, 5), func(m *raftpb.Message) {
			m.Index, m.LogTerm, m.Entries = new(index), new(logTerm), ents
		})
	}
	snapshot := func(s *raftpb.Snapshot) *raftpb.Message {
		return with(message(raftpb.MsgSnap, 2, 5), func(m *raftpb.Message) { m.Snapshot = s })
	}
	meta := func(index, term uint64, cs *raftpb.ConfState) *raftpb.Message {
		return snapshot(snapshotOf(index, term, cs))
	}
	own := membership.ConfState(n.table())
	conf := func(f func(*raftpb.ConfState)) *raftpb.ConfState {
		cs := proto.Clone(own).(*raftpb.ConfState)
		f(cs)
		return cs
	}
	typed := func(typ raftpb.EntryType, data []byte) *raftpb.Entry {
		return &raftpb.Entry{Type: typ.Enum(), Data: data}
	}
	entry2 := func(typ raftpb.EntryType) *raftpb.Entry {
		return &raftpb.Entry{Type: typ.Enum(), Index: new(uint64(2)), Term: new(uint64(5))}
	}
	oldChange := marshal(t, &raftpb.ConfChange{NodeId: new(uint64(2))})
	setTerm := func(m *raftpb.Message) { m.Term = new(uint64(5)) }
	toOther, toNone := message(raftpb.MsgHeartbeat, 2, 5), message(raftpb.MsgHeartbeat, 2, 5)
	toOther.To, toNone.To = new(uint64(3)), nil
	voteWithSnapshot, rejection := message(raftpb.MsgVote, 2, 5), message(raftpb.MsgAppResp, 2, 1<<64-2)
	voteWithSnapshot.Snapshot, rejection.Reject = &raftpb.Snapshot{}, new(true)
	bad := map[string]*raftpb.Message{
		"empty":                   {},
		"without a sender":        message(raftpb.MsgHeartbeat, 0, 5),
		"from this member":        message(raftpb.MsgHeartbeat, 1, 5),
		"a vote from this member": message(raftpb.MsgVoteResp, 1, 5),
		"from LocalAppendThread":  message(raftpb.MsgAppResp, 1<<64-1, 5),
		"from LocalApplyThread":   message(raftpb.MsgAppResp, 1<<64-2, 5),
		"from a removed member":   message(raftpb.MsgVote, 8, 5),
		"to another member":       toOther,
		"without a recipient":     toNone,
		"a vote with a snapshot":  voteWithSnapshot,
		"an empty read response":  message(raftpb.MsgReadIndexResp, 2, 5),

		"proposal without entries":               prop(),
		"proposal with a nil entry":              prop(nil),
		"proposal with a valid and a nil entry":  prop(entry(0, 0), nil),
		"proposal of garbage":                    prop(typed(raftpb.EntryNormal, []byte("garbage"))),
		"proposal of an empty entry":             prop(typed(raftpb.EntryNormal, nil)),
		"proposal of a truncated batch":          prop(typed(raftpb.EntryNormal, testBatch("k", "v")[:5])),
		"proposal of an invalid conf change":     prop(typed(raftpb.EntryConfChangeV2, []byte{0xff})),
		"proposal of an empty conf change":       prop(typed(raftpb.EntryConfChangeV2, nil)),
		"proposal of a conf change":              prop(typed(raftpb.EntryConfChangeV2, marshal(t, cc))),
		"proposal of a conf change in format V1": prop(typed(raftpb.EntryConfChange, oldChange)),
		"proposal of an unknown type":            prop(typed(9, testBatch("k", "v"))),
		"proposal with a term":                   with(prop(entry(0, 0)), setTerm),

		"read with a term":           with(read([]byte("x")), setTerm),
		"read without a sender":      with(read([]byte("x")), func(m *raftpb.Message) { m.From = nil }),
		"read without entries":       read(),
		"read with two entries":      read([]byte("x"), []byte("y")),
		"read with an empty context": read(nil),
		"read with a long context":   read(make([]byte, 65)),
		"read with a nil entry":      with(read(), func(m *raftpb.Message) { m.Entries = []*raftpb.Entry{nil} }),

		"append with a gap at the start":            app(1, 1, entry(3, 5)),
		"append with a gap between entries":         app(1, 1, entry(2, 5), entry(4, 5)),
		"append with a duplicate index":             app(1, 1, entry(2, 5), entry(2, 5)),
		"append with decreasing terms":              app(1, 1, entry(2, 5), entry(3, 4)),
		"append with a lower term than its base":    app(1, 3, entry(2, 2)),
		"append with a higher term than its leader": app(1, 1, entry(2, 6)),
		"append with a nil entry":                   app(1, 1, nil),
		"append with an unknown type":               app(1, 1, entry2(9)),
		"append with a conf change in format V1":    app(1, 1, entry2(raftpb.EntryConfChange)),
		"append at the maximum index":               app(1<<64-1, 1, entry(1, 5)),

		"snapshot message without a snapshot": snapshot(nil),
		"snapshot without metadata":           snapshot(&raftpb.Snapshot{}),
		"snapshot at index 0":                 meta(0, 1, own),
		"snapshot at the maximum index":       meta(1<<64-1, 1, own),
		"snapshot of term 0":                  meta(10, 0, own),
		"snapshot of a future term":           meta(10, 6, own),
		"snapshot of another term":            meta(10, 3, own), // the header has term 2, see testNode.header
		"snapshot without a configuration":    meta(10, 2, nil),
		"snapshot with other voters":          meta(10, 2, conf(func(c *raftpb.ConfState) { c.Voters = c.Voters[:2] })),
		"snapshot with a duplicate voter":     meta(10, 2, conf(func(c *raftpb.ConfState) { c.Voters = append(c.Voters, 3) })),
		"snapshot during joint consensus":     meta(10, 2, conf(func(c *raftpb.ConfState) { c.VotersOutgoing = []uint64{1} })),
		"snapshot with a future learner":      meta(10, 2, conf(func(c *raftpb.ConfState) { c.LearnersNext = []uint64{9} })),
		"snapshot with AutoLeave":             meta(10, 2, conf(func(c *raftpb.ConfState) { c.AutoLeave = new(true) })),

		// Raft panics when the next term would be 0. It has saved the term by then, so it would panic at each start.
		"a vote in the maximum term":             message(raftpb.MsgVote, 2, 1<<64-1),
		"a vote in half the maximum term":        message(raftpb.MsgVote, 2, 1<<63),
		"a heartbeat in the maximum term":        message(raftpb.MsgHeartbeat, 2, 1<<64-1),
		"a rejection in the second-highest term": rejection,
	}
	for _, typ := range []raftpb.MessageType{
		raftpb.MsgHup, raftpb.MsgBeat, raftpb.MsgUnreachable, raftpb.MsgSnapStatus, raftpb.MsgCheckQuorum,
		raftpb.MsgStorageAppend, raftpb.MsgStorageAppendResp, raftpb.MsgStorageApply, raftpb.MsgStorageApplyResp,
		raftpb.MsgForgetLeader, 99, -1,
	} {
		bad[fmt.Sprintf("local type %v", typ)] = message(typ, 2, 5)
	}
	for typ := range peerTypes {
		if typ != raftpb.MsgProp && typ != raftpb.MsgReadIndex {
			bad[fmt.Sprintf("%v without a term", typ)] = message(typ, 2, 0)
		}
	}
	must(t, n.Check(message(handshake.Hello, 2, 0), n.header)) // it is only invalid with a term
	for size := range 20 {
		for typ := range peerTypes {
			heartbeat := typ == raftpb.MsgHeartbeat || typ == raftpb.MsgHeartbeatResp
			if size != 0 && !(size == 8 && heartbeat) {
				m := message(typ, 2, 5)
				m.Context = make([]byte, size)
				bad[fmt.Sprintf("%v with %d bytes of context", typ, size)] = m
			}
		}
	}
	for name, m := range bad {
		t.Run(name, func(t *testing.T) {
			before := proto.Clone(m)
			err := n.Check(m, n.header)
			if err == nil {
				t.Fatal("the message was accepted")
			}
			if !proto.Equal(before, m) {
				t.Error("the message was changed")
			}
		})
	}
	ownBatch := kv.AppendBatch(nil, 2, 1, 1, kv.AppendCommand(nil, &kv.Command{Op: kv.OpPut, Key: "k"}))
	heartbeat, transferVote := message(raftpb.MsgHeartbeat, 2, 5), message(raftpb.MsgVote, 2, 5)
	heartbeat.Context, transferVote.Context = make([]byte, 8), []byte("CampaignTransfer")
	good := map[string]*raftpb.Message{
		"proposal":                  prop(typed(raftpb.EntryNormal, ownBatch)),
		"read":                      read([]byte("0123456789abcdef")),
		"append":                    app(1, 1, entry(2, 1), entry(3, 5)),
		"snapshot":                  meta(10, 2, own),
		"heartbeat":                 heartbeat,
		"leadership transfer":       message(raftpb.MsgTransferLeader, 1, 5), // From is the new leader
		"a vote of an unknown peer": message(raftpb.MsgVote, 77, 5),          // it may have been added just now
		"a vote after a transfer":   transferVote,
	}
	for name, m := range good {
		if err := n.Check(m, n.header); err != nil {
			t.Errorf("%s: %v", name, err)
		}
	}
}

// A follower forwards proposals, reads and transfers to the leader without changing the sender. So a member that has
// just become the leader may receive its own messages.
func TestOwnMessagesReturn(t *testing.T) {
	n := newTestNode(t)
	prop := message(raftpb.MsgProp, 1, 0)
	put := kv.AppendCommand(nil, &kv.Command{Op: kv.OpPut, Key: "k"})
	prop.Term, prop.Entries = nil, []*raftpb.Entry{{Data: kv.AppendBatch(nil, 1, 1, 1, put)}}
	read := message(raftpb.MsgReadIndex, 1, 0)
	read.Term, read.Entries = nil, []*raftpb.Entry{{Data: []byte("context")}}
	for _, m := range []*raftpb.Message{prop, read, message(raftpb.MsgTransferLeader, 1, 5)} {
		if err := n.Check(m, n.header); err != nil {
			t.Errorf("Check returned %v for this member's own %v, want no error", err, m.GetType())
		}
	}
	for _, typ := range []raftpb.MessageType{
		raftpb.MsgApp, raftpb.MsgAppResp, raftpb.MsgVote, raftpb.MsgHeartbeat, raftpb.MsgTimeoutNow,
	} {
		if err := n.Check(message(typ, 1, 5), n.header); err == nil {
			t.Errorf("%v from this member itself was accepted", typ)
		}
	}
}

// A leader that was restarted is a follower when it receives responses to its earlier messages. They do not show that
// its log has lost entries, unlike the same responses to a leader.
func TestResponsesToFormerLeader(t *testing.T) {
	n := newTestNode(t)
	core, logs := observer.New(zap.ErrorLevel)
	n.Logger = zap.New(core)
	n.Limited = n.Logger
	respond := func() (errors int) {
		t.Helper()
		term := n.node.BasicStatus().GetTerm()
		ack, beat := message(raftpb.MsgAppResp, 2, term), message(raftpb.MsgHeartbeatResp, 2, term)
		ack.Index, beat.Context = new(uint64(99)), []byte{99, 0, 0, 0, 0, 0, 0, 0}
		for _, m := range []*raftpb.Message{ack, beat} {
			must(t, n.receive(m))
		}
		n.settle(t)
		return len(logs.TakeAll())
	}
	if errors := respond(); errors != 0 {
		t.Errorf("a follower logged %d errors", errors)
	}
	n.lead(t)
	if errors := respond(); errors != 2 {
		t.Errorf("a leader logged %d errors, want 2", errors)
	}
}

// Check accepts these messages, because only raft's state shows that they are wrong. None of them may end the process,
// commit entries that are missing, or prevent later elections.
func TestMessagesThatNeedState(t *testing.T) {
	beat := func(from, term, commit uint64) *raftpb.Message {
		m := message(raftpb.MsgHeartbeat, from, term)
		m.Commit = new(commit)
		return m
	}
	appendTo := func(from, term, index, logTerm uint64, ents ...*raftpb.Entry) *raftpb.Message {
		m := message(raftpb.MsgApp, from, term)
		m.Index, m.LogTerm, m.Entries = new(index), new(logTerm), ents
		return m
	}
	follow := func(t *testing.T, n *testNode) { // member 2 leads; entries 2 to 5 are of term 2, and not committed
		must(t, n.receive(appendTo(2, 2, 1, 1, entry(2, 2), entry(3, 2), entry(4, 2), entry(5, 2))))
		n.settle(t)
	}
	ack := func(from, index uint64) *raftpb.Message {
		m := message(raftpb.MsgAppResp, from, 2)
		m.Index = new(index)
		return m
	}
	checkCommit := func(t *testing.T, n *testNode, want uint64) {
		t.Helper()
		n.settle(t)
		if got := n.node.BasicStatus().GetCommit(); got != want {
			t.Errorf("the commit index is %d, want %d", got, want)
		}
	}
	snapshot := func(n *testNode, from, messageTerm, index, term uint64) *raftpb.Message {
		m := message(raftpb.MsgSnap, from, messageTerm)
		m.Snapshot = snapshotOf(index, term, membership.ConfState(n.table()))
		return m
	}
	for name, f := range map[string]func(*testing.T, *testNode){
		"a heartbeat commits beyond the log": func(t *testing.T, n *testNode) {
			follow(t, n)
			n.receive(beat(2, 2, 6))
			n.receive(beat(2, 2, 1<<64-1))
			n.receive(beat(3, 7, 6)) // from a later leader
			checkCommit(t, n, 1)
		},
		"an append differs from the committed entries": func(t *testing.T, n *testNode) {
			follow(t, n)
			n.receive(beat(2, 2, 4))
			checkCommit(t, n, 4)
			n.receive(appendTo(3, 5, 3, 4, entry(4, 5)))
			checkCommit(t, n, 4)
			if term := n.node.BasicStatus().GetTerm(); term != 2 {
				t.Errorf("raft received the append, and is in term %d", term)
			}
			n.receive(appendTo(3, 5, 3, 2, entry(4, 2), entry(5, 5))) // the committed entries are equal
			n.settle(t)
			if n.last() != 5 || n.node.BasicStatus().GetTerm() != 5 {
				t.Errorf("the log ends at entry %d in term %d, want entry 5 in term 5",
					n.last(), n.node.BasicStatus().GetTerm())
			}
		},
		"an append differs after an equal entry": func(t *testing.T, n *testNode) {
			follow(t, n)
			n.receive(beat(2, 2, 4))
			checkCommit(t, n, 4)
			n.sent = nil
			n.receive(appendTo(3, 5, 2, 2, entry(3, 5)))
			n.settle(t)
			var acknowledged []uint64
			for _, m := range n.sent {
				if m.GetType() == raftpb.MsgAppResp && m.GetTo() == 3 {
					acknowledged = append(acknowledged, m.GetIndex())
				}
			}
			if !slices.Equal(acknowledged, []uint64{beyondAnyLog}) {
				t.Errorf("it acknowledged entries %d, want only the report of the loss", acknowledged)
			}
		},
		"a heartbeat commits entries that an append has just removed": func(t *testing.T, n *testNode) {
			follow(t, n)
			n.receive(appendTo(3, 3, 2, 2, entry(3, 3))) // raft's log now ends at 3, and the log on disk at 5
			n.receive(beat(3, 3, 5))
			n.settle(t)
			if got := n.node.BasicStatus().GetCommit(); got > 3 {
				t.Errorf("the commit index is %d", got)
			}
		},
		"a heartbeat commits entries that a snapshot has just removed": func(t *testing.T, n *testNode) {
			var ents []*raftpb.Entry
			for i := uint64(2); i <= 20; i++ {
				ents = append(ents, entry(i, 2))
			}
			must(t, n.receive(appendTo(2, 2, 1, 1, ents...)))
			n.settle(t)
			// The snapshot replaces raft's log, which now ends at 8, and the log on disk at 20.
			must(t, n.receive(snapshot(n, 3, 3, 8, 3)))
			n.receive(beat(3, 3, 20))
			checkCommit(t, n, 8)
		},
		"a snapshot of a former leader does not block the current one": func(t *testing.T, n *testNode) {
			follow(t, n)
			if err := n.receive(snapshot(n, 3, 1, 9, 1)); err != nil { // raft ignores it and does not respond
				t.Fatal(err)
			}
			n.settle(t)
			n.receive(beat(2, 2, 5))
			checkCommit(t, n, 5)
		},
		"an append commits more entries than it has": func(t *testing.T, n *testNode) {
			m := appendTo(2, 2, 1, 1, entry(2, 2))
			m.Commit = new(uint64(1 << 60))
			n.receive(m)
			checkCommit(t, n, 2)
		},
		"an append after missing entries": func(t *testing.T, n *testNode) {
			n.receive(appendTo(2, 2, 1<<64-2, 1))
			n.receive(appendTo(2, 2, 100, 1, entry(101, 2)))
			checkCommit(t, n, 1)
		},
		"a transfer to a member that has yet to apply a membership change": func(t *testing.T, n *testNode) {
			follow(t, n)
			cc, err := membership.EncodeChange(change(membership.OpJoin, membership.Member{ID: 3, InstanceID: 7}))
			must(t, err)
			typ, data, err := raftpb.MarshalConfChange(cc)
			must(t, err)
			m := appendTo(2, 2, 5, 2, &raftpb.Entry{Type: typ.Enum(), Index: new(uint64(6)), Term: new(uint64(2)), Data: data})
			m.Commit = new(uint64(6))
			n.receive(m)
			n.receive(message(raftpb.MsgTimeoutNow, 2, 2)) // before the append is processed
			n.settle(t)
			if n.node.BasicStatus().RaftState != raft.StateCandidate {
				t.Errorf("the member's state after the transfer is %v, want a candidate",
					n.node.BasicStatus().RaftState)
			}
		},
		"a transfer request to a follower": func(t *testing.T, n *testNode) {
			follow(t, n)
			n.receive(message(raftpb.MsgTransferLeader, 3, 2))
			n.settle(t)
		},
		"a transfer request to a leader that has just stepped down": func(t *testing.T, n *testNode) {
			n.lead(t)
			n.receive(beat(2, 3, 1))
			n.receive(message(raftpb.MsgTransferLeader, 3, 3)) // raft would forward it, and panic because it has a term
			n.settle(t)
		},
		"an acknowledgement beyond the leader's log": func(t *testing.T, n *testNode) {
			n.lead(t)
			n.receive(ack(2, 1000))
			n.settle(t)
			checkCommit(t, n, 1) // member 2 cannot have this entry, so its acknowledgment is ignored
			n.receive(ack(3, 2))
			checkCommit(t, n, 2)
			must(t, n.node.Propose(testBatch("k", "v")))
			checkCommit(t, n, 2) // only one of three voters has entry 3
		},
		"a rejection with a hint beyond the log": func(t *testing.T, n *testNode) {
			n.lead(t)
			for _, hint := range []uint64{3, 1000, 1<<64 - 1} {
				m := ack(2, 1)
				m.Reject, m.RejectHint, m.LogTerm = new(true), new(hint), new(uint64(1))
				n.receive(m)
				n.settle(t)
			}
			checkCommit(t, n, 1)
		},
		"heartbeat responses with contexts that were never sent": func(t *testing.T, n *testNode) {
			n.lead(t)
			n.receive(ack(2, 2))
			n.settle(t)
			for _, ctx := range []uint64{1, 7, 1<<64 - 1} {
				for _, from := range []uint64{2, 3} {
					m := message(raftpb.MsgHeartbeatResp, from, 2)
					m.Context = binary.LittleEndian.AppendUint64(nil, ctx)
					n.receive(m)
				}
				n.settle(t)
			}
			checkCommit(t, n, 2)
		},
		"an outdated snapshot": func(t *testing.T, n *testNode) {
			follow(t, n)
			n.receive(beat(2, 2, 5))
			checkCommit(t, n, 5)
			n.receive(snapshot(n, 2, 2, 4, 2))
			checkCommit(t, n, 5)
		},
		"a read without a leader, and many before the leader has committed an entry": func(t *testing.T, n *testNode) {
			m := message(raftpb.MsgReadIndex, 2, 0)
			m.Term, m.Entries = nil, []*raftpb.Entry{{Data: []byte("x")}}
			n.receive(proto.Clone(m).(*raftpb.Message))
			n.settle(t)
			n.lead(t)
			for range 100 {
				n.receive(proto.Clone(m).(*raftpb.Message))
			}
			n.settle(t)
			n.receive(ack(2, 2))
			checkCommit(t, n, 2)
		},
	} {
		t.Run(name, func(t *testing.T) {
			n := newTestNode(t)
			defer func() {
				if r := recover(); r != nil {
					t.Errorf("the process would have ended: %v", r)
				}
			}()
			f(t, n)
			for range 100 { // elections must still work
				n.Tick()
				n.settle(t)
			}
		})
	}
}

// A former leader lacks entries that were committed later, which is not data loss. It is told the current term, so
// that it steps down.
func TestMessagesFromFormerLeader(t *testing.T) {
	beat := message(raftpb.MsgHeartbeat, 3, 1)
	beat.Commit = new(uint64(99))
	for _, m := range []*raftpb.Message{beat, uncommitted(3, 1)} {
		n := newTestNode(t)
		n.take(t, appendAfterFirst(entry(2, 2)))
		n.take(t, m)
		if n.status.Loss != nil {
			t.Errorf("after %v, the follower reports %v, want no loss", m.GetType(), n.status.Loss)
		}
		if got := n.lastSent(raftpb.MsgAppResp); got.GetTo() != 3 || got.GetTerm() != 2 {
			t.Errorf("after %v, the last response is %v, want one to member 3 with term 2", m.GetType(), got)
		}
	}
}

// readConfirmation returns a response to a heartbeat that confirms the reads up to the given number.
func readConfirmation(from, term, read uint64) *raftpb.Message {
	m := message(raftpb.MsgHeartbeatResp, from, term)
	m.Context = binary.LittleEndian.AppendUint64(nil, read)
	return m
}

// A leader learns nothing from responses that have an earlier term or whose sender is not a member. Nor does a
// rejection show that the leader's log has lost entries.
func TestResponsesThatProveNothing(t *testing.T) {
	oldAck := message(raftpb.MsgAppResp, 2, 1)
	oldAck.Index = new(uint64(99))
	rejection := message(raftpb.MsgAppResp, 2, 2)
	rejection.Index = new(uint64(99))
	rejection.Reject = new(true)
	for _, m := range []*raftpb.Message{oldAck, rejection, readConfirmation(2, 1, 1), readConfirmation(77, 2, 0)} {
		n := newTestNode(t)
		n.lead(t)
		n.take(t, m)
		if n.status.Loss != nil || len(n.latency.reports) > 0 || len(n.tracker.confirmedReads) > 0 {
			t.Errorf("after %v, the leader has the loss %v, the reports %v and the confirmed reads %v; want none",
				m, n.status.Loss, n.latency.reports, n.tracker.confirmedReads)
		}
	}
}

// Raft numbers the reads of each term from 1, and panics if a majority confirms one that it has not sent. Numbers that
// the leader has sent in an earlier term do not make such a confirmation valid.
func TestReadNumbersStartOver(t *testing.T) {
	n := newLeader(t)
	n.Reads.Join()
	n.settle(t)
	n.take(t, readConfirmation(2, 2, 1))

	// As a follower, the member confirms a read in the same round in which it starts to campaign.
	beat := readConfirmation(2, 3, 1)
	beat.Type = raftpb.MsgHeartbeat.Enum()
	n.Step(beat)
	n.take(t, message(raftpb.MsgTimeoutNow, 2, 3))
	n.lead(t)
	n.take(t, readConfirmation(2, n.leadership.Term, 1))
	if got := n.tracker.confirmedReads[2]; got != 0 {
		t.Errorf("member 2 has confirmed read %d, want none", got)
	}
}

// The number of messages that are held back is limited, and raft gets each of them only once.
func TestHeldMessagesAreSteppedOnce(t *testing.T) {
	n := newTestNode(t)
	n.lead(t)
	for range maxPendingMessages + 1 {
		read := message(raftpb.MsgReadIndex, 2, 0)
		read.Entries = []*raftpb.Entry{{Data: []byte("context")}}
		n.take(t, read)
	}
	n.acknowledge(t, 2, n.last())
	n.append(t, 10)
	answers := slices.DeleteFunc(n.sent, func(m *raftpb.Message) bool { return m.GetType() != raftpb.MsgReadIndexResp })
	if len(answers) != maxPendingMessages {
		t.Errorf("the leader has answered %d reads, want %d", len(answers), maxPendingMessages)
	}
}

// If a member accepts a message with a very high term, there are still enough higher terms for elections. Otherwise the
// cluster could never recover, because the term is stored on disk and spreads to the other members.
func TestElectionsAfterTermJump(t *testing.T) {
	for _, term := range []uint64{1 << 20, 1 << 40, 1 << 61, 1<<62 - 1, 1 << 62, 1<<62 + 1, 1 << 63, 1<<64 - 1} {
		for _, typ := range []raftpb.MessageType{raftpb.MsgVote, raftpb.MsgHeartbeat, raftpb.MsgAppResp} {
			n := newTestNode(t)
			if err := n.receive(message(typ, 2, term)); err != nil {
				continue // rejecting it is also safe
			}
			n.settle(t)
			for range 3 {
				st := n.node.BasicStatus()
				if err := n.receive(message(raftpb.MsgVote, 3, st.GetTerm()+1)); err != nil {
					t.Errorf("after %v of term %d, no leader can be elected: %v", typ, term, err)
					break
				}
				n.settle(t)
			}
		}
	}
}

// FuzzPeerMessage sends a member any messages. data is a script of steps, and fuzzMessage reads messages from it.
// Nothing may panic, the commit index never decreases, and committed entries are in the log.
func FuzzPeerMessage(f *testing.F) {
	for _, m := range []*raftpb.Message{
		message(raftpb.MsgHeartbeat, 2, 2), message(raftpb.MsgProp, 2, 0), message(raftpb.MsgSnap, 3, 1<<63),
	} {
		data := marshal(f, m)
		f.Add(append([]byte{3, byte(len(data))}, data...))
	}
	f.Add([]byte{0, 1, 2})
	f.Add(bytes.Repeat([]byte{1, 0, 1, 4, 0, 4, 2, 3, 1, 0}, 8))
	f.Add(bytes.Repeat([]byte{1, 1, 3, 2, 0, 0, 4, 4, 9, 9, 0, 2, 0}, 8))
	f.Add(append(bytes.Repeat([]byte{0, 9}, 6), bytes.Repeat([]byte{1, 8, 0, 2, 7, 0, 1, 0, 0, 2}, 6)...))
	f.Add([]byte{4, 1, 9, 2, 1, 0, 0, 0, 7, 3, 0, 2, 1, 9, 3, 1, 0, 0, 0, 7, 3, 0, 2})
	f.Fuzz(func(t *testing.T, data []byte) {
		n := newTestNode(t)
		r := bytes.NewReader(data)
		var commit uint64
		for range 200 {
			op, err := r.ReadByte()
			if err != nil {
				break
			}
			switch op % 5 {
			case 0:
				count, _ := r.ReadByte()
				for range count % 12 {
					n.Tick()
					n.settle(t)
				}
			case 1:
				if m := fuzzMessage(n, r); n.receive(m) == nil && op&64 == 0 {
					n.settle(t) // otherwise the next message arrives before this one is processed
				}
			case 2:
				n.settle(t)
			case 3:
				count, _ := r.ReadByte()
				raw := make([]byte, count)
				k, _ := r.Read(raw)
				m := &raftpb.Message{}
				if proto.Unmarshal(raw[:k], m) == nil {
					m.To = new(uint64(1))
					_ = n.receive(m) // most are rejected
				}
			case 4:
				n.lead(t)
				n.settle(t)
			}
			st := n.node.BasicStatus()
			if st.GetCommit() < commit {
				t.Fatalf("the commit index decreased from %d to %d", commit, st.GetCommit())
			}
			commit = st.GetCommit()
		}
		n.settle(t)
		if last, err := n.memLog.LastIndex(); err != nil || last < commit {
			t.Fatalf("the log ends at %d, but the commit index is %d: %v", last, commit, err)
		}
	})
}

// fuzzMessage reads a message from a script. Its numbers are close to the important ones: the current term, the end of
// the log, the commit index, and the limits of the type.
func fuzzMessage(n *testNode, r *bytes.Reader) *raftpb.Message {
	next := func() uint64 {
		x, _ := r.ReadByte()
		return uint64(x)
	}
	st := n.node.BasicStatus()
	near := func(base uint64) uint64 {
		switch x := next(); {
		case x < 16:
			return base + x%8 - x/8*4 // base-4 … base+7
		case x == 16:
			return 1<<64 - 1
		case x == 17:
			return 1 << 62
		default:
			return x % 16
		}
	}
	types := []raftpb.MessageType{
		raftpb.MsgApp, raftpb.MsgHeartbeat, raftpb.MsgSnap, raftpb.MsgProp, raftpb.MsgAppResp,
		raftpb.MsgVote, raftpb.MsgVoteResp, raftpb.MsgPreVote, raftpb.MsgPreVoteResp, raftpb.MsgHeartbeatResp,
		raftpb.MsgReadIndex, raftpb.MsgReadIndexResp, raftpb.MsgTransferLeader, raftpb.MsgTimeoutNow,
	}
	typ := types[next()%uint64(len(types))]
	m := message(typ, next()%5+1, near(st.GetTerm()))
	m.Index, m.LogTerm, m.Commit = new(near(n.last())), new(near(st.GetTerm())), new(near(st.GetCommit()))
	flags := next()
	m.Reject, m.RejectHint = new(flags&1 != 0), new(near(n.last()))
	if flags&2 != 0 {
		m.Context = binary.LittleEndian.AppendUint64(nil, near(1))
	} else if flags&4 != 0 {
		m.Context = []byte("CampaignTransfer")
	}
	switch typ {
	case raftpb.MsgProp, raftpb.MsgReadIndex, raftpb.MsgReadIndexResp:
		if typ != raftpb.MsgReadIndexResp {
			m.Term = nil
		}
		e := &raftpb.Entry{Data: testBatch("k", "v")}
		if typ == raftpb.MsgProp && flags&8 != 0 {
			op := []membership.Op{membership.OpAdd, membership.OpRemove, membership.OpPromote, membership.OpUpdate}[next()%4]
			id := next() % 6
			member := membership.Member{ID: id, PeerURLs: []string{testURL(id + next()%2)}, Learner: flags&16 != 0}
			if cc, err := membership.EncodeChange(change(op, member)); err == nil {
				if data, err := proto.Marshal(cc); err == nil {
					e = &raftpb.Entry{Type: raftpb.EntryConfChangeV2.Enum(), Data: data}
				}
			}
		}
		m.Entries = []*raftpb.Entry{e}
	case raftpb.MsgApp:
		term := m.GetLogTerm()
		for i := range next() % 4 {
			term = max(term, near(st.GetTerm()))
			m.Entries = append(m.Entries, entry(m.GetIndex()+1+i, min(term, m.GetTerm())))
		}
	case raftpb.MsgSnap:
		h, _ := n.header(m.GetIndex())
		m.Snapshot = h.Raft()
		if flags&32 != 0 {
			m.Snapshot.Metadata.ConfState.LearnersNext = []uint64{next()}
		}
	}
	return m
}
