package etcdapi

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	lpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Locks and elections are built from leases and transactions. They call the handlers of those services with the
// caller's context, so each step is authorized, limited and audited like a call from that client. Lock and Campaign
// wait as a candidate (see candidate.go).

// keyCalls are the calls of kvService that locks and elections use.
type keyCalls interface {
	Range(context.Context, *pb.RangeRequest) (*pb.RangeResponse, error)
	DeleteRange(context.Context, *pb.DeleteRangeRequest) (*pb.DeleteRangeResponse, error)
	Txn(context.Context, *pb.TxnRequest) (*pb.TxnResponse, error)
}

// leaseCalls are the calls of leaseService that locks and elections use.
type leaseCalls interface {
	LeaseGrant(context.Context, *pb.LeaseGrantRequest) (*pb.LeaseGrantResponse, error)
	LeaseRevoke(context.Context, *pb.LeaseRevokeRequest) (*pb.LeaseRevokeResponse, error)
}

// lockService is etcd's Lock service.
type lockService struct {
	lpb.UnimplementedLockServer
	core   *core
	kv     keyCalls
	leases leaseCalls
}

// errLockKeyGone has etcd's message, which clients match on, and a code that clients do not retry.
var errLockKeyGone = status.Error(codes.FailedPrecondition, "mutex: session is expired")

// defaultLockTTL is the TTL in seconds of the lease granted to a caller that does not specify one, as in etcd.
const defaultLockTTL = 60

// Lock returns when the caller has acquired the lock, which is held as long as the lease exists. Lock fails as
// soon as the key of a waiting caller is deleted.
func (s *lockService) Lock(ctx context.Context, r *lpb.LockRequest) (*lpb.LockResponse, error) {
	c := &candidate{core: s.core, kv: s.kv, leases: s.leases, name: r.Name, lease: r.Lease, errGone: errLockKeyGone}
	header, err := c.run(ctx)
	if err != nil {
		return nil, err
	}
	return &lpb.LockResponse{Header: header, Key: c.key}, nil
}

// Unlock releases a lock.
func (s *lockService) Unlock(ctx context.Context, r *lpb.UnlockRequest) (*lpb.UnlockResponse, error) {
	resp, err := s.kv.DeleteRange(ctx, &pb.DeleteRangeRequest{Key: r.Key})
	if err != nil {
		return nil, err
	}
	return &lpb.UnlockResponse{Header: resp.Header}, nil
}

// leaseOrDefault returns lease or, if it is zero, the ID of a new lease with defaultLockTTL.
func leaseOrDefault(ctx context.Context, leases leaseCalls, lease int64) (int64, error) {
	if lease != 0 {
		return lease, nil
	}
	granted, err := leases.LeaseGrant(ctx, &pb.LeaseGrantRequest{TTL: defaultLockTTL})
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
