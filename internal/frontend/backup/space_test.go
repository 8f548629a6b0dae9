package backup

import (
	"context"
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"go.etcd.io/etcd/server/v3/storage/wal"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/replica"
)

// fakeDisk contains some directories, whose files use up its size.
type fakeDisk struct {
	dirs []string
	size int64
}

func (d *fakeDisk) Contains(dir string) bool { return slices.Contains(d.dirs, dir) }

func (d *fakeDisk) FreeBytes() (int64, error) {
	free := d.size
	for _, dir := range d.dirs {
		entries, err := listDirectory(dir)
		if err != nil {
			return 0, err
		}
		for _, e := range entries {
			free -= e.size
		}
	}
	return free, nil
}

const mib = 1 << 20

// onDisk returns a schedule that writes to the default directory.
func onDisk(t *testing.T) (*Schedule, *fakeDisk) {
	s := schedule(t.TempDir())
	disk := &fakeDisk{dirs: []string{s.Dir}, size: 1 << 40}
	s.DefaultDir = s.Dir
	s.Disk = disk
	s.Keep = 7
	s.Reserve = 256 * mib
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

func TestMakeRoom(t *testing.T) {
	for name, c := range map[string]struct {
		reserve, free int64 // in MiB
		snapshot      int64 // in MiB, including a segment of the log
		want          []int
	}{
		"enough space":                      {256, 356, 100, []int{1, 2, 3}},
		"before the reserve is reached":     {256, 355, 100, []int{2, 3}},
		"all are needed":                    {256, 100, 100, nil},
		"only enough to accept writes":      {256, 200, 900, []int{2, 3}},
		"only enough for a snapshot":        {256, 400, 550, []int{3}},
		"a snapshot would not fit anyway":   {256, 300, 900, []int{1, 2, 3}},
		"another program has used the disk": {900, 100, 100, []int{1, 2, 3}},
		"no reserve":                        {0, 50, 100, []int{2, 3}},
	} {
		for _, isDefault := range []bool{true, false} {
			s, disk := onDisk(t)
			if !isDefault {
				s.DefaultDir = filepath.Join(t.TempDir(), "missing")
			}
			writeSparse(t, s.Dir)
			disk.size = (300 + c.free) * mib
			s.Reserve = c.reserve * mib
			s.Summary = func() replica.Summary { return replica.Summary{Bytes: c.snapshot*mib - wal.SegmentSizeBytes} }
			s.locate()
			if err := s.makeRoom(t.Context()); err != nil || !slices.Equal(numbers(t, s.Dir), c.want) {
				t.Errorf("%s: the backups are %v, want %v; %v", name, numbers(t, s.Dir), c.want, err)
			}
		}
	}
}

func TestBackupsOnAnotherDiskStay(t *testing.T) {
	s := schedule(t.TempDir())
	s.Disk = &fakeDisk{size: mib}
	writeSparse(t, s.Dir)
	s.locate()
	if err := s.makeRoom(t.Context()); err != nil || len(numbers(t, s.Dir)) != 3 {
		t.Errorf("the backups are %v; %v", numbers(t, s.Dir), err)
	}
	backUp(t, s)
}

// A new backup takes the space of the oldest ones, but never that of the latest.
func TestNewBackupMakesRoom(t *testing.T) {
	for missing, want := range map[int64][]int{0: {1, 2, 3, 4}, 50: {2, 3, 4}, 150: {3, 4}, 250: {1, 2, 3}} {
		s, disk := onDisk(t)
		writeSparse(t, s.Dir)
		disk.size = s.wantedSpace() + (301-missing)*mib
		err := s.runOnce(t.Context())
		if got := numbers(t, s.Dir); !slices.Equal(got, want) || errors.Is(err, errs.DiskLow) == slices.Contains(want, 4) {
			t.Errorf("%d MiB are missing: the backups are %v, want %v; %v", missing, got, want, err)
		}
	}
}

// If the log needs space while a backup is being written, the latest complete backup is not given up for that one.
func TestLatestOutlastsUnfinishedBackup(t *testing.T) {
	s, disk := onDisk(t)
	writeSparse(t, s.Dir)
	s.Write = func(ctx context.Context, w io.Writer) error {
		disk.size = s.wantedSpace() + 50*mib
		return errors.Join(s.makeRoom(ctx), export(ctx, w))
	}
	if err := s.runOnce(t.Context()); !errors.Is(err, errs.DiskLow) || !slices.Contains(numbers(t, s.Dir), 3) {
		t.Errorf("the backups are %v; %v", numbers(t, s.Dir), err)
	}
}
