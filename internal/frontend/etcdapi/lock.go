package etcdapi

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	epb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Locks and elections are built from leases and transactions. They call this server's handlers with the caller's
// context, so each step is authorized, limited and audited like a call from that client. Lock and Campaign wait as a
// candidate (see candidate.go).

// These errors use etcd's messages, which clients match on, and codes that clients do not retry.
var (
	errLockKeyGone      = status.Error(codes.FailedPrecondition, "mutex: session is expired")
	errCampaignKeyGone  = status.Error(codes.FailedPrecondition, "election: not leader")
	errNotElected       = status.Error(codes.Unknown, "election: not leader")
	errNobodyElected    = status.Error(codes.Unknown, "election: no leader")
	errMissingLeaderKey = status.Error(codes.Unknown, `"leader" field must be provided`)
)

// defaultLockTTL is the TTL in seconds of the lease granted to a caller that does not specify one, as in etcd.
const defaultLockTTL = 60

// Lock returns when the caller has acquired the lock, which is held as long as the lease exists. Lock fails as
// soon as the key of a waiting caller is deleted.
func (s *Server) Lock(ctx context.Context, r *lpb.LockRequest) (*lpb.LockResponse, error) {
	c := &candidate{s: s, name: r.Name, lease: r.Lease, errGone: errLockKeyGone}
	header, err := c.run(ctx)
	if err != nil {
		return nil, err
	}
	return &lpb.LockResponse{Header: header, Key: c.key}, nil
}

// Unlock releases a lock.
func (s *Server) Unlock(ctx context.Context, r *lpb.UnlockRequest) (*lpb.UnlockResponse, error) {
	resp, err := s.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: r.Key})
	if err != nil {
		return nil, err
	}
	return &lpb.UnlockResponse{Header: resp.Header}, nil
}

// Campaign returns when the caller is elected. It fails as soon as the key of a waiting caller is deleted.
func (s *Server) Campaign(ctx context.Context, r *epb.CampaignRequest) (*epb.CampaignResponse, error) {
	c := &candidate{s: s, name: r.Name, lease: r.Lease, value: r.Value, setsValue: true, errGone: errCampaignKeyGone}
	if _, err := c.run(ctx); err != nil {
		return nil, err
	}
	leader := &epb.LeaderKey{Name: r.Name, Key: c.key, Rev: c.created, Lease: c.lease}
	return &epb.CampaignResponse{Header: c.joined, Leader: leader}, nil
}

// Proclaim changes the value of the elected leader.
func (s *Server) Proclaim(ctx context.Context, r *epb.ProclaimRequest) (*epb.ProclaimResponse, error) {
	if r.Leader == nil {
		return nil, errMissingLeaderKey
	}
	lease, err := s.leaseOrDefault(ctx, r.Leader.Lease)
	if err != nil {
		return nil, err
	}
	resp, err := s.Txn(ctx, ifCreatedAt(r.Leader.Key, r.Leader.Rev, putRequest(r.Leader.Key, r.Value, lease)))
	if err != nil {
		return nil, err
	}
	if !resp.Succeeded {
		return nil, errNotElected
	}
	return &epb.ProclaimResponse{Header: resp.Header}, nil
}

// Resign ends the caller's leadership, so that another candidate can be elected. It also succeeds if the leadership has
// already ended.
func (s *Server) Resign(ctx context.Context, r *epb.ResignRequest) (*epb.ResignResponse, error) {
	if r.Leader == nil {
		return nil, errMissingLeaderKey
	}
	resp, err := s.Txn(ctx, ifCreatedAt(r.Leader.Key, r.Leader.Rev, deleteRequest(r.Leader.Key)))
	if err != nil {
		return nil, err
	}
	return &epb.ResignResponse{Header: resp.Header}, nil
}

// leaseOrDefault returns lease or, if it is zero, the ID of a new lease with defaultLockTTL.
func (s *Server) leaseOrDefault(ctx context.Context, lease int64) (int64, error) {
	if lease != 0 {
		return lease, nil
	}
	granted, err := s.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: defaultLockTTL})
	return granted.GetID(), err
}

// ifCreatedAt returns a transaction that executes ops if key has the given create revision. Zero means that the key
// must not exist.
func ifCreatedAt(key []byte, revision int64, ops ...*pb.RequestOp) *pb.TxnRequest {
	created := &pb.Compare{
		Key:         key,
		Target:      pb.Compare_CREATE,
		Result:      pb.Compare_EQUAL,
		TargetUnion: &pb.Compare_CreateRevision{CreateRevision: revision},
	}
	return &pb.TxnRequest{Compare: []*pb.Compare{created}, Success: ops}
}

func putRequest(key, value []byte, lease int64) *pb.RequestOp {
	r := &pb.PutRequest{Key: key, Value: value, Lease: lease}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
}

func deleteRequest(key []byte) *pb.RequestOp {
	r := &pb.DeleteRangeRequest{Key: key}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}}
}

func rangeRequest(r *pb.RangeRequest) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: r}}
}
