package config

import (
	"errors"
	"fmt"
	"os"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"
)

// An inaccessible working directory may contain NAME.etcd, so the member must not start empty in PONTOON_DATA_DIR. A
// member that already has data there starts as usual.
func TestDataDirVariableWithInaccessibleDirectory(t *testing.T) {
	volume, err := os.Open(t.TempDir())
	if err != nil {
		t.Fatal(err)
	}
	defer volume.Close()
	used := fmt.Sprint("/proc/self/fd/", volume.Fd()) // another user may not have access to the parent directories
	if err := errors.Join(os.Mkdir(used+"/member", 0o700), volume.Chmod(0o755)); err != nil {
		t.Fatal(err)
	}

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

	for variable, want := range map[string]string{"/missing/volume": "default.etcd", used: used} {
		c, err := Parse([]string{"etcd"}, []string{"PONTOON_DATA_DIR=" + variable})
		if err != nil || c.FlagDataDir() != want {
			t.Errorf("with %s, the data is in %s (%v), want %s", variable, c.FlagDataDir(), err, want)
		}
	}
}
