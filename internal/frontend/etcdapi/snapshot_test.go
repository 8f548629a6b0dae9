package etcdapi

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pontoon/internal/testing/effort"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/etcdsnap"
	"pontoon/internal/data/kv"
	"pontoon/internal/testing/poll"
)

// A token that can read all keys can create a snapshot, which contains no tokens.
func TestSnapshot(t *testing.T) {
	n := serve(t)
	n.disk.dir = t.TempDir()
	n.token(t, "admin", kv.AllRights)
	password := n.token(t, "reader", kv.Rights{Grants: []kv.Grant{{}}})
	c := n.dial(t, clientv3.Config{Username: "reader", Password: password})
	n.put(t, "a", "1", "a", "2", "b", "1")
	stream, err := c.Snapshot(t.Context())
	if err != nil {
		t.Fatal(err)
	}
	content, err := io.ReadAll(stream)
	path := filepath.Join(t.TempDir(), "snapshot")
	if err = errors.Join(err, os.WriteFile(path, content, 0o600)); err != nil {
		t.Fatal(err)
	}
	token, _ := n.Token("reader")
	if bytes.Contains(content, []byte(token.Name)) || bytes.Contains(content, token.Hash[:]) {
		t.Error("the snapshot contains a token")
	}
	s, err := etcdsnap.Read(path, etcdsnap.Limits{})
	if err != nil {
		t.Fatal(err)
	}
	if e, _ := s.Get("a"); s.Len() != 2 || s.Revision() != 4 || string(e.Value) != "2" {
		t.Errorf("%d keys at revision %d, %+v", s.Len(), s.Revision(), e)
	}
	poll.Until(t, "the temporary file is deleted", func() bool {
		files, err := os.ReadDir(n.disk.dir)
		return err == nil && len(files) == 0
	})

	n.disk.err = errs.DiskLow
	if _, err := c.SnapshotWithVersion(t.Context()); rpctypes.Error(err) != rpctypes.ErrNoSpace {
		t.Errorf("the disk is nearly full: %v", err)
	}
	n.server.snapshot.Lock()
	defer n.server.snapshot.Unlock()
	if _, err := c.SnapshotWithVersion(t.Context()); rpctypes.Error(err) != rpctypes.ErrTooManyRequests {
		t.Errorf("during another snapshot: %v", err)
	}
}

// A client that does not read a snapshot does not keep others from creating one.
func TestSnapshotStuck(t *testing.T) {
	effort.SkipIfShort(t)
	n := serve(t)
	n.disk.dir = t.TempDir()
	for i := range 20 { // more than fits into the buffers of client and server
		n.put(t, fmt.Sprint(i), strings.Repeat("x", 1<<20))
	}
	n.server.sendTimeout = 50 * time.Millisecond
	stream, err := pb.NewMaintenanceClient(n.dial(t, clientv3.Config{}).ActiveConnection()).
		Snapshot(t.Context(), &pb.SnapshotRequest{})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := stream.Recv(); err != nil && status.Code(err) != codes.Unavailable { // the connection may already be closed
		t.Fatal(err)
	}
	poll.Until(t, "another snapshot can be created", n.server.snapshot.TryLock)
	n.server.snapshot.Unlock()
}

func TestSnapshotEndsWithToken(t *testing.T) {
	n := newTestNode()
	n.disk.dir = t.TempDir()
	n.disk.check = func() { n.do(t, kv.Command{Op: kv.OpDeleteToken, Key: "app"}) } // while the file is written
	n.start(t)
	n.token(t, "admin", kv.AllRights)
	c := n.dial(t, clientv3.Config{Username: "app", Password: n.token(t, "app", kv.AllRights)})
	if _, err := c.SnapshotWithVersion(t.Context()); err == nil {
		t.Error("the client received data after its token was deleted")
	}
}
