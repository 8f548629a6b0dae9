package swap

import (
	"crypto/x509"
	"flag"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/internal/testing/poll"
	"pontoon/tests/etcd/launch"
	"pontoon/tests/internal/harness"
)

var seedFlag = flag.Uint64("seed", rand.Uint64(), "`seed` for the moments at which TestCrashes kills Pontoon")

// waitingForMajority is what a swapped member logs while etcd still has a majority.
const waitingForMajority = "waiting until a majority of etcd's voters run Pontoon"

// swapMinority swaps a member that does not complete a majority, and checks that etcd continues without it.
func (w *writers) swapMinority(m *member) {
	w.Helper()
	m.swap()
	m.waitForLog(waitingForMajority)
	w.waitForProgress()
	if m.Ready() {
		w.Fatalf("%s is ready, although a majority runs etcd", m.Name)
	}
}

// swapAll swaps three voters, one at a time.
func (w *writers) swapAll() {
	w.Helper()
	w.swapMinority(w.members[0])

	w.members[1].stop()
	launch.Start(w.pontoon, w.members[1])
	w.waitForProgress()

	w.members[2].waitForEtcdExit()
	launch.Start(w.pontoon, w.members[2])
	w.waitForProgress()
}

func (c *cluster) checkRoster(want []string) {
	c.Helper()
	if got := c.members[0].roster(); !slices.Equal(got, want) {
		c.Errorf("the members are\n%s\nwant\n%s", strings.Join(got, "\n"), strings.Join(want, "\n"))
	}
}

// The learner is swapped first, and must not count toward a majority. Members keep their IDs, and a lease keeps its
// key.
func TestRollingSwap(t *testing.T) {
	c := newCluster(t)
	c.tls.Peers = launch.NewCertificate(t, t.TempDir(), x509.Certificate{})
	c.create(3)
	learner := c.addLearner(c.etcd)
	roster := c.members[0].roster()
	client := c.members[1].Client
	lease, err := client.Grant(t.Context(), 600)
	harness.Must(t, err)
	_, err = client.Put(t.Context(), "leased", "", clientv3.WithLease(lease.ID))
	harness.Must(t, err)

	w := c.write()
	w.swapMinority(learner)
	w.swapAll()
	learner.WaitForReads(clientv3.WithSerializable())
	c.checkRoster(roster)
	c.promote(learner)
	w.finish(c.members...)
	w.logPause()

	ttl, err := client.TimeToLive(t.Context(), lease.ID, clientv3.WithAttachedKeys())
	if err != nil || ttl.GrantedTTL != lease.TTL || len(ttl.Keys) != 1 {
		t.Errorf("the lease is %+v, %v; want a TTL of %d and one key", ttl, err, lease.TTL)
	}
}

// The cluster grows as kubeadm's does. In etcd 3.5.15, its database then shows the promoted members as learners, so the
// first member seems to be a majority.
func TestGrownCluster(t *testing.T) {
	c := newCluster(t)
	c.bootstrap(1)
	for range 2 {
		c.promote(c.addLearner(c.firstEtcd))
	}
	roster := c.members[0].roster()
	c.restart()

	w := c.write()
	w.swapAll()
	w.finish(c.members...)
	w.logPause()
	c.checkRoster(roster)
}

// After a crash, the most recent writes are only in etcd's log.
func TestAllKilled(t *testing.T) {
	for name, flags := range map[string][]string{"without snapshots": nil, "with snapshots": {"--snapshot-count=70"}} {
		t.Run(name, func(t *testing.T) {
			c := startEtcd(t, flags...)
			w := c.write()
			w.waitForProgress()
			killAll(c.members...)
			launch.Start(c.pontoon, c.members...)
			w.finish(c.members...)
		})
	}
}

// Two of three voters are enough, even if one of them is outdated. The dead voter exits if it comes back running etcd,
// and can be swapped later.
func TestDeadVoter(t *testing.T) {
	c := startEtcd(t)
	outdated, current, dead := c.members[0], c.members[1], c.members[2]
	if c.idOf(outdated) < c.idOf(current) { // the outdated member must not lose just because of its ID
		outdated, current = current, outdated
	}
	w := c.write()
	outdated.Kill()
	w.waitForProgress()
	killAll(current, dead)
	launch.Start(c.pontoon, outdated, current)
	w.waitForProgress()
	w.check(outdated, current)

	dead.Launch(c.etcd)
	dead.waitForEtcdExit()
	poll.Until(t, "a log message about the etcd member", func() bool { // it may have reached only one of the two
		return strings.Contains(outdated.Stderr()+current.Stderr(), "is still running etcd and was told to exit")
	})
	w.waitForProgress()
	launch.Start(c.pontoon, dead)
	w.finish(c.members...)
}

