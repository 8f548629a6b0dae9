//go:build linux

package tests

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// These tests run real processes on disks that fail, hang and fill up. strace makes system calls fail or wait; a full
// disk is a small file system.

// tracer is an strace process that is attached to a member. When it ends, the member continues undisturbed.
type tracer struct {
	t    *testing.T
	cmd  *exec.Cmd
	log  string // file with the traced system calls
	done chan struct{}
}

// inject attaches strace to p, and returns when it is attached. args select system calls and what happens to them.
func (p *process) inject(args ...string) *tracer {
	p.t.Helper()
	path, err := exec.LookPath("strace")
	if err != nil {
		p.t.Skip("needs strace, to make system calls fail: it is not installed")
	}
	f := &tracer{t: p.t, log: filepath.Join(p.t.TempDir(), "injected"), done: make(chan struct{})}
	pid := strconv.Itoa(p.cmd.Process.Pid)
	f.cmd = exec.Command(path, append([]string{"-f", "-y", "-o", f.log, "-p", pid}, args...)...)
	attr := launchAttr
	f.cmd.SysProcAttr = &attr
	var stderr output
	f.cmd.Stderr = &stderr
	if err := f.cmd.Start(); err != nil {
		p.t.Fatal(err)
	}
	go func() {
		_ = f.cmd.Wait() // strace was killed, or the member exited
		close(f.done)
	}()
	p.t.Cleanup(f.stop)
	waitFor(p.t, "strace to attach", func() bool {
		if strings.Contains(stderr.String(), "attached") {
			return true // even if the member has exited since
		}
		select {
		case <-f.done:
			if strings.Contains(stderr.String(), "ermitted") {
				p.t.Skipf("needs permission to trace processes, to make system calls fail: %s", stderr.String())
			}
			if !strings.Contains(stderr.String(), "attached") {
				p.t.Fatalf("strace ended: %s", stderr.String())
			}
		default:
		}
		return false
	})
	return f
}

// stop detaches strace: system calls work again.
func (f *tracer) stop() {
	_ = f.cmd.Process.Kill() // an error: it ended with the member
	<-f.done
}

// injected returns the system calls that strace delayed or made fail.
func (f *tracer) injected() (lines []string) {
	f.t.Helper()
	b, err := os.ReadFile(f.log)
	if err != nil {
		f.t.Fatal(err)
	}
	for line := range strings.Lines(string(b)) {
		if strings.Contains(line, "(INJECTED)") || strings.Contains(line, "(DELAYED)") {
			lines = append(lines, strings.TrimSpace(line))
		}
	}
	return lines
}

// clients starts clients that use all members in --cluster.
func (s *cluster) clients() *clients {
	var urls []string
	for id := 1; id <= s.listed; id++ {
		urls = append(urls, s.clientURL(id))
	}
	via := &http.Client{Timeout: 1500 * time.Millisecond, Transport: &http.Transport{MaxIdleConnsPerHost: 64}}
	return newClients(s.t, uint64(time.Now().UnixNano()), 0, historyPause, via, urls)
}

// A failed write or sync ends the process immediately, with exit code 3, and is not retried: after a failed sync, the
// kernel may mark pages as clean that never reached the disk, so the next sync would succeed.
func TestLongSyncFails(t *testing.T) {
	t.Parallel()
	for _, members := range []int{1, 3} {
		t.Run(fmt.Sprintf("%d members", members), func(t *testing.T) {
			t.Parallel()
			s := newCluster(t, members, 0)
			var ids []int
			for id := 1; id <= members; id++ {
				ids = append(ids, id)
			}
			s.start(ids...)
			c := s.clients()
			for i, fault := range []struct {
				call string
				file string // in the data directory; empty: the log
			}{
				{"fdatasync:error=EIO", ""},
				{"write:error=EIO", ""},
				{"write:error=ENOSPC", ""},
				{"pwrite64:error=EIO", "synced"},
			} {
				c.round.Store(int64(i))
				c.waitForWrites(30)
				victim := s.leader()
				if i%2 == 1 && members > 1 {
					victim = s.others(victim)[0]
				}
				p := s.nodes[victim]
				file := lastSegment(t, s.data(victim))
				if fault.file != "" {
					file = filepath.Join(s.data(victim), fault.file)
				}
				name, _, _ := strings.Cut(fault.call, ":")
				f := p.inject("-P", file, "-e", "trace="+name, "-e", "inject="+fault.call)
				waitFor(t, "the call to fail", func() bool { return len(f.injected()) > 0 })
				at := time.Now()
				badStart{3, "the disk failed"}.check(t, p)
				took := time.Since(at)
				if took > time.Second+timingSlack {
					t.Errorf("%s: exited after %v, want at most 1s", fault.call, took)
				}
				f.stop()
				if n := f.injected(); len(n) != 1 {
					t.Errorf("%s: retried after the failure:\n%s", fault.call, strings.Join(n, "\n"))
				}
				if members > 1 {
					c.waitForWrites(30)
				}
				t.Logf("%s on member %d: exit code 3 after %v", fault.call, victim, took.Round(time.Millisecond))
				s.start(victim)
			}
			c.waitForWrites(30)
			c.verify()
		})
	}
}

