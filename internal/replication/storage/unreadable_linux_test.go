package storage

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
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
