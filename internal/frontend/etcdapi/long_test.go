//go:build long

package etcdapi

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"pontoon/internal/data/kv"
)

// A small request can delete more keys than a transaction can list.
func TestMirrorLargeRevisions(t *testing.T) {
	withBothTargets(t, func(m *mirrorTest) {
		var keys []kv.TxnOp
		for i := range 3 * (defaultTxnTotal + 1) {
			keys = append(keys, kv.TxnOp{Op: kv.OpPut, Key: fmt.Sprintf("%05d", i), Lease: int64(1 + i%3/2)})
		}
		deleteRange := func(from, to string) kv.TxnOp {
			return kv.TxnOp{Op: kv.OpDeleteRange, Span: kv.Span{Start: from, End: to}}
		}
		m.both(grantCommand(1, time.Hour), grantCommand(2, time.Hour), txnCommand(keys...))
		m.do(m.source,
			kv.Command{Op: kv.OpRevoke, Lease: 2}, // every third key
			txnCommand(deleteRange("00000", "00750")),
			txnCommand(deleteRange("01000", "03000")), // many keys of a lease, but not all
			txnCommand(deleteRange("04000", "05000"), deleteRange("05003", "06001"), deleteRange("06002", "11000"),
				kv.TxnOp{Op: kv.OpPut, Key: "10000-new"}),
			putCommand("a", strings.Repeat("a", maxRequest-100), 0), putCommand("b", strings.Repeat("b", maxRequest-100), 0))
		m.wantEqual(m.run())
	})
}
