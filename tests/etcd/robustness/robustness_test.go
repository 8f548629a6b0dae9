// Package robustness runs etcd's robustness tests on a cluster with faults. etcd's test clients record all responses,
// and etcd's model checks whether they are correct.
//
// To run it, use make etcd SUITE=robustness. For a longer run, or to repeat the faults of a seed:
//
//	go test ./robustness -v -duration 5m -seed 17
package robustness

import (
	"context"
	"flag"
	"math/rand/v2"
	"net"
	"slices"
	"sync"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/tests/v3/robustness/client"
	"go.etcd.io/etcd/tests/v3/robustness/identity"
	"go.etcd.io/etcd/tests/v3/robustness/report"
	"go.etcd.io/etcd/tests/v3/robustness/traffic"
	"go.etcd.io/etcd/tests/v3/robustness/validate"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"
	"golang.org/x/sync/errgroup"
	"golang.org/x/time/rate"

	"pontoon/pontoontest"
	"pontoon/tests/etcd/node"
	"pontoon/tests/internal/harness"
)

var (
	duration = flag.Duration("duration", 15*time.Second, "how long each kind of traffic runs")
	seed     = flag.Uint64("seed", 0, "seed for the faults; zero selects a random one")
)

func TestRobustness(t *testing.T) {
	// A request without a response may have had an effect at any time, or none, and the model cannot check a thousand of
	// them. etcd's timeout is 200 ms, which half of the requests exceed on a busy machine.
	traffic.RequestTimeout = time.Second
	for name, kind := range map[string]traffic.Traffic{
		"Leases": traffic.EtcdPutDeleteLease, "Puts": traffic.EtcdPut, "Deletes": traffic.EtcdDelete,
		"Kubernetes": traffic.Kubernetes, "KubernetesCreateDelete": traffic.KubernetesCreateDelete,
	} {
		t.Run(name, func(t *testing.T) {
			for range 3 {
				if check(t, kind) {
					return
				}
			}
			t.Error("the history was incomplete in three runs")
		})
	}
}

// check runs one kind of traffic, and checks the responses. It returns false if the history is incomplete, because the
// traffic compacted revisions before a watch returned them, or because it ends before the last write.
func check(t *testing.T, kind traffic.Traffic) bool {
	random := newRandom(t)
	log := zaptest.NewLogger(t)
	c := start(t)

	ids, base := identity.NewIDProvider(), time.Now()
	workers, watchers := client.NewSet(ids, base), client.NewSet(ids, base)
	harness.Must(t, traffic.CheckEmptyDatabaseAtStart(t.Context(), log, c.etcd, workers))
	var listeners errgroup.Group
	last := make(chan int64, 1)
	listeners.Go(func() error {
		return client.CollectClusterWatchEvents(t.Context(), client.CollectClusterWatchEventsParam{
			Lg: zap.NewNop(), Endpoints: c.etcd, MaxRevisionChan: last, ClientSet: watchers,
		})
	})
	h := newHistory()
	for _, addr := range c.web {
		listeners.Go(func() error { return h.follow(t.Context(), addr) })
	}

	finish := make(chan struct{})
	work := startTraffic(t, kind, c.etcd, workers, finish)
	for end := time.After(*duration); c.fault(random, end); {
	}
	close(finish)
	work.Wait()
	end := time.Since(base)
	final, err := workers.NewClient(c.etcd)
	harness.Must(t, err)
	if _, err := final.Put(t.Context(), "end", "true"); err != nil { // the model requires a response to the last request
		t.Fatal("write after the last fault: ", err)
	}
	reports := workers.Reports()
	revision := report.OperationsMaxRevision(reports)
	last <- revision
	h.last.Store(revision)
	harness.Must(t, listeners.Wait())
	latest, err := c.client.Get(t.Context(), "end")
	harness.Must(t, err)
	if latest.Header.Revision > revision {
		t.Log("a write without a response took effect after the last request")
		return false
	}
	c.checkSameKeys(revision)

	stats := traffic.CalculateStats(reports, 0, end)
	t.Logf("%d requests, of which %d failed; %d revisions", stats.Successes+stats.Failures, stats.Failures, revision)
	reports = slices.Concat(reports, watchers.Reports())
	requests, err := h.requests(revision, reports)
	if err != nil {
		t.Log(err)
		return false
	}
	h.removeIneffective(reports)
	config := validate.Config{ExpectRevisionUnique: kind.ExpectUniqueRevision()}
	result := validate.ValidateAndReturnVisualize(log, config, reports, requests, 5*time.Minute)
	if err := result.Error(); err != nil {
		t.Error(err)
	}
	return true
}

// newRandom returns the random numbers for the faults, and logs their seed.
func newRandom(t *testing.T) *rand.Rand {
	seed := *seed
	if seed == 0 {
		seed = rand.Uint64N(1 << 32)
	}
	t.Logf("-seed %d", seed)
	return rand.New(rand.NewPCG(seed, 0))
}

