// Package demo runs a cluster of three members on this machine, for people who want to try Pontoon: it writes sample
// data, increments a counter, and lets them stop and start members in the web console.
//
// Two processes manage the members, so that nothing is left behind if one of them is killed. The user starts the first
// one, which only waits ([Run]). It starts the second one, which does everything else ([Supervise]). Each of them stops
// the members and deletes their data when the other one ends.
package demo

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"syscall"
	"time"

	"pontoon/internal/replication/storage"
)

// minSpace is the free disk space that the demo needs: 128 MB for the log of each member, the 128 MiB that members keep
// free, and some for data.
const minSpace int64 = 600e6

// Options are the flags of pontoon demo.
type Options struct {
	Keep      string // directory for the data, which is not deleted; the default is a temporary one
	NoBrowser bool   // do not open the console

	// KillWithParent makes the kernel kill a process with its parent, where it can.
	KillWithParent func(*syscall.SysProcAttr)
}

// ErrReported means that the supervisor has printed the reason why it failed.
var ErrReported = errors.New("the demo has failed")

// Run starts the supervisor and returns when it has ended. When ctx ends, the supervisor stops, too.
func Run(ctx context.Context, o Options) error {
	dir, err := o.createDir()
	if err == nil {
		err = o.runSupervisor(ctx, dir)
	}
	if ctx.Err() != nil {
		err = nil // the user has stopped it
	}

	removeErr := o.removeDir(dir) // also after an error
	if err != nil {
		return err
	}
	return removeErr
}

// runSupervisor runs Supervise in another process.
func (o *Options) runSupervisor(ctx context.Context, dir string) error {
	program, err := os.Executable()
	if err != nil {
		return err
	}
	cmd := exec.CommandContext(ctx, program,
		"demo", "--supervise", dir, "--keep", o.Keep, fmt.Sprintf("--no-browser=%t", o.NoBrowser))
	cmd.Args[0] = os.Args[0] // for the commands that it prints
	cmd.Stdout = os.Stdout
	cmd.Stderr = os.Stderr

	// The supervisor ends with its standard input, which the kernel closes if this process is killed.
	stdin, err := cmd.StdinPipe()
	if err != nil {
		return err
	}
	cmd.Cancel = stdin.Close
	cmd.WaitDelay = 2 * killTimeout

	// The supervisor and the members are in a process group of their own. So Ctrl-C does not reach them, and they can be
	// killed together.
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	if err := cmd.Start(); err != nil {
		return err
	}

	err = cmd.Wait()
	_ = syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) // fails if, as usual, no member is left
	if cmd.ProcessState.ExitCode() == 1 {
		return ErrReported
	}
	if err != nil {
		return fmt.Errorf("the demo ended unexpectedly: %w", err)
	}
	return nil
}

// createDir creates the directory for the data and the logs of the members, and checks that they fit on its disk.
func (o *Options) createDir() (dir string, err error) {
	if o.Keep == "" {
		dir, err = os.MkdirTemp("", "pontoon-demo-")
	} else if dir, err = filepath.Abs(o.Keep); err == nil {
		err = os.MkdirAll(dir, 0o700)
	}
	if err != nil {
		return dir, fmt.Errorf("could not create a directory for the data: %w; choose another one with --keep DIR", err)
	}
	if _, err := os.Stat(filepath.Join(dir, "pontoon-1")); err == nil {
		return dir, nil // the space is already in use
	}

	free, err := storage.FreeSpace(dir)
	if err != nil {
		return dir, err
	}
	if free < minSpace {
		return dir, fmt.Errorf("%s has only %d MB of free disk space, and the demo needs %d MB; "+
			"choose a directory on another disk with --keep DIR", cmp.Or(o.Keep, os.TempDir()), free/1e6, minSpace/1e6)
	}
	return dir, nil
}

// removeDir deletes the data, unless the user wants to keep it. It tries for some time, because members that were just
// killed may still be creating files.
func (o *Options) removeDir(dir string) error {
	if o.Keep != "" {
		return nil
	}
	for start := time.Now(); ; time.Sleep(10 * time.Millisecond) {
		err := os.RemoveAll(dir)
		if err == nil || time.Since(start) > killTimeout {
			return err
		}
	}
}
