package storage

import "syscall"

// blockBytes returns the unit of the block counts in st. On Linux, Bsize is only the preferred size of a transfer, which
// is 256 times as large on virtiofs.
func blockBytes(st *syscall.Statfs_t) int64 { return int64(st.Frsize) }
