package host

import (
	"errors"
	"io/fs"
	"syscall"
)

// IsDenied reports whether a call has failed for lack of permission, or because the file system is read-only. Unlike
// other errors, these last until an operator acts.
func IsDenied(err error) bool {
	return errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.EROFS)
}
