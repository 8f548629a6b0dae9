package join

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"go.uber.org/zap"

	"pontoon/internal/base/membership"
	"pontoon/internal/replication/storage"
	"pontoon/internal/testing/disktest"
)

// A new cluster can be forced only if the voters that respond and have their data are not a majority.
func TestForceNewClusterNeedsLostMajority(t *testing.T) {
	for _, x := range []struct {
		name            string
		voters, running int // running does not include member 1
		retired, want   bool
	}{
		{"the only member", 1, 0, false, false},
		{"the only member has retired", 1, 0, true, true},
		{"one of three", 3, 0, false, true},
		{"two of three", 3, 1, false, false},
		{"two of three, but this one has retired", 3, 1, true, true},
		{"the other two can replace this one", 3, 2, true, false},
	} {
		t.Run(x.name, func(t *testing.T) {
			c := newFakeCluster(t, x.voters)
			for _, p := range c.servers[x.running:] {
				p.Close()
			}
			if x.retired {
				c.retire()
			}
			got, err := ForceNewCluster(t.Context(), c.cfg.DataDir, 0, zap.NewNop())
			if (err == nil) != x.want || errors.Is(err, storage.ErrRefused) == x.want {
				t.Fatal(err)
			}
			if !x.want {
				return
			}
			if r, err := c.start(); err != nil || r.Meta.ClusterID != got.Table.ClusterID || len(r.Table().Members) != 1 {
				t.Errorf("the next start: %+v, %v", r, err)
			}
		})
	}
}

// The table of a retired member may be so old that the other voters have new IDs. They are still a majority.
func TestForceNewClusterCountsSuccessors(t *testing.T) {
	c := newFakeCluster(t, 3)
	c.retire()
	old, _ := c.table().Get(2)
	c.set(func() { must(t, c.applyLocked(c.mu.table.Replacement(old, 7))) })
	_, err := ForceNewCluster(t.Context(), disktest.Copy(t, c.cfg.DataDir), 0, zap.NewNop())
	must(t, err) // the successor does not vote yet
	c.apply(membership.OpPromote, membership.Member{ID: 4})
	if _, err := ForceNewCluster(t.Context(), c.cfg.DataDir, 0, zap.NewNop()); !errors.Is(err, storage.ErrRefused) {
		t.Error(err)
	}
}

// The table of a retired member may be so old that it contains only one of the other voters, and that one as a learner.
func TestForceNewClusterUsesNewerTables(t *testing.T) {
	c := newFakeCluster(t, 3)
	c.restoreImage(membership.Member{ID: 2, PeerURLs: []string{c.servers[0].URL}, Learner: true})
	c.retire()
	if _, err := ForceNewCluster(t.Context(), c.cfg.DataDir, 0, zap.NewNop()); !errors.Is(err, storage.ErrRefused) {
		t.Error(err)
	}
}

// Unlike ForceNewCluster, ReadStopped accepts a cluster that would be available if this member were started.
func TestReadStoppedNeedsStoppedMajority(t *testing.T) {
	c := newFakeCluster(t, 3)
	_, err := ReadStopped(t.Context(), c.cfg.DataDir, 0, zap.NewNop())
	if err == nil || !strings.Contains(err.Error(), "stop all members") {
		t.Errorf("while a majority is running: %v", err)
	}
	c.servers[0].Close()
	_, err = ReadStopped(t.Context(), c.cfg.DataDir, 0, zap.NewNop())
	must(t, err)
}

// A snapshot that cannot be decoded is not damage if its level is higher. No command acts on it, even after a
// retirement.
func TestNewerDataIsRefused(t *testing.T) {
	for _, retired := range []bool{false, true} {
		c := newFakeCluster(t, 3)
		d := c.open()
		loaded, err := d.Load()
		must(t, err)
		loaded.Snap.Members.ClusterLevel = membership.Level + 1
		_, err = d.WriteSnapshot(loaded.Snap, loaded.State)
		must(t, errors.Join(err, d.Close()))
		disktest.Rewrite(t, d.SnapshotPath(loaded.Snap.Index), func(b []byte) []byte { return append(b, "new"...) })
		if retired {
			c.retire()
		}

		_, startErr := c.start()
		_, recoverErr := ForceNewCluster(t.Context(), c.cfg.DataDir, 0, zap.NewNop())
		_, exportErr := ReadStopped(t.Context(), c.cfg.DataDir, 0, zap.NewNop())
		for name, err := range map[string]error{"start": startErr, "recover": recoverErr, "export": exportErr} {
			if errors.Is(err, storage.ErrDamaged) || !strings.Contains(fmt.Sprint(err), "install the newer version") {
				t.Errorf("retired: %t: %s returned %v, want advice to install the newer version", retired, name, err)
			}
		}
		d = c.open()
		if _, err := d.Load(); errors.Is(err, storage.ErrRetired) != retired {
			t.Errorf("afterward, Load returned %v, want a retired member: %t", err, retired)
		}
		must(t, d.Close())
	}
}

// --force-new-cluster is ignored if there is no data, but not if the data cannot be examined.
func TestForceWithUnreadableLock(t *testing.T) {
	dir := t.TempDir()
	if err := os.Symlink("LOCK", filepath.Join(dir, "LOCK")); err != nil {
		t.Fatal(err)
	}
	if err := ForceAtStart(t.Context(), dir, zap.NewNop()); !errors.Is(err, syscall.ELOOP) {
		t.Errorf("ForceAtStart returned %v, want the cause", err)
	}
}

// Repeating a recovery that was interrupted while it was swapping the files does not require --id.
func TestForceAfterInterruptedExchange(t *testing.T) {
	dir := newFakeCluster(t, 1).cfg.DataDir
	must(t, os.Mkdir(filepath.Join(dir, "alone"), 0o700))
	for _, name := range []string{"wal", "snap"} {
		must(t, os.Rename(filepath.Join(dir, name), filepath.Join(dir, "alone", name)))
	}
	must(t, os.RemoveAll(filepath.Join(dir, "synced")))
	if _, err := ForceNewCluster(t.Context(), dir, 0, zap.NewNop()); !errors.As(err, new(nothingToForceError)) {
		t.Errorf("ForceNewCluster returned %v, want a nothingToForceError", err)
	}
}