// A voter that never returns can be removed and replaced.
func TestReplaceDeadVoter(t *testing.T) {
	c := startEtcd(t)
	w := c.write()
	killAll(c.members...)
	launch.Start(c.pontoon, c.members[:2]...)
	c.remove(c.members[2])
	c.promote(c.addLearner(c.pontoon))
	w.finish(c.members...)
}

// After a swap, the cluster moves to other machines while clients are writing. The new members, none of which has ever
// had etcd's files, can restart on their own.
func TestReplaceAllMembers(t *testing.T) {
	c := startEtcd(t)
	w := c.write()
	w.swapAll()
	for _, old := range slices.Clone(c.members) {
		added := c.addLearner(c.pontoon)
		c.promote(added)
		w.add(added)
		c.remove(old)
		old.Wait()
		w.waitForProgress()
	}

	killAll(c.members...)
	launch.Start(c.pontoon, c.members...)
	w.finish(c.members...)
	if roster := c.members[0].roster(); len(roster) != len(c.members) {
		t.Errorf("the members are %q; want only the new ones", roster)
	}
}

// tryEtcd starts etcd, and reports whether it has accepted the data directory. Otherwise it has exited.
func (m *member) tryEtcd() bool {
	m.cluster.Helper()
	m.Launch(m.cluster.etcd)
	poll.Until(m.cluster, "etcd to start or to exit", func() bool { return !m.Running() || m.Get(m.PeerURL+"/version") != "" })
	return m.Running() || m.wasToldToExit()
}

// Pontoon is killed after increasing delays on each member, until it has had enough time for its part of the swap.
// After each crash, the test starts etcd, which must refuse to start, or serve without losing a write.
func TestCrashes(t *testing.T) {
	c := startEtcd(t)
	t.Log("-seed=", *seedFlag)
	random := rand.New(rand.NewPCG(*seedFlag, 0))
	w := c.write()
	for i, m := range c.members {
		endEtcd := func() { m.Kill() }
		if i == 2 { // Pontoon has taken over
			endEtcd = m.waitForEtcdExit
		}
		endEtcd()
		done := false
		for delay := 10 * time.Millisecond; !done; delay += time.Duration(random.Int64N(int64(delay))) {
			m.Launch(c.pontoon)
			time.Sleep(delay) // the crash comes a little later each time
			done = m.Ready() || (i == 0 && strings.Contains(m.Stderr(), waitingForMajority))
			crashed := c.members[random.IntN(i+1) : i+1] // it may include members that were swapped earlier
			killAll(crashed...)

			for _, earlier := range crashed[:len(crashed)-1] {
				if earlier.tryEtcd() {
					t.Fatalf("etcd has started on %s after its swap", earlier.Name)
				}
				earlier.Launch(c.pontoon)
			}
			accepted := m.tryEtcd()
			t.Logf("member %d was killed after %v; etcd has started: %v", i, delay.Round(time.Millisecond), accepted)
			if accepted && done {
				t.Fatalf("etcd has started on %s after its swap", m.Name)
			}
			if accepted {
				w.waitForProgress()
				endEtcd()
			}
			if delay > poll.Timeout {
				t.Fatalf("%s does not finish its swap", m.Name)
			}
		}
		m.Launch(c.pontoon)
		w.waitForProgress()
	}
	w.finish(c.members...)
}

// Until a majority is swapped, a member can go back to etcd. That does not affect a later swap.
func TestWayBack(t *testing.T) {
	c := startEtcd(t)
	first := c.members[0]
	w := c.write()
	w.swapMinority(first)
	first.Stop()
	if first.tryEtcd() {
		t.Fatal("etcd has started, although it is locked out")
	}

	c.run("sh", "-ec", `cd "$0"; rm -r member/pontoon member/snap/db; mv member/snap/db.etcd member/snap/db`, first.Dir)
	launch.Start(c.etcd, first)
	w.check(first)

	slices.Reverse(c.members) // etcd then needs the first member for its majority
	w.swapAll()
	w.finish(c.members...)
}
