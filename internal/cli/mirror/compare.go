package mirror

import (
	"bytes"
	"context"
	"fmt"
	"iter"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// The number of keys per page adapts to the size of the values. Small pages would be slow, because etcd counts all
// remaining keys for each page.
const (
	firstPageKeys = 16
	maxPageKeys   = 10_000
	pageBytes     = 8 << 20
)

// In etcd's API, this range contains all keys.
var firstKey, noEnd = []byte{0}, []byte{0}

// after returns the lowest key that is greater than key.
func after(key []byte) []byte { return append(slices.Clip(key), 0) }

// compare checks that both clusters have the same entries at a revision, and returns the number of keys.
func (m *mirror) compare(ctx context.Context, revision int64) (keys int, err error) {
	if err := m.source.checkMembers(ctx); err != nil {
		return 0, err
	}
	if err := m.target.checkMembers(ctx); err != nil {
		return 0, err
	}

	all := &pb.RangeRequest{Key: firstKey, RangeEnd: noEnd, Revision: revision}
	nextSource, stopSource := iter.Pull2(m.source.entries(ctx, all))
	defer stopSource()
	nextTarget, stopTarget := iter.Pull2(m.target.entries(ctx, all))
	defer stopTarget()

	for ; ; keys++ {
		source, err, _ := nextSource()
		if err != nil {
			return 0, err
		}
		target, err, _ := nextTarget()
		switch {
		case err != nil:
			return 0, err
		case source == nil && target == nil:
			return keys, nil
		case !proto.Equal(source, target):
			return 0, fmt.Errorf("the clusters differ at revision %d: %s; %s", revision, difference(source, target), whyDiffer)
		}
	}
}

// difference describes the first entries that differ; nil stands for the end of the keys. It does not show values,
// which may be secret.
func difference(source, target *mvccpb.KeyValue) string {
	order := bytes.Compare(source.GetKey(), target.GetKey())
	sourceIsFirst := source != nil && order < 0
	switch {
	case target == nil || sourceIsFirst:
		return fmt.Sprintf("key %.200q exists only in the source", source.Key)
	case order != 0:
		return fmt.Sprintf("key %.200q exists only in the target", target.Key)
	case !bytes.Equal(source.Value, target.Value):
		return fmt.Sprintf("key %.200q has different values", source.Key)
	}
	return fmt.Sprintf("key %.200q has different revisions, versions or leases", source.Key)
}

// entries reads a range page by page. r must have a revision. The sequence ends after an error.
func (c *cluster) entries(ctx context.Context, r *pb.RangeRequest) iter.Seq2[*mvccpb.KeyValue, error] {
	return func(yield func(*mvccpb.KeyValue, error) bool) {
		r := proto.CloneOf(r)
		r.Limit = firstPageKeys
		for {
			page, err := c.Range(ctx, r)
			code := status.Code(err)
			probablyTooLarge := code == codes.ResourceExhausted || code == codes.DeadlineExceeded
			if probablyTooLarge && r.Limit > 1 {
				r.Limit = max(1, r.Limit/16)
				continue
			}
			if err != nil {
				yield(nil, err)
				return
			}

			for _, e := range page.Kvs {
				if !yield(e, nil) {
					return
				}
			}
			if !page.More {
				return
			}
			r.Key = after(page.Kvs[len(page.Kvs)-1].Key)
			r.Limit = min(1+r.Limit*pageBytes/int64(proto.Size(page)), 4*r.Limit, maxPageKeys)
		}
	}
}
