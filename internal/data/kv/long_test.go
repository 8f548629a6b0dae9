//go:build long

package kv

import (
	"bytes"
	"math/rand/v2"
	"runtime"
	"testing"
)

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
		s.history.limits = HistoryLimits{}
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
