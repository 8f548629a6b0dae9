package backup

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/internal/base/logging"
	"pontoon/internal/base/space"
	"pontoon/internal/data/kv"
)

// Without extra backups, the status says why. The default directory never has any, so they are not paused there.
func TestNoExtraBackups(t *testing.T) {
	useDefaultDir := func(s *Schedule) {
		s.DefaultDir = s.Dir
		s.Disk = &fakeDisk{dirs: []string{s.Dir}}
	}
	fillDisk := func(s *Schedule) { s.Follow(t.Context(), space.Plan{NextBackupFits: true, BackupsAtLimit: true}) }
	for name, row := range map[string]struct {
		bytes   int64
		prepare func(*Schedule)
		want    string
	}{
		"default directory": {1 << 10, useDefaultDir, ""},
		"short of space":    {1 << 10, fillDisk, pausedForSpace},
		"large":             {300 * mib, func(*Schedule) {}, pausedForSize},
		"huge":              {3000 * mib, func(*Schedule) {}, pausedForSize},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newChangingCluster(1, row.bytes)
			dir := t.TempDir()
			for _, running := range []time.Duration{time.Minute, time.Second, 3 * time.Hour} { // with restarts
				s := c.schedule(1, dir)
				row.prepare(s)
				files := run(t, s, running)
				if got := s.Status().ExtraPaused; len(files) != 1 || got != row.want {
					t.Errorf("%s, after %v: the files are %q and the reason is %q, want one backup and %q",
						name, running, files, got, row.want)
				}
				c.do(putKey)
			}
		})
	}
}

// startWithExtras returns a new schedule for a bucket with a regular backup and these extra ones. The store has changed.
func startWithExtras(t *testing.T, extras ...string) (*fakeS3, *Schedule) {
	f := startFakeS3(t, "")
	for _, name := range append(extras, named(1, "000000")) {
		f.put(name, fakeObject{content: exported(t)})
	}
	c := newChangingCluster(1, 1<<10)
	c.do(slices.Repeat([]kv.Command{putKey}, 10)...) // beyond the revision of the backups
	s := c.schedule(1, bucketDir)
	s.Staging = t.TempDir()
	s.Log = logging.TrackFailures(s.Log)
	return f, s
}

func checkOnce(ctx context.Context, s *Schedule) {
	s.check(ctx, 0)
	s.followChanges(ctx)
}

// A member that has just started finds the pause by itself, and ends it once the bucket deletes objects again.
func TestExtraBackupsInLockedBucket(t *testing.T) {
	extras := []string{namedExtra(2, "000100"), namedExtra(2, "000200"), namedExtra(2, "000300")}
	f, s := startWithExtras(t, extras...)
	f.setLocked(true)
	for range 2 {
		checkOnce(t.Context(), s)
		if got := s.Status().ExtraPaused; got != pausedForDeletion || len(logging.Failures(s.Log)) != 1 {
			t.Errorf("the reason is %q, and the problems are %q; want both to name the deletion", got, logging.Failures(s.Log))
		}
	}
	if uploads := f.received("PUT"); len(uploads) > 0 {
		t.Errorf("uploads during the pause: %q", uploads)
	}

	f.setLocked(false)
	checkOnce(t.Context(), s)
	if got := s.Status().ExtraPaused; got != "" || len(logging.Failures(s.Log)) != 0 || len(f.received("PUT")) != 1 {
		t.Errorf("the reason is %q, the problems are %q, and the uploads are %q; want only one upload",
			got, logging.Failures(s.Log), f.received("PUT"))
	}
}

func TestExtraBackupIsNotDownloaded(t *testing.T) {
	previous := namedExtra(2, "000100")
	f, s := startWithExtras(t, previous)
	checkOnce(t.Context(), s)
	if len(f.received("PUT")) != 1 || f.has(previous) {
		t.Errorf("the requests are %q, want an upload that replaces the previous backup", f.received(""))
	}
	if downloads := f.received("GET /bucket/daily/pontoon"); len(downloads) > 0 {
		t.Errorf("downloads: %q", downloads)
	}
}

func TestLastGoodExtraBackupStays(t *testing.T) {
	extras := []string{namedExtra(2, "000100"), namedExtra(2, "000200"), namedExtra(2, "000300")}
	f, s := startWithExtras(t, extras...)
	f.loseBytes(1)
	checkOnce(t.Context(), s)
	if !f.has(extras[1]) || !f.has(extras[2]) || !s.IsFailing() {
		t.Errorf("failing: %t, after the deletions %q; want a failure that leaves the newest backups",
			s.IsFailing(), f.received("DELETE"))
	}
}

// The pauses between attempts grow to an hour, but the schedule counts as failing all the time.
func TestFailingLastsBetweenAttempts(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newChangingCluster(1, 1<<10)
		s := c.schedule(1, t.TempDir())
		s.Write = func(ctx context.Context, w io.Writer) error {
			if time.Since(c.began) >= 6*time.Hour {
				return c.export(ctx, w)
			}
			for i := range 3 { // enough to reach the file, which causes the pause
				fmt.Fprintf(w, `{"key":"k%d","value":%q}`+"\n", i, strings.Repeat("v", mib))
			}
			return errors.New("failed")
		}
		go s.Run(t.Context())
		for range 6*60 - 1 {
			time.Sleep(time.Minute)
			if !s.IsFailing() {
				t.Fatalf("not failing after %v and %d failures", time.Since(c.began), s.Failures())
			}
		}
		time.Sleep(time.Hour + 2*time.Minute)
		if s.IsFailing() || s.Failures() > 12 {
			t.Errorf("after a success, failing: %t, with %d failures; want false, and at most 12", s.IsFailing(), s.Failures())
		}
	})
}
