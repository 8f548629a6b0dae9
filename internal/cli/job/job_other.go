//go:build !linux

package job

import (
	"os"
	"syscall"
)

// KillWithParent does nothing, because only Linux supports it. If this process is killed, the command keeps running
// without its lock.
func KillWithParent(*syscall.SysProcAttr) {}

// inForeground reports false, because without a processTree, a job needs its own process group wherever possible.
func inForeground() bool { return false }

// processTree is always empty, because adopting orphans is implemented only for Linux.
type processTree struct {
	childExited chan os.Signal
	callerGroup int
}

func (*processTree) adopt() error { return nil }

func (*processTree) empty() bool { return true }

func (*processTree) signal(syscall.Signal, func(pid, group int) bool) {}

func (*processTree) reapExcept(int) {}

func (*processTree) reapAll() {}
