package mirror

import (
	"context"
	"errors"
	"strconv"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/metadata"
)

// A request that got no response can arrive at any later time: after its retry, or after clients have moved to the
// target. Such a request must not change any key. A deadline does not help, because gRPC starts the timeout only when
// the request arrives.
//
// Pontoon executes a write only at the revision that it was made for (ifUnchanged). This includes grants and
// revocations of leases. Renewals have no condition, because they run concurrently with the writes, and a late renewal
// only extends a lease.
//
// etcd cannot compare the revision of the store, so a transaction compares one of its keys (notApplied). If that key
// existed before, the comparison never holds again. But if a transaction only creates keys, deleting them restores the
// previous data, and no comparison can tell the difference. Only the history can: the transaction also reads at the
// previous revision (notCompacted), and the mirror compacts that revision away if there was no response (fence). A
// lease cannot serve as the fence, because etcd checks a lease only when it attaches a key to it.

// ifUnchanged returns the context for a write that Pontoon executes only at the current revision. etcd ignores the
// condition.
func (m *mirror) ifUnchanged(ctx context.Context) context.Context {
	return metadata.AppendToOutgoingContext(ctx, "pontoon-if-revision", strconv.FormatInt(m.revision, 10))
}

// existed reports whether the key of a change existed before it.
func existed(e *mvccpb.Event) bool { return e.Type == mvccpb.DELETE || e.Kv.Version > 1 }

// notApplied returns comparisons that hold before a change, but not after it. They do not use PrevKv, which etcd omits
// if the previous revision is compacted.
func notApplied(e *mvccpb.Event) []*pb.Compare {
	modified := func(result pb.Compare_CompareResult, revision int64) *pb.Compare {
		operand := &pb.Compare_ModRevision{ModRevision: revision}
		return &pb.Compare{Key: e.Kv.Key, Target: pb.Compare_MOD, Result: result, TargetUnion: operand}
	}
	if existed(e) {
		return []*pb.Compare{modified(pb.Compare_GREATER, 0), modified(pb.Compare_LESS, e.Kv.ModRevision)}
	}
	return []*pb.Compare{modified(pb.Compare_EQUAL, 0)}
}

// notCompacted returns an operation that makes its transaction fail once a revision is compacted.
//
// The read must be nested. In etcd 3.5 and 3.6, members that do not send the response skip top-level reads, so they
// would execute the transaction while the responding member rejects it.
func notCompacted(revision int64) *pb.RequestOp {
	read := &pb.RangeRequest{Key: firstKey, Revision: revision, CountOnly: true}
	return nest(&pb.RequestOp{Request: &pb.RequestOp_RequestRange{RequestRange: read}})
}

// fence ensures that an unanswered request fails, once the target has reached that request's revision. It must be
// called before each write and before the mirror finishes, because the request's keys can be deleted afterward.
func (m *mirror) fence(ctx context.Context) error {
	if m.unanswered == 0 || m.unanswered > m.revision {
		return nil
	}
	_, err := m.target.Compact(ctx, &pb.CompactionRequest{Revision: m.unanswered})
	if err != nil && !errors.Is(err, rpctypes.ErrGRPCCompacted) {
		return err
	}
	m.report("compacted the target to revision %d, so that an unanswered request cannot take effect", m.unanswered)
	m.unanswered = 0
	return nil
}
