package kv

import (
	"fmt"
	"reflect"
	"testing"
	"time"

	"pontoon/internal/data/record"
)

func idempotent(id string, c Command) Command {
	c.IdempotencyKey = &IdempotencyKey{Key: id, Fingerprint: [16]byte{byte(c.Op)}}
	return c
}

func TestIdempotencyReplays(t *testing.T) {
	for name, c := range map[string]Command{
		"put":        {Op: OpPut, Key: "a", Value: []byte("9"), TTL: time.Second, Wall: 3},
		"delete":     {Op: OpDelete, Key: "a"},
		"no delete":  {Op: OpDelete, Key: "none"},
		"range":      {Op: OpDeleteRange},
		"grant":      {Op: OpGrant, TTL: time.Minute, Wall: 5},
		"keep alive": {Op: OpKeepAlive, Lease: 1},
		"revoke":     {Op: OpRevoke, Lease: 1},
		"condition":  {Op: OpPut, Key: "a", If: Precondition{Kind: CheckAbsent}},
		"no lease":   {Op: OpPut, Key: "a", Lease: 77},
		"txn":        then(opPut("c", "7"), TxnOp{Op: OpPut, Key: "a", CreateOnly: true}, opGet(record.Span{}), opDel(record.Prefix("b"))),
		"import":     txn(Txn{SeparateRevisions: true, CountsOnly: true, Then: []TxnOp{opPut("x", ""), opPut("x", "")}}),
	} {
		t.Run(name, func(t *testing.T) {
			s := NewState()
			apply(t, s, put("a", "1"), grant(time.Second, 0), putLease("b", 1))
			first := apply(t, s, idempotent("id", c))[0]
			if first.Window != 10*time.Minute || first.Replayed || s.StoredResults() != 1 {
				t.Errorf("first: %+v", first)
			}
			apply(t, s, put("later", ""))
			hash := s.Hash()
			again := apply(t, s, idempotent("id", c))[0]
			if s.Hash() != hash {
				t.Error("the retry changed the state")
			}
			want := first
			want.Replayed, want.Changed = true, false
			want.Entry.Value = nil
			if want.Txn != nil && want.Txn.Ops != nil {
				for i := range want.Txn.Ops {
					want.Txn.Ops[i].Entry.Value = nil
				}
				want.Txn.History = nil
			}
			if !reflect.DeepEqual(again, want) {
				t.Errorf("\n got %s\nwant %s", resultText(again), resultText(want))
			}
			other := idempotent("id", c)
			other.IdempotencyKey.Fingerprint[3]++
			r := apply(t, s, other)[0]
			refused := Result{Revision: s.Revision(), Refused: RefusedMismatch}
			if !reflect.DeepEqual(r, refused) || s.Hash() != hash {
				t.Errorf("another request with the same key: %+v", r)
			}
		})
	}
}

// The time to keep a result starts at the first clock advance whose proposer had applied it.
func TestIdempotencyWindow(t *testing.T) {
	s := NewState()
	c := idempotent("id", put("a", "1"))
	window := func(want time.Duration) {
		t.Helper()
		if r := apply(t, s, c)[0]; !r.Replayed || r.Window != want {
			t.Errorf("window %v, replayed %v; want %v", r.Window, r.Replayed, want)
		}
	}
	apply(t, s, advanceClock(5000, 0, 0))
	apply(t, s, c) // index 2
	pending(t, s, true, 0)
	apply(t, s, advanceClock(6000, 0, 1))
	window(10 * time.Minute)
	apply(t, s, advanceClock(7000, 0, 2))
	pending(t, s, false, 607_000)
	window(590 * time.Second) // clock advances are rare, so up to 10 s may have passed
	apply(t, s, advanceClock(606_999, 0, 9))
	window(time.Millisecond)
	apply(t, s, advanceClock(607_000, 0, 9))
	pending(t, s, false, 0)
	r := apply(t, s, c)[0]
	if !reflect.DeepEqual(r, Result{Revision: 1, Refused: RefusedExpired}) || s.StoredResults() != 0 {
		t.Errorf("after the deadline: %+v, %d results", r, s.StoredResults())
	}
}

