package harness

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"syscall"
	"testing"

	"golang.org/x/sys/unix"

	"pontoon/internal/testing/poll"
)

// Tracer is an strace process that is attached to a member. When it ends, the member continues undisturbed.
type Tracer struct {
	*Process
	log string // file with the traced system calls
}

// Inject attaches strace to p, and returns when it is attached. args select system calls and what happens to them.
func Inject(p *Process, args ...string) Tracer {
	p.T.Helper()
	Need(p.T, "strace")
	log := filepath.Join(p.T.TempDir(), "injected")
	args = append([]string{"-f", "-y", "-o", log, "-p", strconv.Itoa(p.PID())}, args...)
	strace := Run(p.T, exec.Command("strace", args...))
	poll.Until(p.T, "strace to attach", func() bool { return strace.Logged("attached") || !strace.Running() })
	if !strace.Logged("attached") && strace.Logged("ermitted") {
		p.T.Skipf("needs permission to trace processes, to make system calls fail: %s", strace.Stderr())
	}
	strace.WantLog("attached")
	return Tracer{strace, log}
}

// Detach detaches strace, so that system calls work again.
func (f Tracer) Detach() {
	if f.Running() {
		_ = syscall.Kill(f.PID(), syscall.SIGKILL) // fails if strace has just exited with the member
	}
	f.Wait()
}

// Injected returns the system calls that strace delayed or made fail.
func (f Tracer) Injected() []string {
	return Submatches(`(.*\((?:INJECTED|DELAYED)\).*)`, ReadFile(f.T, f.log))
}

// SmallDisks are small file systems, one for each member. They are mounted in a namespace that only one test thread and
// its child processes share, so they are unmounted no matter how the tests end.
type SmallDisks struct {
	t       *testing.T
	tasks   chan func() // for the thread
	Root    string      // path under which all threads see the mounts
	mounted []string
}

// NewSmallDisks creates the mount namespace, or skips the test if this user cannot.
func NewSmallDisks(t *testing.T) *SmallDisks {
	t.Helper()
	Need(t, "mkfs.ext4", "filefrag", "findmnt", "mount")
	d := &SmallDisks{t: t, tasks: make(chan func())}
	ready := make(chan error)
	go func() {
		// The thread is never unlocked, so that no other goroutine runs in its mount namespace. It ends after the test.
		runtime.LockOSThread()
		err := unix.Unshare(unix.CLONE_NEWNS)
		if err == nil {
			err = unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")
		}
		d.Root = fmt.Sprintf("/proc/%d/task/%d/root", os.Getpid(), unix.Gettid())
		ready <- err
		for f := range d.tasks {
			f()
		}
	}()
	t.Cleanup(func() {
		d.Do(func() {
			for _, dir := range d.mounted {
				_ = unix.Unmount(dir, unix.MNT_DETACH) // fails if the test has unmounted it
			}
		})
		close(d.tasks)
	})
	if err := <-ready; errors.Is(err, unix.EPERM) {
		t.Skipf("needs root, to mount a small disk: %v", err)
	} else if err != nil {
		t.Fatal(err)
	}
	return d
}

// Do runs f on the thread that sees the mounts.
func (d *SmallDisks) Do(f func()) {
	done := make(chan struct{})
	d.tasks <- func() {
		defer close(done)
		f()
	}
	<-done
}

// Run runs a program that sees the mounts, and returns its output.
func (d *SmallDisks) Run(name string, args ...string) string {
	d.t.Helper()
	var out []byte
	var err error
	d.Do(func() { out, err = exec.Command(name, args...).CombinedOutput() })
	if err != nil && bytes.Contains(out, []byte("loop")) {
		d.t.Skipf("needs loop devices, to create a small disk: %s", out)
	} else if err != nil {
		d.t.Fatalf("%s %v: %v: %s", name, args, err, out)
	}
	return string(out)
}

// Mount creates a file system of size bytes in the file image, and mounts it at dir.
func (d *SmallDisks) Mount(dir, image string, size int64) {
	d.t.Helper()
	Must(d.t, errors.Join(os.MkdirAll(dir, 0o700), os.MkdirAll(filepath.Dir(image), 0o700)))
	d.Run("truncate", "-s", strconv.FormatInt(size, 10), image)
	// With blocks of 4096 bytes, the bitmaps of all groups are at the beginning. If shrink cut one off, the kernel would
	// retry writing it forever, and processes that use the disk could not exit.
	d.Run("mkfs.ext4", "-q", "-b", "4096", "-N", "256", "-m", "0", "-J", "size=4,location=4M",
		"-E", "lazy_itable_init=0,lazy_journal_init=0", image)
	d.Run("mount", "-o", "loop", image, dir)
	d.mounted = append(d.mounted, dir)
}

// Fill enlarges the file "filler" on the disk at dir until left bytes are free, accurate to one block.
func (d *SmallDisks) Fill(dir string, left int64) {
	t, dir := d.t, filepath.Join(d.Root, dir)
	var st syscall.Statfs_t
	Must(t, syscall.Statfs(dir, &st))
	f, err := os.OpenFile(filepath.Join(dir, "filler"), os.O_CREATE|os.O_RDWR, 0o600)
	Must(t, err)
	size, err := f.Seek(0, io.SeekEnd)
	Must(t, err)
	more := int64(st.Bavail)*st.Bsize - left
	for more >= st.Bsize { // the file system needs some blocks itself
		if err := syscall.Fallocate(int(f.Fd()), 0, size, more); err == nil {
			break
		} else if !errors.Is(err, syscall.ENOSPC) {
			t.Fatal(err)
		}
		more -= st.Bsize
	}
	Must(t, f.Close())
}

// RemoveFiller frees the space that Fill has taken.
func (d *SmallDisks) RemoveFiller(dir string) {
	d.t.Helper()
	Must(d.t, os.Remove(filepath.Join(d.Root, dir, "filler")))
}
