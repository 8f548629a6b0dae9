package host

import (
	"errors"
	"io/fs"
	"syscall"
)

// IsDenied reports whether err is caused by missing permissions or a read-only file system. Unlike other errors, these
// persist until an operator acts.
func IsDenied(err error) bool {
	return errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS)
}
