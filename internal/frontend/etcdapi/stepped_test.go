package etcdapi

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"testing"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/data/kv"
)

// steppedWatch is a stream of watches without goroutines. The test decides when events are sent, so it can also check
// that a message is not sent.
type steppedWatch struct {
	pb.Watch_WatchServer
	*watchStream
	t    *testing.T
	call context.Context
	sent []string // since the last call of drain
}

func (n *testNode) steppedWatch(ctx context.Context, t *testing.T) *steppedWatch {
	c, err := n.server.core.caller(ctx)
	if err != nil {
		t.Fatal(err)
	}
	w := &steppedWatch{t: t, call: ctx}
	w.watchStream = n.server.services.watch.newWatchStream(c, w)
	return w
}

func (w *steppedWatch) Context() context.Context { return w.call }

func (w *steppedWatch) SendMsg(m any) error {
	var r pb.WatchResponse
	data, err := appendMessage(nil, m.(proto.Message))
	err = errors.Join(err, proto.Unmarshal(data, &r))
	w.sent = append(w.sent, show(&r))
	return err
}

func (w *steppedWatch) request(text string) { w.handle(parse[pb.WatchRequest](w.t, text)) }
func (w *steppedWatch) open(options string) { w.request("create_request {" + options + "}") }

// drain sends everything that is pending, and returns the new messages.
func (w *steppedWatch) drain() (messages string) {
	for len(w.ready.watches) > 0 {
		w.sendReady()
	}
	messages, w.sent = strings.Join(w.sent, "; "), nil
	return messages
}

func (w *steppedWatch) want(messages ...string) {
	w.t.Helper()
	if got, want := w.drain(), strings.Join(messages, "; "); got != want {
		w.t.Fatalf("got  %s\nwant %s", got, want)
	}
}

// A canceled watch has no reservation, so it must not wait for its turn behind a slow client's other watches.
func TestCanceledWatchIsNotKept(t *testing.T) {
	w := serve(t).steppedWatch(directCall(t), t)
	w.open(`key: "a"`)
	w.request("cancel_request {}")
	if len(w.ready.watches) > 0 {
		t.Error("the watch is still ready")
	}
}

// A watch gets only the events that it selects, both from its queue and from the history.
func TestWatchFilters(t *testing.T) {
	for options, want := range map[string]struct{ live, replayed string }{
		`key: "a"`:                            {"0@3 put a=3:3; 0@5 delete a=:5", "0@5 put a=3:3 delete a=:5"},
		`key: "a" filters: NOPUT`:             {"0@5 delete a=:5", "0@5 delete a=:5"},
		`key: "a" filters: NODELETE`:          {"0@3 put a=3:3", "0@5 put a=3:3"},
		`key: "a" filters: [NOPUT, NODELETE]`: {},
		`key: "a" filters: [NODELETE, NOPUT]`: {},
		`key: "b" range_end: "c"`:             {"0@4 put b=4:4", "0@5 put b=4:4"},
		``:                                    {"0@2 put \x00=2:2", "0@5 put \x00=2:2"}, // an empty key means the lowest key
	} {
		n := serve(t)
		live, late := n.steppedWatch(directCall(t), t), n.steppedWatch(directCall(t), t)
		live.open(options)
		live.want("0@1 created")
		n.put(t, "\x00", "2", "a", "3", "b", "4")
		n.do(t, kv.Command{Op: kv.OpDelete, Key: "a"})
		live.want(want.live)
		late.open(options + " start_revision: 2")
		late.want(strings.TrimSuffix("0@5 created; "+want.replayed, "; "))
	}
}

// A watch gets all queued events without waiting for another change, even if they need several messages.
func TestWatchEmptiesQueue(t *testing.T) {
	n := serve(t)
	w := n.steppedWatch(directCall(t), t)
	w.open(`key: "a"`)
	w.want("0@1 created")
	for range 200 {
		n.put(t, "a", "")
	}
	if got := strings.Count(w.drain(), "put"); got != 200 {
		t.Errorf("got %d events, want 200", got)
	}
}

// A watch gets each revision in its own message, whose header has that revision, unless too many are waiting.
func TestOneRevisionPerMessage(t *testing.T) {
	for name, tt := range map[string]struct {
		puts, valueBytes, perMessage int
	}{
		"as many as may wait":           {puts: 128, perMessage: 1},
		"one more":                      {puts: 129, perMessage: maxMerged},
		"more bytes than a queue holds": {puts: 60, valueBytes: 60 << 10, perMessage: 1},
	} {
		n := serve(t)
		w := n.steppedWatch(directCall(t), t)
		w.open(`key: "a"`)
		w.want("0@1 created")
		value := strings.Repeat("v", tt.valueBytes)
		var want []string
		merged := ""
		for i := range tt.puts {
			n.put(t, "a", value, "unwatched", "")
			revision := 2 + 2*i
			merged += fmt.Sprintf(" put a=:%d", revision)
			if (i+1)%tt.perMessage == 0 || i+1 == tt.puts {
				want = append(want, fmt.Sprintf("0@%d%s", revision, merged))
				merged = ""
			}
		}
		if got := strings.ReplaceAll(w.drain(), "v", ""); got != strings.Join(want, "; ") {
			t.Errorf("%s: the watch received\n%s\nwant\n%s", name, got, strings.Join(want, "; "))
		}
	}
}

// A watch that is far behind catches up with merged messages, even after its queue has overflowed.
func TestDroppedWatchIsMerged(t *testing.T) {
	n := serve(t)
	n.Hub.SetQueue(1, 1<<20)
	w := n.steppedWatch(directCall(t), t)
	w.open(`key: "a"`)
	w.want("0@1 created")
	for range 200 {
		n.put(t, "a", "")
	}
	if got := strings.Count(w.drain(), "@"); got != 2 {
		t.Errorf("the watch received %d messages, want one from its queue and one from the history", got)
	}
}

