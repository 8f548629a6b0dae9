package quota

import (
	"bytes"
	"fmt"
	"testing"
	"time"

	"pontoon/api"
	"pontoon/internal/data/kv"
)

// testCluster is a state with the Retention of its leader, and a fake clock.
type testCluster struct {
	state   *kv.State
	monitor Monitor
	leader  *Retention
	now     time.Time
	skew    time.Duration // of the wall clock of the member that receives the writes
}

const testAllowance = 4 << 20

func newTestCluster(maxData int64) *testCluster {
	c := &testCluster{state: kv.NewClusterState(), now: time.Date(2026, 12, 24, 8, 0, 0, 0, time.UTC)}
	c.monitor.SetMaxData(maxData)
	c.restart()
	c.pass(time.Minute)
	return c
}

// restart replaces the leader with a member that has just started.
func (c *testCluster) restart() {
	c.leader = &Retention{Allowance: testAllowance, Monitor: &c.monitor}
}

func (c *testCluster) apply(command kv.Command) (revision int64) {
	command.Wall = c.now.Add(c.skew).UnixMilli()
	c.state.Apply(c.state.Applied()+1, &kv.Batch{Commands: []kv.Command{command}}, nil)
	c.monitor.SetData(c.state.Memory())
	return c.state.Revision()
}

func (c *testCluster) put() (revision int64) { return c.apply(kv.Command{Op: kv.OpPut, Key: "k"}) }

// write writes a number of MiB, which the history cannot compress, to the given number of keys.
func (c *testCluster) write(mebibytes, keys int) {
	for i := range 4 * mebibytes {
		value := bytes.Repeat([]byte{byte(c.state.Revision())}, 256<<10)
		c.apply(kv.Command{Op: kv.OpPut, Key: fmt.Sprint("large/", i%keys), Value: value})
	}
}

// pass lets time pass, and applies the leader's commands.
func (c *testCluster) pass(d time.Duration) {
	for end := c.now.Add(d); c.now.Before(end); c.now = c.now.Add(sampleEvery) {
		if command := c.leader.Next(c.now, c.state.History()); command != nil {
			c.apply(*command)
		}
	}
}

// has reports whether the history has the events of a revision.
func (c *testCluster) has(revision int64) bool { return revision > c.state.History().Compacted() }

func TestHistoryLimits(t *testing.T) {
	for maxData, want := range map[int64]kv.HistoryLimits{
		1 << 20:   {Total: 9 << 20, Recent: 1 << 20},
		128 << 20: {Total: 160 << 20, Recent: 2 << 20},
		4 << 30:   {Total: 5 << 30, Recent: 2 << 20},
		0:         {Total: 512 << 20, Recent: 2 << 20},
	} {
		c := newTestCluster(maxData)
		if got := c.state.History().Limits(); got != want {
			t.Errorf("%d bytes of data: %+v, want %+v", maxData, got, want)
		}
		if command := c.leader.Next(c.now, c.state.History()); command != nil {
			t.Errorf("%d bytes of data: an idle leader proposes %+v", maxData, command)
		}
	}
}

// A client that keeps overwriting a few keys cannot fill the memory, but a large delete stays in the history.
func TestRecentChangesLeaveMemoryForRequests(t *testing.T) {
	const memory = 128 << 20
	c := newTestCluster(memory / 2)
	c.monitor.MaxHeap = memory / 4 * 3
	c.write(60, 4)
	c.pass(time.Minute)
	if got := c.state.History().Bytes(); got < memory/16 || got > memory/8+4<<20 {
		t.Errorf("the history uses %d MiB", got>>20)
	}

	c.write(40, 160)
	deleted := c.apply(kv.Command{Op: kv.OpDeleteRange, Span: kv.Prefix("large/")})
	c.put()
	c.pass(time.Minute)
	if c.state.Len() != 1 || !c.has(deleted) {
		t.Errorf("%d keys are left, and the history begins after revision %d", c.state.Len(), c.state.History().Compacted())
	}
}

// Without a limit for the data, a new leader leaves room for the keys that were deleted before it started.
func TestUnlimitedDataKeepsItsTotal(t *testing.T) {
	c := newTestCluster(0)
	c.monitor.SetData(3 << 30)
	c.pass(time.Minute)
	c.restart()
	c.pass(time.Minute)
	if total := c.state.History().Limits().Total; total < 3<<30 || c.monitor.Data() != 0 {
		t.Errorf("the total is %d with %d bytes of data", total, c.monitor.Data())
	}
}

