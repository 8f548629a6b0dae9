package etcd

import (
	"context"
	"fmt"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"

	"pontoon/internal/errs"
	"pontoon/kv"
)

// mirrorService is Pontoon's only addition to etcd's API. Without it, pontoon mirror has to wait for the disks once per
// revision.
var mirrorService = grpc.ServiceDesc{
	ServiceName: "pontoon.Mirror",
	HandlerType: (*any)(nil),
	Methods: []grpc.MethodDesc{{
		MethodName: "Apply",
		Handler: func(srv any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
			s, r := srv.(*Server), &pb.TxnRequest{}
			if err := decode(r); err != nil {
				return nil, err
			}
			return s.unary(ctx, r, nil, func(ctx context.Context, _ any) (any, error) { return s.applyRevisions(ctx, r) })
		},
	}},
}

// applyRevisions is like Txn, but each operation in r.Success gets its own revision. They must not read, and the
// response omits their results. The request may exceed maxRequest, so that it has space for the largest put.
func (s *Server) applyRevisions(ctx context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	c, err := s.caller(ctx)
	if err != nil {
		return nil, err
	}
	if err := checkTxn(r, maxTxnTotal, 0, new(int)); err != nil {
		return nil, err
	}
	w := txnWriter{s: s, ctx: ctx, past: map[*pb.RangeRequest]*pb.RangeResponse{}}
	command := kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{
		If: comparisons(r.Compare), Then: w.ops(r.Success), Else: w.ops(r.Failure),
		SeparateRevisions: true, CountsOnly: true,
	}}
	if err := command.Validate(); err != nil { // it rejects reads, which are the only cause of w.err
		return nil, fmt.Errorf("%w: %w", errs.BadRequest, err)
	}
	res, err := s.execute(ctx, c, command)
	if err != nil {
		return nil, err
	}
	return &pb.TxnResponse{Header: s.header(res.Revision), Succeeded: res.Txn.Succeeded}, nil
}
