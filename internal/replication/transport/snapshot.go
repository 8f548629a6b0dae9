package transport

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver/api/snap"
	"go.etcd.io/raft/v3"
)

// This file sends snapshots. rafthttp has no timeout for a transfer, and reports only whether it succeeded.

const maxRejectionBytes = 512 // of a peer's error response

var (
	errSnapshotAborted  = errors.New("the connections to the peer were closed")
	errSnapshotReplaced = errors.New("another snapshot is being sent instead")
	errSnapshotTimeout  = errors.New("timed out: the peer is neither reading the snapshot nor responding")
)

// outgoingSnapshot is a snapshot file that is being sent.
type outgoingSnapshot struct {
	ctx      context.Context         // of the request; its cause is why the transfer has failed
	cancel   context.CancelCauseFunc // does not affect the peer's other connections
	lastRead atomic.Int64            // when the peer last read a part of the file, as UnixNano

	mu struct { // rafthttp closes the file while net/http may still read it
		sync.Mutex
		file io.ReadCloser
	}
}

// SendSnapshot sends m and its file, and cancels any earlier transfer on the connections to that peer. Later, it calls
// sent exactly once, with nil or the cause of the failure, unless the transport is stopped first.
func (t *Transport) SendSnapshot(m *snap.Message, sent func(error)) {
	s := &outgoingSnapshot{}
	s.ctx, s.cancel = context.WithCancelCause(context.Background())
	s.lastRead.Store(time.Now().UnixNano())
	s.mu.file = m.ReadCloser
	m.ReadCloser = s
	go t.awaitSnapshot(m, s, sent)

	t.mu.RLock()
	defer t.mu.RUnlock()
	p := t.mu.peers[types.ID(m.GetTo())]
	if p == nil {
		s.cancel(errUnknownPeer)
		m.CloseWithError(errUnknownPeer)
		return
	}
	if earlier := p.link.snapshot.Swap(s); earlier != nil {
		earlier.cancel(errSnapshotReplaced)
	}
	p.link.SendSnapshot(m)
}

// awaitSnapshot calls sent when rafthttp is done with a snapshot.
func (t *Transport) awaitSnapshot(m *snap.Message, s *outgoingSnapshot, sent func(error)) {
	select {
	case ok := <-m.CloseNotify():
		s.cancel(errSnapshotAborted) // an earlier cause takes precedence
		if ok {
			sent(nil)
		} else {
			sent(context.Cause(s.ctx))
		}
	case <-t.stop:
		s.cancel(errSnapshotAborted)
	}
}

// ReportSnapshot ignores rafthttp's report, which does not identify the transfer. See SendSnapshot.
func (l *link) ReportSnapshot(uint64, raft.SnapshotStatus) {}

// post sends rafthttp's request for the snapshot, and records why it fails.
func (s *outgoingSnapshot) post(posts pool, r *http.Request) (*http.Response, error) {
	resp, err := posts.RoundTrip(r.WithContext(s.ctx))
	if err != nil {
		s.cancel(err)
		return nil, err
	}
	if resp.StatusCode == http.StatusNoContent {
		return resp, nil
	}

	text, _ := io.ReadAll(io.LimitReader(resp.Body, maxRejectionBytes)) // the status is enough if this fails
	resp.Body.Close()
	resp.Body = io.NopCloser(bytes.NewReader(text)) // rafthttp reads it too
	s.cancel(fmt.Errorf("the peer responded with status %d: %s", resp.StatusCode, bytes.TrimSpace(text)))
	return resp, nil
}

func (s *outgoingSnapshot) Read(b []byte) (int, error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.lastRead.Store(time.Now().UnixNano())
	return s.mu.file.Read(b)
}

func (s *outgoingSnapshot) Close() error {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.mu.file.Close()
}