// If a file cannot be read at the start, the process exits with an error that says so.
func TestLongReadFails(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 1, 0)
	s.start(1)
	s.nodes[1].put("my-key", "hello")
	segment := lastSegment(t, s.data(1))
	s.nodes[1].inject("-P", segment, "-e", "trace=none").stop() // skips the test if strace does not work here
	s.nodes[1].stop()
	snaps, err := filepath.Glob(filepath.Join(s.data(1), "snap", "*.snap.db"))
	if err != nil || len(snaps) == 0 {
		t.Fatalf("no snapshot: %v", err)
	}
	for file, code := range map[string]int{
		segment:                                 1,
		snaps[0]:                                1,
		filepath.Join(s.data(1), "synced"):      3,
		filepath.Join(s.data(1), "incarnation"): 3,
	} {
		strace := []string{"strace", "-D", "-f", "-qq", "-o", os.DevNull,
			"-P", file, "-e", "trace=read,pread64", "-e", "inject=read,pread64:error=EIO"}
		p := launchUnder(t, s.dir, strace, s.args(1)...)
		badStart{code, "input/output error"}.check(t, p)
		t.Log(tail(p.stderr.String(), 1))
	}
	s.start(1)
	s.nodes[1].get("my-key", "hello")
}

// When the leader's disk hangs, another member takes over. When a follower's disk hangs, the others do not slow down.
// The test is not parallel, because it compares rates.
func TestLongDiskStalls(t *testing.T) {
	const stall = "inject=fdatasync:delay_enter=3600000000"
	s := newCluster(t, 3, 0)
	s.start(1, 2, 3)
	c := s.clients()
	c.waitForWrites(30)

	leader := s.leader()
	at := time.Now()
	f := s.nodes[leader].inject("-e", "trace=fdatasync", "-e", stall)
	c.avoid(leader)
	var took time.Duration
	waitFor(t, "another leader", func() bool {
		took = time.Since(at)
		for _, id := range s.others(leader) {
			if st, err := s.nodes[id].status(); err != nil || st.Leader == 0 || int(st.Leader) == leader {
				return false
			}
		}
		return true
	})
	c.waitForWrites(60)
	gap := c.longestGap(at)
	t.Logf("the leader's disk hangs: new leader after %v, longest time without a write %v",
		took.Round(time.Millisecond), gap.Round(time.Millisecond))
	if limit := 3 * 900 * time.Millisecond; gap > limit+timingSlack {
		t.Errorf("no write for %v while the leader's disk hung; want at most %v", gap, limit)
	}
	f.stop()
	s.nodes[leader].ready()
	c.avoid()

	c.round.Store(1)
	follower := s.others(s.leader())[0]
	c.avoid(follower)
	rest := s.others(follower)
	rate := func() float64 {
		l := s.load(rest...)
		at := time.Now()
		l.waitForWrites(500)
		took := time.Since(at)
		l.stop()
		return 500 / took.Seconds()
	}
	before := rate()
	f = s.nodes[follower].inject("-e", "trace=fdatasync", "-e", stall)
	var during float64
	for range 3 { // a busy machine may be slow once; members that wait for the follower are slow each time
		if during = max(during, rate()); during >= before/3 {
			break
		}
	}
	t.Logf("writes per second: %.0f, %.0f while a follower's disk hangs", before, during)
	if during < before/3 {
		t.Errorf("%.0f writes per second while a follower's disk hangs, want at least a third of %.0f", during, before)
	}
	f.stop()
	s.nodes[follower].ready()
	c.verify()
}

// timingSlack is added to time limits, because other tests run at the same time.
const timingSlack = 10 * time.Second

