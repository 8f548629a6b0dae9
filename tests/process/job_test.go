//go:build long && linux

package process

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// stepScript prints the signals that it gets, with its argument as a name, and runs until its file is deleted. It keeps
// standard output open, so Process.Wait returns only when it has ended.
const stepScript = `for s in HUP INT QUIT TERM USR1 USR2; do trap "echo $1 $s" $s; done
echo "$1 started"
while [ -e step ]; do sleep 0.05; done`

// jobTest runs pontoon lock or pontoon register in one environment.
type jobTest struct {
	*harness.Process
	t              *testing.T
	binary         string
	member         harness.Process
	terminal, init bool // init means that pontoon is process 1 of a PID namespace
	dir            string
	keyboard       *os.File
}

// A job ends before its lock is released, and signals reach the right processes.
func TestJobs(t *testing.T) {
	t.Parallel()
	harness.Need(t, "sh", "sleep", "setsid", "nohup", "env")
	s := harness.StartCluster(t, 1)
	environments := map[string]jobTest{
		"plain":         {},
		"terminal":      {terminal: true},
		"init":          {init: true},
		"init-terminal": {init: true, terminal: true},
	}
	scenarios := map[string]func(*jobTest){
		"terminated":   (*jobTest).terminated,
		"interrupted":  (*jobTest).interruptedTwice,
		"hangup":       (*jobTest).endedByHangup,
		"lost":         (*jobTest).lost,
		"lost-trap":    (*jobTest).lostWithTrap,
		"lost-blocked": (*jobTest).lostWithBlockedOutput,
		"normal":       (*jobTest).normalExit,
		"reload":       (*jobTest).reload,
		"nohup":        (*jobTest).nohup,
	}
	for where, environment := range environments {
		for name, scenario := range scenarios {
			t.Run(where+"-"+name, func(t *testing.T) {
				t.Parallel()
				j := environment
				j.t = t
				j.binary = s.Binary
				j.member = *s.Procs[1]
				j.member.T = t // failed requests belong to the subtest
				scenario(&j)
			})
		}
	}
}

// start runs a script, in which $0 is the binary and $1 is a key, and waits until the step named child has started.
func (j *jobTest) start(script string) {
	t := j.t
	j.dir = t.TempDir()
	harness.WriteFile(t, j.dir, "step", stepScript)
	attributes := &syscall.SysProcAttr{Setsid: true, Setctty: j.terminal}
	if j.init {
		attributes.Cloneflags = syscall.CLONE_NEWPID
		attributes.Unshareflags = syscall.CLONE_NEWNS
		script = "mount -t proc proc /proc; " + script
		if err := exec.Command("unshare", "--pid", "--fork", "--mount-proc", "true").Run(); err != nil {
			t.Skipf("needs a PID namespace: %v", err)
		}
	}
	env := []string{"PONTOON_ENDPOINTS=" + j.member.URL}
	cmd := harness.Command(j.dir, env, "env", "--default-signal", "sh", "-c", script, j.binary, t.Name())
	cmd.SysProcAttr = attributes
	if j.terminal {
		keyboard, device := newTerminal(t)
		in, err := os.OpenFile(device, os.O_RDWR|syscall.O_NOCTTY, 0)
		harness.Must(t, err)
		defer in.Close()
		j.keyboard = keyboard
		cmd.Stdin = in
	}
	j.Process = harness.Run(t, cmd)
	t.Cleanup(j.endSteps)
	j.waitForOutput("child started")
}

func (j *jobTest) endSteps() { harness.Must(j.t, os.RemoveAll(filepath.Join(j.dir, "step"))) }

func (j *jobTest) key() string { return "/v1/kv/" + j.t.Name() }

func (j *jobTest) waitForKey(status int) {
	j.member.WaitForStatus(status, http.MethodGet, j.key(), "")
}

func (j *jobTest) waitForOutput(text string) {
	poll.Until(j.t, "the output "+text, func() bool { return strings.Contains(j.Stdout(), text) })
}

func (j *jobTest) wantCount(text string, want int) {
	if got := strings.Count(j.Stdout(), text); got != want {
		j.t.Errorf("the output has %q %d times, want %d:\n%s", text, got, want, j.Stdout())
	}
}

// wantHeldUntilStepsEnd checks that the lock outlasts the command, and is released when the steps have ended.
func (j *jobTest) wantHeldUntilStepsEnd(code int) {
	j.WaitForLog("waiting for the child processes")
	j.member.Want(http.StatusOK, http.MethodGet, j.key(), "")
	j.endSteps()
	j.WantExit(code)
	j.member.Want(http.StatusNotFound, http.MethodGet, j.key(), "")
}

func (j *jobTest) terminated() {
	j.start(`sh step caller & exec "$0" lock "$1" -- sh -c '(setsid sh step orphan &); sh step child; true'`)
	j.waitForOutput("caller started")
	j.waitForOutput("orphan started")
	j.Signal(syscall.SIGTERM)
	j.wantHeldUntilStepsEnd(143)
	j.wantCount("child TERM", 1)
	j.wantCount("orphan TERM", 1)
	j.wantCount("caller TERM", 0)
}

