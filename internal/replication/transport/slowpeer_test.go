//go:build long

package transport

import (
	"bytes"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/membership"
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

// A transfer that makes progress may take longer than SnapshotTimeout.
func TestSlowSnapshotIsSent(t *testing.T) {
	quick(t, &SnapshotTimeout, time.Second)
	peer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_, _ = io.Copy(io.Discard, r.Body) // the sender reports any failure
		w.WriteHeader(http.StatusNoContent)
	}))
	t.Cleanup(peer.Close)
	e := newEnd(t, 1)
	e.AddPeer(2, []string{peer.URL})

	// The file sets the pace, because the kernel's buffers would hide the pace of the peer.
	ticker := time.NewTicker(SnapshotTimeout / 20)
	defer ticker.Stop()
	m := snapMessage(2, 60)
	m.ReadCloser = io.NopCloser(&pacedReader{m.ReadCloser, ticker.C, 1})
	if err := <-e.sendSnapshot(m); err != nil {
		t.Errorf("a steady transfer that takes three times the timeout returned %v, want success", err)
	}
}

// If a peer disappears while it receives a snapshot, or before it responds, the snapshot is
// reported as failed. Until then, raft does not send anything else to the peer.
func TestSnapshotToVanishedPeer(t *testing.T) {
	quick(t, &SnapshotTimeout, 200*time.Millisecond)
	for what, size := range map[string]int64{"during the transfer": 64 << 20, "before the response": 1} {
		e := newEnd(t, 1)
		e.AddPeer(2, []string{hung(t, nil)})
		select {
		case err := <-e.sendSnapshot(snapMessage(2, size)):
			if err == nil {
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
