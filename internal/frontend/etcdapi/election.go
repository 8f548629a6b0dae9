package etcdapi

import (
	"context"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	epb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"pontoon/internal/data/record"
)

// electionService is etcd's Election service. Elections are built in the same way as locks; see lock.go.
type electionService struct {
	epb.UnimplementedElectionServer
	core   *core
	kv     keyCalls
	leases leaseCalls
}

// These errors use etcd's messages, which clients match on, and codes that clients do not retry.
var (
	errCampaignKeyGone  = status.Error(codes.FailedPrecondition, "election: not leader")
	errNotElected       = status.Error(codes.Unknown, "election: not leader")
	errNobodyElected    = status.Error(codes.Unknown, "election: no leader")
	errMissingLeaderKey = status.Error(codes.Unknown, `"leader" field must be provided`)
)

// Campaign returns when the caller is elected. It fails as soon as the key of a waiting caller is deleted.
func (s *electionService) Campaign(ctx context.Context, r *epb.CampaignRequest) (*epb.CampaignResponse, error) {
	c := &candidate{
		core:      s.core,
		kv:        s.kv,
		leases:    s.leases,
		name:      r.Name,
		lease:     r.Lease,
		value:     r.Value,
		setsValue: true,
		errGone:   errCampaignKeyGone,
	}
	if _, err := c.run(ctx); err != nil {
		return nil, err
	}
	leader := &epb.LeaderKey{Name: r.Name, Key: c.key, Rev: c.created, Lease: c.lease}
	return &epb.CampaignResponse{Header: c.joined, Leader: leader}, nil
}

// Proclaim changes the value of the elected leader.
func (s *electionService) Proclaim(ctx context.Context, r *epb.ProclaimRequest) (*epb.ProclaimResponse, error) {
	if r.Leader == nil {
		return nil, errMissingLeaderKey
	}
	lease, err := leaseOrDefault(ctx, s.leases, r.Leader.Lease)
	if err != nil {
		return nil, err
	}
	resp, err := s.kv.Txn(ctx, ifCreatedAt(r.Leader.Key, r.Leader.Rev, putRequest(r.Leader.Key, r.Value, lease)))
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
func (s *electionService) Resign(ctx context.Context, r *epb.ResignRequest) (*epb.ResignResponse, error) {
	if r.Leader == nil {
		return nil, errMissingLeaderKey
	}
	resp, err := s.kv.Txn(ctx, ifCreatedAt(r.Leader.Key, r.Leader.Rev, deleteRequest(r.Leader.Key)))
	if err != nil {
		return nil, err
	}
	return &epb.ResignResponse{Header: resp.Header}, nil
}

// Leader returns the current leader of an election.
func (s *electionService) Leader(ctx context.Context, r *epb.LeaderRequest) (*epb.LeaderResponse, error) {
	oldest, err := s.oldestKey(ctx, candidatesFor(r.Name))
	if err != nil {
		return nil, err
	}
	if len(oldest.Kvs) == 0 {
		return nil, errNobodyElected
	}
	return &epb.LeaderResponse{Header: oldest.Header, Kv: oldest.Kvs[0]}, nil
}

// oldestKey reads the key that was created first, if the client has the right to read all candidates.
func (s *electionService) oldestKey(ctx context.Context, candidates record.Span) (*pb.RangeResponse, error) {
	return s.kv.Range(ctx, firstByCreation(candidates, pb.RangeRequest_ASCEND))
}
