package swap

import (
	"slices"
	"syscall"
	"testing"
	"time"

	"pontoon/tests/etcd/launch"
)

// etcd is restored on two members, with the same IDs as before, while the first one still runs Pontoon. To that member,
// they look like members that have yet to be swapped, but it must not tell them to exit.
//
// The leftover member is frozen during the restore, so it receives etcd's requests before it can notice that its own
// cluster is gone, however long the restore takes.
func TestLeftoverMember(t *testing.T) {
	for name, swap := range map[string]func(*cluster){
		"leader":   func(c *cluster) { c.swapMajority(1) },
		"follower": func(c *cluster) { c.swapMajority(2) },
		"waiting": func(c *cluster) {
			c.members[0].swap()
			c.members[0].waitForLog(waitingForMajority)
		},
	} {
		t.Run(name, func(t *testing.T) {
			c := startEtcd(t)
			clusterID := c.members[0].list().Header.ClusterId
			ids := c.ids()
			file := c.members[0].saveSnapshot()
			swap(c)

			leftover := c.members[0]
			leftover.Signal(syscall.SIGSTOP)
			c.members = c.members[1:]
			for _, m := range c.members {
				if m.Running() {
					m.Kill()
				}
			}
			c.restoreEtcd(file, c.members...)
			if c.members[0].list().Header.ClusterId != clusterID || !slices.Equal(c.ids(), ids) {
				t.Fatal("the restored cluster has different IDs")
			}

			w := c.write()
			leftover.Signal(syscall.SIGCONT)
			c.checkKeepRunning(leftover, c.members[0], c.members[1])
			w.finish(c.members...)
		})
	}
}

// swapMajority swaps the first two of three members, and moves Pontoon's leader to the given position in c.members.
func (c *cluster) swapMajority(leaderPosition int) {
	c.Helper()
	killAll(c.members[:2]...)
	launch.Start(c.pontoon, c.members[:2]...)
	c.members[2].waitForEtcdExit()
	c.placeLeader(leaderPosition)
}

// ids returns the sorted IDs in the first member's list.
func (c *cluster) ids() (ids []uint64) {
	c.Helper()
	for _, listed := range c.members[0].list().Members {
		ids = append(ids, listed.ID)
	}
	slices.Sort(ids)
	return ids
}

// checkKeepRunning checks that no member exits for several election timeouts. In that time, etcd tries to connect to
// each of its peers dozens of times.
func (c *cluster) checkKeepRunning(members ...*member) {
	c.Helper()
	time.Sleep(5 * time.Second) // no member may exit in this time
	for _, m := range members {
		if !m.Running() || m.wasToldToExit() {
			c.Fatalf("%s has exited, or was told to exit", m.Name)
		}
	}
}
