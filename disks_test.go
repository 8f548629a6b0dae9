package main

import (
	"context"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/internal/base/config"
	"pontoon/internal/base/errs"
	"pontoon/internal/frontend"
	"pontoon/internal/testing/cluster"
)

// These tests are about slow and stalled disks. A stalled disk stops only the writes that need it, and a member gives up
// its leadership or its clients only if a majority works without its disk.

// diskControl changes the speed of a member's disk.
type diskControl struct {
	stalled  atomic.Bool
	syncTime atomic.Int64 // time.Duration
}

// controlDisks restarts all members with disks that the test controls, and runs their monitors.
func (c *testCluster) controlDisks() map[uint64]*diskControl {
	disks := map[uint64]*diskControl{}
	for _, m := range c.table {
		disk := &diskControl{}
		disks[m.ID] = disk
		must(c.t, c.stop(m.ID))
		c.startWith(m.ID, onWrite(func(w cluster.Write, write func() error) error {
			for disk.stalled.Load() && c.t.Context().Err() == nil {
				time.Sleep(testTick)
			}
			time.Sleep(time.Duration(disk.syncTime.Load()))
			if w == cluster.SaveState { // a vote takes two syncs
				time.Sleep(time.Duration(disk.syncTime.Load()))
			}
			return write()
		}))
	}
	c.monitor()
	c.check()
	return disks
}

// wantAlive fails unless the member passes its liveness check.
func (n *testNode) wantAlive() {
	n.c.t.Helper()
	if code, report := frontend.ReportChecks(n.store.Live(n.c.ctx()), false); code != http.StatusOK {
		n.c.t.Errorf("member %d fails its liveness check: %s", n.id, report)
	}
}

// A majority elects a leader even if it needs a voter whose syncs take 2 s, and whose log is behind.
func TestElectionWithSlowVoter(t *testing.T) {
	for _, voters := range []int{3, 5} {
		t.Run(fmt.Sprint(voters, " voters"), func(t *testing.T) {
			withCluster(t, voters, defaultTick, func(t *testing.T, c *testCluster) {
				disks := c.controlDisks()
				l, slow := c.leader(), c.follower()
				disks[slow.id].syncTime.Store(int64(2 * time.Second))
				c.isolate(slow.id, true)
				l.mustPut("k", "before")
				must(t, c.stop(l.id))
				for id := range c.nodes {
					if id != slow.id && len(c.nodes) > voters/2+1 {
						must(t, c.stop(id))
					}
				}
				c.isolate(slow.id, false)

				c.wait("a write to succeed", func() bool { return slow.write("k", []byte("after")) == nil })
			})
		})
	}
}

// If no majority works, all members keep their roles, serve reads and pass the liveness check. Writes wait.
func TestStallWithoutWorkingMajority(t *testing.T) {
	for name, x := range map[string]struct {
		members   int
		all, down bool // all disks stall, not only the leader's; a follower is down
	}{
		"the only member":  {members: 1},
		"shared storage":   {members: 3, all: true},
		"a member is down": {members: 3, down: true},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, x.members, defaultTick, func(t *testing.T, c *testCluster) {
				disks := c.controlDisks()
				l := c.leader()
				term := l.node.status.Load().Term
				if x.down {
					must(t, c.stop(c.follower().id))
				}
				for id, disk := range disks {
					disk.stalled.Store(x.all || id == l.id)
				}
				written := make(chan error, 1)
				go func() { written <- l.write("k", []byte("v")) }()
				synctest.Wait() // the write has reached the stalled disks

				c.wantStillAvailable()
				for _, n := range c.nodes {
					n.wantAlive()
					n.mustGet("check", "check")
				}
				for _, disk := range disks {
					disk.stalled.Store(false)
				}
				must(t, <-written)
				if now := l.node.status.Load().Term; now != term {
					t.Errorf("the term has risen from %d to %d", term, now)
				}
			})
		})
	}
}

// Failing writes do not make any member unready while all members are waiting for the same disks.
func TestReadyDuringSharedStall(t *testing.T) {
	withCluster(t, 3, defaultTick, func(t *testing.T, c *testCluster) {
		disks := c.controlDisks()
		spared := c.follower()
		for id, disk := range disks {
			disk.stalled.Store(id != spared.id)
		}
		for _, n := range c.nodes {
			ctx, cancel := context.WithTimeout(t.Context(), 2*n.store.cfg.DefaultTimeout)
			_, err := n.store.put(ctx, "k", []byte("v"))
			cancel()
			code, report := frontend.ReportChecks(n.store.Checks(c.ctx()), true)
			if err == nil || code != http.StatusOK || !strings.Contains(report, "no write through this member has succeeded") {
				t.Errorf("member %d: the write returned %v, and the readiness check returned %d:\n%s", n.id, err, code, report)
			}
		}
	})
}

// A follower with a hung disk sends its clients away only while the others work without it.
func TestFollowersDiskHangs(t *testing.T) {
	withCluster(t, 3, defaultTick, func(t *testing.T, c *testCluster) {
		disks := c.controlDisks()
		l, f := c.leader(), c.follower()
		disks[f.id].stalled.Store(true)
		l.mustPut("k", "v")
		f.wantVerdict(errs.DiskHangs, 4*time.Second)
		f.wantAlive()

		must(t, c.stop(6-l.id-f.id))
		f.wantVerdict(nil, 2*time.Second)
		f.mustGet("k", "v")
	})
}

// No request waits for a leader's hung disk. The leader transfers leadership, reports the hang, and sends its clients to other
// members. When the disk works again, the member's priority makes it the leader again.
func TestLeadersDiskHangs(t *testing.T) {
	withCluster(t, 3, func(cfg *config.Config) { cfg.LeaderPriority = int(cfg.ID) }, func(t *testing.T, c *testCluster) {
		c.stop(3)
		var hangs atomic.Bool
		hung, resume := context.WithCancel(t.Context())
		defer resume()
		n := c.startWith(3, onWrite(func(_ cluster.Write, write func() error) error {
			if hangs.Load() {
				<-hung.Done()
			}
			return write()
		}))
		go n.store.MonitorAvailability(t.Context())
		c.wait("member 3 to lead", func() bool { return c.leader() == n })
		hangs.Store(true)
		n.mustPut("k", "v")
		c.wait("member 2 to lead", func() bool {
			start := time.Now()
			c.nodes[1].mustPut("k", "v")
			if c.nodes[1].mustGet("k", "v"); time.Since(start) > 2*testTick {
				t.Errorf("a write and a read took %v", time.Since(start))
			}
			return c.leader().id == 2
		})
		c.wait("member 3 to be unavailable", func() bool { _, err := n.store.Unavailable(); return err == errs.DiskHangs })
		n.wantAlive()
		if st := n.store.Status(c.ctx()); !strings.Contains(st.Problems[0], "the disk is slow") || st.SyncSeconds < 3 ||
			len(c.nodes[2].store.Status(c.ctx()).Problems) > 0 {
			t.Errorf("%+v, and at the leader %+v", st, c.nodes[2].store.Status(c.ctx()))
		}
		resume()
		c.wait("member 3 to lead again", func() bool { return c.leader() == n })
	})
}
