package tests

import (
	"encoding/json"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"pontoon/api"
)

// These tests run the files in deploy/, or check them with the programs that they are for.

// runTool runs a program and returns its output. It skips the test if the program is not installed.
func runTool(t *testing.T, name string, args ...string) string {
	t.Helper()
	if _, err := exec.LookPath(name); err != nil {
		t.Skipf("needs %s: it is not installed", name)
	}
	out, err := exec.Command(name, args...).CombinedOutput()
	if err != nil {
		t.Fatalf("%s %s: %v\n%s", name, strings.Join(args, " "), err, out)
	}
	return string(out)
}

// serviceManager receives notifications like systemd; see sd_notify(3).
type serviceManager struct {
	t *testing.T
	*net.UnixConn
}

func newServiceManager(t *testing.T, socket string) *serviceManager {
	t.Helper()
	c, err := net.ListenUnixgram("unixgram", &net.UnixAddr{Name: socket, Net: "unixgram"})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = c.Close() })
	return &serviceManager{t, c}
}

// receive returns the next message, or "" if none arrives in time.
func (m *serviceManager) receive(within time.Duration) string {
	m.t.Helper()
	if err := m.SetReadDeadline(time.Now().Add(within)); err != nil {
		m.t.Fatal(err)
	}
	b := make([]byte, 100)
	n, _ := m.Read(b) // an error is a timeout
	return string(b[:n])
}

// A member notifies systemd when it is ready, while its raft loop responds, and when it stops. It also runs if the
// notifications cannot be delivered.
func TestDeployNotify(t *testing.T) {
	t.Parallel()
	dir, err := os.MkdirTemp("", "notify") // t.TempDir is too long for the path of a socket
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = os.RemoveAll(dir) })
	for name, socket := range map[string]string{
		"path":     filepath.Join(dir, "s"),
		"abstract": fmt.Sprintf("@pontoon-test-%x", rand.Uint64()),
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			m := newServiceManager(t, socket)
			s := newCluster(t, 2, 0)
			start := func(id int, env ...string) *process {
				p := launch(t, s.dir, env, s.args(id)...)
				p.url = s.clientURL(id)
				return p
			}
			one := start(1, "NOTIFY_SOCKET="+socket, "WATCHDOG_USEC=300000")
			waitFor(t, "member 1 to wait for the other", func() bool {
				return strings.Contains(one.stderr.String(), "waiting for member 2")
			})
			if message := m.receive(time.Millisecond); message != "" {
				t.Fatalf("received %q before the cluster was created", message)
			}
			two := start(2, "NOTIFY_SOCKET="+filepath.Join(dir, "missing"))
			count := map[string]int{} // of each message
			for count["READY=1"] == 0 || count["WATCHDOG=1"] < 3 {
				message := m.receive(20 * time.Second)
				if message == "READY=1" {
					one.want(http.StatusOK, http.MethodGet, "/readyz", "")
				}
				if count[message]++; message == "" {
					t.Fatalf("timed out waiting for a message after %v", count)
				}
			}
			one.signal(syscall.SIGTERM)
			for message := ""; message != "STOPPING=1"; count[message]++ {
				if message = m.receive(20 * time.Second); message == "" {
					t.Fatalf("timed out waiting for a message after %v", count)
				}
			}
			if code := one.wait(); code != 0 || count["READY=1"] != 1 || len(count) != 3 {
				t.Errorf("exit code %d; received %v", code, count)
			}
			waitFor(t, "member 2 to log that it could not notify the service manager", func() bool {
				return strings.Contains(two.stderr.String(), "could not notify the service manager")
			})
		})
	}
}

