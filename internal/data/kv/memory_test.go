//go:build long

package kv

import (
	"fmt"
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
