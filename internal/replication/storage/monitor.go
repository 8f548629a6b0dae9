package storage

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"time"

	"pontoon/internal/base/host"
	"pontoon/internal/base/logging"
	"pontoon/internal/base/wait"
)

var filesTask = logging.Task{
	Name: "data files",
	Message: "a file that the next start needs was deleted or emptied; " +
		"this member's memory may hold the last copy of the data",
	Hint: "do not restart the member; run pontoon backup FILE now, " +
		`and then see "Recover from deleted files" in docs/reference/data-directory.md`,
	Grace: 5 * time.Second, // a file may be missing for a moment, for example while an operator replaces it
}

var directoryTask = logging.Task{
	Name:    "data directory",
	Message: "the data directory has become unusable; this member may exit, or fail to restart",
	Hint:    `fix this before you restart the member; see "Repair the data directory" in docs/reference/data-directory.md`,
	Grace:   filesTask.Grace,
}

// MonitorFiles runs until ctx ends. It reports the loss of any file that the next start needs, and a directory that the
// member could no longer use. Nothing else would notice, because writes to an open file still succeed, and the other
// files are only read at startup.
//
// snapshotIndex returns the index of the latest snapshot, or 0 if the member has none yet. checkDir runs the caller's
// own checks of the directory, and its errors are reported too.
func (s *Store) MonitorFiles(ctx context.Context, snapshotIndex func() uint64, checkDir func() error) {
	for ctx.Err() == nil {
		index := snapshotIndex()
		err := s.checkFiles(index)
		if err == nil || errors.Is(err, fs.ErrNotExist) { // other errors do not show whether the files exist
			filesTask.Report(s.log, err)
		}
		directoryTask.Report(s.log, errors.Join(s.checkAccess(index), s.checkLogDir(), checkDir()))
		wait.Sleep(ctx, 2*time.Second)
	}
}

// checkAccess returns an error for the first file or directory to which this process has lost the access that it needs.
func (s *Store) checkAccess(index uint64) error {
	writable := []string{s.Dir, s.LogDir(), s.SnapshotDir(), filepath.Join(s.Dir, lockFile)}
	segments, _ := listSegments(s.LogDir()) // if this fails, so does opening the directory below
	for _, name := range segments {
		writable = append(writable, filepath.Join(s.LogDir(), name))
	}
	readOnly := []string{s.SnapshotPath(index), filepath.Join(s.Dir, formatFile), s.startsPath(), s.markPath()}

	for _, path := range slices.Concat(writable, readOnly) {
		err := checkReadable(path)
		if err == nil && slices.Contains(writable, path) {
			err = host.CheckWritable(path)
		}
		if host.IsDenied(err) {
			return err
		}
	}
	return nil
}

// checkReadable opens and closes a file or directory. That releases none of this process's locks, which belong to the
// descriptors that took them: fileutil uses open file description locks on Linux, and flock elsewhere.
func checkReadable(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return f.Close()
}

// checkFiles returns an error that wraps fs.ErrNotExist if a start from the snapshot at index needs a missing file.
func (s *Store) checkFiles(index uint64) error {
	s.filesMu.Lock()
	defer s.filesMu.Unlock()
	index = max(index, s.purgedBefore) // a newer snapshot may have replaced the caller's
	return errors.Join(
		s.checkSegments(index),
		s.checkSnapshot(index),
		s.checkFormatFile(),
		checkSmallFile(s.startsPath(), s.starts),
		checkNotEmptied(s.markPath()), // the member can start without this file
	)
}

// checkFormatFile is like checkSmallFile for the file "format", but adds the command that restores the file.
func (s *Store) checkFormatFile() error {
	err := checkSmallFile(filepath.Join(s.Dir, formatFile), s.format)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w (%s)", err, FormatHint(s.Dir, s.format))
	}
	return err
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
		if err := checkNotEmptied(path); err != nil {
			return err
		}
	}
	return nil
}

// checkSnapshot returns an error that wraps fs.ErrNotExist if the snapshot at index is missing or was emptied.
func (s *Store) checkSnapshot(index uint64) error {
	if index == 0 {
		return nil
	}
	if _, err := os.Stat(s.SnapshotPath(index)); err != nil {
		return err
	}
	return checkNotEmptied(s.SnapshotPath(index))
}

// checkNotEmptied returns an error that wraps fs.ErrNotExist if the file at path is known to have been emptied. The
// file size is not a reliable sign: the next write to an open file extends it again with zeros, and echo leaves a line
// break. No intact file starts with only such bytes.
func checkNotEmptied(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return nil // the other checks report this, if it matters
	}
	defer f.Close()
	var start [8]byte
	_, err = f.Read(start[:])
	wasRead := err == nil || err == io.EOF
	if wasRead && len(bytes.Trim(start[:], "\x00\n ")) == 0 {
		return fmt.Errorf("%s was emptied, and the original %w", path, fs.ErrNotExist)
	}
	return nil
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
