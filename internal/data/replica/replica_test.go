package replica

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// Reads of older revisions copy all later changes, so their number is limited. Others wait for a slot until their
// deadline. A long read releases its slot before it calls the function.
func TestHistoricalReadsAreBounded(t *testing.T) {
	const slots = 2
	r := &Replica{State: kv.NewState(), PastReads: make(chan struct{}, slots)}
	apply := func(c kv.Command) int64 {
		r.Lock()
		defer r.Unlock()
		r.State.Apply(r.State.Applied()+1, &kv.Batch{Commands: []kv.Command{c}}, nil)
		return r.State.Revision()
	}
	put := func(key, value string) int64 {
		return apply(kv.Command{Op: kv.OpPut, Key: key, Value: []byte(value)})
	}
	ctx := t.Context()
	read := func(ctx context.Context, revision int64, kind ReadKind) (value string, held int, err error) {
		err = r.Read(ctx, revision, record.Span{}, kind, func(v *kv.View) error {
			held = len(r.PastReads)
			e, _ := v.Get("k")
			value = string(e.Value)
			return nil
		})
		return value, held, err
	}
	get := func(ctx context.Context, key string, revision int64) (string, error) {
		e, _, err := r.Get(ctx, key, revision)
		return string(e.Value), err
	}
	past, present := put("k", "old"), put("k", "new")
	for _, row := range []struct {
		revision int64
		kind     ReadKind
		value    string
		held     int
	}{
		{past, ShortRead, "old", 1},
		{past, LongRead, "old", 0},
		{present, ShortRead, "new", 0},
		{0, ShortRead, "new", 0},
		{0, LongRead, "new", 0},
	} {
		value, held, err := read(ctx, row.revision, row.kind)
		if err != nil {
			t.Errorf("%+v: could not read: %v", row, err)
		} else if value != row.value || held != row.held {
			t.Errorf("%+v: read %q while holding %d slots, want %q and %d", row, value, held, row.value, row.held)
		}
		if n := len(r.PastReads); n != 0 {
			t.Errorf("%+v: %d slots are held after the read, want 0", row, n)
		}
	}
	put("later", "")
	left, leave := context.WithCancel(ctx)
	leave()
	for range 20 { // because select chooses randomly between two ready channels
		if _, _, err := read(left, past, ShortRead); !errors.Is(err, errs.ReadTimeout) {
			t.Fatalf("a canceled read returned %v, want ReadTimeout", err)
		}
	}
	for range slots {
		r.PastReads <- struct{}{}
	}
	short, cancel := context.WithTimeout(ctx, 20*time.Millisecond)
	defer cancel()
	if _, _, err := read(short, past, LongRead); !errors.Is(err, errs.ReadTimeout) || short.Err() == nil {
		t.Errorf("without a free slot, a read returned %v (context: %v), want ReadTimeout at its deadline",
			err, short.Err())
	}
	for _, key := range []string{"k", "later"} {
		if _, err := get(short, key, past); !errors.Is(err, errs.ReadTimeout) {
			t.Errorf("without a free slot, getting the changed key %s returned %v, want ReadTimeout", key, err)
		}
	}
	if value, err := get(left, "k", present); value != "new" || err != nil {
		t.Errorf("without a free slot, an unchanged key is %q with error %v, want %q", value, err, "new")
	}
	if value, _, err := read(left, 0, ShortRead); value != "new" || err != nil {
		t.Errorf("without a free slot, the current value is %q with error %v, want %q", value, err, "new")
	}
	waiting := make(chan error)
	go func() { _, _, err := read(ctx, past, ShortRead); waiting <- err }()
	<-r.PastReads
	if err := <-waiting; err != nil {
		t.Errorf("after a slot was released, the waiting read returned %v, want nil", err)
	}
	if value, err := get(ctx, "k", past); value != "old" || err != nil || len(r.PastReads) != slots-1 {
		t.Errorf("with a free slot, the past value is %q with error %v and %d slots held, want %q and %d slots",
			value, err, len(r.PastReads), "old", slots-1)
	}
	if _, err := get(ctx, "later", past); !errors.Is(err, errs.KeyNotFound) {
		t.Errorf("getting a key before its creation returned %v, want KeyNotFound", err)
	}
	apply(kv.Command{Op: kv.OpGrant, Lease: 1, TTL: time.Hour, Wall: 1})
	leased := apply(kv.Command{Op: kv.OpPut, Key: "l", Lease: 1})
	put("l", "")
	if e, _, err := r.Get(ctx, "l", leased); err != nil || e.Lease != 1 || e.Expires == 0 {
		t.Errorf("the key that had a lease is %+v with error %v, want lease 1 and an expiry time", e, err)
	}
	var compacted *errs.CompactedError
	if _, err := get(ctx, "k", 1<<40); !errors.Is(err, errs.FutureRevision) || errors.As(err, &compacted) {
		t.Errorf("getting a future revision returned %v, want FutureRevision and no CompactedError", err)
	}
}

