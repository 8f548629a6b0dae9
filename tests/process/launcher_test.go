//go:build long

package process

import (
	"os"
	"path/filepath"
	"testing"

	"pontoon/tests/internal/harness"
)

// A member creates no data that Gardener's sidecar would delete. The sidecar's file does not stop a member that has data.
func TestSidecarOfGardener(t *testing.T) {
	t.Parallel()
	m := newEtcdMember(t, "m")
	all := []*etcdMember{m}
	mark := harness.WriteFile(t, m.dir, "safe_guard", "shoot")
	m.start(t, all)
	m.WantFailure(1, "remove the sidecar")
	if _, err := os.Stat(filepath.Join(m.dir, "m.etcd")); !os.IsNotExist(err) {
		t.Errorf("the refused member has created its data directory: %v", err)
	}

	harness.Must(t, os.Remove(mark))
	m.start(t, all)
	m.waitReady()
	m.Kill()

	harness.WriteFile(t, m.dir, "safe_guard", "shoot")
	m.start(t, all)
	m.waitReady()
}
