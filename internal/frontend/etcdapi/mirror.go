package etcdapi

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend"
)

// mirrorService is the only call that Pontoon adds to etcd's API. Without it, pontoon mirror would have to wait for one
// disk sync per revision.
var mirrorService = grpc.ServiceDesc{
	ServiceName: "pontoon.Mirror",
	HandlerType: (*any)(nil),
	Methods: []grpc.MethodDesc{{
		MethodName: "Apply",
		Handler: func(srv any, ctx context.Context, decode func(any) error, _ grpc.UnaryServerInterceptor) (any, error) {
			s := srv.(*Server)
			r := &pb.TxnRequest{}
			if err := decode(r); err != nil {
				return nil, err
			}
			return s.unary(ctx, r, nil, func(ctx context.Context, _ any) (any, error) { return s.applyRevisions(ctx, r) })
		},
	}},
}

// ifRevisionHeader is the gRPC header with which pontoon mirror makes a write conditional on the store's revision.
const ifRevisionHeader = "pontoon-if-revision"

// execute executes the command of a call. If the call requires a revision other than the store's when the command is
// applied, the call fails with the code Aborted.
func (s *Server) execute(ctx context.Context, c *frontend.Request, command *kv.Command) (res kv.Result, err error) {
	for _, text := range metadata.ValueFromIncomingContext(ctx, ifRevisionHeader) {
		command.IfRevision, err = strconv.ParseInt(text, 10, 64)
		if err != nil || command.IfRevision < 1 {
			return res, fmt.Errorf("%w: %s must be a revision", errs.BadRequest, ifRevisionHeader)
		}
	}
	res, err = c.Execute(frontend.ProposeOrRead(s.node), command)
	if res.Refused == kv.RefusedCondition && command.IfRevision != 0 && command.IfRevision != res.Revision {
		err = status.Errorf(codes.Aborted, "the store is at revision %d, not %d", res.Revision, command.IfRevision)
	}
	return res, err
}

// applyRevisions is like Txn, but each operation in r.Success gets its own revision. The response omits their
// results. The request may exceed the size limit, so that the largest put still fits.
func (s *Server) applyRevisions(ctx context.Context, r *pb.TxnRequest) (*pb.TxnResponse, error) {
	c, err := s.caller(ctx)
	if err != nil {
		return nil, err
	}
	if err := checkTxn(r, defaultTxnTotal, 0, new(s.maxTxnTotal())); err != nil {
		return nil, err
	}
	if len(r.Failure) > 0 || slices.ContainsFunc(r.Success, isComplex) {
		return nil, fmt.Errorf("%w: this call accepts only plain puts and deletes", errs.BadRequest)
	}

	var w txnWriter // its fields are needed only for reads
	command := kv.Command{
		Op: kv.OpTxn,
		Txn: &kv.Txn{
			If:                comparisons(r.Compare),
			Then:              w.ops(r.Success),
			SeparateRevisions: true,
			CountsOnly:        true,
		},
	}
	if err := command.Validate(); err != nil {
		return nil, fmt.Errorf("%w: %w", errs.BadRequest, err)
	}

	if err := s.reserveTxn(ctx, command.Txn); err != nil {
		return nil, err
	}
	res, err := s.execute(ctx, c, &command)
	if err != nil {
		return nil, err
	}
	return &pb.TxnResponse{Header: s.header(res.Revision), Succeeded: res.Txn.Succeeded}, nil
}

// isComplex reports whether an operation reads, has a condition, or keeps a value. Keeping the same large value many
// times would let a small request allocate gigabytes.
func isComplex(op *pb.RequestOp) bool {
	if t := op.GetRequestTxn(); t != nil {
		return len(t.Compare)+len(t.Failure) > 0 || slices.ContainsFunc(t.Success, isComplex)
	}
	return op.GetRequestRange() != nil || op.GetRequestPut().GetIgnoreValue() || op.GetRequestPut().GetIgnoreLease()
}
