//go:build unix

package cli

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"syscall"

	"pontoon/internal/replication/storage"
)

// becomeOwner makes a process of root run as the user of the member whose data is in dir. Otherwise, the member could
// not use the files that this process creates there.
func becomeOwner(dir string) error {
	info, err := storage.StatMemberFile(dir)
	if errors.Is(err, fs.ErrNotExist) || os.Geteuid() != 0 {
		return nil // opening the directory fails, too, and explains err
	}
	if err != nil {
		return err
	}
	owner := info.Sys().(*syscall.Stat_t)
	if owner.Uid == 0 {
		return nil
	}
	if err := switchUser(int(owner.Uid), int(owner.Gid)); err != nil {
		return fmt.Errorf("run this command as the user that owns %s (ID %d): %w", dir, owner.Uid, err)
	}
	return nil
}

// switchUser gives up the rights of root. The user ID comes last, because only root may change the groups.
func switchUser(uid, gid int) error {
	if err := syscall.Setgroups(nil); err != nil {
		return err
	}
	if err := syscall.Setgid(gid); err != nil {
		return err
	}
	return syscall.Setuid(uid)
}
