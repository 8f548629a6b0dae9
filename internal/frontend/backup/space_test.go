package backup

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/space"
)

// fakeDisk contains some directories.
type fakeDisk struct{ dirs []string }

func (d *fakeDisk) Contains(dir string) bool { return slices.Contains(d.dirs, dir) }

func (d *fakeDisk) KeepReserve(f *os.File) io.Writer { return f }

const mib = 1 << 20

// onDisk returns a schedule that writes to the default directory.
func onDisk(t *testing.T) (*Schedule, *fakeDisk) {
	s := schedule(t.TempDir())
	disk := &fakeDisk{dirs: []string{s.Dir}}
	s.DefaultDir = s.Dir
	s.Disk = disk
	s.Keep = 7
	return s, disk
}

// writeSparse creates three backups of 100 MiB.
func writeSparse(t *testing.T, dir string) {
	t.Helper()
	for number := 1; number <= 3; number++ {
		write(t, dir, named(number, "000000"))
		if err := os.Truncate(filepath.Join(dir, named(number, "000000")), 100*mib); err != nil {
			t.Fatal(err)
		}
	}
}

// numbers returns the numbers of the backups in dir.
func numbers(t *testing.T, dir string) (all []int) {
	t.Helper()
	files, err := listBackups(t.Context(), dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range files {
		all = append(all, f.number)
	}
	return all
}

func TestFollowPlan(t *testing.T) {
	for missing, want := range map[int64][]int{0: {1, 2, 3}, 1: {2, 3}, 200 * mib: {3}, 200*mib + 1: nil} {
		for _, isDefault := range []bool{true, false} {
			s, _ := onDisk(t)
			if !isDefault {
				s.DefaultDir = filepath.Join(t.TempDir(), "missing")
			}
			writeSparse(t, s.Dir)
			s.Locate()
			wantUsage := space.Backups{Older: 200 * mib, Latest: 100 * mib, Next: space.BackupSize(1, 0), Default: isDefault}
			if got := s.Usage(t.Context()); got != wantUsage {
				t.Errorf("the usage is %+v, want %+v", got, wantUsage)
			}

			s.Follow(t.Context(), space.Plan{DeleteBackups: missing, BackupsAtLimit: true})
			if got := numbers(t, s.Dir); !slices.Equal(got, want) || s.Status().Shortened != (missing > 0) {
				t.Errorf("%d bytes are missing: the backups are %v, want %v; %+v", missing, got, want, s.Status())
			}
			s.Follow(t.Context(), space.Plan{})
			s.reportWrite(t.Context(), nil)
			if s.Status().Shortened {
				t.Error("the backups are reported as shortened after the shortage has ended")
			}
		}
	}
}

// The latest backup is not deleted in place of an older one that was deleted after the measurement.
func TestFollowPlanAfterPruning(t *testing.T) {
	s, _ := onDisk(t)
	writeSparse(t, s.Dir)
	s.Locate()
	usage := s.Usage(t.Context())
	if err := os.Remove(filepath.Join(s.Dir, named(1, "000000"))); err != nil {
		t.Fatal(err)
	}
	s.Follow(t.Context(), space.Plan{DeleteBackups: usage.Older})
	if got := numbers(t, s.Dir); !slices.Equal(got, []int{3}) {
		t.Errorf("the backups are %v", got)
	}
}

func TestBackupsOnAnotherDiskStay(t *testing.T) {
	s := schedule(t.TempDir())
	writeSparse(t, s.Dir)
	s.Locate()
	usage := s.Usage(t.Context())
	s.Follow(t.Context(), space.Plan{DeleteBackups: mib})
	if usage.Older+usage.Latest+usage.Next != 0 || len(numbers(t, s.Dir)) != 3 {
		t.Errorf("the backups are %v; their usage is %+v", numbers(t, s.Dir), usage)
	}
	backUp(t, s)
}

// An unfinished backup counts as the member's own file, and is aborted as soon as the plan has no room for it.
func TestUnfinishedBackupGivesWay(t *testing.T) {
	s, _ := onDisk(t)
	writeSparse(t, s.Dir)
	s.Write = func(ctx context.Context, w io.Writer) error {
		_, err := io.WriteString(w, `{"key":"a","value":"`+strings.Repeat("v", mib)+"\"}\n")
		if usage := s.Usage(ctx); usage.Unfinished < mib/2 {
			t.Errorf("the usage is %+v", usage)
		}
		s.Follow(ctx, space.Plan{NextBackupFits: false})
		_, endErr := io.WriteString(w, `{"end":true,"items":1,"revision":7}`+"\n")
		return errors.Join(err, endErr)
	}
	if err := s.runOnce(t.Context()); !errors.Is(err, errs.DiskLow) || len(list(t, s.Dir)) != 3 {
		t.Errorf("the files are %v; %v", list(t, s.Dir), err)
	}
}
