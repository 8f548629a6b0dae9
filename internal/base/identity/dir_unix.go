//go:build unix

package identity

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"

	"pontoon/internal/base/config"
	"pontoon/internal/base/shell"
)

// CheckDataDir returns an error if another user of this machine can replace files in the data directory, or has created
// some of them. The error wraps an *OwnerError only if nothing else is wrong; see OwnerWarning.
//
// It accepts any directory on which a volume is mounted. In containers, these often belong to another user or are
// writable by everyone, and the member cannot change that. It also accepts owners and permissions that the file system
// gives to all files, as some network file systems and those of Windows do.
func CheckDataDir(dir string) error {
	return checkDataDir(dir, func() *syscall.Stat_t { return newFile(dir) })
}

// InspectDataDir is like CheckDataDir, but creates no files. It therefore cannot recognize a file system that gives the
// same owner and permissions to all files.
func InspectDataDir(dir string) error {
	return checkDataDir(dir, func() *syscall.Stat_t { return &syscall.Stat_t{} })
}

// recheckDataDir is like CheckDataDir, but takes the owner and the permissions of a new file from created.
func recheckDataDir(dir string, created fs.FileInfo) error {
	return checkDataDir(dir, func() *syscall.Stat_t { return stat(created) })
}

func checkDataDir(dir string, created func() *syscall.Stat_t) error {
	info, err := os.Stat(dir)
	if err != nil {
		return unlessOpenExplains(err)
	}
	above, err := os.Stat(filepath.Join(dir, "..")) // if dir is a symbolic link, this is the parent of its target
	if err != nil {
		return unlessOpenExplains(err)
	}
	if stat(info).Dev != stat(above).Dev {
		return nil
	}

	entries, err := os.ReadDir(dir)
	results := []error{checkOwner(dir, dir, info, created), unlessOpenExplains(err)}
	for _, e := range entries {
		info, err := e.Info()
		if err == nil {
			err = checkOwner(dir, filepath.Join(dir, e.Name()), info, created)
		}
		if !errors.Is(err, fs.ErrNotExist) {
			results = append(results, err)
		}
	}

	var otherOwner error
	for _, err := range results {
		_, isAboutOwner := errors.AsType[*OwnerError](err)
		switch {
		case err != nil && !isAboutOwner:
			return err
		case otherOwner == nil:
			otherOwner = err
		}
	}
	return otherOwner
}

// unlessOpenExplains returns err, unless storage.Open will create the directory or report the same error with a hint.
// Other errors might not recur, so ignoring them would skip the check.
func unlessOpenExplains(err error) error {
	if errors.Is(err, fs.ErrNotExist) || errors.Is(err, fs.ErrPermission) || errors.Is(err, syscall.ENOTDIR) {
		return nil
	}
	return err
}

func stat(info fs.FileInfo) *syscall.Stat_t { return info.Sys().(*syscall.Stat_t) }

// checkOwner checks a file in the data directory dir, or dir itself. created returns the result of newFile.
func checkOwner(dir, name string, info fs.FileInfo, created func() *syscall.Stat_t) error {
	owner := stat(info).Uid
	self := os.Geteuid()
	switch {
	case info.IsDir() && info.Mode()&0o002 != 0 && created().Mode&0o002 == 0:
		command := "chmod 700 " + shell.Quote(name)
		if holdsData(dir) {
			command = "chmod -R u+rwX,go-rwx " + quoteTree(dir)
		}
		return config.AsUsage(fmt.Errorf("every user of this machine can create files in %s: %s", name, command))
	case owner != 0 && int(owner) != self && owner != created().Uid:
		other := &OwnerError{Path: name, Owner: int(owner)}
		if holdsData(dir) {
			other.Dir = dir
		}
		return config.AsUsage(other)
	}
	return nil
}

// holdsData reports whether Pontoon or etcd has used dir. Only then may an error advise changing everything in it,
// because --data-dir can name a directory such as /var/lib by mistake.
func holdsData(dir string) bool {
	_, ownErr := os.Lstat(filepath.Join(dir, "format"))
	_, etcdErr := os.Lstat(filepath.Join(dir, "member"))
	return ownErr == nil || etcdErr == nil
}

// newFile returns the owner and the permissions of a private file that this process creates in dir, or zeros if it
// cannot create one.
func newFile(dir string) *syscall.Stat_t {
	f, err := os.CreateTemp(dir, "tmp")
	if err != nil {
		return &syscall.Stat_t{}
	}
	defer os.Remove(f.Name())
	defer f.Close()
	info, err := f.Stat()
	if err != nil {
		return &syscall.Stat_t{}
	}
	return stat(info)
}
