package swap

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/internal/base/wait"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

const (
	// frozenAfter is how long a watch may take to return an acknowledged write.
	frozenAfter = 15 * time.Second
	// streamPause is the time between lease renewals, and before a watch is resumed.
	streamPause = 50 * time.Millisecond
)

// streams are watches and lease renewals. The applications have both, too, but not enough of them to reach each member
// during the brief phases of a swap.
type streams struct {
	t        *testing.T
	client   *clientv3.Client
	watches  []*watch
	renewals atomic.Int64
}

// watch follows all keys, so it must return every revision.
type watch struct {
	name          string
	requireLeader bool
	revision      atomic.Int64 // of the latest event
}

// startStreams starts streams that run until the test ends.
func startStreams(t *testing.T, client *clientv3.Client) *streams {
	s := &streams{t: t, client: client}
	lease, err := client.Grant(t.Context(), int64(leaseTTL.Seconds()))
	harness.Must(t, err)

	var running sync.WaitGroup
	t.Cleanup(running.Wait)
	running.Go(func() { s.report("the lease", s.renew(t.Context(), lease.ID)) })
	for i := range 18 {
		w := &watch{requireLeader: i >= 12}
		w.name = fmt.Sprintf("watch %d (requires a leader: %v)", i, w.requireLeader)
		w.revision.Store(lease.Revision)
		s.watches = append(s.watches, w)
		running.Go(func() { s.report(w.name, w.run(t.Context(), client)) })
	}
	return s
}

// report fails the test, unless it has ended.
func (s *streams) report(name string, err error) {
	if s.t.Context().Err() == nil {
		s.t.Errorf("%s %s has ended: %v", time.Now().UTC().Format(time.TimeOnly), name, err)
	}
}

// waitFor waits until each watch has returned the given revision and the lease has been renewed again.
func (s *streams) waitFor(revision int64) {
	s.t.Helper()
	renewals := s.renewals.Load()
	deadline := time.Now().Add(frozenAfter)
	for _, w := range s.watches {
		what := fmt.Sprintf("%s to return revision %d", w.name, revision)
		poll.Within(s.t, time.Until(deadline), what, func() bool { return w.revision.Load() >= revision })
	}
	poll.Until(s.t, "a lease renewal", func() bool { return s.renewals.Load() > renewals || s.t.Failed() })
}

// renew renews a lease until a member says that it has expired. Like etcd's client, it retries after other errors.
func (s *streams) renew(ctx context.Context, lease clientv3.LeaseID) error {
	for wait.Sleep(ctx, streamPause) == nil {
		attempt, cancel := context.WithTimeout(ctx, time.Second)
		_, err := s.client.KeepAliveOnce(attempt, lease)
		cancel()
		if errors.Is(err, rpctypes.ErrLeaseNotFound) {
			return err
		}
		if err == nil {
			s.renewals.Add(1)
		}
	}
	return ctx.Err()
}

// run returns the error that ended the watch. If the watch requires a leader, run resumes it after each ErrNoLeader.
func (w *watch) run(ctx context.Context, client *clientv3.Client) error {
	if !w.requireLeader {
		return w.follow(ctx, client)
	}
	for {
		err := w.follow(clientv3.WithRequireLeader(ctx), client)
		if !errors.Is(err, rpctypes.ErrNoLeader) || wait.Sleep(ctx, streamPause) != nil {
			return err
		}
	}
}

func (w *watch) follow(ctx context.Context, client *clientv3.Client) error {
	watcher := clientv3.NewWatcher(client) // has its own stream, so the watches use different members
	defer watcher.Close()
	for resp := range watcher.Watch(ctx, "", clientv3.WithPrefix(), clientv3.WithRev(w.revision.Load()+1)) {
		if err := resp.Err(); err != nil {
			return err
		}
		for i, e := range resp.Events {
			previous := w.revision.Swap(e.Kv.ModRevision)
			sameTransaction := i > 0 && e.Kv.ModRevision == previous
			if !sameTransaction && e.Kv.ModRevision != previous+1 {
				return fmt.Errorf("it returned revision %d after %d", e.Kv.ModRevision, previous)
			}
		}
	}
	return errors.New("its channel was closed without an error")
}
