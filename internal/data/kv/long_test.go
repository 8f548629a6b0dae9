//go:build long

package kv

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"runtime"
	"testing"
)

// A long history is never shorter than the default one, even if differences save nothing.
func TestLongHistoryIsLonger(t *testing.T) {
	short, long := NewState(), NewState()
	apply(t, long, Command{Op: OpLongHistory, Bytes: MinLongHistory})
	random := rand.NewChaCha8([32]byte{})
	change := func(c Command) {
		for _, s := range []*State{short, long} {
			s.Apply(s.Applied()+1, &Batch{Commands: []Command{c}}, nil)
		}
		if a, b := short.History().Compacted(), long.History().Compacted(); a < b {
			t.Fatalf("compacted %d without an archive, %d with one", a, b)
		}
	}
	for i := range 150 {
		key, value := fmt.Sprint(i%45), make([]byte, 1<<20)
		random.Read(value)
		if i%7 == 0 {
			change(del(key))
		}
		change(Command{Op: OpPut, Key: key, Value: value})
	}
	if long.History().Compacted() == 0 {
		t.Error("the history is not limited")
	}
	// Packing the events of a command that changes very much would block the member.
	change(Command{Op: OpDeleteRange})
	if h := long.History(); h.Compacted() != h.Revision() {
		t.Errorf("after a huge command, the history starts at %d of %d", h.Compacted(), h.Revision())
	}
}

// The memory per entry with 12 bytes of key and 128 bytes of value must be limited, regardless of
// how the state was filled. The allocator uses 160 bytes for the record. A tree node that was split
// keeps its old elements in memory until the node is copied, which happens after each snapshot.
func TestMemoryPerEntry(t *testing.T) {
	const n = 30_000
	heap := func() int64 {
		var m runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&m)
		return int64(m.HeapAlloc)
	}
	fill := func(s *State, keys func(i int) int) *State {
		value := bytes.Repeat([]byte{'v'}, 128)
		b := Batch{Commands: make([]Command, 1)}
		s.history.maxEvents = 0
		for i := range n {
			b.Commands[0] = Command{Op: OpPut, Key: benchKey(keys(i)), Value: value}
			s.Apply(uint64(i+1), &b, nil)
		}
		return s
	}
	order, random := func(i int) int { return i }, rand.New(rand.NewPCG(1, 2)).Perm(n)
	file := snapshot(t, nil, fill(NewState(), order))
	for _, tt := range []struct {
		name  string
		limit float64
		build func() *State
	}{
		{"in order", 197, func() *State { return fill(NewState(), order) }},
		// The order of 128 clients that write consecutive keys concurrently.
		{"nearly in order", 190, func() *State {
			return fill(NewState(), func(i int) int { return i/100*100 + i*37%100 })
		}},
		{"at random", 187, func() *State { return fill(NewState(), func(i int) int { return random[i] }) }},
		{"overwritten", 197, func() *State {
			s := fill(NewState(), order)
			s.Clone()
			return fill(s, func(i int) int { return random[i] })
		}},
		{"restored", 197, func() *State { _, s, _ := ReadSnapshot(bytes.NewReader(file)); return s }},
	} {
		t.Run(tt.name, func(t *testing.T) {
			before := heap()
			s := tt.build()
			got := float64(heap()-before) / n
			t.Logf("%.1f bytes per entry", got)
			if got > tt.limit || s.Len() != n {
				t.Errorf("%.1f bytes per entry with %d entries, limit %v", got, s.Len(), tt.limit)
			}
		})
	}
}
