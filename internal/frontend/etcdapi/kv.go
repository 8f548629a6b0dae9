package etcdapi

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"iter"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/etcdsnap"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend"
)

// spanOf converts etcd's range: without an end it is a single key, and the end "\0" stands for all keys from the first
// one.
func spanOf(key, end []byte) kv.Span {
	switch {
	case len(end) == 0:
		return kv.SingleKey(string(key))
	case string(end) == "\x00":
		return kv.Span{Start: string(key)}
	}
	return kv.Span{Start: string(key), End: string(end)}
}

func checkRange(r *pb.RangeRequest) error {
	_, order := pb.RangeRequest_SortOrder_name[int32(r.SortOrder)]
	_, target := pb.RangeRequest_SortTarget_name[int32(r.SortTarget)]
	switch {
	case len(r.Key) == 0:
		return rpctypes.ErrGRPCEmptyKey
	case !order || !target:
		return rpctypes.ErrGRPCInvalidSortOption
	}
	return nil
}

// inOrder reports whether the response has the keys in the order of the store.
func inOrder(r *pb.RangeRequest) bool {
	return r.SortTarget == pb.RangeRequest_KEY && r.SortOrder != pb.RangeRequest_DESCEND
}

// limitsFirst reports whether only the first keys are read, one more than the limit, and then sorted. etcd does so even
// if the request has another sort target, but no order.
func limitsFirst(r *pb.RangeRequest) bool {
	return inOrder(r) || r.SortOrder == pb.RangeRequest_NONE && !filters(r)
}

// filters reports whether the request selects entries by revision.
func filters(r *pb.RangeRequest) bool {
	return r.MinModRevision != 0 || r.MaxModRevision != 0 || r.MinCreateRevision != 0 || r.MaxCreateRevision != 0
}

func wanted(r *pb.RangeRequest, e *kv.Entry) bool {
	return (r.MaxModRevision == 0 || e.ModRevision <= r.MaxModRevision) && e.ModRevision >= r.MinModRevision &&
		(r.MaxCreateRevision == 0 || e.CreateRevision <= r.MaxCreateRevision) && e.CreateRevision >= r.MinCreateRevision
}

// order returns the comparison that sorts the response.
func order(r *pb.RangeRequest) func(a, b *mvccpb.KeyValue) int {
	by := map[pb.RangeRequest_SortTarget]func(a, b *mvccpb.KeyValue) int{
		pb.RangeRequest_KEY:     func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Key, b.Key) },
		pb.RangeRequest_VERSION: func(a, b *mvccpb.KeyValue) int { return cmp.Compare(a.Version, b.Version) },
		pb.RangeRequest_CREATE:  func(a, b *mvccpb.KeyValue) int { return cmp.Compare(a.CreateRevision, b.CreateRevision) },
		pb.RangeRequest_MOD:     func(a, b *mvccpb.KeyValue) int { return cmp.Compare(a.ModRevision, b.ModRevision) },
		pb.RangeRequest_VALUE:   func(a, b *mvccpb.KeyValue) int { return bytes.Compare(a.Value, b.Value) },
	}[r.SortTarget]
	if r.SortOrder == pb.RangeRequest_DESCEND {
		return func(a, b *mvccpb.KeyValue) int { return by(b, a) }
	}
	return by
}

// selectEntries selects from the entries of a span, of which there are count, what the request asks for.
// It fails if the response would exceed most bytes.
func selectEntries(
	r *pb.RangeRequest, count int, entries iter.Seq[kv.Entry], most int64,
) (*pb.RangeResponse, error) {
	resp := &pb.RangeResponse{Count: int64(count)}
	if r.CountOnly {
		return resp, nil
	}
	size := int64(0)
	for e := range entries {
		if !wanted(r, &e) {
			continue
		}
		if r.Limit > 0 && int64(len(resp.Kvs)) > r.Limit && limitsFirst(r) {
			break
		}
		if r.KeysOnly && r.SortTarget != pb.RangeRequest_VALUE {
			e.Value, e.Lease = nil, 0 // as etcd, which does not read the entry then
		}
		if size += int64(len(e.Key) + len(e.Value)); size > most {
			return nil, errs.ReadsTooMuch
		}
		resp.Kvs = append(resp.Kvs, etcdsnap.KeyValue(&e))
	}
	if !inOrder(r) {
		slices.SortStableFunc(resp.Kvs, order(r))
	}
	if r.Limit > 0 && int64(len(resp.Kvs)) > r.Limit {
		resp.Kvs, resp.More = resp.Kvs[:r.Limit], true
	}
	if r.KeysOnly {
		for _, kv := range resp.Kvs {
			kv.Value = nil
		}
	}
	return resp, nil
}

