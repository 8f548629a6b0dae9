package backup

// This file keeps backups from making a member full, both while they are written and later, when the log and the
// snapshots need their space.

import (
	"context"
	"fmt"
	"io"
	"slices"

	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"

	"pontoon/internal/base/errs"
)

// Disk is the file system of the data directory.
type Disk interface {
	FreeBytes() (int64, error)
	// Contains reports whether a directory is on this file system, or would be if it were created.
	Contains(dir string) bool
}

// snapshotBytesPerKey is an upper estimate of what a snapshot needs for a key, in addition to the key and its value.
const snapshotBytesPerKey = 50

// snapshotSpace returns the free space in which the member can write a snapshot while its log grows by one segment.
func (s *Schedule) snapshotSpace() int64 {
	data := s.Summary()
	return data.Bytes + int64(data.Keys)*snapshotBytesPerKey + data.History.Bytes + wal.SegmentSizeBytes
}

// wantedSpace returns the space that backups leave free. In it, a member can write or receive a snapshot without
// rejecting writes.
func (s *Schedule) wantedSpace() int64 { return s.Reserve + s.snapshotSpace() }

// MakeRoom deletes the oldest backups on the data's disk if the member needs their space. The member calls it right
// before each check of the free space, so that it never rejects writes because of backups. It may be called while Run
// is running.
//
// It deletes backups only if doing so frees enough space for something that the member needs to do. If another program
// has filled the disk, the member would otherwise lose its backups and still be full.
func (s *Schedule) MakeRoom(ctx context.Context) { makeRoomTask.Report(s.Log, s.makeRoom(ctx)) }

func (s *Schedule) makeRoom(ctx context.Context) error {
	free, err := s.Disk.FreeBytes()
	if err != nil {
		return err
	}
	needs := []int64{
		s.wantedSpace(),
		s.snapshotSpace(), // a snapshot may use the reserve
		max(s.Reserve+s.Reserve/16+1, wal.SegmentSizeBytes), // writes are accepted; see quota.Monitor.SetDisk
	}
	if free >= slices.Max(needs) {
		return nil
	}

	files, err := s.onDataDisk(ctx)
	if err != nil {
		return err
	}
	if s.writing.Load() { // the new backup is about to fail, which frees its space
		files = s.withoutLatest(files)
	}
	needs = slices.DeleteFunc(needs, func(need int64) bool { return need > free+totalBytes(files) })
	if len(needs) == 0 {
		return nil
	}
	return s.deleteOldest(ctx, files, slices.Max(needs)-free)
}

// onDataDisk returns the backups that this member may delete to free space for its data, oldest first.
func (s *Schedule) onDataDisk(ctx context.Context) ([]file, error) {
	if !s.local.Load() {
		return s.deletable(ctx, nil)
	}
	inDir, err := listIfExists(ctx, s.Dir)
	if err != nil {
		return nil, err
	}
	return s.deletable(ctx, inDir)
}

// withoutLatest omits the newest of the files, and the newest one that is known to be complete.
func (s *Schedule) withoutLatest(files []file) []file {
	complete := s.Status().Latest.Name
	return filter(files, func(f file) bool { return f.Name != complete && f != files[len(files)-1] })
}

func totalBytes(files []file) (n int64) {
	for _, f := range files {
		n += f.Bytes
	}
	return n
}

// deleteOldest deletes files, in order, until they add up to the missing bytes.
func (s *Schedule) deleteOldest(ctx context.Context, files []file, missing int64) error {
	for _, f := range files {
		if missing <= 0 {
			break
		}
		if err := remove(ctx, f.Name); err != nil {
			return err
		}
		s.Log.Warn("old backup deleted: disk space is low; to keep more, free some space or change --backup-dir",
			zap.String("file", f.Name))
		missing -= f.Bytes
	}
	return nil
}

// makeRoomForBackup deletes the oldest backups, except the latest, until n more bytes of a new one fit on the data's
// disk. If that is not possible, it deletes nothing and returns errs.DiskLow.
func (s *Schedule) makeRoomForBackup(ctx context.Context, n int64) error {
	free, err := s.Disk.FreeBytes()
	if err != nil {
		return err
	}
	wanted := s.wantedSpace()
	missing := wanted + n - free
	if missing <= 0 {
		return nil
	}

	files, err := s.onDataDisk(ctx)
	if err != nil {
		return err
	}
	files = s.withoutLatest(files)
	if totalBytes(files) < missing {
		return fmt.Errorf("%w: a backup would leave less than %d MiB for the log, snapshots and --disk-reserve; "+
			"free some space, or set --backup-dir to another disk", errs.DiskLow, wanted>>20)
	}
	return s.deleteOldest(ctx, files, missing)
}

// lineBytes is the minimum space that a backup needs for a key, in addition to the key and its value.
const lineBytes = 64

// leastBackupSize returns a lower bound for the size of a backup. If even that does not fit, the backup fails at its
// first write, before any older one is deleted for it.
func (s *Schedule) leastBackupSize() int64 {
	data := s.Summary()
	return data.Bytes + int64(data.Keys)*lineBytes
}

// spaceWriter writes a backup to the data's disk. It makes room before each write, because the size of the backup is
// not known in advance, and because other writers use the disk at the same time.
type spaceWriter struct {
	ctx      context.Context
	schedule *Schedule
	out      io.Writer
	left     int64 // at least this many bytes are still to be written
}

func (w *spaceWriter) Write(p []byte) (int, error) {
	if err := w.schedule.makeRoomForBackup(w.ctx, max(w.left, int64(len(p)))); err != nil {
		return 0, err
	}
	w.left -= int64(len(p))
	return w.out.Write(p)
}