// The systemd unit is valid, and restricts the process as much as intended.
func TestDeployUnit(t *testing.T) {
	t.Parallel()
	b, err := os.ReadFile("../deploy/pontoon.service")
	if err != nil {
		t.Fatal(err)
	}
	unit := filepath.Join(t.TempDir(), "pontoon.service")
	text := strings.ReplaceAll(string(b), "/usr/local/bin/pontoon", program(t))
	if err := os.WriteFile(unit, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
	if out := runTool(t, "systemd-analyze", "verify", "--man=no", unit); strings.Contains(out, unit) {
		t.Errorf("systemd-analyze verify: %s", out)
	}
	t.Log(tail(runTool(t, "systemd-analyze", "security", "--offline=true", "--threshold=15", unit), 1))
}

// The alert rules fire when they should, and only then.
func TestDeployAlerts(t *testing.T) {
	t.Parallel()
	runTool(t, "promtool", "check", "rules", "../deploy/alerts.yml")
	runTool(t, "promtool", "test", "rules", "../deploy/alerts_test.yml")
}

// docs/operations.md explains every alert, and no others.
func TestDeployAlertsAreDocumented(t *testing.T) {
	t.Parallel()
	names := func(pattern, file string) (all []string) {
		for _, m := range regexp.MustCompile(pattern).FindAllStringSubmatch(docPage(t, file), -1) {
			all = append(all, m[1])
		}
		return all
	}
	rules := names(`(?m)^ +- alert: (\w+)$`, "../deploy/alerts.yml")
	rows := names("(?m)^\\| `(Pontoon\\w+)` \\| \\w", "../docs/operations.md")
	if !slices.Equal(rules, rows) || len(rules) == 0 {
		t.Errorf("the alerts are %q, but docs/operations.md explains %q", rules, rows)
	}
}

// Every metric that docs/operations.md, the alert rules and the dashboard use exists on a member with a secret and a
// backup directory. The names of counters, and no others, end in _total.
func TestDeployMetrics(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 1, 0, "--backup-dir", ".")
	root := strings.TrimSpace(s.output("token", "--secret-file", s.newSecret()))
	s.start(1)
	has := map[string]bool{}
	metrics := s.nodes[1].as(root).want(http.StatusOK, http.MethodGet, "/metrics", "").body
	for _, m := range regexp.MustCompile(`(?m)^# TYPE (\S+) (\S+)`).FindAllStringSubmatch(metrics, -1) {
		has[m[1]] = true
		if m[2] == "histogram" {
			has[m[1]+"_bucket"] = true
		}
		if strings.HasPrefix(m[1], "pontoon_") && (m[2] == "counter") != strings.HasSuffix(m[1], "_total") {
			t.Errorf("%s is a %s; counters, and nothing else, end in _total", m[1], m[2])
		}
	}
	metric := regexp.MustCompile("`((?:pontoon|etcd)_[a-z_]+)`")
	for _, name := range metric.FindAllStringSubmatch(docPage(t, "../docs/operations.md"), -1) {
		if !has[name[1]] {
			t.Errorf("docs/operations.md mentions the metric %s, which does not exist", name[1])
		}
	}
	for _, file := range []string{"alerts.yml", "dashboard.json"} {
		b, err := os.ReadFile("../deploy/" + file)
		if err != nil {
			t.Fatal(err)
		}
		var board any
		if strings.HasSuffix(file, ".json") && json.Unmarshal(b, &board) != nil {
			t.Errorf("%s is not valid JSON", file)
		}
		used := map[string]bool{}
		for _, m := range regexp.MustCompile(`(?m)expr"?: (.*)$`).FindAllStringSubmatch(string(b), -1) {
			for _, name := range regexp.MustCompile(`\b(pontoon|process|etcd|go)_[a-z_]+`).FindAllString(m[1], -1) {
				used[name] = true
			}
		}
		for _, name := range slices.Sorted(maps.Keys(used)) {
			if !has[name] {
				t.Errorf("%s uses the metric %s, which does not exist", file, name)
			}
		}
		if len(used) < 10 {
			t.Errorf("%s: found only %d metrics, want at least 10", file, len(used))
		}
	}
}

// A member that has lost its data is started with --replace and its usual flags. It takes its old place under a new ID,
// which it keeps after restarts. This is refused while another process is running under the old ID.
func TestLongReplace(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0, "--replace")
	file := s.newSecret() // the certificate of the old ID does not work for the new one
	s.via.Transport = bearer{strings.TrimSpace(s.output("token", "--secret-file", file)), s.via.Transport}
	s.start(1, 2, 3)
	s.nodes[1].put("my-key", "hello")
	ports := freePorts(t, 2)
	duplicate := launch(t, s.dir, nil, append(s.args(2), "--data-dir", "other",
		"--listen-peer", fmt.Sprintf("127.0.0.1:%d", ports[0]), "--port", fmt.Sprint(ports[1]))...)
	waitFor(t, "the duplicate member to be refused", func() bool {
		return strings.Contains(duplicate.stderr.String(), "member 2 is already running")
	})
	duplicate.crash()

	voters := func(want ...uint64) {
		t.Helper()
		waitFor(t, fmt.Sprintf("the voters to be %v", want), func() bool {
			var list api.MemberList
			var ids []uint64
			a, err := s.nodes[1].try(http.MethodGet, "/v1/members", "")
			if err != nil || json.Unmarshal([]byte(a.body), &list) != nil {
				return false
			}
			for _, m := range list.Members {
				if m.Role == api.RoleVoter {
					ids = append(ids, m.ID)
				}
			}
			return slices.Equal(ids, want)
		})
	}
	voters(1, 2, 3)
	for _, want := range [][]uint64{{1, 3, 4}, {1, 3, 5}} { // the second time, --id is not the current ID any more
		s.nodes[2].crash()
		s.deleteData(2)
		s.start(2)
		voters(want...)
		s.nodes[2].get("my-key", "hello")
		s.nodes[2].stop()
		s.start(2)
		if st, err := s.nodes[2].status(); err != nil || st.ID != want[2] {
			t.Errorf("after a restart it is member %d, want %d: %v", st.ID, want[2], err)
		}
	}
	s.killAll()
	s.start(1, 2, 3)
	s.nodes[2].get("my-key", "hello")
	voters(1, 3, 5)
}
