package kv

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// The benchmarks use keys of 12 and values of 128 bytes.

func benchKey(i int) string { return fmt.Sprintf("key-%08d", i) }

// benchState returns a state with n keys, which were put in random order.
func benchState(n int) *State {
	s := NewState()
	value := bytes.Repeat([]byte{'v'}, 128)
	b := Batch{Commands: make([]Command, 1)}
	var results []Result
	for i, k := range rand.New(rand.NewPCG(1, 2)).Perm(n) {
		b.Commands[0] = Command{Op: OpPut, Key: benchKey(k), Value: value}
		results = s.Apply(uint64(i+1), &b, results[:0])
	}
	return s
}

func benchKeys(n int) []string {
	keys := make([]string, n)
	for i, k := range rand.New(rand.NewPCG(3, 4)).Perm(n) {
		keys[i] = benchKey(k)
	}
	return keys
}

var benchSizes = []int{1_000, 1_000_000}

func BenchmarkApplyOverwrite(b *testing.B) {
	for _, n := range benchSizes {
		b.Run(strconv.Itoa(n), func(b *testing.B) {
			s, keys := benchState(n), benchKeys(n)
			batch := Batch{Commands: []Command{{Op: OpPut, Value: bytes.Repeat([]byte{'w'}, 128)}}}
			var results []Result
			b.ReportAllocs()
			i := 0
			for b.Loop() {
				batch.Commands[0].Key = keys[i%n]
				i++
				results = s.Apply(uint64(n+i), &batch, results[:0])
			}
		})
	}
}

func BenchmarkApplyInsertDelete(b *testing.B) {
	for _, n := range benchSizes {
		b.Run(strconv.Itoa(n), func(b *testing.B) {
			s, keys := benchState(n), benchKeys(n)
			batch := Batch{Commands: []Command{{Op: OpPut, Value: bytes.Repeat([]byte{'w'}, 128)}, {Op: OpDelete}}}
			var results []Result
			b.ReportAllocs()
			i := 0
			for b.Loop() {
				key := keys[i%n] + "+"
				batch.Commands[0].Key, batch.Commands[1].Key = key, key
				i++
				results = s.Apply(uint64(n+i), &batch, results[:0])
			}
		})
	}
}

// BenchmarkApplyReplay is BenchmarkApplyOverwrite with 1000 keys, in batches with an identity.
func BenchmarkApplyReplay(b *testing.B) {
	s, keys := benchState(1000), benchKeys(1000)
	batch := Batch{Member: 1, Incarnation: 1, Commands: []Command{{Op: OpPut, Value: bytes.Repeat([]byte{'w'}, 128)}}}
	var results []Result
	b.ReportAllocs()
	for b.Loop() {
		batch.Seq++
		batch.Commands[0].Key = keys[batch.Seq%1000]
		results = s.Apply(batch.Seq, &batch, results[:0])
	}
}

func BenchmarkGet(b *testing.B) {
	for _, n := range benchSizes {
		b.Run(strconv.Itoa(n), func(b *testing.B) {
			s, keys := benchState(n), benchKeys(n)
			b.ReportAllocs()
			i := 0
			for b.Loop() {
				if _, ok := s.Get(keys[i%n]); !ok {
					b.Fatal("key not found")
				}
				i++
			}
		})
	}
}

// BenchmarkGetCold measures a lookup under the conditions of a server, where other work between two
// requests evicts the state from the CPU caches. Three states take turns, like three members on one
// machine, and 64 KiB of other memory are accessed in between. The result is the median time of the
// lookup, including about 50 ns for the measurement.
func BenchmarkGetCold(b *testing.B) {
	for _, n := range []int{10_000, 100_000, 1_000_000} {
		states, keys := []*State{benchState(n), benchState(n), benchState(n)}, benchKeys(n)
		batch := Batch{Commands: []Command{{Op: OpPut, Value: bytes.Repeat([]byte{'w'}, 128)}}}
		var results []Result
		for _, op := range []struct {
			name string
			do   func(s *State, key string)
		}{
			{"get", func(s *State, key string) { s.Get(key) }},
			{"absent", func(s *State, key string) { s.Get(key + "+") }},
			{"put", func(s *State, key string) {
				batch.Commands[0].Key = key
				results = s.Apply(s.Applied()+1, &batch, results[:0])
			}},
		} {
			b.Run(fmt.Sprintf("%s/%d", op.name, n), func(b *testing.B) {
				dirt, sum := make([]byte, 4<<20), byte(0)
				var took []time.Duration
				for i := 0; b.Loop(); i++ {
					for at := range 1 << 10 {
						sum += dirt[(i<<16+at<<6)%len(dirt)]
					}
					key := strings.Clone(keys[i%n]) // a new string, as in a request
					start := time.Now()
					op.do(states[i%3], key)
					took = append(took, time.Since(start))
				}
				runtime.KeepAlive(sum)
				slices.Sort(took)
				b.ReportMetric(float64(took[len(took)/2]), "ns/look")
			})
		}
	}
}