// The next pages of a list use the view of the first one, unless an installed snapshot has replaced the state.
func TestPagesShareTheirView(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		r := &Replica{State: kv.NewState(), PastReads: make(chan struct{}, 1)}
		put := func(value string) {
			c := kv.Command{Op: kv.OpPut, Key: "k", Value: []byte(value)}
			r.State.Apply(r.State.Applied()+1, &kv.Batch{Commands: []kv.Command{c}}, nil)
		}
		read := func(revision int64, want string, views int) {
			t.Helper()
			err := r.Read(t.Context(), revision, record.Span{}, ShortRead, func(v *kv.View) error {
				if e, _ := v.Get("k"); string(e.Value) != want || v.Revision() != revision {
					t.Errorf("revision %d: %q at %d, want %q", revision, e.Value, v.Revision(), want)
				}
				return nil
			})
			r.past.mu.Lock()
			defer r.past.mu.Unlock()
			if err != nil || len(r.past.mu.views) != views {
				t.Errorf("revision %d: %d views, want %d; %v", revision, len(r.past.mu.views), views, err)
			}
		}
		put("1")
		put("2")
		read(2, "2", 0) // the current one
		put("3")
		read(1, "1", 1)
		read(2, "2", 2)
		put("4")
		read(1, "1", 2)
		time.Sleep(keepFor / 2)
		read(2, "2", 2)
		time.Sleep(keepFor - 1)
		read(2, "2", 2)
		r.State.Apply(r.State.Applied()+1, &kv.Batch{Commands: []kv.Command{{Op: kv.OpDropHistory, Revision: 2}}}, nil)
		r.ReleaseCompacted()
		read(4, "4", 1) // only the view of revision 2 is left
		r.State = kv.NewState()
		put("a")
		put("b")
		read(1, "a", 1)
		for i := range 2 * maxPast {
			put("c")
			read(int64(i+2), []string{"b", "c"}[min(i, 1)], (i+1)%maxPast+1)
		}
		time.Sleep(keepFor)
		synctest.Wait()
		if len(r.past.mu.views) > 0 || r.past.mu.origin != nil {
			t.Error("the views were not freed")
		}
	})
}

// A renewal needs a log entry if pending clock advances may end the lease first.
func TestKeepAliveInMemory(t *testing.T) {
	r := &Replica{State: kv.NewState()}
	r.Term.Store(3)
	for i, c := range []kv.Command{
		{Op: kv.OpGrant, TTL: time.Minute}, {Op: kv.OpAdvanceClock, Advance: kv.ClockAdvance{Clock: 1, Seen: 1, Term: 3}},
		{Op: kv.OpKeepAlive, Lease: 1},
	} {
		r.State.Apply(uint64(i+1), &kv.Batch{Commands: []kv.Command{c}}, nil)
	}
	for _, row := range []struct {
		ahead time.Duration
		want  bool
	}{{time.Second, true}, {time.Minute, false}} {
		r.MaxClockAhead = row.ahead
		if _, got := r.KeepAliveInMemory(&kv.Command{Op: kv.OpKeepAlive, Lease: 1}); got != row.want {
			t.Errorf("%+v: got %v", row, got)
		}
	}
}