// While the disk of the only member hangs, it acknowledges no write, and every request ends in time. A write that was
// reported as not applied does not take effect later either.
func TestProcessOnlyMemberDiskStalls(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 1, 0)
	s.start(1)
	c := s.clients()
	c.waitForWrites(30)
	f := s.nodes[1].inject("-e", "trace=fdatasync", "-e", "inject=fdatasync:delay_enter=3600000000")
	var before int
	for i := range 4 {
		if i == 2 { // the disk may still work during the first requests
			before = c.count()
		}
		at := time.Now()
		a, err := s.nodes[1].try(http.MethodPut, "/my-key?timeout=300ms", "during")
		took := time.Since(at)
		rejected := slices.Contains([]int{
			http.StatusGatewayTimeout,
			http.StatusServiceUnavailable,
			http.StatusTooManyRequests,
		}, a.status)
		if err != nil || !rejected || took > time.Second+timingSlack {
			t.Errorf("a write while the disk hangs: %d %q %v after %v", a.status, a.body, err, took)
		}
	}
	s.nodes[1].want(http.StatusOK, http.MethodGet, "/v1/status", "")
	if n := c.count(); n > before {
		t.Errorf("%d writes were acknowledged while the disk hung", n-before)
	}
	f.stop()
	c.waitForWrites(30)
	c.verify()
}

// smallDisks are small file systems, one for each member. They are mounted in a mount namespace of one thread of the
// tests and the processes that it starts, so they are unmounted however the tests end.
type smallDisks struct {
	t       *testing.T
	tasks   chan func() // for the thread; never closed, see newSmallDisks
	root    string      // path under which all threads see the mounts
	mounted []string
}

func newSmallDisks(t *testing.T) *smallDisks {
	t.Helper()
	for _, program := range []string{"mkfs.ext4", "filefrag", "findmnt", "mount"} {
		if _, err := exec.LookPath(program); err != nil {
			t.Skipf("needs %s, to create a small disk: it is not installed", program)
		}
	}
	d := &smallDisks{t: t, tasks: make(chan func())}
	ready := make(chan error)
	go func() {
		// The thread is never unlocked, so that no other goroutine runs in its mount namespace. It must not end either:
		// that would kill the processes that it has started, even for other tests (see launchAttr).
		runtime.LockOSThread()
		err := unix.Unshare(unix.CLONE_NEWNS)
		if err == nil {
			err = unix.Mount("", "/", "", unix.MS_REC|unix.MS_PRIVATE, "")
		}
		d.root = fmt.Sprintf("/proc/%d/task/%d/root", os.Getpid(), unix.Gettid())
		ready <- err
		for f := range d.tasks {
			f()
		}
	}()
	t.Cleanup(func() {
		if d.mounted != nil {
			d.do(func() {
				for _, dir := range d.mounted {
					_ = unix.Unmount(dir, unix.MNT_DETACH) // an error: the test has unmounted it
				}
			})
		}
	})
	if err := <-ready; errors.Is(err, unix.EPERM) {
		t.Skipf("needs root, to mount a small disk: %v", err)
	} else if err != nil {
		t.Fatal(err)
	}
	return d
}

// do runs f on the thread that sees the mounts.
func (d *smallDisks) do(f func()) {
	done := make(chan struct{})
	d.tasks <- func() { defer close(done); f() }
	<-done
}

// run runs a program that sees the mounts, and returns its output.
func (d *smallDisks) run(name string, args ...string) string {
	d.t.Helper()
	var out []byte
	var err error
	d.do(func() { out, err = exec.Command(name, args...).CombinedOutput() })
	if err != nil && bytes.Contains(out, []byte("loop")) {
		d.t.Skipf("needs loop devices, to create a small disk: %s", out)
	} else if err != nil {
		d.t.Fatalf("%s %v: %v: %s", name, args, err, out)
	}
	return string(out)
}

// mount creates a file system of size bytes in the file image, and mounts it at dir.
func (d *smallDisks) mount(dir, image string, size int64) {
	d.t.Helper()
	if err := errors.Join(os.MkdirAll(dir, 0o700), os.MkdirAll(filepath.Dir(image), 0o700)); err != nil {
		d.t.Fatal(err)
	}
	d.run("truncate", "-s", strconv.FormatInt(size, 10), image)
	// With blocks of 4096 bytes, the bitmaps of all groups are at the beginning. If shrink cut one off, the kernel would
	// retry writing it forever, and processes that use the disk could not exit.
	d.run("mkfs.ext4", "-q", "-b", "4096", "-N", "256", "-m", "0", "-J", "size=4,location=4M",
		"-E", "lazy_itable_init=0,lazy_journal_init=0", image)
	d.run("mount", "-o", "loop", image, dir)
	d.mounted = append(d.mounted, dir)
}

