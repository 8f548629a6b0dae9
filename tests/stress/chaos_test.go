//go:build long && linux

package stress

import (
	"cmp"
	"encoding/json"
	"flag"
	"fmt"
	"math/rand/v2"
	"net/http"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"pontoon/api"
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
	c        *clients
	r        *rand.Rand
	maxGap   time.Duration // longest acceptable time without a write
	survivor int           // a member that only the faults with notInSoak may kill; zero means none
	restart  func(id int, flags ...string) *harness.Process
}

// fault is a kind of failure. inject causes it, checks that the cluster makes progress, and repairs everything.
type fault struct {
	name   string
	inject func(x *chaos)
	// notInSoak is set if the fault kills the survivor, or if its checks need a fast machine and no other faults. The
	// soak test guarantees neither.
	notInSoak bool
}

// faults are the faults of TestProcessChaos and TestSoak.
var faults = []fault{
	{name: "kill the leader", inject: (*chaos).killLeader},
	{name: "freeze the leader", inject: func(x *chaos) { x.freeze(x.Leader()) }},
	{name: "the leader receives nothing", inject: (*chaos).deafLeader},
	{name: "freeze a follower", inject: func(x *chaos) { x.freeze(x.follower()) }},
	{name: "the leader sends nothing", inject: (*chaos).muteLeader},
	{name: "kill a follower", inject: (*chaos).killFollower},
	{name: "disconnect one follower from the leader", inject: (*chaos).partialPartition, notInSoak: true},
	{name: "take down the leader's link", inject: (*chaos).unplugLeader},
	{name: "disconnect a minority with the leader", inject: (*chaos).minority},
	{name: "kill the leader while new connections fail", inject: (*chaos).killWithoutNewConnections, notInSoak: true},
	{name: "kill a majority", inject: (*chaos).killMajority},
	{name: "kill all members", inject: (*chaos).killAllMembers, notInSoak: true},
}

// follower returns a random follower.
func (x *chaos) follower() int {
	return pick(x.r, x.Others(x.Leader()))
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

// kill kills members at the same time, and restarts them. If it kills only one, the others must accept writes
// in between.
func (x *chaos) kill(ids ...int) {
	at := time.Now()
	x.Kill(ids...)
	if len(ids) == 1 {
		x.waitForWrites(at, 30)
	}
	for _, id := range ids {
		x.restart(id)
	}
}

// killable returns all members except the survivor.
func (x *chaos) killable() []int {
	return slices.DeleteFunc(x.IDs(), func(id int) bool { return id == x.survivor })
}

// killLeader kills the leader. If that is the survivor, it transfers leadership first.
func (x *chaos) killLeader() {
	transferee := pick(x.r, x.killable()) // even if it is not needed, so that later choices depend only on the seed
	leader := x.Leader()
	if leader == x.survivor {
		x.lead(transferee)
		leader = transferee
	}
	x.kill(leader)
}

func (x *chaos) killFollower() {
	leader := x.Leader()
	followers := slices.DeleteFunc(x.killable(), func(id int) bool { return id == leader })
	x.kill(pick(x.r, followers))
}

func (x *chaos) killMajority() {
	majority := len(x.IDs())/2 + 1
	x.kill(x.killable()[:majority]...)
	x.c.WaitForWrites(30)
}

func (x *chaos) killAllMembers() {
	x.kill(x.IDs()...)
	x.c.WaitForWrites(30)
}

// lead asks the survivor to transfer leadership to a member.
func (x *chaos) lead(id int) {
	x.insist(x.survivor, http.MethodPost, "/v1/leader", fmt.Sprintf(`{"to":%d}`, id), http.StatusNoContent)
}

// insist repeats a request to a member until the response has the status, or the error code which shows that an
// earlier attempt has taken effect.
func (x *chaos) insist(id int, method, target, body string, status int, done ...api.Code) (a harness.Reply) {
	logged := ""
	poll.Until(x.T, fmt.Sprintf("%s %s to return %v", method, target, status), func() bool {
		var err error
		var e api.Error
		a, err = x.Procs[id].Send(x.T.Context(), method, target, body, "Accept", "application/json")
		if a.Status == status {
			return true
		}
		if json.Unmarshal([]byte(a.Body), &e) == nil && slices.Contains(done, e.Code) {
			return true
		}
		if result := fmt.Sprintf("%d %s (%v)", a.Status, e.Detail, err); result != logged {
			x.T.Logf("  repeating %s %s: %s", method, target, result)
			logged = result
		}
		return false
	})
	return a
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
	x.restart(leader)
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
		x := &chaos{NetCluster: s, c: c, r: r, maxGap: harness.MaxWriteGap, restart: s.Spawn}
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
