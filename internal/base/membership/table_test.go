package membership

import (
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"testing"

	"pontoon/internal/base/errs"
)

func testURL(id uint64) string { return fmt.Sprintf("http://10.0.0.1:%d", 1000+id) }

func change(op Op, m Member) TableChange {
	return TableChange{Version: ChangeVersion, Op: op, Member: m}
}

func jsonSize(t *testing.T, m *Table) int {
	t.Helper()
	b, err := json.Marshal(m)
	if err != nil {
		t.Fatal(err)
	}
	return len(b)
}

// testTable returns a table with the voters 1, 2 and 3, and learner 4, which has not started yet.
// Member 9 was removed.
func testTable() *Table {
	m := &Table{ClusterID: 7, Removed: []uint64{9}}
	for id := uint64(1); id <= 4; id++ {
		m.Members = append(m.Members, Member{
			ID: id, PeerURLs: []string{testURL(id)}, Learner: id == 4, Promote: id == 4, InstanceID: id % 4,
		})
	}
	return m
}

func TestApply(t *testing.T) {
	at := func(id, url uint64) Member { return Member{ID: id, PeerURLs: []string{testURL(url)}} }
	urls := func(id uint64, u ...string) Member { return Member{ID: id, PeerURLs: u} }
	learner := func(id uint64) Member { return Member{ID: id, PeerURLs: []string{testURL(id)}, Learner: true} }
	get := func(m *Table, id uint64) Member { x, _ := m.Get(id); return x }
	replace := func(id uint64, successor Member) TableChange {
		return TableChange{Version: ChangeVersion, Op: OpRemove, Member: Member{ID: id}, Successor: &successor}
	}
	for _, x := range []struct {
		name  string
		c     TableChange
		want  error // nil if the change is accepted
		check func(*Table) bool
	}{
		{"add a learner", change(OpAdd, learner(5)), nil, func(m *Table) bool { return get(m, 5).Learner }},
		{"add keeps the order of IDs", change(OpAdd, at(1<<64-3, 5)), nil, func(m *Table) bool {
			return m.Members[4].ID == 1<<64-3
		}},
		{"add again, same id and URL", change(OpAdd, at(2, 2)), ErrNoChange, nil},
		{"add a learner that is already a voter", change(OpAdd, learner(2)), ErrNoChange, nil},
		{"add a known ID at another URL", change(OpAdd, at(2, 5)), errs.MemberExists, nil},
		{"add a taken URL", change(OpAdd, at(5, 2)), errs.MemberExists, nil},
		{"add a taken URL as the second one", change(OpAdd, urls(5, testURL(5), testURL(1))), errs.MemberExists, nil},
		{"add a removed id", change(OpAdd, at(9, 9)), errs.MemberExists, nil},
		{"add id 0", change(OpAdd, at(0, 5)), errs.BadRequest, nil},
		{"add raft's LocalApplyThread", change(OpAdd, at(1<<64-2, 5)), errs.BadRequest, nil},
		{"add raft's LocalAppendThread", change(OpAdd, at(1<<64-1, 5)), errs.BadRequest, nil},
		{"add without a URL", change(OpAdd, urls(5)), errs.BadRequest, nil},
		{"add with another scheme", change(OpAdd, urls(5, "unix://10.0.0.1:1")), errs.BadRequest, nil},
		{"add with a path", change(OpAdd, urls(5, "http://10.0.0.1:1/x")), errs.BadRequest, nil},
		{"add with port 0", change(OpAdd, urls(5, "http://10.0.0.1:0")), errs.BadRequest, nil},
		{"add with a URL that is not canonical", change(OpAdd, urls(5, "http://HOST:1")), errs.BadRequest, nil},
		{"add with a slash at the end", change(OpAdd, urls(5, "http://h:1/")), errs.BadRequest, nil},
		{"add with an invalid URL", change(OpAdd, urls(5, "\x00")), errs.BadRequest, nil},

		{"remove a voter", change(OpRemove, Member{ID: 2}), nil, func(m *Table) bool {
			return m.Index(2) < 0 && slices.Equal(m.Removed, []uint64{2, 9})
		}},
		{"remove a learner", change(OpRemove, Member{ID: 4}), nil, func(m *Table) bool { return m.IsRemoved(4) }},
		{"remove an unknown member", change(OpRemove, Member{ID: 77}), errs.MemberNotFound, nil},
		{"remove again", change(OpRemove, Member{ID: 9}), ErrNoChange, nil},
		{"remove id 0", change(OpRemove, Member{}), errs.MemberNotFound, nil},

		{"a successor is a learner, and cannot choose its predecessors",
			replace(2, Member{ID: 5, PeerURLs: []string{testURL(2)}, Replaces: []uint64{9}}), nil, func(m *Table) bool {
				return m.IsRemoved(2) && get(m, 5).Learner && slices.Equal(get(m, 5).Replaces, []uint64{2})
			}},
		{"replace a removed member", replace(9, at(5, 5)), ErrNoChange, nil},
		{"replace a member with itself", replace(2, at(2, 2)), errs.MemberExists, nil},
		{"a successor with a removed ID", replace(2, at(9, 2)), errs.MemberExists, nil},
		{"a successor whose ID was taken since the request", replace(2, at(4, 2)), errs.MemberExists, nil},
		{"a successor at a taken URL", replace(2, at(5, 3)), errs.MemberExists, nil},
		{"a successor without an ID", replace(2, at(0, 2)), errs.BadRequest, nil},
		{"a successor without a URL", replace(2, urls(5)), errs.BadRequest, nil},

		{"promote", change(OpPromote, Member{ID: 4}), nil, func(m *Table) bool {
			return !get(m, 4).Learner && !get(m, 4).Promote
		}},
		{"promote a voter", change(OpPromote, Member{ID: 1}), ErrNoChange, nil},
		{"promote an unknown member", change(OpPromote, Member{ID: 77}), errs.MemberNotFound, nil},
		{"promote a removed member", change(OpPromote, Member{ID: 9}), errs.MemberNotFound, nil},

		{"move", change(OpUpdate, at(2, 8)), nil, func(m *Table) bool { return get(m, 2).PeerURLs[0] == testURL(8) }},
		{"move a learner", change(OpUpdate, at(4, 8)), nil, func(m *Table) bool {
			return get(m, 4).Learner && get(m, 4).Promote
		}},
		{"set only the client URL", change(OpUpdate, Member{ID: 2, ClientURL: "http://c:1"}), nil, func(m *Table) bool {
			return get(m, 2).PeerURLs[0] == testURL(2) && get(m, 2).ClientURL == "http://c:1"
		}},
		{"move to the same URL", change(OpUpdate, at(2, 2)), ErrNoChange, nil},
		{"update nothing", change(OpUpdate, Member{ID: 2}), ErrNoChange, nil},
		{"move a member that has moved since the request",
			TableChange{Version: ChangeVersion, Op: OpUpdate, Member: at(2, 8), Was: new(at(2, 7))}, ErrConflict, nil},
		{"repeat a move",
			TableChange{Version: ChangeVersion, Op: OpUpdate, Member: at(2, 2), Was: new(at(2, 7))}, ErrNoChange, nil},
		{"move to a taken URL", change(OpUpdate, at(2, 1)), errs.MemberExists, nil},
		{"move an unknown member", change(OpUpdate, at(77, 8)), errs.MemberNotFound, nil},
		{"move to an invalid URL", change(OpUpdate, urls(2, "nowhere")), errs.BadRequest, nil},

		{"join", change(OpJoin, Member{ID: 4, InstanceID: 7}), nil, func(m *Table) bool {
			return get(m, 4).InstanceID == 7 && get(m, 4).Learner
		}},
		{"join again", change(OpJoin, Member{ID: 2, InstanceID: 2}), ErrNoChange, nil},
		{"join with another instance ID", change(OpJoin, Member{ID: 2, InstanceID: 3}), errs.MemberExists, nil},
		{"join as an unknown member", change(OpJoin, Member{ID: 77, InstanceID: 7}), errs.MemberNotFound, nil},

		{"an unknown operation", change("demote", Member{ID: 2}), errs.Unsupported, nil},
		{"a later version", TableChange{Version: 2, Op: OpRemove, Member: Member{ID: 2}}, errs.Unsupported, nil},
		{"no version", TableChange{Op: OpRemove, Member: Member{ID: 2}}, errs.Unsupported, nil},
	} {
		t.Run(x.name, func(t *testing.T) {
			before := testTable()
			after, err := before.Apply(x.c)
			if !errors.Is(err, x.want) || (x.want == nil) != (err == nil) {
				t.Fatalf("apply: %v, want %v", err, x.want)
			}
			if err == nil && !x.check(after) {
				t.Fatalf("table afterwards: %+v", after)
			}
			if err != nil && after != nil {
				t.Fatal("got both an error and a table")
			}
			// Other goroutines may be reading the original table.
			if want := testTable(); fmt.Sprintf("%+v", before) != fmt.Sprintf("%+v", want) {
				t.Fatalf("apply changed its receiver: %+v", before)
			}
		})
	}
}

