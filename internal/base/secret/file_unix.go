//go:build unix

package secret

import (
	"errors"
	"os"
	"syscall"
)

// openWithoutWaiting opens a pipe even if it has no writer. In that case, a read returns io.EOF.
func openWithoutWaiting(name string) (*os.File, error) {
	f, err := os.OpenFile(name, os.O_RDONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		return nil, err
	}
	// Reads must still wait for a slow writer. On macOS, Go does not wait for data on a nonblocking pipe.
	if err := syscall.SetNonblock(int(f.Fd()), false); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}