func TestIdempotencyClasses(t *testing.T) {
	windows := func(s *State, n int, c Command) (got []string) {
		for i := range n {
			r := apply(t, s, idempotent(fmt.Sprint("id", i), c))[0]
			if r.Refused != NotRefused && r.Refused != RefusedTooManyResults {
				t.Fatalf("command %d has refusal %d, want none or RefusedTooManyResults", i, r.Refused)
			}
			got = append(got, fmt.Sprint(r.Window, r.Refused))
		}
		return got
	}
	s := NewState()
	s.idempotency.maxResults = 8
	want := "[10m0s 0 10m0s 0 10m0s 0 10m0s 0 1m0s 0 1m0s 0 10s 0 10s 0 0s 6 0s 6]"
	if got := fmt.Sprint(windows(s, 10, del("none"))); got != want {
		t.Errorf("with a limit on results, the windows and refusals are %s, want %s", got, want)
	}
	// The results with the shortest time are dropped first, and make space for new ones.
	apply(t, s, advanceClock(0, 0, s.Applied()))
	apply(t, s, advanceClock(10_000, 0, s.Applied()))
	if r := apply(t, s, idempotent("new", del("none")))[0]; s.StoredResults() != 7 || r.Window != 10*time.Second {
		t.Errorf("after 10s, %d results are stored and a new one has a window of %v, want 7 and 10s",
			s.StoredResults(), r.Window)
	}

	s = NewState()
	s.idempotency.maxBytes = 4 * int64(len("id0")+len(encodeResult(&Result{})))
	want = "[10m0s 0 10m0s 0 1m0s 0 10s 0 0s 6]"
	if got := fmt.Sprint(windows(s, 5, del("none"))); got != want {
		t.Errorf("with a limit on bytes, the windows and refusals are %s, want %s", got, want)
	}

	s = NewState()
	s.idempotency.maxResults = 1
	apply(t, s, idempotent("id", put("a", "1")))
	hash := s.Hash()
	if r := apply(t, s, idempotent("id2", put("a", "2")))[0]; r.Refused != RefusedTooManyResults {
		t.Errorf("at the limit, a new command returned %+v, want RefusedTooManyResults", r)
	}
	if s.Hash() != hash {
		t.Error("at the limit, a new command changed the state, want no effect")
	}
	if r := apply(t, s, idempotent("id", put("a", "1")))[0]; !r.Replayed {
		t.Errorf("at the limit, a retry returned %+v, want a replayed result", r)
	}
}

// One clock advance must start and drop a limited number of results, the oldest first.
func TestAdvanceResultLimit(t *testing.T) {
	s := NewState()
	s.idempotency.maxAdvanceResults = 2
	for i := range 5 {
		apply(t, s, idempotent(fmt.Sprint("id", i), put("a", "1")))
	}
	seen := s.Applied()
	for _, want := range []bool{true, true, false} {
		apply(t, s, advanceClock(1000, 0, seen))
		pending(t, s, want, 601_000)
	}
	for i, next := range []int64{601_000, 601_000, 0} {
		apply(t, s, advanceClock(601_000, 0, seen))
		if want := max(0, 3-2*i); s.StoredResults() != want {
			t.Errorf("%d results, want %d", s.StoredResults(), want)
		}
		pending(t, s, false, next)
	}
	if r := apply(t, s, idempotent("id4", put("a", "1")))[0]; r.Refused != RefusedExpired {
		t.Errorf("the last result: %+v", r)
	}
}

func TestTombstonesAreBounded(t *testing.T) {
	s := NewState()
	s.idempotency.maxTombstones = 2
	for i := range 3 {
		apply(t, s, idempotent(fmt.Sprint("id", i), put("a", "1")))
		apply(t, s, advanceClock(int64(i)*1e6, 0, s.Applied()))
	}
	apply(t, s, advanceClock(1e9, 0, s.Applied()))
	for i, want := range []Refusal{NotRefused, RefusedExpired, RefusedExpired} {
		if r := apply(t, s.Clone(), idempotent(fmt.Sprint("id", i), put("a", "1")))[0]; r.Refused != want {
			t.Errorf("id%d: %+v", i, r)
		}
	}
}

func TestTombstoneIsStable(t *testing.T) {
	// The first 8 bytes of SHA-256("abc"), from the test vectors of the standard.
	if got, want := tombstoneHash("abc"), uint64(0xba7816bf8f01cfea); got != want {
		t.Errorf("the tombstone hash of abc is %#x, want %#x", got, want)
	}
}
