//go:build long

package backup

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/internal/data/kv"
)

// repeat executes a command at intervals until ctx ends.
func (c *changingCluster) repeat(ctx context.Context, command kv.Command, every time.Duration) {
	for ctx.Err() == nil {
		time.Sleep(every)
		c.do(command)
	}
}

func splitKinds(t *testing.T, dir string) (regular, extra []file) {
	t.Helper()
	files, err := listBackups(t.Context(), dir)
	must(t, err)
	return filter(files, file.isRegular), filter(files, file.isExtra)
}

// In a week, a member uploads 42 regular backups, and keeps the same ones whatever the store does.
func TestWeekOfBackups(t *testing.T) {
	const regularUploads = 42
	const kept = "01T00 02T00 03T00 04T00 05T00 06T00 06T20 07T00 07T04 07T08 07T12 07T16 07T20"
	for name, row := range map[string]struct {
		bytes        int64
		change       kv.Command
		every        time.Duration
		extraUploads int
	}{
		"idle":                    {1 << 10, kv.Command{Op: kv.OpDelete, Key: "missing"}, 10 * time.Minute, 0},
		"only leases change":      {1 << 10, putLeased, 10 * time.Minute, 0},
		"small, changes hourly":   {1 << 10, putKey, time.Hour + time.Second, 167},
		"100 MiB, changes always": {100 * mib, putKey, 50 * time.Second, 84},
		"2 GiB, changes always":   {2048 * mib, putKey, 50 * time.Second, 0},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newChangingCluster(1, row.bytes)
				s := c.schedule(1, t.TempDir())
				ctx, stop := context.WithCancel(t.Context())
				var changes sync.WaitGroup
				changes.Go(func() { c.repeat(ctx, row.change, row.every) })
				run(t, s, 7*day-time.Minute)
				stop()
				changes.Wait()

				if got := c.uploads() - regularUploads; got != row.extraUploads {
					t.Errorf("%d extra uploads, want %d", got, row.extraUploads)
				}
				regular, extra := splitKinds(t, s.Dir)
				var times []string
				for _, f := range regular {
					times = append(times, f.Time.Format("02T15"))
				}
				if got := strings.Join(times, " "); got != kept || len(extra) != min(row.extraUploads, 1) {
					t.Errorf("the regular backups are from %s, want %s; there are %d extra ones", got, kept, len(extra))
				}
			})
		})
	}
}

// The limit holds for any 24 hours, with any number of members, places and leader changes. It is not achieved by
// writing almost nothing.
func TestExtraBackupsOfAClusterAreLimited(t *testing.T) {
	for _, row := range []struct {
		members, places int
		term            time.Duration
		bytes           int64
	}{
		{1, 1, day, 8 * mib},
		{1, 1, day, 500 * mib},
		{3, 1, 7 * time.Minute, 8 * mib},
		{3, 1, 25 * time.Second, 100 * mib},
		{7, 1, time.Hour, 8 * mib},
		{3, 3, 7 * time.Minute, 8 * mib},
		{5, 2, 7 * time.Minute, 8 * mib},
	} {
		t.Run(fmt.Sprint(row), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				c := newChangingCluster(row.members, row.bytes)
				c.term = row.term
				var dirs []string
				for range row.places {
					dirs = append(dirs, t.TempDir())
				}
				ctx, stop := context.WithTimeout(t.Context(), 30*time.Hour)
				defer stop()
				var running sync.WaitGroup
				running.Go(func() { c.repeat(ctx, putKey, 20*time.Second) })
				for i, m := range c.members {
					s := c.schedule(m.ID, dirs[i%len(dirs)])
					s.Every = 7 * day // so each member's first backup is its only regular one
					running.Go(func() { s.Run(ctx) })
				}
				running.Wait()

				extra := c.mu.starts[row.members:]
				most := 0
				for i, start := range extra {
					n, _ := slices.BinarySearchFunc(extra[i:], start.Add(day), time.Time.Compare)
					most = max(most, n)
				}
				if got := int64(most) * row.bytes / mib; got > 1536 || got < 500 {
					t.Errorf("extra backups upload %d MiB in 24 hours, want 500 to 1536", got)
				}
				most = 1
				if row.places > 1 { // without the leader, the members of a place write at the same time
					most = (row.members + row.places - 1) / row.places
				}
				for _, dir := range dirs {
					if _, extra := splitKinds(t, dir); len(extra) < 1 || len(extra) > most {
						t.Errorf("%d extra backups remain in a place, want 1 to %d", len(extra), most)
					}
				}
			})
		})
	}
}
