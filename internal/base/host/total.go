package host

import (
	"io/fs"
	"math"
	"path"
	"runtime/debug"
	"strconv"
	"strings"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// TotalMemory returns how many bytes of memory this process may use: the lowest of GOMEMLIMIT, the limits of its control
// groups and the memory of the machine; 0 if none of them is known. root is the file system at /.
func TotalMemory(root fs.FS) int64 {
	goLimit := uint64(debug.SetMemoryLimit(-1)) // -1 only reads the limit, which is math.MaxInt64 if there is none
	total := min(goLimit, throttleLimit(root))
	for _, limit := range []memlimit.Provider{memlimit.FromCgroup, memlimit.FromSystem} {
		if n, err := limit(); err == nil { // errors mean "no limit" or "no control groups"
			total = min(total, n)
		}
	}
	if total == math.MaxInt64 {
		return 0
	}
	return int64(total)
}

// throttleLimit returns the lowest memory.high of this process's control group and of those above it. memlimit
// reads only memory.max. But above memory.high, which is MemoryHigh= in a systemd unit, the kernel slows the process
// down so much that it is of no use.
func throttleLimit(root fs.FS) uint64 {
	const mount = "sys/fs/cgroup"
	limit := uint64(math.MaxInt64)
	groups, _ := fs.ReadFile(root, "proc/self/cgroup") // missing on systems without control groups
	for line := range strings.Lines(string(groups)) {
		group, ok := strings.CutPrefix(strings.TrimSpace(line), "0::") // of version 2; version 1 has no such limit
		if !ok {
			continue
		}
		for dir := path.Join(mount, group); strings.HasPrefix(dir, mount); dir = path.Dir(dir) {
			// If the group has no limit, the file is missing or contains "max".
			text, _ := fs.ReadFile(root, path.Join(dir, "memory.high"))
			if n, err := strconv.ParseUint(strings.TrimSpace(string(text)), 10, 64); err == nil {
				limit = min(limit, n)
			}
		}
	}
	return limit
}
