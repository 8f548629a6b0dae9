package httpapi

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/watch"
	"pontoon/internal/frontend"
	"pontoon/internal/testing/rawhttp"
)

// referenceBackend is a node without raft. It has a real state with a lock, and applies each command before Propose
// returns. Members and health come from fakeBackend.
type referenceBackend struct {
	fakeBackend
	hub watch.Hub

	unconfirmed error        // returned by all linearizable reads, if not nil
	onSubscribe func() error // called first by Subscribe, if not nil

	mu struct {
		sync.Mutex
		state   *kv.State
		index   uint64
		wall    int64         // time of the ticks in Unix ms
		changed chan struct{} // closed and replaced at each change
	}
}

func newReference(t testing.TB) *referenceBackend {
	t.Helper()
	b := &referenceBackend{}
	b.mu.state = kv.NewState()
	b.mu.state.BeforeDrop(func(h kv.History, to int64) { b.hub.Keep(h, to) })
	b.mu.wall = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC).UnixMilli()
	b.mu.changed = make(chan struct{})
	t.Cleanup(b.hub.Close)
	return b
}

// newReferenceAPI returns a handler with a new referenceBackend.
func newReferenceAPI(t testing.TB, l frontend.Limits) (*testAPI, *referenceBackend) {
	t.Helper()
	b := newReference(t)
	return newTestAPIOver(b, &b.fakeBackend, l), b
}

// do applies commands as one batch, without HTTP.
func (b *referenceBackend) do(commands ...kv.Command) []kv.Result {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.index++
	before := b.mu.state.Revision()
	results := b.mu.state.Apply(b.mu.index, &kv.Batch{Commands: commands}, nil)
	b.publishLocked(before)
	return results
}

// publishLocked passes the changes after a revision to the watches.
func (b *referenceBackend) publishLocked(before int64) {
	b.hub.PublishHistory(b.mu.state.History(), before+1)
	close(b.mu.changed)
	b.mu.changed = make(chan struct{})
}

// tick advances the clock for leases. The first tick after a grant starts the lease, so a test that needs an expired
// lease ticks twice.
func (b *referenceBackend) tick(d time.Duration) {
	b.mu.Lock()
	clock, seen := b.mu.state.Clock()+d.Milliseconds(), b.mu.index
	b.mu.wall += d.Milliseconds()
	wall := b.mu.wall
	b.mu.Unlock()
	b.do(kv.Command{Op: kv.OpTick, Tick: kv.Tick{Clock: max(clock, 1), Wall: wall, Seen: seen}})
}

func (b *referenceBackend) revision() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.state.Revision()
}

func (b *referenceBackend) Propose(ctx context.Context, c *kv.Command) (kv.Result, error) {
	b.note("%s", commandText(c))
	if b.err != nil {
		return kv.Result{}, b.err
	}
	if err := ctx.Err(); err != nil {
		return kv.Result{}, errs.NotProposed
	}
	// Encode the commands as a node does, so that tests detect a command that could not be decoded.
	var batch kv.Batch
	encoded := kv.AppendBatch(nil, 0, 0, 0, kv.AppendCommand(nil, c))
	if err := kv.DecodeBatch(encoded, &batch); err != nil {
		return kv.Result{}, fmt.Errorf("cannot decode %s: %w", commandText(c), err)
	}
	return b.do(batch.Commands...)[0], nil
}

func (b *referenceBackend) Sync(ctx context.Context, o frontend.ReadOptions) error {
	if b.err != nil {
		return b.err
	}
	if b.unconfirmed != nil && !o.Stale {
		return b.unconfirmed
	}
	for {
		b.mu.Lock()
		revision, compacted, changed := b.mu.state.Revision(), b.mu.state.History().Compacted(), b.mu.changed
		b.mu.Unlock()
		switch {
		case o.Revision > revision && o.MinRevision <= revision:
			return errs.FutureRevision
		case o.Revision != 0 && o.Revision < compacted:
			return &errs.CompactedError{Compact: compacted}
		case o.MinRevision <= revision:
			return nil
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return errs.ReadTimeout
		}
	}
}

func (b *referenceBackend) Get(ctx context.Context, key string, o frontend.ReadOptions) (e kv.Entry, revision int64, err error) {
	b.note("get %q%v", key, readText(o))
	err = b.Read(ctx, o, false, func(v *kv.View) error {
		var ok bool
		e, ok = v.Get(key)
		revision = v.Revision()
		if !ok {
			return errs.KeyNotFound
		}
		return nil
	})
	return e, revision, err
}

