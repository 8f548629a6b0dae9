// Package durable writes files atomically and durably: after a crash, a file has either its old or its new content.
//
// The content goes to a temporary file in the same directory, which ends with Commit or, after an error, with Discard.
package durable

import (
	"cmp"
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
)

// Options configure Commit. The zero value replaces an existing file.
type Options struct {
	// Exclusive makes Commit fail with fs.ErrExist if the name is in use.
	Exclusive bool
	// SyncFile and SyncName, if they are set, are called instead of os.File.Sync and SyncName.
	SyncFile func(*os.File) error
	SyncName func(path string) error
}

// WriteFile replaces a file with one that only this user can read.
func WriteFile(name string, data []byte) error {
	temp, err := CreateTemp(name)
	if err != nil {
		return err
	}
	if _, err := temp.Write(data); err != nil {
		return errors.Join(err, Discard(temp))
	}
	return Commit(temp, name, Options{})
}

// CreateTemp creates a temporary file for name that only this user can read. It has a random name, so that another user
// who can write to the directory cannot create it first.
func CreateTemp(name string) (*os.File, error) {
	return os.CreateTemp(dirOf(name), filepath.Base(name)+".part-")
}

// dirOf returns the directory of a file, with a final separator. Unlike filepath.Dir, it keeps "link/..", which is the
// parent of the link's target.
func dirOf(name string) string {
	dir, _ := filepath.Split(name)
	return cmp.Or(dir, "./")
}

// Discard closes and deletes a temporary file.
func Discard(temp *os.File) error { return errors.Join(temp.Close(), os.Remove(temp.Name())) }

// Commit syncs and closes a temporary file, renames it, and syncs the new name. If only that last step fails, the new
// file remains. After any other error, an earlier file remains, and the temporary file is deleted.
//
// A symbolic link at name is replaced, unless the caller has used FollowLinks.
func Commit(temp *os.File, name string, o Options) error {
	if o.SyncFile == nil {
		o.SyncFile = (*os.File).Sync
	}
	if o.SyncName == nil {
		o.SyncName = SyncName
	}
	rename := os.Rename
	if o.Exclusive {
		rename = renameExclusive
	}

	err := errors.Join(o.SyncFile(temp), temp.Close())
	if err == nil {
		err = rename(temp.Name(), name)
	}
	if err != nil {
		return errors.Join(err, os.Remove(temp.Name()))
	}
	return o.SyncName(name)
}

// renameExclusive is like os.Rename, but does not replace a file. The check is atomic only with hard links.
func renameExclusive(from, to string) error {
	if os.Link(from, to) == nil {
		return os.Remove(from)
	}
	_, err := os.Lstat(to) // the name exists, or the file system has no hard links
	switch {
	case err == nil:
		return &fs.PathError{Op: "create", Path: to, Err: fs.ErrExist}
	case errors.Is(err, fs.ErrNotExist):
		return os.Rename(from, to)
	}
	return err
}

// SyncName makes the name of a file or directory durable. If this process has no access to the parent directory, or the
// file system does not support syncing directories, SyncName syncs all file systems instead.
func SyncName(path string) error {
	dir, err := os.Open(dirOf(path))
	if err == nil {
		err = errors.Join(dir.Sync(), dir.Close())
	}
	for _, refused := range []error{fs.ErrPermission, errors.ErrUnsupported, syscall.EINVAL, syscall.EROFS} {
		if errors.Is(err, refused) {
			syncAll()
			return nil
		}
	}
	return err
}