func BenchmarkEncodeCommand(b *testing.B) {
	c := &Command{Op: OpPut, Key: benchKey(1), Value: make([]byte, 128)}
	buf := make([]byte, 0, 200)
	b.ReportAllocs()
	for b.Loop() {
		buf = AppendCommand(buf[:0], c)
	}
}

func BenchmarkCheckCommand(b *testing.B) {
	encoded := benchCommands(1)[0]
	b.ReportAllocs()
	for b.Loop() {
		if err := CheckCommand(encoded); err != nil {
			b.Fatal(err)
		}
	}
}

func benchCommands(n int) [][]byte {
	commands := make([][]byte, n)
	for i := range commands {
		commands[i] = AppendCommand(nil, &Command{Op: OpPut, Key: benchKey(i), Value: make([]byte, 128)})
	}
	return commands
}

func BenchmarkEncodeBatch100(b *testing.B) {
	commands := benchCommands(100)
	var buf []byte
	b.ReportAllocs()
	for b.Loop() {
		buf = AppendBatch(buf[:0], 1, 2, 3, commands...)
	}
	b.SetBytes(int64(len(buf)))
}

func BenchmarkDecodeBatch100(b *testing.B) {
	data := AppendBatch(nil, 1, 2, 3, benchCommands(100)...)
	var batch Batch
	b.SetBytes(int64(len(data)))
	b.ReportAllocs()
	for b.Loop() {
		if err := DecodeBatch(data, &batch); err != nil {
			b.Fatal(err)
		}
	}
}

func BenchmarkSnapshot1M(b *testing.B) {
	s := benchState(1_000_000)
	var file bytes.Buffer
	if err := WriteSnapshot(&file, nil, s); err != nil {
		b.Fatal(err)
	}
	size := int64(file.Len())
	b.Run("write", func(b *testing.B) {
		b.SetBytes(size)
		b.ReportAllocs()
		for b.Loop() {
			if err := WriteSnapshot(io.Discard, nil, s); err != nil {
				b.Fatal(err)
			}
		}
	})
	b.Run("read", func(b *testing.B) {
		b.SetBytes(size)
		b.ReportAllocs()
		for b.Loop() {
			if _, _, err := ReadSnapshot(bytes.NewReader(file.Bytes())); err != nil {
				b.Fatal(err)
			}
		}
	})
	b.Run("verify", func(b *testing.B) {
		b.SetBytes(size)
		b.ReportAllocs()
		for b.Loop() {
			if _, err := VerifySnapshot(bytes.NewReader(file.Bytes())); err != nil {
				b.Fatal(err)
			}
		}
	})
}

func BenchmarkCheck1M(b *testing.B) {
	s := benchState(1_000_000)
	for b.Loop() {
		if err := s.Check(); err != nil {
			b.Fatal(err)
		}
	}
}

// BenchmarkMemory reports how many bytes and objects on the heap each of 1M entries needs, after
// puts and after reading a snapshot.
func BenchmarkMemory(b *testing.B) {
	const n = 1_000_000
	measure := func(b *testing.B, build func() *State) {
		for b.Loop() {
			var before, after runtime.MemStats
			runtime.GC()
			runtime.ReadMemStats(&before)
			s := build()
			runtime.GC()
			runtime.ReadMemStats(&after)
			b.ReportMetric(float64(after.HeapAlloc-before.HeapAlloc)/n, "B/item")
			b.ReportMetric(float64(after.HeapObjects-before.HeapObjects)/n, "objects/item")
			runtime.KeepAlive(s)
		}
	}
	b.Run("grown", func(b *testing.B) { measure(b, func() *State { return benchState(n) }) })
	b.Run("leases", func(b *testing.B) {
		measure(b, func() *State {
			s := benchState(n)
			batch := Batch{Commands: []Command{{Op: OpPut, TTL: time.Hour}, {Op: OpAdvanceClock}}}
			var results []Result
			for i := range n {
				batch.Commands[0].Key = benchKey(i)
				batch.Commands[1].Advance = ClockAdvance{Clock: int64(i), Seen: s.Applied()}
				results = s.Apply(s.Applied()+1, &batch, results[:0])
			}
			return s
		})
	})
	var file bytes.Buffer
	if err := WriteSnapshot(&file, nil, benchState(n)); err != nil {
		b.Fatal(err)
	}
	b.Run("restored", func(b *testing.B) {
		measure(b, func() *State {
			_, s, err := ReadSnapshot(bytes.NewReader(file.Bytes()))
			if err != nil {
				b.Fatal(err)
			}
			return s
		})
	})
}