// shrink cuts the device of dir off at an offset in bytes: reads and writes beyond it fail. 0 restores the full size;
// the data there is unchanged.
func (d *smallDisks) shrink(dir string, size uint64) {
	d.t.Helper()
	device, err := os.OpenFile(strings.TrimSpace(d.run("findmnt", "-n", "-o", "SOURCE", dir)), os.O_RDWR, 0)
	if err != nil {
		d.t.Fatal(err)
	}
	defer device.Close()
	waitFor(d.t, "the size of the device to change", func() bool {
		info, err := unix.IoctlLoopGetStatus64(int(device.Fd()))
		if err == nil {
			info.Sizelimit = size
			err = unix.IoctlLoopSetStatus64(int(device.Fd()), info)
		}
		if err != nil && !errors.Is(err, unix.EAGAIN) {
			d.t.Fatal(err)
		}
		return err == nil
	})
}

// offsetOf returns the offset on its device at which a file begins.
func (d *smallDisks) offsetOf(file string) uint64 {
	d.t.Helper()
	out := d.run("filefrag", "-v", file)
	m := regexp.MustCompile(`(?s)of (\d+) bytes.*? 0: +0\.\. *\d+: +(\d+)\.\.`).FindStringSubmatch(out)
	if m == nil {
		d.t.Fatalf("unexpected output of filefrag: %s", out)
	}
	size, _ := strconv.ParseUint(m[1], 10, 64)
	block, _ := strconv.ParseUint(m[2], 10, 64)
	return size * block
}

// smallDiskCluster is a cluster whose members each have a small disk.
type smallDiskCluster struct {
	*cluster
	disks *smallDisks
}

// smallDisk is the size of a small disk in bytes. It has space for two log segments, the data that most tests write,
// and the smallest --disk-reserve.
const smallDisk = 320 << 20

func newSmallDiskCluster(t *testing.T, n int, flags ...string) *smallDiskCluster {
	t.Helper()
	s := &smallDiskCluster{newCluster(t, n, 0, flags...), newSmallDisks(t)}
	for id := 1; id <= n; id++ {
		s.disks.mount(s.data(id), s.image(id), smallDisk)
	}
	return s
}

// image returns the path of the file that contains a member's disk.
func (s *smallDiskCluster) image(id int) string {
	return filepath.Join(s.dir, "images", filepath.Base(s.data(id))+".ext4")
}

func (s *smallDiskCluster) spawn(id int) *process {
	s.t.Helper()
	program(s.t)
	s.disks.do(func() { s.cluster.spawn(id) })
	return s.nodes[id]
}

func (s *smallDiskCluster) start(ids ...int) {
	s.t.Helper()
	for _, id := range ids {
		s.spawn(id)
	}
	for _, id := range ids {
		s.nodes[id].ready()
	}
}

// path returns the path of a file in a member's data directory, as all threads see it.
func (s *smallDiskCluster) path(id int, name string) string {
	return filepath.Join(s.disks.root, s.data(id), name)
}

// fill fills a member's disk until left bytes are free, accurate to one block.
func (s *smallDiskCluster) fill(id int, left int64) {
	s.t.Helper()
	fillDisk(s.t, s.path(id, ""), left)
}

// fillDisk enlarges the file "filler" in dir until left bytes are free, accurate to one block.
func fillDisk(t *testing.T, dir string, left int64) {
	t.Helper()
	var st syscall.Statfs_t
	if err := syscall.Statfs(dir, &st); err != nil {
		t.Fatal(err)
	}
	f, err := os.OpenFile(filepath.Join(dir, "filler"), os.O_CREATE|os.O_RDWR, 0o600)
	if err != nil {
		t.Fatal(err)
	}
	size, err := f.Seek(0, io.SeekEnd)
	if err != nil {
		t.Fatal(err)
	}
	more := int64(st.Bavail)*st.Bsize - left
	for more >= st.Bsize { // the file system needs some blocks itself
		if err := syscall.Fallocate(int(f.Fd()), 0, size, more); err == nil {
			break
		} else if !errors.Is(err, syscall.ENOSPC) {
			t.Fatal(err)
		}
		more -= st.Bsize
	}
	if err := f.Close(); err != nil {
		t.Fatal(err)
	}
}

