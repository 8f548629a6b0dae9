package consensus

import (
	"bytes"
	"encoding/binary"
	"math"
	"os"
	"slices"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/membership"
	"pontoon/internal/replication/storage"
)

// Members accept the recorded messages: all types that three members and a learner exchange during writes, reads, a
// leadership transfer and a membership change. TestRecordMessages in the root directory records them.
func TestRecordedMessages(t *testing.T) {
	kinds := map[raftpb.MessageType]int{}
	for i, m := range readRecording(t) {
		kinds[m.GetType()]++
		n := newTestNode(t)
		n.Config.ID = m.GetTo()
		if m.GetType() == raftpb.MsgSnap {
			continue // the snapshot file was not recorded
		}
		if err := n.Check(m, n.header); err != nil {
			t.Errorf("message %d, %v: %v", i, m, err)
		}
	}
	for typ := range peerTypes {
		if kinds[typ] == 0 && typ != raftpb.MsgTransferLeader {
			t.Errorf("the recording has no %v; repeat it with: go test -run TestRecordMessages -record .", typ)
		}
	}
}

func readRecording(t testing.TB) (all []*raftpb.Message) {
	t.Helper()
	b, err := os.ReadFile("testdata/peer-messages.bin")
	if err != nil {
		t.Fatal(err)
	}
	for len(b) > 0 {
		n, k := binary.Uvarint(b)
		m := &raftpb.Message{}
		if err := proto.Unmarshal(b[k:k+int(n)], m); err != nil {
			t.Fatal(err)
		}
		all, b = append(all, m), b[k+int(n):]
	}
	return all
}

// FuzzRecordedMessages sends the recorded messages to a member in each role, in another order and with some numbers
// changed. play describes the script. Whatever arrives,
//
//   - nothing panics;
//   - the term never exceeds that of the messages, except by one for each campaign of this member;
//   - the commit index never decreases, and never exceeds the log on disk;
//   - the member table stays valid, and changes only through committed changes and snapshots.
func FuzzRecordedMessages(f *testing.F) {
	all := readRecording(f)
	for i := range all {
		f.Add([]byte{3, byte(i), 2})             // unchanged, to a follower
		f.Add([]byte{1, 2, 4, byte(i), 2})       // in the current term, to a leader
		f.Add([]byte{0, 11, 4, byte(i), 0, 30})  // to a candidate
		f.Add([]byte{4, byte(i), 4, byte(i), 2}) // twice
	}
	f.Add(bytes.Repeat([]byte{5, 7, 0, 3, 6, 9, 1, 1, 4, 2}, 10))
	f.Fuzz(func(t *testing.T, script []byte) {
		n := newTestNode(t)
		first := n.table()
		r := bytes.NewReader(script)
		for range 100 {
			if !n.play(t, r, all) {
				break
			}
			if m := n.table(); m != first && (m.Check() != nil || m.ClusterID != first.ClusterID) {
				t.Fatalf("the member table became %+v: %v", m, m.Check())
			}
		}
		n.settle(t)
		n.checkCommitted(t, first)
	})
}

// play performs the next step of a script, and reports whether there was one. The first byte of a step selects what
// happens: time passes, the member is elected, it finishes its work, or it receives a message.
func (n *testNode) play(t *testing.T, r *bytes.Reader, all []*raftpb.Message) bool {
	t.Helper()
	next := func() int { x, _ := r.ReadByte(); return int(x) } // zeros after the end
	op, err := r.ReadByte()
	if err != nil {
		return false
	}
	before := n.node.BasicStatus()
	term := before.GetTerm()
	switch op % 8 {
	case 0:
		for range next() % 32 {
			n.Tick()
			n.settle(t)
		}
		term = n.node.BasicStatus().GetTerm() // any increase is due to this member's own campaigns
		if term > before.GetTerm()+32 {
			t.Fatalf("the term increased from %d to %d without any message", before.GetTerm(), term)
		}
	case 1:
		n.lead(t)
		term = n.node.BasicStatus().GetTerm()
	case 2:
		n.settle(t)
		term++ // a message that was waiting may have made it campaign
	default:
		m := proto.Clone(all[next()%len(all)]).(*raftpb.Message)
		m.To = new(uint64(1))
		if m.GetFrom() == 1 && m.GetType() != raftpb.MsgTransferLeader {
			m.From = new(uint64(2))
		}
		if op%8 >= 4 && m.GetTerm() != 0 {
			m.Term = new(term)
		}
		for range op % 8 / 2 * (op >> 3 % 4) {
			n.mutate(m, next(), next())
		}
		if n.receive(m) != nil {
			term = before.GetTerm() // rejected: nothing may change
		} else {
			term = max(term, m.GetTerm()) + 1
		}
		if op&128 != 0 {
			n.settle(t)
		}
	}
	after := n.node.BasicStatus()
	switch {
	case after.GetTerm() > term || after.GetTerm() < before.GetTerm():
		t.Fatalf("the term changed from %d to %d; the maximum is %d", before.GetTerm(), after.GetTerm(), term)
	case after.GetCommit() < before.GetCommit():
		t.Fatalf("the commit index decreased from %d to %d", before.GetCommit(), after.GetCommit())
	}
	return true
}

