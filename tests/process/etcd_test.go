package process

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// etcd's client and the HTTP API share keys, revisions, leases and tokens, with TLS. The client discovers the other
// members, and its watch continues when the member that it is connected to stops.
func TestProcessEtcd(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 3)
	root := s.RootToken(s.NewSecret())
	s.Start(1, 2, 3)
	var urls []string
	web := map[int]*harness.Process{}
	for _, m := range s.Members[:3] {
		urls, web[m.ID] = append(urls, "https://"+harness.Address(m.EtcdURL)), s.Procs[m.ID].As(root)
	}
	c, err := clientv3.New(clientv3.Config{
		Endpoints:   urls[:1],
		Username:    "root",
		Password:    root,
		DialTimeout: 20 * time.Second,
		TLS:         s.HTTP.Transport.(*http.Transport).TLSClientConfig,
		Logger:      zap.NewNop(),
	})
	harness.Must(t, err)
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 60*time.Second)
	defer cancel()

	lease, err := c.Grant(ctx, 300)
	harness.Must(t, err)
	put, err := c.Put(ctx, "app/a", "by etcd", clientv3.WithLease(lease.ID))
	harness.Must(t, err)
	a := web[2].Want(http.StatusOK, http.MethodGet, "/app/a", "")
	if a.Body != "by etcd" || a.Header.Get("Kv-Revision") != fmt.Sprint(put.Header.Revision) {
		t.Errorf("%q at revision %s, want \"by etcd\" at %d", a.Body, a.Header.Get("Kv-Revision"), put.Header.Revision)
	}
	web[3].Want(http.StatusOK, http.MethodGet, fmt.Sprintf("/v1/leases/%d", lease.ID), "")
	web[3].Put("app/b", "by http")
	r, err := c.Get(ctx, "app/", clientv3.WithPrefix())
	if err != nil || len(r.Kvs) != 2 || string(r.Kvs[1].Value) != "by http" {
		t.Errorf("get with etcd's client: %v, %v", r, err)
	}

	slices.Sort(urls)
	poll.Until(t, "the client to discover all members", func() bool { // each member publishes its URL after the start
		harness.Must(t, c.Sync(ctx))
		return slices.Equal(slices.Sorted(slices.Values(c.Endpoints())), urls)
	})
	changes := c.Watch(ctx, "app/", clientv3.WithPrefix(), clientv3.WithRev(put.Header.Revision))
	var got []string
	until := func(n int) {
		for len(got) < n {
			r := <-changes
			if r.Err() != nil || len(r.Events) == 0 {
				t.Fatalf("after %q: %v, %v", got, r.Events, r.Err())
			}
			for _, e := range r.Events {
				got = append(got, string(e.Kv.Value))
			}
		}
	}
	until(2)
	wantOneCompaction(t, ctx, c)
	s.Procs[1].Stop()
	web[2].Put("app/c", "later")
	until(3)
	if want := []string{"by etcd", "by http", "later"}; !slices.Equal(got, want) {
		t.Errorf("the watch received %q, want %q", got, want)
	}
}

// wantOneCompaction has several clients on all members compact to the same revision. As with etcd, one succeeds, and
// the others learn that the revision is already compacted.
func wantOneCompaction(t *testing.T, ctx context.Context, c *clientv3.Client) {
	t.Helper()
	r, err := c.Get(ctx, "app/a")
	harness.Must(t, err)
	results := make(chan error)
	const clients = 12
	for range clients { // the client's requests take turns on its endpoints
		go func() {
			_, err := c.Compact(ctx, r.Header.Revision)
			results <- err
		}()
	}
	succeeded := 0
	for range clients {
		if err := <-results; err == nil {
			succeeded++
		} else if !errors.Is(err, rpctypes.ErrCompacted) {
			t.Error(err)
		}
	}
	if succeeded != 1 {
		t.Errorf("%d clients have compacted revision %d", succeeded, r.Header.Revision)
	}
}

// A lock that is taken through etcd's API, and one of package client whose key ends with a slash, exclude each other.
func TestProcessEtcdLock(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 1)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	c := s.Client
	e, err := clientv3.New(clientv3.Config{Endpoints: []string{s.Members[0].EtcdURL}, Context: ctx, Logger: zap.NewNop()})
	harness.Must(t, err)
	defer e.Close()
	mutex := func() *concurrency.Mutex {
		session, err := concurrency.NewSession(e)
		harness.Must(t, err)
		return concurrency.NewMutex(session, "report")
	}

	first, second := mutex(), mutex()
	harness.Must(t, first.Lock(ctx))
	_, err = c.Lock(ctx, "report/", &client.LockOptions{Try: true})
	if !errors.Is(err, api.CodePreconditionFailed) {
		t.Error("a client of etcd's API holds the lock, but another gets", err)
	}
	locked := make(chan *client.Lock, 1)
	go func() {
		lock, err := c.Lock(ctx, "report/", nil)
		if err != nil {
			t.Error(err)
		}
		locked <- lock
	}()
	poll.Until(t, "the other client to wait for the lock", func() bool {
		_, err := c.Get(ctx, "report/", nil)
		return err == nil
	})
	if len(locked) > 0 {
		t.Error("two clients hold the lock")
	}
	harness.Must(t, first.Unlock(ctx))
	lock := <-locked
	if lock == nil {
		return
	}
	if err := second.TryLock(ctx); !errors.Is(err, concurrency.ErrLocked) {
		t.Error("a client of package client holds the lock, but one of etcd's API gets", err)
	}
	harness.Must(t, lock.Release())
	if err := second.Lock(ctx); err != nil || second.Header().Revision <= lock.Fence {
		t.Errorf("after token %d, a client of etcd's API gets the lock at revision %d, %v", lock.Fence, second.Header().Revision, err)
	}
}
