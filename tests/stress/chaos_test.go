//go:build linux

package tests

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"os/exec"
	"runtime"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

// These tests run real processes on a real network with faults. Every member has its own network namespace. Its peers
// reach it over one bridge, and its clients over another, which has no faults, so that the tests also see the responses
// of disconnected members.
//
// The namespaces have no names. They exist as long as a process runs in them or a descriptor here is open, so nothing
// is left when the tests end, even if they are killed.

var chaosSeed = flag.Uint64("chaos.seed", 0, "TestProcessChaos, TestSoak: seed for the faults; 0: random")

// Linux sends Pdeathsig when the thread that started the process ends. The threads of the tests exist until the tests
// end (see onThread).
func init() { launchAttr.Pdeathsig = syscall.SIGKILL }

// netns is a network namespace. Its open descriptor keeps it alive.
type netns struct{ f *os.File }

const ownNetns = "/proc/thread-self/ns/net"

// newNetns creates an empty namespace.
func newNetns() (ns netns, err error) {
	err = onThread(func() error {
		if err := unix.Unshare(unix.CLONE_NEWNET); err != nil {
			return fmt.Errorf("could not create a network namespace: %w (it requires root)", err)
		}
		ns.f, err = os.Open(ownNetns)
		return err
	})
	return ns, err
}

// do runs f inside the namespace. Processes and connections that f opens stay there.
func (ns netns) do(f func() error) error {
	return onThread(func() error {
		if err := unix.Setns(int(ns.f.Fd()), unix.CLONE_NEWNET); err != nil {
			return err
		}
		return f()
	})
}

// onThread runs f on a thread that f may move to another network namespace, and then moves the thread back. If that
// fails, the thread ends with its goroutine.
func onThread(f func() error) (err error) {
	runtime.LockOSThread()
	original, err := os.Open(ownNetns)
	if err != nil {
		runtime.UnlockOSThread()
		return err
	}
	defer func() {
		restoreErr := unix.Setns(int(original.Fd()), unix.CLONE_NEWNET)
		if err = errors.Join(err, restoreErr, original.Close()); restoreErr == nil {
			runtime.UnlockOSThread()
		}
	}()
	return f()
}

// ip runs the command ip inside the namespace, once for each line of arguments.
func (ns netns) ip(lines string) error {
	return ns.do(func() error {
		for line := range strings.Lines(lines) {
			args := strings.Fields(line)
			if len(args) == 0 {
				continue
			}
			cmd := exec.Command("ip", args...)
			cmd.ExtraFiles = []*os.File{ns.f}
			if out, err := cmd.CombinedOutput(); err != nil {
				return fmt.Errorf("ip %s: %w: %s", strings.TrimSpace(line), err, out)
			}
		}
		return nil
	})
}

// netCluster is a cluster in which each member has its own network namespace. Member i has the address 10.1.0.i for its
// peers and 10.2.0.i for its clients.
type netCluster struct {
	*cluster
	hub     netns        // has the bridges, and the clients
	members []netns      // namespace of member i+1
	web     *http.Client // connects from the hub
}

func clientURL(id int) string { return fmt.Sprintf("http://10.2.0.%d:2379", id) }

func peerAddr(id int) string { return fmt.Sprintf("10.1.0.%d", id) }

// newNetCluster creates the network for n members, or skips the test if this machine cannot.
func newNetCluster(t *testing.T, n int, flags ...string) *netCluster {
	t.Helper()
	if _, err := exec.LookPath("ip"); err != nil {
		t.Skip("needs the command ip (iproute2), which is not installed")
	}
	hub, err := newNetns()
	if errors.Is(err, unix.EPERM) {
		t.Skipf("needs root to create networks: %v", err)
	} else if err != nil {
		t.Fatal(err)
	}
	return newNetClusterAt(t, hub, n, flags...)
}

