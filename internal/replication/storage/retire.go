package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"pontoon/internal/base/membership"
)

// A member that has lost data retires, and a successor with a new ID takes over its directory
// (docs/decisions/recovering.md). Each step can be repeated after a crash:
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

func (d *Store) retiredPath() string { return filepath.Join(d.Dir, "retired") }
func (d *Store) oldDir() string      { return filepath.Join(d.Dir, "old") }

// Retired returns why the member has retired, or nil if it has not.
func (d *Store) Retired() (*Retirement, error) {
	r := &Retirement{}
	switch err := readJSON(d.retiredPath(), r); {
	case errors.Is(err, fs.ErrNotExist):
		return nil, nil
	case err != nil:
		return nil, fmt.Errorf("%w: %w, but %s cannot be read: %w; %s", ErrRefused, ErrRetired, d.retiredPath(), err, replaceHint)
	}
	return r, nil
}

// Retire durably records that the member has lost data. It always returns an error, which wraps ErrRetired on success.
func (d *Store) Retire(reason error) error {
	owner := ReadOwner(d.Dir)
	if owner.MemberID != d.id { // the damage prevents Load from checking this
		return fmt.Errorf("%w: %w; nothing in %s shows that it belongs to member %d, so check --id and --data-dir; %s",
			ErrRefused, reason, d.Dir, d.id, replaceHint)
	}
	if err := writeJSON(d.retiredPath(), Retirement{owner, reason.Error()}); err != nil {
		return fmt.Errorf("%w: %w; could not record the retirement: %w", ErrDisk, reason, err)
	}
	return fmt.Errorf("%w: %v", ErrRetired, reason)
}

// Succeed replaces the files of a retired member with those of member id, which has joined the cluster of table. An
// error wraps ErrDisk.
func (d *Store) Succeed(id uint64, table *membership.Table) error {
	err := errors.Join(d.closeLog(), makeDir(d.oldDir()+".tmp"))
	if err == nil {
		err = d.moveOldFiles()
	}
	if err == nil {
		err = d.Bootstrap(id, table, nil)
	}
	if err == nil {
		err = errors.Join(os.Remove(d.retiredPath()), syncDir(d.Dir))
	}
	if err != nil {
		return fmt.Errorf("%w: could not replace the retired member's files: %w", ErrDisk, err)
	}
	return nil
}

// moveOldFiles moves the member's files to "old.tmp", if that directory exists, and then renames it to "old". If "old"
// already exists, the current files belong to a successor that never caught up, so the older files are kept instead.
func (d *Store) moveOldFiles() error {
	tmp := d.oldDir() + ".tmp"
	if begun, err := exists(tmp); err != nil || !begun {
		return err
	}
	for _, name := range []string{"synced", "starts", "wal", "snap"} {
		moved, err := exists(filepath.Join(tmp, name))
		if err != nil {
			return err
		}
		if moved {
			continue // all that can remain is an empty "snap" that Open created
		}
		if err := move(name, d.Dir, tmp); err != nil {
			return err
		}
	}
	hasOlder, err := exists(d.oldDir())
	if err != nil {
		return err
	}
	finish := func() error { return os.Rename(tmp, d.oldDir()) }
	if hasOlder {
		finish = func() error { return os.RemoveAll(tmp) }
	}
	return errors.Join(finish(), syncDir(d.Dir), makeDir(d.SnapshotDir()))
}

// DeleteOldFiles deletes the files of this member's predecessor, if there are any. Any goroutine may call it.
func (d *Store) DeleteOldFiles() error {
	done, err := d.beginFileWork()
	if err != nil {
		return err
	}
	defer done()
	if found, err := exists(d.oldDir()); err != nil || !found {
		return err
	}
	// A crash must not leave an incomplete "old", which moveOldFiles would keep instead of newer files.
	deleted := d.oldDir() + ".deleted"
	if err := errors.Join(os.Rename(d.oldDir(), deleted), syncDir(d.Dir)); err != nil {
		return err
	}
	return os.RemoveAll(deleted)
}
