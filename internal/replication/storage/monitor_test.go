package storage

import (
	"errors"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"

	"pontoon/internal/base/flagname"
	"pontoon/internal/base/logging"
	"pontoon/internal/base/membership"
	"pontoon/internal/data/kv"
	"pontoon/internal/replication/handshake"
	"pontoon/internal/testing/disktest"
)

// monitoredStore is a store whose files are monitored in virtual time.
type monitoredStore struct {
	*Store
	t             *testing.T
	snapshotIndex atomic.Uint64
	last          uint64 // index of the last entry
}

// monitor starts to monitor a new store, whose log has three segments.
func monitor(t *testing.T) *monitoredStore {
	d, _ := newTestDir(t, t.TempDir())
	s := &monitoredStore{Store: d, t: t, last: 1}
	s.log = logging.TrackFailures(quietLog)
	s.snapshotIndex.Store(1)
	for len(disktest.Segments(t, s.Dir)) < 3 {
		s.last++
		s.mustSave(t, hardState(1, 0, s.last), crashEntry(s.last, 1))
	}
	go s.MonitorFiles(t.Context(), s.snapshotIndex.Load, noProblem)
	s.wantReport(false)
	return s
}

func noProblem() error { return nil }

// wantReport lets 30 seconds pass, and checks whether the store reports a problem.
func (s *monitoredStore) wantReport(want bool) {
	s.t.Helper()
	time.Sleep(30 * time.Second)
	synctest.Wait()
	if got := logging.Failures(s.log); (len(got) > 0) != want {
		s.t.Errorf("the failing tasks are %q; want a report: %t", got, want)
	}
}

// writeNext writes the snapshot of a new entry, and returns its header.
func (s *monitoredStore) writeNext() SnapshotHeader {
	s.last++
	s.mustSave(s.t, hardState(1, 0, s.last), entry(s.last, 1))
	h := SnapshotHeader{Index: s.last, Term: 1, Members: singleMember()}
	state := kv.NewClusterState()
	state.SetApplied(h.Index)
	s.mustSnapshot(s.t, h, state)
	return h
}

func (s *monitoredStore) segment(i int) string { return disktest.Segments(s.t, s.Dir)[i] }

func TestMonitorReportsDeletedFiles(t *testing.T) {
	for _, row := range []struct {
		name       string
		path       func(*monitoredStore) string
		repairable bool // whether the next snapshot repairs the directory
	}{
		{"the data directory", func(s *monitoredStore) string { return s.Dir }, false},
		{"the log", (*monitoredStore).LogDir, false},
		{"the newest segment", func(s *monitoredStore) string { return s.segment(2) }, false},
		{"the oldest segment", func(s *monitoredStore) string { return s.segment(0) }, true},
		{"the snapshot", func(s *monitoredStore) string { return s.SnapshotPath(1) }, true},
		{"the format", func(s *monitoredStore) string { return filepath.Join(s.Dir, formatFile) }, false},
		{"the starts", (*monitoredStore).startsPath, false},
	} {
		t.Run(row.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := monitor(t)
				must(t, os.RemoveAll(row.path(s)))
				s.wantReport(true)
				if present(s.SnapshotDir()) {
					s.snapshotIndex.Store(s.writeNext().Index)
				}
				s.wantReport(!row.repairable)
			})
		})
	}
}

// The monitor reports the deletion of a file if and only if the next start fails without that file.
func TestMonitorAgreesWithStart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		start := func() *Store {
			d, _ := newTestDir(t, t.TempDir())
			must(t, second(d.NextIncarnation(0)))
			must(t, d.RecordPeers([]membership.ClusterEntry{{ID: 1, URL: testURL(1)}}))
			synctest.Wait() // for the allocation of the next segment
			return d
		}
		files, err := os.ReadDir(start().Dir)
		must(t, err)
		for _, file := range files {
			d := start()
			must(t, os.RemoveAll(filepath.Join(d.Dir, file.Name())))
			report := d.checkFiles(1)
			_ = d.Close() // it fails if the log was deleted

			next, err := Open(d.Dir, 1, flagname.Pontoon, quietLog)
			if err == nil {
				err = errors.Join(second(next.Load()), next.Close())
			}
			if errors.Is(report, fs.ErrNotExist) != (err != nil) {
				t.Errorf("without %s, the monitor reports %v, but the start returns %v; want both or neither to fail",
					file.Name(), report, err)
			}
		}
	})
}

// The monitor reports an emptied file if and only if the next start fails because of it, even if the member has
// written to its log since.
func TestMonitorReportsEmptiedFiles(t *testing.T) {
	for _, row := range []struct {
		pattern    string
		content    string
		writeAfter bool
		want       bool
	}{
		{"wal/*.wal", "", false, true},
		{"wal/*.wal", "", true, true},
		{"wal/*.wal", "\n", true, true},
		{"snap/*", "", true, true},
		{"synced", "", false, true},
		{"synced", "", true, false},
		{lockFile, "", false, false},
		{"wal/*.tmp", "", false, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			d, _ := newTestDir(t, t.TempDir())
			synctest.Wait() // for the allocation of the next segment
			paths, err := filepath.Glob(filepath.Join(d.Dir, row.pattern))
			must(t, err)
			must(t, os.WriteFile(paths[0], []byte(row.content), 0))
			if row.writeAfter {
				d.mustSave(t, hardState(1, 0, 2), entry(2, 1))
			}
			report := d.checkFiles(1)
			d.mustClose(t)
			_, startErr := openTestDir(t, d.Dir).Load()
			if errors.Is(report, fs.ErrNotExist) != row.want || (startErr != nil) != row.want {
				t.Errorf("%+v: the monitor reports %v, and the start returns %v", row, report, startErr)
			}
		})
	}
}

