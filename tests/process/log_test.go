//go:build long && linux

package process

import (
	"errors"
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

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

func openPipe(t *testing.T, path string) *os.File {
	r, err := os.OpenFile(path, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	harness.Must(t, err)
	t.Cleanup(func() { r.Close() })
	return r
}

// A member keeps running when the program that reads its log restarts, and when log rotation sends SIGHUP.
func TestProcessLogReaderRestarts(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 1, "--log-level", "debug")
	pipe := filepath.Join(s.Dir, "log")
	harness.Must(t, syscall.Mkfifo(pipe, 0o600))
	r, p := openPipe(t, pipe), s.SpawnInShell(1, `exec "$@" 2>log`)
	p.WaitReady()
	harness.Must(t, r.Close())
	p.Signal(syscall.SIGHUP)
	added := 1
	writeLog := func() { // a membership change is logged
		added++
		learner := fmt.Sprintf(`{"peer_url":"http://127.0.0.1:%d","learner":true}`, added)
		p.Want(http.StatusCreated, http.MethodPost, "/v1/members", learner)
	}
	writeLog()
	poll.Until(t, "lines to be dropped", func() bool { return p.Metric("pontoon_log_lines_dropped_total") > 0 })
	r = openPipe(t, pipe)
	harness.Must(t, r.SetReadDeadline(time.Now().Add(20*time.Second)))
	writeLog()
	var log strings.Builder
	read := func(until string) {
		t.Helper()
		b := make([]byte, 1<<16)
		for !strings.Contains(log.String(), until) {
			n, err := r.Read(b)
			if err != nil {
				t.Fatalf("the log does not contain %s: %v\n%s", until, err, harness.Tail(log.String(), 20))
			}
			log.Write(b[:n])
		}
	}
	read(`"msg":"log lines are missing`)
	p.Put("my-key", "hello")
	p.Signal(syscall.SIGTERM)
	read(`"msg":"stopped by a signal","member":1,"signal":"terminated"`)
	p.WantExit(0)
}

// A member that runs in a terminal stops when the terminal is closed. Unlike for log rotation, SIGHUP is not ignored.
func TestProcessTerminalCloses(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 1)
	_, device := newTerminal(t)
	received := make(chan os.Signal, 1)
	signal.Notify(received, syscall.SIGHUP) // otherwise the member would inherit that nohup ignores the signal
	defer signal.Stop(received)
	p := s.SpawnInShell(1, `exec "$@" 2>`+device)
	p.WaitReady()
	p.Signal(syscall.SIGHUP) // as the kernel does when a terminal is closed
	p.WantExit(0)
}

// On a terminal, recover changes nothing without the operator's consent.
func TestRecoverAsksOnTerminal(t *testing.T) {
	t.Parallel()
	for _, row := range []struct {
		flagsAndRedirections, answer string
		wantRecovery                 bool
	}{
		{`<"$2" 2>"$2"`, "n", false},
		{`<"$2" 2>"$2"`, "y", true},
		{`--yes <"$2" 2>"$2"`, "n", true},
		{`<"$2"`, "n", true}, // nobody would see the question
		{`2>"$2"`, "n", true},
	} {
		s := harness.StartCluster(t, 2)
		s.KillAll()
		keyboard, device := newTerminal(t)
		_, err := fmt.Fprintln(keyboard, row.answer)
		harness.Must(t, err)
		script := `exec "$0" recover --data-dir "$1" ` + row.flagsAndRedirections
		p := harness.Run(t, harness.Command(s.Dir, nil, "/bin/sh", "-c", script, s.Binary, s.DataDir(1), device))
		code := p.Wait()
		recovered := strings.Contains(p.Stdout(), "is now the only member")
		if recovered != row.wantRecovery || (code == 0) != row.wantRecovery {
			t.Errorf("recover %s, answer %s: exit code %d, recovered: %v; want recovered: %v",
				row.flagsAndRedirections, row.answer, code, recovered, row.wantRecovery)
		}
	}
}

// newTerminal opens a pseudo-terminal. It returns the side for typing, and the path of the side that programs use.
func newTerminal(t *testing.T) (keyboard *os.File, device string) {
	keyboard, err := os.OpenFile("/dev/ptmx", os.O_RDWR|syscall.O_NOCTTY, 0)
	if err != nil {
		t.Skipf("needs a new terminal: %v", err)
	}
	t.Cleanup(func() { keyboard.Close() })
	number, err := unix.IoctlGetInt(int(keyboard.Fd()), unix.TIOCGPTN)
	harness.Must(t, errors.Join(err, unix.IoctlSetPointerInt(int(keyboard.Fd()), unix.TIOCSPTLCK, 0)))
	return keyboard, fmt.Sprint("/dev/pts/", number)
}
