//go:build long

package docs

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// terminal is a command that runs in its own process group, like the foreground job of a terminal.
type terminal struct {
	t       *testing.T
	process *pontoontest.Process
	// alive is a pipe whose write end is inherited by the command and all its descendants. It reaches EOF when the last
	// one exits.
	alive *os.File
}

func openTerminal(t *testing.T, cmd *exec.Cmd) *terminal {
	t.Helper()
	alive, inherited, err := os.Pipe()
	harness.Must(t, err)
	defer inherited.Close()
	cmd.ExtraFiles = []*os.File{inherited}
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}

	term := &terminal{t: t, process: pontoontest.Run(t, cmd), alive: alive}
	t.Cleanup(func() {
		defer alive.Close()
		if t.Failed() {
			t.Log(term.process.Stdout())
		}
		if term.process.Running() { // killing goreman would leave its members running
			term.pressCtrlC()
		}
	})
	return term
}

func (term *terminal) output() string { return term.process.Stdout() + term.process.Stderr() }

// waitFor waits until the command has printed text the given number of times. The timeout allows for a build.
func (term *terminal) waitFor(text string, times int) {
	term.t.Helper()
	poll.Within(term.t, 3*poll.Timeout, fmt.Sprintf("%d lines with %q", times, text), func() bool {
		if !term.process.Running() {
			term.t.Fatalf("the command exited with code %d while the test was waiting for %q", term.process.Wait(), text)
		}
		return strings.Count(term.output(), text) >= times
	})
}

// pressCtrlC interrupts the command, and checks that it succeeds and leaves no process behind.
func (term *terminal) pressCtrlC() {
	term.t.Helper()
	harness.Must(term.t, syscall.Kill(-term.process.PID(), syscall.SIGINT))
	if code := term.process.Wait(); code != 0 {
		term.t.Errorf("exit code %d after Ctrl-C", code)
	}
	harness.Must(term.t, term.alive.SetReadDeadline(time.Now().Add(poll.Timeout)))
	if _, err := io.ReadAll(term.alive); err != nil {
		term.t.Errorf("a process is still running after Ctrl-C: %v", err)
	}
}
