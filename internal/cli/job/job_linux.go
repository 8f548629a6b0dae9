package job

import (
	"errors"
	"os"
	"os/signal"
	"syscall"

	"github.com/prometheus/procfs"
	"golang.org/x/sys/unix"
)

// KillWithParent makes the kernel kill a command when this process is killed, because nothing would renew the lock that
// the command relies on.
func KillWithParent(a *syscall.SysProcAttr) { a.Pdeathsig = syscall.SIGKILL }

// inForeground reports whether this process is in the foreground process group of a terminal.
func inForeground() bool {
	tty, err := os.Open("/dev/tty")
	if err != nil {
		return false
	}
	defer tty.Close()
	group, err := unix.IoctlGetUint32(int(tty.Fd()), unix.TIOCGPGRP)
	return err == nil && int(group) == syscall.Getpgrp()
}

// processTree finds the processes of a job among the descendants of this process. It is empty until adopt succeeds.
type processTree struct {
	childExited chan os.Signal // receives SIGCHLD
	callerGroup int            // the process group of this process
	// inherited has the start times of the descendants that existed before the job, by process ID. They belong to the
	// caller, as after "helper & exec pontoon". It is nil until adopt succeeds.
	inherited map[int]uint64
}

// adopt makes this process the parent of its orphaned descendants, so that none can leave the tree. Call it before the
// job starts.
func (t *processTree) adopt() error {
	t.childExited = make(chan os.Signal, 1)
	signal.Notify(t.childExited, syscall.SIGCHLD) // process 1 gets orphans even if the following steps fail
	self, err := procfs.Self()
	if err != nil {
		return err
	}
	if self.PID != os.Getpid() {
		return errors.New("/proc belongs to another PID namespace; mount it again")
	}
	if err := unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0); err != nil {
		return os.NewSyscallError("prctl", err)
	}
	existing, err := descendants(nil)
	if err != nil {
		return err
	}
	t.callerGroup = syscall.Getpgrp()
	t.inherited = map[int]uint64{}
	for _, p := range existing {
		t.inherited[p.PID] = p.Starttime
	}
	return nil
}

// descendants returns the descendants of this process, except for the subtrees of the processes in omit. Parents come
// first, so that a shell gets a signal before it can react to the end of its current step.
func descendants(omit map[int]uint64) ([]procfs.ProcStat, error) {
	if !mayHaveChildren() { // the usual case before and after a job, in which reading /proc would take most of the time
		return nil, nil
	}
	all, err := procfs.AllProcs()
	if err != nil {
		return nil, err
	}
	children := map[int][]procfs.ProcStat{}
	for _, process := range all {
		p, err := process.Stat()
		if err != nil {
			continue // it has exited, or is hidden from this user
		}
		if started, listed := omit[p.PID]; !listed || started != p.Starttime {
			children[p.PPID] = append(children[p.PPID], p)
		}
	}
	found := children[os.Getpid()]
	for i := 0; i < len(found); i++ {
		found = append(found, children[found[i].PID]...)
	}
	return found, nil
}

// mayHaveChildren reports false if the kernel confirms that this process has no child, not even a zombie. It reaps none.
func mayHaveChildren() bool {
	var info unix.Siginfo
	err := unix.Waitid(unix.P_ALL, 0, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT|unix.WALL, nil)
	return !errors.Is(err, unix.ECHILD)
}

// processes returns the processes of the job, including zombies.
func (t *processTree) processes() ([]procfs.ProcStat, error) {
	if t.inherited == nil {
		return nil, nil
	}
	return descendants(t.inherited)
}

// empty reports whether the job is known to have no processes. Reading /proc is not atomic, but cannot miss a whole
// job: one of its processes is a child of this process, and stays listed until the job's goroutine reaps it.
func (t *processTree) empty() bool {
	all, err := t.processes()
	return err == nil && len(all) == 0
}

// signal sends s to the selected processes of the job.
func (t *processTree) signal(s syscall.Signal, selected func(pid, group int) bool) {
	all, _ := t.processes() // after an error, the job still counts as running
	for _, p := range all {
		if selected(p.PID, p.PGRP) {
			_ = syscall.Kill(p.PID, s) // see job.signal
		}
	}
}

// reapExcept reaps the children that have exited, other than the command, whose status exec.Cmd needs.
func (t *processTree) reapExcept(command int) {
	all, _ := t.processes() // after an error, the next call reaps them
	for _, p := range all {
		if p.PPID == os.Getpid() && p.PID != command {
			_, _ = syscall.Wait4(p.PID, nil, syscall.WNOHANG, nil) // it does nothing if the process is running
		}
	}
}

// reapAll reaps all children that have exited, if adopt was called. Unlike reapExcept, it works without /proc.
func (t *processTree) reapAll() {
	if t.childExited == nil {
		return
	}
	for {
		pid, err := syscall.Wait4(-1, nil, syscall.WNOHANG, nil)
		if err != nil || pid == 0 { // there are no children, or all are running
			return
		}
	}
}
