package apps

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"pontoon/internal/base/wait"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

const (
	heartbeats = 3
	contenders = 3
)

// newSession returns a new lease, which the client renews in the background.
func newSession(ctx context.Context, client *clientv3.Client, ttl time.Duration) (*concurrency.Session, error) {
	lease, err := retry(ctx, func(ctx context.Context) (*clientv3.LeaseGrantResponse, error) {
		return client.Grant(ctx, int64(ttl.Seconds()))
	})
	if err != nil {
		return nil, fmt.Errorf("could not create a lease: %w", err)
	}
	return concurrency.NewSession(client, concurrency.WithLease(lease.ID))
}

// startHeartbeats starts services that each keep a lease alive, and regularly update a key that is attached to it.
func (a *Apps) startHeartbeats(ttl time.Duration) {
	for i := range heartbeats {
		session, err := newSession(a.t.Context(), a.Client, ttl)
		harness.Must(a.t, err)
		r := a.newRecord(fmt.Sprint("heartbeats/", i))
		r.lease = session.Lease()
		a.startWriter(fmt.Sprint("heartbeat ", i), pause, func(ctx context.Context) error {
			select {
			case <-session.Done():
				return errors.New("the client reports that the lease has expired")
			default:
				return r.write(ctx, []byte(time.Now().Format(time.RFC3339Nano)))
			}
		})
	}
}

// lock is a lock in the store that always has contenders waiting for it.
type lock struct {
	client  *clientv3.Client
	ttl     time.Duration
	holders atomic.Int64
}

func (a *Apps) startLock(ttl time.Duration) {
	l := &lock{client: a.Client, ttl: ttl}
	for i := range contenders {
		a.startWriter(fmt.Sprint("lock contender ", i), pause, l.takeTurn)
	}
}

// takeTurn acquires the lock, holds it for a moment, and releases it.
//
// Each attempt has its own lease, and therefore its own key. Once that lease is revoked, a request that has timed out
// can neither acquire the lock nor release it for a later attempt.
func (l *lock) takeTurn(ctx context.Context) error {
	for {
		session, err := newSession(ctx, l.client, l.ttl)
		if err != nil {
			return err
		}
		holdErr := l.hold(ctx, session)
		if err := l.release(ctx, session); err != nil {
			return errors.Join(holdErr, err)
		}
		// Waiting for the lock uses a watch, which a compaction can end.
		if !isTemporary(holdErr) && !errors.Is(holdErr, rpctypes.ErrCompacted) {
			return holdErr
		}
	}
}

func (l *lock) hold(ctx context.Context, session *concurrency.Session) error {
	waiting, cancel := context.WithTimeout(ctx, 2*poll.Timeout) // the holder may need poll.Timeout to release it
	defer cancel()
	if err := concurrency.NewMutex(session, Prefix+"lock").Lock(waiting); err != nil {
		if waiting.Err() != nil {
			return errors.New("timed out waiting for the lock")
		}
		return err
	}
	defer l.holders.Add(-1)
	if l.holders.Add(1) > 1 {
		return errors.New("the lock has two holders")
	}
	return wait.Sleep(ctx, pause/2)
}

func (l *lock) release(ctx context.Context, session *concurrency.Session) error {
	session.Orphan()
	_, err := retry(ctx, func(ctx context.Context) (*clientv3.LeaseRevokeResponse, error) {
		return l.client.Revoke(ctx, session.Lease())
	})
	if errors.Is(err, rpctypes.ErrLeaseNotFound) { // an earlier attempt has revoked it
		return nil
	}
	return err
}
