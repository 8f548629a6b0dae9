package kv

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"pontoon/internal/data/history"
	"pontoon/internal/testing/effort"
)

// inFormat12 reads a snapshot in format 12. While the history is empty, the formats have the same bytes.
func inFormat12(t testing.TB, file []byte) *State {
	t.Helper()
	_, s, err := ReadFormat12Snapshot(bytes.NewReader(file))
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// The checksums are those of commit 0bb94313. Never change them.
func TestPinnedChecksumsOfFormat12(t *testing.T) {
	w := newPinnedWorkload(t, inFormat12(t, snapshot(t, nil, NewClusterState())))
	w.wantChecksums(0x57509fcee295e3f8, 0xd37cf941f1c2a894, 0x6965df4d0b306bb8, 0x652b73080de657c2, 0x96337ac643eea216)
}

// The conversion keeps all data, and gives the same result whether or not the state was read from a snapshot.
func TestLeaveFormat12(t *testing.T) {
	effort.Sequential(t)
	w := newPinnedWorkload(t, inFormat12(t, snapshot(t, nil, NewClusterState())))
	w.write(256<<20, 16<<20)
	s := w.state
	check(t, s)
	earlier := s.Clone()
	restarted := inFormat12(t, snapshot(t, nil, s))

	if !s.LeaveFormat12() || !restarted.LeaveFormat12() || s.LeaveFormat12() {
		t.Fatal("LeaveFormat12 did not report exactly the first conversion of each state")
	}
	withoutHash := func(s *State) string { return strings.Replace(dumpAll(s), fmt.Sprintf("%016x", s.Hash()), "", 1) }
	if withoutHash(s) != withoutHash(earlier) {
		t.Error("the conversion has changed the data or the history")
	}
	check(t, earlier)
	if !bytes.Equal(snapshot(t, nil, s), snapshot(t, nil, restarted)) {
		t.Error("the converted states differ")
	}

	// Members of different releases convert at the same log entry, so the result is part of the format.
	const want uint64 = 0x9cf7257a136cf6ab
	if got := s.Hash(); got != want {
		t.Errorf("the hash of the converted state is %#x, want %#x. %s", got, want, breaksUpgrades)
	}

	w.write(256<<20, 16<<20) // continues the converted block
	if _, read := restore(t, snapshot(t, nil, s)); dumpAll(read) != dumpAll(s) {
		t.Error("the converted state differs from its snapshot")
	}
}

func TestOrderStartsAfterFormat12(t *testing.T) {
	s := inFormat12(t, snapshot(t, nil, NewClusterState()))
	txn := Command{Op: OpTxn, Txn: &Txn{Then: []TxnOp{{Op: OpPut, Key: "b"}, {Op: OpPut, Key: "a"}}}}
	apply(t, s, txn)
	s.LeaveFormat12()
	apply(t, s, txn)

	var got []uint32
	s.History().Events(0, func(e history.Event) bool {
		got = append(got, e.Order)
		return true
	})
	if want := []uint32{0, 0, 1, 0}; !slices.Equal(got, want) {
		t.Errorf("the events have the orders %v, want %v", got, want)
	}
}

func TestTTLsInFormat12(t *testing.T) {
	const tooLong = leapYear + time.Millisecond
	nested := func(ttl time.Duration) Command {
		inner := &Txn{Else: []TxnOp{{Op: OpPut, Key: "k", TTL: ttl}}}
		return Command{Op: OpTxn, Txn: &Txn{Then: []TxnOp{{Op: OpTxn, Txn: inner}}}}
	}
	for name, x := range map[string]struct {
		command Command
		ttl     time.Duration
		fails   bool
	}{
		"a put for a year":         {command: Command{Op: OpPut, TTL: leapYear}, ttl: leapYear},
		"a longer put":             {command: Command{Op: OpPut, TTL: tooLong}, fails: true},
		"a longer lease":           {command: Command{Op: OpGrant, TTL: tooLong}, ttl: leapYear},
		"a transaction for a year": {command: nested(leapYear)},
		"a longer transaction":     {command: nested(tooLong), fails: true},
	} {
		got, err := x.command.ForFormat12()
		if (err != nil) != x.fails || (err == nil && got.TTL != x.ttl) {
			t.Errorf("%s: got %+v and error %v, want the TTL %v, or failure: %t", name, got, err, x.ttl, x.fails)
		}
	}
}

func FuzzReadFormat12Snapshot(f *testing.F) {
	s := inFormat12(f, snapshot(f, nil, NewClusterState()))
	apply(f, s, limitHistory(1<<20, 200))
	for range 10 {
		apply(f, s, Command{Op: OpPut, Key: "k", Value: []byte("value")})
	}
	f.Add(snapshot(f, nil, s))
	f.Fuzz(func(t *testing.T, file []byte) {
		_, s, err := ReadFormat12Snapshot(bytes.NewReader(file))
		if err == nil {
			s.LeaveFormat12()
			check(t, s)
		}
	})
}

// Each key has 1 KiB, and has been changed twice. The history keeps all of these changes.
func BenchmarkLeaveFormat12(b *testing.B) {
	for _, mebibytes := range []int{128, 1280} {
		b.Run(fmt.Sprint(mebibytes, "MiB"), func(b *testing.B) {
			s := inFormat12(b, snapshot(b, nil, NewClusterState()))
			limits := history.Limits{Total: 1 << 40, Block: 16 << 20, Recent: 2 << 20}
			apply(b, s, Command{Op: OpLimitHistory, Limits: &limits})
			keys := mebibytes << 10
			for i := range 3 * keys {
				put := Command{Op: OpPut, Key: fmt.Sprintf("key/%08d", i%keys), Value: fmt.Appendf(nil, "%1024d", i)}
				s.Apply(s.Applied()+1, &Batch{Commands: []Command{put}}, nil)
			}
			b.ReportAllocs()
			for b.Loop() {
				s.Clone().LeaveFormat12()
			}
		})
	}
}
