package storage

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"

	"pontoon/internal/base/flagname"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/shell"
	"pontoon/internal/data/codec"
	"pontoon/internal/data/kv"
)

// The file "format" has the number of the format in which a cluster was created. It never changes, and is the same on
// all members. The format affects the checksums with which members compare their data, so a member with another number
// would be found to have diverged.
//
// Feature levels describe all later changes. The cluster's level is part of the member table, and rises only when all
// members support the next one, so they all change their behavior at the same log entry.
const (
	// CurrentFormat is the format of new clusters.
	CurrentFormat = 13
	// Format12 differs only in snapshots and checksums, and only at feature level 1; see kv.ReadFormat12Snapshot.
	Format12 = 12
)

const formatFile = "format"

// EarlierFormatHint says how to keep the data of a directory that is too old to be opened.
const EarlierFormatHint = "to keep the data, take a backup with the build that wrote it, and restore that: " +
	`see "Upgrade from a format before 12" in docs/reference/upgrades.md`

// UsesFormat12 reports whether the data of a cluster with this format and member table still has format 12.
func UsesFormat12(format int, table *membership.Table) bool {
	return format == Format12 && table.Level() == 1
}

// Reader returns the function that reads the snapshot with this header in a cluster with the given format.
func (h *SnapshotHeader) Reader(format int) func(io.Reader) ([]byte, *kv.State, error) {
	if UsesFormat12(format, h.Members) {
		return kv.ReadFormat12Snapshot
	}
	return kv.ReadSnapshot
}

// checkFormat returns the directory's format, which is zero if the file is damaged. isNew reports whether it has
// neither a format nor data yet. The error wraps ErrRefused if this version cannot open the directory. It changes
// nothing.
func (s *Store) checkFormat() (format int, isNew bool, err error) {
	dir := s.Dir
	isEtcds, etcdErr := hasEtcdData(dir)
	format, err = readFormat(dir)
	switch {
	case isEtcds:
		return 0, false, Refusef("%s contains etcd's member directory and was left unchanged; to continue with "+
			"etcd's data, use etcd's settings (see pontoon help etcd); otherwise, move that directory away", dir)
	case etcdErr != nil:
		return 0, false, s.advisor.dataDirError(dir, etcdErr)
	case errors.Is(err, fs.ErrNotExist):
		return CurrentFormat, true, nil
	case errors.Is(err, errBadFormat):
		if hasOwnLockFile(dir) || ReadOwner(dir).MemberID != 0 {
			return 0, false, nil // Load reports the damage
		}
		return 0, false, Refusef("%s has an invalid format file and does not appear to belong to a member, "+
			"so it was not changed; check --data-dir; %s", dir, s.advisor.replaceHint())
	case err != nil:
		return 0, false, s.advisor.dataDirError(dir, err)
	case format == 0:
		return 0, false, missingFormatError(dir)
	case format < Format12:
		return 0, false, Refusef("%s has format %d, which this version cannot open, and was not changed; %s",
			dir, format, EarlierFormatHint)
	case format > CurrentFormat:
		return 0, false, Refusef("%s has format %d and was not changed: %w", dir, format, codec.ErrUnknownVersion)
	}
	return format, false, nil
}

// Format returns the format of the cluster, or zero if the file "format" is damaged.
func (s *Store) Format() int { return s.format }

// SetFormat sets the format for Bootstrap and Succeed to that of the cluster that this member joins.
func (s *Store) SetFormat(format int) { s.format = format }

// ForgetFormat lets a build with any format use a directory that has no data yet. Afterward, only Close may be called.
func (s *Store) ForgetFormat() error {
	if s.Exists() {
		return nil
	}
	return os.Remove(filepath.Join(s.Dir, formatFile))
}

// hasOwnLockFile reports whether recordHolder has written the file LOCK in dir. Other databases use the same name.
func hasOwnLockFile(dir string) bool {
	holder, _ := os.ReadFile(filepath.Join(dir, lockFile)) // a file that cannot be read proves nothing
	return strings.HasPrefix(string(holder), "process ")
}

