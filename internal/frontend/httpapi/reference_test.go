package httpapi

import (
	"context"
	"testing"
	"time"

	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/data/replica"
	"pontoon/internal/data/watch"
	"pontoon/internal/frontend"
	"pontoon/internal/testing/storetest"
)

// referenceBackend is a member with a real store, but without raft. Its members and health come from a fakeBackend,
// which also records calls and injects errors.
type referenceBackend struct {
	*storetest.Store
	frontend.Cluster
	frontend.Health
	fake *fakeBackend
}

func newReference(t testing.TB) *referenceBackend {
	b := newFaultyReference(&fakeBackend{})
	t.Cleanup(b.Hub.Close)
	return b
}

func newFaultyReference(fake *fakeBackend) *referenceBackend {
	b := &referenceBackend{Store: storetest.New(kv.NewState()), Cluster: fake, Health: fake, fake: fake}
	b.Wall = time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC).UnixMilli()
	return b
}

// newReferenceAPI returns a handler with a new referenceBackend.
func newReferenceAPI(t testing.TB, l frontend.Limits) (*testAPI, *referenceBackend) {
	b := newReference(t)
	return newTestAPIOver(b, b.fake, l), b
}

func (b *referenceBackend) Raft() (cluster, term uint64) { return b.fake.Raft() }

func (b *referenceBackend) Backups() frontend.Backups { return b.fake.backups }

// do applies commands as one batch, without HTTP.
func (b *referenceBackend) do(commands ...kv.Command) []kv.Result { return b.Apply(commands...) }

func (b *referenceBackend) Propose(ctx context.Context, c *kv.Command) (kv.Result, error) {
	b.fake.note("%s", commandText(c))
	if b.fake.onPut != nil && c.Op == kv.OpPut {
		b.fake.onPut(ctx, c.Key, c.Value)
		if err := ctx.Err(); err != nil {
			return kv.Result{}, err
		}
	}
	if b.fake.err != nil {
		return kv.Result{}, b.fake.err
	}
	if b.fake.result != nil {
		return *b.fake.result, nil
	}
	return b.Store.Propose(ctx, c)
}

func (b *referenceBackend) Get(ctx context.Context, key string, o frontend.ReadOptions) (record.Entry, int64, error) {
	b.fake.note("get %q%v", key, readText(o))
	if b.fake.onGet != nil {
		if err := b.fake.onGet(ctx); err != nil {
			return record.Entry{}, 0, err
		}
	}
	if b.fake.err != nil {
		return record.Entry{}, 0, b.fake.err
	}
	return b.Store.Get(ctx, key, o)
}

func (b *referenceBackend) Sync(ctx context.Context, o frontend.ReadOptions) error {
	b.fake.note("sync%v", readText(o))
	if b.fake.err != nil {
		return b.fake.err
	}
	return b.Store.Sync(ctx, o)
}

func (b *referenceBackend) Read(
	ctx context.Context, o frontend.ReadOptions, kind replica.ReadKind, f func(*kv.View) error,
) error {
	b.fake.note("read%v whole=%v", readText(o), kind == replica.LongRead)
	if b.fake.err != nil {
		return b.fake.err
	}
	return b.Store.Read(ctx, o, kind, f)
}

func (b *referenceBackend) History(ctx context.Context, o frontend.ReadOptions) (history.History, error) {
	b.fake.note("history%v", readText(o))
	if b.fake.err != nil {
		return history.History{}, b.fake.err
	}
	return b.Store.History(ctx, o)
}

func (b *referenceBackend) Leases(
	ctx context.Context, from int64, limit int, o frontend.ReadOptions,
) ([]replica.LeaseInfo, bool, error) {
	b.fake.note("leases %d %d%v", from, limit, readText(o))
	if b.fake.err != nil {
		return nil, false, b.fake.err
	}
	return b.Store.Leases(ctx, from, limit, o)
}

func (b *referenceBackend) Subscribe(
	f watch.Filter, start watch.Start,
) (*watch.Watcher, history.History, *kv.View, error) {
	if b.fake.err != nil {
		return nil, history.History{}, nil, b.fake.err
	}
	return b.Store.Subscribe(f, start)
}

// fixLeaseIDs skips the lease IDs that depend on the time, so that the next one is 9000000000000001.
func (b *referenceBackend) fixLeaseIDs() { b.do(kv.Command{Op: kv.OpBumpRevision, Lease: 9e15}) }
