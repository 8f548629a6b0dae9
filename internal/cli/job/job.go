// Package job runs the program after the -- of a command, and passes signals on to its processes. It also implements
// the commands that hold a lease while such a job is running: pontoon lock and pontoon register.
package job

import (
	"context"
	"errors"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"runtime"
	"syscall"
	"time"

	"pontoon/internal/base/logging"
	"pontoon/internal/cli/core"
)

const (
	// jobPollInterval is the time between checks for processes that a command has left behind.
	jobPollInterval = 100 * time.Millisecond
	// killTimeout limits the wait after SIGKILL. A process may belong to another user, or be blocked in the kernel.
	killTimeout = 2 * time.Second
)

// job is the command after --, with its child processes. One goroutine owns it.
//
// There are two ways to reach the child processes, and a job uses those that are available. A process group works on
// every Unix, but processes can leave it, as timeout(1) does. On a terminal, the job has no group of its own: it has to
// stay in the caller's, which can read from the terminal and receives Ctrl-C. The process tree is complete, but is
// available only on Linux.
type job struct {
	call     *core.Call
	cmd      *exec.Cmd
	terminal bool
	group    int // the ID of the job's own process group, or 0 if it has none
	tree     processTree

	held   context.Context // ends when the lock or the registration is lost; nil if there is neither
	grace  time.Duration   // the time between SIGTERM and SIGKILL after held has ended
	locked bool            // the job runs under a lock

	forward chan os.Signal // signals for the command itself; dropped if the channel is full
	exited  chan struct{}  // closed when the command itself has exited
	err     error          // the command's result, once exited is closed
}

// Run runs the program of c with the given standard input and additional environment variables, and returns its error.
func Run(c *core.Call, in io.Reader, env ...string) error { return newJob(c, in, env...).run() }

// newJob prepares a job with the given standard input and additional environment variables.
func newJob(c *core.Call, in io.Reader, env ...string) *job {
	cmd := exec.Command(c.Program[0], c.Program[1:]...)
	cmd.Stdin = in
	cmd.Stdout = c.OutOrStdout()
	cmd.Stderr = c.ErrOrStderr()
	cmd.Env = append(os.Environ(), env...)
	cmd.WaitDelay = terminateGrace(defaultTTL) // child processes may keep the command's pipes open
	cmd.SysProcAttr = &syscall.SysProcAttr{}
	KillWithParent(cmd.SysProcAttr)
	return &job{call: c, cmd: cmd, terminal: logging.Terminal(os.Stdin), exited: make(chan struct{})}
}

// supervise is like run, but also forwards forwardedSignals and adopts orphans. Both last until this process exits, so
// it must run no other job.
func (j *job) supervise() error {
	j.forward = make(chan os.Signal, len(forwardedSignals))
	for _, s := range forwardedSignals {
		if !signal.Ignored(s) { // under nohup, the command must also ignore SIGHUP
			signal.Notify(j.forward, s)
		}
	}
	if err := j.tree.adopt(); err != nil {
		j.call.Warn("could not track the child processes of %s, so signals may not reach them: %v", j.cmd.Args[0], err)
	} else if inForeground() { // even if standard input is redirected, Ctrl-Z must stop the job together with its renewals
		j.terminal = true
	}
	return j.run()
}

// run runs the job, and returns the command's error. It passes on the signal that stops this process, and does not
// limit how long the job then takes to end.
func (j *job) run() error {
	jobSlot <- struct{}{}
	defer func() { <-jobSlot }()
	runtime.LockOSThread() // KillWithParent takes effect when this thread ends, not the process
	defer runtime.UnlockOSThread()

	if j.held != nil && j.held.Err() != nil {
		return j.held.Err()
	}
	if !j.terminal {
		ownGroup(j.cmd.SysProcAttr)
	}
	if err := j.cmd.Start(); err != nil {
		return err
	}
	if !j.terminal {
		j.group = j.cmd.Process.Pid
	}
	go func() {
		j.err = j.cmd.Wait()
		close(j.exited)
	}()
	return j.wait()
}