// BenchmarkApplyLease overwrites keys with a TTL, which creates a lease each time, and applies the
// clock advances that start these leases.
func BenchmarkApplyLease(b *testing.B) {
	for _, n := range benchSizes {
		b.Run(strconv.Itoa(n), func(b *testing.B) {
			s, keys := benchState(n), benchKeys(n)
			batch := Batch{Commands: []Command{{Op: OpPut, Value: bytes.Repeat([]byte{'w'}, 128), TTL: time.Hour}}}
			advances := Batch{Commands: make([]Command, 1)}
			var results []Result
			b.ReportAllocs()
			i := 0
			for b.Loop() {
				batch.Commands[0].Key = keys[i%n]
				i++
				results = s.Apply(s.Applied()+1, &batch, results[:0])
				if i%100 == 0 {
					advances.Commands[0] = Command{Op: OpAdvanceClock, Advance: ClockAdvance{Clock: int64(i), Seen: s.Applied()}}
					results = s.Apply(s.Applied()+1, &advances, results[:0])
				}
			}
		})
	}
}

// BenchmarkApplyTxn compares one key, puts two and gets one.
func BenchmarkApplyTxn(b *testing.B) {
	s, keys := benchState(1000), benchKeys(1000)
	value := bytes.Repeat([]byte{'w'}, 128)
	txn := &Txn{If: make([]Compare, 1), Then: make([]TxnOp, 3)}
	batch := Batch{Commands: []Command{{Op: OpTxn, Txn: txn}}}
	var results []Result
	b.ReportAllocs()
	i := 0
	for b.Loop() {
		i++
		txn.If[0] = Compare{Key: keys[i%1000], Target: TargetVersion, Op: Greater}
		txn.Then[0] = TxnOp{Op: OpPut, Key: keys[i%1000], Value: value}
		txn.Then[1] = TxnOp{Op: OpPut, Key: keys[(i+1)%1000], Value: value}
		txn.Then[2] = TxnOp{Op: OpGet, Span: record.SingleKey(keys[(i+2)%1000])}
		results = s.Apply(uint64(i), &batch, results[:0])
	}
}

func BenchmarkApplyIdempotent(b *testing.B) {
	s, keys := benchState(1000), benchKeys(1000)
	batch := Batch{Commands: []Command{{Op: OpPut, Value: bytes.Repeat([]byte{'w'}, 128), IdempotencyKey: &IdempotencyKey{}}}}
	var results []Result
	b.ReportAllocs()
	for i := 0; b.Loop(); i++ {
		if i%100_000 == 0 {
			s.idempotency = newIdempotencyTable()
		}
		batch.Commands[0].Key, batch.Commands[0].IdempotencyKey.Key = keys[i%1000], strconv.Itoa(i)
		results = s.Apply(uint64(i+1), &batch, results[:0])
	}
}

// benchPast returns a state with a million keys, and an older revision. To view it, 50,000 events
// have to be undone.
func benchPast(b *testing.B) (*State, func() *View) {
	s := benchState(1_000_000)
	return s, func() *View {
		v, err := s.View(s.Revision() - 50_000)
		if err != nil {
			b.Fatal(err)
		}
		return v
	}
}

