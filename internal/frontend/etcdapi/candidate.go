package etcdapi

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/record"
	"pontoon/internal/data/watch"
)

const (
	candidateBytes = 16 << 10              // memory for a candidate's watcher and goroutines, in addition to its call
	nameCopies     = 8                     // copies of the name in a candidate's keys and spans
	overloadPause  = 50 * time.Millisecond // between the attempts of an accepted waiter on an overloaded member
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
	core   *core
	kv     keyCalls
	leases leaseCalls

	name      []byte
	lease     int64  // If it is zero, run grants a lease.
	value     []byte // It is part of the request, whose memory stays reserved until the call ends.
	setsValue bool   // The value also replaces that of an existing key.
	errGone   error  // The call fails with this error if the key is deleted.

	key     []byte
	created int64              // The create revision of the key. It is zero until join has created or found the key.
	joined  *pb.ResponseHeader // The header of the transaction that created or found the key.

	// queued is set once this call has created the key or has found another one ahead of it. Until then, the key may
	// belong to an earlier call that holds the lock, so leave must not delete it.
	queued bool
	// keyMayRemain is set from the moment this call may have written the key until the key is known to be gone.
	keyMayRemain bool
}

// candidatesFor returns the span that contains the keys of all candidates for a lock or an election.
func candidatesFor(name []byte) record.Span { return record.Prefix(string(name) + "/") }

// run waits until the candidate wins, and returns the header of the read that confirmed the win. It fails if there are
// too many waiters, if this member becomes unavailable, or if the caller's credentials are revoked.
func (c *candidate) run(ctx context.Context) (*pb.ResponseHeader, error) {
	sender, err := c.core.caller(ctx)
	if err != nil {
		return nil, err
	}
	principal := sender.Principal()
	memory := int64(candidateBytes + nameCopies*len(c.name))
	if err := c.accept(ctx, principal); err != nil {
		return nil, err
	}
	if !c.core.memory.acquireWatch(principal, memory) {
		return nil, errs.LimitStreamMemory.Reached()
	}
	defer c.core.memory.releaseWatch(principal, memory)

	// If the caller gives up, the candidate must leave at once, before a retry can adopt its key.
	callOf(ctx).cancelable = true
	ctx, cancel := c.core.untilUnavailable(ctx)
	defer cancel()
	header, err := c.acquireWithLease(ctx)
	if err == nil {
		return header, nil
	}
	if ctx.Err() != nil {
		err = context.Cause(ctx)
	}
	if c.keyMayRemain && !errors.Is(err, c.errGone) {
		return nil, errs.OutcomeUnknown(err)
	}
	return nil, err
}

// accept is like callMemory.acceptWaitingStream, but also considers the memory that a large request holds.
func (c *candidate) accept(ctx context.Context, principal string) error {
	large := len(c.name)+len(c.value) > freeBody/2 // A smaller request needs no reservation, even in base64.
	if large && !c.core.limits.Memory.Requests.MayWait(principal) {
		return errs.LimitWaiters.Reached()
	}
	return c.core.memory.acceptWaitingStream(ctx, principal, candidateCall)
}

// acquireWithLease is like acquire, but grants a lease if the caller has none, and revokes that lease on error. Without
// the revocation, a caller that gave up while its key was being created would stay queued until the lease expired.
func (c *candidate) acquireWithLease(ctx context.Context) (header *pb.ResponseHeader, err error) {
	ownsLease := c.lease == 0
	c.lease, err = leaseOrDefault(ctx, c.leases, c.lease)
	if err != nil {
		return nil, err
	}
	header, err = c.acquire(ctx)
	if err == nil {
		err = ctx.Err()
	}
	if err != nil && ownsLease {
		revoke := &pb.LeaseRevokeRequest{ID: c.lease}
		_, _ = c.leases.LeaseRevoke(context.WithoutCancel(ctx), revoke) // If this fails, the lease expires.
	}
	return header, err
}

// acquire joins the queue and waits until the candidate wins. After an error, the candidate leaves the queue.
func (c *candidate) acquire(ctx context.Context) (*pb.ResponseHeader, error) {
	alone, err := c.join(ctx)
	if err != nil {
		return nil, err
	}
	if alone {
		return c.joined, nil
	}
	header, err := c.wait(ctx)
	if err != nil && c.queued {
		c.leave(ctx)
	}
	return header, err
}

