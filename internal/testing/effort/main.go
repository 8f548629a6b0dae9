package effort

import (
	"flag"
	"os"
	"runtime/debug"
	"syscall"
	"testing"
)

// Main runs the tests of a large package with settings that make them faster. Call it from TestMain.
func Main(m *testing.M) {
	_ = flag.Set("test.parallel", "8") // a valid default; parallel tests spend much of their time waiting
	if !Race {
		debug.SetGCPercent(400) // most of the memory is garbage
	}
	m.Run() // parses the command line, and sets the exit code
}

// AvoidSyncs puts temporary files into memory, where a sync costs nothing, if the machine has room for them. The long
// tests still use the disk. Call it from TestMain.
func AvoidSyncs() {
	const dir = "/dev/shm"
	var fs syscall.Statfs_t
	if !Long && syscall.Statfs(dir, &fs) == nil && int64(fs.Bavail)*int64(fs.Bsize) > 2<<30 {
		_ = os.Setenv("TMPDIR", dir) // fails only for an invalid name
	}
}
