package etcdapi

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/fairshare"
	"pontoon/internal/testing/poll"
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
	m := eventMessage{WatchResponse: &pb.WatchResponse{}, fragmentBytes: 500, maxMemory: 1 << 20}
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

// A revision that would not fit in memory is sent in fragments, although the client has not asked for them.
func TestTooLargeRevisionIsFragmented(t *testing.T) {
	const keys, valueBytes = 100, 100_000
	n := newTestNode()
	n.startAs(t, n, func(l *frontend.Limits) { l.Memory = fairshare.NewMemory(2 << 20) })
	n.Apply(putsOf(keys, valueBytes))

	c := n.dial(t, clientv3.Config{MaxCallRecvMsgSize: int(n.server.core.limits.MaxResult())})
	ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
	defer cancel()
	r := <-c.Watch(ctx, "0", clientv3.WithFromKey(), clientv3.WithRev(2))
	if len(r.Events) != keys {
		t.Errorf("the client has joined %d events, with the error %v; want %d", len(r.Events), r.Err(), keys)
	}
}

// Another client would take a fragment for a whole revision. It gets fragments only if it has asked for them. Otherwise
// its watch ends as compacted, both in a replay and for a new change, and can continue after that revision.
func TestTooLargeRevisionEndsOtherWatches(t *testing.T) {
	const keys, valueBytes = 100, 100_000
	n := newTestNode()
	n.startAs(t, n, func(l *frontend.Limits) { l.Memory = fairshare.NewMemory(2 << 20) })
	watch := func(options string) *steppedWatch {
		w := n.steppedWatch(directCall(t), t)
		w.open(`key: "0" range_end: "z" ` + options)
		return w
	}
	live := watch("")
	live.want("0@1 created")
	n.Apply(putsOf(keys, valueBytes))
	n.put(t, "k", "v")

	const compacted = `0@2 canceled 3 "etcdserver: mvcc: required revision has been compacted"`
	live.want(compacted)
	watch("start_revision: 2").want("0@3 created", compacted)
	watch("start_revision: 3").want("0@3 created", "0@3 put k=v:3")
	if got := strings.Count(watch("start_revision: 2 fragment: true").drain(), "put "); got != keys+1 {
		t.Errorf("a watch that has asked for fragments got %d events, want %d", got, keys+1)
	}
}
