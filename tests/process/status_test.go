//go:build long

package process

import (
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// pontoonStatus runs pontoon status through member 1.
func pontoonStatus(s *harness.Cluster) (code int, output string) {
	p := harness.Launch(s.T, s.Dir, nil, "status", "--endpoints", s.ClientURL(1))
	return p.Wait(), p.Stdout()
}

func waitForVerdict(s *harness.Cluster, code int, pattern string) {
	s.T.Helper()
	poll.Until(s.T, "a status with "+pattern, func() bool {
		got, output := pontoonStatus(s)
		return got == code && regexp.MustCompile("(?s)"+pattern).MatchString(output)
	})
}

func TestProcessStatusVerdict(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 3)
	mount := filepath.Join(s.Dir, "mount")
	s.Spawn(2, "--backup-dir", filepath.Join(mount, "backups"), "--backup-every", "1s")
	s.Start(1, 3)
	s.Procs[1].Put("my-key", "hello")

	// A failing task is reported while it lasts, but does not take the member out of service.
	waitForVerdict(s, 3, `^Impaired: 3 of 3 .*\n2 [^\n]*backup failed[^\n]*check that --backup-dir`)
	s.Procs[2].WaitForStatus(http.StatusOK, http.MethodGet, "/readyz", "")
	if n := s.Procs[2].Metric("pontoon_failing_tasks"); n != 1 {
		t.Errorf("%v failing tasks", n)
	}
	harness.Must(t, os.Mkdir(mount, 0o700))
	waitForVerdict(s, 0, `^Healthy: 3 of 3 .*\nUndo: +every change since `)

	s.Kill(3)
	waitForVerdict(s, 3, `^Impaired: 2 of 3 `)
	s.Procs[1].Want(http.StatusNoContent, http.MethodPost, "/v1/leader", `{"to":1}`)
	s.Kill(2)
	if code, output := pontoonStatus(s); code != 1 || !strings.HasPrefix(output, "Unavailable: 1 of 3 ") {
		t.Errorf("right after the loss of the majority: exit code %d\n%s", code, output)
	}
}

func TestProcessStatusReportsReload(t *testing.T) {
	t.Parallel()
	s := newCommandLine(t)
	problems := func() string { return strings.Join(s.Procs[1].Status().Problems, "\n") }
	file := strings.TrimPrefix(s.env[0], "PONTOON_SECRET_FILE=")

	harness.Must(t, os.Rename(file, file+".moved"))
	poll.Until(t, "the problem", func() bool { return strings.Contains(problems(), "could not renew certificates") })
	harness.Must(t, os.Rename(file+".moved", file))
	poll.Until(t, "the end of the problem", func() bool { return !strings.Contains(problems(), "certificates") })
}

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
