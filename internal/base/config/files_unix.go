//go:build unix

package config

import (
	"fmt"
	"syscall"
)

// FileLimit returns how many files this process may open.
func FileLimit() (uint64, error) {
	var files syscall.Rlimit
	if err := syscall.Getrlimit(syscall.RLIMIT_NOFILE, &files); err != nil {
		return 0, fmt.Errorf("open-file limit: %w", err)
	}
	return files.Cur, nil
}
