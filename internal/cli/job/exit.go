package job

import (
	"errors"
	"os/exec"
	"syscall"

	"pontoon/internal/cli/core"
)

// SameExitCode converts the error of a command that has failed, so that this process ends with the same exit code.
func SameExitCode(err error) error {
	ended, is := errors.AsType[*exec.ExitError](err)
	if !is {
		return err
	}
	if signal := KilledBy(err); signal != 0 {
		return core.Exit(128+int(signal), "") // as in a shell
	}
	return core.Exit(ended.ExitCode(), "")
}

// KilledBy returns the signal that killed a command, given its error, or 0 if there was none.
func KilledBy(err error) syscall.Signal {
	if ended, is := errors.AsType[*exec.ExitError](err); is {
		if status, is := ended.Sys().(syscall.WaitStatus); is && status.Signaled() {
			return status.Signal()
		}
	}
	return 0
}

// These channels keep a job from outliving this process after a second signal. Like signals, they are process-wide.
var (
	jobSlot    = make(chan struct{}, 1) // a semaphore that is held while a job is running, or the process is exiting
	forcedExit = make(chan func())      // asks the running job to kill its processes, and then to call the function
)

// KillAndExit calls exit after the running job, if any, has been killed.
func KillAndExit(exit func()) {
	select {
	case forcedExit <- exit:
	case jobSlot <- struct{}{}:
		exit()
		<-jobSlot
	}
}
