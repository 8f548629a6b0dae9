//go:build long || race

package transport

import (
	"io"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"

	"pontoon/internal/base/membership"
	"pontoon/internal/testing/poll"
)

// These tests are too slow for go test ./..., but .ci/run runs them for every commit.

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
