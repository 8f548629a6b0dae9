package undo

import (
	"fmt"
	"testing"

	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
)

// benchState builds a history in which all revisions have the same time, and most are archived.
type benchState struct {
	*kv.State
	index uint64
}

func newBenchState() *benchState {
	s := &benchState{State: kv.NewState()}
	s.run(kv.Command{Op: kv.OpLimitHistory, Limits: &history.Limits{Total: 1 << 30, Block: 4 << 20}})
	return s
}

func (s *benchState) run(c kv.Command) {
	s.index++
	c.Wall = 1e12
	s.Apply(s.index, &kv.Batch{Commands: []kv.Command{c}}, nil)
}

func (s *benchState) put(key string) {
	s.run(kv.Command{Op: kv.OpPut, Key: key, Value: []byte("value")})
}

func BenchmarkActions(b *testing.B) {
	const n = 300_000
	histories := []struct {
		name  string
		write func(*benchState)
	}{
		{"versions of one key", func(s *benchState) {
			for range n {
				s.put("key")
			}
		}},
		{"ended leases", func(s *benchState) {
			for i := range n / 3 {
				key := fmt.Sprintf("locks/%07d", i)
				s.run(kv.Command{Op: kv.OpPut, Key: key, TTL: kv.MaxTTL})
				s.run(kv.Command{Op: kv.OpDelete, Key: key})
			}
		}},
		{"a large delete before other rows", func(s *benchState) {
			txn := &kv.Txn{CountsOnly: true}
			for i := range n {
				txn.Then = append(txn.Then, kv.TxnOp{Op: kv.OpPut, Key: fmt.Sprintf("k/%07d", i)})
			}
			s.run(kv.Command{Op: kv.OpTxn, Txn: txn})
			s.run(kv.Command{Op: kv.OpDeleteRange})
			for i := range 25 {
				s.put(fmt.Sprintf("folder%d/key", i))
			}
		}},
	}
	for _, h := range histories {
		b.Run(h.name, func(b *testing.B) {
			s := newBenchState()
			h.write(s)
			log := &Log{History: s.History(), Readable: func(string) bool { return true }, Stop: neverStop}
			for b.Loop() {
				if _, err := log.Actions(s.Revision(), 30); err != nil {
					b.Fatal(err)
				}
			}
		})
	}
}
