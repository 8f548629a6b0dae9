//go:build unix

package job

import "syscall"

// forwardedSignals are the signals that lock and register pass on to the command itself, such as for a reload.
var forwardedSignals = []syscall.Signal{syscall.SIGHUP, syscall.SIGQUIT, syscall.SIGUSR1, syscall.SIGUSR2}

// ownGroup makes a command start in a process group of its own.
func ownGroup(a *syscall.SysProcAttr) { a.Setpgid = true }

// signalGroup sends a signal to all processes in the group that process pid has started in.
func signalGroup(pid int, s syscall.Signal) error { return syscall.Kill(-pid, s) }
