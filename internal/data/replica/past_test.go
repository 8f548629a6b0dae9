package replica

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"testing"

	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

func (r *Replica) applyOne(c kv.Command) {
	r.State.Apply(r.State.Applied()+1, &kv.Batch{Commands: []kv.Command{c}}, nil)
}

// valuesAt returns the values in a span at a revision, by key.
func (r *Replica) valuesAt(t *testing.T, revision int64, span record.Span) map[string]string {
	t.Helper()
	values := map[string]string{}
	err := r.Read(t.Context(), revision, span, ShortRead, func(v *kv.View) error {
		v.Ascend(span, func(e record.Entry) bool {
			values[e.Key] = string(e.Value)
			return true
		})
		return nil
	})
	if err != nil {
		t.Fatal(err)
	}
	return values
}

// A read of some keys returns what they were at the revision, whichever views earlier reads have left in the cache.
func TestSpansAtOldRevisions(t *testing.T) {
	seed := rand.Uint64()
	t.Log("seed", seed)
	random := rand.New(rand.NewPCG(seed, 0))
	key := func() string { return fmt.Sprint(random.IntN(400)) }
	r := &Replica{State: kv.NewState(), PastReads: make(chan struct{}, 1)}
	r.applyOne(kv.Command{Op: kv.OpLimitHistory, Limits: &history.Limits{Total: 1 << 30, Block: 10_000, Recent: 20_000}})

	current := map[string]string{}
	past := map[int64]map[string]string{}
	for i := range 3000 {
		k := key()
		if i%4 == 1 {
			r.applyOne(kv.Command{Op: kv.OpDelete, Key: k})
			delete(current, k)
		} else {
			current[k] = fmt.Sprint(i)
			r.applyOne(kv.Command{Op: kv.OpPut, Key: k, Value: []byte(current[k])})
		}
		if i%290 == 0 {
			past[r.State.Revision()] = maps.Clone(current)
		}
	}

	for revision, all := range past {
		for range 20 {
			for _, span := range []record.Span{record.SingleKey(key()), record.Prefix(key()[:1]), {Start: key(), End: key()}} {
				want := maps.Clone(all)
				maps.DeleteFunc(want, func(key, _ string) bool { return !span.Contains(key) })
				if got := r.valuesAt(t, revision, span); !maps.Equal(got, want) {
					t.Fatalf("%q at revision %d has %v, want %v", span, revision, got, want)
				}
			}
		}
	}
}

// Small reads do not displace the views of lists, and many lists at one revision end up sharing one view.
func TestWhichViewsAreKept(t *testing.T) {
	const folders, keys = 2 * maxPast, 2 * fewKeys
	r := &Replica{State: kv.NewState(), PastReads: make(chan struct{}, 1)}
	for i := range 2 * folders * keys {
		r.applyOne(kv.Command{Op: kv.OpPut, Key: fmt.Sprint(i%folders, "/", i/folders%keys)})
	}
	const revision = folders * keys
	wantView := func(span record.Span, want bool) {
		t.Helper()
		if view, _ := r.past.find(r.State, revision, span); (view != nil) != want {
			t.Errorf("a view of %q is cached: %v, want %v", span, view != nil, want)
		}
	}

	r.valuesAt(t, revision, record.Prefix("0/"))
	for i := range keys {
		r.valuesAt(t, revision, record.SingleKey(fmt.Sprint("1/", i)))
	}
	wantView(record.Span{Start: "0/5", End: "00"}, true) // a later page
	wantView(record.Span{}, false)

	for i := range folders {
		r.valuesAt(t, revision, record.Prefix(fmt.Sprint(i, "/")))
	}
	wantView(record.Span{}, true)
}

// A read of a key that has not existed since the revision needs no slot. A key that was deleted since is still found.
func TestMissingKeyAtOldRevision(t *testing.T) {
	r := &Replica{State: kv.NewState(), PastReads: make(chan struct{}, 1)}
	r.applyOne(kv.Command{Op: kv.OpPut, Key: "deleted", Value: []byte("old")})
	r.applyOne(kv.Command{Op: kv.OpDelete, Key: "deleted"})
	if got := r.valuesAt(t, 1, record.SingleKey("deleted"))["deleted"]; got != "old" {
		t.Errorf("the deleted key had the value %q, want %q", got, "old")
	}

	r.PastReads <- struct{}{}
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	if err := r.Read(ctx, 1, record.SingleKey("missing"), ShortRead, func(*kv.View) error { return nil }); err != nil {
		t.Errorf("without a free slot, the read of a missing key returned %v, want success", err)
	}
}
