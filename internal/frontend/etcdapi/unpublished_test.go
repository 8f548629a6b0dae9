package etcdapi

import (
	"fmt"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"

	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/watch"
)

// do runs a command.
func (n *testNode) do(t testing.TB, c kv.Command) {
	t.Helper()
	if _, err := n.Propose(t.Context(), &c); err != nil {
		t.Fatal(err)
	}
}

// A client that has received a progress message for a revision resumes after it. So the message must not contain a
// revision whose events the client has not received.
func TestProgressIsNotAheadOfEvents(t *testing.T) {
	n := serve(t)
	w := n.watch(t)
	w.create(&pb.WatchCreateRequest{Key: []byte("a")})
	w.want("0@1 created")
	n.put(t, "a", "2")
	w.want("0@2 put a=2:2")
	n.Lagging.Store(true)
	n.put(t, "a", "3")
	w.progress()
	w.want("-1@2")
	n.Publish()
	w.want("0@3 put a=3:3")
}

// The same for messages that the client has not requested. A watch that has not reached its first revision gets none:
// its client would resume too early.
func TestIdleProgress(t *testing.T) {
	n := newTestNode()
	n.start(t)
	n.server.services.watch.progressEvery = 5 * time.Millisecond
	w := n.watch(t)
	w.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 5, ProgressNotify: true})
	w.create(&pb.WatchCreateRequest{Key: []byte("a"), ProgressNotify: true})
	w.want("0@1 created", "1@1 created", "1@1", "1@1", "1@1")
	n.Lagging.Store(true)
	n.put(t, "b", "2")
	w.want("1@1", "1@1", "1@1")
}

// A progress notification may find that the first revision of a watch is reached. The watch then continues.
func TestIdleProgressAtFirstRevision(t *testing.T) {
	n := newTestNode()
	n.start(t)
	n.server.services.watch.progressEvery = 5 * time.Millisecond
	w := n.watch(t)
	w.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 3, ProgressNotify: true})
	w.want("0@1 created")
	n.put(t, "b", "2", "b", "3")
	w.want("0@3")
	n.put(t, "a", "4")
	got := "0@3"
	for got == "0@3" {
		got = w.next()
	}
	if got != "0@4 put a=4:4" {
		t.Errorf("got %s", got)
	}
}

// A replay sends long histories in parts, but never splits a revision: the client resumes after the last revision that
// it has received.
func TestReplayKeepsRevisionsWhole(t *testing.T) {
	n := serve(t)
	large := []byte(strings.Repeat("x", watch.BatchBytes/2+1))
	txn := &kv.Txn{}
	for _, key := range []string{"a", "b", "c"} {
		txn.Then = append(txn.Then, kv.TxnOp{Op: kv.OpPut, Key: key, Value: large})
	}
	n.Lagging.Store(true)
	n.do(t, kv.Command{Op: kv.OpTxn, Txn: txn})
	w := n.watch(t)
	w.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte{0}, StartRevision: 2})
	w.want("0@2 created")
	r, err := w.Recv()
	if err != nil {
		t.Fatal(err)
	}
	if r.Header.Revision != 2 || len(r.Events) != 3 {
		t.Errorf("got %d events of revision %d, want all 3 of revision 2", len(r.Events), r.Header.Revision)
	}
}

// A watch that has received everything gets all later changes, even if they leave the history before they are published:
// because a command exceeds it, because a client erases it, or because a restore skips revisions.
func TestWatchOutlivesHistory(t *testing.T) {
	n := serve(t)
	w := n.watch(t)
	w.create(&pb.WatchCreateRequest{Key: []byte("a"), RangeEnd: []byte("b"), PrevKv: true})
	w.create(&pb.WatchCreateRequest{Key: []byte("other"), ProgressNotify: true})
	w.want("0@1 created", "1@1 created")
	n.Lagging.Store(true)
	n.put(t, "a/1", "x", "a/2", "x", "b", "x") // revisions 2 to 4
	n.do(t, kv.Command{Op: kv.OpEraseHistory})
	n.do(t, kv.Command{Op: kv.OpLimitHistory, Limits: &history.Limits{}})
	n.do(t, kv.Command{Op: kv.OpDeleteRange})
	n.do(t, kv.Command{Op: kv.OpBumpRevision, Revision: 100})
	n.Publish()
	const events = " put a/1=x:2 put a/2=x:3 delete a/1=:5 was x delete a/2=:5 was x"
	got := ""
	for progress := false; len(got) < len(events) || !progress; { // in any order, and the events in any number of parts
		message := w.next()
		if _, part, has := strings.Cut(message, " "); has && message[0] == '0' {
			got += " " + part
		}
		progress = progress || message == "1@100"
	}
	if got != events {
		t.Errorf("got%s", got)
	}
}

// A progress message is never older than an event of its watch, even if another watch is behind. Otherwise, the client
// would receive the event again when it resumes.
func TestProgressIsNotBehindEvents(t *testing.T) {
	n := serve(t)
	w := n.watch(t)
	w.create(&pb.WatchCreateRequest{Key: []byte("a")})
	w.want("0@1 created")
	n.Lagging.Store(true)
	n.put(t, "a", "2")
	w.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 2})
	w.want("1@2 created", "1@2 put a=2:2")
	w.progress()
	switch got := w.next(); got {
	case "0@1":
		w.want("1@2")
	case "1@2":
		w.want("0@1")
	default:
		t.Errorf("got %s", got)
	}
}

// A requested progress notification covers acknowledged writes, even if they have not reached the watchers yet.
func TestProgressCoversAcknowledgedWrites(t *testing.T) {
	n := newTestNode()
	n.OnFlush = n.Publish
	n.start(t)
	w := n.watch(t)
	w.create(&pb.WatchCreateRequest{Key: []byte("a")})
	w.want("0@1 created")
	n.Lagging.Store(true)
	n.put(t, "b", "2")
	w.progress()
	w.want("-1@2")
}

// An idle watch whose start was in the future has missed nothing when the history is shortened, even if the hub learns
// of both at once.
func TestFutureWatchSurvivesCompaction(t *testing.T) {
	other := kv.Command{Op: kv.OpPut, Key: "other"}
	for _, op := range []kv.Op{kv.OpCompact, kv.OpDropHistory, kv.OpEraseHistory, kv.OpBumpRevision} {
		n := serve(t)
		for range maxReplays { // the watch must not depend on a timely replay
			n.server.services.watch.replays <- struct{}{}
		}
		w := n.watch(t)
		w.create(&pb.WatchCreateRequest{Key: []byte("a"), StartRevision: 3})
		w.want("0@1 created")
		n.Apply(other, other, other, other, kv.Command{Op: op, Revision: 9})
		for range maxReplays {
			<-n.server.services.watch.replays
		}
		n.put(t, "a", "new")
		w.want(fmt.Sprintf("0@%d put a=new:%[1]d", n.Changes().Revision()))
	}
}
