package etcdapi

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"pontoon/internal/data/kv"
	"pontoon/internal/testing/effort"
)

// openAll returns a stream with a watch for each letter, whose confirmations have been sent.
func (n *testNode) openAll(t *testing.T, keys string) *steppedWatch {
	w := n.steppedWatch(directCall(t), t)
	for _, key := range keys {
		w.open(fmt.Sprintf(`key: "%c"`, key))
	}
	w.drain()
	return w
}

// putAll returns a put for each letter.
func putAll(keys string) (puts []kv.Command) {
	for _, key := range keys {
		puts = append(puts, kv.Command{Op: kv.OpPut, Key: string(key)})
	}
	return puts
}

func TestStreamIsInRevisionOrder(t *testing.T) {
	n := serve(t)
	w := n.openAll(t, "ab")
	w.open(`key: "c" filters: NODELETE`)
	w.want("2@1 created")
	n.Apply(putAll("bbcaab")...)
	w.want("1@2 put b=:2", "1@3 put b=:3", "2@4 put c=:4", "0@5 put a=:5", "0@6 put a=:6", "1@7 put b=:7")

	n.Apply(putAll("bab")...)
	w.request("progress_request {}")
	w.want("1@8 put b=:8", "0@9 put a=:9", "1@10 put b=:10", "-1@10")
}

// Even a stream that has fallen behind sorts its messages by the revisions in their headers.
func TestMergedMessagesAreInOrder(t *testing.T) {
	n := serve(t)
	w := n.openAll(t, "fs")
	n.Apply(putAll(strings.Repeat("s", 2*maxMerged) + "f" + strings.Repeat("s", maxMerged))...)
	messages := strings.Split(w.drain(), "; ")
	if len(messages) != 4 || !strings.Contains(messages[2], "put f") {
		t.Errorf("the watches received %q, want two messages with settings, the flag, and the remaining settings", messages)
	}
}

// The waiting messages of all watches count together.
func TestManyWatchesFallBehindTogether(t *testing.T) {
	const watches = 32
	for puts, want := range map[int]int{maxStreamLag / watches: maxStreamLag, maxStreamLag/watches + 1: watches} {
		n := serve(t)
		w := n.openAll(t, strings.Repeat("a", watches))
		n.Apply(putAll(strings.Repeat("a", puts))...)
		got := w.drain()
		if messages, events := strings.Count(got, "@"), strings.Count(got, "put"); messages != want || events != puts*watches {
			t.Errorf("%d puts caused %d events in %d messages, want %d in %d", puts, events, messages, puts*watches, want)
		}
	}
}

func TestLeasesThatExpireTogetherAreNotMerged(t *testing.T) {
	const leases = 900
	n := serve(t)
	for id := range int64(leases) {
		n.grant(t, id+1)
		n.do(t, kv.Command{Op: kv.OpPut, Key: fmt.Sprint("k", id), Lease: id + 1})
	}
	w := n.steppedWatch(directCall(t), t)
	w.open(`key: "k" range_end: "l"`)
	w.drain()
	for range leases { // one step of the clock may not end all of them
		n.pass(time.Hour)
	}
	got := w.drain()
	if messages, events := strings.Count(got, "@"), strings.Count(got, "delete"); messages != leases || events != leases {
		t.Errorf("the watch received %d deletes in %d messages, want %d of each", events, messages, leases)
	}
}

// A watch that is canceled during a round sends no more, and the others lose nothing.
func TestCancelDuringRound(t *testing.T) {
	n := serve(t)
	w := n.openAll(t, "ab")
	n.Apply(putAll("abab")...)
	w.planRound()
	w.takeTurn()
	w.request("cancel_request {watch_id: 0}")
	w.open(`key: "a"`)
	n.Apply(putAll("a")...)
	w.want("0@2 put a=:2", `0@2 canceled 0 ""`, "2@5 created", "1@3 put b=:3", "1@5 put b=:5", "2@6 put a=:6")
}

// The order also holds while the hub is publishing, and while the client requests progress notifications.
func TestOrderDuringPublication(t *testing.T) {
	const keys = "abcdefgh"
	n := serve(t)
	w := n.watch(t)
	for i, key := range keys {
		r := &pb.WatchCreateRequest{Key: []byte{byte(key)}}
		if i%4 == 0 { // the hub queues the messages of such watches separately
			r.Filters = []pb.WatchCreateRequest_FilterType{pb.WatchCreateRequest_NODELETE}
		}
		w.create(r)
		w.want(fmt.Sprintf("%d@1 created", i))
	}

	random := rand.New(rand.NewPCG(1, 0))
	next := int64(2)
	for round := range effort.Pick(100, 2000) {
		var puts []kv.Command
		for range 1 + random.IntN(maxWatchLag) {
			puts = append(puts, kv.Command{Op: kv.OpPut, Key: string(keys[random.IntN(len(keys))])})
		}
		if round%2 == 0 {
			w.progress()
		}
		for batch := range slices.Chunk(puts, 1+random.IntN(len(puts))) {
			n.Apply(batch...)
		}
		for end := next + int64(len(puts)); next < end; {
			r, err := w.Recv()
			if err != nil {
				t.Fatal(err)
			}
			if len(r.Events) == 0 {
				continue
			}
			if len(r.Events) != 1 || r.Events[0].Kv.ModRevision != next {
				t.Fatalf("the stream received %s, want only revision %d", show(r), next)
			}
			next++
		}
	}
}
