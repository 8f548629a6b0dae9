//go:build unix

package host

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"

	"golang.org/x/sys/unix"
)

// CheckWritable returns an error unless this process may write to the file or directory at path, or may create it in an
// existing directory. It changes nothing.
func CheckWritable(path string) error {
	err := mayWrite(path)
	if errors.Is(err, fs.ErrNotExist) {
		err = mayWrite(filepath.Dir(filepath.Clean(path)))
	}
	if err != nil {
		return fmt.Errorf("cannot write to %s: %w; check the path, its owner and its permissions", path, err)
	}
	return nil
}

// mayWrite uses two system calls, because either one alone can be wrong. Access ignores capabilities. Faccessat may
// check only the permission bits, and so miss an ACL or an immutable file.
func mayWrite(path string) error {
	if err := unix.Access(path, unix.W_OK); err != unix.EACCES {
		return err
	}
	return unix.Faccessat(unix.AT_FDCWD, path, unix.W_OK, unix.AT_EACCESS)
}
