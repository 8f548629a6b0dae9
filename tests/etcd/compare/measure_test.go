package compare

import (
	"context"
	cryptorand "crypto/rand"
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"

	"pontoon/internal/testing/poll"

	"golang.org/x/sync/errgroup"

	"pontoon/tests/etcd/launch"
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
		c.report("serializable STM transactions per second, mostly new keys", run.perSecond(), "")
	})
}

func TestCrash(t *testing.T) {
	compare(t, 5, func(c *cluster) {
		c.report("pause in writes after the leader's process dies", c.failoverMillis(syscall.SIGKILL), "ms")
	})
}

func TestHang(t *testing.T) {
	compare(t, 5, func(c *cluster) {
		c.report("pause in writes after the leader hangs or loses power", c.failoverMillis(syscall.SIGSTOP), "ms")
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
			_, err := follower.Client.Put(ctx, "key", "value")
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

const smallStoreKeys = 300

// heartbeat returns a put of 900 bytes, of which only the last ones change. etcd's benchmark cannot write such values.
func heartbeat(i, changedBytes int) clientv3.Op {
	key := fmt.Sprint("/registry/leases/", i%smallStoreKeys)
	value := make([]byte, 900)
	_, _ = rand.NewChaCha8(sha256.Sum256([]byte(key))).Read(value) // neither read can fail
	_, _ = cryptorand.Read(value[len(value)-changedBytes:])
	return clientv3.OpPut(key, string(value))
}

// writeAndCompact sends a number of heartbeats, and then compacts their revisions.
func (c *cluster) writeAndCompact(heartbeats, changedBytes int) {
	client := c.members[0].Client
	var writers errgroup.Group
	writers.SetLimit(16)
	for i := range heartbeats {
		writers.Go(func() error {
			_, err := client.Do(c.Context(), heartbeat(i, changedBytes))
			return err
		})
	}
	harness.Must(c, writers.Wait())
	_, err := client.Compact(c.Context(), c.put("key", "value"))
	harness.Must(c, err)
}

// As in a small Kubernetes cluster, heartbeats change a part of each value, and old revisions are compacted.
func TestSmallStore(t *testing.T) {
	compare(t, 3, func(c *cluster) {
		c.start(1)
		m := c.members[0]

		// Real heartbeats take hours to fill Pontoon's history of 32 MiB. These change 36 MB within seconds. They are
		// single puts, because large transactions would stay in etcd's log, and inflate its memory.
		for range 20 {
			c.writeAndCompact(10*smallStoreKeys, 600)
		}

		// The result is the peak of the last 10 of 40 s at a normal rate. By then, the stores have released what the
		// burst needed.
		ticks := time.Tick(time.Second / 30)
		writeSlowly := func(seconds int) {
			for i := range 30 * seconds {
				<-ticks
				_, err := m.Client.Do(c.Context(), heartbeat(i, 20))
				harness.Must(c, err)
			}
		}
		writeSlowly(30)
		peakMemory := c.trackMemory(m)
		writeSlowly(10)
		if c.store == pontoon {
			web := harness.Process{T: c.T, URL: "http://" + m.web}
			web.Want(http.StatusGone, http.MethodGet, "/v1/kv?revision=2", "") // only a full history drops changes
		}
		c.report("300 keys, full history: memory without the page cache", peakMemory(), "MiB")
	})
}

// A client keeps one lease alive, as a lock's session does, and no key changes.
func TestIdleLease(t *testing.T) {
	const period = 20 * time.Second
	compare(t, 1, func(c *cluster) {
		c.start(1)
		m := c.members[0]
		session, err := concurrency.NewSession(m.Client)
		harness.Must(c, err)
		defer session.Orphan()

		c.awaitIdle()
		before := m.bytesWritten()
		time.Sleep(period) // the time that is measured; it does not wait for anything
		perDay := (m.bytesWritten() - before) * float64(24*time.Hour/period)
		idleWrites.results[c.store] = []float64{perDay / mebibyte}
	})
}

// Each step starts with idle members, and its CPU time counts until they are idle again. So a step includes the
// background work that it causes, and no other.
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
		c.awaitIdle()
		if c.store == pontoon {
			c.measureBackup()
		}

		before := cpuSeconds(m)
		c.writeAll(keys, valueBytes)
		peak := peakMemory()
		c.report("128 MiB of data: CPU time for updates", c.awaitIdle()-before, "s")
		c.report("128 MiB of data: peak memory without the page cache", peak, "MiB")
		m.listAll() // etcd's data is resident only once it has been read
		c.report("128 MiB of data: peak resident memory after a list", float64(m.memory().VmHWM)/mebibyte, "MiB")

		c.awaitIdle()
		m.Kill()
		m.launch()
		m.WaitForReads()
		c.report("128 MiB of data: CPU time for a restart", c.awaitIdle(), "s")

		before = cpuSeconds(m)
		c.report("128 MiB of data: time to add and promote a learner", c.addVoter().Seconds(), "s")
		c.report("128 MiB of data: CPU time to add a member", c.awaitIdle()-before, "s")
		c.wantNoBackup()
	})
}

func (m *member) hasWrittenBackup() bool { return strings.Contains(m.Stderr(), "backup written") }

// measureBackup waits for the first backup of an idle Pontoon member, which begins a minute after the member's start.
func (c *cluster) measureBackup() {
	c.wantNoBackup()
	var seconds float64
	for deadline := time.Now().Add(3 * time.Minute); !c.members[0].hasWrittenBackup(); {
		if time.Now().After(deadline) {
			c.Fatal("timed out waiting for the first backup")
		}
		seconds += c.busySecond()
	}
	backupCost.results[pontoon] = append(backupCost.results[pontoon], seconds)
	c.awaitIdle()
}

func (c *cluster) wantNoBackup() {
	c.Helper()
	for _, m := range c.members {
		if m.hasWrittenBackup() {
			c.Fatalf("member %d wrote a backup during another step, want none; is the machine busy?", m.id)
		}
	}
}

// listAll reads all keys, in pages of 500.
func (m *member) listAll() {
	for from := "\x00"; ; {
		page, err := m.Client.Get(m.cluster.Context(), from, clientv3.WithFromKey(), clientv3.WithLimit(500))
		harness.Must(m.cluster, err)
		if !page.More {
			return
		}
		from = string(page.Kvs[len(page.Kvs)-1].Key) + "\x00"
	}
}

// addVoter adds a learner, and returns the time from its start to its promotion. Measuring until the member serves
// reads would be unfair to etcd, whose new member first waits for a request to time out.
func (c *cluster) addVoter() time.Duration {
	client := c.members[0].Client
	added := c.newMember()
	launch.Join(c.members...)
	response, err := client.MemberAddAsLearner(c.Context(), []string{added.PeerURL})
	harness.Must(c, err)
	start := time.Now()
	added.launch()
	poll.Until(c, "the learner to be promoted", func() bool {
		_, err := client.MemberPromote(c.Context(), response.Member.ID)
		return err == nil
	})
	elapsed := time.Since(start)
	added.WaitForReads()
	return elapsed
}

// put writes a key, and returns the new revision.
func (c *cluster) put(key, value string) int64 {
	c.Helper()
	response, err := c.members[0].Client.Put(c.Context(), key, value)
	harness.Must(c, err)
	return response.Header.Revision
}