// removeFiller frees the space that fill has taken.
func (s *smallDiskCluster) removeFiller(id int) {
	s.t.Helper()
	if err := os.Remove(s.path(id, "filler")); err != nil {
		s.t.Fatal(err)
	}
}

// waitForStatus waits until a write on a member returns this status, and returns how long that took.
func (s *smallDiskCluster) waitForStatus(id, status int) time.Duration {
	s.t.Helper()
	at := time.Now()
	waitFor(s.t, fmt.Sprintf("a write on member %d to return %d", id, status), func() bool {
		a, err := s.nodes[id].try(http.MethodPut, "/full", "value")
		return err == nil && a.status == status
	})
	return time.Since(at)
}

// A member whose disk is nearly full rejects writes, postpones snapshots and still serves reads, while the others
// accept writes. It accepts writes again when there is space.
func TestLongDiskFull(t *testing.T) {
	t.Parallel()
	s := newSmallDiskCluster(t, 3, "--disk-reserve", "128MiB", "--snapshot-entries", "40")
	s.start(1, 2, 3)
	large := strings.Repeat("x", 1<<20)
	for i := range 8 {
		s.nodes[1].put(fmt.Sprintf("large-%d", i), large)
	}
	leader := s.leader()
	for _, id := range []int{leader, s.others(leader)[0]} {
		fill := func() {
			spare := s.path(id, "snap/spare.tmp") // an old snapshot, whose space the next one would reuse
			if err := os.Remove(spare); err != nil && !errors.Is(err, os.ErrNotExist) {
				t.Fatal(err)
			}
			s.fill(id, 1<<20) // less than a snapshot
		}
		fill()
		took := s.waitForStatus(id, http.StatusInsufficientStorage)
		t.Logf("member %d rejected writes after %v", id, took.Round(time.Millisecond))
		s.nodes[id].get("large-7", large)
		l := s.load(s.others(id)...)
		l.waitForWrites(50)
		waitFor(t, "a snapshot to be postponed", func() bool { // the log of the full member grows, too
			fill()
			return strings.Contains(s.nodes[id].stderr.String(), "snapshot postponed")
		})
		l.stop()
		s.nodes[id].get("large-7", large)
		if tmp, err := filepath.Glob(s.path(id, "snap/*.tmp")); err != nil || len(tmp) > 1 {
			t.Errorf("temporary files were not deleted: %v, %v", tmp, err)
		}
		before, err := s.nodes[id].status()
		if err != nil {
			t.Fatal(err)
		}
		s.removeFiller(id)
		took = s.waitForStatus(id, http.StatusNoContent)
		t.Logf("member %d accepted writes %v after the disk had space", id, took.Round(time.Millisecond))
		if took > 5*time.Second {
			t.Errorf("member %d accepted writes %v after the disk had space, want at most 5s", id, took)
		}
		waitFor(t, "the postponed snapshot", func() bool {
			s.nodes[id].put("full", "again")
			st, err := s.nodes[id].status()
			return err == nil && st.SnapshotIndex > before.SnapshotIndex
		})
		l.verify()
	}
	files := s.path(leader, "files") // which will use up all inodes
	err := os.Mkdir(files, 0o700)
	for i := 0; err == nil; i++ {
		err = os.WriteFile(filepath.Join(files, strconv.Itoa(i)), nil, 0o600)
	}
	if !errors.Is(err, syscall.ENOSPC) {
		t.Fatal(err)
	}
	s.waitForStatus(leader, http.StatusInsufficientStorage)
	s.nodes[leader].get("large-7", large)
	if err := os.RemoveAll(files); err != nil {
		t.Fatal(err)
	}
	s.waitForStatus(leader, http.StatusNoContent)
	for id := range s.nodes {
		s.fill(id, 0)
	}
	for id := range s.nodes {
		s.waitForStatus(id, http.StatusInsufficientStorage)
		s.nodes[id].get("large-7", large)
	}
	s.killAll()
	for id := range s.nodes { // deleting files that the crash left incomplete may free enough space
		p := s.spawn(id)
		waitFor(t, "the member to serve or to exit", func() bool {
			return !p.running() || strings.Contains(p.stderr.String(), "serves clients")
		})
		if !p.running() {
			badStart{1, "no space left"}.check(t, p)
		}
	}
	for id, p := range s.nodes {
		s.removeFiller(id)
		if !p.running() {
			s.spawn(id)
		}
	}
	for id := range s.nodes {
		s.waitForStatus(id, http.StatusNoContent)
		s.nodes[id].get("large-7", large)
	}
}