// startTraffic starts clients, which run until finish is closed. Their number and rate are those of etcd's own tests.
func startTraffic(
	t *testing.T, kind traffic.Traffic, endpoints []string, clients *client.ClientSet, finish <-chan struct{},
) *sync.WaitGroup {
	var work sync.WaitGroup
	profile := traffic.KeyValueHigh
	limiter := rate.NewLimiter(rate.Limit(profile.MaximalQPS), profile.BurstableQPS)
	keys, objects := traffic.NewKeyStore(10, "key"), traffic.NewKubernetesStorage()
	for _, err := range []error{
		traffic.SimulateKeyValueTraffic(t.Context(), &work, &profile, endpoints, clients, kind, traffic.RunTrafficLoopParam{
			QPSLimiter: limiter, IDs: clients.IdentityProvider(), LeaseIDStorage: identity.NewLeaseIDStorage(),
			NonUniqueRequestConcurrencyLimiter: traffic.NewConcurrencyLimiter(profile.MaxNonUniqueRequestConcurrency),
			KeyStore:                           keys, Storage: objects, Finish: finish,
		}),
		traffic.SimulateWatchTraffic(t.Context(), &work, &traffic.WatchDefault, endpoints, clients, kind,
			traffic.RunWatchLoopParam{
				Config: traffic.WatchDefault, QPSLimiter: limiter, KeyStore: keys, Storage: objects,
				Finish: finish, Logger: zap.NewNop(),
			}),
		traffic.SimulateCompactionTraffic(t.Context(), &work, &traffic.CompactionDefault, endpoints, clients, kind,
			traffic.RunCompactLoopParam{Period: traffic.CompactionDefault.Period, Finish: finish}),
	} {
		harness.Must(t, err)
	}
	return &work
}

// cluster is a cluster of three members.
type cluster struct {
	t         *testing.T
	members   []*pontoontest.Member
	etcd, web []string  // addresses of the ports for etcd's API and for Pontoon's
	peers     []string  // the address that each member listens on for its peers
	links     [3]func() // stop forwarding from the member's peer URL to that address
	client    *clientv3.Client
}

// start starts a cluster, which runs until the test ends.
func start(t *testing.T) *cluster {
	t.Helper()
	p := pontoontest.New(t, pontoontest.WithMembers(3), pontoontest.WithFlags("--disk-reserve", "0"))
	c := &cluster{t: t, members: p.Members}
	for _, m := range c.members {
		c.etcd, c.web = append(c.etcd, harness.Address(m.EtcdURL)), append(c.web, harness.Address(m.URL))
		c.peers = append(c.peers, pontoontest.FreeAddress(t))
	}
	c.link(0, 1, 2)
	t.Cleanup(func() { c.cut(0, 1, 2) })
	c.run(0, 1, 2)
	var err error
	if c.client, err = clientv3.New(clientv3.Config{Endpoints: c.etcd, Logger: zap.NewNop()}); err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.client.Close() })
	return c
}

// run starts members, and returns when they are ready.
func (c *cluster) run(ids ...int) {
	for _, i := range ids {
		c.members[i].Start("--listen-peer", c.peers[i])
	}
	for _, i := range ids {
		c.members[i].WaitReady()
	}
}

// link connects members with their peers.
func (c *cluster) link(ids ...int) {
	for _, i := range ids {
		l, err := net.Listen("tcp", harness.Address(c.members[i].PeerURL))
		harness.Must(c.t, err)
		c.links[i] = node.Forward(l, c.peers[i])
	}
}

// cut disconnects members from their peers.
func (c *cluster) cut(ids ...int) {
	for _, i := range ids {
		c.links[i]()
	}
}

// end stops members with a signal.
func (c *cluster) end(by syscall.Signal, ids ...int) {
	c.signal(by, ids...)
	for _, i := range ids {
		c.members[i].Wait()
	}
}

func (c *cluster) signal(s syscall.Signal, ids ...int) {
	for _, i := range ids {
		c.members[i].Signal(s)
	}
}

// fault waits briefly, causes a fault on one or more members, and repairs it. It returns false when the time is over.
func (c *cluster) fault(random *rand.Rand, over <-chan time.Time) (more bool) {
	wait := func(limit time.Duration) bool { // waits for a random time up to the limit
		select {
		case <-over:
			return false
		case <-time.After(time.Duration(random.Int64N(int64(limit)))):
			return true
		}
	}
	kind := [...]string{"kill", "stop", "freeze", "cut", "lead"}[random.IntN(5)]
	some := random.Perm(len(c.members))[:[...]int{1, 1, 1, 2, 2, 3}[random.IntN(6)]]
	if !wait(2 * time.Second) {
		return false
	}
	c.t.Log(time.Now().Format("05.000"), kind, some)
	switch kind {
	case "kill":
		c.end(syscall.SIGKILL, some...)
		more = wait(time.Second)
		c.run(some...)
	case "stop":
		c.end(syscall.SIGTERM, some...)
		more = wait(time.Second)
		c.run(some...)
	case "freeze":
		c.signal(syscall.SIGSTOP, some...)
		more = wait(3 * time.Second)
		c.signal(syscall.SIGCONT, some...)
	case "cut":
		c.cut(some...)
		more = wait(3 * time.Second)
		c.link(some...)
	case "lead":
		more = true
		ctx, cancel := context.WithTimeout(c.t.Context(), 5*time.Second)
		defer cancel()
		if _, err := c.client.MoveLeader(ctx, uint64(some[0]+1)); err != nil {
			c.t.Log("could not transfer leadership: ", err)
		}
	}
	return more
}

// checkSameKeys checks that all members have the same data at a revision.
func (c *cluster) checkSameKeys(revision int64) {
	c.t.Helper()
	var first *clientv3.HashKVResponse
	for _, addr := range c.etcd {
		r, err := c.client.HashKV(c.t.Context(), addr, revision)
		harness.Must(c.t, err)
		if first == nil {
			first = r
		}
		if r.Hash != first.Hash || r.CompactRevision != first.CompactRevision {
			c.t.Errorf("members differ: %v, %v", r, first)
		}
	}
}
