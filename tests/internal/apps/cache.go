package apps

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
)

const (
	firstKey = "\x00"
	pageKeys = 32
)

// cache is a copy of all keys. Like Kubernetes, it lists them, follows a watch, and starts over after a compaction.
type cache struct {
	revision  atomic.Int64 // up to which the keys are current
	compacted atomic.Int64 // watches that a compaction has ended
	mu        struct {
		sync.Mutex
		keys map[string]fingerprint
	}
}

func (a *Apps) startCaches() {
	for i := range a.caches {
		a.watchers.Go(func() {
			err := rpctypes.ErrCompacted
			for errors.Is(err, rpctypes.ErrCompacted) {
				err = a.caches[i].follow(a.t.Context(), a.Client)
			}
			a.report(fmt.Sprint("cache ", i), err)
		})
	}
	a.waitForCaches(a.revision())
}

func (a *Apps) waitForCaches(revision int64) {
	for i := range a.caches {
		what := fmt.Sprintf("cache %d to reach revision %d", i, revision)
		a.waitUntil(what, func() bool { return a.caches[i].revision.Load() >= revision })
	}
}

// CompactedWatches returns how often a cache had to start over because its watch needed compacted revisions. A watch
// that ends for any other reason fails the test.
func (a *Apps) CompactedWatches() (n int64) {
	for i := range a.caches {
		n += a.caches[i].compacted.Load()
	}
	return n
}

// list reads all keys in pages, at a single revision.
func list(ctx context.Context, kv clientv3.KV) (keys map[string]fingerprint, revision int64, err error) {
	keys = map[string]fingerprint{}
	from := firstKey
	for {
		page, err := get(ctx, kv, from, clientv3.WithFromKey(), clientv3.WithLimit(pageKeys), clientv3.WithRev(revision))
		if err != nil {
			return nil, 0, fmt.Errorf("could not list the keys: %w", err)
		}
		if revision == 0 {
			revision = page.Header.Revision
		}
		for _, entry := range page.Kvs {
			keys[string(entry.Key)] = fingerprintOf(entry)
			from = string(entry.Key) + "\x00"
		}
		if !page.More {
			return keys, revision, nil
		}
	}
}

// follow fills the cache, and keeps it up to date until there is an error.
func (c *cache) follow(ctx context.Context, client *clientv3.Client) error {
	keys, revision, err := list(ctx, client)
	if err != nil {
		return err
	}
	c.mu.Lock()
	c.mu.keys = keys
	c.mu.Unlock()
	c.revision.Store(revision)

	watcher := clientv3.NewWatcher(client) // has its own stream, so the caches can use different members
	defer watcher.Close()
	for resp := range watcher.Watch(ctx, firstKey, clientv3.WithFromKey(), clientv3.WithRev(revision+1)) {
		if resp.CompactRevision != 0 {
			c.compacted.Add(1)
		}
		if err := resp.Err(); err != nil {
			return fmt.Errorf("the watch has ended: %w", err)
		}
		if err := c.apply(resp.Events); err != nil {
			return err
		}
	}
	return errors.New("the watch has ended without an error")
}

// apply updates the cache. It checks that each event follows the previous one for its key, because a later write would
// hide a missing or repeated event from the final comparison.
func (c *cache) apply(events []*clientv3.Event) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for _, e := range events {
		key := string(e.Kv.Key)
		cached, exists := c.mu.keys[key]
		switch {
		case e.Kv.ModRevision < c.revision.Load():
			return fmt.Errorf("the watch returned revision %d after %d", e.Kv.ModRevision, c.revision.Load())
		case e.Type == clientv3.EventTypeDelete && exists:
			delete(c.mu.keys, key)
		case e.Type == clientv3.EventTypePut && e.Kv.Version == cached.version+1:
			c.mu.keys[key] = fingerprintOf(e.Kv)
		default:
			return fmt.Errorf("the watch skipped or repeated a change of %s: %v %+v follows %+v",
				key, e.Type, fingerprintOf(e.Kv), cached)
		}
		c.revision.Store(e.Kv.ModRevision)
	}
	return nil
}

// check returns an error unless the cache has exactly the stored keys.
func (c *cache) check(stored map[string]fingerprint) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	for key, want := range stored {
		if got := c.mu.keys[key]; got != want {
			return fmt.Errorf("a cache has %+v for %s, but the store has %+v", got, key, want)
		}
	}
	if len(c.mu.keys) != len(stored) {
		return fmt.Errorf("a cache has %d keys, but the store has %d", len(c.mu.keys), len(stored))
	}
	return nil
}
