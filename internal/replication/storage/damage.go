package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"slices"
	"syscall"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"

	"pontoon/internal/base/flagname"
)

// A member retires because of what it has read, never because a read has failed. Retirement cannot be undone, while a
// read may succeed at the next start. Members on shared storage also get such errors at the same time, and would leave
// no majority to replace them.

// ErrDamaged marks files with missing or corrupted data. The member must then retire: see Retire.
var ErrDamaged = errors.New("damaged")

// damageError is an ErrDamaged whose text is only the description of the damage.
type damageError struct{ error }

func (e *damageError) Unwrap() []error { return []error{ErrDamaged, e.error} }

// AsDamage returns an error with the text of err that wraps both err and ErrDamaged.
func AsDamage(err error) error { return &damageError{err} }

// advisor writes the errors about files that cannot be used, with advice that names the member's settings.
type advisor struct{ names flagname.Style }

// damaged returns the error for damage that Load has found. If the cause is an error of the
// environment, the files may be intact, so the result is ErrRefused instead of ErrDamaged.
func (a advisor) damaged(format string, args ...any) error {
	for _, arg := range args {
		if err, ok := arg.(error); ok && isEnvironmentError(err) {
			return a.unreadable(err)
		}
	}
	return AsDamage(fmt.Errorf(format, args...))
}

// environmentHint says what to do about an error of the environment.
func (a advisor) environmentHint(err error) error {
	if NoRoom(err) {
		return errFreeSpace
	}
	return errors.New(a.unreadableHint())
}

func (a advisor) unreadableHint() string {
	return "the data may be intact: fix this and restart; if the disk has failed permanently and a majority of the " +
		"members is running, start this one with " + a.names.Flag("replace") + " and an empty --data-dir; without a " +
		"majority, copy the directory to a healthy disk with a tool such as ddrescue, and use the copy"
}

// replaceHint says what to do if a member has lost data and cannot retire.
func (a advisor) replaceHint() string {
	return "if a majority of the members is running, start this one with " + a.names.Flag("replace") +
		" and an empty --data-dir; otherwise see pontoon recover --help"
}

// unreadable returns the error with which a member refuses to start after an error of the environment.
func (a advisor) unreadable(cause error) error {
	return Refusef("%w; %w", cause, a.environmentHint(cause))
}

// isEnvironmentError reports whether err contains a failed system call that says nothing about the content of a file,
// such as an I/O error, or a lack of permissions, file descriptors or disk space. The only failures that say something
// are those that report a file as missing or as having the wrong type. If err joins several errors, one is enough.
func isEnvironmentError(err error) bool {
	switch err := err.(type) {
	case syscall.Errno:
		wrongType := err == syscall.ENOTDIR || err == syscall.EISDIR
		return !wrongType && !errors.Is(err, fs.ErrNotExist)
	case interface{ Unwrap() []error }:
		return slices.ContainsFunc(err.Unwrap(), isEnvironmentError)
	case interface{ Unwrap() error }:
		return isEnvironmentError(err.Unwrap())
	}
	return errors.Is(err, fs.ErrPermission) || errors.Is(err, fileutil.ErrLocked)
}
