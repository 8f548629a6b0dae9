package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"pontoon/internal/base/membership"
)

// A member that has lost data may have forgotten votes and acknowledged entries, so raft would no longer be safe if it
// ran under its ID. It retires, and a successor with a new ID takes over its directory. The old files are kept until
// the successor has caught up: if no majority is left, they may be the best copy from which to recover the cluster.
// Each step can be repeated after a crash:
//
//  1. Retire writes the file "retired". Load refuses the directory while this file exists. All other files stay where
//     they are until the cluster has accepted a successor.
//  2. Succeed moves them to the directory "old", creates the successor's files, and only then deletes "retired". So the
//     directory never looks like that of a new member, and no successor runs before the step is complete.
//  3. DeleteOldFiles deletes "old" when the successor has caught up.

// ErrRetired means that the member has lost data, and must never use its ID again.
var ErrRetired = errors.New("this member has retired")

// Retirement is the content of the file "retired".
type Retirement struct {
	Owner
	Reason string `json:"reason"`
}

func (s *Store) retiredPath() string { return filepath.Join(s.Dir, "retired") }
func (s *Store) oldDir() string      { return filepath.Join(s.Dir, "old") }

// Retired returns why the member has retired, or nil if it has not.
func (s *Store) Retired() (*Retirement, error) {
	retirement := &Retirement{}
	err := readJSON(s.retiredPath(), retirement)
	switch {
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	case err != nil:
		return nil, Refusef("%w, but %s cannot be read: %w; %s",
			ErrRetired, s.retiredPath(), err, s.advisor.replaceHint())
	}
	return retirement, nil
}

// Retire durably records that the member has lost data. It always returns an error, which wraps ErrRetired on success.
//
// The record must outlast the process. After a rollback, the files look intact, and the peer that has detected it may
// have restarted by the next start, so nothing else would keep the member from using its ID again.
func (s *Store) Retire(reason error) error {
	owner := ReadOwner(s.Dir)
	if owner.MemberID != s.id { // the damage prevents Load from checking this
		return Refusef("%w; nothing in %s shows that it belongs to member %d, so check %s and --data-dir; %s",
			reason, s.Dir, s.id, s.advisor.names.Flag("id"), s.advisor.replaceHint())
	}
	if err := writeJSON(s.retiredPath(), Retirement{Owner: owner, Reason: reason.Error()}); err != nil {
		return fmt.Errorf("%w: %w; could not record the retirement: %w", ErrDisk, reason, err)
	}
	return fmt.Errorf("%w: %v", ErrRetired, reason)
}

// Succeed replaces the files of a retired member with those of member id, which has joined the cluster of table. An
// error wraps ErrDisk.
func (s *Store) Succeed(id uint64, table *membership.Table) error {
	if err := s.succeed(id, table); err != nil {
		return fmt.Errorf("%w: could not replace the retired member's files: %w", ErrDisk, err)
	}
	return nil
}

func (s *Store) succeed(id uint64, table *membership.Table) error {
	if err := s.closeLog(); err != nil {
		return err
	}
	if err := makeDir(s.oldDir() + ".tmp"); err != nil { // from now on, each start finishes moving the files
		return err
	}
	if err := s.moveOldFiles(); err != nil {
		return err
	}

	if err := s.Bootstrap(id, table, nil); err != nil {
		return err
	}
	if err := os.Remove(s.retiredPath()); err != nil {
		return err
	}
	return syncDir(s.Dir)
}

// moveOldFiles moves the member's files to "old.tmp", if that directory exists, and then renames it to "old". If "old"
// already exists, the current files belong to a successor that never caught up, so the older files are kept instead.
func (s *Store) moveOldFiles() error {
	tmp := s.oldDir() + ".tmp"
	if begun, err := exists(tmp); err != nil || !begun {
		return err
	}

	for _, name := range []string{"synced", "starts", "wal", "snap"} {
		// After an earlier attempt has moved a name, all that can remain is an empty "snap" that Open created.
		if err := moveOnce(name, s.Dir, tmp); err != nil {
			return err
		}
	}

	hasOlder, err := exists(s.oldDir())
	if err != nil {
		return err
	}
	if hasOlder {
		err = os.RemoveAll(tmp)
	} else {
		err = os.Rename(tmp, s.oldDir())
	}
	if err != nil {
		return err
	}
	if err := syncDir(s.Dir); err != nil {
		return err
	}
	return makeDir(s.SnapshotDir())
}

// DeleteOldFiles deletes the files of this member's predecessor, if there are any. Any goroutine may call it.
func (s *Store) DeleteOldFiles() error {
	done, err := s.beginFileWork()
	if err != nil {
		return err
	}
	defer done()
	found, err := exists(s.oldDir())
	if err != nil {
		return err
	}

	// A crash must not leave an incomplete "old", which moveOldFiles would keep instead of newer files.
	deleted := s.oldDir() + ".deleted"
	if found {
		if err := renameSync(s.oldDir(), deleted); err != nil {
			return err
		}
	}
	return os.RemoveAll(deleted) // even if it is left from an earlier call
}