// mutate changes one field of a message. New numbers are close to the important ones, such as the commit index.
func (n *testNode) mutate(m *raftpb.Message, field, how int) {
	st := n.node.BasicStatus()
	bases := []uint64{0, st.GetTerm(), st.GetCommit(), n.last(), m.GetIndex(), 1 << 63}
	x := bases[how%len(bases)] + uint64(how/len(bases)%8) - 3
	ents := m.GetEntries()
	switch field % 14 {
	case 0:
		m.From = new(x)
	case 1:
		m.Term = new(x)
	case 2:
		m.LogTerm = new(x)
	case 3:
		m.Index = new(x)
	case 4:
		m.Commit = new(x)
	case 5:
		m.Reject, m.RejectHint = new(true), new(x)
	case 6:
		m.Context = binary.LittleEndian.AppendUint64(nil, x)[:how%9]
	case 7:
		m.Type = raftpb.MessageType(how % 24).Enum()
	case 8: // renumber the entries, so that they follow each other
		for i, e := range ents {
			e.Index, e.Term = new(m.GetIndex()+1+uint64(i)), new(max(m.GetLogTerm(), min(e.GetTerm(), m.GetTerm())))
		}
	case 9:
		if len(ents) > 0 {
			m.Entries = append(ents, ents[how%len(ents)])
		}
	case 10:
		if len(ents) > 0 {
			m.Entries = ents[how%len(ents):]
		}
	case 11:
		if len(ents) > 0 {
			e := ents[how%len(ents)]
			e.Data = e.Data[:how%(len(e.Data)+1)]
		}
	case 12:
		if len(ents) > 0 {
			ents[how%len(ents)].Type = raftpb.EntryType(how % 4).Enum()
		}
	case 13:
		h, _ := n.header(x)
		m.Snapshot = h.Raft()
	}
}

// checkCommitted checks that all committed entries are on disk, and that the member table is the result of the
// committed changes.
func (n *testNode) checkCommitted(t *testing.T, initial *membership.Table) {
	t.Helper()
	commit := n.node.BasicStatus().GetCommit()
	if last, err := n.memLog.LastIndex(); err != nil || last < commit || n.last() < commit {
		t.Fatalf("commit index %d, but the log ends at %d, and on disk at %d: %v", commit, last, n.last(), err)
	}
	first, err := n.memLog.FirstIndex()
	must(t, err)
	var ents []*raftpb.Entry
	if first <= commit {
		if ents, err = n.memLog.Entries(first, commit+1, math.MaxUint64); err != nil {
			t.Fatal(err)
		}
	}
	disk := storage.Loaded{
		Hard:    &raftpb.HardState{Commit: new(commit)},
		Entries: ents,
		Snap:    storage.SnapshotHeader{Members: initial}, // all snapshots in these tests have this table
	}
	if got, want := marshalJSON(t, n.table()), marshalJSON(t, disk.Table()); !bytes.Equal(got, want) {
		t.Fatalf("the member table is %s, but the committed changes result in %s", got, want)
	}
}

// FuzzMemberChange applies any bytes as a committed membership change. It is either rejected, or results in a valid
// member table that raft agrees with.
func FuzzMemberChange(f *testing.F) {
	ops := []membership.Op{
		membership.OpAdd, membership.OpRemove, membership.OpPromote, membership.OpUpdate, membership.OpJoin, "?",
	}
	for _, op := range ops {
		for _, id := range []uint64{0, 1, 3, 4, 1<<64 - 1} {
			for _, url := range []string{testURL(4), "http://h", "", testURL(1)} {
				m := membership.Member{ID: id, PeerURLs: []string{url}, ClientURL: url, Learner: true}
				cc, err := membership.EncodeChange(change(op, m))
				if err != nil {
					f.Fatal(err)
				}
				f.Add(marshal(f, cc))
			}
		}
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		n := newTestNode(t)
		table := *n.table()
		table.Members = slices.Clone(table.Members)
		table.Members[2].Learner = true
		n.status.Members = &table
		for i := range uint64(2) { // raft may commit a change twice
			e := entry(2+i, 1)
			e.Type, e.Data = raftpb.EntryConfChangeV2.Enum(), data
			n.ApplyChange(e)
			m := n.table()
			if err := m.Check(); err != nil {
				t.Fatalf("the member table after the change is %+v, want a valid one: %v", m, err)
			}
			if m.ClusterID != table.ClusterID || len(m.Members)+len(m.Removed) > 4 {
				t.Fatalf("one change resulted in %+v, want the same cluster ID and at most 4 current or removed members",
					m)
			}
		}
		for range 3 {
			n.Tick()
		}
	})
}
