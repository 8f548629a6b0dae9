package deploy

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

func TestMain(m *testing.M) { harness.Main(m) }

// These tests run the files in deploy/, or check them with the programs that they are for.

// serviceManager receives notifications like systemd; see sd_notify(3). receive returns the next one, or an empty
// string if none arrives in time.
func serviceManager(t *testing.T, socket string) (receive func(within time.Duration) string) {
	c, err := net.ListenPacket("unixgram", socket)
	harness.Must(t, err)
	t.Cleanup(func() { c.Close() })
	return func(within time.Duration) string {
		harness.Must(t, c.SetReadDeadline(time.Now().Add(within)))
		b := make([]byte, 100)
		n, _, _ := c.ReadFrom(b) // an error is a timeout
		return string(b[:n])
	}
}

// A member notifies systemd when it is ready, while its raft loop responds, and when it stops. It also runs if the
// notifications cannot be delivered.
func TestDeployNotify(t *testing.T) {
	t.Parallel()
	dir, err := os.MkdirTemp("", "notify") // t.TempDir is too long for the path of a socket
	harness.Must(t, err)
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	for name, socket := range map[string]string{
		"path":     filepath.Join(dir, "s"),
		"abstract": fmt.Sprintf("@pontoon-test-%x", rand.Uint64()),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			receive := serviceManager(t, socket)
			s := harness.NewCluster(t, 2)
			start := func(id int, env ...string) *harness.Process {
				s.Env = env
				return s.Spawn(id)
			}
			one := start(1, "NOTIFY_SOCKET="+socket, "WATCHDOG_USEC=300000")
			one.WaitForLog("waiting for member 2")
			if message := receive(time.Millisecond); message != "" {
				t.Fatalf("received %q before the cluster was created", message)
			}
			two := start(2, "NOTIFY_SOCKET="+filepath.Join(dir, "missing"))
			count := map[string]int{} // of each message
			for count["READY=1"] == 0 || count["WATCHDOG=1"] < 3 {
				message := receive(poll.Timeout)
				if message == "READY=1" {
					one.Want(http.StatusOK, http.MethodGet, "/readyz", "")
				}
				if count[message]++; message == "" {
					t.Fatalf("timed out waiting for a message after %v", count)
				}
			}
			one.Signal(syscall.SIGTERM)
			for message := ""; message != "STOPPING=1"; count[message]++ {
				if message = receive(poll.Timeout); message == "" {
					t.Fatalf("timed out waiting for a message after %v", count)
				}
			}
			if code := one.Wait(); code != 0 || count["READY=1"] != 1 || len(count) != 3 {
				t.Errorf("exit code %d; received %v", code, count)
			}
			two.WaitForLog("could not notify the service manager")
		})
	}
}

// Every alert links to the section of the runbook that names it, and the runbook names no other alerts.
func TestDeployAlertsAreDocumented(t *testing.T) {
	t.Parallel()
	linked, explained := map[string]string{}, map[string]string{}
	rule := regexp.MustCompile(`(?s)- alert: (\w+)\n.*?runbook_url: (\S+)`)
	for _, m := range rule.FindAllStringSubmatch(harness.ReadFile(t, "../../deploy/alerts.yml"), -1) {
		linked[m[1]] = m[2]
	}
	for section := range strings.SplitSeq(harness.ReadFile(t, "../../docs/runbook.md"), "\n### ") {
		heading, text, _ := strings.Cut(section, "\n")
		for _, alert := range harness.Submatches("`(Pontoon\\w+)`", text) {
			explained[alert] = "docs/runbook.md#" + strings.ReplaceAll(strings.ToLower(heading), " ", "-")
		}
	}
	if !maps.Equal(linked, explained) || len(linked) == 0 {
		t.Errorf("the alerts link to\n%v\nbut are explained in\n%v", linked, explained)
	}
}

// Every metric that the alert rules and the dashboard use exists. The names of counters, and no others, end in _total.
func TestDeployMetrics(t *testing.T) {
	t.Parallel()
	has := map[string]bool{}
	row := regexp.MustCompile("(?m)^\\| `(\\w+)` \\| (\\w+) ")
	for _, m := range row.FindAllStringSubmatch(harness.ReadFile(t, "../../docs/metrics.gen.md"), -1) {
		has[m[1]], has[m[1]+"_bucket"] = m[2] != "histogram", m[2] == "histogram"
		if (m[2] == "counter") != strings.HasSuffix(m[1], "_total") {
			t.Errorf("%s is a %s; counters, and nothing else, end in _total", m[1], m[2])
		}
	}
	for _, file := range []string{"alerts.yml", "dashboard.json"} {
		text := harness.ReadFile(t, "../../deploy/"+file)
		if strings.HasSuffix(file, ".json") && !json.Valid([]byte(text)) {
			t.Errorf("%s is not valid JSON", file)
		}
		used := harness.Submatches(`\b((?:pontoon|grpc_server)_[a-z_]+)`, text)
		for _, name := range used {
			if !has[name] {
				t.Errorf("%s uses the metric %s, which does not exist", file, name)
			}
		}
		if len(used) < 10 {
			t.Errorf("%s: found only %d metrics, want at least 10", file, len(used))
		}
	}
}
