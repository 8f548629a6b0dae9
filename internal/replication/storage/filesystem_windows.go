package storage

import "errors"

// Members do not run on Windows, but the client commands need the rest of this package.

func (*Store) FreeBytes() (int64, error) { return 0, errors.ErrUnsupported }

func syncAll() {}