// The monitor opens files that the member has locked. Closing them must not release the locks.
func TestMonitorKeepsLocks(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := monitor(t)
		for _, path := range []string{s.segment(2), filepath.Join(s.Dir, lockFile)} {
			if _, err := tryLockExclusive(path); !errors.Is(err, fileutil.ErrLocked) {
				t.Errorf("locking %s returned %v, want %v", path, err, fileutil.ErrLocked)
			}
		}
	})
}

// A link in place of the log is reported, and the next start refuses it without changing anything, even if its disk is
// not mounted. A link in place of the snapshots is accepted.
func TestLinkedDirectories(t *testing.T) {
	for _, row := range []struct {
		name     string
		dangling bool
		refused  bool
	}{{"wal", false, true}, {"wal", true, true}, {"snap", false, false}} {
		synctest.Test(t, func(t *testing.T) {
			s := monitor(t)
			link := filepath.Join(s.Dir, row.name)
			target := filepath.Join(t.TempDir(), "disk")
			must(t, os.Rename(link, target))
			must(t, os.Symlink(target, link))
			s.wantReport(row.refused)
			s.mustClose(t)
			if row.dangling {
				must(t, os.RemoveAll(target))
			}

			before := describeFiles(t, s.Dir)
			next, err := Open(s.Dir, 1, flagname.Pontoon, quietLog)
			if !row.refused {
				must(t, err)
				next.mustClose(t)
				return
			}
			if !errors.Is(err, ErrRefused) || !strings.Contains(err.Error(), "mount it on the whole data directory") {
				t.Errorf("%+v: Open returned %v, want a refusal with advice", row, err)
			}
			if after := describeFiles(t, s.Dir); !maps.Equal(after, before) {
				t.Errorf("%+v: the directory changed from %q to %q, want no change", row, before, after)
			}
		})
	}
}

// The report clears only when a small file has its original content again.
func TestMonitorAfterSmallFileIsPutBack(t *testing.T) {
	for name, outdated := range map[string]any{formatFile: Format12, "starts": []handshake.Position{{Writes: 1}}} {
		synctest.Test(t, func(t *testing.T) {
			s := monitor(t)
			path := filepath.Join(s.Dir, name)
			original, err := os.ReadFile(path)
			must(t, err)
			must(t, os.WriteFile(path, nil, 0o600))
			s.wantReport(true)
			must(t, writeJSON(path, outdated))
			s.wantReport(true)
			must(t, os.WriteFile(path, original, 0o600))
			s.wantReport(false)
		})
	}
}

// Moving the log back ends the report. Copying it back does not, because writes still go to the original.
func TestMonitorAfterLogIsPutBack(t *testing.T) {
	for _, copied := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s := monitor(t)
			elsewhere := filepath.Join(t.TempDir(), "wal")
			must(t, os.Rename(s.LogDir(), elsewhere))
			s.wantReport(true)
			if copied {
				must(t, os.CopyFS(s.LogDir(), os.DirFS(elsewhere)))
			} else {
				must(t, os.Rename(elsewhere, s.LogDir()))
			}
			s.wantReport(copied)
		})
	}
}

func TestMonitorIgnoresOwnDeletions(t *testing.T) {
	for _, installs := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			s := monitor(t)
			h := s.writeNext()
			if installs {
				must(t, s.Install(h.Raft().Metadata, hardState(1, 0, h.Index), nil))
			}
			s.mustPurge(t, h.Index)
			s.wantReport(false) // with frequent snapshots, every check may get an outdated index
			s.snapshotIndex.Store(h.Index)
			s.wantReport(false)
		})
	}
}

// The monitor forgets the segments that a start no longer needs.
func TestMonitorForgetsOldSegments(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := monitor(t)
		s.snapshotIndex.Store(s.writeNext().Index)
		s.wantReport(false)
		s.filesMu.Lock()
		defer s.filesMu.Unlock()
		if n := len(s.seenSegments); n > 2 {
			t.Errorf("the monitor remembers %d segments, want at most 2", n)
		}
	})
}

// A running member can record a new incarnation at any time.
func TestMonitorIgnoresNewIncarnations(t *testing.T) {
	d, _ := newTestDir(t, t.TempDir())
	var done atomic.Bool
	go func() {
		defer done.Store(true)
		for range 50 {
			if _, err := d.NextIncarnation(0); err != nil {
				t.Error(err)
			}
		}
	}()
	var err error
	for !done.Load() {
		err = errors.Join(err, d.checkFiles(1))
	}
	if err != nil {
		t.Errorf("the checks returned %.200v, want no error", err)
	}
}

func TestMonitorIgnoresJoiningMember(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := &monitoredStore{Store: openTestDir(t, t.TempDir()), t: t}
		s.log = logging.TrackFailures(quietLog)
		must(t, s.Bootstrap(1, threeMembers(), nil))
		go s.MonitorFiles(t.Context(), s.snapshotIndex.Load, noProblem)
		s.wantReport(false)
	})
}

// A directory that cannot be read neither triggers the report nor clears it. Even root cannot read a symlink loop.
func TestMonitorIgnoresUnreadableDirectory(t *testing.T) {
	for _, name := range []string{"wal", "snap", "starts"} {
		for _, deleted := range []bool{false, true} {
			synctest.Test(t, func(t *testing.T) {
				s := monitor(t)
				dir := filepath.Join(s.Dir, name)
				must(t, os.RemoveAll(dir))
				if deleted {
					s.wantReport(true)
				}
				must(t, os.Symlink(name, dir))
				s.wantReport(deleted)
			})
		}
	}
}
