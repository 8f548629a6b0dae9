package kv

import (
	"bytes"
	"fmt"
	"reflect"
	"slices"
	"strings"
	"sync"
	"testing"

	"pontoon/internal/data/codec"
	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

func put(key, value string) Command { return Command{Op: OpPut, Key: key, Value: []byte(value)} }

func del(key string) Command { return Command{Op: OpDelete, Key: key} }

func between(start, end string) record.Span { return record.Span{Start: start, End: end} }

// unlimited is a history.Limits.Total that no test reaches.
const unlimited = 1 << 40

// limitHistory returns the command that sets the limits of the history. With a total of 0, it keeps only the recent
// events. An event counts as 72 bytes, plus its previous record.
func limitHistory(total, recent int64) Command {
	return Command{Op: OpLimitHistory, Limits: &history.Limits{Total: total, Block: recent, Recent: recent}}
}

func dropThrough(revision int64) Command { return Command{Op: OpDropHistory, Revision: revision} }

// apply applies commands without an identity at the next index, and then checks the entire state.
func apply(t testing.TB, s *State, commands ...Command) []Result {
	t.Helper()
	results := s.Apply(s.Applied()+1, &Batch{Commands: commands}, nil)
	check(t, s)
	return results
}

func check(t testing.TB, s *State) {
	t.Helper()
	if err := s.Check(); err != nil {
		t.Fatal(err)
	}
}

// dump formats a state as text: one line per entry, and the totals.
func dump(s *State) string {
	var b strings.Builder
	s.Ascend("", func(e record.Entry) bool {
		fmt.Fprintf(&b, "%q=%q c%d m%d v%d l%d\n", e.Key, e.Value, e.CreateRevision, e.ModRevision, e.Version, e.Lease)
		return true
	})
	fmt.Fprintf(&b, "applied %d revision %d len %d bytes %d hash %016x",
		s.Applied(), s.Revision(), s.Len(), s.Bytes(), s.Hash())
	return b.String()
}

func TestApply(t *testing.T) {
	entry := func(key, value string, create, mod, version int64) record.Entry {
		return record.Entry{Key: key, Value: []byte(value), CreateRevision: create, ModRevision: mod, Version: version}
	}
	tests := []struct {
		name     string
		commands []Command
		want     []Result
		left     []record.Entry
	}{
		{"nothing", nil, nil, nil},
		{
			"create", []Command{put("a", "1")},
			[]Result{{Revision: 1, Entry: entry("a", "1", 1, 1, 1)}},
			[]record.Entry{entry("a", "1", 1, 1, 1)},
		},
		{
			"replace", []Command{put("a", "1"), put("b", "2"), put("a", "3")},
			[]Result{
				{Revision: 1, Entry: entry("a", "1", 1, 1, 1)},
				{Revision: 2, Entry: entry("b", "2", 2, 2, 1)},
				{Revision: 3, Entry: entry("a", "3", 1, 3, 2), Existed: true},
			},
			[]record.Entry{entry("a", "3", 1, 3, 2), entry("b", "2", 2, 2, 1)},
		},
		{
			"putting the same value is a change", []Command{put("a", "1"), put("a", "1")},
			[]Result{
				{Revision: 1, Entry: entry("a", "1", 1, 1, 1)},
				{Revision: 2, Entry: entry("a", "1", 1, 2, 2), Existed: true},
			},
			[]record.Entry{entry("a", "1", 1, 2, 2)},
		},
		{
			"delete returns the entry", []Command{put("a", "1"), del("a")},
			[]Result{
				{Revision: 1, Entry: entry("a", "1", 1, 1, 1)},
				{Revision: 2, Entry: entry("a", "1", 1, 1, 1), Existed: true, Deleted: 1},
			},
			nil,
		},
		{
			"deleting an absent key creates no revision", []Command{del("a"), put("a", "1"), del("b"), put("c", "")},
			[]Result{
				{},
				{Revision: 1, Entry: entry("a", "1", 1, 1, 1)},
				{Revision: 1},
				{Revision: 2, Entry: entry("c", "", 2, 2, 1)},
			},
			[]record.Entry{entry("a", "1", 1, 1, 1), entry("c", "", 2, 2, 1)},
		},
		{
			"a key that is created again starts over", []Command{put("a", "1"), put("a", "2"), del("a"), put("a", "3")},
			[]Result{
				{Revision: 1, Entry: entry("a", "1", 1, 1, 1)},
				{Revision: 2, Entry: entry("a", "2", 1, 2, 2), Existed: true},
				{Revision: 3, Entry: entry("a", "2", 1, 2, 2), Existed: true, Deleted: 1},
				{Revision: 4, Entry: entry("a", "3", 4, 4, 1)},
			},
			[]record.Entry{entry("a", "3", 4, 4, 1)},
		},
		{
			"keys can have any bytes and are sorted by them",
			[]Command{put("\xff\xfe", "4"), put("a/", "2"), put("\x00", "1"), put("é", "3")},
			[]Result{
				{Revision: 1, Entry: entry("\xff\xfe", "4", 1, 1, 1)},
				{Revision: 2, Entry: entry("a/", "2", 2, 2, 1)},
				{Revision: 3, Entry: entry("\x00", "1", 3, 3, 1)},
				{Revision: 4, Entry: entry("é", "3", 4, 4, 1)},
			},
			[]record.Entry{
				entry("\x00", "1", 3, 3, 1), entry("a/", "2", 2, 2, 1), entry("é", "3", 4, 4, 1), entry("\xff\xfe", "4", 1, 1, 1),
			},
		},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			s := NewState()
			got := apply(t, s, tt.commands...)
			for i := range got {
				got[i].Changed = false // see TestAuditRecordsChanges in package access
			}
			if !reflect.DeepEqual(got, tt.want) {
				t.Errorf("results\n got %+v\nwant %+v", got, tt.want)
			}
			var left []record.Entry
			var size int64
			s.Ascend("", func(e record.Entry) bool {
				left = append(left, e)
				size += int64(len(e.Key) + len(e.Value))
				return true
			})
			if !reflect.DeepEqual(left, tt.left) {
				t.Errorf("entries\n got %+v\nwant %+v", left, tt.left)
			}
			if s.Len() != len(tt.left) || s.Bytes() != size {
				t.Errorf("Len %d, Bytes %d; want %d, %d", s.Len(), s.Bytes(), len(tt.left), size)
			}
			for _, want := range tt.left {
				if e, ok := s.Get(want.Key); !ok || !reflect.DeepEqual(e, want) {
					t.Errorf("Get(%q) = %+v, %v", want.Key, e, ok)
				}
			}
			if e, ok := s.Get("absent"); ok || !reflect.DeepEqual(e, record.Entry{}) {
				t.Errorf("Get of an absent key = %+v, %v", e, ok)
			}
		})
	}
}

