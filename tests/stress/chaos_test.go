//go:build long && linux

package stress

import (
	"cmp"
	"flag"
	"fmt"
	"math/rand/v2"
	"strings"
	"syscall"
	"testing"
	"time"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

var (
	chaosSeed     = flag.Uint64("chaos.seed", 0, "TestProcessChaos, TestSoak: seed for the faults; zero selects a random one")
	chaosDuration = flag.Duration("chaos.duration", 0,
		"TestProcessChaos, TestProcessTransactions: how long to inject faults; zero injects each fault once")
)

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
	*harness.NetCluster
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
	{"kill the leader", func(x *chaos) { x.kill(x.Leader()) }},
	{"freeze the leader", func(x *chaos) { x.freeze(x.Leader()) }},
	{"the leader receives nothing", (*chaos).deafLeader},
	{"freeze a follower", func(x *chaos) { x.freeze(x.follower()) }},
	{"the leader sends nothing", (*chaos).muteLeader},
	{"kill a follower", func(x *chaos) { x.kill(x.follower()) }},
	{"disconnect one follower from the leader", (*chaos).partialPartition},
	{"take down the leader's link", (*chaos).unplugLeader},
	{"disconnect a minority with the leader", (*chaos).minority},
	{"kill the leader while new connections fail", (*chaos).killWithoutNewConnections},
	{"kill all members", (*chaos).killAllMembers},
}

// follower returns a random follower.
func (x *chaos) follower() int {
	others := x.Others(x.Leader())
	return others[x.r.IntN(len(others))]
}

// longerThanElection is a time after which a follower without a leader has started an election.
const longerThanElection = 1100 * time.Millisecond

// waitForWrites waits for more successful writes, and checks the longest gap between writes since at, when a fault
// started.
func (x *chaos) waitForWrites(at time.Time, writes int) {
	x.T.Helper()
	x.c.WaitForWrites(writes)
	x.c.CheckGap(at, x.maxGap)
}

// waitForNewLeader waits until all members of a group report the same leader, which is not old.
func waitForNewLeader(s *harness.Cluster, old int, group []int) {
	s.T.Helper()
	poll.Until(s.T, fmt.Sprintf("a leader other than %d", old), func() bool {
		leader := s.CommonLeader(group)
		return leader != 0 && leader != old
	})
}

// waitUntilHealthy waits until every member answers linearizable reads.
func (x *chaos) waitUntilHealthy() {
	x.T.Helper()
	at := time.Now()
	x.WaitReady(x.IDs()...)
	x.Leader()
	x.c.avoid()
	x.T.Logf("  all members are ready %v after the fault ended", time.Since(at).Round(time.Millisecond))
}

func (x *chaos) kill(id int) {
	at := time.Now()
	x.Kill(id)
	x.waitForWrites(at, 30)
	x.Spawn(id)
}

// killWithoutNewConnections checks that an election needs only the connections that are open.
func (x *chaos) killWithoutNewConnections() {
	for at := time.Now(); time.Since(at) < longerThanElection; { // the members reconnect after the previous fault
		x.c.WaitForWrites(10)
	}
	x.AllowNewConnections(false)
	leader, at := x.Leader(), time.Now()
	x.Kill(leader)
	waitForNewLeader(x.Cluster, leader, x.Others(leader))
	x.waitForWrites(at, 30)
	x.AllowNewConnections(true)
	x.Spawn(leader)
}

func (x *chaos) killAllMembers() {
	x.KillAll()
	for _, id := range x.IDs() {
		x.Spawn(id)
	}
	x.c.WaitForWrites(30)
}

// freeze stops a process for longer than an election takes.
func (x *chaos) freeze(id int) {
	x.T.Helper()
	at, leads := time.Now(), x.Leader() == id
	x.c.avoid(id)
	x.Procs[id].Signal(syscall.SIGSTOP)
	if leads {
		waitForNewLeader(x.Cluster, id, x.Others(id))
	}
	x.waitForWrites(at, 30)
	for time.Since(at) < longerThanElection {
		x.c.WaitForWrites(10)
	}
	x.Procs[id].Signal(syscall.SIGCONT)
}

// deafLeader drops all messages to the leader. Because the others still receive its heartbeats, they do not start an
// election until the leader steps down, which requires raft's CheckQuorum.
func (x *chaos) deafLeader() {
	leader := x.Leader()
	x.isolateLeader(leader, routes(x.Others(leader), []int{leader}))
}

// muteLeader drops all messages from the leader.
func (x *chaos) muteLeader() {
	leader := x.Leader()
	x.isolateLeader(leader, routes([]int{leader}, x.Others(leader)))
}

