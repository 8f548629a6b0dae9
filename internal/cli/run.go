package cli

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"runtime"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/base/logging"
)

// stdin returns a reader for standard input that fails when c is stopped. Closing os.Stdin would not interrupt a read
// from a terminal.
func stdin(c *cobra.Command) io.ReadCloser {
	r, w := io.Pipe()
	in := c.InOrStdin()
	go func() {
		_, err := io.Copy(w, in)
		w.CloseWithError(err)
	}()
	context.AfterFunc(c.Context(), func() { w.CloseWithError(context.Cause(c.Context())) })
	return r
}

// terminateGrace is the time between SIGTERM and SIGKILL for a command whose lock is lost. With the default TTL of 10
// seconds, the context of a lock ends one second before another client can acquire it: the command has ended by then.
const terminateGrace = 800 * time.Millisecond

// run runs the command after --, and terminates it when held ends. Signals to this process are forwarded; then the
// command may take any time to end.
func (c *call) run(held context.Context, in io.Reader, env ...string) error {
	cmd := exec.CommandContext(held, c.argv[0], c.argv[1:]...)
	cmd.Stdin = in
	cmd.Stdout = c.OutOrStdout()
	cmd.Stderr = c.ErrOrStderr()
	cmd.Env = append(os.Environ(), env...)

	// In a process group of its own, the processes that the command starts can be terminated with it. On a terminal,
	// it has to stay in the foreground group, which can read from the terminal and receives Ctrl-C.
	group := !logging.Terminal(os.Stdin)
	cmd.SysProcAttr = &syscall.SysProcAttr{}
	if group {
		ownGroup(cmd.SysProcAttr)
	}
	killWithParent(cmd.SysProcAttr)
	runtime.LockOSThread() // killWithParent takes effect when this thread ends, not the process
	defer runtime.UnlockOSThread()

	signal := func(s syscall.Signal) error {
		if group {
			return signalGroup(cmd.Process.Pid, s)
		}
		return cmd.Process.Signal(s)
	}
	cmd.Cancel = func() error { return signal(syscall.SIGTERM) }
	cmd.WaitDelay = terminateGrace
	if err := cmd.Start(); err != nil {
		return err
	}

	stop := context.AfterFunc(c.Context(), func() {
		s := syscall.SIGTERM
		if by, is := errors.AsType[Stopped](context.Cause(c.Context())); is {
			s = by.By.(syscall.Signal)
		}
		if s != syscall.SIGINT || group { // otherwise the terminal has sent it SIGINT
			_ = signal(s) // it fails if the command has ended
		}
	})
	defer stop()

	err := cmd.Wait()
	if held.Err() != nil {
		_ = signal(syscall.SIGKILL) // to processes that the command has left behind
	}
	return err
}

// sameExitCode converts the error of a command that has failed, so that this process ends with the same exit code.
func sameExitCode(err error) error {
	ended, is := errors.AsType[*exec.ExitError](err)
	if !is {
		return err
	}
	if status, is := ended.Sys().(syscall.WaitStatus); is && status.Signaled() {
		return &exitError{128 + int(status.Signal()), ""} // as in a shell
	}
	return &exitError{ended.ExitCode(), ""}
}

func lockCommand() *cobra.Command {
	var o client.LockOptions
	c := &cobra.Command{
		Use:        "lock NAME -- CMD ...",
		SuggestFor: []string{"elect"},
		Short:      "run a command while holding a lock",
		Long: `Wait for a lock, and hold it while a command is running. NAME is a key; its value shows the holder.
Locks taken with etcdctl are independent, unless NAME ends with a slash: pontoon lock report/ and
etcdctl lock report exclude each other.

The environment variable PONTOON_FENCE of the command is a fencing token that increases with each
holder: a system that rejects lower tokens is safe from previous holders. If the lock is lost, the
command is terminated (SIGTERM, then SIGKILL).

The exit code is that of the command, 1 if the lock was lost, or 4 if it is taken (with --try).`,
		Example: `  pontoon lock locks/report -- ./report.sh
  pontoon lock --try locks/backup -- pontoon backup nightly.ndjson`,
	}
	c.Flags().BoolVar(&o.Try, "try", false, "do not wait: exit with code 4 if the lock is taken")
	return clusterCommand(c, 1, 1, func(c *call) error {
		if len(c.argv) == 0 {
			return &exitError{2, "missing command: pontoon lock NAME -- CMD ..."}
		}
		host, err := os.Hostname()
		if err != nil {
			return err
		}
		o.Value = fmt.Appendf(nil, "%s, process %d", host, os.Getpid())

		// A signal cancels the wait for the lock, but not the lock itself: while the command is ending, it still needs it.
		ctx, end := context.WithCancel(context.WithoutCancel(c.Context()))
		defer end()
		waited := context.AfterFunc(c.Context(), end)
		lock, err := c.Lock(ctx, c.args[0], &o)
		if o.Try && errors.Is(err, api.CodePreconditionFailed) {
			return &exitError{4, "the lock is taken; pontoon ls --values " + c.args[0] + " shows the holder"}
		}
		if err != nil {
			return err
		}
		waited()

		err = c.run(lock.Context(), c.InOrStdin(), fmt.Sprint("PONTOON_FENCE=", lock.Fence))
		if lost := context.Cause(lock.Context()); lost != nil { // there is nothing to release
			return &exitError{1, fmt.Sprintf("lost the lock and terminated %s: %v", c.argv[0], lost)}
		}
		releaseErr := lock.Release() // also after a failure
		if err != nil {
			return sameExitCode(err)
		}
		return releaseErr
	})
}

// registrationTTL is how long a registered key exists after its process was killed.
const registrationTTL = 10 * time.Second

func registerCommand() *cobra.Command {
	return clusterCommand(&cobra.Command{
		Use:   "register NAME VALUE [-- CMD ...]",
		Short: "register a key until this command is stopped, or while CMD is running",
		Long: `Register the key NAME, so that others can find it, until this command is stopped, or while CMD is
running. If this process is killed, the key expires after 10 seconds.

With CMD, the exit code is that of CMD, or 1 if the registration was lost.`,
		Example: "  pontoon register services/web/a 10.0.0.4:8080 -- ./web --port 8080",
	}, 2, 2, func(c *call) error {
		if len(c.argv) == 0 {
			return c.Register(c.Context(), c.args[0], []byte(c.args[1]), registrationTTL)
		}

		ctx, end := context.WithCancel(c.Context())
		defer end()
		kept, lose := context.WithCancelCause(context.WithoutCancel(c.Context()))
		over := make(chan error, 1)
		go func() {
			err := c.Register(ctx, c.args[0], []byte(c.args[1]), registrationTTL)
			if ctx.Err() == nil {
				lose(err)
			}
			over <- err
		}()

		err := c.run(kept, c.InOrStdin())
		end()
		gone := <-over
		if lost := context.Cause(kept); lost != nil {
			return &exitError{1, fmt.Sprintf("lost the registration and terminated %s: %v", c.argv[0], lost)}
		}
		if err != nil {
			return sameExitCode(err)
		}
		if errors.Is(gone, context.Canceled) {
			return nil // the command ended before the key was written
		}
		return gone
	})
}
