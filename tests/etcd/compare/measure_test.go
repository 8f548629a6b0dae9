package compare

import (
	"context"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"pontoon/tests/internal/harness"
)

func TestThroughput(t *testing.T) {
	const requests = 40_000
	compare(t, 5, func(c *cluster) {
		c.start(3)
		c.writeAll(10_000, 128)
		c.put("key", strings.Repeat("v", 128))

		measure := func(command string) (perSecond, cpuMicros float64) {
			before := cpuSeconds(c.members...)
			perSecond = c.benchmark(c.members, "%s --total=%d --clients=128 --conns=4", command, requests).perSecond()
			return perSecond, (cpuSeconds(c.members...) - before) * 1e6 / requests
		}
		writes, writeCPU := measure("put --key-space-size=10000 --val-size=128")
		reads, readCPU := measure("range key")
		c.report("writes per second, 128 clients", writes, "")
		c.report("linearizable reads per second, 128 clients", reads, "")
		c.report("CPU time per write, all members", writeCPU, "µs")
		c.report("CPU time per read, all members", readCPU, "µs")
	})
}

// A serializable transaction reads its later keys at the revision of its first read. The clients use only the leader,
// because etcd rejects such a read at a member that has not reached the revision yet.
func TestSTM(t *testing.T) {
	compare(t, 3, func(c *cluster) {
		c.start(3)
		leader, _ := c.roles()
		run := c.benchmark([]*member{leader},
			"stm --isolation=ss --keys=100000 --keys-per-txn=4 --total=10000 --clients=1000 --conns=100")
		c.report("serializable STM transactions per second, 1,000 clients", run.perSecond(), "")
	})
}

func TestCrash(t *testing.T) {
	compare(t, 5, func(c *cluster) {
		c.report("pause in writes after the leader crashes", c.failoverMillis(syscall.SIGKILL), "ms")
	})
}

func TestHang(t *testing.T) {
	compare(t, 5, func(c *cluster) {
		c.report("pause in writes after the leader hangs", c.failoverMillis(syscall.SIGSTOP), "ms")
	})
}

// failoverMillis sends a signal to the leader, and returns the longest pause in the writes of a follower's client.
func (c *cluster) failoverMillis(signal syscall.Signal) float64 {
	c.start(3)
	leader, follower := c.roles()

	progress := harness.Progress{T: c.T}
	var writer sync.WaitGroup
	c.Cleanup(writer.Wait)
	writer.Go(func() {
		for c.Context().Err() == nil {
			ctx, cancel := context.WithTimeout(c.Context(), 100*time.Millisecond)
			_, err := follower.client.Put(ctx, "key", "value")
			cancel()
			if err == nil {
				progress.Acknowledge()
			}
		}
	})

	progress.WaitForWrites(1000)
	failure := time.Now()
	leader.Signal(signal)
	progress.WaitForWrites(100)
	return 1000 * progress.LongestGap(failure).Seconds()
}

func TestSlowDisks(t *testing.T) {
	compare(t, 3, func(c *cluster) {
		// With --seccomp-bpf, strace does not slow down the other system calls.
		c.wrapper = []string{
			"strace", "-f", "--seccomp-bpf", "-o", filepath.Join(c.TempDir(), "trace"),
			"-e", "trace=fsync,fdatasync", "-e", "inject=fsync,fdatasync:delay_exit=20000",
		}
		out, err := exec.Command("strace", append(c.wrapper[1:], "true")...).CombinedOutput()
		if err != nil {
			c.Skipf("needs strace 5.3 or later, and permission to trace processes: %v %s", err, out)
		}
		c.start(3)
		leader, follower := c.roles()

		const seconds = 5
		load := func(m *member, command string, rate int) benchmark {
			return c.benchmark([]*member{m}, "%s --rate=%d --total=%d --clients=32", command, rate, rate*seconds)
		}
		leaderWrites := load(leader, "put --val-size=128", 100)
		followerWrites := load(follower, "put --val-size=128", 100)
		leaderReads := load(leader, "range key", 60)
		c.report("20 ms disk syncs: write latency at the leader", leaderWrites.medianMillis(), "ms")
		c.report("20 ms disk syncs: write latency at a follower", followerWrites.medianMillis(), "ms")
		c.report("20 ms disk syncs: read latency at the leader", leaderReads.medianMillis(), "ms")
	})
}

// As in a small Kubernetes cluster, heartbeats change a small part of each value, and old revisions are compacted. etcd's
// benchmark cannot write such values.
func TestSmallStore(t *testing.T) {
	const keys = 300
	compare(t, 3, func(c *cluster) {
		c.start(1)
		m := c.members[0]
		heartbeat := func(i int) error {
			key := fmt.Sprint("/registry/leases/", i%keys)
			constantPart := make([]byte, 880)
			_, _ = rand.NewChaCha8(sha256.Sum256([]byte(key))).Read(constantPart) // it cannot fail
			_, err := m.client.Put(c.Context(), key, fmt.Sprintf("%s%020d", constantPart, time.Now().UnixNano()))
			return err
		}

		for range 15 {
			revision := c.put("key", "value")
			var writers errgroup.Group
			writers.SetLimit(16)
			for i := range 10 * keys {
				writers.Go(func() error { return heartbeat(i) })
			}
			harness.Must(c, writers.Wait())
			_, err := m.client.Compact(c.Context(), revision)
			harness.Must(c, err)
		}

		// The memory is measured after 15 s at a normal rate, when the stores have released what the burst needed.
		ticks := time.Tick(50 * time.Millisecond)
		for i := range keys {
			<-ticks
			harness.Must(c, heartbeat(i))
		}
		c.report("300 keys: memory without the page cache", float64(m.memory().RssAnon)/mebibyte, "MiB")
	})
}

func TestLargeStore(t *testing.T) {
	const (
		valueBytes = 4 << 10
		keys       = 128 * mebibyte / valueBytes
	)
	compare(t, 3, func(c *cluster) {
		c.start(1)
		m := c.members[0]
		peakMemory := c.trackMemory(m)
		c.writeAll(keys, valueBytes)

		before := cpuSeconds(m)
		c.writeAll(keys, valueBytes)
		c.report("128 MiB of data: CPU time for updates", cpuSeconds(m)-before, "s")
		c.report("128 MiB of data: peak resident memory", float64(m.memory().VmHWM)/mebibyte, "MiB")
		c.report("128 MiB of data: peak memory without the page cache", peakMemory(), "MiB")

		m.Kill()
		c.report("128 MiB of data: disk space after updates", m.diskMiB(), "MiB")
		m.launch()
		m.waitReady()
		c.report("128 MiB of data: CPU time for a restart", cpuSeconds(m), "s")

		added := c.newMember()
		added.joins = true
		_, err := m.client.MemberAdd(c.Context(), []string{added.peerURL})
		harness.Must(c, err)
		start := time.Now()
		added.launch()
		added.waitReady()
		c.report("128 MiB of data: time to add a member", time.Since(start).Seconds(), "s")
	})
}

// put writes a key, and returns the new revision.
func (c *cluster) put(key, value string) int64 {
	c.Helper()
	response, err := c.members[0].client.Put(c.Context(), key, value)
	harness.Must(c, err)
	return response.Header.Revision
}
