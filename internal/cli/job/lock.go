package job

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"time"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/base/config"
	"pontoon/internal/cli/core"
	"pontoon/internal/cli/display"
)

// LockCommand returns pontoon lock.
func LockCommand() *cobra.Command {
	var ttl, wait time.Duration
	c := &cobra.Command{
		Use:        "lock NAME -- CMD ...",
		SuggestFor: []string{"elect"},
		Short:      "run a command while holding a lock",
		Long: `Wait for a lock, and hold it while a command is running. NAME is a key; its value shows the holder.
Locks taken with etcdctl are independent, unless NAME ends with a slash: pontoon lock report/ and
etcdctl lock report exclude each other.

The environment variable PONTOON_FENCE of the command is a fencing token that increases with each
holder: a system that rejects lower tokens is safe from previous holders.

The job is the command and its child processes. If the lock is lost, the job is terminated (SIGTERM,
then SIGKILL). A lock survives an outage of up to half its --ttl. Do not delete the key to stop a
holder: its job keeps running beside the next holder for up to a third of the TTL.

SIGINT and SIGTERM are passed on to the job. A second one kills the job, and leaves the lock to expire.
SIGHUP, SIGQUIT, SIGUSR1 and SIGUSR2 are passed on only to the command. After any of these signals, or
if the command is killed, the lock is held until the whole job has ended. Otherwise, it is released
when the command exits, even if child processes are still running.

Limits:
  - If pontoon gets SIGKILL, child processes keep running. Except on Linux, so does the command.
    So put timeout after --, as in: pontoon lock job -- timeout -k 1 60 ./job.sh
  - Except on Linux, the job is the command's process group; on a terminal or on Windows, only the command.
  - Processes of other users, as under sudo, may not receive signals.
  - On a terminal, SIGINT is assumed to come from Ctrl-C. With kill, use SIGTERM. Ctrl-\ may arrive twice.
  - After "helper & exec pontoon lock", new processes that the helper orphans count as part of the job.

If the cluster is unavailable at the start, keep trying. With --wait, fail after --timeout instead.

The exit code is that of the command, 1 if the lock was lost, or 4 if it is still taken after --wait.`,
		Example: `  pontoon lock --ttl 5m locks/report -- ./report.sh
  pontoon lock --wait 0 locks/backup -- pontoon backup nightly.ndjson`,
	}
	config.DurationVar(c.Flags(), &ttl, "ttl", defaultTTL, "how long the lock stays taken if this process is killed")
	config.DurationVar(c.Flags(), &wait, "wait", 0,
		"how long to wait if the lock is taken; 0 does not wait (default: no limit)")
	policy := core.Policy{OutlastsOutages: true, WaitFlag: "wait"}
	return policy.ClusterCommand(c, 1, 1, func(c *core.Call) error {
		if len(c.Program) == 0 {
			return core.Exit(2, "missing command: pontoon lock NAME -- CMD ...")
		}
		if wait < 0 {
			return core.Exit(2, fmt.Sprintf("--wait must be 0 or positive, not %v", wait))
		}
		if !c.Flags().Changed("wait") {
			wait = math.MaxInt64
		}
		if err := checkTTL(ttl); err != nil {
			return err
		}
		l := locker{call: c, name: c.Arguments[0], ttl: ttl, wait: wait}
		lock, err := l.acquire()
		if err != nil {
			return err
		}
		return l.runLocked(lock)
	})
}

// locker runs a job under a lock.
type locker struct {
	call *core.Call
	name string
	ttl  time.Duration
	wait time.Duration // how long to wait if the lock is taken
}

// acquire acquires the lock. If the wait has no limit, it also waits for the cluster to become available.
func (l *locker) acquire() (lock *client.Lock, err error) {
	if !l.call.OutlastsOutages() {
		return l.waitForLock()
	}
	err = l.call.KeepTrying(l.call.Context(), func() (err error) {
		lock, err = l.waitForLock()
		return err
	})
	if lock == nil {
		return nil, cmp.Or(err, l.call.Context().Err())
	}
	return lock, nil
}

// waitForLock acquires the lock. If it is taken, waitForLock names the holder, and waits for at most l.wait.
func (l *locker) waitForLock() (*client.Lock, error) {
	if err := checkServesLeases(l.call.Context(), l.call.Client); err != nil {
		return nil, err
	}
	host, err := os.Hostname()
	if err != nil {
		return nil, err
	}
	o := client.LockOptions{TTL: l.ttl, Value: fmt.Appendf(nil, "%s, process %d", host, os.Getpid()), Try: true}
	lock, err := l.lockUnlessStopped(&o)
	if !errors.Is(err, api.CodePreconditionFailed) {
		return lock, err
	}

	taken := fmt.Sprintf("the lock %s is taken by %s", display.OneLine(l.name), l.holder())
	if l.wait == 0 {
		return nil, core.Exit(4, taken)
	}
	l.call.Warn("%s; waiting", taken)
	o.Try = false
	o.Wait = l.wait
	lock, err = l.lockUnlessStopped(&o)
	if errors.Is(err, context.DeadlineExceeded) {
		return nil, core.Exit(4, fmt.Sprintf("could not acquire the lock within %v", l.wait))
	}
	return lock, err
}

// lockUnlessStopped is like Client.Lock, but a signal ends only the wait. A command still needs its lock while it is
// shutting down.
func (l *locker) lockUnlessStopped(o *client.LockOptions) (*client.Lock, error) {
	waiting := l.call.Context()
	ctx, cancel := context.WithCancel(context.WithoutCancel(waiting))
	detach := context.AfterFunc(waiting, cancel)
	lock, err := l.call.Lock(ctx, l.name, o)
	if inTime := detach(); !inTime && err == nil {
		return nil, errors.Join(waiting.Err(), lock.Release())
	}
	return lock, err
}

// holder describes the holder of the lock. Clients of etcd's API do not store their names.
func (l *locker) holder() string {
	e, err := l.call.Get(l.call.Context(), l.name, nil)
	if err != nil || len(e.Value) == 0 {
		return "another client"
	}
	return fmt.Sprintf("%.100q", e.Value)
}

// runLocked runs the command after -- while the lock is held, and then releases the lock.
func (l *locker) runLocked(lock *client.Lock) error {
	j := newJob(l.call, l.call.InOrStdin(), fmt.Sprint("PONTOON_FENCE=", lock.Fence))
	j.held = lock.Context()
	j.locked = true
	j.grace = terminateGrace(l.ttl)
	err := j.supervise()
	if lost := context.Cause(lock.Context()); lost != nil { // there is nothing to release
		if e, is := errors.AsType[*client.Error](lost); is {
			lost = e // omit the failed request from the message
		}
		return core.Exit(1, fmt.Sprintf("lost the lock and terminated %s: %v", l.call.Program[0], lost))
	}
	releaseErr := lock.Release() // even if the command failed
	if errors.Is(releaseErr, api.CodeLeaseNotFound) {
		return core.Exit(1, fmt.Sprintf("lost the lock while %s was running", l.call.Program[0]))
	}
	if releaseErr != nil {
		l.call.Warn("could not release the lock, which will expire instead: %v", releaseErr)
	}
	return SameExitCode(err)
}
