package job

import (
	"errors"
	"syscall"
)

var forwardedSignals []syscall.Signal

func ownGroup(*syscall.SysProcAttr) {}

// signalGroup fails, because Windows has no signals. If the lock of a command is lost, job.kill kills the command after
// terminateGrace.
func signalGroup(int, syscall.Signal) error { return errors.ErrUnsupported }
