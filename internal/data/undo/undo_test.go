package undo

import (
	"errors"
	"reflect"
	"strings"
	"testing"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
)

func viewAt(t *testing.T, s *kv.State, revision int64) *kv.View {
	t.Helper()
	v, err := s.Clone().View(revision)
	if err != nil {
		t.Fatal(err)
	}
	return v
}

func keysAt(t *testing.T, s *kv.State, revision int64, keys Selection) Source {
	t.Helper()
	return FromView(viewAt(t, s, revision), keys)
}

var allKeys = Select(nil, nil, []string{"*"})

// An undo keeps only the differences in memory.
func TestChanged(t *testing.T) {
	s := newState(t, "0 al deleted=x same=y written=z; 1 al -deleted created= written=", false)
	base := viewAt(t, s, 2)
	source, err := keysAt(t, s, 1, allKeys).WithAbsent(base, allKeys).Changed(viewAt(t, s, 1), base, neverStop)
	if got, want := versionsText(t, source), "created deleted=x written=z"; err != nil || got != want {
		t.Errorf("got %q, %v; want %q", got, err, want)
	}
}

// A source has each selected key once, even if several patterns match it.
func TestWithAbsent(t *testing.T) {
	s := newState(t, "0 al a/2=x a/3=y a/5=z b/1=; 1 al -a/3 a/1= a/4= a/6= b/2= c/1= c/2=", false)
	keys := Select([]string{"c/2", "a/2"}, []string{"a/"}, []string{"*5"})
	got := versionsText(t, keysAt(t, s, 1, keys).WithAbsent(viewAt(t, s, 2), keys).InOrder())
	if want := "a/1 a/2=x a/3=y a/4 a/5=z a/6 c/2"; got != want {
		t.Errorf("got %q, want %q", got, want)
	}
}

func TestInOrder(t *testing.T) {
	for _, second := range []string{"a", "b"} {
		source := Source(func(visit func(*Version) error) error {
			return errors.Join(visit(&Version{Key: "b"}), visit(&Version{Key: second}))
		})
		err := source.InOrder()(func(*Version) error { return nil })
		if !errors.Is(err, errs.BadRequest) {
			t.Errorf("key %s after key b returned %v, want BadRequest", second, err)
		}
	}
}

var errChanged = errors.New("a key has changed")

// newUndo returns an undo that is based on the current state. It appends the keys of each transaction to applied.
func newUndo(t *testing.T, s *kv.State, maxBytes, maxMemory int64, applied *[]string) *Undo {
	u := &Undo{Base: viewAt(t, s, 0), MaxBytes: maxBytes, MaxMemory: maxMemory, Stop: neverStop}
	u.Reserve = func(int) error { return nil }
	u.Apply = func(txn *kv.Txn) error {
		if !apply(t, s, kv.Command{Op: kv.OpTxn, Txn: txn}).Txn.Succeeded {
			return errChanged
		}
		keys := ""
		for _, op := range txn.Then {
			keys += op.Key
		}
		*applied = append(*applied, keys)
		return nil
	}
	return u
}

const fiveDeleted = "0 al a=1 b=2 c=3 d=4 e=5; 9 al -"

func TestTransactions(t *testing.T) {
	const size, unlimited = 3 + opBytes, 1 << 30 // of each key
	for _, row := range []struct {
		maxBytes, maxMemory int64
		want                string
	}{
		{5 * size, unlimited, "abcde"},
		{5*size - 1, unlimited, "abcd e"},
		{2 * size, unlimited, "ab cd e"},
		{unlimited, 3 * (size + opMemory), "abc de"},
		{1, 1, "a b c d e"},
	} {
		s := newState(t, fiveDeleted, false)
		var applied []string
		shown := newUndo(t, s, row.maxBytes, row.maxMemory, &applied)
		shown.Apply = nil
		u := newUndo(t, s, row.maxBytes, row.maxMemory, &applied)
		if err := errors.Join(shown.Run(keysAt(t, s, 1, allKeys)), u.Run(keysAt(t, s, 1, allKeys))); err != nil {
			t.Fatal(err)
		}

		if got := strings.Join(applied, " "); got != row.want || u.Plan.NotAtomic != (len(applied) > 1) {
			t.Errorf("%+v: applied %q; NotAtomic is %v", row, got, u.Plan.NotAtomic)
		}
		if !reflect.DeepEqual(shown.Plan, u.Plan) {
			t.Errorf("%+v:\nshown   %+v\napplied %+v", row, shown.Plan, u.Plan)
		}
		if got := versionsText(t, keysAt(t, s, 0, allKeys)); got != "a=1 b=2 c=3 d=4 e=5" {
			t.Errorf("%+v: the store has %s", row, got)
		}
	}
}

func TestUndoKeepsChangesAfterItsBase(t *testing.T) {
	s := newState(t, fiveDeleted, false)
	u := newUndo(t, s, 2*(3+opBytes), 1<<30, new([]string))
	apply(t, s, kv.Command{Op: kv.OpPut, Key: "d", Value: []byte("new")})
	err := u.Run(keysAt(t, s, 1, allKeys))
	if got := versionsText(t, keysAt(t, s, 0, allKeys)); err != errChanged || got != "a=1 b=2 d=new" {
		t.Errorf("%v; the store has %s", err, got)
	}
}

func TestUndoAppliesNothingFromBrokenSource(t *testing.T) {
	s := newState(t, fiveDeleted, false)
	broken := errors.New("broken")
	var applied []string
	err := newUndo(t, s, 1<<30, 1<<30, &applied).Run(func(visit func(*Version) error) error {
		return errors.Join(keysAt(t, s, 1, allKeys)(visit), broken)
	})
	if !errors.Is(err, broken) || len(applied) > 0 {
		t.Errorf("%v; applied %q", err, applied)
	}
}