// Range returns keys.
func (s *Server) Range(ctx context.Context, r *pb.RangeRequest) (*pb.RangeResponse, error) {
	if err := checkRange(r); err != nil {
		return nil, err
	}
	c, err := s.caller(ctx)
	if err != nil {
		return nil, err
	}
	span := spanOf(r.Key, r.RangeEnd)
	if err := c.CheckRead(span); err != nil {
		return nil, err
	}
	var resp *pb.RangeResponse
	err = c.Read(func(ctx context.Context) (err error) {
		resp, err = s.read(ctx, r, span)
		return err
	})
	return resp, err
}

// errLarge makes read use a copy of the state.
var errLarge = errors.New("too many keys to read while writers wait")

// read answers a range. The header always has the current revision of the store, even if an older one is read.
func (s *Server) read(ctx context.Context, r *pb.RangeRequest, span kv.Span) (*pb.RangeResponse, error) {
	o := frontend.ReadOptions{Stale: r.Serializable, Revision: max(r.Revision, 0)}
	now := int64(0)
	if o.Revision > 0 {
		h, err := s.node.History(ctx, frontend.ReadOptions{Stale: o.Stale})
		if err != nil {
			return nil, err
		}
		if now = h.Revision(); o.Revision < now && o.Revision <= h.Compacted() {
			return nil, rpctypes.ErrGRPCCompacted
		}
		o.Stale = true // History has already waited for an up-to-date state
	}
	var resp *pb.RangeResponse
	var reserved int64 // for the entries of a large response
	most := min(maxResponse, 2*s.limits.Memory.Responses.Limit)
	read := func(whole bool) error {
		return s.node.Read(ctx, o, whole, func(v *kv.View) (err error) {
			count := v.Count(span)
			few := limitsFirst(r) && !filters(r) && r.Limit > 0 && r.Limit <= smallRange
			if !whole && count > smallRange && !few && !r.CountOnly {
				reserved = int64(count) * entryBytes
				return errLarge
			}
			resp, err = selectEntries(r, count, func(yield func(kv.Entry) bool) { v.Ascend(span, yield) }, most)
			if err == nil {
				resp.Header = s.header(cmp.Or(now, v.Revision()))
			}
			return err
		})
	}
	err := read(false)
	if errors.Is(err, errLarge) {
		var release func()
		if release, err = s.reserveResult(ctx, reserved); err != nil {
			return nil, err
		}
		defer release()
		o.Stale = true
		err = read(true)
	}
	return resp, err
}

// Each message of RangeStream has up to this many keys, and about this many bytes.
const (
	chunkKeys  = 1_000
	chunkBytes = 1 << 20
)

// RangeStream returns the result of Range in several messages.
func (s *Server) RangeStream(r *pb.RangeRequest, out pb.KV_RangeStreamServer) error {
	all, err := s.Range(out.Context(), r)
	if err != nil {
		return err
	}
	for len(all.Kvs) > 0 {
		n, size := 0, 0
		for n < min(len(all.Kvs), chunkKeys) && size < chunkBytes {
			size += len(all.Kvs[n].Key) + len(all.Kvs[n].Value)
			n++
		}
		if n == len(all.Kvs) {
			break
		}
		if err := out.Send(&pb.RangeStreamResponse{RangeResponse: &pb.RangeResponse{Kvs: all.Kvs[:n]}}); err != nil {
			return err
		}
		all.Kvs = all.Kvs[n:]
	}
	return out.Send(&pb.RangeStreamResponse{RangeResponse: all}) // the last message has the counts
}

