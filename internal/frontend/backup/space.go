package backup

// This file keeps the backups on the data's disk within the room that package space gives them.

import (
	"context"
	"fmt"
	"io"
	"os"
	"slices"
	"time"

	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/space"
)

// Disk is the file system of the data directory.
type Disk interface {
	// Contains reports whether a directory is on this file system, or would be if it were created.
	Contains(dir string) bool
	// KeepReserve returns a writer to f that fails before this file system gets too full. This also applies if f is on
	// another file system that shares its free space with this one.
	KeepReserve(f *os.File) io.Writer
}

// errNoRoom returns the error for a backup that the plan has no room for.
func (s *Schedule) errNoRoom() error {
	return fmt.Errorf("%w: a backup would take space that the log, snapshots and %s need; "+
		"free some space, or set %s to another disk",
		errs.DiskLow, s.Names.Flag("disk-reserve"), s.Names.Flag("backup-dir"))
}

// Usage measures the backups on the data's disk that this member may delete. It may be called while Run is running.
func (s *Schedule) Usage(ctx context.Context) space.Backups {
	s.measure(ctx)
	usage := space.Backups{
		Older:   s.measured.older,
		Latest:  s.measured.latest,
		Default: s.usesDefaultDir() || !s.local.Load(),
	}
	if s.writesToDataDisk() {
		data := s.Store.Summary()
		usage.Next = space.BackupSize(data.Keys, data.Bytes)
	}
	if info, err := s.unfinished.Load().Stat(); err == nil { // an error means that no file is open
		usage.Unfinished = info.Size()
	}
	return usage
}

// writesToDataDisk reports whether a new backup needs space on the data's disk, at least until it has been uploaded.
func (s *Schedule) writesToDataDisk() bool { return s.local.Load() || InBucket(s.Dir) }

// indexOfLatest returns the position of the newest file that is known to be complete, or else that of the newest file.
func (s *Schedule) indexOfLatest(files []file) int {
	complete := s.status.Load().Latest.Name // not an extra backup
	if i := slices.IndexFunc(files, func(f file) bool { return f.Name == complete }); i >= 0 {
		return i
	}
	return len(files) - 1
}

// Follow deletes the backups that the plan has no room for, and remembers whether the next one fits. The plan must be
// based on the latest call of Usage, by the same goroutine.
func (s *Schedule) Follow(ctx context.Context, plan space.Plan) {
	s.noRoom.Store(!plan.NextBackupFits)
	s.atLimit.Store(plan.BackupsAtLimit)
	s.report(makeRoomTask, s.deleteOldest(ctx, plan.DeleteBackups))
}

// deleteOldest deletes the oldest of the measured backups until it has freed the missing bytes. It does not list them
// again: if Run had deleted an old one in the meantime, the latest one could be deleted in its place.
func (s *Schedule) deleteOldest(ctx context.Context, missing int64) error {
	for i, f := range s.measured.files {
		if missing <= 0 {
			break
		}
		if err := remove(ctx, f.Name); err != nil {
			return err
		}
		s.shortened.Store(true)
		s.unpublish(f, s.measured.files[i+1:])
		s.Log.Warn("old backup deleted: disk space is low; to keep more, free some space or change "+
			s.Names.Flag("backup-dir"), zap.String("file", f.Name))
		missing -= f.Bytes
	}
	return nil
}

// unpublish removes a deleted backup from the result of Status, without waiting for the next check.
func (s *Schedule) unpublish(deleted file, newer []file) {
	status := s.status.Load()
	if status.Latest.Name == deleted.Name {
		status.Latest = api.Backup{}
	}
	if deleted.isRegular() && status.Oldest.Equal(deleted.Time) {
		status.Oldest = time.Time{}
		if len(newer) > 0 {
			status.Oldest = newer[0].Time
		}
	}
	s.status.Store(status)
}

func totalBytes(files []file) (n int64) {
	for _, f := range files {
		n += f.Bytes
	}
	return n
}

// roomWriter writes a backup to the data's disk, for as long as the plan has room for it.
type roomWriter struct {
	schedule *Schedule
	out      io.Writer
}

func (w roomWriter) Write(p []byte) (int, error) {
	if w.schedule.noRoom.Load() {
		return 0, w.schedule.errNoRoom()
	}
	return w.out.Write(p)
}
