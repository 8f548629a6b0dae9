package storage

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"golang.org/x/sys/unix"

	"pontoon/internal/base/flagname"
	"pontoon/internal/base/logging"
	"pontoon/internal/testing/disktest"
)

// withoutPrivileges runs f on a thread that is subject to file permissions, even if the user is root.
func withoutPrivileges(f func() error) error {
	result := make(chan error)
	go func() {
		runtime.LockOSThread() // the thread ends with this goroutine
		var none [2]unix.CapUserData
		err := unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0])
		if err == nil {
			err = f()
		}
		result <- err
	}()
	return <-result
}

// A file that this process may not read is not a reason to retire, or to salvage less than there is.
func TestFilePermissionsAreNotDamage(t *testing.T) {
	dir := t.TempDir()
	installed(t, dir, 2, nil)
	for name, salvageNeedsIt := range map[string]bool{
		formatFile: false, "starts": false, "synced": false,
		"wal": true, "wal/0000000000000000-0000000000000000.wal": true, "snap": true, "snap/000000000000000a.snap.db": true,
	} {
		d := openTestDir(t, dir)
		must(t, os.Chmod(filepath.Join(dir, name), 0))
		err := withoutPrivileges(func() error { return second(d.Load()) })
		if !errors.Is(err, os.ErrPermission) || errors.Is(err, ErrDamaged) {
			t.Errorf("Load without access to %s: %v", name, err)
		}
		err = withoutPrivileges(func() error { return second(d.Salvage()) })
		if errors.Is(err, os.ErrPermission) != salvageNeedsIt {
			t.Errorf("Salvage without access to %s: %v", name, err)
		}
		must(t, errors.Join(os.Chmod(filepath.Join(dir, name), 0o700), d.Close()))
	}
}

// The monitor reports permissions that would stop the member, until they are restored, and accepts all others.
func TestMonitorReportsPermissions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := newTestDir(t, t.TempDir())
		d.log = logging.TrackFailures(quietLog)
		go withoutPrivileges(func() error {
			d.MonitorFiles(t.Context(), func() uint64 { return 1 }, noProblem)
			return nil
		})
		check := func(path string, mode os.FileMode, want bool) {
			t.Helper()
			must(t, os.Chmod(path, mode))
			time.Sleep(11 * time.Second)
			synctest.Wait()
			got := strings.Join(logging.Failures(d.log), "\n")
			if (got != "") != want || strings.Contains(got, path) != want {
				t.Errorf("with mode %o for %s, the problems are %q; want one that names the file: %t", mode, path, got, want)
			}
			must(t, os.Chmod(path, 0o700))
		}

		for _, dir := range []string{d.Dir, d.LogDir(), d.SnapshotDir()} {
			for _, mode := range []os.FileMode{0o500, 0o300, 0o600} {
				check(dir, mode, true)
			}
		}
		for _, written := range []string{disktest.Segments(t, d.Dir)[0], filepath.Join(d.Dir, lockFile)} {
			check(written, 0o400, true)
			check(written, 0o200, true)
		}
		for _, onlyRead := range []string{d.SnapshotPath(1), filepath.Join(d.Dir, formatFile), d.startsPath(), d.markPath()} {
			check(onlyRead, 0o200, true)
			check(onlyRead, 0o400, false)
		}
	})
}

// failReads makes reads of a file fail with EIO until restore is called. No memory is mapped at address 0, so that is
// the error for the start of /proc/self/mem.
func failReads(t *testing.T, path string) (restore func()) {
	t.Helper()
	saved := filepath.Join(t.TempDir(), "saved")
	must(t, os.Rename(path, saved))
	must(t, os.Symlink("/proc/self/mem", path))
	return func() { must(t, os.Rename(saved, path)) }
}

// A file that cannot be read is not reported as emptied.
func TestMonitorIgnoresReadErrors(t *testing.T) {
	d, _ := newTestDir(t, t.TempDir())
	failReads(t, d.SnapshotPath(1))
	if err := d.checkFiles(1); errors.Is(err, os.ErrNotExist) {
		t.Errorf("checkFiles returned %v, want no report of a lost file", err)
	}
}

// wantUnreadable checks that err reports a failed read, and says what to do.
func wantUnreadable(t *testing.T, what string, err error) {
	t.Helper()
	refused := errors.Is(err, ErrRefused) && !errors.Is(err, ErrDamaged)
	if !refused || !errors.Is(err, syscall.EIO) || !strings.Contains(err.Error(), "ddrescue") {
		t.Errorf("%s: %v", what, err)
	}
}

