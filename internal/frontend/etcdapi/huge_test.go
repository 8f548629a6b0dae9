package etcdapi

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
	"google.golang.org/grpc"

	"pontoon/internal/base/space"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/fairshare"
	"pontoon/internal/testing/poll"
)

// A response that is larger than the whole budget neither waits for other clients' responses nor delays them.
func TestHugeResponseDelaysNobody(t *testing.T) {
	const keys, valueBytes = 60, 100_000
	list := parse[pb.TxnRequest](t, `success {request_range {key: "0" range_end: "a"}}`) // it copies the values
	watch := parse[pb.WatchRequest](t, `create_request {key: "0" range_end: "a" start_revision: 2}`)
	for path, request := range map[string]any{pb.KV_Txn_FullMethodName: list, pb.Watch_Watch_FullMethodName: watch} {
		t.Run(path, func(t *testing.T) {
			n := newTestNode()
			n.startAs(t, n, func(l *frontend.Limits) { l.Memory = fairshare.NewMemory(space.MinBuffer) })
			n.Apply(putsOf(keys, valueBytes))
			responses := &n.server.core.limits.Memory.Responses
			responses.Force("", valueBytes) // steady readers never leave the budget empty
			ctx, cancel := context.WithTimeout(t.Context(), poll.Timeout)
			defer cancel()

			options := []grpc.DialOption{grpc.WithStaticStreamWindowSize(64 << 10)}
			conn := n.dial(t, clientv3.Config{DialOptions: options}).ActiveConnection()
			slow, err := conn.NewStream(ctx, &grpc.StreamDesc{ServerStreams: true}, path, grpc.MaxCallRecvMsgSize(frontend.LargestResult))
			if err != nil {
				t.Fatal(err)
			}
			if err := slow.SendMsg(request); err != nil {
				t.Fatal(err)
			}
			poll.Until(t, "the huge response to be reserved", func() bool { return responses.Huge.Used() > keys*valueBytes })

			if _, err := n.dial(t, clientv3.Config{}).Get(ctx, "0"); err != nil {
				t.Errorf("another client's get returned %v, want its value", err)
			}
			if responses.Huge.Used() == 0 {
				t.Error("the huge response was dropped, want the get to be served beside it")
			}
			cancel()
			poll.Until(t, "the memory to be released", func() bool {
				return responses.Huge.Used() == 0 && responses.Used() == valueBytes
			})
		})
	}
}

// largeWrites returns writes of the key "k" whose responses contain the value of the key "0".
func largeWrites(t *testing.T, n *testNode) map[string]func() error {
	c := n.dial(t, clientv3.Config{})
	txn := func(get clientv3.Op) func() error {
		return func() error { return errorOf(c.Txn(t.Context()).Then(get, clientv3.OpPut("k", "")).Commit()) }
	}
	asJSON := func() error {
		const body = `{"success":[{"request_range":{"key":"MA=="}},{"request_put":{"key":"aw=="}}]}`
		w := httptest.NewRecorder()
		n.server.ServeHTTP(w, httptest.NewRequest(http.MethodPost, "/v3/kv/txn", strings.NewReader(body)))
		if w.Code != http.StatusOK {
			return fmt.Errorf("status %d: %s", w.Code, w.Body)
		}
		return nil
	}
	return map[string]func() error{
		"a transaction":                        txn(clientv3.OpGet("0")),
		"a transaction with an older revision": txn(clientv3.OpGet("0", clientv3.WithRev(2))),
		"a transaction as JSON":                asJSON,
	}
}

// Reads and watches that have used up the memory for responses do not delay the response to a write.
func TestWriteDoesNotWaitForReaders(t *testing.T) {
	n := serve(t)
	n.Apply(putsOf(1, 2*smallResponse))
	memory := n.server.core.limits.Memory
	n.exhaust(t, &memory.Responses)
	for name, write := range largeWrites(t, n) {
		if err := write(); err != nil {
			t.Errorf("%s returned %v, want it to succeed", name, err)
		}
	}

	c := n.dial(t, clientv3.Config{})
	if _, err := c.Put(t.Context(), "0", strings.Repeat("v", 2*tinyResponse), clientv3.WithPrevKV()); err != nil {
		t.Errorf("a put with a large previous value returned %v, want it to succeed", err)
	}
	n.onNextProposal(func() { fill(&memory.Calls) }) // as in a burst of writes
	if _, err := c.Put(t.Context(), "0", "", clientv3.WithPrevKV()); err != nil {
		t.Errorf("a put with a small previous value returned %v, want it to succeed", err)
	}
	poll.Until(t, "the memory to be released", func() bool { return memory.Writes.Used() == 0 })
}

// If other writes have used up their memory too, an applied write waits as long as its client does.
func TestAppliedWriteDoesNotTimeOut(t *testing.T) {
	t.Parallel()
	const timeout = 500 * time.Millisecond
	n := newTestNode()
	n.startAs(t, n, func(l *frontend.Limits) {
		l.DefaultTimeout = timeout
		l.MaxTimeout = timeout
	})
	n.Apply(putsOf(1, 2*smallResponse), kv.Command{Op: kv.OpPut, Key: "k"})
	memory := n.server.core.limits.Memory
	n.exhaust(t, &memory.Responses)
	release := fill(&memory.Writes)
	writes := largeWrites(t, n)
	ended := make(chan error, len(writes))
	for _, write := range writes {
		go func() { ended <- write() }()
	}
	poll.Until(t, "the writes to wait or end", func() bool { return memory.Writes.WaitingClaims()+len(ended) == len(writes) })
	time.Sleep(2 * timeout) // The timeouts have to pass, and no event signals that.
	if len(ended) > 0 {
		t.Fatalf("a write ended with %v, want it to wait for memory", <-ended)
	}

	release()
	for range writes {
		if err := <-ended; err != nil {
			t.Errorf("a write returned %v, want it to succeed", err)
		}
	}
	poll.Until(t, "the memory to be released", func() bool { return memory.Writes.Used()+memory.Results.Used() == 0 })
}

// When memory is low, requests that keep old values are aborted, but not an applied write that waits for its turn.
func TestWaitingWriteIsNotAborted(t *testing.T) {
	t.Parallel()
	n := serve(t)
	n.Apply(putsOf(1, 2*smallResponse), kv.Command{Op: kv.OpPut, Key: "k"})
	limits := &n.server.core.limits
	core, aborts := observer.New(zap.WarnLevel)
	limits.MaxHeap = 1
	limits.AbortLog = zap.New(core)
	n.exhaust(t, &limits.Memory.Responses)
	release := fill(&limits.Memory.Writes)
	writes := largeWrites(t, n)
	ended := make(chan error, len(writes))
	for _, write := range writes {
		go func() { ended <- write() }()
	}
	poll.Until(t, "the writes to wait", func() bool { return limits.Memory.Writes.WaitingClaims() == len(writes) })

	var aborted atomic.Bool
	defer frontend.NewPin(n, limits, func() { aborted.Store(true) }).Begin().Release()
	poll.Until(t, "a later request to be aborted", func() bool {
		n.Apply(kv.Command{Op: kv.OpPut, Key: "0"}, kv.Command{Op: kv.OpEraseHistory})
		return aborted.Load()
	})
	if aborts.Len() != 1 {
		t.Errorf("%d requests were aborted, want only the later one", aborts.Len())
	}

	release()
	for range writes {
		if err := <-ended; err != nil {
			t.Errorf("a write returned %v, want it to succeed", err)
		}
	}
}