func (b *referenceBackend) Read(ctx context.Context, o frontend.ReadOptions, whole bool, f func(*kv.View) error) error {
	if err := b.Sync(ctx, o); err != nil {
		return err
	}
	b.mu.Lock()
	state := b.mu.state
	if whole {
		state = state.Clone()
		b.mu.Unlock()
	} else {
		defer b.mu.Unlock()
	}
	v, err := state.View(o.Revision)
	switch {
	case errors.Is(err, kv.ErrCompacted):
		return &errs.CompactedError{Compact: state.History().Compacted()}
	case errors.Is(err, kv.ErrFuture):
		return errs.FutureRevision
	case err != nil:
		return err
	}
	return f(v)
}

func (b *referenceBackend) History(ctx context.Context, o frontend.ReadOptions) (kv.History, error) {
	if err := b.Sync(ctx, o); err != nil {
		return kv.History{}, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.mu.state.History(), nil
}

func (b *referenceBackend) Leases(ctx context.Context, from int64, limit int, o frontend.ReadOptions) (page []frontend.LeaseInfo,
	more bool, err error) {
	b.note("leases %d %d%v", from, limit, readText(o))
	if err := b.Sync(ctx, o); err != nil {
		return nil, false, err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.mu.state.AscendLeases(from, frontend.MaxLeaseKeys, func(l kv.Lease, keys []string) bool {
		if more = len(page) == limit; !more {
			page = append(page, frontend.LeaseInfo{Lease: l, Remaining: l.Remaining(b.mu.state.Clock()), Keys: keys})
		}
		return !more
	})
	return page, more, nil
}

func (b *referenceBackend) Subscribe(f watch.Filter, initial bool) (*watch.Watcher, kv.History, *kv.View, error) {
	if b.err != nil {
		return nil, kv.History{}, nil, b.err
	}
	if b.onSubscribe != nil {
		if err := b.onSubscribe(); err != nil {
			return nil, kv.History{}, nil, err
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	h := b.mu.state.History()
	w, err := b.hub.Add(f, h.Revision())
	if err != nil {
		return nil, kv.History{}, nil, err
	}
	if !initial {
		return w, h, nil, nil
	}
	v, err := b.mu.state.Clone().View(0)
	return w, h, v, err
}

// httpStep is one request of a story, with the expected response.
type httpStep struct {
	call    string // "METHOD target"
	headers string // "Name: value", one per line
	body    string
	status  int
	want    []string // "Name: value" of the response; "Name:" means that it is absent
	text    string   // the whole body, without its last line break; with a leading ~, a part of it; empty: any
	code    api.Code // of the error; requested with an Accept that allows JSON
}

// runStory sends the requests in order and checks all responses.
func runStory(t *testing.T, addr string, steps []httpStep) {
	t.Helper()
	for i, s := range steps {
		method, target, _ := strings.Cut(s.call, " ")
		headers := ""
		for line := range strings.Lines(s.headers) {
			headers += strings.TrimSpace(line) + "\r\n"
		}
		if s.code != "" && !strings.Contains(headers, "Accept:") {
			headers += "Accept: application/json\r\n"
		}
		a := rawhttp.Exchange(t, addr, method, target, headers, s.body)
		at := fmt.Sprintf("step %d, %s %s", i, short([]byte(s.call)), strings.TrimSpace(s.headers))
		if a.Status != s.status {
			t.Errorf("%s: status %d, want %d; body %.300s", at, a.Status, s.status, a.Body)
		}
		for _, line := range s.want {
			name, value, _ := strings.Cut(line, ":")
			if got := a.Header.Get(name); got != strings.TrimSpace(value) {
				t.Errorf("%s: header %s: %q, want %q", at, name, got, value)
			}
		}
		part, isPart := strings.CutPrefix(s.text, "~")
		if isPart && !strings.Contains(a.Body, part) || !isPart && s.text != "" && strings.TrimSuffix(a.Body, "\n") != s.text {
			t.Errorf("%s: body %.500q, want %q", at, a.Body, s.text)
		}
		if s.code == "" || method == "HEAD" {
			continue
		}
		if p := problemOf(t, a); p.Code != s.code || p.Outcome != api.OutcomeNotApplied {
			t.Errorf("%s: code %s, outcome %s, want %s, not_applied", at, p.Code, p.Outcome, s.code)
		}
	}
}
