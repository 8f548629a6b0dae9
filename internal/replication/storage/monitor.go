package storage

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"time"

	"pontoon/internal/base/logging"
	"pontoon/internal/base/wait"
)

var filesTask = logging.Task{
	Name:    "data files",
	Message: "a file that the next start needs was deleted; this member's memory may hold the last copy of the data",
	Hint: "do not restart the member; run pontoon backup FILE now, " +
		`and then see "Recover from deleted files" in docs/runbook.md`,
	Grace: 5 * time.Second, // a file may be missing for a moment, for example while an operator replaces it
}

// MonitorFiles runs until ctx ends, and reports the loss of any file that the next start needs. Nothing else would
// notice, because writes to an open file still succeed, and the other files are only read at startup. snapshotIndex
// returns the index of the latest snapshot, or 0 if the member has none yet.
func (s *Store) MonitorFiles(ctx context.Context, snapshotIndex func() uint64) {
	for ctx.Err() == nil {
		err := s.checkFiles(snapshotIndex())
		if err == nil || errors.Is(err, fs.ErrNotExist) { // other errors do not show whether the files exist
			filesTask.Report(s.log, err)
		}
		wait.Sleep(ctx, 2*time.Second)
	}
}

// checkFiles returns an error that wraps fs.ErrNotExist if a start from the snapshot at index needs a missing file.
func (s *Store) checkFiles(index uint64) error {
	s.filesMu.Lock()
	defer s.filesMu.Unlock()
	index = max(index, s.purgedBefore) // a newer snapshot may have replaced the caller's
	return errors.Join(
		s.checkSegments(index),
		s.checkSnapshot(index),
		checkSmallFile(filepath.Join(s.Dir, formatFile), format),
		checkSmallFile(s.startsPath(), s.starts),
	)
}

// checkSegments returns an error that wraps fs.ErrNotExist if a start from the snapshot at index needs a log segment
// that is missing. The remaining segments do not always reveal the loss, so checkSegments compares them with the
// segments that earlier calls found. A copy does not replace a segment, because writes still go to the original.
// The caller holds filesMu.
func (s *Store) checkSegments(index uint64) error {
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

// checkSmallFile returns an error that wraps fs.ErrNotExist unless the file at path contains want. An empty file or an
// outdated copy does not replace the original.
func checkSmallFile[T any](path string, want T) error {
	var got T
	err := readJSON(path, &got)
	if errors.Is(err, fs.ErrNotExist) || isEnvironmentError(err) || reflect.DeepEqual(got, want) {
		return err
	}
	return fmt.Errorf("%s has the wrong content, and the original %w", path, fs.ErrNotExist)
}
