package kv

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// Two replicas of one log must have the same digest at every checkpoint, even if one of them was
// restored from a snapshot in between. If one of them has skipped a command, the digests must
// differ, unless the command made no difference to the state and the results.
func TestCheckpointsCompareReplicas(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := newMachine(t)
		peer := NewState()
		m.setBounds(peer)
		// Start with a command, because the trace cannot distinguish some results while it is 0.
		first, index := Batch{Commands: []Command{{Op: OpPut, Key: "first"}}}, m.next()
		m.state.Apply(index, &first, nil)
		m.model.apply(index, &first)
		peer.Apply(index, &first, nil)
		_, _ = m.state.Checkpoint(0)
		_, _ = peer.Checkpoint(0)
		for range rapid.IntRange(1, 12).Draw(t, "checkpoints") {
			_, differs := m.applyTo(t, peer, -1), false
			if rapid.IntRange(0, 3).Draw(t, "differ") == 0 {
				differs = m.applyTo(t, peer, rapid.IntRange(0, 2).Draw(t, "left out"))
			}
			if rapid.Bool().Draw(t, "restart the peer") {
				peer = restarted(t, m, peer)
			}
			index := m.next()
			m.model.applied = index
			a, whole := m.state.Checkpoint(index)
			b, too := peer.Checkpoint(index)
			if !whole {
				t.Fatal("Checkpoint reports that there was no previous checkpoint")
			}
			differs = differs || dumpAll(m.state) != dumpAll(peer)
			if too && (a != b) != differs {
				t.Fatalf("digests %016x and %016x, but the replicas differ: %v", a, b, differs)
			}
			if differs {
				return
			}
		}
	})
}

// applyTo applies a batch to the machine and to a peer, and reports whether the results differ. The
// peer skips the command with index without; -1 means none.
func (m *machine) applyTo(t *rapid.T, peer *State, without int) (differs bool) {
	b := Batch{Commands: make([]Command, 3)}
	for i := range b.Commands {
		b.Commands[i] = m.drawCommand(t)
	}
	index := m.next()
	here := m.state.Apply(index, &b, nil)
	m.model.apply(index, &b)
	if without >= 0 {
		b.Commands = append(b.Commands[:without:without], b.Commands[without+1:]...)
	}
	return fmt.Sprintf("%+v", resultsText(here)) != fmt.Sprintf("%+v", resultsText(peer.Apply(index, &b, nil)))
}

func restarted(t *rapid.T, m *machine, s *State) *State {
	var file bytes.Buffer
	if err := WriteSnapshot(&file, nil, s); err != nil {
		t.Fatal(err)
	}
	_, restored, err := ReadSnapshot(&file)
	if err != nil {
		t.Fatal(err)
	}
	m.setBounds(restored)
	return restored
}

// TestTraceCoversResults changes each number and flag of a result and expects another trace.
func TestTraceCoversResults(t *testing.T) {
	entry := record.Entry{CreateRevision: 1, ModRevision: 2, Version: 3, Lease: 4, Expires: 5}
	r := Result{
		Revision: 1, Entry: entry, Window: time.Second, Deleted: 2,
		Lease: &Lease{ID: 1, TTL: time.Second, Deadline: 3, Expires: 4, Keys: 5},
		Txn: &TxnResult{Put: 1, Deleted: 2, Skipped: 3, Ops: []OpResult{
			{Op: OpPut, Entry: entry},
			{Op: OpGet, Items: []record.Entry{entry, {Key: "k", Value: []byte("v"), ModRevision: 1, Lease: 1}}, Count: 2},
		}},
	}
	digest := func() uint64 {
		var s State
		s.traceResult(&r)
		return s.trace
	}
	was := digest()
	parts := 0
	var visit func(path string, v reflect.Value)
	visit = func(path string, v reflect.Value) {
		old := reflect.New(v.Type()).Elem()
		old.Set(v)
		switch v.Kind() {
		case reflect.Pointer:
			if path != ".Txn.History" { // the hash of the state covers it
				visit(path, v.Elem())
			}
			return
		case reflect.Struct:
			for i := range v.NumField() {
				visit(path+"."+v.Type().Field(i).Name, v.Field(i))
			}
			return
		case reflect.Slice:
			if v.Type().Elem().Kind() != reflect.Uint8 {
				for i := range v.Len() {
					visit(fmt.Sprintf("%s[%d]", path, i), v.Index(i))
				}
				return
			}
			v.SetBytes([]byte("other"))
		case reflect.Bool:
			v.SetBool(!v.Bool())
		case reflect.String:
			v.SetString("other")
		case reflect.Uint8:
			v.SetUint(v.Uint() + 1)
		default: // a duration is whole milliseconds
			v.SetInt(v.Int() + int64(time.Millisecond))
		}
		parts++
		// The values of entries that were put or deleted are covered by the hash of the state.
		// AlreadyCompacted, ComparesTooMuch and Changed are not stored, and results do not have Lease.By.
		known := slices.Contains([]string{
			".AlreadyCompacted", ".ComparesTooMuch", ".Changed", ".Lease.By",
			".Entry.Value", ".Txn.Ops[0].Entry.Value", ".Txn.Ops[1].Entry.Value",
		}, path)
		if (digest() == was) != known {
			t.Errorf("%s was changed; expected the same digest: %v", path, known)
		}
		v.Set(old)
	}
	visit("", reflect.ValueOf(&r).Elem())
	if parts < 40 || digest() != was {
		t.Fatalf("%d parts", parts)
	}
}