// Each former ID of a member leads to its latest successor, which gets the same role, until an operator removes it.
func TestReplacement(t *testing.T) {
	m := testTable()
	m.Members[2].Learner = true
	for first, promote := range map[uint64]bool{2: true, 3: false, 4: true} {
		m, ids := m, []uint64{first}
		for instance := uint64(7); instance <= 8; instance++ {
			old, _ := m.Current(first)
			next, err := m.Apply(m.Replacement(old, instance))
			if err != nil {
				t.Fatal(err)
			}
			want := Member{
				ID: m.NextID(), PeerURLs: old.PeerURLs, Learner: true, Promote: promote, InstanceID: instance, Replaces: ids,
			}
			m, ids = next, append(ids, want.ID)
			for _, id := range ids {
				if got, ok := m.Current(id); !ok || !reflect.DeepEqual(got, want) {
					t.Errorf("member %d is now %+v, want %+v", id, got, want)
				}
			}
		}
		m, err := m.Apply(change(OpRemove, Member{ID: ids[2]}))
		if err != nil {
			t.Fatal(err)
		}
		for _, id := range append(ids, 9, 77) {
			if got, ok := m.Current(id); ok {
				t.Errorf("member %d was removed or never added, but is now %+v", id, got)
			}
		}
	}
}