func (j *jobTest) interruptedTwice() {
	j.start(`exec "$0" lock "$1" -- sh -c 'trap "exit 0" INT; env --default-signal sh step child & wait'`)
	if j.terminal {
		_, err := fmt.Fprint(j.keyboard, "\x03") // Ctrl-C
		harness.Must(j.t, err)
	} else {
		j.Signal(syscall.SIGINT)
	}
	j.WaitForLog("waiting for the child processes")
	j.Signal(syscall.SIGTERM)
	j.WantExit(143)
	j.wantCount("child INT", 1)
}

func (j *jobTest) endedByHangup() {
	j.start(`exec "$0" lock "$1" -- sh -c 'trap "exit 3" HUP; sh step child & wait'`)
	j.Signal(syscall.SIGHUP)
	j.wantHeldUntilStepsEnd(3)
	j.wantCount("child HUP", 0)
}

func (j *jobTest) lost() {
	j.start(`exec "$0" lock "$1" -- sh -c '(setsid sh step orphan &); sh step child; true'`)
	j.waitForOutput("orphan started")
	j.member.Want(http.StatusNoContent, http.MethodDelete, j.key(), "")
	j.WantExit(1)
	j.wantCount("child TERM", 1)
	j.wantCount("orphan TERM", 1)
}

// lostWithTrap checks that the steps are killed even if the script handles SIGTERM and exits normally.
func (j *jobTest) lostWithTrap() {
	j.start(`exec "$0" lock "$1" -- sh -c 'trap "exit 0" TERM; sh step child & wait'`)
	j.member.Want(http.StatusNoContent, http.MethodDelete, j.key(), "")
	j.WantExit(1)
	j.wantCount("child TERM", 1)
}

// lostWithBlockedOutput loses the lock while the warning about child processes is waiting for a full pipe. The warning
// is due after one second, and the renewal that detects the loss after three.
func (j *jobTest) lostWithBlockedOutput() {
	j.start(`mkfifo full; exec 2<>full; dd if=/dev/zero of=full oflag=nonblock 2>/dev/null
		exec "$0" lock "$1" -- sh -c 'exec 2>&1; sh step child & kill -KILL $$'`)
	j.member.Want(http.StatusNoContent, http.MethodDelete, j.key(), "")
	j.waitForOutput("child TERM")
	j.Signal(syscall.SIGKILL)
}

// normalExit also checks that orphans are reaped while the command is running: kill -0 succeeds for a zombie.
func (j *jobTest) normalExit() {
	j.start(`exec "$0" lock "$1" -- sh -c 'sh step child & orphan=$(sleep 0.1 & echo $!)
		while kill -0 $orphan || [ ! -e finish ]; do sleep 0.05; done'`)
	harness.WriteFile(j.t, j.dir, "finish", "")
	j.waitForKey(http.StatusNotFound)
	j.endSteps()
	j.WantExit(0)
	j.wantCount("child TERM", 0)
}

func (j *jobTest) reload() {
	j.start(`exec "$0" register "$1" up -- sh -c 'sh step child & exec sh step server'`)
	j.waitForOutput("server started")
	signals := map[string]syscall.Signal{
		"HUP":  syscall.SIGHUP,
		"QUIT": syscall.SIGQUIT,
		"USR1": syscall.SIGUSR1,
		"USR2": syscall.SIGUSR2,
	}
	for name, signal := range signals {
		j.Signal(signal)
		j.waitForOutput("server " + name)
	}
	j.waitForKey(http.StatusOK)
	j.endSteps()
	j.WantExit(0)
	j.wantCount("child USR", 0)
}

func (j *jobTest) nohup() {
	j.start(`exec nohup "$0" lock "$1" -- sh -c 'kill -HUP $$ $PPID; exec sh step child'`)
	j.endSteps()
	j.WantExit(0)
}

// A job on a terminal stays in the foreground even if standard input is redirected, so it can prompt for a password.
func TestJobReadsFromTerminal(t *testing.T) {
	t.Parallel()
	harness.Need(t, "sh", "env")
	s := harness.StartCluster(t, 1)
	j := jobTest{t: t, binary: s.Binary, member: *s.Procs[1], terminal: true}
	j.start(`exec "$0" lock "$1" </dev/null -- sh -c 'echo child started; read answer </dev/tty; exit $answer'`)
	_, err := fmt.Fprintln(j.keyboard, "7")
	harness.Must(t, err)
	j.WantExit(7)
}

// A terminal would change a backup's line breaks, and mix messages into it.
func TestBackupRefusesTerminal(t *testing.T) {
	t.Parallel()
	_, device := newTerminal(t)
	run := commandsFor(t, harness.StartCluster(t, 1).Procs[1])
	run(2, "", "backup", device).WantLog("omit -t")
}

// A restore from a pipe cannot ask for confirmation. It needs --yes even for an emptied store, with or without a terminal.
func TestPipedRestoreOnTerminal(t *testing.T) {
	t.Parallel()
	_, device := newTerminal(t)
	s := newCommandLine(t)
	s.run(0, "", "put", "k", "v")
	s.run(0, ".*", "backup", "all.ndjson")
	s.run(0, "", "del", "k")
	restore := func(stderr, flags string) *harness.Process {
		const script = `cat all.ndjson | "$0" restore - $2 2>"$1"`
		return harness.Run(t, harness.Command(s.Dir, s.env, "sh", "-c", script, s.Binary, stderr, flags))
	}

	restore(device, "").WantExit(1)
	restore("/dev/zero", "").WantExit(1)
	s.run(4, "", "get", "k")
	restore(device, "--yes").WantExit(0)
	s.run(0, "v", "get", "k")
}
