package etcdapi

import (
	"context"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/watch"
	"pontoon/internal/frontend/access"
)

// These errors have etcd's texts, which clients compare, and a code that clients do not retry.
var (
	errLockKeyGone     = status.Error(codes.FailedPrecondition, concurrency.ErrSessionExpired.Error())
	errCampaignKeyGone = status.Error(codes.FailedPrecondition, concurrency.ErrElectionNotLeader.Error())
)

// candidate is a caller of Lock or Campaign. Each candidate for "name" has a key "name/LEASE", where LEASE is the
// hexadecimal ID of its lease.
//
// A candidate wins only if a single linearizable read shows that its key is the oldest one with that prefix. It is not
// enough that all older keys are gone: its own key may be gone too, and then the next candidate wins as well. The
// create revision is part of the key's identity, because a key that was created again belongs to another call.
//
// Events only tell a candidate when to read again, so neither a compaction nor a restore can make it win.
//
// A candidate never reads the values of other candidates, because no memory is reserved for copies of them.
type candidate struct {
	s       *Server
	client  *clientv3.Client
	prefix  string
	key     string
	lease   clientv3.LeaseID
	errGone error // The call fails with this error if the key is deleted.

	created int64              // The create revision of the key. It is zero until join has created or found the key.
	joined  *pb.ResponseHeader // The header of the transaction that created or found the key.

	// queued is set once this call has created the key or has found another one ahead of it. Until then, the key may
	// belong to an earlier call that holds the lock, so leave must not delete it.
	queued bool
}

func (s *Server) newCandidate(client *clientv3.Client, name []byte, lease int64, errGone error) *candidate {
	return &candidate{
		s:       s,
		client:  client,
		prefix:  string(name) + "/",
		key:     fmt.Sprintf("%s/%x", name, lease),
		lease:   clientv3.LeaseID(lease),
		errGone: errGone,
	}
}

// acquire joins the queue and waits until the candidate wins. It returns the header of the read that showed the win.
// The key is set to value, unless value is nil. After an error, the candidate leaves the queue.
func (c *candidate) acquire(ctx context.Context, value *string) (*pb.ResponseHeader, error) {
	alone, err := c.join(ctx, value)
	if err != nil {
		c.leave()
		return nil, err
	}
	if alone {
		return c.joined, nil
	}
	header, err := c.wait(ctx)
	if err != nil {
		c.leave()
		return nil, err
	}
	return header, nil
}

// join creates the key, or adopts the one that the lease already has. It reports whether there are no other candidates.
func (c *candidate) join(ctx context.Context, value *string) (alone bool, err error) {
	initial := ""
	if value != nil {
		initial = *value
	}
	count := clientv3.OpGet(c.prefix, clientv3.WithPrefix(), clientv3.WithCountOnly())
	resp, err := c.client.Txn(ctx).
		If(createdAt(c.key, 0)).
		Then(count, clientv3.OpPut(c.key, initial, clientv3.WithLease(c.lease))).
		Else(clientv3.OpGet(c.key)).
		Commit()
	if err != nil {
		return false, err
	}
	c.joined = resp.Header
	found := resp.Responses[0].GetResponseRange()
	if resp.Succeeded {
		c.created = resp.Header.Revision
		c.queued = true
		return found.Count == 0, nil
	}
	c.created = found.Kvs[0].CreateRevision
	if value == nil || *value == string(found.Kvs[0].Value) {
		return false, nil
	}
	// If the key is gone by now, wait notices it.
	update := clientv3.OpPut(c.key, *value, clientv3.WithLease(c.lease))
	_, err = c.client.Txn(ctx).If(createdAt(c.key, c.created)).Then(update).Commit()
	return false, err
}

// wait returns when the key is the oldest one, or fails when it is gone.
//
// The ranges are not part of a transaction, which cannot sort more than kv.MaxTxnItems keys.
func (c *candidate) wait(ctx context.Context) (*pb.ResponseHeader, error) {
	findOldest := append(clientv3.WithFirstCreate(), clientv3.WithKeysOnly())
	findPrevious := append(clientv3.WithLastCreate(), clientv3.WithKeysOnly(), clientv3.WithMaxCreateRev(c.created-1))
	for {
		oldest, err := c.client.Get(ctx, c.prefix, findOldest...)
		if err != nil {
			return nil, err
		}
		if len(oldest.Kvs) == 0 {
			return nil, c.errGone
		}
		ahead := oldest.Kvs[0]
		if string(ahead.Key) == c.key && ahead.CreateRevision == c.created {
			return oldest.Header, nil
		}
		c.queued = true

		// Each candidate waits for the previous one, so that a release does not wake them all. There is none if one
		// transaction has created both this key and the oldest one. Then the lower key wins, as in Leader.
		previous, err := c.client.Get(ctx, c.prefix, findPrevious...)
		if err != nil {
			return nil, err
		}
		if len(previous.Kvs) > 0 {
			ahead = previous.Kvs[0]
		}
		err = c.waitForChange(ctx, ahead)
		if err != nil {
			return nil, err
		}
	}
}

// waitForChange returns when the candidate's key or the key ahead of it may have been deleted. It fails if the
// candidate's key is already gone.
//
// It subscribes before it checks the two keys, so it cannot miss a deletion, and needs no history. Puts wake it too,
// because a transaction that deletes a key and creates it again causes only a put. It does not watch through etcd's
// client, which would copy the values of these puts.
func (c *candidate) waitForChange(ctx context.Context, ahead *mvccpb.KeyValue) error {
	sender, err := c.s.reader(ctx, kv.Prefix(c.prefix))
	if err != nil {
		return c.s.fail(ctx, err)
	}
	if !c.s.access.Watches.Acquire(sender.Principal(), access.MaxWatches) {
		return c.s.fail(ctx, errs.TooManyWatches)
	}
	defer c.s.access.Watches.Release(sender.Principal())
	keys := []kv.Span{kv.SingleKey(c.key), kv.SingleKey(string(ahead.Key))}
	watcher, _, _, err := c.s.node.Subscribe(watch.Filter{Spans: keys}, false)
	if err != nil {
		return c.s.fail(ctx, err)
	}
	defer watcher.Close()

	checkAhead := clientv3.OpTxn([]clientv3.Cmp{createdAt(string(ahead.Key), ahead.CreateRevision)}, nil, nil)
	resp, err := c.client.Txn(ctx).If(createdAt(c.key, c.created)).Then(checkAhead).Commit()
	if err != nil {
		return err
	}
	if !resp.Succeeded {
		return c.errGone
	}
	if !resp.Responses[0].GetResponseTxn().Succeeded {
		return nil
	}

	allowed, stop := sender.UntilRevoked(ctx, nil)
	defer stop()
	select {
	case <-watcher.Wake():
		return nil
	case <-allowed.Done():
		return c.s.fail(ctx, context.Cause(allowed))
	}
}

// leave deletes the key, unless it has been created again. It works even if the caller has given up.
func (c *candidate) leave() {
	if !c.queued {
		return
	}
	ctx, cancel := context.WithTimeout(c.client.Ctx(), queueTTL*time.Second)
	defer cancel()
	remove := c.client.Txn(ctx).If(createdAt(c.key, c.created)).Then(clientv3.OpDelete(c.key))
	_, _ = remove.Commit() // If this fails, the key remains until its lease expires or is revoked.
}

// createdAt returns the condition that a key has a create revision. Zero means that the key does not exist.
func createdAt(key string, revision int64) clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(key), "=", revision)
}
