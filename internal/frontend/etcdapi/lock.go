package etcdapi

import (
	"context"
	"errors"
	"net"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3election"
	epb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"go.etcd.io/etcd/server/v3/etcdserver/api/v3lock"
	lpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// Locks and elections are built from leases and transactions. Each call has its own etcd client, which connects to this
// member within the process and acts on behalf of the call's sender. Lock and Campaign wait as a candidate (see
// candidate.go). The other calls run etcd's code.

const (
	maxSelfCalls  = 500       // limit on concurrent lock and election calls; lower on a member with little memory
	selfCallBytes = 300 << 10 // memory for a call that waits for a lock
	requestCopies = 8         // made by etcd's client, gRPC and the inner call
)

// viaClient serves a call with an etcd client that has exactly the rights of the caller. That client cannot fail over,
// so the call ends when this member becomes unavailable. The call also ends when its credentials are revoked.
func viaClient[T any](
	ctx context.Context, s *Server, r proto.Message, serve func(context.Context, *clientv3.Client) (T, error),
) (none T, err error) {
	sender, err := s.caller(ctx)
	if err != nil {
		return none, err
	}

	maxCalls := min(maxSelfCalls, int(2*s.limits.Memory.Calls.Limit/selfCallBytes))
	if !s.selfCalls.Acquire(sender.Principal(), maxCalls) {
		return none, rpctypes.ErrGRPCRequestTooManyRequests
	}
	defer s.selfCalls.Release(sender.Principal())
	copies := requestCopies * int64(proto.Size(r))
	if !s.limits.Memory.Streams.TryReserve(sender.Principal(), copies) {
		return none, rpctypes.ErrGRPCRequestTooManyRequests
	}
	defer s.limits.Memory.Streams.Release(sender.Principal(), copies)

	dial := func(context.Context, string) (net.Conn, error) {
		near, far := net.Pipe()
		c := s.newConn(far, far)
		c.caller = ctx
		s.incoming.add(c)
		return near, nil
	}
	// A client that gives up must still leave the lock's queue. That is impossible once its credentials are revoked.
	detached, stop := sender.UntilRevoked(context.WithoutCancel(ctx), nil)
	defer stop()
	c, err := clientv3.New(clientv3.Config{
		Endpoints:   []string{"passthrough:///self"},
		Context:     detached,
		Logger:      zap.NewNop(),
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)},
	})
	if err != nil {
		return none, err
	}
	defer c.Close()

	available, cancel := s.untilUnavailable(ctx)
	defer cancel()
	resp, err := serve(available, c)
	if err != nil && available.Err() != nil && ctx.Err() == nil {
		err = context.Cause(available)
	} else if e := (rpctypes.EtcdError{}); errors.As(err, &e) {
		err = status.Error(e.Code(), e.Error())
	} else if ctx.Err() == nil {
		err = status.Convert(err).Err() // clients compare the text, such as "election: not leader"
	}
	if revoked := sender.StillAllowed(); revoked != nil {
		err = revoked
	}
	return resp, err
}

// onBehalfOf is the context of a call that is made on behalf of another call's sender.
type onBehalfOf struct {
	context.Context
	caller context.Context
}

// Value returns values of the call itself, and otherwise those of the original call, such as its credentials.
func (c onBehalfOf) Value(key any) any {
	if v := c.Context.Value(key); v != nil {
		return v
	}
	return c.caller.Value(key)
}

// queue runs wait with a lease for the caller's place in a queue. If the caller has no lease, queue grants one, and
// revokes it if wait fails. Otherwise, a caller that gives up while its key is being created would stay in the queue
// until the lease expires.
func queue[T any](ctx context.Context, c *clientv3.Client, lease int64, wait func(lease int64) (T, error)) (none T, err error) {
	if lease != 0 {
		return wait(lease)
	}
	granted, err := c.Grant(ctx, queueTTL)
	if err != nil {
		return none, err
	}
	resp, err := wait(int64(granted.ID))
	if err == nil {
		err = ctx.Err() // the caller cannot receive the response
	}
	if err != nil {
		revoke, cancel := context.WithTimeout(c.Ctx(), queueTTL*time.Second)
		defer cancel()
		_, _ = c.Revoke(revoke, granted.ID) // if this fails, the lease expires
	}
	return resp, err
}

const queueTTL = 60 // seconds, as in etcd

// Lock returns when the caller holds the lock. It holds the lock as long as its lease exists. Lock fails as
// soon as the key of a waiting caller is deleted.
func (s *Server) Lock(ctx context.Context, r *lpb.LockRequest) (*lpb.LockResponse, error) {
	return viaClient(ctx, s, r, func(ctx context.Context, c *clientv3.Client) (*lpb.LockResponse, error) {
		return queue(ctx, c, r.Lease, func(lease int64) (*lpb.LockResponse, error) {
			me := s.newCandidate(c, r.Name, lease, errLockKeyGone)
			header, err := me.acquire(ctx, nil)
			if err != nil {
				return nil, err
			}
			return &lpb.LockResponse{Header: header, Key: []byte(me.key)}, nil
		})
	})
}

// Unlock releases a lock.
func (s *Server) Unlock(ctx context.Context, r *lpb.UnlockRequest) (*lpb.UnlockResponse, error) {
	return viaClient(ctx, s, r, func(ctx context.Context, c *clientv3.Client) (*lpb.UnlockResponse, error) {
		return v3lock.NewLockServer(c).Unlock(ctx, r)
	})
}

// Campaign returns when the caller is elected. It fails as soon as the key of a waiting caller is deleted.
func (s *Server) Campaign(ctx context.Context, r *epb.CampaignRequest) (*epb.CampaignResponse, error) {
	return viaClient(ctx, s, r, func(ctx context.Context, c *clientv3.Client) (*epb.CampaignResponse, error) {
		return queue(ctx, c, r.Lease, func(lease int64) (*epb.CampaignResponse, error) {
			me := s.newCandidate(c, r.Name, lease, errCampaignKeyGone)
			_, err := me.acquire(ctx, new(string(r.Value)))
			if err != nil {
				return nil, err
			}
			leader := &epb.LeaderKey{Name: r.Name, Key: []byte(me.key), Rev: me.created, Lease: lease}
			return &epb.CampaignResponse{Header: me.joined, Leader: leader}, nil
		})
	})
}

// Proclaim changes the value of the elected leader.
func (s *Server) Proclaim(ctx context.Context, r *epb.ProclaimRequest) (*epb.ProclaimResponse, error) {
	return viaClient(ctx, s, r, func(ctx context.Context, c *clientv3.Client) (*epb.ProclaimResponse, error) {
		return v3election.NewElectionServer(c).Proclaim(ctx, r)
	})
}

// Resign ends the caller's leadership, so that another candidate can be elected.
func (s *Server) Resign(ctx context.Context, r *epb.ResignRequest) (*epb.ResignResponse, error) {
	return viaClient(ctx, s, r, func(ctx context.Context, c *clientv3.Client) (*epb.ResignResponse, error) {
		return v3election.NewElectionServer(c).Resign(ctx, r)
	})
}
