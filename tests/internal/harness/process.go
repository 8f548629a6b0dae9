// Package tests runs the program as operators do, with real processes, ports, signals and data directories. It uses
// only the flags, the HTTP API and the documented files.
package tests

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"pontoon/api"
)

// built is the program. It is built once, when the first test needs it.
var built struct {
	once      sync.Once
	dir, path string
	err       error
}

var chaosDuration = flag.Duration("chaos.duration", 0,
	"TestProcessChaos, TestProcessTransactions: inject faults for this long; 0: each fault once")

func TestMain(m *testing.M) {
	flag.Parse()
	setParallelism()
	skipLongTests()
	code := m.Run()
	if chromium.stop != nil {
		chromium.stop()
	}
	if built.dir != "" {
		if err := os.RemoveAll(built.dir); err != nil {
			fmt.Fprintln(os.Stderr, "remove the test binary:", err)
		}
	}
	os.Exit(code)
}

// setParallelism lets four times as many tests run in parallel as there are cores, unless -parallel is set: these tests
// mostly wait for processes and timers. Tests that measure speed, or keep a core busy, are not parallel.
func setParallelism() {
	set := false
	flag.Visit(func(f *flag.Flag) { set = set || f.Name == "test.parallel" })
	if !set {
		_ = flag.Set("test.parallel", strconv.Itoa(4*runtime.GOMAXPROCS(0))) // cannot fail for a number
	}
}

// skipLongTests skips the tests whose names start with TestLong, unless -run or -skip is set. To run them, use
// go test -run TestLong ./tests.
func skipLongTests() {
	chosen := false
	flag.Visit(func(f *flag.Flag) { chosen = chosen || f.Name == "test.run" || f.Name == "test.skip" })
	if !chosen {
		_ = flag.Set("test.skip", "^TestLong") // cannot fail for a valid pattern
	}
}

// program builds pontoon and returns its path. It never uses the race detector, so this is the binary that users run.
func program(t *testing.T) string {
	t.Helper()
	b := &built
	b.once.Do(func() {
		if b.dir, b.err = os.MkdirTemp("", "pontoon-test-"); b.err != nil {
			return
		}
		b.path = filepath.Join(b.dir, "pontoon")
		out, err := exec.Command("go", "build", "-ldflags=-w", "-o", b.path, "..").CombinedOutput()
		if err != nil {
			b.err = fmt.Errorf("go build: %w\n%s", err, out)
			return
		}
		b.err = readSources()
	})
	if b.err != nil {
		t.Fatal(b.err)
	}
	return b.path
}

// readSources reads the directories that the program is built from. The go command caches the result of a test until
// a package that it imports, or a file that it has read, changes. Without this, it would not run the tests again after
// a change of the program.
func readSources() error {
	const format = "{{with .Module}}{{if .Main}}{{$.Dir}}{{end}}{{end}}"
	dirs, err := exec.Command("go", "list", "-deps", "-f", format, "..").Output()
	for dir := range strings.Lines(string(dirs)) {
		_, rerr := os.ReadDir(strings.TrimSpace(dir))
		err = errors.Join(err, rerr)
	}
	return err
}

// output collects what a running process writes.
type output struct {
	mu  sync.Mutex
	buf bytes.Buffer
}

func (o *output) Write(p []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.buf.Write(p)
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.buf.String()
}

// process is a pontoon process.
type process struct {
	t              *testing.T
	name           string
	url            string       // of its client port; empty if it has none
	via            *http.Client // used for requests to it; nil: web
	cmd            *exec.Cmd
	stdout, stderr output
	exited         chan struct{} // closed when it has ended and all its output has been collected
}

// launchAttr has the attributes of new processes. On Linux, these processes end with the tests, even if the tests are
// killed (see network_test.go).
var launchAttr = syscall.SysProcAttr{Setpgid: true}

// launch starts the program in dir. Its environment is that of the tests without PONTOON_ variables, plus env. Its
// process group is killed when the test ends.
func launch(t *testing.T, dir string, env []string, args ...string) *process {
	t.Helper()
	return launchCommand(t, dir, env, exec.Command(program(t), args...), args)
}

// launchLimited is like launch, with a limit on open files.
func launchLimited(t *testing.T, dir string, files int, args ...string) *process {
	t.Helper()
	shell := []string{"-c", fmt.Sprintf(`ulimit -n %d && exec "$0" "$@"`, files), program(t)}
	return launchCommand(t, dir, nil, exec.Command("sh", append(shell, args...)...), args)
}

// launchUnder is like launch, but starts the wrapper, a command with arguments, which must then exec pontoon.
func launchUnder(t *testing.T, dir string, wrapper []string, args ...string) *process {
	t.Helper()
	cmd := exec.Command(wrapper[0], slices.Concat(wrapper[1:], []string{program(t)}, args)...)
	return launchCommand(t, dir, nil, cmd, args)
}

func launchCommand(t *testing.T, dir string, env []string, cmd *exec.Cmd, args []string) *process {
	t.Helper()
	p := &process{t: t, name: "pontoon " + strings.Join(args, " "), cmd: cmd, exited: make(chan struct{})}
	p.cmd.Dir = dir
	isOurs := func(v string) bool { return strings.HasPrefix(v, "PONTOON_") }
	p.cmd.Env = append(slices.DeleteFunc(os.Environ(), isOurs), env...)
	// No member may use this proxy. Go ignores it for localhost, so only members with other addresses could.
	p.cmd.Env = append(p.cmd.Env, "HTTP_PROXY=http://127.0.0.1:1")
	p.cmd.Stdout, p.cmd.Stderr = &p.stdout, &p.stderr
	attr := launchAttr
	if x := cmd.SysProcAttr; x != nil {
		attr.Cloneflags, attr.Chroot, attr.Credential = x.Cloneflags, x.Chroot, x.Credential
	}
	p.cmd.SysProcAttr = &attr
	if err := p.cmd.Start(); err != nil {
		t.Fatal(err)
	}
	go func() {
		_ = p.cmd.Wait() // ProcessState has the exit code
		close(p.exited)
	}()
	t.Cleanup(func() {
		pid := p.cmd.Process.Pid
		if reused := !p.running() && syscall.Kill(pid, 0) == nil; !reused {
			_ = syscall.Kill(-pid, syscall.SIGKILL) // it may have ended long ago
		}
		<-p.exited
		if t.Failed() && p.stderr.String() != "" {
			t.Logf("%s\n%s", p.name, tail(p.stderr.String(), 40))
		}
	})
	return p
}

