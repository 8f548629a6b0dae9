//go:build unix

package storage

import (
	"errors"
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
)

// A disk is full if it is running out of inodes, unless its file system does not count them.
func TestHasInodes(t *testing.T) {
	for _, x := range []struct {
		stat syscall.Statfs_t
		want bool
	}{
		{syscall.Statfs_t{}, true},
		{syscall.Statfs_t{Files: 100, Ffree: minFreeInodes}, true},
		{syscall.Statfs_t{Files: 100, Ffree: minFreeInodes - 1}, false},
	} {
		if got := hasInodes(&x.stat); got != x.want {
			t.Errorf("hasInodes with %d of %d free returned %t, want %t", x.stat.Ffree, x.stat.Files, got, x.want)
		}
	}
}

// Once there are inodes again, the disk has free space, and the next shortage gets a new grace period.
func TestInodeShortageEnds(t *testing.T) {
	d := &Store{Dir: t.TempDir()}
	d.noInodesSince.Store(time.Now().Add(-time.Hour).UnixNano())
	if free, err := d.FreeBytes(); err != nil || free == 0 {
		t.Errorf("FreeBytes returned %d, %v; want free space", free, err)
	}
	if since := d.noInodesSince.Load(); since != 0 {
		t.Errorf("inodes are still recorded as missing since %d, want 0", since)
	}
}

// A directory shares the log's disk if it is on the same file system, or would be created there.
func TestContains(t *testing.T) {
	d := &Store{Dir: t.TempDir()}
	for dir, want := range map[string]bool{
		t.TempDir():                     true,
		filepath.Join(d.Dir, "missing"): true,
		"/dev":                          false,
		"/dev/missing":                  false,
	} {
		if got := d.Contains(dir); got != want {
			t.Errorf("Contains(%q) returned %t, want %t", dir, got, want)
		}
	}
}

// On systems without open file description locks, a member locks LOCK with flock. A reader must notice that lock, too.
func TestSharedLockNoticesFlock(t *testing.T) {
	f, err := os.Create(filepath.Join(t.TempDir(), lockFile))
	must(t, err)
	defer f.Close()
	must(t, syscall.Flock(int(f.Fd()), syscall.LOCK_EX))
	if _, err := tryLockShared(f.Name()); !errors.Is(err, fileutil.ErrLocked) {
		t.Errorf("tryLockShared returned %v, want %v", err, fileutil.ErrLocked)
	}
}