// WriteSnapshot must detect every flipped bit in an entry or in the history, even if its output is
// discarded, and must report no error without one.
func TestWriteSnapshotDetectsFlippedBits(t *testing.T) {
	t.Run("full", func(t *testing.T) { detectFlippedBits(t, fullState(t)) })
	t.Run("archive", func(t *testing.T) { detectFlippedBits(t, archivedState(t)) })
}

func detectFlippedBits(t *testing.T, s *State) {
	var memory [][]byte
	s.items.Scan(func(r record.Record) bool { memory = append(memory, r.Bytes()); return true })
	h := s.History()
	h.Events(0, func(e history.Event) bool {
		if e.Revision > h.Released() || e.Prev.Version == 1 { // the archive returns copies of later versions
			memory = append(memory, e.Prev.Value)
		}
		return true
	})
	write := func() (err error) {
		defer func() {
			if p := recover(); p != nil { // the record cannot be decoded any more
				err = fmt.Errorf("%w: %v", ErrBroken, p)
			}
		}()
		return WriteSnapshot(io.Discard, nil, s)
	}
	for _, b := range memory {
		for i := range b {
			b[i] ^= 1 << (i % 8)
			err := write()
			b[i] ^= 1 << (i % 8)
			if !errors.Is(err, ErrBroken) {
				t.Fatalf("flipped bit in byte %d of %q: %v", i, b, err)
			}
		}
	}
	if err := write(); err != nil {
		t.Fatal(err)
	}
}

// If the entry with a flipped bit is changed or deleted, the hash must remain wrong, so that the
// damage can still be detected.
func TestFlippedBitStaysDetectable(t *testing.T) {
	for name, touch := range map[string]Command{"put": put("a", "new"), "delete": del("a")} {
		t.Run(name, func(t *testing.T) {
			good, bad := NewState(), NewState()
			for _, s := range []*State{good, bad} {
				apply(t, s, put("a", "value"), put("b", "value"))
			}
			e, _ := bad.Get("a")
			e.Value[0] ^= 1
			if good.Hash() != bad.Hash() {
				t.Fatal("the hash is recomputed")
			}
			for _, s := range []*State{good, bad} {
				s.Apply(s.Applied()+1, &Batch{Commands: []Command{touch}}, nil) // without the checks of apply
			}
			if good.Hash() == bad.Hash() {
				t.Fatal("the hash is the same as without the flipped bit")
			}
			if err := WriteSnapshot(io.Discard, nil, bad); !errors.Is(err, ErrBroken) {
				t.Fatalf("snapshot: %v", err)
			}
		})
	}
}

func TestChecksumRoundTrip(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		want := Checksum{
			Member: rapid.Uint64Min(1).Draw(t, "member"), Checkpoint: rapid.Bool().Draw(t, "checkpoint"),
			Index: rapid.Uint64().Draw(t, "index"), Sum: rapid.Uint64().Draw(t, "digest"),
		}
		var b Batch
		if err := DecodeBatch(AppendChecksum(nil, want), &b); err != nil {
			t.Fatal(err)
		}
		if got, ok := b.Checksum(); !ok || got != want {
			t.Fatalf("got %+v, %v, want %+v", got, ok, want)
		}
	})
}
