package mirror

import (
	"bytes"
	"context"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// applyMethod is like Txn, but gives each operation its own revision. Only Pontoon has it.
const applyMethod = "/pontoon.Mirror/Apply"

const (
	maxChanges = 1_000   // in one request, unless they belong to one revision
	maxBytes   = 1 << 20 // the same limit for the size of their keys and values
	maxOps     = 32      // on each level of a transaction; etcd allows 128 across all levels
)

// apply writes consecutive revisions to the target.
func (m *mirror) apply(ctx context.Context, revisions []revision) error {
	var leases []int64
	for _, e := range slices.Concat(revisions...) {
		if e.Type == mvccpb.PUT && e.Kv.Version == 1 && e.PrevKv != nil {
			return fmt.Errorf("revision %d deletes and creates key %.200q in one transaction, which etcd's API cannot do; "+
				"stop the client that does this, %s", e.Kv.ModRevision, e.Kv.Key, startOver)
		}
		leases = append(leases, e.Kv.Lease)
	}
	if err := m.copyLeases(ctx, leases); err != nil {
		return err
	}

	for len(revisions) > 0 {
		n, err := m.applySome(ctx, revisions)
		if status.Code(err) == codes.Unimplemented && !m.oneByOne {
			m.oneByOne = true
			continue
		}
		if err != nil {
			return err
		}
		revisions = revisions[n:]
	}
	return nil
}

// applySome writes the first n revisions in one request.
func (m *mirror) applySome(ctx context.Context, revisions []revision) (n int, err error) {
	if err := m.fence(ctx); err != nil {
		return 0, err
	}
	if m.oneByOne {
		revisions = revisions[:1]
	}

	var ops []*pb.RequestOp // one per revision
	changes, size := 0, 0
	for _, r := range revisions {
		var parts []*pb.RequestOp
		for _, e := range r {
			parts = append(parts, operation(e))
			size += len(e.Kv.Key) + len(e.Kv.Value)
		}
		changes += len(r)
		if changes > maxChanges || size > maxBytes {
			break
		}
		ops = append(ops, combine(parts))
	}
	if len(ops) == 0 {
		return 1, m.applyLarge(ctx, revisions[0])
	}
	return len(ops), m.write(ctx, revisions[0], ops...)
}

// applyLarge writes a revision that may be too large for a request with one operation per key. The source created it
// from a smaller request that ended a lease or deleted ranges, so the mirror does the same.
func (m *mirror) applyLarge(ctx context.Context, r revision) error {
	lease, err := m.leaseEndedBy(ctx, r)
	if err != nil {
		return err
	}
	if lease != 0 {
		delete(m.leases, lease)
		resp, err := m.target.LeaseRevoke(m.ifUnchanged(ctx), &pb.LeaseRevokeRequest{ID: lease})
		if err != nil {
			return err
		}
		return m.advance(1, resp.Header)
	}

	ops, err := m.deleteRanges(ctx, r)
	if err != nil {
		return err
	}
	for _, e := range r {
		if e.Type == mvccpb.PUT {
			ops = append(ops, operation(e))
		}
	}
	return m.write(ctx, r, combine(ops))
}

// deleteRanges returns as few operations as possible that cover a revision's deleted keys. The ranges include no other
// key that the revision changed or that exists in the target.
func (m *mirror) deleteRanges(ctx context.Context, r revision) (ops []*pb.RequestOp, err error) {
	var keys [][]byte
	deleted := map[string]bool{}
	for _, e := range r {
		keys = append(keys, e.Kv.Key)
		deleted[string(e.Kv.Key)] = e.Type == mvccpb.DELETE
	}
	slices.SortFunc(keys, bytes.Compare)
	between := &pb.RangeRequest{Key: keys[0], RangeEnd: after(keys[len(keys)-1]), Revision: m.revision, KeysOnly: true}
	for e, err := range m.target.entries(ctx, between) {
		if err != nil {
			return nil, err
		}
		keys = append(keys, e.Key)
	}
	slices.SortFunc(keys, bytes.Compare)

	var open *pb.DeleteRangeRequest // the range that contains the previous key
	for _, key := range slices.CompactFunc(keys, bytes.Equal) {
		switch {
		case !deleted[string(key)]:
			open = nil
		case open != nil:
			open.RangeEnd = after(key)
		default:
			ops = append(ops, deleteKey(key))
			open = ops[len(ops)-1].GetRequestDeleteRange()
		}
	}
	return ops, nil
}

// write creates one revision per operation. first is the revision that the first operation replays.
func (m *mirror) write(ctx context.Context, first revision, ops ...*pb.RequestOp) error {
	method := applyMethod
	req := &pb.TxnRequest{Success: ops}
	resp := &pb.TxnResponse{}
	sentinel := first[max(0, slices.IndexFunc(first, existed))]
	if m.oneByOne {
		method = pb.KV_Txn_FullMethodName
		req.Compare = notApplied(sentinel)
		req.Success = append(ops, notCompacted(m.revision))
	}

	err := m.target.Invoke(m.ifUnchanged(ctx), method, req, resp)
	if m.oneByOne && !existed(sentinel) && isUnanswered(err) {
		m.unanswered = first.number()
	}
	switch {
	case err != nil:
		return err
	case resp.Succeeded:
		return m.advance(len(ops), resp.Header)
	case resp.Header.Revision != m.revision:
		return errTargetMoved
	}
	return fmt.Errorf("key %.200q differs at revision %d; %s", sentinel.Kv.Key, m.revision, whyDiffer)
}

// advance records that n revisions were written, and checks that the target has given them the right numbers.
func (m *mirror) advance(n int, target *pb.ResponseHeader) error {
	m.revision += int64(n)
	if target.Revision != m.revision {
		return fmt.Errorf("revision %d became revision %d in the target; %s", m.revision, target.Revision, whyDiffer)
	}
	return nil
}

// operation returns the operation that replays a change.
func operation(e *mvccpb.Event) *pb.RequestOp {
	if e.Type == mvccpb.DELETE {
		return deleteKey(e.Kv.Key)
	}
	put := &pb.PutRequest{Key: e.Kv.Key, Value: e.Kv.Value, Lease: e.Kv.Lease}
	return &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: put}}
}

func deleteKey(key []byte) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: &pb.DeleteRangeRequest{Key: key}}}
}

// combine returns one operation that executes all of ops, in nested transactions.
func combine(ops []*pb.RequestOp) *pb.RequestOp {
	if len(ops) == 1 {
		return ops[0]
	}
	var groups []*pb.RequestOp
	for group := range slices.Chunk(ops, maxOps) {
		groups = append(groups, nest(group...))
	}
	return combine(groups)
}

func nest(ops ...*pb.RequestOp) *pb.RequestOp {
	return &pb.RequestOp{Request: &pb.RequestOp_RequestTxn{RequestTxn: &pb.TxnRequest{Success: ops}}}
}
