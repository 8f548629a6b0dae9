//go:build unix && !linux

package storage

import "syscall"

// blockBytes returns the unit of the block counts in st.
func blockBytes(st *syscall.Statfs_t) int64 { return int64(st.Bsize) }
