//go:build long && linux

package stress

import (
	"context"
	"errors"
	"fmt"
	"log"
	"net"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"

	"pontoon/internal/base/wait"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// fleetTimeout allows for two busy cores, on which a member sends and the test receives several gigabytes.
const fleetTimeout = 3 * time.Minute

// fleet is a member with 1 GiB of memory, and etcd's Go clients that watch the prefix fleet/ on it.
type fleet struct {
	t       *testing.T
	cluster *harness.Cluster
	limited string // the script that limits the member's memory
	writer  *clientv3.Client
	session *harness.Process // runs holdSession

	watches  int64
	written  int64        // events that each watch must receive
	received atomic.Int64 // events that all watches have received
}

func startFleet(t *testing.T) *fleet {
	harness.Need(t, "curl")
	f := &fleet{t: t, limited: limitMemory(t, 1<<30)}
	f.cluster = harness.NewCluster(t, 1, "--disk-reserve", "0")
	f.startMember()
	f.writer = f.dial()
	env := []string{sessionVariable + "=" + f.cluster.Members[0].EtcdURL}
	f.session = harness.Run(t, harness.Command("", env, os.Args[0]))
	f.session.WaitForLog(sessionStarted)
	return f
}

const (
	sessionVariable = "FLEET_SESSION_ENDPOINT" // makes the test binary run holdSession instead of the tests
	sessionStarted  = "the session has started"
	sessionEnded    = "the session has ended"
)

// holdSession keeps a session alive for as long as it can. It runs in its own process, because the goroutines that
// read the watches can delay a renewal by more than the TTL.
func holdSession(endpoint string) error {
	c, err := clientv3.NewFromURL(endpoint)
	if err != nil {
		return err
	}
	session, err := concurrency.NewSession(c, concurrency.WithTTL(10))
	if err != nil {
		return err
	}
	log.Print(sessionStarted)
	<-session.Done()
	return errors.New(sessionEnded)
}

func (f *fleet) startMember() { f.cluster.SpawnInShell(1, f.limited).WaitReady() }

func (f *fleet) dial(options ...grpc.DialOption) *clientv3.Client {
	endpoints := []string{f.cluster.Members[0].EtcdURL}
	c, err := clientv3.New(clientv3.Config{Endpoints: endpoints, DialOptions: options, Logger: zap.NewNop()})
	harness.Must(f.t, err)
	f.t.Cleanup(func() { c.Close() })
	return c
}

func (f *fleet) openWatch(c *clientv3.Client) clientv3.WatchChan {
	changes := c.Watch(f.t.Context(), "fleet/", clientv3.WithPrefix(), clientv3.WithCreatedNotify())
	if first := <-changes; !first.Created || first.Canceled {
		f.t.Fatalf("a new watch began with %v, want a confirmation", first.Err())
	}
	return changes
}

// addReaders starts clients whose watches must each receive every event once, in order.
func (f *fleet) addReaders(clients, watchesEach int) {
	var readers sync.WaitGroup
	f.t.Cleanup(readers.Wait)
	for range clients {
		c := f.dial()
		for range watchesEach {
			changes := f.openWatch(c)
			f.watches++
			readers.Go(func() { f.read(changes) })
		}
	}
}

func (f *fleet) read(changes clientv3.WatchChan) {
	revision := int64(1) // of an empty store
	var key string
	var err error
	for r := range changes {
		err = r.Err()
		for _, e := range r.Events {
			nextKey := e.Kv.ModRevision == revision && string(e.Kv.Key) > key
			if !nextKey && e.Kv.ModRevision != revision+1 {
				f.t.Errorf("after %s at revision %d, a watch received %s at %d, want the next event",
					key, revision, e.Kv.Key, e.Kv.ModRevision)
				return
			}
			revision, key = e.Kv.ModRevision, string(e.Kv.Key)
		}
		f.received.Add(int64(len(r.Events)))
	}
	if f.t.Context().Err() == nil && !f.t.Failed() {
		f.t.Errorf("a watch ended with %v at revision %d, want it to continue", err, revision)
	}
}

// freezingConn stops reading from the moment that frozen is set until the test ends.
type freezingConn struct {
	net.Conn
	test   context.Context
	frozen *atomic.Bool
}

func (c freezingConn) Read(p []byte) (int, error) {
	if c.frozen.Load() {
		<-c.test.Done()
	}
	return c.Conn.Read(p)
}

// addFrozen starts clients that stop reading once their watches have been accepted.
func (f *fleet) addFrozen(clients int) {
	var frozen atomic.Bool
	dialer := grpc.WithContextDialer(func(_ context.Context, address string) (net.Conn, error) {
		c, err := net.Dial("tcp", address)
		return freezingConn{c, f.t.Context(), &frozen}, err
	})
	for range clients {
		f.openWatch(f.dial(dialer))
	}
	frozen.Store(true)
}

func (f *fleet) write(transactions, keysEach, valueBytes int) {
	var writers errgroup.Group
	writers.SetLimit(200)
	for range transactions {
		var puts []clientv3.Op
		for range keysEach {
			puts = append(puts, clientv3.OpPut(fmt.Sprint("fleet/", f.written), strings.Repeat("v", valueBytes)))
			f.written++
		}
		writers.Go(func() error {
			_, err := f.writer.Txn(f.t.Context()).Then(puts...).Commit()
			return err
		})
	}
	harness.Must(f.t, writers.Wait())
}

// burst calls write, and waits until all events have arrived. Probes and the session's renewals must work meanwhile.
func (f *fleet) burst(transactions, keysEach, valueBytes int) {
	t := f.t
	ctx, stop := context.WithCancel(t.Context())
	var prober sync.WaitGroup
	defer prober.Wait()
	defer stop()
	prober.Go(func() { f.probe(ctx) })

	f.write(transactions, keysEach, valueBytes)
	poll.Within(t, fleetTimeout, "all events to arrive", func() bool {
		return t.Failed() || f.received.Load() == f.watches*f.written
	})
	f.checkSession()
}

// checkSession checks that both the client and the member still have the session.
func (f *fleet) checkSession() {
	t := f.t
	if f.session.Logged(sessionEnded) {
		t.Error("the session ended, want it to last")
	}
	list, err := f.writer.Leases(t.Context())
	harness.Must(t, err)
	if len(list.Leases) != 1 {
		t.Fatalf("the member has %d leases, want 1 for the session", len(list.Leases))
	}
	_, err = f.writer.KeepAliveOnce(t.Context(), list.Leases[0].ID)
	harness.Must(t, err)
}

// probe checks the member until ctx ends. It uses curl, because this process is too busy to measure a delay.
func (f *fleet) probe(ctx context.Context) {
	began := time.Now()
	var slowest float64
	for wait.Sleep(ctx, 100*time.Millisecond) == nil {
		url := f.cluster.ClientURL(1) + "/readyz"
		out, err := exec.Command("curl", "-fsS", "-o", os.DevNull, "-w", "%{time_total}", url).CombinedOutput()
		seconds, parseErr := strconv.ParseFloat(string(out), 64)
		if err != nil || parseErr != nil {
			f.t.Errorf("the probe printed %q and returned %v, want success", out, err)
		}
		slowest = max(slowest, seconds)
	}
	f.t.Logf("the burst took %v, and the slowest probe %.2f s", time.Since(began), slowest)
}

// Clients that keep reading lose neither their watches nor any changes, even alongside frozen clients and across a
// restart.
func TestFleetKeepsItsWatches(t *testing.T) {
	f := startFleet(t)
	f.addReaders(1000, 1)
	f.addFrozen(100)
	f.burst(2, 1, 1_000_000)
	f.addFrozen(100) // the member has disconnected most of the others
	f.burst(5, 100, 2_000)

	f.write(1, 1, 1_000_000) // most clients get this value from the history, after the restart
	f.cluster.Kill(1)
	f.startMember()
	f.addFrozen(100)
	f.burst(2_000, 1, 50)
}

// Small values also exhaust the memory for events if there are enough watches.
func TestFleetWithManyWatches(t *testing.T) {
	f := startFleet(t)
	f.addReaders(500, 50)
	f.burst(200, 1, 50)
}
