package compare

import (
	"fmt"
	"slices"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/tests/internal/harness"
)

const (
	fleetClients     = 1000
	watchesPerClient = 100 // they share a stream
	fleetWatches     = fleetClients * watchesPerClient
	fleetSettings    = 10_000 // the keys that are watched
)

// Clients watch settings that rarely change. When their member crashes, they resume at their last events, which are far
// in the past.
func TestFleet(t *testing.T) {
	compare(t, 1, func(c *cluster) {
		c.env = []string{"GOMEMLIMIT=4GiB"}
		c.start(3)
		leader, follower := c.roles()
		survivors := slices.DeleteFunc(slices.Clone(c.members), func(m *member) bool { return m == follower })
		peakMemory := c.trackMemory(survivors...)

		f := startFleet(c)
		f.changeSettings(leader)
		c.Log("writing 100,000 other changes")
		c.benchmark(c.members, "put --total=100000 --key-space-size=2000 --val-size=100 --clients=128 --conns=4").wait()

		moving := follower.watches()
		c.Logf("killing a follower that has %d watches", moving)
		if moving < fleetWatches/5 {
			c.Fatalf("the follower has %d watches, want about a third of %d", moving, fleetWatches)
		}
		cpuBefore := cpuSeconds(survivors...)
		crash := time.Now()
		follower.Kill()
		f.changeSettings(leader)
		c.report("100,000 watches: time to resume after a crash", f.lastEvent().Sub(crash).Seconds(), "s")
		c.report("100,000 watches: CPU time to resume, all members", cpuSeconds(survivors...)-cpuBefore, "s")
		c.report("100,000 watches: peak memory without the page cache", peakMemory(), "MiB")

		f.changeSettings(leader) // reveals events that were sent twice
	})
}

// fleet is a group of etcd Go clients, each with the addresses of all members. The value of each setting is its
// version, so a watch can tell whether it has missed a change.
type fleet struct {
	*cluster
	version   int
	responses atomic.Int64 // one for the creation of each watch, and one for each event
	latest    atomic.Pointer[time.Time]
	failure   atomic.Pointer[error]
}

func setting(i int) string { return fmt.Sprintf("/settings/%05d", i%fleetSettings) }

// startFleet returns when all watches have been created.
func startFleet(c *cluster) *fleet {
	f := &fleet{cluster: c}
	var watching sync.WaitGroup
	c.Cleanup(watching.Wait)
	for first := 0; first < fleetWatches; first += watchesPerClient {
		client := c.connect(c.members)
		for i := first; i < first+watchesPerClient; i++ {
			watching.Go(func() {
				err := f.watch(client, setting(i))
				f.failure.CompareAndSwap(nil, &err)
			})
		}
		f.waitForResponses(first + watchesPerClient)
	}
	return f
}

// watch counts the responses of one watch, until it ends or receives an unexpected event.
func (f *fleet) watch(client *clientv3.Client, key string) error {
	version := 0
	for response := range client.Watch(f.Context(), key, clientv3.WithCreatedNotify()) {
		if err := response.Err(); err != nil {
			return fmt.Errorf("the watch of %s failed: %w", key, err)
		}
		if response.Created {
			f.responses.Add(1)
		}
		for _, event := range response.Events {
			version++
			if got := string(event.Kv.Value); got != strconv.Itoa(version) {
				return fmt.Errorf("the watch of %s received version %s, want %d", key, got, version)
			}
			f.latest.Store(new(time.Now()))
			f.responses.Add(1)
		}
	}
	return fmt.Errorf("the watch of %s has ended", key)
}

// changeSettings writes the next version of all settings, and waits until all watches have received it.
func (f *fleet) changeSettings(at *member) {
	f.Helper()
	const perTransaction = 100
	f.version++
	for first := 0; first < fleetSettings; first += perTransaction {
		var puts []clientv3.Op
		for i := first; i < first+perTransaction; i++ {
			puts = append(puts, clientv3.OpPut(setting(i), strconv.Itoa(f.version)))
		}
		_, err := at.Client.Txn(f.Context()).Then(puts...).Commit()
		harness.Must(f, err)
	}
	f.waitForResponses(fleetWatches * (1 + f.version))
}

func (f *fleet) waitForResponses(n int) {
	f.Helper()
	f.waitLong(fmt.Sprint(n, " responses to the watches"), func() bool {
		if err := f.failure.Load(); err != nil {
			f.Fatal(*err)
		}
		return f.responses.Load() >= int64(n)
	})
}

func (f *fleet) lastEvent() time.Time { return *f.latest.Load() }

// watches returns the number of watches on the member.
func (m *member) watches() int {
	p := harness.Process{T: m.cluster.T, URL: m.ClientURL}
	return int(p.Metric("etcd_debugging_mvcc_watcher_total"))
}
