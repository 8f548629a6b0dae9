//go:build long

package kv

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"runtime"
	"strings"
	"testing"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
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

// TestHistoryBounds uses the default limits.
func TestHistoryBounds(t *testing.T) {
	s := NewState()
	value := make([]byte, 1<<20)
	for range 200 {
		s.Apply(s.Applied()+1, &Batch{Commands: []Command{{Op: OpPut, Key: "large", Value: value}}}, nil)
	}
	check(t, s)
	if recent := s.Revision() - s.History().Released(); recent != 7 {
		t.Errorf("%d events are not archived", recent)
	}
	b := Batch{}
	for i := range 1000 {
		b.Commands = append(b.Commands, put(fmt.Sprint(i), ""))
	}
	for range history.MaxRecentBytes/64/1000 + 1 {
		s.Apply(s.Applied()+1, &b, nil)
	}
	check(t, s)
	h := s.History()
	recent := 0
	h.Events(h.Released()+1, func(e history.Event) bool {
		recent += 64 + len(record.New(&e.Prev))
		return true
	})
	if recent > history.MaxRecentBytes || recent < history.MaxRecentBytes-100 || h.Compacted() != 0 {
		t.Errorf("%d bytes of recent events, compacted %d", recent, h.Compacted())
	}
}

func TestTxnTooLarge(t *testing.T) {
	fill := func(n, size int) *State {
		s := NewState()
		b := Batch{}
		for i := range n {
			b.Commands = append(b.Commands, put(fmt.Sprintf("k%06d", i), strings.Repeat("v", size)))
		}
		s.Apply(1, &b, nil)
		return s
	}
	once := func(c Command) Command {
		c.IdempotencyKey = &IdempotencyKey{Key: "id"}
		return c
	}
	limit := func(n int, o TxnOp) TxnOp {
		o.Limit = n
		return o
	}
	keys := func(o TxnOp) TxnOp {
		o.KeysOnly = true
		return o
	}
	// 4 MiB are 4096 entries with 7 bytes of key and 1017 bytes of value.
	many, large := fill(MaxTxnItems+5, 0), fill(4097, 1017)
	for _, tt := range []struct {
		name    string
		s       *State
		c       Command
		refused bool
	}{
		{"a get without a limit returns the maximum", many, then(opGet(record.Span{})), false},
		{"two gets, one entry too many", many, then(opGet(record.Span{}), opGet(between("k000000", "k000001"))), true},
		{"two gets, the maximum", many, then(opGet(between("k000001", "k010000")), opGet(between("k000000", "k000001"))), false},
		{"a limit above the maximum", many, then(limit(MaxTxnItems+1, opGet(record.Span{}))), true},
		{"a put adds an entry", many, then(opPut("x", ""), opGet(between("k000000", "k010000")), opGet(record.Prefix("x"))), true},
		{"a put outside of the span", many, then(opPut("x", ""), opGet(between("k000000", "k010000"))), false},
		{"a put after the get", many, then(opGet(between("k000000", "k010000")), opPut("k", "")), false},
		{"a put outside of two spans", many, then(
			opPut("x", ""), opGet(between("k000001", "k010000")), opGet(between("k000000", "k000001")),
		), false},
		{"a put after two gets", many, then(
			opGet(between("k000001", "k010000")), opGet(between("k000000", "k000001")), opPut("k000000", ""),
		), false},
		{"a delete adds nothing", many, then(
			opDel(record.SingleKey("x")), opGet(between("k000001", "k010000")), opGet(between("", "k000001")),
		), false},
		{"a new key counts once", many, then(opPut("x", ""), opGet(between("k000001", "k010000")), opGet(record.Prefix("x"))), false},
		{"a put replaces an entry", many, then(opPut("k000000", ""), opGet(record.Span{})), false},
		{"bytes", large, then(opGet(record.Span{})), true},
		{"bytes, the maximum", large, then(limit(4096, opGet(record.Span{}))), false},
		{"bytes of keys", large, then(keys(opGet(record.Span{}))), false},
		{"deleted entries do not count", large, then(opDel(between("", "k000001")), opGet(record.Span{})), false},
		{"entries after the deleted ones count", large, then(
			opDel(record.Prefix("k00000")), limit(4096, opGet(record.Span{})), opGet(record.Prefix("k0")),
		), true},
		{"the entry after the deleted one counts", large, then(
			opDel(between("", "k000001")), opGet(record.Span{}), opGet(record.SingleKey("k000001")),
		), true},
		{"a put adds bytes", large, then(opPut("a", strings.Repeat("v", 1024)), limit(4096, opGet(record.Span{}))), true},
		{"the bytes of a new value count", large, then(
			opPut("x", strings.Repeat("v", 1024)), limit(4096, opGet(between("", "l"))), opGet(record.SingleKey("x")),
		), true},
		{"the bytes of a new key count", large, then(
			opPut("x", ""), limit(4096, opGet(between("", "l"))), opGet(record.SingleKey("x")),
		), true},
		{"a new value, the maximum", large, then(
			opPut("x", strings.Repeat("v", 1023)), limit(4095, opGet(between("", "l"))), opGet(record.SingleKey("x")),
		), false},
		{"a stored result has a lower limit", large, once(then(limit(257, opGet(record.Span{})))), true},
		{"a stored result, the maximum", large, once(then(limit(256, opGet(record.Span{})))), false},
	} {
		t.Run(tt.name, func(t *testing.T) {
			s := tt.s.Clone()
			r := s.Apply(2, &Batch{Commands: []Command{tt.c}}, nil)[0]
			if got := r.Refused == RefusedTooLarge; got != tt.refused {
				t.Errorf("the transaction is refused as too large: %v (refusal %+v), want %v", got, r.Refused, tt.refused)
			}
			if tt.refused && s.Revision() != tt.s.Revision() {
				t.Errorf("the revision after a refused transaction is %d, want %d", s.Revision(), tt.s.Revision())
			}
			check(t, s)
			if tt.refused {
				return
			}
			items, size := 0, 0
			for _, o := range r.Txn.Ops {
				items += len(o.Items)
				for _, e := range o.Items {
					size += len(e.Key) + len(e.Value)
				}
			}
			if items > MaxTxnItems {
				t.Errorf("the transaction returned %d items, want at most %d", items, MaxTxnItems)
			}
			if items > 1 && size > MaxTxnReadBytes {
				t.Errorf("the transaction returned %d bytes in %d items, want at most %d bytes", size, items, MaxTxnReadBytes)
			}
		})
	}
}
