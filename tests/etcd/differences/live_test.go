package differences

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"pontoon/tests/internal/harness"
)

// A round of TestLiveMessages has too few watched revisions for the watch to fall behind.
const (
	liveRounds  = 20
	liveWriters = 32
	liveWrites  = 3 // per writer and round
)

// TestLiveMessages compares how the changes of concurrent writers are divided into the messages of a watch.
func TestLiveMessages(t *testing.T) {
	p := start(t)
	for round := range liveRounds {
		etcd := p.etcd.liveMessages(t)
		pontoon := p.pontoon.liveMessages(t)
		if !slices.Equal(etcd, pontoon) {
			t.Fatalf("in round %d, the messages differ\netcd:    %s\nPontoon: %s",
				round, shorten(without(etcd, pontoon)), shorten(without(pontoon, etcd)))
		}
	}
}

// liveMessages describes the messages of a watch during concurrent writes. The order of the writes is arbitrary, so the
// result is sorted, and gives each event's revision relative to the revision in its message's header.
func (s *server) liveMessages(t *testing.T) (messages []string) {
	var writers sync.WaitGroup
	defer writers.Wait()
	ctx, cancel := context.WithTimeout(t.Context(), timeout)
	t.Cleanup(cancel)
	watchCtx, stop := context.WithCancel(ctx)
	defer stop()

	stream, err := pb.NewWatchClient(s.grpc).Watch(watchCtx)
	harness.Must(t, err)
	create := &pb.WatchCreateRequest{Key: []byte("live/"), RangeEnd: []byte("live0")}
	harness.Must(t, stream.Send(&pb.WatchRequest{RequestUnion: &pb.WatchRequest_CreateRequest{CreateRequest: create}}))
	_, err = stream.Recv()
	harness.Must(t, err)

	for writer := range liveWriters {
		writers.Go(func() {
			for i := range liveWrites {
				name := fmt.Sprintf("live/%d/%d/", writer, i)
				s.putTogether(ctx, t, name+"b", name+"c", name+"a")
				s.putTogether(ctx, t, "unwatched")
			}
		})
	}
	for left := 3 * liveWriters * liveWrites; left > 0; {
		r, err := stream.Recv()
		harness.Must(t, err)
		var events []string
		for _, e := range r.Events {
			events = append(events, fmt.Sprintf("%s@%d", e.Kv.Key, e.Kv.ModRevision-r.Header.Revision))
		}
		messages = append(messages, strings.Join(events, " "))
		left -= len(r.Events)
	}
	slices.Sort(messages)
	return messages
}

// putTogether puts the keys in one transaction, in the given order.
func (s *server) putTogether(ctx context.Context, t *testing.T, keys ...string) {
	txn := &pb.TxnRequest{}
	for _, key := range keys {
		put := &pb.RequestOp_RequestPut{RequestPut: &pb.PutRequest{Key: []byte(key)}}
		txn.Success = append(txn.Success, &pb.RequestOp{Request: put})
	}
	if _, err := pb.NewKVClient(s.grpc).Txn(ctx, txn); err != nil {
		t.Errorf("could not put %q: %v", keys, err)
	}
}