func TestLastVoterCannotBeRemoved(t *testing.T) {
	m := &Table{Members: []Member{
		{ID: 1, PeerURLs: []string{testURL(1)}}, {ID: 2, PeerURLs: []string{testURL(2)}, Learner: true},
	}}
	if _, err := m.Apply(change(OpRemove, Member{ID: 1})); !errors.Is(err, errs.LastVoter) {
		t.Fatalf("removing the only voter returned %v, want %v", err, errs.LastVoter)
	}
	m, err := m.Apply(change(OpRemove, Member{ID: 2}))
	if err != nil {
		t.Fatalf("remove the learner: %v", err)
	}
	// Removed IDs are kept forever.
	next, err := m.Apply(change(OpAdd, Member{ID: 3, PeerURLs: []string{testURL(3)}}))
	if err == nil {
		next, err = next.Apply(change(OpRemove, Member{ID: 3}))
	}
	if err != nil {
		t.Fatalf("could not add and remove member 3: %v", err)
	}
	if !next.IsRemoved(2) || !next.IsRemoved(3) {
		t.Errorf("the table is %+v, want members 2 and 3 recorded as removed", next)
	}
	if next.NextID() != 4 {
		t.Errorf("the next ID is %d, want 4", next.NextID())
	}
}

func TestNextID(t *testing.T) {
	at := func(ids ...uint64) (m []Member) {
		for _, id := range ids {
			m = append(m, Member{ID: id})
		}
		return m
	}
	for _, row := range []struct {
		m    Table
		want uint64
	}{
		{Table{Members: at(1, 2, 3)}, 4}, {Table{Members: at(1, 9)}, 10}, {Table{Members: at(1), Removed: []uint64{5}}, 6},
		{Table{Members: at(1, maxMemberID-1)}, maxMemberID}, {Table{Members: at(1, 3), Removed: []uint64{2, maxMemberID}}, 4},
	} {
		got := row.m.NextID()
		if err := row.m.checkAdd(Member{ID: got, PeerURLs: []string{testURL(9)}}); got != row.want || err != nil {
			t.Errorf("%+v: %d, want %d; %v", row.m, got, row.want, err)
		}
	}
}

