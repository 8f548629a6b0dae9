package compare

import (
	"context"
	"time"

	"github.com/prometheus/procfs"

	"pontoon/tests/internal/harness"
)

const mebibyte = 1 << 20

// cpuSeconds returns the CPU time that the current processes of the given members have used so far.
func cpuSeconds(members ...*member) (sum float64) {
	for _, m := range members {
		stat, err := m.proc().Stat()
		harness.Must(m.cluster, err)
		sum += stat.CPUTime()
	}
	return sum
}

// busySecond waits for one second, and returns the CPU seconds that all members have used, or zero if they were idle.
func (c *cluster) busySecond() float64 {
	const idlePerMember = 0.05 // heartbeats and timers use less
	idle := idlePerMember * float64(len(c.members))
	before := cpuSeconds(c.members...)
	time.Sleep(time.Second)
	if used := cpuSeconds(c.members...) - before; used > idle {
		return used
	}
	return 0
}

// awaitIdle waits until the members have been idle for 3 s, which outlasts a disk sync. It returns the CPU time that
// they had used when they became idle.
func (c *cluster) awaitIdle() (seconds float64) {
	c.Helper()
	c.waitLong("the members to be idle", func() bool {
		seconds = cpuSeconds(c.members...)
		for range 3 {
			if c.busySecond() > 0 {
				return false
			}
		}
		return true
	})
	return seconds
}

func (m *member) proc() procfs.Proc {
	proc, err := procfs.NewProc(m.PID())
	harness.Must(m.cluster, err)
	return proc
}

func (m *member) memory() procfs.ProcStatus {
	status, err := m.proc().NewStatus()
	harness.Must(m.cluster, err)
	return status
}

// bytesWritten returns how many bytes the member has caused to be written to the disk.
func (m *member) bytesWritten() float64 {
	io, err := m.proc().IO()
	harness.Must(m.cluster, err)
	return float64(io.WriteBytes)
}

// trackMemory samples the anonymous memory of the given members, because Linux records only the peak of all resident
// memory. The function that it returns ends the sampling, and returns the highest value of any member in MiB.
func (c *cluster) trackMemory(members ...*member) (peak func() float64) {
	var procs []procfs.Proc
	for _, m := range members {
		procs = append(procs, m.proc())
	}
	ctx, stop := context.WithCancel(c.Context())
	result := make(chan uint64, 1)
	go func() {
		var highest uint64
		for ticks := time.Tick(20 * time.Millisecond); ctx.Err() == nil; <-ticks {
			for _, proc := range procs {
				status, _ := proc.NewStatus() // it fails only if the member has exited, which fails the test
				highest = max(highest, status.RssAnon)
			}
		}
		result <- highest
	}()
	return func() float64 {
		stop()
		return float64(<-result) / mebibyte
	}
}
