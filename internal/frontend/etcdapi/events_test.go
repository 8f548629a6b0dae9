package etcdapi

import (
	"fmt"
	"slices"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// However many fragments a revision has, its events are read only twice: to measure them, and to encode them.
func TestFragmentsReadEventsTwice(t *testing.T) {
	var keys []string
	for i := range 1000 {
		keys = append(keys, fmt.Sprint("key", i))
	}
	reads := 0
	events := func(yield func(*history.Event) bool) {
		for _, key := range keys {
			reads++
			if !yield(&history.Event{Revision: 2, Entry: record.Entry{Key: key, ModRevision: 2}}) {
				return
			}
		}
	}
	m := eventMessage{WatchResponse: &pb.WatchResponse{}, fragmentBytes: 500}
	m.load(&oneWatch{fragment: true}, events, nil)

	var got []string
	m.sendFragments(func(proto.Message) {
		var r pb.WatchResponse
		if err := proto.Unmarshal(m.append(nil), &r); err != nil {
			t.Fatal(err)
		}
		for _, e := range r.Events {
			got = append(got, string(e.Kv.Key))
		}
	})
	if !slices.Equal(got, keys) {
		t.Errorf("the fragments have the keys %q, want %q", got, keys)
	}
	if len(m.fragments) < 10 || reads != 2*len(keys) {
		t.Errorf("%d fragments needed %d reads, want many fragments and %d reads", len(m.fragments), reads, 2*len(keys))
	}
}
