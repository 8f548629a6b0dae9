package config

import (
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

// An inaccessible working directory may contain NAME.etcd, so the member must not start empty in PONTOON_DATA_DIR.
func TestDataDirVariableWithInaccessibleDirectory(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	if err := os.Chmod(dir, 0o600); err != nil {
		t.Fatal(err)
	}
	if os.Geteuid() == 0 { // root can access any directory, so this thread acts as another user
		runtime.LockOSThread()
		defer runtime.UnlockOSThread()
		if err := unix.Setfsuid(65534); err != nil {
			t.Fatal(err)
		}
		defer func() { _ = unix.Setfsuid(0) }() // root can always switch back
	}

	c, err := Parse([]string{"etcd"}, []string{"PONTOON_DATA_DIR=/missing/volume"})
	if err != nil || c.FlagDataDir() != "default.etcd" {
		t.Errorf("the data is in %s (%v), want default.etcd", c.FlagDataDir(), err)
	}
}
