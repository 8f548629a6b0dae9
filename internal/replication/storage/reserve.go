package storage

import (
	"fmt"
	"io"
	"os"

	"go.etcd.io/etcd/server/v3/storage/wal"

	"pontoon/internal/base/errs"
)

// KeepReserve returns a writer for a nonessential file, such as a backup. A write fails with errs.DiskLow, and writes
// nothing, unless it leaves Reserve bytes plus one log segment free. Without the extra segment, the member would reject
// writes as soon as its log grows. The writer is safe for concurrent use.
func (s *Store) KeepReserve(f *os.File) io.Writer {
	if s.Reserve == 0 {
		return f
	}
	return reserveWriter{store: s, file: f, reserve: s.Reserve + wal.SegmentSizeBytes}
}

// reserveWriter checks the free space before each write, because other writers use the disk at the same time.
type reserveWriter struct {
	store   *Store
	file    *os.File
	reserve int64 // bytes that must stay free; zero disables the check
}

// Write fails if both the file's disk and the data directory's disk are low on space. If only one is, the disks are
// different, and the file takes nothing from the log. Comparing devices would miss volumes that share their free space.
func (w reserveWriter) Write(p []byte) (int, error) {
	need := w.reserve + int64(len(p))
	if w.reserve > 0 && hasLessThan(w.file, need) {
		if free, err := w.store.FreeBytes(); err == nil && free < need {
			return 0, fmt.Errorf("%w: writing %s would leave less than %d MiB for the log (see %s); free some space",
				errs.DiskLow, w.file.Name(), w.reserve>>20, w.store.advisor.names.Flag("disk-reserve"))
		}
	}
	return w.file.Write(p)
}
