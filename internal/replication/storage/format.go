package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"pontoon/internal/base/membership"
	"pontoon/internal/base/shell"
	"pontoon/internal/data/codec"
)

// format is the number of the only data directory format that this version reads and writes. It covers all files,
// including the commands in the log and the content of snapshots. It must not change after the first release; see
// docs/decisions/levels.md.
const format = 13

const formatFile = "format"

// checkFormat returns an error that wraps ErrRefused if dir has a different format. It changes nothing. isNew reports
// whether the directory has neither a format nor data yet.
func checkFormat(dir string) (isNew bool, err error) {
	isEtcds, etcdErr := hasEtcdData(dir)
	found, err := readFormat(dir)
	switch {
	case isEtcds:
		return false, fmt.Errorf("%w: %s contains etcd's member directory and was left unchanged; to continue with "+
			"etcd's data, use etcd's settings (see pontoon help etcd); otherwise, move that directory away", ErrRefused, dir)
	case etcdErr != nil:
		return false, dataDirError(dir, etcdErr)
	case errors.Is(err, fs.ErrNotExist):
		return true, nil
	case errors.Is(err, errBadFormat):
		if hasOwnLockFile(dir) || ReadOwner(dir).MemberID != 0 {
			return false, nil // Load reports the damage
		}
		return false, fmt.Errorf("%w: %s has an invalid format file and does not appear to belong to a member, "+
			"so it was not changed; check --data-dir; %s", ErrRefused, dir, replaceHint)
	case err != nil:
		return false, dataDirError(dir, err)
	case found == 0:
		return false, missingFormatError(dir)
	case found != format:
		return false, fmt.Errorf("%w: %s was not written by this version of Pontoon (format %d, not %d) and was not changed; "+
			"start this member with the version that wrote it, or choose another --data-dir", ErrRefused, dir, found, format)
	}
	return false, nil
}

// hasOwnLockFile reports whether recordHolder has written the file LOCK in dir. Other databases use the same name.
func hasOwnLockFile(dir string) bool {
	holder, _ := os.ReadFile(filepath.Join(dir, lockFile)) // a file that cannot be read proves nothing
	return strings.HasPrefix(string(holder), "process ")
}

// missingFormatError explains how to restore the format file, whose content is the same for all releases.
func missingFormatError(dir string) error {
	if _, err := os.Lstat(filepath.Join(dir, "snap", "db")); err == nil { // etcd's log is also named wal
		return fmt.Errorf("%w: %s is etcd's member directory; set --data-dir to its parent", ErrRefused, dir)
	}
	path := filepath.Join(dir, formatFile)
	line := strings.TrimSpace(addChecksum(strconv.Itoa(format)))
	return fmt.Errorf("%w: %s is missing, and the directory was not changed; if Pontoon did not create the directory, "+
		"choose another --data-dir; otherwise, restore the file by running this as the member's user: echo %s > %s",
		ErrRefused, path, line, shell.Quote(path))
}

func hasEtcdData(dir string) (bool, error) {
	hasDatabase, databaseErr := exists(filepath.Join(dir, "member/snap/db"))
	hasLog, logErr := exists(filepath.Join(dir, "member/wal"))
	if databaseErr != nil {
		return hasLog, databaseErr
	}
	return hasDatabase || hasLog, logErr
}

// readFormat returns the format of dir, or fs.ErrNotExist if the directory is new. Data without a format file has
// format 0. A crash cannot leave such a directory, because the file is durable before any data is written.
func readFormat(dir string) (found int, err error) {
	err = readJSON(filepath.Join(dir, formatFile), &found)
	if errors.Is(err, fs.ErrNotExist) {
		for _, name := range []string{"wal", "synced"} {
			if _, err := os.Lstat(filepath.Join(dir, name)); !errors.Is(err, fs.ErrNotExist) {
				return 0, err
			}
		}
	}
	return found, err
}

// recordFormat writes the format file of a new directory. The caller holds the lock. The format is checked again,
// because the previous holder of the lock may have been another version.
func (s *Store) recordFormat() error {
	if isNew, err := checkFormat(s.Dir); err != nil || !isNew {
		return err
	}
	if err := writeJSON(filepath.Join(s.Dir, formatFile), format); err != nil {
		return dataDirError(s.Dir, err)
	}
	return nil
}

// CheckLevel returns an error that wraps ErrRefused if the cluster uses a feature level above level, the highest that
// this member supports.
func CheckLevel(level int, table *membership.Table) error {
	if table.ClusterLevel <= level {
		return nil
	}
	return fmt.Errorf("%w: the cluster uses level %d, but this member supports only level %d; "+
		"install the newer version of Pontoon that the cluster has used, and run it without --max-level",
		ErrRefused, table.Level(), level)
}

// CheckNotNewer returns an error that wraps ErrRefused if the files need a newer version of Pontoon. A field that this
// version does not know looks like damage, so call CheckNotNewer before acting on ErrDamaged or ErrRetired. It changes
// nothing, and relies only on data with valid checksums, so damage cannot look like a newer version.
func (s *Store) CheckNotNewer() error {
	loaded, err := s.salvage(headerOnly)
	switch {
	case errors.Is(err, codec.ErrUnknownVersion):
		return fmt.Errorf("%w: %w", ErrRefused, err)
	case loaded == nil: // nothing shows the level
		return nil
	}
	return CheckLevel(membership.Level, loaded.Table())
}
