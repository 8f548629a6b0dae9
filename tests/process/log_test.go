//go:build linux

package tests

import (
	"fmt"
	"net/http"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// startWithLogPipe starts a member whose standard error is a named pipe, and opens the pipe for reading.
func (s *cluster) startWithLogPipe(id int) *os.File {
	s.t.Helper()
	pipe := filepath.Join(s.dir, "log")
	if err := syscall.Mkfifo(pipe, 0o600); err != nil {
		s.t.Fatal(err)
	}
	r := s.openLogPipe()
	p := launchUnder(s.t, s.dir, []string{"sh", "-c", `exec "$0" "$@" 2>log`}, s.args(id)...)
	p.url = s.clientURL(id)
	s.nodes[id] = p
	p.ready()
	return r
}

func (s *cluster) openLogPipe() *os.File {
	s.t.Helper()
	r, err := os.OpenFile(filepath.Join(s.dir, "log"), os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(func() { r.Close() })
	return r
}

// A member keeps running when the program that reads its log restarts, and when log rotation sends SIGHUP.
func TestProcessLogReaderRestarts(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 1, 0, "--log-level", "debug")
	r := s.startWithLogPipe(1)
	p := s.nodes[1]
	if err := r.Close(); err != nil {
		t.Fatal(err)
	}
	p.signal(syscall.SIGHUP)
	added := 1
	writeLog := func() { // a membership change is logged
		added++
		learner := fmt.Sprintf(`{"peer_url":"http://127.0.0.1:%d","learner":true}`, added)
		p.want(http.StatusCreated, http.MethodPost, "/v1/members", learner)
	}
	writeLog()
	waitFor(t, "lines to be dropped", func() bool {
		m := p.want(http.StatusOK, http.MethodGet, "/metrics", "").body
		return strings.Contains(m, "\npontoon_log_lines_dropped_total ") &&
			!strings.Contains(m, "\npontoon_log_lines_dropped_total 0\n")
	})
	r = s.openLogPipe()
	if err := r.SetReadDeadline(time.Now().Add(20 * time.Second)); err != nil {
		t.Fatal(err)
	}
	writeLog()
	var log strings.Builder
	read := func(until string) {
		t.Helper()
		b := make([]byte, 1<<16)
		for !strings.Contains(log.String(), until) {
			n, err := r.Read(b)
			if err != nil {
				t.Fatalf("the log does not contain %s: %v\n%s", until, err, tail(log.String(), 20))
			}
			log.Write(b[:n])
		}
	}
	read(`"msg":"log lines are missing`)
	p.put("my-key", "hello")
	p.signal(syscall.SIGTERM)
	read(`"msg":"stopped by a signal","member":1,"signal":"terminated"`)
	if code := p.wait(); code != 0 {
		t.Errorf("exit code %d after SIGTERM", code)
	}
}

// A member that runs in a terminal stops when the terminal is closed. Unlike for log rotation, SIGHUP is not ignored.
func TestProcessTerminalCloses(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 1, 0)
	terminal, err := os.OpenFile("/dev/ptmx", os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		t.Skipf("needs a new terminal: %v", err)
	}
	defer terminal.Close()
	number, err := unix.IoctlGetInt(int(terminal.Fd()), unix.TIOCGPTN)
	if err == nil {
		err = unix.IoctlSetPointerInt(int(terminal.Fd()), unix.TIOCSPTLCK, 0)
	}
	if err != nil {
		t.Fatal(err)
	}
	received := make(chan os.Signal, 1)
	signal.Notify(received, syscall.SIGHUP) // otherwise the member would inherit that nohup ignores the signal
	defer signal.Stop(received)
	script := fmt.Sprintf(`exec "$0" "$@" 2>/dev/pts/%d`, number)
	p := launchUnder(t, s.dir, []string{"sh", "-c", script}, s.args(1)...)
	p.url = s.clientURL(1)
	p.ready()
	p.signal(syscall.SIGHUP) // as the kernel does when a terminal is closed
	if code := p.wait(); code != 0 {
		t.Errorf("exit code %d after the terminal was closed", code)
	}
}
