package backup

import (
	"errors"
	"fmt"
	"os"

	"golang.org/x/sys/unix"
)

// memoryFile returns a name under which this process can read content until it calls release.
func memoryFile(content []byte) (name string, release func(), err error) {
	fd, err := unix.MemfdCreate("pontoon", unix.MFD_CLOEXEC)
	if err != nil {
		return "", nil, err
	}
	name = fmt.Sprintf("/proc/self/fd/%d", fd)
	if err := os.WriteFile(name, content, 0o600); err != nil { // also if /proc is not mounted
		return "", nil, errors.Join(err, unix.Close(fd))
	}
	return name, func() { unix.Close(fd) }, nil
}
