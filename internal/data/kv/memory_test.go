//go:build long

package kv

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"
	"time"

	"pontoon/internal/data/history"
)

// Memory must be within a quarter of the actual growth of the heap, whatever the state contains,
// and the same after a restart.
func TestMemory(t *testing.T) {
	const n = 10_000
	value := func(size int) []byte { return []byte(strings.Repeat("v", size)) }
	for _, tt := range []struct {
		name    string
		n       int
		command func(i int) Command
	}{
		{"small entries", n, func(i int) Command { return Command{Op: OpPut, Key: fmt.Sprint("key-", i)} }},
		{"entries", n, func(i int) Command { return Command{Op: OpPut, Key: fmt.Sprint("key-", i), Value: value(128)} }},
		{"large entries", 100, func(i int) Command {
			return Command{Op: OpPut, Key: fmt.Sprint("key-", i), Value: value(300_000)}
		}},
		{"leases", n, func(int) Command { return Command{Op: OpGrant, TTL: time.Hour} }},
		{"entries with leases", n, func(i int) Command {
			return Command{Op: OpPut, Key: fmt.Sprint("key-", i), Value: value(128), TTL: time.Hour}
		}},
		{"long keys with leases", n / 100, func(i int) Command {
			return Command{Op: OpPut, Key: fmt.Sprint(strings.Repeat("k", 4000), i), TTL: time.Hour}
		}},
		{"tokens", 5000, func(i int) Command {
			grants := []Grant{{Prefix: fmt.Sprint(strings.Repeat("p", 100), i)}, {Prefix: fmt.Sprint("q", i)}}
			rights := Rights{Grants: grants}
			return Command{Op: OpCreateToken, Token: &Token{Name: fmt.Sprint("t-", i), Rights: rights, TTL: time.Hour}}
		}},
		{"results", n, func(i int) Command {
			return Command{Op: OpDelete, Key: "none", IdempotencyKey: &IdempotencyKey{Key: fmt.Sprint("0123456789abcdef", i)}}
		}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			before := heapInUse()
			s := NewState()
			s.history.SetLimits(history.Limits{})
			for i := range tt.n {
				c := tt.command(i * 7919 % tt.n) // in random order, because sorted insertion would fill the tree nodes
				s.Apply(uint64(i+1), &Batch{Commands: []Command{c}}, nil)
			}
			got, heap := s.Memory(), heapInUse()-before
			runtime.KeepAlive(s)
			t.Logf("%d bytes per item, Memory returned %d", heap/int64(tt.n), got/int64(tt.n))
			if got < heap*3/4 || got > heap*5/4 {
				t.Errorf("the heap has grown by %d bytes, but Memory returned %d", heap, got)
			}
			if err := s.Check(); err != nil {
				t.Error(err)
			}
		})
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
		s.history.SetLimits(history.Limits{})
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
