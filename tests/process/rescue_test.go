//go:build long && unix

package process

import (
	"context"
	"io"
	"os"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// pontoon status names the member whose flags differ, and the one whose limit applies even after it has stopped.
func TestProcessStatusComparesMembers(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 3)
	s.Spawn(3, "--heartbeat", "150ms", "--listen-etcd=", "--max-data-bytes", "4MiB")
	s.Start(1, 2)
	waitForVerdict(s, 0, "Advice: +member 3: --heartbeat is 150ms, but .*member 3: --listen-etcd is not set.*"+
		"member 3 limits all members to 4 MiB")
	poll.Until(t, "member 1 to know the limit", func() bool { return s.Procs[1].Metric("pontoon_max_data_bytes") == 4<<20 })
	s.Kill(3)
	waitForVerdict(s, 3, "member 3 probably limits all members to 4 MiB")
}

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

// The mirror finishes although the reader of its output has exited. SIGPIPE still ends commands that only print.
func TestProcessClosedOutput(t *testing.T) {
	t.Parallel()
	from, to := harness.StartCluster(t, 1), harness.NewCluster(t, 1)
	from.Procs[1].Put("my-key", "before")
	to.Spawn(1, "--initial-data", harness.WriteFile(t, to.Dir, "etcd.db", saveSnapshot(t, from))).WaitReady()
	r, w, err := os.Pipe()
	harness.Must(t, err)
	harness.Must(t, r.Close())
	defer w.Close()

	mirror := harness.Command(to.Dir, nil, pontoontest.Binary(t),
		"mirror", "--from", from.Members[0].EtcdURL, "--to", to.Members[0].EtcdURL)
	mirror.Stdout, mirror.Stderr = w, w
	harness.Must(t, mirror.Start())
	defer func() { _ = mirror.Process.Kill() }() // fails if it has exited
	from.Procs[1].Put("my-key", "after")
	poll.Until(t, "the change to be copied", func() bool { return to.Procs[1].Status().Revision == 3 })
	harness.Must(t, mirror.Process.Signal(syscall.SIGINT))
	if err := mirror.Wait(); err != nil {
		t.Errorf("mirror: %v", err)
	}

	ls := harness.Command(to.Dir, nil, pontoontest.Binary(t), "ls", "--endpoints", to.ClientURL(1))
	ls.Stdout = w
	if err := ls.Run(); err == nil || err.Error() != "signal: broken pipe" {
		t.Errorf("ls: %v", err)
	}
}
