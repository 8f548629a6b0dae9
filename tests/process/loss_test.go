//go:build long

package process

import (
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/internal/data/kv"
	"pontoon/internal/frontend/backup"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// A change gets an extra backup. A restore after a mistake avoids that backup, and a restore after a loss uses it.
func TestProcessExtraBackup(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := harness.StartCluster(t, 1, "--backup-dir", "off") // so that no backup has only the first key
	restore := func(args ...string) *harness.Process {
		p := harness.Launch(t, s.Dir, nil, append([]string{"restore", dir, "--endpoints", s.ClientURL(1)}, args...)...)
		p.WantExit(0)
		return p
	}
	s.Procs[1].Put("color", "blue")
	s.Procs[1].Put("shape", "round") // so that one more key does not double the store
	s.Procs[1].Stop()
	s.Flags = []string{"--backup-dir", dir}
	s.Spawn(1).WaitForLog("backup written")
	s.Procs[1].Put("color", "green")
	s.Procs[1].Put("size", "large")

	s.Procs[1].Stop()
	files, err := backup.List(t.Context(), dir)
	harness.Must(t, err)
	stamp := time.Now().Add(-2 * time.Minute).UTC().Format("20060102T150405Z")
	aged := regexp.MustCompile(`\d{8}T\d{6}Z`).ReplaceAllString(filepath.Base(files[0].Name), stamp)
	harness.Must(t, os.Rename(files[0].Name, filepath.Join(dir, aged)))
	s.Start(1)
	poll.Until(t, "the extra backup", func() bool { return backup.IsExtra(s.Procs[1].Status().Backups.Latest.Name) })

	plan := restore("--dry-run")
	plan.WantLog("is an extra backup")
	if out := plan.Stdout(); !strings.Contains(out, aged) || !strings.Contains(out, "lacks 1 key of this cluster") {
		t.Errorf("the plan must use the regular backup, and say that one key stays:\n%s", out)
	}

	restore("--dry-run", "--prefix", "size").WantLog("is an extra backup")

	s.Kill(1)
	s.DeleteData(1)
	s.Spawn(1, "--backup-dir", "off").WaitReady()
	restore("--prefix", "color", "--yes")
	s.Procs[1].Get("color", "green")

	s.Kill(1)
	s.DeleteData(1)
	p := s.Spawn(1, "--await-restore")
	p.WaitReady()
	restore()
	p.Get("color", "green")
	p.Get("size", "large")
}

// After a restore, a list through etcd's API includes a service that needs a second to register again.
func TestProcessEtcdListsWaitForServices(t *testing.T) {
	t.Parallel()
	m := newEtcdMember(t, "new")
	m.start(t, []*etcdMember{m}, "PONTOON_AWAIT_RESTORE=true")
	m.WaitReady()
	c := m.dial(t, "", "")
	m.Want(http.StatusOK, http.MethodPost, "/v1/kv?restore=true", strings.Join(backupLines("config/", 1), ""))

	registered := make(chan error, 1)
	time.AfterFunc(time.Second, func() { registered <- errorOf(c.Put(t.Context(), "web/1", "")) })
	list, err := c.Get(t.Context(), "web/", clientv3.WithPrefix())
	harness.Must(t, <-registered)
	if err != nil || list.Count != 1 {
		t.Errorf("the list is %v with error %v, want the instance", list, err)
	}
}

// The binary that users build waits for the whole minute, even if the leader changes meanwhile and the command has a short
// timeout. By then, the holder of a long lock has stopped, and a service with a long TTL is trying to register again.
func TestProcessRestoreWaitsForTheRealMinute(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 3)
	s.Binary = harness.RealBinary(t)
	s.Start(1, 2, 3)
	command := func(args ...string) *harness.Process {
		env := []string{"PONTOON_ENDPOINTS=" + strings.Join(s.ClientURLs(), ",")}
		return harness.Run(t, harness.Command(s.Dir, env, s.Binary, args...))
	}
	s.Procs[1].Put("color", "blue")
	command("backup", "backup.ndjson").WantExit(0)
	command("register", "web/1", "up", "--ttl", "1h")
	holder := command("lock", "job", "--ttl", "1h", "--", "sleep", "600")
	s.Procs[1].WaitForStatus(http.StatusOK, http.MethodGet, "/v1/kv/web/1", "")
	s.Procs[1].WaitForStatus(http.StatusOK, http.MethodGet, "/v1/kv/job", "")

	s.KillAll()
	started := time.Now()
	for _, id := range s.IDs() {
		s.DeleteData(id)
		s.Spawn(id, "--await-restore")
	}
	s.WaitReady(1, 2, 3)
	leader := 0
	poll.Until(t, "a leader", func() bool {
		leader = int(s.Procs[1].Status().Leader)
		return leader != 0
	})
	follower := s.Procs[leader%3+1]
	restore := command("restore", "backup.ndjson", "--endpoints", follower.URL, "--timeout", "10s")
	restore.WaitForLog("may still hold locks of the lost cluster, so the new one opens no sooner than 60 s after")
	poll.Until(t, "the restored key", func() bool { return follower.Status().Keys == 1 })
	s.Kill(leader)

	holder.WantFailure(1, "lost the lock")
	wantClosed(t, follower)
	restore.WantExit(0)
	if took := time.Since(started); took < time.Minute {
		t.Errorf("the cluster has opened after %v, want a minute", took)
	}
	follower.Want(http.StatusCreated, http.MethodPut, "/v1/kv/job?ttl=1m", "", "If-None-Match", "*")
	if list := follower.Want(http.StatusOK, http.MethodGet, "/v1/kv?prefix=web/", "").Body; !strings.Contains(list, "web/1") {
		t.Errorf("the first list lacks the service: %s", list)
	}
}

// Members that start from a bumped snapshot agree on one skip to the clock, also if they all crash at once.
func TestProcessBumpedInitialData(t *testing.T) {
	t.Parallel()
	clock := kv.SkipTo(1, time.Now())
	source := harness.StartCluster(t, 1)
	source.Procs[1].Put("k", "v")
	source.Kill(1)
	snapshot := filepath.Join(source.Dir, "etcd.db")
	source.Output("etcd", "export", snapshot, "--data-dir", source.DataDir(1))

	s := harness.NewCluster(t, 3)
	for _, id := range s.IDs() {
		s.Spawn(id, "--initial-data", snapshot, "--bump-revision", "1000000000")
	}
	for _, id := range s.IDs() {
		s.Procs[id].WaitForLog("serves clients on")
	}
	s.KillAll()
	s.Start(1, 2, 3)
	for _, id := range s.IDs() {
		s.Procs[id].WaitForStatus(http.StatusOK, http.MethodGet, "/k", "")
		if got := s.Procs[id].Status().Revision; got < clock || got > kv.SkipTo(1, time.Now()) {
			t.Errorf("member %d is at revision %d, want the clock's value, about %d", id, got, clock)
		}
	}
}
