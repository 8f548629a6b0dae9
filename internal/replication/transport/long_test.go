//go:build long

package transport

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/testing/poll"
)

// A snapshot may take longer than any other request.
func TestSlowSnapshotArrives(t *testing.T) {
	quick(t, &RequestTimeout, time.Second)
	e := newEnd(t, 1)
	const length = 1000
	ticker := time.NewTicker(RequestTimeout / 5)
	defer ticker.Stop()
	slow := &pacedReader{io.LimitReader(zeros{}, length), ticker.C, length / 10} // takes twice the timeout
	body := io.MultiReader(bytes.NewReader(snapshotHead(t, raftpb.MsgSnap)), slow)
	if status, text := e.post(t, "/raft/snapshot", body); status != 204 {
		t.Fatalf("status %d %s", status, text)
	}
	if got := <-e.node.files; got != length {
		t.Errorf("received %d bytes, want %d", got, length)
	}
}

// Idle members open no connections and send no DNS queries, although they ask for each other's status, and rafthttp
// probes its peers every 4 s.
func TestIdleMembersOpenNoConnections(t *testing.T) {
	t.Parallel()
	var modes sync.WaitGroup
	defer modes.Wait()
	for name, calls := range securityModes(t) {
		modes.Go(func() {
			t.Run(name, func(t *testing.T) {
				dns := newTestDNS("127.0.0.1")
				a, b := connectedByName(t, dns, calls)
				idle := func(d time.Duration) {
					tick := time.NewTicker(time.Second)
					defer tick.Stop()
					for start := time.Now(); time.Since(start) < d; <-tick.C {
						poll.Until(t, "a response", func() bool { return a.answers(t, b) && b.answers(t, a) })
					}
				}
				idle(5 * time.Second) // the probers connect
				conns, lookups := a.port.accepted.Load()+b.port.accepted.Load(), dns.lookups.Load()
				idle(9 * time.Second)
				conns, lookups = a.port.accepted.Load()+b.port.accepted.Load()-conns, dns.lookups.Load()-lookups
				if conns != 0 || lookups != 0 {
					t.Errorf("%d new connections and %d lookups, want none", conns, lookups)
				}
			})
		})
	}
}

// Lookups may take longer than the timeouts of requests and connections.
func TestSlowLookups(t *testing.T) {
	t.Parallel()
	for name, request := range map[string]func(t *testing.T, a, b *end) bool{
		"Get": func(t *testing.T, a, b *end) bool { return a.answers(t, b) },
		"Query": func(t *testing.T, a, b *end) bool {
			_, err := a.Call.Query(t.Context(), b.named())
			return err == nil
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dns := newTestDNS("127.0.0.1")
			dns.set(func(context.Context) ([]string, error) {
				<-time.After(5 * time.Second)
				return []string{"127.0.0.1"}, nil
			})
			a, b := dns.newEnd(t, 1, PeerClient{}), dns.newEnd(t, 2, PeerClient{})
			a.AddPeer(b.ID, []string{b.named()})
			if !request(t, a, b) {
				t.Error("the first request failed")
			}
			poll.Until(t, "streams", func() bool { return !a.ActiveSince(b.ID).IsZero() })
		})
	}
}

// If a handler takes longer than the read timeout, net/http cancels all later requests on its connection. Callers must
// not keep that connection.
func TestCanceledConnectionIsClosed(t *testing.T) {
	t.Parallel()
	a, b := newEnd(t, 1), newEnd(t, 2)
	var waited atomic.Bool
	srv := httptest.NewUnstartedServer(b.Handler(map[string]http.HandlerFunc{
		"GET /canceled": func(w http.ResponseWriter, r *http.Request) {
			if !waited.Swap(true) {
				<-r.Context().Done()
			}
			fmt.Fprint(w, r.Context().Err() != nil)
		},
	}))
	srv.Listener = &peerListener{Listener: srv.Listener}
	srv.Start()
	t.Cleanup(func() { a.Stop(); b.Stop(); srv.Close() })
	a.AddPeer(b.ID, []string{srv.URL})
	canceled := false
	for range 3 {
		if err := a.call(t.Context(), b.ID, call{method: http.MethodGet, url: "/canceled"}, &canceled); err != nil {
			t.Fatal(err)
		}
	}
	if canceled {
		t.Error("the third request is still canceled")
	}
}