// An I/O error is not a reason to retire, and the member starts once the error has gone away.
func TestReadErrorsAreNotDamage(t *testing.T) {
	w := writeLog(t, 500)
	segments := disktest.Segments(t, w.dir)
	if len(segments) < 2 { // Load syncs the newest segment before it reads, which fails with another error.
		t.Fatalf("the log has only the segments %q", segments)
	}
	d := openTestDir(t, w.dir)
	files := []string{filepath.Join(w.dir, formatFile), d.startsPath(), d.markPath(), segments[0], d.SnapshotPath(1)}
	for _, path := range files {
		restore := failReads(t, path)
		wantUnreadable(t, "Load without "+path, second(d.Load()))
		if filepath.Dir(path) != w.dir {
			wantUnreadable(t, "Salvage without "+path, second(d.Salvage()))
		}
		restore()
	}
	if last := d.mustLoad(t).Last(); last != 500 {
		t.Errorf("the log ends at entry %d", last)
	}
}

// Damage to a snapshot that was being replaced is not a reason to retire while its replacement cannot be read.
func TestUnreadableSnapshotAndOlderDamage(t *testing.T) {
	d := openTestDir(t, writeLog(t, 50, 40).dir)
	must(t, os.Truncate(d.SnapshotPath(1), 20))
	restore := failReads(t, d.SnapshotPath(40))
	wantUnreadable(t, "Load", second(d.Load()))
	restore()
	if r := d.mustLoad(t); r.Snap.Index != 40 || r.Last() != 50 {
		t.Errorf("loaded snapshot %d and the log up to entry %d", r.Snap.Index, r.Last())
	}
}

// A start does not skip the oldest snapshot because its log cannot be read: the newer one may contain wrong data.
func TestUnreadableLogOfOlderSnapshot(t *testing.T) {
	disktest.SmallSegments(t, 4096)
	d := openTestDir(t, writeLog(t, 50, 45).dir)
	failReads(t, disktest.Segments(t, d.Dir)[0])
	wantUnreadable(t, "Load", second(d.Load()))
}

// A member that cannot check for the file "retired" does not conclude that it has retired.
func TestUnknownRetirement(t *testing.T) {
	d := openTestDir(t, writeLog(t, 3).dir)
	must(t, os.Chmod(d.Dir, 0))
	err := withoutPrivileges(func() error { return second(d.Load()) })
	must(t, os.Chmod(d.Dir, 0o700))
	if !errors.Is(err, os.ErrPermission) || errors.Is(err, ErrRetired) {
		t.Error(err)
	}
}

// After a crash between the two renames of Install, the new log survives even if the old one cannot be examined.
func TestInstallWithUnreadableOldLog(t *testing.T) {
	d := &Store{Dir: writeLog(t, 3).dir}
	must(t, os.Rename(d.LogDir(), d.freshWAL()))
	must(t, os.Symlink(d.oldWAL(), d.oldWAL())) // Following this link fails with ELOOP.
	if last := openTestDir(t, d.Dir).mustLoad(t).Last(); last != 3 {
		t.Errorf("the log ends at entry %d", last)
	}
}

// Open does not guess whether a directory has data. A symlink loop makes calls fail, even for root.
func TestOpenWithUnknownContent(t *testing.T) {
	for _, name := range []string{"wal", "snap", "member"} {
		dir := t.TempDir()
		must(t, openTestDir(t, dir).Close())
		must(t, os.RemoveAll(filepath.Join(dir, name)))
		must(t, os.Symlink(name, filepath.Join(dir, name)))
		d, err := Open(dir, 1, flagname.Pontoon, zap.NewNop())
		if err == nil {
			must(t, d.Close())
		}
		if !errors.Is(err, syscall.ELOOP) {
			t.Errorf("if %s cannot be read, Open returned %v, want the cause", name, err)
		}
	}
}

// All startup steps get the same answer, even if a call would fail in between.
func TestExistsDoesNotLookAgain(t *testing.T) {
	d := openTestDir(t, t.TempDir())
	must(t, os.Symlink("wal", d.LogDir()))
	if d.Exists() {
		t.Error("after an error, an empty directory has data, want none")
	}
}

// A directory that cannot be created is reported, even if none of its parents can be examined.
func TestMakeDirWithoutAccess(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	must(t, os.Chmod(dir, 0))
	err := withoutPrivileges(func() error { return makeDir("data") })
	must(t, os.Chmod(dir, 0o700))
	if !errors.Is(err, os.ErrPermission) {
		t.Errorf("makeDir returned %v, want a permission error", err)
	}
}
