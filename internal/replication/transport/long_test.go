//go:build long

package transport

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"

	"pontoon/internal/base/membership"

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

// If a peer disappears while it receives a snapshot, or before it responds, the snapshot is
// reported as failed. Until then, raft does not send anything else to the peer.
func TestSnapshotToVanishedPeer(t *testing.T) {
	quick(t, &SnapshotTimeout, 200*time.Millisecond)
	for what, size := range map[string]int64{"during the transfer": 64 << 20, "before the response": 1} {
		e := newEnd(t, 1)
		e.AddPeer(2, []string{hung(t, nil)})
		m := snapMessage(2, size)
		sent := make(chan bool, 1)
		e.SendSnapshot(m, func(ok bool) { sent <- ok })
		select {
		case ok := <-sent:
			if ok {
				t.Errorf("%s: reported as sent", what)
			}
		case <-time.After(20 * time.Second):
			t.Errorf("%s: no result", what)
		}
	}
}

// pacedReader returns a part of the data at each tick.
type pacedReader struct {
	io.Reader
	ticks <-chan time.Time
	part  int
}

func (r *pacedReader) Read(p []byte) (int, error) {
	<-r.ticks
	return r.Reader.Read(p[:min(len(p), r.part)])
}

// hung returns the URL of a peer that accepts requests, but never completes a response. It sends
// their paths to asked.
func hung(t *testing.T, asked chan<- string) string {
	quit := make(chan struct{})
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get(membership.PeerHeader) == "" {
			t.Errorf("%s is not marked as the request of a member", r.URL)
		}
		select {
		case asked <- r.URL.Path:
		default:
		}
		w.WriteHeader(http.StatusOK)
		w.(http.Flusher).Flush()
		<-quit
	}))
	t.Cleanup(func() { close(quit); srv.Close() })
	return srv.URL
}

// Removing a peer that hangs does not delay messages to other peers, although rafthttp waits for
// the pending write.
func TestRemovalOfHungPeer(t *testing.T) {
	e := newEnd(t, 1)
	e.AddPeer(2, []string{"http://127.0.0.1:1"})
	stream := e.stream(t, 2, nil)
	large := &raftpb.Message{ // larger than any kernel buffer
		Type: raftpb.MsgHeartbeat.Enum(), To: new(uint64(2)), Entries: []*raftpb.Entry{{Data: make([]byte, 64<<20)}},
	}
	begun := make(chan error, 1)
	go func() {
		_, err := io.ReadFull(stream.Body, make([]byte, 100)) // do not read the rest
		begun <- err
	}()
	poll.Until(t, "the message on the stream", func() bool { // rafthttp uses the stream some time after its response
		e.Send([]*raftpb.Message{large})
		select {
		case err := <-begun:
			return err == nil
		default:
			return false
		}
	})
	start := time.Now()
	e.RemovePeer(2)
	e.beat(2)
	if took := time.Since(start); took > rafthttp.ConnWriteTimeout/2 {
		t.Errorf("no messages could be sent for %v", took)
	}
}

// If a peer sends a byte now and then, its connection is closed, whatever it has started to send.
func TestSlowPeers(t *testing.T) {
	quick(t, &RequestTimeout, 100*time.Millisecond)
	pace := MinBytesPerSecond
	MinBytesPerSecond = 1 << 20
	defer func() { MinBytesPerSecond = pace }()
	e := newEnd(t, 1)
	post := func(path string, length int) string {
		return fmt.Sprintf("POST %s HTTP/1.1\r\nHost: x\r\nX-Etcd-Cluster-ID: 7\r\nX-Server-Version: %s\r\n"+
			"X-Server-From: 2\r\nContent-Length: %d\r\n\r\n", path, version, length)
	}
	e.node.rejectFiles = true
	var all sync.WaitGroup
	late := make(chan struct{})
	for what, begin := range map[string]string{
		"a header":                   "GET /pontoon/cluster HTTP/1.1\r\nX: ",
		"a message":                  post("/raft", 10_000),
		"a large message":            post("/raft", 1<<20) + strings.Repeat("x", largeMessageBytes+1),
		"the message of a snapshot":  post("/raft/snapshot", 1<<30) + string(size(1<<20)),
		"a body that is not read":    post("/own", 100_000),
		"a request that needs none":  post("/pontoon/cluster", 100_000),
		"a rejected request":         post("/raft/xyz", 100_000),
		"the rest of a bad snapshot": post("/raft/snapshot", 100_000) + string(snapshotHead(t, raftpb.MsgSnap)) + "x",
	} {
		for range 8 {
			all.Go(func() {
				conn, err := net.Dial("tcp", strings.TrimPrefix(e.url, "http://"))
				if err != nil {
					t.Error(err)
					return
				}
				defer conn.Close()
				closed := make(chan struct{})
				go func() {
					_, _ = io.Copy(io.Discard, conn) // until any error
					close(closed)
				}()
				pause := time.NewTicker(10 * time.Millisecond)
				defer pause.Stop()
				for _, err := io.WriteString(conn, begin); err == nil; _, err = conn.Write([]byte{'x'}) {
					select {
					case <-pause.C:
					case <-closed:
						return
					case <-late:
						t.Errorf("%s takes forever", what)
						return
					}
				}
			})
		}
	}
	timeout := time.AfterFunc(15*time.Second, func() { close(late) })
	defer timeout.Stop()
	all.Wait()
	for path, body := range map[string][]byte{"/raft": make([]byte, largeMessageBytes+1), "/raft/snapshot": size(0)} {
		w := httptest.NewRecorder() // a connection could miss the short timeout
		e.Handler(nil).ServeHTTP(w, e.request(t, http.MethodPost, path, 2, nil, bytes.NewReader(body)))
		if w.Code != 400 {
			t.Errorf("after the slow peers, an invalid request to %s returns %d %s, want 400", path, w.Code, w.Body)
		}
	}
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
