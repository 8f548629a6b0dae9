//go:build long && linux

package stress

import (
	"path/filepath"
	"strings"
	"testing"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// Backups and the audit log stop before writes do if they share the disk with the data. On another disk, they continue,
// even if that one is smaller than the reserve.
func TestFilesKeepDiskReserve(t *testing.T) {
	t.Parallel()
	s := newSmallDiskCluster(t, 1, "--disk-reserve", "128MiB", "--backup-every", "1s")
	start := func(dir string, flags ...string) *harness.Process {
		flags = append(flags, "--backup-dir", filepath.Join(dir, "backups"), "--audit-log", filepath.Join(dir, "audit"))
		p := s.Spawn(1, flags...)
		p.WaitReady()
		return p
	}
	s.Start(1)
	s.fill(1, 150<<20)
	s.Procs[1].Stop()

	p := start(s.DataDir(1))
	p.Put("my-key", "hello")
	p.WaitForLog("could not write to the audit log")
	poll.Until(t, "a backup to fail", func() bool { return p.Metric("pontoon_backup_failures_total") > 0 })
	p.Put("my-key", "again")
	p.Stop()
	if files, err := filepath.Glob(s.path(1, "backups/*.ndjson")); err != nil || len(files) > 0 {
		t.Errorf("backups next to the data: %q, %v", files, err)
	}

	elsewhere := func(dir string, flags ...string) {
		p := start(dir, flags...)
		p.Put("my-key", "elsewhere")
		p.WaitForLog("backup written")
		p.Stop()
		if !strings.Contains(harness.ReadFile(t, filepath.Join(s.disks.Root, dir, "audit")), "my-key") {
			t.Errorf("the audit log in %s lacks the change", dir)
		}
	}
	elsewhere(t.TempDir())
	small := filepath.Join(s.Dir, "small")
	s.disks.Mount(small, filepath.Join(s.Dir, "images", "small.ext4"), 32<<20)
	elsewhere(small, "--data-dir", filepath.Join(s.Dir, "large"))
}
