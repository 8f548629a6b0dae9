package storage

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
)

// Two processes must never use one data directory at the same time: the second could truncate the log while the first
// is appending to it. Neither of the following locks is enough by itself, so a process holds both, and takes them in
// this order:
//
//  1. The lock on the directory itself, which is unaffected if the files in it are deleted. Network file systems
//     enforce this lock only between processes on the same machine, if at all.
//  2. The lock on the file LOCK, which also keeps out other machines. This lock protects nothing once the file has
//     been deleted, because the next process creates a new file.

const lockFile = "LOCK"

// lockForWriting takes both locks exclusively. It creates LOCK only if the directory is new or has the right format
// and layout.
func (s *Store) lockForWriting() error {
	if _, err := s.awaitLock(s.Dir, tryLockDirExclusive); err != nil {
		return err
	}
	if _, _, err := s.checkFormat(); err != nil {
		return err
	}
	if err := s.checkLogDir(); err != nil {
		return Refuse(err)
	}
	lock, err := s.awaitLock(filepath.Join(s.Dir, lockFile), tryLockExclusive)
	if err != nil {
		return err
	}
	if err := recordHolder(lock); err != nil {
		return s.advisor.dataDirError(s.Dir, err)
	}
	return nil
}

// lockForReading takes both locks in shared mode. It needs only read permission, and does not create a missing LOCK.
func (s *Store) lockForReading() error {
	if _, err := s.awaitLock(s.Dir, tryLockDirShared); err != nil {
		return err
	}
	_, err := s.awaitLock(filepath.Join(s.Dir, lockFile), tryLockShared)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	}
	return err
}

func tryLockExclusive(path string) (*fileutil.LockedFile, error) {
	return fileutil.TryLockFile(path, os.O_RDWR|os.O_CREATE, 0o600)
}

// awaitLock locks path with tryLock until Close is called. It waits briefly if another process holds the lock.
func (s *Store) awaitLock(path string, tryLock func(string) (*fileutil.LockedFile, error)) (*os.File, error) {
	deadline := time.Now().Add(3 * time.Second)
	for {
		lock, err := tryLock(path)
		if err == nil {
			s.locks = append(s.locks, lock.File)
			return lock.File, nil
		}
		if !errors.Is(err, fileutil.ErrLocked) {
			return nil, s.advisor.dataDirError(s.Dir, err)
		}
		if time.Now().After(deadline) {
			holder, _ := os.ReadFile(filepath.Join(s.Dir, lockFile)) // only for the error text
			process := cmp.Or(strings.TrimSpace(string(holder)), "another process")
			return nil, Refusef("%s is in use by %s; stop that process, or check %s and --data-dir",
				s.Dir, process, s.advisor.names.Flag("id"))
		}
		time.Sleep(20 * time.Millisecond)
	}
}

// recordHolder writes this process's ID to the lock file, so that a process that cannot get the lock can name the
// holder in its error.
func recordHolder(lock *os.File) error {
	if err := lock.Truncate(0); err != nil {
		return err
	}
	holder := fmt.Sprintf("process %d\n", os.Getpid())
	_, err := lock.WriteAt([]byte(holder), 0)
	return err
}

// unlock releases all locks.
func (s *Store) unlock() (err error) {
	for _, lock := range s.locks {
		err = errors.Join(err, lock.Close())
	}
	return err
}
