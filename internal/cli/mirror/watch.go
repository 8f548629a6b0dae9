package mirror

import (
	"context"
	"fmt"
	"slices"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"golang.org/x/sync/semaphore"
	"google.golang.org/protobuf/proto"
)

// Limits on the revisions waiting to be written. At either limit, the watch stops reading.
const (
	maxWaiting      = 256
	maxWaitingBytes = 16 << 20 // a larger revision has the queue to itself
)

// revision holds all the changes in one revision; there is at least one.
type revision []*mvccpb.Event

func (r revision) number() int64 { return r[0].Kv.ModRevision }

// weight returns the revision's share of maxWaitingBytes.
func (r revision) weight() (n int64) {
	for _, e := range r {
		n += int64(proto.Size(e))
	}
	return min(n, maxWaitingBytes)
}

// isExpiry reports whether the revision only deletes keys of one lease, as happens when a lease ends.
func (r revision) isExpiry() bool {
	id := r[0].PrevKv.GetLease()
	isOther := func(e *mvccpb.Event) bool { return e.Type != mvccpb.DELETE || e.PrevKv.GetLease() != id }
	return id != 0 && !slices.ContainsFunc(r, isOther)
}

// watch delivers the revisions of a cluster in order, without gaps. It does not use etcd's client, which keeps
// reading even if the caller is not consuming the events.
type watch struct {
	revisions chan revision
	memory    *semaphore.Weighted // the weight of the waiting revisions
	err       error               // why revisions is closed
}

// startWatch watches all keys starting at a revision, until ctx ends.
func startWatch(ctx context.Context, c *cluster, from int64) *watch {
	w := &watch{revisions: make(chan revision, maxWaiting), memory: semaphore.NewWeighted(maxWaitingBytes)}
	go func() {
		defer close(w.revisions)
		w.err = w.receive(ctx, c, from)
	}()
	return w
}

func (w *watch) receive(ctx context.Context, c *cluster, next int64) error {
	stream, err := pb.NewWatchClient(c).Watch(ctx)
	if err != nil {
		return err
	}
	all := &pb.WatchCreateRequest{Key: firstKey, RangeEnd: noEnd, StartRevision: next, PrevKv: true}
	if err := stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: all}}); err != nil {
		return err
	}
	for {
		resp, err := stream.Recv()
		switch {
		case err != nil:
			return err
		case resp.CompactRevision != 0:
			return &callError{c.name, rpctypes.ErrGRPCCompacted}
		case resp.Canceled: // because of overload, or because the login has expired
			return &callError{c.name, fmt.Errorf("the watch was canceled: %s", resp.CancelReason)}
		}
		for _, r := range splitRevisions(resp.Events) {
			if r.number() != next {
				return fmt.Errorf("the %s sent revision %d instead of %d; %s", c.name, r.number(), next, startOver)
			}
			if err := w.add(ctx, r); err != nil {
				return err
			}
			next++
		}
	}
}

// add queues a revision. It waits until the queue has space, or ctx ends.
func (w *watch) add(ctx context.Context, r revision) error {
	if err := w.memory.Acquire(ctx, r.weight()); err != nil {
		return err
	}
	select {
	case w.revisions <- r:
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// take returns up to limit revisions: first, which the caller has received from w.revisions, and those waiting behind
// it. It frees their space in the queue.
func (w *watch) take(first revision, limit int) []revision {
	all := []revision{first}
	for len(w.revisions) > 0 && len(all) < limit {
		all = append(all, <-w.revisions)
	}
	for _, r := range all {
		w.memory.Release(r.weight())
	}
	return all
}

// splitRevisions groups the events of a response, which always contains complete revisions.
func splitRevisions(events []*mvccpb.Event) (all []revision) {
	start := 0
	for i, e := range events {
		if i+1 == len(events) || events[i+1].Kv.ModRevision != e.Kv.ModRevision {
			all = append(all, events[start:i+1])
			start = i + 1
		}
	}
	return all
}