func TestApplyAppendsToResults(t *testing.T) {
	s := NewState()
	first := apply(t, s, put("a", "1"))
	all := s.Apply(2, &Batch{Commands: []Command{put("b", "2")}}, first)
	if len(all) != 2 || all[0].Revision != 1 || all[1].Revision != 2 {
		t.Fatalf("got %+v", all)
	}
}

func TestAppliedIndex(t *testing.T) {
	s := NewState()
	s.SetApplied(3)
	s.Apply(4, &Batch{Commands: []Command{del("absent")}}, nil)
	if s.Applied() != 4 || s.Revision() != 0 {
		t.Errorf("applied %d, revision %d", s.Applied(), s.Revision())
	}
	hash := s.Hash()
	s.SetApplied(5)
	if s.Applied() != 5 || s.Hash() != hash {
		t.Errorf("applied %d, hash changed %v", s.Applied(), s.Hash() != hash)
	}
}

// The batch shares the memory of a log entry, which the state must not use after Apply.
func TestApplyCopies(t *testing.T) {
	c := put("key", "value")
	data := AppendBatch(nil, 0, 0, 0, AppendCommand(nil, &c))
	var b Batch
	if err := DecodeBatch(data, &b); err != nil {
		t.Fatal(err)
	}
	s := NewState()
	results := s.Apply(1, &b, nil)
	for i := range data {
		data[i] = 'X'
	}
	check(t, s)
	if e, ok := s.Get("key"); !ok || string(e.Value) != "value" || results[0].Entry.Key != "key" {
		t.Errorf("got %+v, %v, %+v", e, ok, results)
	}
}

