package storage

import (
	"errors"
	"os"

	"golang.org/x/sys/unix"
)

// EvictPageCache removes the file's clean pages from memory, so that the next read is from disk.
func EvictPageCache(f *os.File) error { return unix.Fadvise(int(f.Fd()), 0, 0, unix.FADV_DONTNEED) }

// dataEnd returns the byte offset from which the rest of the file is a hole: space that was never written and reads as
// zeros. If the file system cannot determine this, the result is unknownEnd. dataEnd changes the file's position.
func dataEnd(f *os.File) (end int64) {
	for {
		start, err := f.Seek(end, unix.SEEK_DATA)
		if errors.Is(err, unix.ENXIO) { // there is no more data
			return end
		}
		if err == nil {
			end, err = f.Seek(start, unix.SEEK_HOLE)
		}
		if err != nil || end <= start {
			return unknownEnd
		}
	}
}

// isMountPoint reports whether a file system is mounted on dir. Before Linux 5.8, the result is always false. Device
// numbers would miss a bind mount, and mistake a btrfs subvolume for a mount.
func (*Store) isMountPoint(dir string) bool {
	var st unix.Statx_t
	if err := unix.Statx(unix.AT_FDCWD, dir, 0, 0, &st); err != nil {
		return false
	}
	return st.Attributes&unix.STATX_ATTR_MOUNT_ROOT != 0
}
