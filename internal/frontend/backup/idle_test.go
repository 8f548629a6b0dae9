package backup

import (
	"context"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/internal/base/secret"
)

func TestIdlePause(t *testing.T) {
	for files, want := range map[int]time.Duration{0: interval, 1_999: interval, 2_000: 2 * interval, 40_000: 40 * interval} {
		if got := idlePause(files); got != want {
			t.Errorf("with %d backups, the pause is %v, want %v", files, got, want)
		}
	}
}

// addManyBackups adds so many empty backups of another cluster that an idle member pauses for three intervals.
func addManyBackups(t *testing.T, dir string) {
	for number := range 3 * filesPerInterval {
		other := file{number: number, cluster: 0xdef, member: 1}
		must(t, os.WriteFile(filepath.Join(dir, other.baseName()), nil, 0o600))
	}
}

// hideChanges sets a directory's modification time back, as if it were a bucket.
func hideChanges(t *testing.T, dir string) { must(t, os.Chtimes(dir, time.Time{}, time.Unix(1e9, 0))) }

// runInBackground runs a schedule until the end of the test. It returns between two checks, so that the test's steps
// never coincide with one.
func runInBackground(t *testing.T, s *Schedule) {
	ctx, cancel := context.WithCancel(t.Context())
	t.Cleanup(cancel)
	go s.Run(ctx)
	time.Sleep(interval / 2) // simulated
}

// storeWithSigns is a store whose leader and number of keys can change while a schedule runs.
type storeWithSigns struct {
	*fakeStore
	leader, count atomic.Uint64
}

func (s *storeWithSigns) Leader() uint64 { return s.leader.Load() }

func withSigns(s *Schedule) *storeWithSigns {
	store := &storeWithSigns{fakeStore: storeOf(s)}
	store.keys = func() int { return int(store.count.Load()) }
	s.Store = store
	return store
}

// With very many backups, an idle member checks them less often, even if its store is empty. A sign of a change brings
// the next check forward.
func TestIdleMemberSkipsChecks(t *testing.T) {
	for _, keys := range []uint64{0, 1} {
		synctest.Test(t, func(t *testing.T) {
			s := schedule(t.TempDir())
			store := withSigns(s)
			store.count.Store(keys)
			var rotated atomic.Bool
			s.Secrets = func() []secret.Secret {
				if rotated.Load() {
					return []secret.Secret{"the new secret"}
				}
				return nil
			}
			addManyBackups(t, s.Dir)
			if keys > 0 {
				write(t, s.Dir, named(5_000, "000000"))
			}
			hideChanges(t, s.Dir)
			runInBackground(t, s)

			// A check reveals itself by finding an even older backup of another member.
			oldest := time.Date(1999, 1, 1, 0, 0, 0, 0, time.UTC)
			plant := func() {
				oldest = oldest.Add(-time.Hour)
				f := file{cluster: s.Cluster, member: 2}
				f.Time = oldest
				write(t, s.Dir, f.baseName())
			}
			expectCheckAfter := func(cause string, intervals int) {
				t.Helper()
				for i := 1; i <= intervals; i++ {
					time.Sleep(interval) // simulated
					if checked := s.Status().Oldest.Equal(oldest); checked != (i == intervals) {
						t.Fatalf("%d keys, %s: checked after %d intervals: %v", keys, cause, i, checked)
					}
				}
			}

			plant()
			hideChanges(t, s.Dir)
			expectCheckAfter("no sign", 3)

			plant()
			hideChanges(t, s.Dir)
			store.leader.Store(2)
			expectCheckAfter("another leader", 1)

			plant()
			hideChanges(t, s.Dir)
			s.atLimit.Store(true)
			expectCheckAfter("a change of the free space", 1)

			plant()
			expectCheckAfter("a changed directory", 1)

			hideChanges(t, s.Dir)
			time.Sleep(interval) // for the check that this causes
			plant()
			hideChanges(t, s.Dir)
			rotated.Store(true)
			expectCheckAfter("another secret", 1)
		})
	}
}

// Skipped checks delay neither the first backup of new data nor the next regular one.
func TestIdleMemberKeepsSchedule(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := schedule(t.TempDir())
		s.Every = 4 * interval
		store := withSigns(s)
		addManyBackups(t, s.Dir)
		start := time.Now()
		runInBackground(t, s)

		store.count.Store(1)
		for _, step := range []struct{ sleep, wantLast time.Duration }{{interval, interval}, {s.Every, interval + s.Every}} {
			time.Sleep(step.sleep) // simulated
			if got := s.Last().Sub(start); got != step.wantLast {
				t.Fatalf("the last backup is from %v after the start, want %v", got, step.wantLast)
			}
		}
	})
}

// Skipped checks do not delay an extra backup, whether it follows a change or waits for the end of a pause.
func TestIdleMemberFollowsChanges(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newChangingCluster(1, 3*mib) // the pause after an extra backup is three intervals
		s := c.schedule(1, t.TempDir())
		s.Staging = t.TempDir()
		addManyBackups(t, s.Dir)
		runInBackground(t, s)
		time.Sleep(10 * interval) // simulated

		for _, intervals := range []int{1, 3} {
			before := c.uploads()
			c.do(putKey)
			for i := 1; i <= intervals; i++ {
				time.Sleep(interval)
				if written := c.uploads() > before; written != (i == intervals) {
					t.Fatalf("written after %d of %d intervals: %v", i, intervals, written)
				}
			}
		}
	})
}

func TestUsageListsManyBackupsLessOften(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, _ := onDisk(t)
		addManyBackups(t, s.Dir)
		s.Locate()
		s.Usage(t.Context())
		time.Sleep(timeResolution) // simulated
		s.Usage(t.Context())

		must(t, os.Truncate(s.measured.files[0].Name, mib)) // only a listing can find a new size
		time.Sleep(3*interval - time.Second)
		if got := s.Usage(t.Context()).Older; got != 0 {
			t.Errorf("during the pause, the older backups have %d bytes", got)
		}
		time.Sleep(time.Second)
		if got := s.Usage(t.Context()).Older; got != mib {
			t.Errorf("after the pause, the older backups have %d bytes", got)
		}
	})
}
