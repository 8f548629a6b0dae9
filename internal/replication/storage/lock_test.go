package storage

import (
	"errors"
	"fmt"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"

	"pontoon/internal/base/flagname"
)

// wantInUse checks that Open and Inspect refuse dir, name the holder of its lock, and change nothing. Both wait
// for the holder to shut down, so wantInUse must run in virtual time.
func wantInUse(t *testing.T, dir, holder string) {
	t.Helper()
	synctest.Wait() // a running member allocates its next segment in the background
	before := describeFiles(t, dir)
	_, openErr := Open(dir, 1, flagname.Pontoon, quietLog)
	_, _, inspectErr := Inspect(dir, 1, quietLog)
	want := dir + " is in use by " + holder
	for name, err := range map[string]error{"Open": openErr, "Inspect": inspectErr} {
		if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), want) {
			t.Errorf("%s returned %v, want a refusal with %q", name, err, want)
		}
	}
	if after := describeFiles(t, dir); !maps.Equal(after, before) {
		t.Errorf("the directory changed from %q to %q", before, after)
	}
}

// No deletion lets a second process change the directory of a running member.
func TestDirectoryInUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := newTestDir(t, t.TempDir())
		d.writeSpare()
		wantInUse(t, d.Dir, fmt.Sprint("process ", os.Getpid()))
		for _, name := range []string{lockFile, "snap", formatFile, "wal"} {
			must(t, os.RemoveAll(filepath.Join(d.Dir, name)))
			wantInUse(t, d.Dir, "another process")
		}
	})
}

// On a network file system, only LOCK reveals a member on another machine.
func TestLockFileInUse(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		d, _ := newTestDir(t, t.TempDir())
		d.mustClose(t)
		lock, err := tryLockExclusive(filepath.Join(d.Dir, lockFile))
		must(t, err)
		wantInUse(t, d.Dir, "process")

		must(t, lock.Close())
		openTestDir(t, d.Dir) // the refused calls must have released the lock on the directory
	})
}

// Several processes can inspect a directory at the same time, but no member can start in the meantime.
func TestReaderKeepsMemberOut(t *testing.T) {
	d, _ := newTestDir(t, t.TempDir())
	d.mustClose(t)
	must(t, os.Remove(filepath.Join(d.Dir, lockFile)))
	reader := &Store{Dir: d.Dir}
	must(t, reader.lockForReading())

	synctest.Test(t, func(t *testing.T) {
		if _, _, err := Inspect(d.Dir, 1, quietLog); err != nil {
			t.Errorf("Inspect returned %v, want no error", err)
		}
		if _, err := Open(d.Dir, 1, flagname.Pontoon, quietLog); !errors.Is(err, ErrRefused) {
			t.Errorf("Open returned %v, want a refusal", err)
		}
	})
	if present(filepath.Join(d.Dir, lockFile)) {
		t.Error("LOCK exists, want it to stay missing: a new one might not belong to the member's user")
	}

	must(t, reader.Close())
	openTestDir(t, d.Dir).mustLoad(t)
}

// A lock file that cannot be opened is not reported as being in use, and is not ignored.
func TestUnreadableLockFile(t *testing.T) {
	d, _ := newTestDir(t, t.TempDir())
	d.mustClose(t)
	path := filepath.Join(d.Dir, lockFile)
	must(t, os.Remove(path))
	must(t, os.Symlink(lockFile, path))
	_, openErr := Open(d.Dir, 1, flagname.Pontoon, quietLog)
	_, _, inspectErr := Inspect(d.Dir, 1, quietLog)
	for name, err := range map[string]error{"Open": openErr, "Inspect": inspectErr} {
		if !errors.Is(err, syscall.ELOOP) {
			t.Errorf("%s returned %v, want the cause", name, err)
		}
	}
}