// With --disk-reserve 0, a member on a completely full disk runs until the log needs a new segment, and then exits.
// When there is space, it starts again and has all data.
func TestProcessDiskCompletelyFull(t *testing.T) {
	if *chaosDuration == 0 {
		t.Skip("fills a segment of the log on three members: make chaos runs it")
	}
	t.Parallel()
	s := newSmallDiskCluster(t, 3, "--disk-reserve", "0")
	s.start(1, 2, 3)
	victim := s.others(s.leader())[0]
	rest := s.others(victim)
	s.nodes[victim].put("before", "hello")
	s.fill(victim, 0)
	large := strings.Repeat("x", 1<<20)
	written := 0
	for ; s.nodes[victim].running() && written < 80; written++ { // a segment is 64 MiB
		s.nodes[rest[written%2]].want(http.StatusNoContent, http.MethodPut, fmt.Sprintf("/large-%d", written%8), large)
	}
	badStart{3, "no space left"}.check(t, s.nodes[victim])
	s.nodes[rest[0]].put("after", "hello")
	s.removeFiller(victim)
	s.start(victim)
	s.nodes[victim].get("before", "hello")
	s.nodes[victim].get("after", "hello")
	s.nodes[victim].get("large-7", large)
	s.waitForStatus(victim, http.StatusNoContent)
	t.Logf("member %d exited after %d MiB of writes on a full disk", victim, written)
}

// After a failed sync, the kernel keeps pages that never reached the disk, but marks them as clean. A restarted process
// reads them, and its next sync succeeds without writing them. Nevertheless, everything that it serves must survive a
// power failure, which this test simulates by unmounting the disk.
func TestProcessLostSync(t *testing.T) {
	t.Parallel()
	s := newSmallDiskCluster(t, 1, "--disk-reserve", "0")
	s.start(1)
	n := s.nodes[1]
	n.put("before", "hello")
	s.disks.run("sync", "-f", s.data(1)) // so that only writes to the log will fail
	log := s.disks.offsetOf(strings.TrimPrefix(lastSegment(t, s.path(1, "")), s.disks.root))
	s.disks.shrink(s.data(1), log)
	large := strings.Repeat("x", 1<<20)
	acked := 0
	for ; n.running() && acked < 8; acked++ {
		a, err := n.try(http.MethodPut, fmt.Sprintf("/large-%d", acked), large)
		if err != nil || a.status != http.StatusNoContent {
			break
		}
	}
	badStart{3, "the disk failed"}.check(t, n)
	s.disks.shrink(s.data(1), 0)

	read := func() (statuses []int) {
		for i := range acked + 1 {
			a, err := s.nodes[1].try(http.MethodGet, fmt.Sprintf("/large-%d", i), "")
			if err != nil || i < acked && a.body != large {
				t.Errorf("read acknowledged write %d of %d: %d, %v", i, acked, a.status, err)
			}
			statuses = append(statuses, a.status)
		}
		return statuses
	}
	remount := func() {
		s.disks.run("umount", s.data(1))
		s.disks.run("mount", "-o", "loop", s.image(1), s.data(1))
	}
	// Newer kernels return an error for these pages until the disk is mounted again. Then the member refuses to start.
	n = s.spawn(1)
	waitFor(t, "member 1 to start, or to refuse", func() bool {
		a, err := n.try(http.MethodGet, "/readyz", "")
		return !n.running() || err == nil && a.status == http.StatusOK
	})
	if !n.running() {
		badStart{1, "input/output error"}.check(t, n)
		remount()
		s.start(1)
	}
	first := read()
	s.nodes[1].put("after", "hello")
	s.nodes[1].crash()
	remount()
	s.start(1)
	if second := read(); !slices.Equal(first, second) {
		t.Errorf("reads return %v before the power failure, and %v after it", first, second)
	}
	s.nodes[1].get("before", "hello")
	s.nodes[1].get("after", "hello")
	t.Logf("%d writes were acknowledged; reading the one whose sync failed returns %d", acked, first[acked])
}
