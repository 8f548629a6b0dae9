package pontoontest

import (
	"fmt"
	"math/rand/v2"
	"net"
	"os/exec"
	"strings"
	"sync"
	"syscall"
	"time"

	"pontoon/internal/testing/poll"
)

// Process is a member, or another program that a test runs next to the cluster.
type Process struct {
	t              T
	cmd            *exec.Cmd
	stdout, stderr output
	exited         chan struct{} // closed when the process has exited and its output is complete
}

// guardScript kills its own process group when its standard input is closed. Only the test process has the other end of
// that pipe, so the kernel closes it however the test process ends. The script ignores SIGHUP, which the kernel sends
// at the same time if a process in the group is frozen.
const guardScript = `trap '' HUP; read line; kill -s KILL 0`

// Run starts a command, and collects its output. The process and its children are killed when the test ends, even if
// the test binary is killed or times out. If cmd.SysProcAttr is set, only the process itself is killed, and only by the
// test's cleanup.
func Run(t T, cmd *exec.Cmd) *Process {
	t.Helper()
	guard := exec.Command("/bin/sh", "-c", guardScript)
	guard.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	pipe, err := guard.StdinPipe()
	if err == nil {
		err = guard.Start()
	}
	if err != nil {
		t.Fatalf("pontoontest: %v", err)
	}
	if cmd.SysProcAttr == nil {
		cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true, Pgid: guard.Process.Pid}
	}
	p := &Process{t: t, cmd: cmd, exited: make(chan struct{})}
	cmd.Stdout = &p.stdout
	cmd.Stderr = &p.stderr
	err = cmd.Start()
	go func() {
		_ = cmd.Wait() // Process.Wait returns the exit code
		pipe.Close()
		_ = guard.Wait() // it has killed itself
		close(p.exited)
	}()
	if err != nil {
		t.Fatalf("pontoontest: %v", err)
	}
	t.Cleanup(func() {
		pipe.Close()
		_ = cmd.Process.Kill() // fails if the process has exited
		<-p.exited
		if lines := strings.SplitAfter(p.Stderr(), "\n"); t.Failed() && lines[0] != "" {
			t.Logf("%s\n%s", cmd, strings.Join(lines[max(0, len(lines)-40):], ""))
		}
	})
	return p
}

// PID returns the process ID.
func (p *Process) PID() int { return p.cmd.Process.Pid }

// Stdout returns what the process has written to its standard output so far.
func (p *Process) Stdout() string { return p.stdout.String() }

// Stderr returns what the process has written to its standard error so far.
func (p *Process) Stderr() string { return p.stderr.String() }

// Running reports whether the process has not exited yet.
func (p *Process) Running() bool {
	select {
	case <-p.exited:
		return false
	default:
		return true
	}
}

// Signal sends a signal. For example, SIGSTOP freezes the process until SIGCONT. The test fails if the process has
// already exited.
func (p *Process) Signal(s syscall.Signal) {
	p.t.Helper()
	if err := p.cmd.Process.Signal(s); err != nil {
		p.t.Fatalf("%s: could not send signal %d: %v", p.cmd, s, err)
	}
}

// Wait waits until the process has exited, and returns its exit code, or -1 if a signal killed it. The test fails
// after a minute.
func (p *Process) Wait() int {
	p.t.Helper()
	select {
	case <-p.exited:
	case <-time.After(poll.Timeout):
		p.t.Fatalf("%s: still running after %v", p.cmd, poll.Timeout)
	}
	return p.cmd.ProcessState.ExitCode()
}

// Kill kills the process with SIGKILL, like a crash, and waits until it has exited.
func (p *Process) Kill() {
	p.t.Helper()
	p.Signal(syscall.SIGKILL)
	p.Wait()
}

// Stop shuts the process down with SIGTERM, and waits until it has exited. The test fails unless the exit code is 0.
func (p *Process) Stop() {
	p.t.Helper()
	p.Signal(syscall.SIGTERM)
	if code := p.Wait(); code != 0 {
		p.t.Fatalf("%s: exit code %d after SIGTERM", p.cmd, code)
	}
}

// output is a buffer that can be read while a process is writing to it.
type output struct {
	mu   sync.Mutex
	text strings.Builder
}

func (o *output) Write(b []byte) (int, error) {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.Write(b)
}

func (o *output) String() string {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.text.String()
}

// FreeAddress reserves an unused TCP address, such as 127.0.0.1:13579, until the test ends.
//
// The address stays free while nothing is listening on it, for example while a member restarts. Its port is below the
// range from which the kernel chooses ports. Other tests, even in other processes, skip it because this test holds the
// UDP port with the same number.
func FreeAddress(t T) string {
	t.Helper()
	const low, high = 13_000, 22_000
	for range high - low {
		address := fmt.Sprint("127.0.0.1:", low+rand.IntN(high-low))
		reservation, err := net.ListenPacket("udp", address)
		if err != nil {
			continue
		}
		t.Cleanup(func() { reservation.Close() })
		// Listening would be the obvious check, but a process that another test is starting at this moment would
		// inherit the socket, and keep the port in use until it calls exec.
		conn, err := net.Dial("tcp", address)
		if err != nil {
			return address
		}
		conn.Close()
	}
	t.Fatalf("pontoontest: could not find a free port between %d and %d", low, high)
	return ""
}
