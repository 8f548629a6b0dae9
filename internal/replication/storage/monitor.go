package storage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"time"

	"pontoon/internal/base/logging"
	"pontoon/internal/base/wait"
)

var filesTask = logging.Task{
	Name:    "data files",
	Message: "the log or the snapshot was deleted; this member's memory may hold the last copy of the data",
	Hint: "do not restart the member; run pontoon backup FILE now, " +
		`and then see "Recover from deleted files" in docs/runbook.md`,
	Grace: 5 * time.Second, // a new snapshot can replace the latest one during a check
}

// MonitorFiles reports a deleted log or snapshot until ctx ends. Nothing else would notice, because writes to an open
// file still succeed. snapshotIndex returns the index of the latest snapshot, or 0 if the member has none yet.
func (s *Store) MonitorFiles(ctx context.Context, snapshotIndex func() uint64) {
	for ctx.Err() == nil {
		index := snapshotIndex()
		err := errors.Join(s.checkSegments(index), s.checkSnapshot(index))
		if err == nil || errors.Is(err, fs.ErrNotExist) { // other errors do not show whether the files exist
			filesTask.Report(s.log, err)
		}
		wait.Sleep(ctx, 2*time.Second)
	}
}

// checkSegments returns an error that wraps fs.ErrNotExist if a start from the snapshot at index needs a log segment
// that is missing. The remaining segments do not always reveal the loss, so checkSegments compares them with the
// segments that earlier calls found. A copy does not replace a segment, because writes still go to the original.
func (s *Store) checkSegments(index uint64) error {
	s.segmentsMu.Lock()
	defer s.segmentsMu.Unlock()
	names, err := listSegments(s.LogDir())
	if err != nil {
		return err
	}
	if len(names) == 0 {
		return fmt.Errorf("%s: %w", filepath.Join(s.LogDir(), "*.wal"), fs.ErrNotExist)
	}

	names = slices.AppendSeq(names, maps.Keys(s.seenSegments))
	slices.Sort(names)
	names = slices.Compact(names)
	needed := names[firstNeeded(names, index):]
	maps.DeleteFunc(s.seenSegments, func(name string, _ fs.FileInfo) bool { return name < needed[0] })
	for _, name := range needed {
		path := filepath.Join(s.LogDir(), name)
		info, err := os.Stat(path)
		if err != nil {
			return err
		}
		if original := s.seenSegments[name]; original != nil && !os.SameFile(original, info) {
			return fmt.Errorf("%s is a copy, and the original %w", path, fs.ErrNotExist)
		}
		s.seenSegments[name] = info
	}
	return nil
}

// checkSnapshot returns an error that wraps fs.ErrNotExist if the snapshot at index is missing.
func (s *Store) checkSnapshot(index uint64) error {
	if index == 0 {
		return nil
	}
	_, err := os.Stat(s.SnapshotPath(index))
	return err
}
