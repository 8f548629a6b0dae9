//go:build long && linux

package stress

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// These tests run real processes on disks that fail, hang and fill up. strace makes system calls fail or wait; a full
// disk is a small file system.

// A failed write or sync ends the process immediately, with exit code 3, and is not retried: after a failed sync, the
// kernel may mark pages as clean that never reached the disk, so the next sync would succeed.
func TestSyncFails(t *testing.T) {
	t.Parallel()
	for _, members := range []int{1, 3} {
		t.Run(fmt.Sprintf("%d members", members), func(t *testing.T) {
			t.Parallel()
			s := harness.StartCluster(t, members)
			c := newClients(s, rand.Uint64(), 0, historyPause)
			for i, fault := range []struct {
				call string
				file string // in the data directory; if it is empty, the log
			}{
				{"fdatasync:error=EIO", ""},
				{"write:error=EIO", ""},
				{"write:error=ENOSPC", ""},
				{"pwrite64:error=EIO", "synced"},
			} {
				c.round.Store(int64(i))
				c.WaitForWrites(30)
				victim := s.Leader()
				if i%2 == 1 && members > 1 {
					victim = s.Others(victim)[0]
				}
				p := s.Procs[victim]
				file := harness.LastSegment(t, s.DataDir(victim))
				if fault.file != "" {
					file = filepath.Join(s.DataDir(victim), fault.file)
				}
				name, _, _ := strings.Cut(fault.call, ":")
				f := harness.Inject(p, "-P", file, "-e", "trace="+name, "-e", "inject="+fault.call)
				poll.Until(t, "the call to fail", func() bool { return len(f.Injected()) > 0 })
				at := time.Now()
				p.WantFailure(3, "the disk failed")
				took := time.Since(at)
				if took > time.Second+timingSlack {
					t.Errorf("%s: exited after %v, want at most 1s", fault.call, took)
				}
				f.Detach()
				if n := f.Injected(); len(n) != 1 {
					t.Errorf("%s: retried after the failure:\n%s", fault.call, strings.Join(n, "\n"))
				}
				if members > 1 {
					c.WaitForWrites(30)
				}
				t.Logf("%s on member %d: exit code 3 after %v", fault.call, victim, took.Round(time.Millisecond))
				s.Start(victim)
			}
			c.WaitForWrites(30)
			c.verify()
		})
	}
}

// If a file cannot be read at the start, the process exits with an error that says so.
func TestReadFails(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 1)
	s.Procs[1].Put("my-key", "hello")
	segment := harness.LastSegment(t, s.DataDir(1))
	harness.Inject(s.Procs[1], "-P", segment, "-e", "trace=none").Detach() // skips the test if strace does not work here
	s.Procs[1].Stop()
	snaps, err := filepath.Glob(filepath.Join(s.DataDir(1), "snap", "*.snap.db"))
	if err != nil || len(snaps) == 0 {
		t.Fatalf("no snapshot: %v", err)
	}
	for _, file := range []string{segment, snaps[0], filepath.Join(s.DataDir(1), "synced"), filepath.Join(s.DataDir(1), "starts")} {
		p := s.SpawnInShell(1, `exec strace -D -f -qq -o /dev/null -P "`+file+
			`" -e trace=read,pread64 -e inject=read,pread64:error=EIO "$@"`)
		p.WantFailure(1, "input/output error")
		t.Log(harness.Tail(p.Stderr(), 1))
	}
	// A member that guessed the results of these calls would truncate or move its files.
	for _, c := range []struct {
		call, file string
		code       int
	}{
		{"lseek", segment, 3},
		{"%%stat", filepath.Join(s.DataDir(1), "alone"), 1},
		{"%%stat", filepath.Join(s.DataDir(1), "retired"), 1},
	} {
		script := `exec strace -D -f -qq -o /dev/null -P "` + c.file + `" -e inject=` + c.call + `:error=EIO "$@"`
		p := s.SpawnInShell(1, script, "--data-dir", s.DataDir(1)) // strace compares the paths as text.
		p.WantFailure(c.code, "the data may be intact")
	}
	s.Start(1)
	s.Procs[1].Get("my-key", "hello")
}

