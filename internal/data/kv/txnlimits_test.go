//go:build long

package kv

import (
	"fmt"
	"strings"
	"testing"

	"pontoon/internal/data/record"
)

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
