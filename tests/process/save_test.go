//go:build long && unix

package process

import (
	"context"
	"io"
	"os"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// saveSnapshot returns a snapshot of member 1 in etcd's format.
func saveSnapshot(t *testing.T, s *harness.Cluster) string {
	t.Helper()
	c, err := clientv3.New(clientv3.Config{Endpoints: []string{s.Members[0].EtcdURL}, Logger: zap.NewNop()})
	harness.Must(t, err)
	defer c.Close()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	stream, err := c.Snapshot(ctx)
	harness.Must(t, err)
	content, err := io.ReadAll(stream)
	harness.Must(t, err)
	return string(content)
}

// An operator can save the data of a member that has no majority.
func TestProcessSaveWithoutMajority(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3, "--request-timeout", "2s")
	s.Procs[1].Put("my-key", "my value")
	s.Kill(2, 3)
	if !strings.Contains(saveSnapshot(t, s), "my value") {
		t.Error("the snapshot lacks the value")
	}
	if out := s.Output("backup", "-", "--stale", "--endpoints", s.ClientURL(1)); !strings.Contains(out, "my value") {
		t.Errorf("the backup is %q", out)
	}
}

// A backup succeeds even if the reader of its output has exited. SIGPIPE still ends commands that only print.
func TestProcessClosedOutput(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 1)
	s.Procs[1].Put("my-key", "my value")
	r, w, err := os.Pipe()
	harness.Must(t, err)
	harness.Must(t, r.Close())
	defer w.Close()

	backup := harness.Command(s.Dir, nil, pontoontest.Binary(t), "backup", "saved.ndjson", "--endpoints", s.ClientURL(1))
	backup.Stdout = w
	backup.Stderr = w
	if err := backup.Run(); err != nil {
		t.Errorf("backup: %v", err)
	}

	ls := harness.Command(s.Dir, nil, pontoontest.Binary(t), "ls", "--endpoints", s.ClientURL(1))
	ls.Stdout = w
	if err := ls.Run(); err == nil || err.Error() != "signal: broken pipe" {
		t.Errorf("ls: %v", err)
	}
}
