//go:build long

package process

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"syscall"
	"testing"

	"pontoon/api"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// The commands that run other programs pass on their input, exit codes and signals.
func TestCommandsWithPrograms(t *testing.T) {
	t.Parallel()
	harness.Need(t, "sh", "cat", "sleep")
	s := newCommandLine(t)
	run, begin, admin, self := s.run, s.begin, s.Procs[1], s.Binary
	run(0, "", "put", "app/b", "two")

	// This lock is lost as soon as its lease is deleted. Then the command and its child processes are terminated, which
	// the end of this test checks.
	losing := begin("lock", "locks/lost", "--", "sh", "-c", "sleep 60; true")
	poll.Until(t, "a lock", func() bool {
		var list api.LeaseList
		a := admin.Want(http.StatusOK, http.MethodGet, "/v1/leases", "")
		if err := json.Unmarshal([]byte(a.Body), &list); err != nil || len(list.Leases) == 0 {
			return false
		}
		admin.Want(http.StatusNoContent, http.MethodDelete, fmt.Sprint("/v1/leases/", list.Leases[0].ID), "")
		return true
	})

	watching := begin("watch", "seen/", "--", self, "put", "copy")
	poll.Until(t, "a copy of the watched value", func() bool {
		admin.Put("seen/x", "this")
		a, err := admin.Try(http.MethodGet, "/copy", "")
		return err == nil && a.Body == "this"
	})
	watching.Signal(syscall.SIGINT)
	watching.WantExit(0)

	lists := begin("watch", "--list", "app/", "--", "cat")
	poll.Until(t, "all keys", func() bool { return strings.HasSuffix(lists.Stdout(), "app/b\ttwo\n") })
	run(0, "", "put", "app/b", "two") // no change, so the command does not run
	run(0, "", "put", "app/c", "three")
	poll.Until(t, "all keys after a change", func() bool {
		return strings.HasSuffix(lists.Stdout(), "app/b\ttwo\napp/c\tthree\n")
	})
	if n := strings.Count(lists.Stdout(), "app/b"); n != 2 {
		t.Errorf("watch --list has run the command %d times, want 2:\n%s", n, lists.Stdout())
	}
	run(0, "", "del", "app/c")
	lists.Signal(syscall.SIGINT)
	lists.WantExit(0)

	increment := []string{"update", "counter", "--", "sh", "-c", "read n; printf $((n + 1))"}
	var all []*harness.Process
	for range 4 {
		all = append(all, begin(increment...))
	}
	for _, p := range all {
		p.Wait()
	}
	run(0, "4", "get", "counter")
	run(7, "", "update", "counter", "--", "sh", "-c", "echo no; exit 7")
	run(0, "4", "get", "counter")

	run(7, `[1-9]\d*\n`, "lock", "locks/a", "--", "sh", "-c", "echo $PONTOON_FENCE; exit 7")
	run(4, "", "lock", "locks/a", "--", self, "lock", "--wait", "0", "locks/a", "--", "true")
	run(0, "", "lock", "--wait", "0", "--ttl", "30d", "locks/a", "--", "true")
	run(4, "", "get", "locks/a")
	run(0, "", "lock", "locks/a", "--", self, "put", "--under", "locks/a", "fenced", "yes")
	run(4, "", "lock", "locks/a", "--", self, "put", "--under", "locks/b", "fenced", "no")
	run(0, "yes", "get", "fenced")
	run(2, "", "put", "--under", "locks/a", "fenced", "no")
	for name, signal := range map[string]syscall.Signal{"TERM": syscall.SIGTERM, "INT": syscall.SIGINT} {
		script := `trap '"$0" get locks/a; exit 3' ` + name + `; echo begun; while :; do sleep 0.01; done`
		stopped := begin("lock", "locks/a", "--", "sh", "-c", script, self)
		poll.Until(t, "a command under a lock", func() bool { return strings.Contains(stopped.Stdout(), "begun") })
		stopped.Signal(signal)
		if code := stopped.Wait(); code != 3 || !strings.Contains(stopped.Stdout(), "process") {
			t.Errorf("pontoon lock did not wait until its command had exited: exit code %d after SIG%s: %s%s",
				code, name, stopped.Stdout(), stopped.Stderr())
		}
	}
	if runtime.GOOS == "linux" {
		killed := begin("lock", "locks/killed", "--", "sh", "-c", "echo begun; exec sleep 90")
		poll.Until(t, "a command under a lock", func() bool { return killed.Stdout() != "" })
		killed.Signal(syscall.SIGKILL)
		killed.Wait() // until all processes that inherited its standard output have exited
	}
	run(0, "up", "register", "hosts/a", "up", "--", "sh", "-c", `until "$0" get hosts/a 2> errors; do :; done`, self)
	run(4, "", "get", "hosts/a")

	run(0, ".*", "backup", "all.ndjson")
	backup := harness.ReadFile(t, filepath.Join(s.Dir, "all.ndjson"))
	for _, stream := range []string{"stdin", "stdout"} { // these cannot be replaced, or read twice
		harness.Must(t, os.Symlink("/dev/"+stream, filepath.Join(s.Dir, stream)))
	}
	run(0, regexp.QuoteMeta(backup[:20])+".*", "backup", "stdout")
	run(0, regexp.QuoteMeta(backup[:20])+".*", "register", "hosts/a", "up", "--",
		"sh", "-c", `"$0" backup stdout > redirected; cat redirected`, self)
	run(0, `\d+ keys restored(, 1 had expired( or still existed)?)?; .*`, "register", "hosts/a", "up", "--",
		"sh", "-c", `cat all.ndjson | "$0" restore stdin --yes 2> plan`, self)

	losing.WantExit(1)
	losing.WantLog("lost the lock and terminated ")
	if strings.Contains(losing.Stderr(), "/v1/leases") {
		t.Errorf("the error names an HTTP request: %s", losing.Stderr())
	}
}