// The response to a progress request follows the waiting events, even though each needs its own message.
func TestProgressAfterWaitingEvents(t *testing.T) {
	n := serve(t)
	w := n.steppedWatch(directCall(t), t)
	w.open(`key: "a"`)
	for range maxWatchLag {
		n.put(t, "a", "")
	}
	w.request("progress_request {}")
	if got, want := w.drain(), "0@129 put a=:129; -1@129"; !strings.HasSuffix(got, want) {
		t.Errorf("the watch received %s, want it to end with %s", got, want)
	}
}

// A new watch gets every change after the revision in its first message, even one that is compacted before it is sent.
func TestNewWatchMissesNothing(t *testing.T) {
	n := serve(t)
	w := n.steppedWatch(directCall(t), t)
	n.OnSync = func() { n.put(t, "a", "2") } // while the watch is being created
	w.open(`key: "a"`)
	n.put(t, "a", "3", "a", "4")
	n.do(t, kv.Command{Op: kv.OpCompact, Revision: 4})
	w.want("0@2 created", "0@3 put a=3:3", "0@4 put a=4:4") // no progress notification, because none was requested
}

// A replay is split into fragments only where a message would be too large. No fragment is empty.
func TestReplayFragments(t *testing.T) {
	n := serve(t)
	large := strings.Repeat("v", maxRequest)
	n.do(t, txnCommand(kv.TxnOp{Op: kv.OpPut, Key: "a", Value: []byte(large)},
		kv.TxnOp{Op: kv.OpPut, Key: "b"}, kv.TxnOp{Op: kv.OpPut, Key: "c"}))
	w := n.steppedWatch(directCall(t), t)
	w.open(`key: "a" range_end: "z" start_revision: 2 fragment: true`)
	if got := strings.Replace(w.drain(), large, "v", 1); got != "0@2 created; 0@2 put a=v:2 …; 0@2 put b=:2 put c=:2" {
		t.Errorf("got %.200s", got)
	}
}

// A client may accept no larger messages than the member does, so a lower limit for requests also applies to fragments.
func TestFragmentsFollowRequestLimit(t *testing.T) {
	n := serve(t)
	n.server.core.limits.Etcd.RequestBytes = 100 << 10
	value := make([]byte, 400<<10)
	n.Apply(txnCommand(kv.TxnOp{Op: kv.OpPut, Key: "a", Value: value}, kv.TxnOp{Op: kv.OpPut, Key: "b", Value: value}))
	w := n.steppedWatch(directCall(t), t)
	w.open(`key: "a" range_end: "z" start_revision: 2 fragment: true`)
	if got := strings.ReplaceAll(w.drain(), string(value), "v"); got != "0@2 created; 0@2 put a=v:2 …; 0@2 put b=v:2" {
		t.Errorf("got %.200s, want two fragments", got)
	}
}

// Only watches that request progress notifications get them, and only after a period without events.
func TestProgressOnlyWhenIdle(t *testing.T) {
	n := serve(t)
	w := n.steppedWatch(directCall(t), t)
	w.open(`key: "a" progress_notify: true`)
	w.open(`key: "b"`)
	n.put(t, "a", "2")
	w.want("0@1 created", "1@1 created", "0@2 put a=2:2")
	w.sendIdleProgress()
	w.want()
	w.sendIdleProgress()
	w.want("0@2")
}

// Watches that are canceled or rejected release their memory. Their IDs are not reused.
func TestEndedWatchesAreReleased(t *testing.T) {
	n := serve(t)
	ctx, leave := context.WithCancel(directCall(t))
	defer leave()
	w, memory := n.steppedWatch(ctx, t), &n.server.core.limits.Memory.Streams
	tooMany := fmt.Sprintf("canceled 0 %q", rpctypes.ErrGRPCRequestTooManyRequests)
	n.put(t, "a", "2", "a", "3")
	n.do(t, kv.Command{Op: kv.OpCompact, Revision: 3})
	w.open(`key: "a" start_revision: 2`)
	w.want("0@3 created", fmt.Sprintf("0@3 canceled 3 %q", rpctypes.ErrCompacted))
	w.open(`key: "a"`)
	w.want("1@3 created")
	w.request("cancel_request {watch_id: 1}")
	w.request("cancel_request {watch_id: 1}")
	w.want(`1@3 canceled 0 ""`)
	memory.Force("", memory.Limit)
	w.open(`key: "a"`)
	w.want("-1@3 created " + tooMany)
	memory.Release("", memory.Limit)
	w.open(`key: "a"`)
	w.want("2@3 created")
	leave()
	w.sendEvents() // returns immediately
	w.open(`key: "a"`)
	w.want()
	if n.Hub.Len() != 0 || memory.Used() != 0 {
		t.Errorf("%d watchers and %d bytes are still in use", n.Hub.Len(), memory.Used())
	}
}

// When a member stops, its streams end with an error that makes clients resume on another member.
func TestWatchEndsWithMember(t *testing.T) {
	for _, options := range []string{`key: "a"`, `key: "a" start_revision: 1`} {
		n := serve(t)
		w := n.steppedWatch(directCall(t), t)
		w.open(options)
		n.Hub.Close()
		w.want("0@1 created")
		if err := n.server.core.fail(w.ctx, context.Cause(w.ctx)); !errors.Is(err, rpctypes.ErrGRPCStopped) {
			t.Errorf("%s: %v", options, err)
		}
	}
}