// BenchmarkView reads from a million keys, at the current revision and at one that is 50,000 events
// older.
func BenchmarkView(b *testing.B) {
	s, past := benchPast(b)
	present, _ := s.View(0)
	undone := past()
	undone.prepare()
	span := record.Prefix("key-005")
	for _, v := range []struct {
		name string
		view *View
	}{{"present", present}, {"past", undone}} {
		b.Run(v.name+"/count", func(b *testing.B) {
			for b.Loop() {
				v.view.Count(span)
			}
		})
		b.Run(v.name+"/list100", func(b *testing.B) {
			b.ReportAllocs()
			for b.Loop() {
				v.view.List(Query{Span: span, Limit: 100})
			}
		})
		b.Run(v.name+"/list100reverse", func(b *testing.B) {
			for b.Loop() {
				v.view.List(Query{Span: span, Limit: 100, Reverse: true})
			}
		})
		b.Run(v.name+"/list100rolled", func(b *testing.B) {
			for b.Loop() {
				v.view.List(Query{Delimiter: "7", Limit: 100})
			}
		})
	}
	b.Run("past/prepare", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			past().prepare()
		}
	})
	b.Run("past/get", func(b *testing.B) {
		b.ReportAllocs()
		for i := 0; b.Loop(); i++ {
			past().Get(benchKey(i % 1_000_000))
		}
	})
}

// BenchmarkHistory reads the latest hundred events, like a watcher.
func BenchmarkHistory(b *testing.B) {
	s := benchState(200_000)
	b.Run("newest100", func(b *testing.B) {
		b.ReportAllocs()
		for b.Loop() {
			h := s.History()
			h.Events(h.Revision()-99, func(history.Event) bool { return true })
		}
	})
	b.Run("back", func(b *testing.B) {
		for b.Loop() {
			s.History().KeyEvents("absent", func(history.Event) bool { return true })
		}
	})
}

func BenchmarkClone(b *testing.B) {
	s := benchState(1_000_000)
	b.ReportAllocs()
	for b.Loop() {
		s.Clone()
	}
}

// BenchmarkCheckpoint measures what each member does twice per second while the state changes.
func BenchmarkCheckpoint(b *testing.B) {
	s := benchState(1000)
	for i := range 7 {
		s.admit(uint64(i+1), 1, 1)
	}
	for b.Loop() {
		s.Checkpoint(1)
	}
}

// BenchmarkLongestEntry1M reports the slowest log entry of each kind in a state with a million keys. Run it with
// -benchtime 1x.
func BenchmarkLongestEntry1M(b *testing.B) {
	const n = 1_000_000
	s := NewState()
	run := func(unit string, times int, command func(i int) Command) {
		var longest time.Duration
		for i := range times {
			batch, start := Batch{Commands: []Command{command(i)}}, time.Now()
			s.Apply(s.Applied()+1, &batch, nil)
			longest = max(longest, time.Since(start))
		}
		if unit != "" {
			b.ReportMetric(longest.Seconds()*1000, "ms/"+unit)
		}
	}
	once := func(unit string, c Command) { run(unit, 1, func(int) Command { return c }) }
	advances := func(unit string, times int, term uint64, clock int64) {
		run(unit, times, func(int) Command { return advanceInTerm(term, clock, s.Applied()) })
	}
	advances("", 1, 1, 0)
	run("", n, func(i int) Command { return putTTL(benchKey(i), time.Minute, 0) })
	run("", n, func(i int) Command { return renew(int64(i + 1)) })
	advances("start", n/maxAdvanceKeys, 1, 0)
	advances("new-leader", 1, 2, 1)
	advances("extend", n/maxAdvanceKeys, 2, 60_000)
	start := time.Now()
	s.Clone().Checkpoint(s.Applied())
	b.ReportMetric(time.Since(start).Seconds()*1000, "ms/checkpoint")
	once("create-token", createToken("t", 0, Rights{Grants: []Grant{{Prefix: "key", Write: true}}}))
	once("limit-token", limit("t", Limits{Keys: 1}))
	once("delete-token", Command{Op: OpDeleteToken, Key: "t"})
	once("erase", Command{Op: OpEraseHistory})
	advances("expire", n/maxAdvanceKeys, 2, 70_000)
	run("", MaxResults, func(i int) Command {
		return Command{Op: OpDelete, Key: "none", IdempotencyKey: &IdempotencyKey{Key: benchKey(i)}}
	})
	advances("start-results", 27, 2, 70_000)
	advances("expire-results", 27, 2, 700_000)
	once("", Command{Op: OpGrant, Lease: 1, TTL: time.Hour})
	run("", n, func(i int) Command { return putLease(benchKey(i), 1) })
	full := s.Clone()
	once("revoke", Command{Op: OpRevoke, Lease: 1})
	s = full
	run("", n, func(i int) Command { return put(benchKey(i), "") })
	once("delete-prefix", Command{Op: OpDeleteRange, Span: record.Prefix("key")})
}