// join creates the key, or adopts the one that the lease already has. It reports whether there are no other candidates.
func (c *candidate) join(ctx context.Context) (alone bool, err error) {
	defer c.core.memory.releaseResults(ctx)
	c.key = fmt.Appendf(nil, "%s/%x", c.name, c.lease)
	all := candidatesFor(c.name)
	count := rangeRequest(&pb.RangeRequest{Key: []byte(all.Start), RangeEnd: []byte(all.End), CountOnly: true})
	put := putRequest(c.key, c.value, c.lease)
	create := ifCreatedAt(c.key, 0, count, put)
	create.Failure = []*pb.RequestOp{rangeRequest(&pb.RangeRequest{Key: c.key})}
	resp, err := c.writeKey(ctx, create)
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
	existing := found.Kvs[0]
	c.created = existing.CreateRevision
	keepsValue := !c.setsValue || bytes.Equal(c.value, existing.Value)
	if keepsValue && existing.Lease == c.lease { // After a restore, the key has another lease, which no client renews.
		return false, nil
	}
	// If the key is gone by now, wait notices it.
	_, err = c.writeKey(ctx, ifCreatedAt(c.key, c.created, put))
	return false, err
}

// writeKey executes a transaction that writes the key if its condition holds.
func (c *candidate) writeKey(ctx context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	resp, err := c.kv.Txn(ctx, r)
	c.keyMayRemain = resp.GetSucceeded() || errors.Is(err, errs.CommitTimeout)
	return resp, err
}

// wait returns when the key is the oldest one, or fails when it is gone.
//
// The ranges are not part of a transaction, which would hold all keys in memory to sort them.
func (c *candidate) wait(ctx context.Context) (*pb.ResponseHeader, error) {
	for {
		oldest, err := c.firstKey(ctx, pb.RangeRequest_ASCEND, 0)
		if err != nil {
			return nil, err
		}
		if len(oldest.Kvs) == 0 {
			return nil, c.errGone
		}
		ahead := oldest.Kvs[0]
		if bytes.Equal(ahead.Key, c.key) && ahead.CreateRevision == c.created {
			return oldest.Header, nil
		}
		c.queued = true

		// Each candidate waits for the previous one, so that a release does not wake them all. There is none if one
		// transaction has created both this key and the oldest one. Then the lower key wins, as in Leader.
		previous, err := c.firstKey(ctx, pb.RangeRequest_DESCEND, c.created-1)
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

// firstKey sorts the keys of all candidates by create revision, and reads the first one without its value. It ignores
// keys that were created after maxCreated, unless that is zero.
func (c *candidate) firstKey(
	ctx context.Context, order pb.RangeRequest_SortOrder, maxCreated int64,
) (*pb.RangeResponse, error) {
	defer c.core.memory.releaseResults(ctx)
	r := firstByCreation(candidatesFor(c.name), order)
	r.KeysOnly = true
	r.MaxCreateRevision = maxCreated
	return c.kv.Range(ctx, r)
}

// waitForChange returns when the candidate's key or the key ahead of it may have been deleted. It fails if the
// candidate's key is already gone.
//
// It subscribes before it checks the two keys, so it cannot miss a deletion, and needs no history. Puts wake it too,
// because a transaction that deletes a key and creates it again causes only a put.
func (c *candidate) waitForChange(ctx context.Context, ahead *mvccpb.KeyValue) error {
	sender, err := c.core.reader(ctx, candidatesFor(c.name))
	if err != nil {
		return err
	}
	keys := []record.Span{record.SingleKey(string(c.key)), record.SingleKey(string(ahead.Key))}
	watcher, _, _, err := c.core.node.Subscribe(watch.Filter{Spans: keys}, watch.OnlyChanges)
	if err != nil {
		return err
	}
	defer watcher.Close()

	checkAhead := &pb.RequestOp_RequestTxn{RequestTxn: ifCreatedAt(ahead.Key, ahead.CreateRevision)}
	resp, err := c.kv.Txn(ctx, ifCreatedAt(c.key, c.created, &pb.RequestOp{Request: checkAhead}))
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
		return context.Cause(allowed)
	}
}

// leave deletes the key, unless it has been created again. It works even if the caller has given up.
//
// Candidates that give up at the same time can overload the member, and no client would retry the deletion, so leave
// retries until the request timeout. If it fails, the key remains until its lease expires or is revoked.
func (c *candidate) leave(ctx context.Context) {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), c.core.limits.DefaultTimeout)
	defer cancel()
	for ctx.Err() == nil {
		_, err := c.kv.Txn(ctx, ifCreatedAt(c.key, c.created, deleteRequest(c.key)))
		if err == nil {
			c.keyMayRemain = false
		}
		if !errors.Is(err, errs.Overloaded) {
			return
		}
		wait.Sleep(ctx, overloadPause)
	}
}