// minority separates the leader and all but a majority of the members from the others.
func (x *chaos) minority() {
	leader := x.Leader()
	others := x.Others(leader)
	few := append([]int{leader}, others[:(len(others)-1)/2]...)
	rest := others[(len(others)-1)/2:]
	x.T.Logf("  members %v are separated from %v", few, rest)
	x.c.avoid(few...)
	x.whileCut(append(routes(few, rest), routes(rest, few)...), func() {
		at := time.Now()
		waitForNewLeader(x.Cluster, leader, rest)
		x.waitForWrites(at, 30)
	})
}

// isolateLeader cuts routes to or from the leader, and checks that the other members elect a new one and the old one
// steps down.
func (x *chaos) isolateLeader(leader int, cut [][2]int) {
	x.T.Helper()
	x.c.avoid(leader)
	x.whileCut(cut, func() {
		at := time.Now()
		waitForNewLeader(x.Cluster, leader, x.Others(leader))
		x.waitForWrites(at, 30)
		poll.Until(x.T, "the old leader to step down", func() bool {
			st, err := x.Procs[leader].TryStatus()
			return err == nil && int(st.Leader) != leader
		})
	})
}

// whileCut runs f while these routes are cut.
func (x *chaos) whileCut(cut [][2]int, f func()) {
	for _, w := range cut {
		x.Cut(w[0], w[1])
	}
	f()
	for _, w := range cut {
		x.Restore(w[0], w[1])
	}
}

func (x *chaos) unplugLeader() {
	leader := x.Leader()
	at := time.Now()
	x.c.avoid(leader)
	x.SetLink(leader, "down")
	waitForNewLeader(x.Cluster, leader, x.Others(leader))
	x.waitForWrites(at, 30)
	x.SetLink(leader, "up")
	for _, id := range x.Others(leader) { // the MAC addresses were lost with the link
		x.Restore(leader, id)
	}
}

// partialPartition disconnects one follower from the leader, while both can reach all other members. The follower must
// not win an election or cause one, because the others still receive messages from their leader. This requires raft's
// PreVote and CheckQuorum.
func (x *chaos) partialPartition() {
	harness.TryFiveTimes(x.T, "keep the leader although one follower cannot reach it", func() bool {
		leader := x.Leader()
		lonely := x.follower()
		before := x.Procs[leader].Status()
		x.c.avoid(lonely)
		x.whileCut(append(routes([]int{leader}, []int{lonely}), routes([]int{lonely}, []int{leader})...), func() {
			at := time.Now()
			poll.Until(x.T, "the follower to lose its leader", func() bool {
				st, err := x.Procs[lonely].TryStatus()
				return err == nil && int(st.Leader) != leader
			})
			x.waitForWrites(at, 30)
			for time.Since(at) < longerThanElection+500*time.Millisecond { // it tries to start elections
				x.c.WaitForWrites(10)
			}
		})
		x.waitUntilHealthy() // if the follower had increased its term, the leader would step down now
		after, err := x.Procs[leader].TryStatus()
		x.T.Logf("  leader %d of term %d, and then %d of term %d (%v)", leader, before.Term, after.Leader, after.Term, err)
		return err == nil && after.Term == before.Term && int(after.Leader) == leader
	})
}

// The MTU between members may be smaller than they know. Such a network silently drops larger packets.
func TestProcessSmallMTU(t *testing.T) {
	t.Parallel()
	s := harness.NewNetCluster(t, 3)
	for _, id := range s.IDs() {
		// Otherwise the kernel would pass on several packets as one, whatever its size.
		s.Namespaces[id-1].IP("link set peers gso_max_segs 1")
		s.Hub.IP("link set peers%d mtu 1300", id)
	}
	s.Start(s.IDs()...)
	for _, id := range s.IDs() {
		s.Procs[id].Put(fmt.Sprint("large", id), strings.Repeat("x", 100_000))
	}
}

// TestProcessChaos injects each fault into a cluster of five, while clients record their requests and the responses.
// Then it checks that the history is linearizable. With -chaos.duration, it injects random faults for that time.
func TestProcessChaos(t *testing.T) {
	t.Parallel()
	s := harness.NewNetCluster(t, 5)
	s.Start(s.IDs()...)
	seed := cmp.Or(*chaosSeed, rand.Uint64())
	t.Logf("to repeat: go test -tags long -run TestProcessChaos ./tests/stress -chaos.duration %v -chaos.seed %d", *chaosDuration, seed)
	r := rand.New(rand.NewPCG(seed, 0))
	began := time.Now()
	injected := int64(0) // number of faults; each uses new keys, because a history starts without them
	for done := false; !done; done = *chaosDuration == 0 || time.Since(began) > *chaosDuration || t.Failed() {
		c := newClients(s.Cluster, r.Uint64(), injected, historyPause)
		x := &chaos{NetCluster: s, c: c, r: r, maxGap: harness.MaxWriteGap}
		x.c.WaitForWrites(30)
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
