package join

import (
	"errors"
	"os"
	"path/filepath"
	"runtime"
	"testing"

	"golang.org/x/sys/unix"

	"pontoon/internal/base/config"
)

// A running member notices that its next start could not read etcd's directories.
func TestCheckEtcdFiles(t *testing.T) {
	runtime.LockOSThread() // the thread gives up root's capabilities, and ends with the test
	var none [2]unix.CapUserData
	must(t, unix.Capset(&unix.CapUserHeader{Version: unix.LINUX_CAPABILITY_VERSION_3}, &none[0]))

	for mode, want := range map[os.FileMode]error{0o700: nil, 0: os.ErrPermission} {
		cfg := &config.Config{EtcdDir: t.TempDir()}
		log := filepath.Join(cfg.EtcdDir, "wal")
		must(t, os.Mkdir(log, mode))
		if err := CheckEtcdFiles(cfg); !errors.Is(err, want) {
			t.Errorf("with mode %o for etcd's log, CheckEtcdFiles returned %v, want %v", mode, err, want)
		}
		must(t, os.Chmod(log, 0o700))
	}
}
