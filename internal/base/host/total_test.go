package host

import (
	"math"
	"runtime/debug"
	"strings"
	"testing"
	"testing/fstest"
)

func TestTotal(t *testing.T) {
	machine := TotalMemory(fstest.MapFS{})
	if machine <= 0 {
		t.Errorf("%d bytes without GOMEMLIMIT", machine)
	}
	high := fstest.MapFS{"proc/self/cgroup": {Data: []byte("0::/\n")}, "sys/fs/cgroup/memory.high": {Data: []byte("80000\n")}}
	if got := TotalMemory(high); got != 80000 {
		t.Errorf("%d bytes with a memory.high of 80000", got)
	}
	lxc := fstest.MapFS{"proc/meminfo": {Data: []byte("MemTotal:          65536 kB\nMemFree:    1 kB\n")}}
	if got := TotalMemory(lxc); got != 64<<20 {
		t.Errorf("%d bytes with a MemTotal of 64 MiB", got)
	}
	defer debug.SetMemoryLimit(debug.SetMemoryLimit(machine / 2))
	if got := TotalMemory(fstest.MapFS{}); got != machine/2 {
		t.Errorf("%d bytes with a GOMEMLIMIT of %d", got, machine/2)
	}
}

func TestThrottleLimit(t *testing.T) {
	for _, tt := range []struct {
		name, group string
		files       string // paths below /sys/fs/cgroup and their contents, one per line
		want        uint64
	}{
		{"no control groups", "", "", math.MaxInt64},
		{"no limit", "0::/pod/app\n", "pod/app/memory.high max\npod/memory.high max", math.MaxInt64},
		{"a limit", "0::/app\n", "app/memory.high 70000", 70000},
		{"a lower limit of the parent", "0::/pod/app\n", "pod/app/memory.high 80000\npod/memory.high 60000", 60000},
		{"a namespace of its own", "0::/\n", "memory.high 80000", 80000},
		{"outside the namespace", "0::/../../../a\n", "memory.high 80000", math.MaxInt64},
		{"version 1 as well", "4:memory:/a\n0::/b\n", "a/memory.high 1\nb/memory.high 80000", 80000},
		{"malformed", "0\n::\n", "memory.high -", math.MaxInt64},
	} {
		t.Run(tt.name, func(t *testing.T) {
			root := fstest.MapFS{"proc/self/cgroup": {Data: []byte(tt.group)}}
			for line := range strings.Lines(tt.files) {
				name, value, _ := strings.Cut(line, " ")
				root["sys/fs/cgroup/"+name] = &fstest.MapFile{Data: []byte(value)}
			}
			if got := throttleLimit(root); got != tt.want {
				t.Errorf("%d bytes, want %d", got, tt.want)
			}
		})
	}
}

func TestFreeMemory(t *testing.T) {
	if _, known := FreeMemory(fstest.MapFS{}); known {
		t.Error("the free memory is known without /proc")
	}
	for want, files := range map[int64]map[string]string{
		10240: {"pod/app/memory.max": "max", "pod/app/memory.current": "700"},
		300:   {"pod/app/memory.max": "5000", "pod/memory.max": "1000", "pod/memory.current": "700"},
		330:   {"memory.max": "1000", "memory.current": "700", "memory.stat": "inactive_file 10\nactive_file 20\n"},
		0:     {"pod/memory.high": "600", "pod/memory.current": "700"},
		105: {
			"memory/old/memory.limit_in_bytes": "800",
			"memory/old/memory.usage_in_bytes": "700",
			"memory/old/memory.stat":           "active_file 1\ntotal_active_file 5\n",
		},
	} {
		root := fstest.MapFS{
			"proc/meminfo":     {Data: []byte("MemFree:   1 kB\nMemAvailable:   10 kB\n")},
			"proc/self/cgroup": {Data: []byte("4:memory:/old\n0::/pod/app\n")},
		}
		for name, text := range files {
			root["sys/fs/cgroup/"+name] = &fstest.MapFile{Data: []byte(text)}
		}
		if got, known := FreeMemory(root); got != want || !known {
			t.Errorf("%v: %d bytes, want %d", files, got, want)
		}
	}
}