func TestEntryValueCapacity(t *testing.T) {
	s := NewState()
	e := apply(t, s, put("a", "1"))[0].Entry
	if cap(e.Value) != len(e.Value) {
		t.Errorf("append to the value would write to the state's memory: cap %d", cap(e.Value))
	}
}

func TestAscend(t *testing.T) {
	s := NewState()
	var puts []Command
	for i := range 500 {
		puts = append(puts, put(fmt.Sprintf("k%03d", i), ""))
	}
	apply(t, s, puts...)
	collect := func(from string, limit int) (keys []string) {
		s.Ascend(from, func(e record.Entry) bool {
			keys = append(keys, e.Key)
			return len(keys) < limit
		})
		return keys
	}
	if got := collect("k497", 10); !slices.Equal(got, []string{"k497", "k498", "k499"}) {
		t.Errorf("from a key: %q", got)
	}
	if got := collect("k1230", 2); !slices.Equal(got, []string{"k124", "k125"}) {
		t.Errorf("from a position between two keys: %q", got)
	}
	if got := collect("l", 2); got != nil {
		t.Errorf("from a position after the last key: %q", got)
	}
	if got := collect("", 1000); len(got) != 500 || !slices.IsSorted(got) {
		t.Errorf("all: %d keys, sorted %v", len(got), slices.IsSorted(got))
	}
}

// admit is the identity of a batch, and whether it is new.
type admit struct {
	incarnation, seq uint64
	fresh            bool
}

func TestReplay(t *testing.T) {
	const w = ReplayWindow
	tests := []struct {
		name  string
		steps []admit
	}{
		{"once", []admit{{1, 1, true}, {1, 1, false}, {1, 1, false}}},
		{"overtaken is not a duplicate", []admit{
			{1, 3, true}, {1, 1, true}, {1, 2, true}, {1, 1, false}, {1, 2, false}, {1, 3, false},
		}},
		{"the edge of the window", []admit{{1, w, true}, {1, 1, true}, {1, w + 1, true}, {1, 1, false}, {1, 2, true}}},
		{"one before the window, never seen", []admit{{1, w + 1, true}, {1, 1, false}, {1, 2, true}}},
		{"two before the window, its bit is clear", []admit{{1, w + 2, true}, {1, 1, false}, {1, w + 1, true}}},
		{"the bit of the first skipped number was set", []admit{
			{1, 4, true}, {1, w + 3, true}, {1, 4, false}, {1, w + 5, true}, {1, w + 4, true}, {1, w + 4, false},
		}},
		{"a bit is used again", []admit{{1, 5, true}, {1, w + 4, true}, {1, w + 5, true}, {1, 5, false}, {1, w + 5, false}}},
		{"bits of skipped numbers are cleared", []admit{
			{1, 1, true}, {1, 2, true}, {1, 3, true}, {1, w + 3, true}, {1, w + 1, true}, {1, w + 2, true}, {1, w + 2, false},
		}},
		{"skip exactly one window", []admit{
			{1, 7, true}, {1, 8, true}, {1, 8 + w, true}, {1, 9, true}, {1, 8, false}, {1, 7 + w, true},
		}},
		{"skip many windows", []admit{
			{1, 9, true}, {1, 1 << 40, true}, {1, 10, false},
			{1, 1<<40 - w, false}, {1, 1<<40 - w + 1, true}, {1, 1<<40 - 1, true},
		}},
		{"skip to the last number", []admit{
			{1, 1<<64 - 1, true}, {1, 1<<64 - 1, false}, {1, 1, false}, {1, 1<<64 - w, true}, {1, 1<<64 - w - 1, false},
		}},
		{"a new incarnation starts over", []admit{{1, 1, true}, {1, 2, true}, {2, 1, true}, {2, 1, false}, {2, 2, true}}},
		{"an old incarnation is refused", []admit{
			{5, 1, true}, {4, 2, false}, {4, 9999, false}, {5, 2, true}, {5, 1, false},
		}},
		{"a late batch does not bring back an old incarnation", []admit{
			{2, 1, true}, {1, 7, false}, {1, 8, false}, {2, 2, true},
		}},
		{"incarnation 0", []admit{{0, 1, true}, {0, 1, false}, {1, 1, true}, {0, 2, false}}},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			s := NewState()
			for i, step := range tt.steps {
				before, revision := s.Hash(), s.Revision()
				r := s.Apply(uint64(i+1), &Batch{
					Member: 3, Incarnation: step.incarnation, Seq: step.seq, Commands: []Command{put("k", "v"), del("x")},
				}, nil)
				check(t, s)
				if s.Applied() != uint64(i+1) {
					t.Errorf("step %d: applied %d", i, s.Applied())
				}
				if step.fresh {
					if r[0].Duplicate || r[1].Duplicate || s.Revision() != revision+1 {
						t.Fatalf("step %d %+v: refused: %+v", i, step, r)
					}
					continue
				}
				want := Result{Revision: revision, Duplicate: true}
				if !reflect.DeepEqual(r, []Result{want, want}) {
					t.Fatalf("step %d %+v: got %+v", i, step, r)
				}
				if s.Hash() != before {
					t.Errorf("step %d: a duplicate changed the state", i)
				}
			}
		})
	}
}

