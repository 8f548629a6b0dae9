//go:build !windows

package backup

import (
	"errors"
	"os"
)

// Stage creates a private file that disappears when it is closed or the process ends.
func Stage(dir string) (*os.File, error) {
	f, err := os.CreateTemp(dir, "pontoon-backup-")
	if err != nil {
		return nil, err
	}
	if err := os.Remove(f.Name()); err != nil {
		return nil, errors.Join(err, f.Close())
	}
	return f, nil
}
