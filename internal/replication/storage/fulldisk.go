package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
	"go.etcd.io/etcd/server/v3/storage/wal"
	"go.uber.org/zap"
)

// This file lets a member start on a full disk. At startup, the member replaces a few small files, and the wal frees
// the unused part of its current segment and allocates it again. The spare file provides the space for the small files,
// and a segmentHold keeps the wal from using any of this space for its next segment.

// NoRoom reports whether a write failed only because the disk or the quota is full.
func NoRoom(err error) bool {
	return errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT)
}

// errFreeSpace is the advice for a full disk. It is an error, so that errors.Is shows whether it has been given.
var errFreeSpace = errors.New("free some space on the disk (bytes or inodes; see df and df -i)")

// AddNoRoomHint returns err with the advice to free space if a full disk has caused it, and unchanged otherwise.
func AddNoRoomHint(err error) error {
	if !NoRoom(err) || errors.Is(err, errFreeSpace) {
		return err
	}
	return fmt.Errorf("%w; %w", err, errFreeSpace)
}

// Open deletes the spare file, and the last step of startup writes it again.
const (
	spareFile  = "spare"
	spareBytes = 256 << 10
)

// writeSpare writes as much of the spare file as fits.
func (s *Store) writeSpare() {
	err := os.WriteFile(filepath.Join(s.Dir, spareFile), make([]byte, spareBytes), 0o600)
	if err != nil {
		s.log.Warn("could not reserve space for the next start; it may fail if the disk is full", zap.Error(err))
	}
}

// segmentHold keeps the wal from preallocating its next segment, by holding the lock on that segment's file. The wal
// tries only once, in the background. If the segment does not fit, that attempt uses up the free space, and the wal
// fails at the end of its current segment, even if there is enough space by then. The zero value holds nothing.
type segmentHold struct{ file *fileutil.LockedFile }

// holdNextSegment returns a hold on the next segment, unless there is plenty of space. Call it before opening the wal.
func (s *Store) holdNextSegment() (segmentHold, error) {
	file, err := tryLockExclusive(filepath.Join(s.LogDir(), "0.tmp"))
	if err != nil {
		return segmentHold{}, err
	}
	hold := segmentHold{file}
	if !hasLessThan(file.File, 3*wal.SegmentSizeBytes) { // two segments, and more than enough for the small files
		hold.release()
	}
	return hold, nil
}

// around runs a write to the wal. It releases the hold as soon as the next segment fits, or if the write takes so long
// that it is probably waiting for that segment.
func (h *segmentHold) around(write func() error) error {
	if h.file == nil || !hasLessThan(h.file.File, wal.SegmentSizeBytes+spareBytes) {
		h.release()
		return write()
	}

	result := make(chan error, 1)
	go func() { result <- write() }()
	select {
	case err := <-result:
		return err
	case <-time.After(2 * time.Second):
		h.release()
		return <-result
	}
}

func (h *segmentHold) release() {
	if h.file != nil {
		_ = h.file.Close() // nothing was written, and the lock is released even after an error
		h.file = nil
	}
}