// This test compares the window with a set of all numbers, near the limits of the window.
func TestReplayWindowModel(t *testing.T) {
	var w window
	w.member = 1
	seen := map[uint64]bool{}
	high := uint64(0)
	x := uint64(1)
	for range 200_000 {
		x = codec.Fold(x, 1)
		seq := high + x>>32%40
		switch x % 8 {
		case 0:
			seq = high + ReplayWindow - 2 + x>>32%4
		case 1, 2, 3, 4, 5:
			seq = max(seq, ReplayWindow+20) - ReplayWindow*(x>>20%2) - x>>40%20
		}
		seq = max(seq, 1)
		want := !seen[seq] && seq+ReplayWindow > high
		if got := w.admit(seq); got != want {
			t.Fatalf("seq %d at high %d: admitted %v", seq, high, got)
		}
		seen[seq] = true
		high = max(high, seq)
	}
}

func TestReplayIsPerNode(t *testing.T) {
	s := NewState()
	for i, node := range []uint64{5, 2, 9, 1<<64 - 1, 3} {
		for repeat := range 2 {
			r := s.Apply(uint64(i), &Batch{Member: node, Incarnation: 1, Seq: 1, Commands: []Command{put("k", "v")}}, nil)
			check(t, s)
			if r[0].Duplicate != (repeat == 1) {
				t.Errorf("node %d, repeat %d: %+v", node, repeat, r)
			}
		}
	}
	s.ForgetMember(9)
	s.ForgetMember(77) // it has no window
	check(t, s)
	for i, node := range []uint64{5, 2, 9, 1<<64 - 1, 3} {
		r := s.Apply(uint64(10+i), &Batch{Member: node, Incarnation: 1, Seq: 1, Commands: []Command{put("k", "v")}}, nil)
		if r[0].Duplicate != (node != 9) {
			t.Errorf("after forgetting node 9, node %d: %+v", node, r)
		}
	}
}

func TestNoIdentityIsAlwaysApplied(t *testing.T) {
	s := NewState()
	for i := range 3 {
		s.Apply(uint64(i+1), &Batch{Incarnation: 1, Seq: 1, Commands: []Command{put("k", "v")}}, nil)
	}
	if s.Revision() != 3 || len(s.windows) != 0 {
		t.Errorf("revision %d, %d windows", s.Revision(), len(s.windows))
	}
}

func TestEmptyBatchUsesSeq(t *testing.T) {
	s := NewState()
	s.Apply(1, &Batch{Member: 1, Incarnation: 1, Seq: 1}, nil)
	if r := s.Apply(2, &Batch{Member: 1, Incarnation: 1, Seq: 1, Commands: []Command{put("a", "")}}, nil); !r[0].Duplicate {
		t.Errorf("got %+v", r)
	}
}

