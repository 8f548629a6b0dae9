//go:build long

package transport

import (
	"context"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"

	"pontoon/internal/testing/poll"
)

// Except for MonitorConnections, idle members open no connections and send no DNS queries, although they ask for each
// other's status, and rafthttp sends a request to each peer every 4 s.
//
// The test is not parallel: on a busy machine, the other tests can delay a call until it times out, which closes its
// connection.
func TestIdleMembersOpenNoConnections(t *testing.T) {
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
				time.Sleep(5 * time.Second) // a slow DNS server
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

// If a peer stops responding without closing its connections, as after a power failure, the
// transport reconnects without waiting for a TCP timeout.
func TestReconnectToSilentPeer(t *testing.T) {
	quick(t, &PeerTimeout, 100*time.Millisecond)
	e, asked := newEnd(t, 1), make(chan string, 64)
	e.AddPeer(2, []string{hung(t, asked)})
	count := map[string]int{}
	poll.Until(t, "new streams", func() bool {
		e.beat(2)
		for len(asked) > 0 {
			count[<-asked]++
		}
		return count["/raft/stream/msgapp/1"] > 1 && count["/raft/stream/message/1"] > 1
	})
}

// Reconnect replaces all connections to a peer that responds.
func TestReconnectToResponsivePeer(t *testing.T) {
	t.Parallel()
	e, asked := newEnd(t, 1), make(chan string, 64)
	e.AddPeer(2, []string{hung(t, asked)})
	streams := func() {
		t.Helper()
		var got []string
		for len(got) < 2 {
			if path := <-asked; strings.HasPrefix(path, rafthttp.RaftStreamPrefix) {
				got = append(got, path)
			}
		}
		slices.Sort(got)
		if want := []string{"/raft/stream/message/1", "/raft/stream/msgapp/1"}; !slices.Equal(got, want) {
			t.Fatalf("connected to %q, want %q", got, want)
		}
	}
	streams()
	e.Reconnect(2)
	streams()
}

// While new connections fail, a member keeps those that are open, even if the peer does not respond to a message.
func TestOpenConnectionsAreKept(t *testing.T) {
	quick(t, &PeerTimeout, 100*time.Millisecond)
	for name, calls := range securityModes(t) {
		t.Run(name, func(t *testing.T) {
			a, b := connectedByName(t, newTestDNS("127.0.0.1"), calls)
			poll.Until(t, "a response", func() bool { return a.answers(t, b) })
			a.port.rejecting.Store(true)
			b.port.rejecting.Store(true)
			old := a.link(b.ID)
			a.Reconnect(b.ID)
			if id := calls[0].Identity; id != nil {
				id.Changed <- struct{}{} // as after a renewal
			}
			a.beat(2)
			poll.Until(t, "attempts to connect", func() bool { return b.port.rejected.Load() >= 5 })
			poll.Until(t, "the peer to count as disconnected", func() bool { return a.ActiveSince(b.ID).IsZero() })
			if a.link(b.ID) != old || !a.answers(t, b) {
				t.Fatal("the connections were closed")
			}
			exchange(t, a, b)
		})
	}
}
