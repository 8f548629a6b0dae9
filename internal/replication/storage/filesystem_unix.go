//go:build unix

package storage

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
)

const (
	minFreeInodes = 16 // for the segments and snapshots that are created before the next check
	// noInodesGrace is how long inodes may be missing: other programs may use up the last ones for
	// a moment, and the next segment of the log already exists.
	noInodesGrace = time.Second
	// unlimitedBytes is the free space of a file system that reports no size, such as ramfs, tmpfs without a limit, and
	// some network file systems. It is small enough for JSON parsers that use floating point.
	unlimitedBytes = 1 << 50
)

// statfs is a variable so that tests can report a full disk.
var statfs = syscall.Statfs

// statFileSystem returns the size of the file system in bytes, or 0 if it reports none, and how many bytes this process
// can still write. None are free if inodes have been missing for longer than noInodesGrace.
func (s *Store) statFileSystem() (size, free int64, err error) {
	var st syscall.Statfs_t
	if err := statfs(s.Dir, &st); err != nil {
		return 0, 0, err
	}
	size = int64(st.Blocks) * blockBytes(&st)
	if hasInodes(&st) {
		s.noInodesSince.Store(0)
	} else {
		now := time.Now().UnixNano()
		justRanOut := s.noInodesSince.CompareAndSwap(0, now)
		if !justRanOut && now-s.noInodesSince.Load() > int64(noInodesGrace) {
			return size, 0, nil
		}
	}
	return size, availableBytes(&st), nil
}

func availableBytes(st *syscall.Statfs_t) int64 {
	if st.Blocks == 0 {
		return unlimitedBytes
	}
	return int64(st.Bavail) * blockBytes(st)
}

func hasInodes(st *syscall.Statfs_t) bool {
	return st.Files == 0 || st.Ffree >= minFreeInodes // some file systems do not count inodes
}

// FreeSpace returns how many bytes this process can write to new files in dir.
func FreeSpace(dir string) (int64, error) {
	var st syscall.Statfs_t
	if err := statfs(dir, &st); err != nil {
		return 0, &fs.PathError{Op: "statfs", Path: dir, Err: err}
	}
	if !hasInodes(&st) {
		return 0, nil
	}
	return availableBytes(&st), nil
}

// Contains reports whether dir is on the file system of the data directory, or would be if it were created.
func (s *Store) Contains(dir string) bool {
	var data, other syscall.Stat_t
	err := syscall.Stat(dir, &other)
	if errors.Is(err, fs.ErrNotExist) {
		err = syscall.Stat(filepath.Dir(filepath.Clean(dir)), &other)
	}
	return err == nil && syscall.Stat(s.Dir, &data) == nil && data.Dev == other.Dev
}

// hasLessThan reports whether the file system of f is known to have less than n bytes free. Pipes, terminals and some
// network file systems report no size.
func hasLessThan(f *os.File, n int64) bool {
	var st syscall.Statfs_t
	err := syscall.Fstatfs(int(f.Fd()), &st)
	return err == nil && st.Blocks > 0 && availableBytes(&st) < n
}

func tryLockDirExclusive(dir string) (*fileutil.LockedFile, error) {
	return tryLockDir(dir, syscall.LOCK_EX)
}

func tryLockDirShared(dir string) (*fileutil.LockedFile, error) {
	return tryLockDir(dir, syscall.LOCK_SH)
}

// tryLockDir opens and locks a directory. If the file system cannot lock directories, tryLockDir only opens it.
func tryLockDir(dir string, mode int) (*fileutil.LockedFile, error) {
	f, err := os.OpenFile(dir, os.O_RDONLY|syscall.O_DIRECTORY, 0)
	if err != nil {
		return nil, err
	}
	err = syscall.Flock(int(f.Fd()), mode|syscall.LOCK_NB)
	// A file system that emulates flock with fcntl returns EBADF, because a directory cannot be opened for writing.
	unsupported := errors.Is(err, errors.ErrUnsupported) || err == syscall.EINVAL || err == syscall.EBADF
	if unsupported {
		err = nil
	}
	return asLock(f, err)
}

// tryLockShared locks an existing file against tryLockExclusive, and needs only read permission. It takes
// both kinds of lock, because fileutil chooses one of them at run time.
func tryLockShared(path string) (*fileutil.LockedFile, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	err = syscall.FcntlFlock(f.Fd(), syscall.F_SETLK, &syscall.Flock_t{Type: syscall.F_RDLCK})
	if err == nil {
		err = syscall.Flock(int(f.Fd()), syscall.LOCK_SH|syscall.LOCK_NB)
	}
	return asLock(f, err)
}

// asLock returns f as a lock, or closes f if the attempt to lock it failed with err.
func asLock(f *os.File, err error) (*fileutil.LockedFile, error) {
	if errors.Is(err, syscall.EWOULDBLOCK) {
		err = fileutil.ErrLocked
	}
	if err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return &fileutil.LockedFile{File: f}, nil
}
