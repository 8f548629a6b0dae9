package kv

import (
	"bytes"
	"testing"
	"time"
)

// Times survive a snapshot, are dropped with the history, and recover from a clock that was wrong.
func TestTimes(t *testing.T) {
	s := NewClusterState()
	for i, second := range []int64{1000, 1000, 1005, 1003, 90000, 1010} { // revisions 2 to 7
		s.Apply(uint64(i+1), &Batch{Commands: []Command{{Op: OpPut, Key: "k", Wall: second * 1000}}}, nil)
	}
	s.Apply(7, &Batch{Commands: []Command{{Op: OpDropHistory, Revision: 5, Wall: 2000_000}}}, nil)
	var file bytes.Buffer
	if err := WriteSnapshot(&file, nil, s); err != nil {
		t.Fatal(err)
	}
	_, s, err := ReadSnapshot(&file)
	if err != nil {
		t.Fatal(err)
	}
	h := s.History()
	if got := h.Time(3); !got.IsZero() {
		t.Errorf("the dropped revision 3 has the time %v, want none", got)
	}
	for revision, want := range map[int64]int64{5: 1005, 7: 1010} {
		if got := h.Time(revision).Unix(); got != want {
			t.Errorf("revision %d has the Unix time %d, want %d", revision, got, want)
		}
	}
	if got, want := h.Time(8), h.Time(7); got != want {
		t.Errorf("revision 8 has the time %v, want %v like revision 7", got, want)
	}
	for second, want := range map[int64]int64{1005: 0, 1006: 5, 1010: 5, 1011: 7} {
		if got := h.RevisionAt(time.Unix(second, 0)); got != want {
			t.Errorf("at %d: revision %d, want %d", second, got, want)
		}
	}
}