func tail(s string, lines int) string {
	all := strings.Split(strings.TrimSpace(s), "\n")
	return strings.Join(all[max(0, len(all)-lines):], "\n")
}

func (p *process) signal(sig syscall.Signal) {
	p.t.Helper()
	if err := p.cmd.Process.Signal(sig); err != nil {
		p.t.Fatalf("%s: %v: %v", p.name, sig, err)
	}
}

// wait waits until the process has ended, and returns its exit code (-1: killed by a signal).
func (p *process) wait() int {
	p.t.Helper()
	select {
	case <-p.exited:
	case <-time.After(waitTimeout):
		p.t.Fatalf("%s: still running after %v", p.name, waitTimeout)
	}
	return p.cmd.ProcessState.ExitCode()
}

// stop ends the process with SIGTERM and checks that its exit code is 0.
func (p *process) stop() {
	p.t.Helper()
	p.signal(syscall.SIGTERM)
	if code := p.wait(); code != 0 {
		p.t.Fatalf("%s: exit code %d after SIGTERM", p.name, code)
	}
}

// crash kills the process with SIGKILL.
func (p *process) crash() {
	p.t.Helper()
	p.signal(syscall.SIGKILL)
	p.wait()
}

func (p *process) running() bool {
	select {
	case <-p.exited:
		return false
	default:
		return true
	}
}

// ready waits until the member serves clients.
func (p *process) ready() {
	p.t.Helper()
	waitFor(p.t, p.name+" to be ready", func() bool {
		if !p.running() {
			p.t.Fatalf("%s: ended with exit code %d before it was ready", p.name, p.cmd.ProcessState.ExitCode())
		}
		a, err := p.try(http.MethodGet, "/readyz", "")
		return err == nil && a.status == http.StatusOK
	})
}

// web is the HTTP client for processes that need no other.
var web = &http.Client{Timeout: waitTimeout, Transport: &http.Transport{MaxIdleConnsPerHost: 64}}

type reply struct {
	status int
	header http.Header
	body   string
}

// try sends one request. The target starts with a slash and is sent unchanged.
func (p *process) try(method, target, body string) (reply, error) {
	return p.send(context.Background(), method, target, body)
}

func (p *process) client() *http.Client {
	if p.via != nil {
		return p.via
	}
	return web
}

// retry is like try, but repeats the request while the member is temporarily unavailable: on a busy machine, an
// election can happen at any time.
func (p *process) retry(method, target, body string) (reply, error) {
	for began := time.Now(); ; <-time.After(20 * time.Millisecond) {
		a, err := p.try(method, target, body)
		unavailable := a.status == http.StatusServiceUnavailable &&
			(a.header.Get("Retry-After") != "" || strings.HasPrefix(target, "/readyz"))
		if err != nil || !unavailable || time.Since(began) > waitTimeout {
			return a, err
		}
	}
}

// want sends a request and checks the status of the response.
func (p *process) want(status int, method, target, body string) reply {
	p.t.Helper()
	send := p.retry
	if status == http.StatusServiceUnavailable {
		send = p.try
	}
	a, err := send(method, target, body)
	if err != nil {
		p.t.Fatalf("%s %s: %v", method, target, err)
	}
	if a.status != status {
		p.t.Fatalf("%s %s: %d %q, want %d", method, target, a.status, a.body, status)
	}
	return a
}

// put writes a key with raftexample's API.
func (p *process) put(key, value string) {
	p.t.Helper()
	p.want(http.StatusNoContent, http.MethodPut, "/"+key, value)
}

// get checks that a key has the value, with raftexample's API.
func (p *process) get(key, value string) {
	p.t.Helper()
	if a := p.want(http.StatusOK, http.MethodGet, "/"+key, ""); a.body != value {
		p.t.Fatalf("%s: GET /%s: %q, want %q", p.name, key, a.body, value)
	}
}

func (p *process) status() (st api.Status, err error) {
	a, err := p.try(http.MethodGet, "/v1/status", "")
	if err != nil {
		return st, err
	}
	return st, json.Unmarshal([]byte(a.body), &st)
}

// tryFiveTimes checks that one of five attempts succeeds. It is for time limits that a busy machine can exceed.
func tryFiveTimes(t *testing.T, what string, try func() bool) {
	t.Helper()
	for range 5 {
		if try() || t.Failed() {
			return
		}
	}
	t.Errorf("%s: failed in all of five attempts", what)
}

// waitTimeout is how long a test waits for something that must happen. It is generous, for busy machines.
const waitTimeout = time.Minute

// waitFor waits until ok returns true. It polls less and less often, because polling takes time from the processes that
// it waits for.
func waitFor(t *testing.T, what string, ok func() bool) {
	t.Helper()
	for began := time.Now(); !ok(); {
		waited := time.Since(began)
		if waited > waitTimeout {
			t.Fatalf("timed out waiting for %s", what)
		}
		<-time.After(max(2*time.Millisecond, waited/16))
	}
}
