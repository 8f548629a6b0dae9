package differences

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/grpc"
)

// watches is the watch stream of a sequence.
type watches struct {
	stream  grpc.ClientStream // nil unless it is open
	cancel  context.CancelFunc
	start   int64 // the highest start revision of all watches
	markers int64 // number of watches that receive created
}

func (w *watches) close() {
	if w.stream != nil {
		w.cancel()
	}
	*w = watches{}
}

// watch sends a request on the watch stream. It returns all messages that arrive before and after it.
func (s *server) watch(ctx context.Context, request *pb.WatchRequest) response {
	w := &s.watches
	if w.stream == nil {
		streamCtx, cancel := context.WithTimeout(context.Background(), timeout)
		stream, err := pb.NewWatchClient(s.grpc).Watch(streamCtx)
		if err != nil {
			cancel()
			return response{err: errorText(err)}
		}
		w.stream, w.cancel = stream, cancel
	}
	before := s.receive(ctx)
	if before.err != "" {
		return before
	}
	w.start = max(w.start, request.GetCreateRequest().GetStartRevision())
	if w.stream == nil {
		return before
	}
	_ = w.stream.SendMsg(request) // after an error, RecvMsg returns the reason
	after := s.receive(ctx)
	return response{err: after.err, fields: append(before.fields, after.fields...)}
}

const firstMarker = 1000 // watch IDs from here on are those of markers

// receive returns all messages that the server sends up to the current revision. Servers may take any time to send
// them, so receive uses three requests whose responses show that the server is ready:
//
//   - It creates a watch, called marker. Then the server has processed all earlier requests of the stream.
//   - It writes a key, until the store has reached the start revision of each watch.
//   - It requests progress, until the server reports the revision of this write. Then the server has sent all earlier
//     events. Servers ignore these requests while a watch is still catching up.
func (s *server) receive(ctx context.Context) response {
	w, all := &s.watches, messages{}
	w.markers++
	marker := &pb.WatchCreateRequest{Key: []byte("never written"), WatchId: firstMarker + w.markers}
	_ = w.stream.SendMsg(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: marker}})
	err := s.receiveUntil(all, func(r *pb.WatchResponse) bool { return r.WatchId == marker.WatchId })
	// Write even after an error: a compacted watch may end before or after the marker is created, and both servers must
	// still have the same revision.
	revision, writeErr := s.writeUntil(ctx, w.start)
	if err = cmp.Or(err, writeErr); err == nil {
		stop := s.requestProgress()
		err = s.receiveUntil(all, func(r *pb.WatchResponse) bool {
			return isProgress(r) && r.WatchId == -1 && r.Header.Revision >= revision // -1: of all watches
		})
		stop()
	}
	if errors.Is(err, errCompacted) {
		w.close()
		return response{fields: []string{err.Error()}}
	}
	if err != nil {
		w.close()
		return response{err: errorText(err), fields: all.fields(s)}
	}
	return response{fields: all.fields(s)}
}

// writeUntil writes a key at least once, until the store reaches the given revision. It returns the revision of the
// last write.
func (s *server) writeUntil(ctx context.Context, revision int64) (int64, error) {
	for {
		put, err := pb.NewKVClient(s.grpc).Put(ctx, &pb.PutRequest{Key: []byte("a"), Value: []byte("progress")})
		if reached := put.GetHeader().GetRevision(); err != nil || reached >= revision {
			return reached, err
		}
	}
}

// errCompacted means that a watch was canceled because it needs revisions that were compacted. Then etcd no longer
// reports progress on this stream. So receive closes it, and omits what the other watches may have received.
var errCompacted = errors.New("the history that a watch needs was compacted")

func isProgress(r *pb.WatchResponse) bool { return !r.Created && !r.Canceled && len(r.Events) == 0 }

// receiveUntil adds messages to all, until it receives the last one.
func (s *server) receiveUntil(all messages, isLast func(*pb.WatchResponse) bool) error {
	for {
		r := &pb.WatchResponse{}
		if err := s.watches.stream.RecvMsg(r); err != nil {
			return err
		}
		if r.CompactRevision != 0 {
			return errCompacted
		}
		last := isLast(r)
		if !isProgress(r) && r.WatchId < firstMarker {
			all.add(r)
		}
		if last {
			return nil
		}
	}
}

// requestProgress requests progress repeatedly, until stop is called.
func (s *server) requestProgress() (stop func()) {
	ctx, cancel := context.WithCancel(context.Background())
	stream, done := s.watches.stream, make(chan struct{})
	go func() {
		defer close(done)
		progress := &pb.WatchRequest_ProgressRequest{ProgressRequest: &pb.WatchProgressRequest{}}
		retry := time.NewTicker(5 * time.Millisecond)
		defer retry.Stop()
		for ctx.Err() == nil {
			_ = stream.SendMsg(&pb.WatchRequest{RequestUnion: progress})
			select {
			case <-ctx.Done():
			case <-retry.C:
			}
		}
	}()
	return func() {
		cancel()
		<-done
	}
}

// messages has the events and the other messages of each watch.
type messages map[int64]*struct {
	control []*pb.WatchResponse
	events  []*mvccpb.Event
}

func (all messages) add(r *pb.WatchResponse) {
	if all[r.WatchId] == nil {
		all[r.WatchId] = new(struct {
			control []*pb.WatchResponse
			events  []*mvccpb.Event
		})
	}
	m := all[r.WatchId]
	m.events = append(m.events, r.Events...)
	r.Events = nil
	if r.Created || r.Canceled {
		m.control = append(m.control, r)
	}
}

// fields returns the fields of all messages.
func (all messages) fields(s *server) (fields []string) {
	for _, id := range slices.Sorted(maps.Keys(all)) {
		name := fmt.Sprintf("watch[%d]", id)
		for i, r := range all[id].control {
			fields = append(fields, s.messageFields(fmt.Sprintf("%s.message[%d]", name, i), r)...)
		}
		events := all[id].events
		byRevision := func(a, b *mvccpb.Event) int { return cmp.Compare(a.Kv.ModRevision, b.Kv.ModRevision) }
		if !slices.IsSortedFunc(events, byRevision) {
			fields = append(fields, name+" has events in the wrong order")
		}
		for i, e := range netEffect(events) {
			fields = append(fields, s.messageFields(fmt.Sprintf("%s.event[%d]", name, i), e)...)
		}
	}
	return fields
}

// netEffect reduces the events of each key at each revision to the last one, or to none if the key exists neither
// before nor after that revision. This is an accepted difference: etcd has an event for each put and each delete of a
// transaction, whereas Pontoon has at most one per key.
func netEffect(events []*mvccpb.Event) (net []*mvccpb.Event) {
	type change struct {
		revision int64
		key      string
	}
	first := map[change]*mvccpb.Event{}
	last := map[change]*mvccpb.Event{}
	for _, e := range events {
		c := change{e.Kv.ModRevision, string(e.Kv.Key)}
		first[c] = cmp.Or(first[c], e)
		last[c] = e
	}
	for _, e := range events {
		c := change{e.Kv.ModRevision, string(e.Kv.Key)}
		isTransient := first[c].Kv.Version == 1 && e.Type == mvccpb.Event_DELETE
		if e == last[c] && !isTransient {
			net = append(net, e)
		}
	}
	return net
}
