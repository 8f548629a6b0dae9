package etcdapi

import (
	"context"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	epb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"
	lpb "go.etcd.io/etcd/server/v3/etcdserver/api/v3lock/v3lockpb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/data/record"
	"pontoon/internal/frontend"
)

// logIfSlow logs a slow unary call, unless it waits by design. resp is nil after an error.
func (s *Server) logIfSlow(ctx context.Context, req, resp any, took time.Duration) {
	if !s.core.limits.SlowLog.IsSlow(took) {
		return
	}
	switch req.(type) {
	case *lpb.LockRequest, *epb.CampaignRequest, *pb.AuthenticateRequest:
		return
	}

	c := callOf(ctx)
	slow := frontend.SlowRequest{Call: c.path, Keys: firstKeys(req), From: c.Addr, Token: c.token.Load(), Took: took}
	switch r := resp.(type) {
	case *reply:
		slow.Bytes = proto.Size(r.message)
	case proto.Message:
		slow.Bytes = proto.Size(r)
	}
	s.core.limits.SlowLog.Write(slow)
}

// firstKeys returns the key or range of a request. For a transaction, it is that of the first comparison or operation.
func firstKeys(req any) record.Span {
	switch r := req.(type) {
	case *pb.PutRequest:
		return spanOf(r.Key, nil)
	case *pb.RangeRequest:
		return spanOf(r.Key, r.RangeEnd)
	case *pb.DeleteRangeRequest:
		return spanOf(r.Key, r.RangeEnd)
	case *pb.TxnRequest:
		if len(r.Compare) > 0 {
			return spanOf(r.Compare[0].Key, r.Compare[0].RangeEnd)
		}
		if ops := slices.Concat(r.Success, r.Failure); len(ops) > 0 {
			return firstKeys(ops[0].Request)
		}
	case *pb.RequestOp_RequestPut:
		return firstKeys(r.RequestPut)
	case *pb.RequestOp_RequestRange:
		return firstKeys(r.RequestRange)
	case *pb.RequestOp_RequestDeleteRange:
		return firstKeys(r.RequestDeleteRange)
	case *pb.RequestOp_RequestTxn:
		return firstKeys(r.RequestTxn)
	}
	return record.Span{}
}
