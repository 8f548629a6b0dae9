package mirror

import (
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"golang.org/x/sync/semaphore"
	"google.golang.org/grpc"
)

// serve starts a gRPC server with the services that register adds, and connects to it.
func serve(t *testing.T, register func(*grpc.Server)) *cluster {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	server := grpc.NewServer()
	register(server)
	go server.Serve(l)
	t.Cleanup(server.Stop)
	c, err := connect("source", Endpoint{Addresses: []string{l.Addr().String()}})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(c.close)
	return c
}

// watchServer sends the same responses to every watch.
type watchServer struct {
	pb.UnimplementedWatchServer
	responses []*pb.WatchResponse
}

func (s watchServer) Watch(stream pb.Watch_WatchServer) error {
	if _, err := stream.Recv(); err != nil {
		return err
	}
	for _, resp := range s.responses {
		if err := stream.Send(resp); err != nil {
			return err
		}
	}
	return nil
}

// A watch ends rather than skip or repeat a revision. The mirror retries only if the revision may still exist.
func TestWatchEndsWithoutGap(t *testing.T) {
	events := func(revisions ...int64) *pb.WatchResponse {
		resp := &pb.WatchResponse{}
		for _, r := range revisions {
			resp.Events = append(resp.Events, &mvccpb.Event{Kv: &mvccpb.KeyValue{ModRevision: r}})
		}
		return resp
	}
	for _, x := range []struct {
		last      *pb.WatchResponse
		message   string
		temporary bool
	}{
		{&pb.WatchResponse{Canceled: true, CancelReason: "overloaded"}, "canceled: overloaded", true},
		{&pb.WatchResponse{Canceled: true, CompactRevision: 9}, "suspend compaction", false},
		{events(8), "revision 8 instead of 7", false},
		{events(6), "revision 6 instead of 7", false},
	} {
		s := watchServer{responses: []*pb.WatchResponse{{Created: true}, events(5, 5, 6), x.last, events(7)}}
		w := startWatch(t.Context(), serve(t, func(server *grpc.Server) { pb.RegisterWatchServer(server, s) }), 5)
		var got []int64
		for r := range w.revisions {
			got = append(got, r.number())
		}
		if !slices.Equal(got, []int64{5, 6}) {
			t.Errorf("%s: received revisions %v, want 5 and 6", x.message, got)
		}
		if err := withHint(w.err); !strings.Contains(err.Error(), x.message) || isTemporary(w.err) != x.temporary {
			t.Errorf("%s: got %q, temporary: %v", x.message, err, isTemporary(w.err))
		}
	}
}

// If the target is slow, the watch stops reading at the revision or byte limit, and resumes when the queue has space.
func TestWaitingRevisionsAreLimited(t *testing.T) {
	for size, want := range map[int]int{1: maxWaiting, maxWaitingBytes / 4: 3, maxWaitingBytes + 1: 1} {
		synctest.Test(t, func(t *testing.T) {
			w := &watch{revisions: make(chan revision, maxWaiting), memory: semaphore.NewWeighted(maxWaitingBytes)}
			r := revision{{Kv: &mvccpb.KeyValue{Value: make([]byte, size)}}}
			go func() {
				for w.add(t.Context(), r) == nil {
				}
			}()
			for range 2 {
				synctest.Wait()
				if got := len(w.revisions); got != want {
					t.Fatalf("%d revisions of %d bytes are waiting, want %d", got, size, want)
				}
				if got := len(w.take(<-w.revisions, maxWaiting)); got != want {
					t.Fatalf("took %d revisions of %d bytes, want %d", got, size, want)
				}
			}
		})
	}
}

// The mirror may replay an expiry by revoking one lease, so a revision that also deletes other keys is not an expiry.
func TestExpiryHasOneLease(t *testing.T) {
	deleted := func(lease int64) *mvccpb.Event {
		return &mvccpb.Event{Type: mvccpb.DELETE, PrevKv: &mvccpb.KeyValue{Lease: lease}}
	}
	for lease, want := range []bool{0: false, 1: true, 2: false} {
		if got := (revision{deleted(1), deleted(int64(lease))}).isExpiry(); got != want {
			t.Errorf("keys of leases 1 and %d: %v, want %v", lease, got, want)
		}
	}
}