// wait handles signals and the end of held until the command has exited. If held has ended, or a job under a lock was
// interrupted, wait continues until all of the job's processes have exited.
func (j *job) wait() error {
	var lost <-chan struct{}
	if j.held != nil {
		lost = j.held.Done()
	}
	stopped := j.call.Context().Done()
	exited := j.exited
	var graceOver, poll, slow <-chan time.Time
	interrupted := false
	for {
		select {
		case s := <-j.forward:
			interrupted = true
			_ = j.cmd.Process.Signal(s) // it fails if the command has exited
		case <-stopped:
			stopped = nil
			interrupted = true
			j.signal(stopSignal(j.call.Context()))
		case <-lost:
			lost = nil
			interrupted = true
			graceOver = time.After(j.grace)
			j.signal(syscall.SIGTERM)
		case <-graceOver:
			j.kill()
			return j.held.Err()
		case exit := <-forcedExit:
			j.kill()
			exit()
		case <-j.tree.childExited:
			j.tree.reapExcept(j.cmd.Process.Pid)
		case <-exited:
			childrenMayRemain := !j.locked && graceOver == nil
			if childrenMayRemain || !j.running() {
				return j.err
			}
			// Only the first poll decides whether the job was interrupted, because Ctrl-C can end the command before
			// this process has handled the same signal.
			exited = nil
			poll = time.Tick(jobPollInterval)
			slow = time.After(time.Second)
		case <-poll:
			normalExit := !interrupted && KilledBy(j.err) == 0
			if normalExit || !j.running() {
				return j.err
			}
		case <-slow: // standard error may be blocked, but this loop must not be
			go j.call.Warn("waiting for the child processes of %s; a second Ctrl-C or SIGTERM kills them",
				j.cmd.Args[0])
		}
	}
}

// stopSignal returns the signal that has ended ctx, or SIGTERM if it has ended for another reason.
func stopSignal(ctx context.Context) syscall.Signal {
	if stop, is := errors.AsType[core.Stopped](context.Cause(ctx)); is {
		return stop.By.(syscall.Signal)
	}
	return syscall.SIGTERM
}

// signal sends s once to each process of the job. It ignores errors, because processes can exit at any time, and kill
// reports those that remain.
func (j *job) signal(s syscall.Signal) {
	switch {
	case j.group != 0:
		_ = signalGroup(j.group, s)
		j.tree.signal(s, func(_, group int) bool { return group != j.group })
	case j.terminal && s == syscall.SIGINT: // the terminal has sent it to the caller's group
		j.tree.signal(s, func(_, group int) bool { return group != j.tree.callerGroup })
	default:
		_ = j.cmd.Process.Signal(s)
		j.tree.signal(s, func(pid, _ int) bool { return pid != j.cmd.Process.Pid })
	}
}

// kill kills the job, and waits until it has ended. It repeats the signal for processes that were just starting.
func (j *job) kill() {
	_ = j.cmd.Process.Kill() // Windows supports nothing else; it fails if the command has exited
	for began := time.Now(); time.Since(began) < killTimeout; time.Sleep(jobPollInterval / 10) {
		j.signal(syscall.SIGKILL)
		if !j.running() {
			return
		}
	}
	j.call.Warn("could not kill all processes of %s; find them with ps, and stop them", j.cmd.Args[0])
}

// running reports whether any process of the job exists.
func (j *job) running() bool {
	select {
	case <-j.exited:
	default:
		return true
	}
	j.tree.reapAll()
	if j.group != 0 {
		err := signalGroup(j.group, 0)
		if err == nil || errors.Is(err, os.ErrPermission) {
			return true
		}
		j.group = 0 // the ID may be reused from now on
	}
	return !j.tree.empty()
}
