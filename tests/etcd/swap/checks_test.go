package swap

import (
	"context"
	"fmt"
	"net"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"go.etcd.io/etcd/etcdutl/v3/snapshot"
	"go.uber.org/zap"

	"pontoon/internal/base/space"
	"pontoon/tests/etcd/launch"
	"pontoon/tests/internal/harness"
)

// tightDisk returns an environment variable that leaves a member enough disk space to start, but less than it needs
// later. The two amounts differ by a segment and 1/16 of the reserve; the free space is halfway between them.
func (c *cluster) tightDisk() string {
	var disk syscall.Statfs_t
	harness.Must(c, syscall.Statfs(c.TempDir(), &disk))
	free := int64(disk.Bavail) * int64(disk.Bsize)
	return fmt.Sprint("PONTOON_DISK_RESERVE=", (free-5*space.Segment/2)/33*32)
}

func TestFailuresComeBeforeLockout(t *testing.T) {
	c := newSerialCluster(t) // other tests would change the free space
	c.create(1)
	m := c.members[0]
	m.stop()
	busy, err := net.Listen("tcp", "127.0.0.1:0")
	harness.Must(t, err)
	defer busy.Close()

	for variable, want := range map[string]string{
		"ETCD_LISTEN_CLIENT_HTTP_URLS=http://" + busy.Addr().String(): "address already in use",
		"ETCD_LISTEN_METRICS_URLS=http://" + busy.Addr().String():     "address already in use",
		"PONTOON_AUDIT_LOG=" + t.TempDir():                            "audit log",
		c.tightDisk():                                                 "free disk space",
	} {
		m.Env = []string{variable}
		m.Launch(c.pontoon)
		if code := m.Wait(); code != 1 || !strings.Contains(m.Stderr(), want) {
			t.Fatalf("with %s, the exit code is %d; want an error with %q", variable, code, want)
		}
		if info, err := os.Stat(filepath.Join(m.Dir, "member/snap/db")); err != nil || info.IsDir() {
			t.Fatalf("with %s, etcd is locked out: %v", variable, err)
		}
	}
	m.Env = nil
	launch.Start(c.etcd, m)
}

// If etcd cannot simply continue, a member only warns about the disk space that it will need later.
func TestLaterSpaceNeverProlongsOutage(t *testing.T) {
	const warning = "disk space is short"
	c := newSerialCluster(t) // other tests would change the free space
	c.create(3)
	first := c.members[0]
	first.swap()
	first.waitForLog("waiting until a majority")
	first.Kill()
	first.Env = []string{c.tightDisk()}
	first.Launch(c.pontoon)
	first.waitForLog(warning)
	c.members[1].swap()
	first.WaitReady()

	last := c.members[2]
	last.Env = []string{c.tightDisk()}
	last.waitForEtcdExit()
	last.Launch(c.pontoon)
	last.waitForLog(warning)
	last.WaitReady()

	file := filepath.Join(t.TempDir(), "snapshot.db")
	_, err := snapshot.NewV3(zap.NewNop()).Save(t.Context(), first.ClientConfig("", ""), file)
	harness.Must(t, err)
	first.Env = []string{c.tightDisk()}
	first.restore(file)
	first.waitForLog(warning)
	first.waitForLog("waiting until a majority")
}

// A member that is swapped after the switch does not read etcd's data, so it checks the size of the cluster's data.
func TestLateMemberChecksMemory(t *testing.T) {
	c := startEtcd(t)
	c.swapMajority(1)
	client, err := c.members[0].Connect("", "")
	harness.Must(t, err)
	for i := range 3 {
		c.retry("put", func(ctx context.Context) error {
			_, err := client.Put(ctx, fmt.Sprint("large", i), strings.Repeat("x", 1<<20))
			return err
		})
	}

	last := c.members[2]
	last.waitForEtcdExit()
	last.Launch(c.pontoon, "--quota-backend-bytes=1048576")
	if code := last.Wait(); code != 1 || !strings.Contains(last.Stderr(), "more memory") {
		t.Fatalf("the exit code is %d; want an error about memory", code)
	}
	last.Launch(c.pontoon)
	last.WaitReady()
}