// newNetClusterAt is like newNetCluster, with an existing namespace as the hub.
func newNetClusterAt(t *testing.T, hub netns, n int, flags ...string) *netCluster {
	t.Helper()
	s := &netCluster{
		hub:     hub,
		cluster: &cluster{t: t, dir: t.TempDir(), flags: flags, listed: n, nodes: map[int]*process{}},
	}
	t.Cleanup(func() {
		for _, ns := range append(s.members, hub) {
			ns.f.Close()
		}
	})
	must(t, hub.ip(`link set lo up
		link add peers type bridge
		link add clients type bridge
		link set peers up
		link set clients up
		addr add 10.2.0.254/24 dev clients`))
	for id := 1; id <= n; id++ {
		ns, err := newNetns()
		must(t, err)
		s.members = append(s.members, ns)
		for i, bridge := range []string{"peers", "clients"} {
			// The command refers to the other namespace by its descriptor in this process.
			must(t, hub.ip(fmt.Sprintf(`link add %[1]s%[2]d type veth peer name %[1]s address %[3]s netns /proc/%[4]d/fd/%[5]d
				link set %[1]s%[2]d master %[1]s
				link set %[1]s%[2]d up`, bridge, id, macAddress(i+1, id), os.Getpid(), ns.f.Fd())))
		}
		must(t, ns.ip(fmt.Sprintf(`link set lo up
			addr add %s/24 dev peers
			addr add 10.2.0.%d/24 dev clients
			link set peers up
			link set clients up`, peerAddr(id), id)))
		s.peers = append(s.peers, "http://"+peerAddr(id)+":2380")
		s.ports = append(s.ports, 2379)
	}
	dial := func(ctx context.Context, network, addr string) (c net.Conn, err error) {
		err = hub.do(func() (err error) { c, err = (&net.Dialer{}).DialContext(ctx, network, addr); return err })
		return c, err
	}
	s.web = &http.Client{
		Timeout:   1500 * time.Millisecond,
		Transport: &http.Transport{MaxIdleConnsPerHost: 64, DialContext: dial},
	}
	return s
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// macAddress returns the fixed MAC address of a member's interface, from which restore restores a route.
func macAddress(net, id int) string { return fmt.Sprintf("02:00:00:00:%02d:%02d", net, id) }

func (s *netCluster) spawn(id int) *process {
	s.t.Helper()
	program(s.t)
	var p *process
	if err := s.members[id-1].do(func() error { p = s.cluster.spawn(id, "--insecure"); return nil }); err != nil {
		s.t.Fatal(err)
	}
	p.url, p.via = clientURL(id), s.web
	return p
}

func (s *netCluster) start(ids ...int) {
	s.t.Helper()
	for _, id := range ids {
		s.spawn(id)
	}
	for _, id := range ids {
		s.nodes[id].ready()
	}
}

func (s *netCluster) ids() (ids []int) {
	for i := range s.listed {
		ids = append(ids, i+1)
	}
	return ids
}

// cut drops every packet from one member to another. Neither of them gets an error, because the sender has a wrong MAC
// address for the receiver.
func (s *netCluster) cut(from, to int) { s.setRoute(from, to, "02:00:00:00:99:99") }

// restore undoes cut.
func (s *netCluster) restore(from, to int) { s.setRoute(from, to, macAddress(1, to)) }

func (s *netCluster) setRoute(from, to int, address string) {
	s.t.Helper()
	err := s.members[from-1].ip(fmt.Sprintf("neigh replace %s lladdr %s dev peers nud permanent", peerAddr(to), address))
	if err != nil {
		s.t.Fatal(err)
	}
}

// setLink sets a member's link to its peers up or down. Unlike cut, the member notices this.
func (s *netCluster) setLink(id int, state string) {
	s.t.Helper()
	if err := s.members[id-1].ip("link set peers " + state); err != nil {
		s.t.Fatal(err)
	}
}

// routes returns all pairs of a member in from and another one in to.
func routes(from, to []int) (out [][2]int) {
	for _, f := range from {
		for _, t := range to {
			if f != t {
				out = append(out, [2]int{f, t})
			}
		}
	}
	return out
}

// chaos injects faults into a cluster that has clients.
type chaos struct {
	*netCluster
	c      *clients
	r      *rand.Rand
	maxGap time.Duration // longest acceptable time without a write
}

// fault is a kind of failure. inject causes it, checks that the cluster makes progress, and repairs everything.
type fault struct {
	name   string
	inject func(x *chaos)
}

var faults = []fault{
	{"kill the leader", (*chaos).killLeader},
	{"freeze the leader", func(x *chaos) { x.freeze(x.leader()) }},
	{"the leader receives nothing", (*chaos).deafLeader},
	{"freeze a follower", func(x *chaos) { x.freeze(x.follower()) }},
	{"the leader sends nothing", (*chaos).muteLeader},
	{"kill a follower", (*chaos).killFollower},
	{"disconnect one follower from the leader", (*chaos).partialPartition},
	{"take down the leader's link", (*chaos).unplugLeader},
	{"disconnect a minority with the leader", (*chaos).minority},
	{"kill all members", (*chaos).killAllMembers},
}

// follower returns a random follower.
func (x *chaos) follower() int {
	others := x.others(x.leader())
	return others[x.r.IntN(len(others))]
}

// longerThanElection is a time after which a follower without a leader has started an election.
const longerThanElection = 1100 * time.Millisecond

// waitForWrites waits for more successful writes, and checks the longest gap between writes since at, when a fault
// started.
func (x *chaos) waitForWrites(at time.Time, writes int) {
	x.t.Helper()
	x.c.waitForWrites(writes)
	gap := x.c.longestGap(at)
	x.t.Logf("  longest gap between writes %v", gap.Round(time.Millisecond))
	if gap > x.maxGap {
		x.t.Errorf("no write for %v", gap)
	}
}

// waitForNewLeader waits until all members of a group report the same leader, which is not old.
func (x *chaos) waitForNewLeader(old int, group []int) (leader int) {
	x.t.Helper()
	at := time.Now()
	waitFor(x.t, fmt.Sprintf("a leader other than %d", old), func() bool {
		for i, id := range group {
			st, err := x.nodes[id].status()
			if err != nil || st.Leader == 0 || int(st.Leader) == old || i > 0 && int(st.Leader) != leader {
				return false
			}
			leader = int(st.Leader)
		}
		return true
	})
	x.t.Logf("  member %d is the leader after %v", leader, time.Since(at).Round(time.Millisecond))
	return leader
}

// waitUntilHealthy waits until every member answers linearizable reads.
func (x *chaos) waitUntilHealthy() {
	x.t.Helper()
	at := time.Now()
	for _, id := range x.ids() {
		x.nodes[id].ready()
	}
	x.leader()
	x.c.avoid()
	x.t.Logf("  all members are ready %v after the fault ended", time.Since(at).Round(time.Millisecond))
}

func (x *chaos) killLeader() {
	leader := x.leader()
	at := time.Now()
	x.nodes[leader].crash()
	x.waitForWrites(at, 30)
	x.spawn(leader)
}

func (x *chaos) killFollower() {
	id, at := x.follower(), time.Now()
	x.nodes[id].crash()
	x.waitForWrites(at, 30)
	x.spawn(id)
}

func (x *chaos) killAllMembers() {
	for _, id := range x.ids() {
		x.nodes[id].signal(syscall.SIGKILL)
	}
	for _, id := range x.ids() {
		x.nodes[id].wait()
	}
	for _, id := range x.ids() {
		x.spawn(id)
	}
	x.c.waitForWrites(30)
}

// freeze stops a process for longer than an election takes.
func (x *chaos) freeze(id int) {
	x.t.Helper()
	at, leads := time.Now(), x.leader() == id
	x.c.avoid(id)
	x.nodes[id].signal(syscall.SIGSTOP)
	if leads {
		x.waitForNewLeader(id, x.others(id))
	}
	x.waitForWrites(at, 30)
	for time.Since(at) < longerThanElection {
		x.c.waitForWrites(10)
	}
	x.nodes[id].signal(syscall.SIGCONT)
}

// deafLeader drops all messages to the leader. Because the others still receive its heartbeats, they do not start an
// election until the leader steps down, which requires raft's CheckQuorum.
func (x *chaos) deafLeader() {
	leader := x.leader()
	x.isolateLeader(leader, routes(x.others(leader), []int{leader}))
}

// muteLeader drops all messages from the leader.
func (x *chaos) muteLeader() {
	leader := x.leader()
	x.isolateLeader(leader, routes([]int{leader}, x.others(leader)))
}

// minority separates the leader and all but a majority of the members from the others.
func (x *chaos) minority() {
	leader := x.leader()
	others := x.others(leader)
	few := append([]int{leader}, others[:(len(others)-1)/2]...)
	rest := others[(len(others)-1)/2:]
	x.t.Logf("  members %v are separated from %v", few, rest)
	x.c.avoid(few...)
	x.whileCut(append(routes(few, rest), routes(rest, few)...), func() {
		at := time.Now()
		x.waitForNewLeader(leader, rest)
		x.waitForWrites(at, 30)
	})
}

// isolateLeader cuts routes to or from the leader, and checks that the other members elect a new one and the old one
// steps down.
func (x *chaos) isolateLeader(leader int, cut [][2]int) {
	x.t.Helper()
	x.c.avoid(leader)
	x.whileCut(cut, func() {
		at := time.Now()
		x.waitForNewLeader(leader, x.others(leader))
		x.waitForWrites(at, 30)
		waitFor(x.t, "the old leader to step down", func() bool {
			st, err := x.nodes[leader].status()
			return err == nil && int(st.Leader) != leader
		})
	})
}

// whileCut runs f while these routes are cut.
func (x *chaos) whileCut(cut [][2]int, f func()) {
	for _, w := range cut {
		x.cut(w[0], w[1])
	}
	f()
	for _, w := range cut {
		x.restore(w[0], w[1])
	}
}

func (x *chaos) unplugLeader() {
	leader := x.leader()
	at := time.Now()
	x.c.avoid(leader)
	x.setLink(leader, "down")
	x.waitForNewLeader(leader, x.others(leader))
	x.waitForWrites(at, 30)
	x.setLink(leader, "up")
	for _, id := range x.others(leader) { // the MAC addresses were lost with the link
		x.restore(leader, id)
	}
}

// partialPartition disconnects one follower from the leader, while both can reach all other members. The follower must
// not win an election or cause one, because the others still receive messages from their leader. This requires raft's
// PreVote and CheckQuorum.
func (x *chaos) partialPartition() {
	tryFiveTimes(x.t, "keep the leader although one follower cannot reach it", func() bool {
		leader := x.leader()
		lonely := x.follower()
		before, err := x.nodes[leader].status()
		if err != nil {
			x.t.Fatal(err)
		}
		x.c.avoid(lonely)
		x.whileCut(append(routes([]int{leader}, []int{lonely}), routes([]int{lonely}, []int{leader})...), func() {
			at := time.Now()
			waitFor(x.t, "the follower to lose its leader", func() bool {
				st, err := x.nodes[lonely].status()
				return err == nil && int(st.Leader) != leader
			})
			x.waitForWrites(at, 30)
			for time.Since(at) < longerThanElection+500*time.Millisecond { // it tries to start elections
				x.c.waitForWrites(10)
			}
		})
		x.waitUntilHealthy() // if the follower had increased its term, the leader would step down now
		after, err := x.nodes[leader].status()
		x.t.Logf("  leader %d of term %d, and then %d of term %d (%v)", leader, before.Term, after.Leader, after.Term, err)
		return err == nil && after.Term == before.Term && int(after.Leader) == leader
	})
}

// The MTU between members may be smaller than they know. Such a network silently drops larger packets.
func TestProcessSmallMTU(t *testing.T) {
	t.Parallel()
	s := newNetCluster(t, 3)
	for _, id := range s.ids() {
		// Otherwise the kernel would pass on several packets as one, whatever its size.
		err := s.members[id-1].ip("link set peers gso_max_segs 1")
		if err = errors.Join(err, s.hub.ip(fmt.Sprintf("link set peers%d mtu 1300", id))); err != nil {
			t.Fatal(err)
		}
	}
	s.start(s.ids()...)
	for _, id := range s.ids() {
		s.nodes[id].put(fmt.Sprint("large", id), strings.Repeat("x", 100_000))
	}
}

// TestProcessChaos injects each fault into a cluster of five, while clients record their requests and the responses.
// Then it checks that the history is linearizable. With -chaos.duration, it injects random faults for that time.
func TestProcessChaos(t *testing.T) {
	t.Parallel()
	s := newNetCluster(t, 5)
	s.start(s.ids()...)
	var urls []string
	for _, id := range s.ids() {
		urls = append(urls, clientURL(id))
	}
	seed := *chaosSeed
	if seed == 0 {
		seed = rand.Uint64()
	}
	t.Logf("to repeat: go test -run TestProcessChaos ./tests -chaos.duration %v -chaos.seed %d", *chaosDuration, seed)
	r := rand.New(rand.NewPCG(seed, 0))
	began := time.Now()
	injected := int64(0) // number of faults; each uses new keys, because a history starts without them
	for done := false; !done; done = *chaosDuration == 0 || time.Since(began) > *chaosDuration || t.Failed() {
		c := newClients(t, r.Uint64(), injected, historyPause, s.web, urls)
		x := &chaos{netCluster: s, c: c, r: r, maxGap: maxWriteGap}
		x.c.waitForWrites(30)
		for _, f := range faults {
			if *chaosDuration > 0 {
				f = faults[r.IntN(len(faults))]
			}
			t.Logf("%6.1fs %s", time.Since(began).Seconds(), f.name)
			x.c.round.Store(injected)
			injected++
			f.inject(x)
			x.waitUntilHealthy()
		}
		x.c.verify()
	}
	t.Logf("took %v", time.Since(began).Round(time.Second))
}

// To rafthttp, the statuses 403 and 410 mean that this member was removed. If a proxy, or another program at a peer's
// port, returns them, the member must not exit: its data directory would be marked as removed, and could not be used
// again.
func TestProcessForbiddenIsNotRemoved(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	s.start(1, 2, 3)
	s.nodes[3].stop()
	delete(s.nodes, 3)
	l, err := net.Listen("tcp", strings.TrimPrefix(s.peers[2], "http://"))
	if err != nil {
		t.Fatal(err)
	}
	var responses atomic.Int32
	srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		n := responses.Add(1)
		http.Error(w, "no", []int{http.StatusForbidden, http.StatusGone}[n%2])
	})}
	go func() { _ = srv.Serve(l) }()
	defer srv.Close()
	waitFor(t, "40 such responses", func() bool { return responses.Load() > 40 })
	for id, p := range s.nodes {
		if !p.running() {
			t.Fatalf("member %d has exited", id)
		}
	}
	s.nodes[1].put("my-key", "here")
}
