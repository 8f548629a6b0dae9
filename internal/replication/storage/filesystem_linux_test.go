package storage

import (
	"syscall"
	"testing"
)

func TestAvailableBytes(t *testing.T) {
	for _, x := range []struct {
		name string
		stat syscall.Statfs_t
		want int64
	}{
		{"ext4", syscall.Statfs_t{Bsize: 4096, Frsize: 4096, Blocks: 100, Bavail: 10}, 40960},
		{"virtiofs", syscall.Statfs_t{Bsize: 1 << 20, Frsize: 4096, Blocks: 100, Bavail: 10}, 40960},
		{"a full disk", syscall.Statfs_t{Bsize: 4096, Frsize: 4096, Blocks: 100}, 0},
		{"tmpfs without a limit", syscall.Statfs_t{Bsize: 4096, Frsize: 4096}, unlimitedBytes},
	} {
		if got := availableBytes(&x.stat); got != x.want {
			t.Errorf("%s has %d bytes available, want %d", x.name, got, x.want)
		}
	}
}

// Like ramfs, /proc reports no size.
func TestFileSystemWithoutSize(t *testing.T) {
	d := &Store{Dir: "/proc"}
	if size, free, err := d.statFileSystem(); err != nil || size != 0 || free != unlimitedBytes {
		t.Errorf("statFileSystem returned %d, %d, %v; want no size and unlimited space", size, free, err)
	}
	if free, err := FreeSpace(d.Dir); err != nil || free != unlimitedBytes {
		t.Errorf("FreeSpace returned %d, %v; want unlimited space", free, err)
	}
}