// NoFormatError refuses a directory that has data but no readable file "format". Only replaying the log can show the
// format, so package join adds the advice.
type NoFormatError struct {
	dir, problem string
}

func (e *NoFormatError) Error() string {
	return fmt.Sprintf("%s is %s, and the directory was not changed", filepath.Join(e.dir, formatFile), e.problem)
}

func (e *NoFormatError) Unwrap() error { return ErrRefused }

func missingFormatError(dir string) error {
	if _, err := os.Lstat(filepath.Join(dir, "snap", "db")); err == nil { // etcd's log is also named wal
		return Refusef("%s is etcd's member directory; set --data-dir to its parent", dir)
	}
	return &NoFormatError{dir: dir, problem: "missing"}
}

// DescribeFormatFile returns the number in the file "format" of dir, or zero if there is none. refusal is the error to
// report if the data does not have that format.
func DescribeFormatFile(dir string) (format int, refusal error) {
	err := readJSON(filepath.Join(dir, formatFile), &format)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return 0, &NoFormatError{dir: dir, problem: "missing"}
	case err != nil:
		return 0, &NoFormatError{dir: dir, problem: "damaged"}
	}
	return format, &NoFormatError{dir: dir, problem: "wrong"}
}

// FormatHint says how to restore the file "format" in dir.
func FormatHint(dir string, format int) string {
	if absolute, err := filepath.Abs(dir); err == nil { // the operator may be in another directory
		dir = absolute
	}
	line := strings.TrimSpace(addChecksum(strconv.Itoa(format)))
	return fmt.Sprintf("restore the file by running this as the member's user: echo %s > %s",
		line, shell.Quote(filepath.Join(dir, formatFile)))
}

// ReadInFormat returns what Salvage would if dir had this format, or nil if no snapshot can be read in it. It changes
// nothing. The only errors are those of the environment.
func ReadInFormat(dir string, format int, names flagname.Style) (*Loaded, error) {
	s := &Store{Dir: dir, format: format, advisor: advisor{names}}
	loaded, err := s.salvage((*Store).ReadSnapshot)
	if isEnvironmentError(err) {
		return nil, s.advisor.unreadable(err)
	}
	return loaded, nil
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

// recordFormat sets s.format, and writes it to a new directory. The caller holds the lock. The format is checked again,
// because the previous holder of the lock may have been another version.
func (s *Store) recordFormat() error {
	format, isNew, err := s.checkFormat()
	s.format = format
	if err != nil || !isNew {
		return err
	}
	if err := writeJSON(filepath.Join(s.Dir, formatFile), format); err != nil {
		return s.advisor.dataDirError(s.Dir, err)
	}
	return nil
}

// CheckLevel returns an error that wraps ErrRefused if the cluster uses a feature level above level, the highest that
// this member supports.
func CheckLevel(level int, table *membership.Table, names flagname.Style) error {
	if table.ClusterLevel <= level {
		return nil
	}
	return Refusef("the cluster uses level %d, but this member supports only level %d; "+
		"install the newer version of Pontoon that the cluster has used, and run it without %s",
		table.Level(), level, names.Flag("max-level"))
}

// CheckNotNewer returns an error that wraps ErrRefused if the files need a newer version of Pontoon. A field that this
// version does not know looks like damage, so call CheckNotNewer before acting on ErrDamaged or ErrRetired. It changes
// nothing, and relies only on data with valid checksums, so damage cannot look like a newer version.
func (s *Store) CheckNotNewer() error {
	loaded, err := s.salvage(headerOnly)
	switch {
	case errors.Is(err, codec.ErrUnknownVersion):
		return Refuse(err)
	case loaded == nil: // nothing shows the level
		return nil
	}
	return CheckLevel(membership.Level, loaded.Table(), s.advisor.names)
}