// The level rises when the last member announces a higher one, and never falls.
func TestLevel(t *testing.T) {
	announce := func(id uint64, level int) TableChange { return change(OpUpdate, Member{ID: id, Level: level}) }
	late := announce(1, 1)
	late.Was = &Member{ID: 1, PeerURLs: []string{testURL(1)}}
	m := testTable()
	for i, x := range []struct {
		c    TableChange
		want int
		err  error
	}{
		{announce(1, 2), 1, nil},
		{announce(1, 2), 1, ErrNoChange},
		{late, 1, ErrConflict}, // a delayed announcement of the previous process
		{announce(2, 2), 1, nil},
		{announce(3, 3), 1, nil}, // learner 4 has not announced its level
		{announce(2, 1), 1, nil}, // a downgrade is still possible
		{announce(4, 2), 1, nil},
		{change(OpUpdate, Member{ID: 2, ClientURL: "http://c:1"}), 1, nil}, // keeps its level
		{announce(2, 3), 2, nil},
		{announce(2, 1), 2, nil}, // too late for a downgrade: this member will exit
		{announce(2, 3), 2, nil},
		{change(OpAdd, Member{ID: 5, PeerURLs: []string{testURL(5)}, Learner: true}), 2, nil},
		{announce(1, 3), 2, nil},
		{announce(4, 3), 2, nil}, // 5 has not announced its level
		{change(OpRemove, Member{ID: 5}), 3, nil},
	} {
		next, err := m.Apply(x.c)
		if !errors.Is(err, x.err) || (err == nil) != (x.err == nil) {
			t.Fatalf("step %d: %v, want %v", i, err, x.err)
		}
		if err == nil {
			m = next
		}
		if m.Level() != x.want {
			t.Errorf("step %d: level %d, want %d", i, m.Level(), x.want)
		}
	}
}

// Member 1 is the leader. up lists the members that respond.
func TestCheckChange(t *testing.T) {
	remove := func(id uint64) TableChange { return change(OpRemove, Member{ID: id}) }
	force := remove(2)
	force.Force = true
	replace := testTable().Replacement(testTable().Members[2], 7)
	for _, x := range []struct {
		name string
		c    TableChange
		up   []uint64
		want error
	}{
		{"remove, all alive", remove(2), []uint64{2, 3}, nil},
		{"remove an unavailable voter", remove(3), []uint64{2}, nil},
		{"remove the leader", remove(1), []uint64{2, 3}, nil},
		{"remove the leader while another voter is unavailable", remove(1), []uint64{2}, errs.QuorumAtRisk},
		{"remove an available voter while another one is not", remove(2), []uint64{2}, errs.QuorumAtRisk},
		{"remove an unavailable voter while another one is unavailable, too", remove(3), nil, errs.QuorumAtRisk},
		{"replace", replace, []uint64{2}, nil},
		{"replace a member that responds", replace, []uint64{2, 3}, errs.MemberExists},
		{"replace while another voter is unavailable", replace, nil, errs.QuorumAtRisk},
		{"remove by force", force, nil, nil},
		{"remove a learner, which the quorum never needs", remove(4), nil, nil},
		{"remove an unknown member", remove(77), nil, errs.MemberNotFound},
		{"an available learner does not count", remove(3), []uint64{4}, errs.QuorumAtRisk},
		{"promote", change(OpPromote, Member{ID: 4}), []uint64{4}, nil},
		{"promote a learner that is behind", change(OpPromote, Member{ID: 4}), []uint64{2, 3}, errs.LearnerBehind},
		{"promote a voter", change(OpPromote, Member{ID: 2}), nil, ErrNoChange},
		{"transfer leadership", change(OpTransferLeader, Member{ID: 2}), []uint64{2}, nil},
		{"transfer leadership to the leader", change(OpTransferLeader, Member{ID: 1}), nil, ErrNoChange},
		{"transfer leadership to an unavailable voter", change(OpTransferLeader, Member{ID: 2}), []uint64{3}, errs.TransferRefused},
		{"transfer leadership to a learner", change(OpTransferLeader, Member{ID: 4}), []uint64{4}, errs.TransferRefused},
		{"transfer leadership to an unknown member", change(OpTransferLeader, Member{ID: 77}), []uint64{77}, errs.TransferRefused},
		{"an invalid change", change(OpJoin, Member{ID: 2, InstanceID: 9}), nil, errs.MemberExists},
	} {
		up := func(id uint64) bool { return slices.Contains(x.up, id) }
		err := testTable().CheckChange(x.c, Leader{ID: 1, Alive: up, Answered: up, CaughtUp: up})
		if !errors.Is(err, x.want) || (err == nil) != (x.want == nil) {
			t.Errorf("%s: %v, want %v", x.name, err, x.want)
		}
	}
}