// Each of these states differs from the first one in a single value.
func TestHashCoversEntries(t *testing.T) {
	build := func(node uint64, commands ...Command) *State {
		s := NewState()
		s.Apply(1, &Batch{Member: node, Incarnation: 1, Seq: 1, Commands: commands}, nil)
		return s
	}
	states := []*State{
		NewState(),
		build(0, put("a", "1"), put("b", "2")),
		build(0, put("a", "1"), put("b", "3")),
		build(0, put("a", "2"), put("b", "1")),
		build(0, put("b", "2"), put("a", "1")),
		build(0, put("a1", ""), put("b", "2")),
		build(0, put("a", "1b"), put("b", "2")),
		build(0, put("a", "1"), put("b", "2"), put("c", ""), del("c")),
		build(1, put("a", "1"), put("b", "2")),
		build(2, put("a", "1"), put("b", "2")),
		build(0, put("a", "1"), put("a", "1"), put("b", "2")),
	}
	seen := map[uint64]int{}
	for i, s := range states {
		if j, dup := seen[s.Hash()]; dup {
			t.Errorf("states %d and %d have the same hash", j, i)
		}
		seen[s.Hash()] = i
	}
	if a, b := build(0, put("a", "1")), build(0, put("a", "1")); a.Hash() != b.Hash() {
		t.Error("equal states have different hashes")
	}
}

func TestCloneIsolation(t *testing.T) {
	s := NewState()
	for i := range 2000 {
		s.Apply(uint64(i+1), &Batch{
			Member: 1, Incarnation: 1, Seq: uint64(i + 1), Commands: []Command{put(fmt.Sprintf("k%04d", i), "old")},
		}, nil)
	}
	clone := s.Clone()
	before := dump(clone)
	if before != dump(s) {
		t.Fatal("the clone differs from its original")
	}
	for i := range 2000 {
		key := fmt.Sprintf("k%04d", i)
		c := put(key, "new")
		if i%3 == 0 {
			c = del(key)
		}
		s.Apply(s.Applied()+1, &Batch{
			Member: 1, Incarnation: 2, Seq: uint64(i + 1), Commands: []Command{c, put(key+"x", "more")},
		}, nil)
	}
	s.ForgetMember(1)
	if got := dump(clone); got != before {
		t.Error("writing to the original changed the clone")
	}
	check(t, clone)
	check(t, s)

	// Writing to the clone must not change the original either.
	before = dump(s)
	clone.Apply(clone.Applied()+1, &Batch{
		Member: 1, Incarnation: 3, Seq: 1, Commands: []Command{put("k0000", "clone"), del("k0001")},
	}, nil)
	if dump(s) != before {
		t.Error("writing to the clone changed the original")
	}
	check(t, clone)
}

// DropData releases everything that grows with the data, so that two states need not fit in memory together.
func TestDropData(t *testing.T) {
	s := fullState(t)
	s.DropData()
	for part, size := range map[string]int{
		"keys":             s.Len(),
		"bytes of history": int(s.History().Bytes()),
		"leases":           s.Leases(),
		"stored results":   s.StoredResults(),
	} {
		if size != 0 {
			t.Errorf("the state still has %d %s, want none", size, part)
		}
	}
}

// This test is for the race detector: it reads a clone while the original changes.
func TestCloneReadDuringWrites(t *testing.T) {
	s := NewState()
	for i := range 3000 {
		s.Apply(uint64(i+1), &Batch{
			Member: 1, Incarnation: 1, Seq: uint64(i + 1), Commands: []Command{put(fmt.Sprintf("k%04d", i), "old")},
		}, nil)
	}
	var readers sync.WaitGroup
	for round := range 3 {
		clone := s.Clone()
		want := dump(clone)
		readers.Go(func() {
			if err := clone.Check(); err != nil {
				t.Error(err)
			}
			var file bytes.Buffer
			if err := WriteSnapshot(&file, nil, clone); err != nil {
				t.Error(err)
			}
			_, restored, err := ReadSnapshot(&file)
			if err != nil {
				t.Error(err)
			} else if dump(restored) != want || dump(clone) != want {
				t.Error("the clone changed")
			}
		})
		for i := range 3000 {
			key := fmt.Sprintf("k%04d", (i*7)%3000)
			c := put(key, fmt.Sprint("new", round))
			if i%2 == round%2 {
				c = del(key)
			}
			s.Apply(s.Applied()+1, &Batch{Member: 1, Incarnation: 1, Seq: s.windows[0].high + 1, Commands: []Command{c}}, nil)
		}
	}
	readers.Wait()
	check(t, s)
}
