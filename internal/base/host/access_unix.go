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
	err := unix.Faccessat(unix.AT_FDCWD, path, unix.W_OK, unix.AT_EACCESS)
	if errors.Is(err, fs.ErrNotExist) {
		err = unix.Faccessat(unix.AT_FDCWD, filepath.Dir(filepath.Clean(path)), unix.W_OK, unix.AT_EACCESS)
	}
	if err != nil {
		return fmt.Errorf("cannot write to %s: %w; check the path, its owner and its permissions", path, err)
	}
	return nil
}