// propose runs one command, unless the request is too large or the members could not decode it.
func (s *Server) propose(ctx context.Context, r proto.Message, command kv.Command) (kv.Result, error) {
	c, err := s.caller(ctx)
	if err != nil {
		return kv.Result{}, err
	}
	if proto.Size(r) > maxRequest {
		return kv.Result{}, rpctypes.ErrGRPCRequestTooLarge
	}
	if err := command.Validate(); err != nil {
		return kv.Result{}, status.Error(codes.InvalidArgument, "etcdserver: "+err.Error())
	}
	return c.Execute(frontend.ProposeOrRead(s.node), &command)
}

// Put writes a key.
func (s *Server) Put(ctx context.Context, r *pb.PutRequest) (*pb.PutResponse, error) {
	if err := checkPut(r); err != nil {
		return nil, err
	}
	if !r.PrevKv && !r.IgnoreValue && !r.IgnoreLease {
		res, err := s.propose(ctx, r, kv.Command{Op: kv.OpPut, Key: string(r.Key), Value: r.Value, Lease: r.Lease})
		return &pb.PutResponse{Header: s.header(res.Revision)}, err
	}
	put := &pb.RequestOp{Request: &pb.RequestOp_RequestPut{RequestPut: r}}
	resp, err := s.runTxn(ctx, r, &pb.TxnRequest{Success: []*pb.RequestOp{put}})
	if err != nil {
		return nil, err
	}
	out := resp.Responses[0].GetResponsePut()
	out.Header = resp.Header
	return out, nil
}

func checkPut(r *pb.PutRequest) error {
	switch {
	case len(r.Key) == 0:
		return rpctypes.ErrGRPCEmptyKey
	case r.IgnoreValue && len(r.Value) != 0:
		return rpctypes.ErrGRPCValueProvided
	case r.IgnoreLease && r.Lease != 0:
		return rpctypes.ErrGRPCLeaseProvided
	case r.Lease < 0:
		return rpctypes.ErrGRPCLeaseNotFound
	}
	return nil
}

// DeleteRange deletes keys.
func (s *Server) DeleteRange(ctx context.Context, r *pb.DeleteRangeRequest) (*pb.DeleteRangeResponse, error) {
	if len(r.Key) == 0 {
		return nil, rpctypes.ErrGRPCEmptyKey
	}
	if !r.PrevKv {
		res, err := s.propose(ctx, r, kv.Command{Op: kv.OpDeleteRange, Span: spanOf(r.Key, r.RangeEnd)})
		return &pb.DeleteRangeResponse{Header: s.header(res.Revision), Deleted: res.Deleted}, err
	}
	del := &pb.RequestOp{Request: &pb.RequestOp_RequestDeleteRange{RequestDeleteRange: r}}
	resp, err := s.runTxn(ctx, r, &pb.TxnRequest{Success: []*pb.RequestOp{del}})
	if err != nil {
		return nil, err
	}
	out := resp.Responses[0].GetResponseDeleteRange()
	out.Header = resp.Header
	return out, nil
}

// Compact deletes the history before a revision, on all members. If several clients compact to the same revision, only
// one of them succeeds: Kubernetes relies on this. The first check does not see compactions that are in progress, so
// the state machine decides.
func (s *Server) Compact(ctx context.Context, r *pb.CompactionRequest) (*pb.CompactionResponse, error) {
	if _, err := s.caller(ctx); err != nil { // the response reveals revisions
		return nil, err
	}
	h, err := s.node.History(ctx, frontend.ReadOptions{})
	switch {
	case err != nil:
		return nil, err
	case r.Revision > h.Revision():
		return nil, rpctypes.ErrGRPCFutureRev
	case r.Revision < 0, r.Revision <= oldest(h) && oldest(h) > 0:
		return nil, rpctypes.ErrGRPCCompacted
	}
	res, err := s.propose(ctx, r, kv.Command{Op: kv.OpCompact, Revision: r.Revision})
	if err == nil && res.AlreadyCompacted {
		err = rpctypes.ErrGRPCCompacted
	}
	return &pb.CompactionResponse{Header: s.header(res.Revision)}, err
}
