package membership

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"log"
	"maps"
	"slices"
	"testing"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
	"pgregory.net/rapid"

	"pontoon/internal/base/errs"
)

func confURL(id uint64) string { return fmt.Sprintf("http://10.0.0.1:%d", 1000+id) }

func confChange(op Op, m Member) TableChange {
	return TableChange{Version: ChangeVersion, Op: op, Member: m}
}

func TestEncodeDecode(t *testing.T) {
	newURL := []string{confURL(8)}
	types := map[raftpb.ConfChangeType]TableChange{
		raftpb.ConfChangeAddLearnerNode: confChange(OpAdd, Member{ID: 5, PeerURLs: newURL, Learner: true}),
		raftpb.ConfChangeAddNode:        confChange(OpPromote, Member{ID: 4}),
		raftpb.ConfChangeRemoveNode:     confChange(OpRemove, Member{ID: 2}),
		raftpb.ConfChangeUpdateNode:     confChange(OpUpdate, Member{ID: 2, PeerURLs: newURL}),
	}
	for typ, c := range types {
		cc, err := EncodeChange(c)
		if err != nil || cc.Changes[0].GetType() != typ || cc.Changes[0].GetNodeId() != c.Member.ID {
			t.Fatalf("%s is encoded as %v with error %v, want %v for member %d", c.Op, cc, err, typ, c.Member.ID)
		}
		if _, joint := cc.EnterJoint(); joint || cc.LeaveJoint() {
			t.Fatalf("%s would need joint consensus", c.Op)
		}
		got, err := DecodeChange(cc)
		if err != nil || fmt.Sprintf("%+v", got) != fmt.Sprintf("%+v", c) {
			t.Fatalf("%s is decoded as %+v with error %v, want %+v", c.Op, got, err, c)
		}
		// If Decode accepted these, raft and the member table would differ.
		for name, spoil := range map[string]func(*raftpb.ConfChangeV2){
			"another ID":          func(cc *raftpb.ConfChangeV2) { cc.Changes[0].NodeId = new(uint64(3)) },
			"another type":        func(cc *raftpb.ConfChangeV2) { cc.Changes[0].Type = ((typ + 1) % 4).Enum() },
			"two changes":         func(cc *raftpb.ConfChangeV2) { cc.Changes = append(cc.Changes, cc.Changes[0]) },
			"no change":           func(cc *raftpb.ConfChangeV2) { cc.Changes = nil },
			"a nil change":        func(cc *raftpb.ConfChangeV2) { cc.Changes[0] = nil },
			"joint consensus":     func(cc *raftpb.ConfChangeV2) { cc.Transition = raftpb.ConfChangeTransitionJointExplicit.Enum() },
			"no context":          func(cc *raftpb.ConfChangeV2) { cc.Context = nil },
			"a truncated context": func(cc *raftpb.ConfChangeV2) { cc.Context = cc.Context[:len(cc.Context)/2] },
			"an array":            func(cc *raftpb.ConfChangeV2) { cc.Context = []byte("[1]") },
		} {
			bad := proto.Clone(cc).(*raftpb.ConfChangeV2)
			spoil(bad)
			if _, err := DecodeChange(bad); !errors.Is(err, errs.BadRequest) {
				t.Errorf("%s with %s: %v", c.Op, name, err)
			}
		}
	}
}

// Raft panics on invalid changes. So it must accept every change that the table accepts, whatever happened before, and
// both must always have the same members.
func TestTableAndRaftAgree(t *testing.T) {
	ops := []Op{
		OpAdd, OpAdd, OpRemove, OpPromote, OpUpdate, OpJoin,
	}
	ids := rapid.OneOf(rapid.Uint64Range(0, 6), rapid.SampledFrom([]uint64{1<<64 - 3, 1<<64 - 2, 1<<64 - 1}))
	rapid.Check(t, func(t *rapid.T) {
		m := New("x", []ClusterEntry{{ID: 1, URL: confURL(1)}, {ID: 2, URL: confURL(2)}}, nil)
		raw := newRaft(t, m)
		removed := map[uint64]bool{}
		for range rapid.IntRange(1, 40).Draw(t, "changes") {
			c := confChange(rapid.SampledFrom(ops).Draw(t, "op"), Member{ID: ids.Draw(t, "id")})
			c.Member.InstanceID = rapid.Uint64Range(0, 2).Draw(t, "instance")
			if rapid.Bool().Draw(t, "with URL") {
				c.Member.PeerURLs = []string{confURL(rapid.Uint64Range(1, 9).Draw(t, "URL"))}
			}
			c.Member.Learner, c.Member.Promote = rapid.Bool().Draw(t, "learner"), rapid.Bool().Draw(t, "promote")
			if rapid.Bool().Draw(t, "with a successor") { // only a removal may use it
				c.Successor = new(c.Member)
				c.Successor.ID = ids.Draw(t, "successor")
			}
			cc, err := EncodeChange(c)
			if err != nil {
				t.Fatal(err)
			}
			decoded, err := DecodeChange(cc)
			if err != nil {
				t.Fatalf("rejected its own change %+v: %v", c, err)
			}
			next, err := m.Apply(decoded)
			if err != nil {
				continue
			}
			m = next
			var cs *raftpb.ConfState
			for _, step := range RaftChanges(decoded, cc) {
				cs = raw.ApplyConfChange(step)
			}
			if !SameConfState(cs, ConfState(m)) || len(cs.VotersOutgoing)+len(cs.LearnersNext) > 0 || cs.GetAutoLeave() {
				t.Fatalf("after %+v, raft has %v and the table %v", c, cs, ConfState(m))
			}
			if c.Op == OpRemove {
				removed[c.Member.ID] = true
			}
			checkTable(t, m, removed)
		}
	})
}

func newRaft(t *rapid.T, m *Table) *raft.RawNode {
	storage := raft.NewMemoryStorage()
	meta := &raftpb.SnapshotMetadata{Index: new(uint64(1)), Term: new(uint64(1)), ConfState: ConfState(m)}
	if err := storage.ApplySnapshot(&raftpb.Snapshot{Metadata: meta}); err != nil {
		t.Fatal(err)
	}
	raw, err := raft.NewRawNode(&raft.Config{
		ID: 1, ElectionTick: 5, HeartbeatTick: 1, Storage: storage, Applied: 1, MaxInflightMsgs: 4, StepDownOnRemoval: true,
		Logger: &raft.DefaultLogger{Logger: log.New(io.Discard, "", 0)},
	})
	if err != nil {
		t.Fatal(err)
	}
	return raw
}

func checkTable(t *rapid.T, m *Table, removed map[uint64]bool) {
	byID := func(a, b Member) int { return cmp.Compare(a.ID, b.ID) }
	if len(m.Voters()) == 0 || !slices.IsSortedFunc(m.Members, byID) {
		t.Fatalf("members %+v", m.Members)
	}
	if !slices.Equal(m.Removed, slices.Sorted(maps.Keys(removed))) {
		t.Fatalf("removed %v, want %v", m.Removed, removed)
	}
	urls := map[string]bool{}
	for _, x := range m.Members {
		if removed[x.ID] || x.ID == 0 || raft.IsLocalMsgTarget(x.ID) {
			t.Fatalf("member %d", x.ID)
		}
		if slices.ContainsFunc(x.Replaces, func(id uint64) bool { return !removed[id] }) {
			t.Fatalf("member %d replaces %v, but only %v were removed", x.ID, x.Replaces, removed)
		}
		for _, u := range x.PeerURLs {
			if urls[u] {
				t.Fatalf("two members at %s", u)
			}
			urls[u] = true
		}
	}
}
