package kv

import (
	"fmt"
	"math"
	"testing"
)

// The estimate covers as many entries as the transaction can return, which depends on its ReadBytes.
func TestTxnMemoryCoversAllEntries(t *testing.T) {
	const keys = MaxTxnItems + 2_000
	s := NewState()
	var b Batch
	for i := range keys {
		b.Commands = append(b.Commands, put(fmt.Sprint(i), ""))
	}
	s.Apply(1, &b, nil)

	for readBytes, entries := range map[int64]int64{0: MaxTxnItems, 11_000 * itemMemory: 11_000, 64 << 20: keys} {
		txn := Txn{Then: []TxnOp{{Op: OpGet, Limit: math.MaxInt32}}, ReadBytes: readBytes}
		cost := txn.Cost()
		view, err := s.View(0)
		if err != nil {
			t.Fatal(err)
		}
		if got, want := cost.Memory(view), opMemory+entries*itemMemory; got != want {
			t.Errorf("with ReadBytes %d, the estimate is %d bytes, want %d", readBytes, got, want)
		}
	}
}
