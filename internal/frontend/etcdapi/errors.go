package etcdapi

import (
	"context"
	"errors"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.uber.org/zap"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"pontoon/internal/base/errs"
	"pontoon/internal/frontend/access"
)

// errorTable maps errors to those of etcd; the first match wins. If the code is Unavailable, clients retry reads, but
// not writes (see errRetryWrite).
var errorTable = []struct{ err, answer error }{
	{errs.CommitTimeout, rpctypes.ErrGRPCTimeout},
	{errs.TransferTimeout, rpctypes.ErrGRPCTimeout},
	{errs.ReadTimeout, rpctypes.ErrGRPCTimeout},
	{errs.NotProposed, rpctypes.ErrGRPCTimeout},
	{errs.Lagging, errLagging},
	{errs.EmptyKey, rpctypes.ErrGRPCEmptyKey},
	{errs.KeyTooLong, rpctypes.ErrGRPCRequestTooLarge},
	{errs.TooLarge, rpctypes.ErrGRPCRequestTooLarge},
	{errs.MemberExists, rpctypes.ErrGRPCPeerURLExist},
	{errs.MemberNotFound, rpctypes.ErrGRPCMemberNotFound},
	{errs.MembershipInProgress, rpctypes.ErrGRPCUnhealthy},
	{errs.QuorumAtRisk, rpctypes.ErrGRPCMemberNotEnoughStarted},
	{errs.LastVoter, rpctypes.ErrGRPCMemberNotEnoughStarted},
	{errs.LearnerBehind, rpctypes.ErrGRPCLearnerNotReady},
	{errs.TransferRefused, rpctypes.ErrGRPCBadLeaderTransferee},
	{errs.Overloaded, rpctypes.ErrGRPCRequestTooManyRequests},
	{errs.TooManyWatches, rpctypes.ErrGRPCRequestTooManyRequests},
	{errs.NoLeader, rpctypes.ErrGRPCNoLeader},
	{errs.NewCluster, rpctypes.ErrGRPCNoLeader},
	{errs.NoState, rpctypes.ErrGRPCNoLeader},
	{errs.StateSuspect, rpctypes.ErrGRPCNoLeader},
	{errs.Stopping, rpctypes.ErrGRPCStopped},
	{errs.DiskLow, rpctypes.ErrGRPCNoSpace},
	{errs.VolumeTooSmall, rpctypes.ErrGRPCNoSpace},
	{errs.MemoryLow, rpctypes.ErrGRPCNoSpace},
	{errs.QuotaExceeded, rpctypes.ErrGRPCNoSpace},
	{errs.Precondition, rpctypes.ErrGRPCKeyNotFound}, // a put that keeps the value or lease of a missing key
	{errs.Forbidden, rpctypes.ErrGRPCPermissionDenied},
	{errs.LeaseNotFound, rpctypes.ErrGRPCLeaseNotFound},
	{errs.LeaseExists, rpctypes.ErrGRPCLeaseExist},
	{errs.Compacted, rpctypes.ErrGRPCCompacted},
	{errs.FutureRevision, rpctypes.ErrGRPCFutureRev},
}

// fail returns etcd's error for err, and records a refusal for lack of capacity or of a right.
func (co *core) fail(ctx context.Context, err error) error {
	if err == nil {
		return nil
	}
	if _, ok := status.FromError(err); ok {
		return err
	}
	co.limits.Refusals.Add(errs.LimitOf(err))
	co.logIfDenied(ctx, err)
	if co.isRefusedWrite(ctx, err) {
		return errRetryWrite
	}
	if isResumed(callOf(ctx).path) && isTransientShortage(err) {
		return errRetryStream
	}
	for _, row := range errorTable {
		if !errors.Is(err, row.err) {
			continue
		}
		if status.Code(row.answer) == codes.Unavailable && slices.Contains(watchMethods, callOf(ctx).path) {
			return watchError(ctx, err)
		}
		return row.answer
	}
	switch {
	case errors.Is(err, access.ErrUnknownToken) && len(callOf(ctx).Authorization) == 0: // a certificate of an unknown user
		return rpctypes.ErrGRPCPermissionDenied
	case errors.Is(err, errs.Unauthenticated) && strings.Join(callOf(ctx).Authorization, "") == "":
		return rpctypes.ErrGRPCUserEmpty
	case errors.Is(err, errs.Unauthenticated):
		return rpctypes.ErrGRPCInvalidAuthToken
	case errors.Is(err, errs.Outdated), errors.Is(err, errs.DiskHangs), errors.Is(err, errs.AwaitingRestore),
		errors.Is(err, errs.MemberFull), errors.Is(err, errs.Diverged):
		return status.Error(codes.Unavailable, err.Error())
	case errors.Is(err, errs.BadRequest):
		return status.Error(codes.InvalidArgument, err.Error())
	case errors.Is(err, errs.HistoryTooLarge):
		return status.Errorf(codes.ResourceExhausted, "etcdserver: %v; %s", err, hintFor(err))
	case errors.Is(err, errs.ReadsTooMuch), errors.Is(err, errs.ExceedsMemory):
		return status.Errorf(codes.InvalidArgument, "etcdserver: %v; %s", err, hintFor(err))
	case errors.Is(err, errs.BackupAborted):
		return status.Errorf(codes.Aborted, "etcdserver: snapshot aborted: %v; %s", err, errs.Find(err).Hint)
	case errors.Is(err, errs.Unsupported):
		return status.Error(codes.Unimplemented, err.Error())
	case errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded):
		return status.FromContextError(err).Err()
	case ctx.Err() != nil: // The client has left, which causes all kinds of errors. They must not fill the log.
		return status.FromContextError(ctx.Err()).Err()
	}
	co.log.Error("a request failed with an unexpected error", zap.String("call", callOf(ctx).path), zap.Error(err))
	return status.Error(codes.Unknown, errs.Internal.Error())
}

// logIfDenied logs which right a call lacks, because etcd's error does not say.
func (co *core) logIfDenied(ctx context.Context, err error) {
	c := callOf(ctx)
	co.access.LogDenial(c.token.Load(), c.path, c.Addr, err)
}

// hintFor returns the most specific advice for an error.
func hintFor(err error) string {
	if e, ok := errors.AsType[*errs.Error](err); ok && e.Hint != "" {
		return e.Hint
	}
	return errs.Find(err).Hint
}

func badRequest(err error) error {
	return status.Error(codes.InvalidArgument, "etcdserver: "+err.Error())
}
