//go:build unix

package durable

import (
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// syncAll syncs all file systems.
func syncAll() { syscall.Sync() }

// checkLinkOwner refuses a link that another user has put into a directory such as /tmp, where it could make this
// process overwrite any of its files. Linux has the same rule (fs.protected_symlinks), but not for links that a program
// resolves by itself.
func checkLinkOwner(dir string, link fs.FileInfo) error {
	parent, err := os.Stat(dir)
	if err != nil {
		return err
	}
	const shared = fs.ModeSticky | 0o002
	owner := link.Sys().(*syscall.Stat_t).Uid
	trusted := int(owner) == os.Geteuid() || owner == parent.Sys().(*syscall.Stat_t).Uid
	if parent.Mode()&shared == shared && !trusted {
		return fmt.Errorf("%s is another user's symbolic link in a shared directory; choose another name",
			filepath.Join(dir, link.Name()))
	}
	return nil
}