// When the leader's disk hangs, another member takes over. When a follower's disk hangs, the others do not slow down.
// The test is not parallel, because it compares rates.
func TestDiskStalls(t *testing.T) {
	const stall = "inject=fdatasync:delay_enter=3600000000"
	s := harness.StartCluster(t, 3)
	c := newClients(s, rand.Uint64(), 0, historyPause)
	c.WaitForWrites(30)

	leader := s.Leader()
	at := time.Now()
	f := harness.Inject(s.Procs[leader], "-e", "trace=fdatasync", "-e", stall)
	c.avoid(leader)
	waitForNewLeader(s, leader, s.Others(leader))
	c.WaitForWrites(60)
	c.CheckGap(at, 3*900*time.Millisecond+timingSlack)
	f.Detach()
	s.Procs[leader].WaitReady()
	c.avoid()

	c.round.Store(1)
	follower := s.Others(s.Leader())[0]
	c.avoid(follower)
	rest := s.Others(follower)
	rate := func() float64 {
		l := s.Load(rest...)
		at := time.Now()
		l.WaitForWrites(500)
		defer l.Stop()
		return 500 / time.Since(at).Seconds()
	}
	before := rate()
	f = harness.Inject(s.Procs[follower], "-e", "trace=fdatasync", "-e", stall)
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
	f.Detach()
	s.Procs[follower].WaitReady()
	c.verify()
}

// timingSlack is added to time limits, because other tests run at the same time.
const timingSlack = 10 * time.Second

// While the disk of the only member hangs, it acknowledges no write, and every request ends in time. A write that was
// reported as not applied does not take effect later either.
func TestProcessOnlyMemberDiskStalls(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 1)
	c := newClients(s, rand.Uint64(), 0, historyPause)
	c.WaitForWrites(30)
	f := harness.Inject(s.Procs[1], "-e", "trace=fdatasync", "-e", "inject=fdatasync:delay_enter=3600000000")
	var before int
	for i := range 4 {
		if i == 2 { // the disk may still work during the first requests
			before = c.Count()
		}
		at := time.Now()
		a, err := s.Procs[1].Try(http.MethodPut, "/my-key?timeout=300ms", "during")
		took := time.Since(at)
		rejected := slices.Contains([]int{429, 503, 504}, a.Status)
		if err != nil || !rejected || took > time.Second+timingSlack {
			t.Errorf("a write while the disk hangs: %d %q %v after %v", a.Status, a.Body, err, took)
		}
	}
	s.Procs[1].Want(http.StatusOK, http.MethodGet, "/v1/status", "")
	if n := c.Count(); n > before {
		t.Errorf("%d writes were acknowledged while the disk hung", n-before)
	}
	f.Detach()
	c.WaitForWrites(30)
	c.verify()
}

// shrink cuts the device of dir off at an offset in bytes: reads and writes beyond it fail. Zero restores the full
// size; the data there is unchanged.
func (s *smallDiskCluster) shrink(dir string, size uint64) {
	s.T.Helper()
	device, err := os.OpenFile(strings.TrimSpace(s.disks.Run("findmnt", "-n", "-o", "SOURCE", dir)), os.O_RDWR, 0)
	harness.Must(s.T, err)
	defer device.Close()
	poll.Until(s.T, "the size of the device to change", func() bool {
		info, err := unix.IoctlLoopGetStatus64(int(device.Fd()))
		if err == nil {
			info.Sizelimit = size
			err = unix.IoctlLoopSetStatus64(int(device.Fd()), info)
		}
		if err != nil && !errors.Is(err, unix.EAGAIN) {
			s.T.Fatal(err)
		}
		return err == nil
	})
}

// offsetOf returns the offset on its device at which a file begins.
func (s *smallDiskCluster) offsetOf(file string) uint64 {
	s.T.Helper()
	out := s.disks.Run("filefrag", "-v", file)
	m := regexp.MustCompile(`(?s)of (\d+) bytes.*? 0: +0\.\. *\d+: +(\d+)\.\.`).FindStringSubmatch(out)
	if m == nil {
		s.T.Fatalf("unexpected output of filefrag: %s", out)
	}
	size, _ := strconv.ParseUint(m[1], 10, 64)
	block, _ := strconv.ParseUint(m[2], 10, 64)
	return size * block
}

// smallDiskCluster is a cluster whose members each have a small disk.
type smallDiskCluster struct {
	*harness.Cluster
	disks *harness.SmallDisks
}

// smallDisk is the size of a small disk in bytes. It has space for two log segments, the data that most tests write,
// and the smallest --disk-reserve.
const smallDisk = 320 << 20

func newSmallDiskCluster(t *testing.T, n int, flags ...string) *smallDiskCluster {
	t.Helper()
	return newClusterOnDisks(t, n, smallDisk, flags...)
}

// newClusterOnDisks is like newSmallDiskCluster, with disks of another size.
func newClusterOnDisks(t *testing.T, n int, diskBytes int64, flags ...string) *smallDiskCluster {
	t.Helper()
	s := &smallDiskCluster{harness.NewCluster(t, n, flags...), harness.NewSmallDisks(t)}
	s.Enter = func(_ int, start func()) { s.disks.Do(start) }
	for id := 1; id <= n; id++ {
		s.disks.Mount(s.DataDir(id), s.image(id), diskBytes)
	}
	return s
}

