package cli

import (
	"errors"
	"syscall"
)

// These parts of messages depend on the operating system.
const (
	endOfInputKeys  = "Ctrl-Z on a new line, followed by Enter"
	tempDirVariable = "TMP"
)

var forwardedSignals []syscall.Signal

func ownGroup(*syscall.SysProcAttr) {}

// signalGroup fails, because Windows has no signals. If the lock of a command is lost, job.kill kills the command after
// terminateGrace.
func signalGroup(int, syscall.Signal) error { return errors.ErrUnsupported }
