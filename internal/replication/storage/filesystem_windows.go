package storage

import (
	"errors"
	"os"

	"go.etcd.io/etcd/client/pkg/v3/fileutil"
)

// Members do not run on Windows, but the client commands need the rest of this package.

func (*Store) statFileSystem() (size, free int64, err error) { return 0, 0, errors.ErrUnsupported }

func (*Store) Contains(string) bool { return false }

func FreeSpace(string) (int64, error) { return 0, errors.ErrUnsupported }

func hasLessThan(*os.File, int64) bool { return false }

func tryLockShared(string) (*fileutil.LockedFile, error) { return nil, errors.ErrUnsupported }

func tryLockDirShared(string) (*fileutil.LockedFile, error) { return nil, errors.ErrUnsupported }

func tryLockDirExclusive(string) (*fileutil.LockedFile, error) { return nil, errors.ErrUnsupported }
