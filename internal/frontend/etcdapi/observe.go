package etcdapi

import (
	"context"
	"errors"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	epb "go.etcd.io/etcd/server/v3/etcdserver/api/v3election/v3electionpb"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/etcdsnap"
	"pontoon/internal/data/record"
	"pontoon/internal/data/watch"
)

const observerBytes = 8 << 10 // memory for the watcher and goroutines of Observe, in addition to its call

// firstByCreation returns a request for the first key when the candidates are sorted by create revision.
func firstByCreation(candidates record.Span, order pb.RangeRequest_SortOrder) *pb.RangeRequest {
	return &pb.RangeRequest{
		Key:        []byte(candidates.Start),
		RangeEnd:   []byte(candidates.End),
		Limit:      1,
		SortTarget: pb.RangeRequest_CREATE,
		SortOrder:  order,
	}
}

// Observe streams the leaders of an election and the values that they proclaim. A client that falls too far behind
// skips to the current value.
func (s *electionService) Observe(r *epb.LeaderRequest, out epb.Election_ObserveServer) error {
	ctx, cancel := s.core.untilUnavailable(out.Context())
	defer cancel()
	candidates := candidatesFor(r.Name)
	c, err := s.core.reader(ctx, candidates)
	if err != nil {
		return err
	}
	if err := s.core.memory.acceptWaitingStream(ctx, c.Principal(), observingStream); err != nil {
		return err
	}
	if !s.core.memory.acquireWatch(c.Principal(), observerBytes) {
		return errs.LimitStreamMemory.Reached()
	}
	defer s.core.memory.releaseWatch(c.Principal(), observerBytes)
	callOf(ctx).watches = true

	ctx, stop := c.UntilRevoked(ctx, nil)
	defer stop()
	send := func(r *epb.LeaderResponse) error {
		if err := c.StillAllowed(); err != nil {
			return err
		}
		return out.Send(r)
	}
	for ctx.Err() == nil {
		err := s.observeLeader(ctx, candidates, send)
		if errors.Is(err, errs.Overloaded) { // all observers read the next leader at the same time
			s.core.memory.releaseResults(ctx)
			wait.Sleep(ctx, overloadPause)
		} else if err != nil {
			return err
		}
	}
	return context.Cause(ctx)
}

// observeLeader sends the values of the current leader, or of the next one if there is none. The leader is the oldest
// key in candidates. observeLeader returns nil when that key is deleted, when changes are missed, or when ctx is done.
func (s *electionService) observeLeader(
	ctx context.Context, candidates record.Span, out func(*epb.LeaderResponse) error,
) error {
	watcher, _, _, err := s.core.node.Subscribe(watch.Filter{Spans: []record.Span{candidates}}, watch.OnlyChanges)
	if err != nil {
		return err
	}
	defer watcher.Close()
	oldest, err := s.oldestKey(ctx, candidates)
	if err != nil {
		return err
	}

	leader := "" // its key; empty until there is one
	after := oldest.Header.Revision
	behind := s.core.memory.newPin(ctx)
	defer behind.Release()
	send := func(revision int64, e *mvccpb.KeyValue) error {
		leader = string(e.Key)
		behind.Begin()
		return out(&epb.LeaderResponse{Header: s.core.header(revision), Kv: e})
	}
	if len(oldest.Kvs) > 0 {
		err = send(after, oldest.Kvs[0])
	}
	s.core.memory.releaseResults(ctx)

	for err == nil {
		var batch [1]watch.Message
		n, st := watcher.Take(batch[:])
		for e := range watch.EventsByOperation(batch[:n]...) {
			switch {
			case e.Revision <= after, err != nil:
			case e.Deleted:
				if e.Entry.Key == leader {
					return nil
				}
			case e.Entry.Key == leader, leader == "":
				err = send(e.Revision, etcdsnap.KeyValue(&e.Entry))
			}
		}
		switch {
		case st.Closed:
			return errs.Stopping
		case st.Dropped:
			return err
		case n == 0:
			behind.Release()
			select {
			case <-watcher.Wake():
			case <-ctx.Done():
				return nil
			}
		}
	}
	return err
}