// image returns the path of the file that contains a member's disk.
func (s *smallDiskCluster) image(id int) string {
	return filepath.Join(s.Dir, "images", filepath.Base(s.DataDir(id))+".ext4")
}

// path returns the path of a file in a member's data directory, as all threads see it.
func (s *smallDiskCluster) path(id int, name string) string {
	return filepath.Join(s.disks.Root, s.DataDir(id), name)
}

func (s *smallDiskCluster) fill(id int, left int64) { s.disks.Fill(s.DataDir(id), left) }
func (s *smallDiskCluster) removeFiller(id int)     { s.disks.RemoveFiller(s.DataDir(id)) }

// waitForStatus waits until a write on a member returns this status, and returns how long that took.
func (s *smallDiskCluster) waitForStatus(id, status int) time.Duration {
	s.T.Helper()
	at := time.Now()
	s.Procs[id].WaitForStatus(status, http.MethodPut, "/full", "value")
	return time.Since(at)
}

// A member whose disk is nearly full sends its clients elsewhere, postpones snapshots and still serves stale reads,
// while the others accept writes. The member accepts writes again once it has space. If all disks are full, reads still
// work.
func TestDiskFull(t *testing.T) {
	t.Parallel()
	s := newSmallDiskCluster(t, 3, "--disk-reserve", "128MiB", "--snapshot-entries", "40")
	s.Start(1, 2, 3)
	large := strings.Repeat("x", 1<<20)
	for i := range 8 {
		s.Procs[1].Put(fmt.Sprintf("large-%d", i), large)
	}
	readStale := func(id int) {
		poll.Until(t, "a stale read", func() bool {
			a, err := s.Procs[id].Try(http.MethodGet, "/v1/kv/large-7?consistency=stale", "")
			return err == nil && a.Body == large
		})
	}
	leader := s.Leader()
	for _, id := range []int{leader, s.Others(leader)[0]} {
		fill := func() { s.fill(id, 1<<20) } // less than a snapshot
		fill()
		took := s.waitForStatus(id, http.StatusServiceUnavailable)
		t.Logf("member %d rejected writes after %v", id, took.Round(time.Millisecond))
		readStale(id)
		l := s.Load(s.Others(id)...)
		l.WaitForWrites(50)
		poll.Until(t, "a snapshot to be postponed", func() bool { // the log of the full member grows, too
			fill()
			return s.Procs[id].Logged("snapshot postponed")
		})
		l.Stop()
		readStale(id)
		if tmp, err := filepath.Glob(s.path(id, "snap/*.tmp")); err != nil || len(tmp) > 1 {
			t.Errorf("temporary files were not deleted: %v, %v", tmp, err)
		}
		before := s.Procs[id].Status()
		s.removeFiller(id)
		took = s.waitForStatus(id, http.StatusNoContent)
		t.Logf("member %d accepted writes %v after the disk had space", id, took.Round(time.Millisecond))
		if took > 5*time.Second {
			t.Errorf("member %d accepted writes %v after the disk had space, want at most 5s", id, took)
		}
		poll.Until(t, "the postponed snapshot", func() bool {
			s.Procs[id].Put("full", "again")
			st, err := s.Procs[id].TryStatus()
			return err == nil && st.SnapshotIndex > before.SnapshotIndex
		})
		l.Verify()
	}
	files := s.path(leader, "files") // which will use up all inodes
	err := os.Mkdir(files, 0o700)
	for i := 0; err == nil; i++ {
		err = os.WriteFile(filepath.Join(files, strconv.Itoa(i)), nil, 0o600)
	}
	if !errors.Is(err, syscall.ENOSPC) {
		t.Fatal(err)
	}
	s.waitForStatus(leader, http.StatusServiceUnavailable)
	readStale(leader)
	harness.Must(t, os.RemoveAll(files))
	s.waitForStatus(leader, http.StatusNoContent)
	for id := range s.Procs {
		s.fill(id, 0)
	}
	for id := range s.Procs {
		s.waitForStatus(id, http.StatusInsufficientStorage)
		s.Procs[id].Get("large-7", large)
	}
	s.KillAll()
	s.Start(1, 2, 3)
	for _, p := range s.Procs {
		p.Get("large-7", large)
	}
	for id := range s.Procs {
		s.removeFiller(id)
	}
	for id := range s.Procs {
		s.waitForStatus(id, http.StatusNoContent)
		s.Procs[id].Get("large-7", large)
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
	s.Start(1, 2, 3)
	victim := s.Others(s.Leader())[0]
	rest := s.Others(victim)
	s.Procs[victim].Put("before", "hello")
	s.fill(victim, 0)
	large := strings.Repeat("x", 1<<20)
	written := 0
	for ; s.Procs[victim].Running() && written < 80; written++ { // a segment is 64 MiB
		s.Procs[rest[written%2]].Want(http.StatusNoContent, http.MethodPut, fmt.Sprintf("/large-%d", written%8), large)
	}
	s.Procs[victim].WantFailure(3, "no space left")
	s.Procs[rest[0]].Put("after", "hello")
	s.removeFiller(victim)
	s.Start(victim)
	s.Procs[victim].Get("before", "hello")
	s.Procs[victim].Get("after", "hello")
	s.Procs[victim].Get("large-7", large)
	s.waitForStatus(victim, http.StatusNoContent)
	t.Logf("member %d exited after %d MiB of writes on a full disk", victim, written)
}

// After a failed sync, the kernel keeps pages that never reached the disk, but marks them as clean. A restarted process
// reads them, and its next sync succeeds without writing them. Nevertheless, everything that it serves must survive a
// power failure, which this test simulates by unmounting the disk.
func TestProcessLostSync(t *testing.T) {
	t.Parallel()
	s := newSmallDiskCluster(t, 1, "--disk-reserve", "0")
	s.Start(1)
	n := s.Procs[1]
	n.Put("before", "hello")
	s.disks.Run("sync", "-f", s.DataDir(1)) // so that only writes to the log will fail
	log := s.offsetOf(strings.TrimPrefix(harness.LastSegment(t, s.path(1, "")), s.disks.Root))
	s.shrink(s.DataDir(1), log)
	large := strings.Repeat("x", 1<<20)
	acked := 0
	for ; n.Running() && acked < 8; acked++ {
		if !n.Returns(http.StatusNoContent, http.MethodPut, fmt.Sprintf("/large-%d", acked), large) {
			break
		}
	}
	n.WantFailure(3, "the disk failed")
	s.shrink(s.DataDir(1), 0)

	read := func() (statuses []int) {
		for i := range acked + 1 {
			a, err := s.Procs[1].Try(http.MethodGet, fmt.Sprintf("/large-%d", i), "")
			if err != nil {
				t.Errorf("the read of /large-%d failed: %v", i, err)
			} else if i < acked && a.Body != large {
				t.Errorf("the read of acknowledged write %d of %d returned %d with %d bytes, want the %d bytes written",
					i, acked, a.Status, len(a.Body), len(large))
			}
			statuses = append(statuses, a.Status)
		}
		return statuses
	}
	remount := func() {
		s.disks.Run("umount", s.DataDir(1))
		s.disks.Run("mount", "-o", "loop", s.image(1), s.DataDir(1))
	}
	// Newer kernels return an error for these pages until the disk is mounted again. Then the member refuses to start.
	n = s.Spawn(1)
	poll.Until(t, "member 1 to start, or to refuse", func() bool {
		return !n.Running() || n.Returns(http.StatusOK, http.MethodGet, "/readyz", "")
	})
	if !n.Running() {
		n.WantFailure(1, "input/output error")
		remount()
		s.Start(1)
	}
	first := read()
	s.Procs[1].Put("after", "hello")
	s.Procs[1].Kill()
	remount()
	s.Start(1)
	if second := read(); !slices.Equal(first, second) {
		t.Errorf("reads return %v before the power failure, and %v after it", first, second)
	}
	s.Procs[1].Get("before", "hello")
	s.Procs[1].Get("after", "hello")
	t.Logf("%d writes were acknowledged; reading the one whose sync failed returns %d", acked, first[acked])
}

// The data directory stays small, no matter how much is written.
func TestDiskUsageIsBounded(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 1, "--snapshot-bytes", "1MiB", "--catch-up-bytes", "256KiB")
	var wg sync.WaitGroup
	const writers, writes = 32, 4_000
	for w := range writers {
		wg.Go(func() {
			for i := range writes / writers {
				key := fmt.Sprintf("/key-%d", (w*31+i)%1000)
				a, err := s.Procs[1].Try(http.MethodPut, key, strings.Repeat("x", 300))
				if err != nil || a.Status != http.StatusNoContent {
					t.Errorf("PUT %s: %d %v", key, a.Status, err)
					return
				}
			}
		})
	}
	wg.Wait()
	large := strings.Repeat("y", 1<<20)
	for i := range 150 { // more than two segments
		s.Procs[1].Put(fmt.Sprintf("large-%d", i%3), large)
	}
	poll.Until(t, "old files to be deleted", func() bool {
		count := func(pattern string) int {
			files, err := filepath.Glob(filepath.Join(s.DataDir(1), pattern))
			harness.Must(t, err)
			return len(files)
		}
		return count("wal/*.wal") <= 2 && count("snap/*") == 1
	})
	s.Procs[1].Kill()
	s.Start(1)
	s.Procs[1].Get("large-2", large)
	s.Procs[1].Get("key-999", strings.Repeat("x", 300))
}
