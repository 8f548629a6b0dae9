package host

import (
	"fmt"
	"io/fs"
	"math"
	"path"
	"runtime/debug"
	"strings"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

// TotalMemory returns how many bytes of memory this process may use: the lowest of GOMEMLIMIT, the limits of its control
// groups and the memory of the machine; 0 if none of them is known. root is the file system at /.
func TotalMemory(root fs.FS) int64 {
	goLimit := uint64(debug.SetMemoryLimit(-1)) // -1 only reads the limit, which is math.MaxInt64 if there is none
	total := min(goLimit, throttleLimit(root))
	// An LXC container may not see the control group with its limit, and memlimit.FromSystem returns the host's memory.
	if kib, ok := readNumber(root, "proc/meminfo", "MemTotal:"); ok && kib > 0 {
		total = min(total, uint64(kib)<<10)
	}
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
	limit := int64(math.MaxInt64)
	for _, dir := range controlGroups(root, "") { // cgroup v1 has no such limit
		if n, ok := readNumber(root, path.Join(dir, "memory.high"), ""); ok {
			limit = min(limit, n)
		}
	}
	return uint64(limit)
}

// memoryLimits lists the files that report memory limits and usage in cgroup v2 and v1.
var memoryLimits = []struct{ controller, limitFile, usageFile, statPrefix string }{
	{"", "memory.max", "memory.current", ""},
	{"", "memory.high", "memory.current", ""},
	{"memory", "memory.limit_in_bytes", "memory.usage_in_bytes", "total_"},
}

// FreeMemory returns how many more bytes this process can use before the machine or one of its control groups runs out
// of memory. The page cache counts as free. The result is known only on Linux. root is the file system at /.
func FreeMemory(root fs.FS) (free int64, known bool) {
	availableKiB, known := readNumber(root, "proc/meminfo", "MemAvailable:")
	free = availableKiB << 10
	for _, l := range memoryLimits {
		for _, dir := range controlGroups(root, l.controller) {
			limit, ok := readNumber(root, path.Join(dir, l.limitFile), "")
			if !ok {
				continue
			}
			usage, _ := readNumber(root, path.Join(dir, l.usageFile), "")
			active, _ := readNumber(root, path.Join(dir, "memory.stat"), l.statPrefix+"active_file")
			inactive, _ := readNumber(root, path.Join(dir, "memory.stat"), l.statPrefix+"inactive_file")
			free = min(free, limit-max(usage-active-inactive, 0))
		}
	}
	return max(free, 0), known
}

// controlGroups returns the directories of this process's control group and its ancestors. controller selects a cgroup
// v1 hierarchy, and is empty for cgroup v2.
func controlGroups(root fs.FS, controller string) (dirs []string) {
	mount := path.Join("sys/fs/cgroup", controller)
	groups, _ := fs.ReadFile(root, "proc/self/cgroup") // missing on systems without control groups
	for line := range strings.Lines(string(groups)) {
		fields := strings.SplitN(strings.TrimSpace(line), ":", 3) // the hierarchy ID, the controller and the group
		if len(fields) < 3 || fields[1] != controller {
			continue
		}
		for dir := path.Join(mount, fields[2]); strings.HasPrefix(dir, mount); dir = path.Dir(dir) {
			dirs = append(dirs, dir)
		}
	}
	return dirs
}

// readNumber returns the number that follows label at the start of a line, and reports whether it found one. If a
// control group has no limit, its file is missing or contains "max".
func readNumber(root fs.FS, file, label string) (n int64, ok bool) {
	text, _ := fs.ReadFile(root, file)
	for line := range strings.Lines(string(text)) {
		if _, err := fmt.Sscanf(line, label+"%d", &n); err == nil {
			return n, true
		}
	}
	return 0, false
}
