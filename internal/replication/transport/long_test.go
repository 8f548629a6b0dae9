//go:build long

package transport

import (
	"bytes"
	"io"
	"testing"
	"time"

	"go.etcd.io/raft/v3/raftpb"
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
