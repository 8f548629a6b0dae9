package etcdswap

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"

	"pontoon/internal/replication/storage"
)

// Dir is the path of the directory "member" in etcd's data directory. Pontoon's own files are in its subdirectory
// "pontoon", so scripts that delete, move or restore it affect the files of both.
//
// The contents of etcd's files never change. Only its database is renamed, and its name shows the swap's progress:
//
//	snap/db           etcd can be started
//	snap/db.etcd      etcd is locked out, and the member is waiting for the others
//	snap/db.outdated  the member has joined Pontoon's cluster
//
// To lock etcd out, snap/db becomes a directory. etcd then fails instead of serving an empty or outdated store, and so
// does a script that copies snap/db as a backup. The vote is stored in that directory, so an operator who goes back to
// etcd cannot leave it behind.
type Dir string

const (
	database         = "snap/db"
	lockedDatabase   = "snap/db.etcd"
	outdatedDatabase = "snap/db.outdated"
	logDir           = "wal"
	votePrefix       = "vote-"
)

func (d Dir) path(name string) string { return filepath.Join(string(d), name) }

// hasFile reports whether name exists and is not a directory.
func (d Dir) hasFile(name string) (bool, error) {
	info, err := os.Stat(d.path(name))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	return err == nil && !info.IsDir(), err
}

// logFiles returns the names of the segments of etcd's log.
func (d Dir) logFiles() ([]string, error) {
	names, err := fileutil.ReadDir(d.path(logDir), fileutil.WithExt(".wal"))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil
	}
	return names, err
}

// Pending reports whether the member must continue with etcd's data. hasOwnData says whether it already has data in
// Pontoon's format. If it is unclear which data is current, the error wraps storage.ErrRefused.
func (d Dir) Pending(hasOwnData bool) (bool, error) {
	open, openErr := d.hasFile(database)
	locked, lockedErr := d.hasFile(lockedDatabase)
	outdated, outdatedErr := d.hasFile(outdatedDatabase)
	segments, logErr := d.logFiles()
	if err := errors.Join(openErr, lockedErr, outdatedErr, logErr); err != nil {
		return false, fmt.Errorf("data directory: %w", err)
	}

	switch {
	case open && hasOwnData:
		return false, refuse("%s contains data from both etcd and Pontoon; to continue with etcd's data, move %s away; "+
			"to continue with Pontoon's data, move %s away", d, d.path("pontoon"), d.path(database))
	case hasOwnData:
		return false, nil
	case open && locked:
		return false, refuse("%s contains two databases from etcd; if etcd has served clients since Pontoon last ran "+
			"here, move %s away; otherwise move %s away", d, d.path(lockedDatabase), d.path(database))
	case open || locked:
		return true, nil
	case outdated:
		return false, refuse("%s is empty, and etcd's files next to it are outdated; if Pontoon's data is lost, "+
			"move %s away, and replace this member or restore a snapshot", d.path("pontoon"), d)
	case len(segments) > 0:
		return false, refuse("%s has etcd's log, but not its database %s; to start without data, move the directory away",
			d, database)
	}
	return false, nil
}

// CheckSuperseded returns the error of Pending for a member that has data in Pontoon's format. It fails if etcd's files
// are inaccessible, or if etcd may have run since the swap.
func (d Dir) CheckSuperseded() error {
	const hasOwnData = true
	_, err := d.Pending(hasOwnData)
	return err
}

func refuse(format string, args ...any) error {
	return storage.Refusef(format, args...)
}

// databasePath returns the path of etcd's database during the swap.
func (d Dir) databasePath() (string, error) {
	locked, err := d.hasFile(lockedDatabase)
	if locked {
		return d.path(lockedDatabase), nil
	}
	return d.path(database), err
}

// LockOut ensures that etcd cannot start on the directory, and that its log stays as it was read. It may be called
// again after a crash. Between its steps, etcd has no database, so it either fails or applies its whole log again.
func (d Dir) LockOut() error {
	if err := d.CheckWritable(); err != nil {
		return err
	}
	path, err := d.databasePath()
	if err != nil {
		return err
	}
	segments, err := d.logFiles()
	if err != nil {
		return err
	}

	// If etcd was killed, its last writes may be only in the page cache. A power loss must not shorten a log for which
	// other members have voted.
	err = syncFile(path)
	for _, name := range segments {
		err = errors.Join(err, syncFile(filepath.Join(d.path(logDir), name)))
	}
	if err != nil {
		return err
	}

	if err := os.Rename(path, d.path(lockedDatabase)); err != nil {
		return err
	}
	return makeDirSync(d.path(database))
}

// Finish must be called at each start, once the member has data in Pontoon's format and before it serves clients. It
// marks etcd's files as outdated, if there are any, and keeps etcd from starting on the directory.
func (d Dir) Finish() error {
	err := os.Rename(d.path(lockedDatabase), d.path(outdatedDatabase))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	// Scripts assume that a member has data if its log directory is not empty.
	if err := os.MkdirAll(filepath.Join(d.path(logDir), "see-pontoon"), 0o700); err != nil {
		return err
	}
	if err := makeDirSync(d.path(database)); err != nil {
		return err
	}
	return storage.SyncName(filepath.Dir(d.path(database)))
}

// Vote returns the vote that was recorded, or zero if there is none. It must be called after LockOut.
func (d Dir) Vote() (member uint64, err error) {
	names, err := fileutil.ReadDir(d.path(database))
	if err != nil || len(names) == 0 {
		return 0, err
	}
	if _, err := fmt.Sscanf(names[0], votePrefix+"%x", &member); err != nil || len(names) > 1 {
		return 0, fmt.Errorf("%s must contain only this member's vote, but it contains %q", d.path(database), names)
	}
	return member, d.RecordVote(member) // the previous process may have been killed before the vote was durable
}

// RecordVote durably records the member whose log this member has chosen.
func (d Dir) RecordVote(member uint64) error {
	return makeDirSync(filepath.Join(d.path(database), votePrefix+strconv.FormatUint(member, 16)))
}

// makeDirSync creates a directory unless it exists, and syncs its parent so that all name changes there are durable.
func makeDirSync(path string) error {
	if err := os.MkdirAll(path, 0o700); err != nil {
		return err
	}
	return storage.SyncName(path)
}

func syncFile(path string) error {
	f, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}
