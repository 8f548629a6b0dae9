package transport

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
)

// snapshotPeer returns the URL of a peer that reads each snapshot, and then calls respond.
func snapshotPeer(t *testing.T, respond http.HandlerFunc) string {
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != rafthttp.RaftSnapshotPrefix {
			http.NotFound(w, r)
			return
		}
		_, _ = io.Copy(io.Discard, r.Body) // fails only if the transfer is canceled
		respond(w, r)
	}))
	t.Cleanup(srv.Close)
	return srv.URL
}

func TestCauseOfFailedSnapshot(t *testing.T) {
	full := snapshotPeer(t, func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, "the disk is full", http.StatusInsufficientStorage)
	})
	e := newEnd(t, 1)
	e.AddPeer(2, []string{full})
	e.AddPeer(3, []string{"http://127.0.0.1:1"})

	const want = "status 507: the disk is full"
	if err := <-e.sendSnapshot(snapMessage(2, 1)); err == nil || !strings.HasSuffix(err.Error(), want) {
		t.Errorf("a rejected snapshot returned %v, want %q", err, want)
	}
	if err := <-e.sendSnapshot(snapMessage(3, 1)); !errors.Is(err, syscall.ECONNREFUSED) {
		t.Errorf("a snapshot to a closed port returned %v, want %v", err, syscall.ECONNREFUSED)
	}
}

// A transfer has a result even if it is interrupted. Otherwise raft would wait forever.
func TestInterruptedSnapshot(t *testing.T) {
	for name, x := range map[string]struct {
		interrupt func(*end)
		want      error
	}{
		"another snapshot": {func(e *end) { e.sendSnapshot(snapMessage(2, 1)) }, errSnapshotReplaced},
		"removal":          {func(e *end) { e.RemovePeer(2) }, errSnapshotAborted},
		"new connections":  {func(e *end) { e.forEachPeer(e.replaceLocked) }, errSnapshotAborted},
	} {
		t.Run(name, func(t *testing.T) {
			arrived := make(chan struct{}, 2)
			url := snapshotPeer(t, func(_ http.ResponseWriter, r *http.Request) {
				arrived <- struct{}{}
				<-r.Context().Done()
			})
			e := newEnd(t, 1)
			e.AddPeer(2, []string{url})
			result := e.sendSnapshot(snapMessage(2, 1))
			<-arrived
			x.interrupt(e)
			if err := <-result; err != x.want {
				t.Errorf("the transfer returned %v, want %v", err, x.want)
			}
		})
	}
}
