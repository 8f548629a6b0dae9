package mirror

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Hints for errors that leave the target unusable.
const (
	startOver = "delete the target's data, start pontoon mirror, and then start the target from a new snapshot"
	whyDiffer = "another client has written to the target, one of its leases has expired, or its snapshot was not " +
		"from this source; " + startOver
)

// errTargetMoved means that the target has an unexpected revision. This is harmless if the cause is one of the mirror's
// own requests that timed out; comparing all keys shows whether it is.
var errTargetMoved = errors.New("the target has changed unexpectedly")

// callError is an error from a call to a cluster.
type callError struct {
	cluster string
	err     error
}

func (e *callError) Unwrap() error { return e.err }

func (e *callError) Error() string {
	text := status.Convert(e.err).Message()
	if strings.Contains(text, "connection refused") { // gRPC's text is long, and differs for each member
		return "the " + e.cluster + " is not accepting connections"
	}
	return "a request to the " + e.cluster + " failed: " + text
}

func isAny(err error, targets ...error) bool {
	return slices.ContainsFunc(targets, func(target error) bool { return errors.Is(err, target) })
}

// isTLSError reports whether a handshake was rejected. gRPC keeps only the text of such errors.
func isTLSError(err error) bool { return strings.Contains(err.Error(), "tls: ") }

// isTemporary reports whether another attempt can succeed without user intervention.
func isTemporary(err error) bool {
	if _, ok := errors.AsType[*callError](err); !ok {
		return errors.Is(err, errTargetMoved)
	}
	if isUnanswered(err) {
		return !isTLSError(err)
	}
	// Aborted is Pontoon's equivalent of errTargetMoved. A lease can be missing after an outage, or after applyLarge.
	// The next attempt creates it again.
	return status.Code(err) == codes.Aborted || isAny(err, rpctypes.ErrGRPCLeaseNotFound,
		rpctypes.ErrGRPCRequestTooManyRequests, rpctypes.ErrGRPCNotLeader, rpctypes.ErrGRPCNotSupportedForLearner)
}

// isUnanswered reports whether a failed call may still take effect. etcd returns Unknown for some errors during
// elections and overload.
func isUnanswered(err error) bool {
	unanswered := []codes.Code{codes.Unavailable, codes.DeadlineExceeded, codes.Canceled, codes.Unknown}
	return slices.Contains(unanswered, status.Code(err))
}

// withHint appends a hint on what to do next if err is a callError.
func withHint(err error) error {
	if _, ok := errors.AsType[*callError](err); !ok {
		return err
	}
	hint := "check that the members are running, and that the URLs use the scheme and port of etcd's API"
	switch code := status.Code(err); {
	case isTLSError(err):
		hint = "check the scheme of the URLs, the CA and the client certificate (pontoon mirror --help)"
	case code == codes.Unauthenticated, code == codes.PermissionDenied,
		isAny(err, rpctypes.ErrGRPCUserEmpty, rpctypes.ErrGRPCAuthFailed):
		hint = "use credentials that give access to all keys (pontoon mirror --help)"
	case errors.Is(err, rpctypes.ErrGRPCCompacted):
		hint = "suspend compaction if possible, " + startOver
	case errors.Is(err, rpctypes.ErrGRPCNoSpace):
		hint = "give the target more space, and run the command again"
	case code == codes.ResourceExhausted, isAny(err, rpctypes.ErrGRPCRequestTooLarge, rpctypes.ErrGRPCTooManyOps):
		hint = "if the target is etcd, raise its --max-request-bytes and --max-txn-ops; otherwise, " + startOver
	case code == codes.InvalidArgument:
		hint = "remove this key or lease from the source, " + startOver
	}
	return fmt.Errorf("%w; %s", err, hint)
}