func TestClusterID(t *testing.T) {
	base := []ClusterEntry{{1, testURL(1)}, {2, testURL(2)}, {3, testURL(3)}}
	id := New("token", base, nil).ClusterID
	reversed := slices.Clone(base)
	slices.Reverse(reversed)
	if got := New("token", reversed, nil); got.ClusterID != id || got.Members[0].ID != 1 {
		t.Errorf("the order of --cluster matters: %+v", got)
	}
	seen := map[uint64]string{id: "base"}
	for name, m := range map[string]*Table{
		"token":      New("token2", base, nil),
		"no token":   New("", base, nil),
		"ids":        New("token", []ClusterEntry{{1, testURL(1)}, {2, testURL(2)}, {4, testURL(3)}}, nil),
		"URL":        New("token", []ClusterEntry{{1, testURL(1)}, {2, testURL(2)}, {3, testURL(4)}}, nil),
		"swapped":    New("token", []ClusterEntry{{1, testURL(2)}, {2, testURL(1)}, {3, testURL(3)}}, nil),
		"fewer":      New("token", base[:2], nil),
		"in token":   New("token\"\n1 [\""+testURL(1)+"\"]\n", base[1:], nil),
		"one member": New("token", base[:1], nil),
		"numbers":    New("token", base, map[uint64]uint64{2: 1}),
	} {
		if other, taken := seen[m.ClusterID]; taken || m.ClusterID == 0 {
			t.Errorf("%s and %s have the same cluster ID", name, other)
		}
		seen[m.ClusterID] = name
	}
}

// No change can make the table larger than its limit.
func TestTableIsBounded(t *testing.T) {
	long := func(id uint64, i int) string { return fmt.Sprintf("http://%0*d.%d:1", maxURLBytes-40, id, i) }
	add := func(m *Table, id uint64, urls ...string) (*Table, error) {
		return m.Apply(change(OpAdd, Member{ID: id, PeerURLs: urls, Learner: true}))
	}
	var err error
	m := testTable()
	for id := uint64(10); len(m.Members) < MaxMembers; id++ {
		if m, err = add(m, id, long(id, 0)); err != nil {
			t.Fatal(err)
		}
	}
	if _, err := add(m, 99, testURL(99)); !errors.Is(err, errs.BadRequest) {
		t.Errorf("%d members and one more: %v", MaxMembers, err)
	}
	if _, err := m.Apply(m.Replacement(m.Members[0], 7)); err != nil {
		t.Errorf("replace one of %d members: %v", MaxMembers, err)
	}
	// With 16 long URLs per member, the table reaches its limit earlier.
	m = testTable()
	id := uint64(10)
	for next := m; err == nil; id++ {
		m = next
		var urls []string
		for i := range maxURLs {
			urls = append(urls, long(id, i))
		}
		next, err = add(m, id, urls...)
	}
	size := jsonSize(t, m)
	if !errors.Is(err, errs.BadRequest) || size > maxTableBytes || size < maxTableBytes-maxURLs*maxURLBytes {
		t.Errorf("at %d bytes: %v", size, err)
	}
	for _, longer := range []TableChange{
		{Op: OpAdd, Member: Member{ID: id, PeerURLs: []string{testURL(id)}, ClientURL: long(id, 0), Learner: true}},
		{Op: OpUpdate, Member: Member{ID: 1, ClientURL: long(1, 0)}},
		{Op: OpRemove, Member: Member{ID: 1}, Successor: &Member{ID: id, PeerURLs: []string{long(1, 0)}}},
	} {
		full := *m
		for r := uint64(1 << 60); jsonSize(t, &full) < maxTableBytes-100; r += 50 {
			for i := range min(uint64(50), uint64(maxTableBytes-100-jsonSize(t, &full))/20+1) {
				full.Removed = append(full.Removed, r+i)
			}
		}
		longer.Version = ChangeVersion
		if _, err := full.Apply(longer); !errors.Is(err, errs.BadRequest) {
			t.Errorf("%s with %d removed IDs: %v", longer.Op, len(full.Removed), err)
		}
		for _, shorter := range []TableChange{
			change(OpRemove, Member{ID: 2}), change(OpPromote, Member{ID: 4}),
			change(OpJoin, Member{ID: 4, InstanceID: 1<<64 - 1}),
		} {
			if _, err := full.Apply(shorter); err != nil {
				t.Errorf("%s in a full table: %v", shorter.Op, err)
			}
		}
	}
}