// A change is kept for 48 hours. Wrong wall clocks do not matter while the leader keeps running.
func TestHistoryAge(t *testing.T) {
	const year = 365 * 24 * time.Hour
	for name, tt := range map[string]struct {
		skew    time.Duration
		restart bool
	}{
		"one leader":     {},
		"a new leader":   {restart: true},
		"a clock behind": {skew: -year},
		"a clock ahead":  {skew: year},
	} {
		t.Run(name, func(t *testing.T) {
			c := newTestCluster(1 << 30)
			c.skew = tt.skew
			first := c.put()
			c.pass(time.Hour)
			second := c.put()
			last := c.put()
			if tt.restart {
				c.restart()
			}

			c.pass(MaxHistoryAge - time.Hour - time.Minute)
			if !c.has(first) {
				t.Error("a change was dropped early")
			}
			c.pass(2 * time.Minute)
			if c.has(first) || !c.has(second) {
				t.Errorf("compacted %d, want %d", c.state.History().Compacted(), first)
			}
			c.pass(time.Hour)
			if c.has(second) || !c.has(last) {
				t.Errorf("compacted %d, want all revisions except the current one, %d", c.state.History().Compacted(), last)
			}
		})
	}
}

// Beyond ten minutes, a small store keeps the allowance plus the size of its data. A member that has just started does
// not know which changes are recent, so it waits for ten minutes.
func TestHistoryAllowance(t *testing.T) {
	c := newTestCluster(64 << 20)
	first := c.put()
	c.write(20, 4)
	c.pass(recentAge - time.Minute)
	c.restart()
	c.pass(recentAge - time.Minute)
	if !c.has(first) {
		t.Error("a recent change was dropped")
	}

	c.pass(2 * time.Minute)
	limit := testAllowance + c.state.Memory()
	if got := c.state.History().Bytes(); got > limit || got < limit/2 {
		t.Errorf("the history has %d bytes, and its limit is %d", got, limit)
	}

	recent := c.put()
	c.write(20, 4)
	c.pass(recentAge - time.Minute)
	if !c.has(recent) {
		t.Error("a recent change was dropped while older ones were in excess")
	}
}

// A delete that is far larger than the allowance can be undone the next morning, also under a new leader.
func TestLargeDeleteOutlastsTheNight(t *testing.T) {
	c := newTestCluster(32 << 20)
	c.write(30, 120)
	c.pass(time.Hour)
	deleted := c.apply(kv.Command{Op: kv.OpDeleteRange})
	c.write(2, 1)
	c.pass(time.Hour)
	c.restart()
	c.pass(16 * time.Hour)
	if !c.has(deleted) {
		t.Error("the delete was dropped")
	}

	c.write(5, 1)
	c.pass(recentAge + time.Minute)
	if h := c.state.History(); c.has(deleted) || h.Bytes() > testAllowance+c.state.Memory() {
		t.Errorf("the history still has %d bytes after later changes have used up the allowance", h.Bytes())
	}
}

// A lack of disk space drops the history only if deletes are meant to free space.
func TestHistoryWhileDisksAreLow(t *testing.T) {
	c := newTestCluster(64 << 20)
	first := c.put()
	c.write(4, 16)
	c.monitor.SetCluster(Cluster{Shortage: api.DiskLow})
	c.apply(kv.Command{Op: kv.OpDelete, Key: "large/0"})
	c.pass(time.Minute)
	if !c.has(first) {
		t.Error("the shortage alone has dropped the history")
	}

	c.apply(kv.Command{Op: kv.OpDeleteRange, Span: kv.Prefix("large/")})
	c.pass(time.Minute)
	if size := c.state.History().Bytes(); size != 0 {
		t.Errorf("the history still has %d bytes", size)
	}

	c.monitor.SetCluster(Cluster{})
	c.write(4, 16)
	c.pass(time.Minute)
	deleted := c.apply(kv.Command{Op: kv.OpDeleteRange})
	c.pass(time.Minute)
	if !c.has(deleted) {
		t.Error("a delete was dropped after the shortage had ended")
	}
}
