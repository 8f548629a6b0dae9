package quota

import (
	"bytes"
	"context"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/api"
	"pontoon/internal/base/space"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/data/replica"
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
		if command := c.leader.NextCompaction(c.now, c.state.History()); command != nil {
			c.apply(*command)
		}
	}
}

// has reports whether the history has the events of a revision.
func (c *testCluster) has(revision int64) bool { return revision > c.state.History().Compacted() }

func (c *testCluster) shortenedForDisk() bool {
	shortened, forDisk := c.state.History().Shortened()
	return shortened && forDisk
}

func TestHistoryLimits(t *testing.T) {
	for maxData, want := range map[int64]int64{1 << 20: 9 << 20, 128 << 20: 160 << 20, 4 << 30: 5 << 30, 0: space.Unlimited} {
		c := newTestCluster(maxData)
		if got := c.state.History().Limits().Total; got != want {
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
	c := newTestCluster(space.Memory(memory).MaxData())
	c.monitor.Memory = memory
	c.write(60, 4)
	c.pass(time.Minute)
	if got := c.state.History().Bytes(); got < memory/16 || got > memory/8+4<<20 {
		t.Errorf("the history uses %d MiB", got>>20)
	}

	c.write(40, 160)
	deleted := c.apply(kv.Command{Op: kv.OpDeleteRange, Span: record.Prefix("large/")})
	c.put()
	c.pass(time.Minute)
	if c.state.Len() != 1 || !c.has(deleted) {
		t.Errorf("%d keys are left, and the history begins after revision %d", c.state.Len(), c.state.History().Compacted())
	}
}

// A change is kept for a week. Wrong wall clocks do not matter while the leader keeps running.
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

// Beyond ten minutes, a small store keeps the allowance plus a quarter of its data. A member that has just started does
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
	limit := testAllowance + c.state.Memory()/4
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

	c.write(12, 1)
	c.pass(recentAge + time.Minute)
	if h := c.state.History(); c.has(deleted) || h.Bytes() > testAllowance+c.state.Memory() {
		t.Errorf("the history still has %d bytes after later changes have used up the allowance", h.Bytes())
	}
}

// With KeepUncompacted, the age limit applies only to compacted changes, but the size limits apply to all.
func TestUncompactedChangesOutlastTheWeek(t *testing.T) {
	c := newTestCluster(64 << 20)
	c.leader.KeepUncompacted = true
	compacted := c.put()
	kept := c.put()
	c.put()
	check := func(when string, revision int64, want bool) {
		t.Helper()
		if got := c.has(revision); got != want {
			t.Errorf("%s, the history has revision %d: %t, want %t", when, revision, got, want)
		}
	}

	c.pass(MaxHistoryAge + time.Hour)
	check("after a week", compacted, true)

	c.apply(kv.Command{Op: kv.OpCompact, Revision: kept})
	c.pass(time.Hour)
	check("after a compaction", compacted, false)
	check("after a compaction", kept, true)

	c.write(20, 4)
	c.pass(time.Hour)
	check("after many writes", kept, false)
}

// An automatic compaction hides what etcd would compact, but undo still reaches it.
func TestAutomaticCompaction(t *testing.T) {
	c := newTestCluster(64 << 20)
	check := func(when string, want int64) {
		t.Helper()
		if h := c.state.History(); h.Hidden() != want || h.Compacted() != 0 {
			t.Errorf("%s, the history is hidden up to %d and dropped up to %d, want %d and 0", when, h.Hidden(), h.Compacted(), want)
		}
	}
	c.put()
	first := c.put()
	c.pass(time.Hour)
	check("without the setting", 0)

	c.leader.CompactAge = 2 * time.Hour
	second := c.put()
	c.pass(time.Hour + 2*maxCompactEvery)
	check("after two hours", first)

	c.restart()
	c.leader.CompactAge = 2 * time.Hour
	c.pass(time.Hour)
	check("two hours after the second write, despite a restart", second)

	c.restart()
	c.leader.CompactRevisions = 2
	third := c.put()
	c.put()
	c.put()
	c.pass(time.Minute)
	check("just after a restart", second)
	c.pass(maxCompactEvery)
	check("in revision mode", third)
}

// After an outage, clients have time to resume their watches before the next automatic compaction.
func TestCompactionWaitsAfterOutage(t *testing.T) {
	const outage = 5 * time.Second
	for name, hasLeader := range map[string]func(sinceStart time.Duration) bool{
		"no leader": func(d time.Duration) bool { return d < time.Minute || d > time.Minute+outage },
		"suspended": func(d time.Duration) bool {
			if d == time.Minute {
				time.Sleep(outage)
			}
			return true
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newTestCluster(64 << 20)
			c.put()
			c.restart()
			c.leader.CompactAge = time.Second
			ctx, cancel := context.WithTimeout(t.Context(), 2*time.Minute)
			defer cancel()
			start := time.Now()
			end := start.Add(time.Minute + outage)
			var next time.Time // the first compaction after the outage
			c.leader.Run(ctx, &replica.Replica{State: c.state}, func() bool { return hasLeader(time.Since(start)) }, func(c *kv.Command) {
				if c.Op == kv.OpCompact && next.IsZero() && !time.Now().Before(end) {
					next = time.Now()
				}
			})
			if next.Sub(end) < resumeTime {
				t.Errorf("%s: the next compaction came %v after the outage, want at least %v", name, next.Sub(end), resumeTime)
			}
		})
	}
}

// Recent changes get no extra room once a client has compacted them. A few remain for the watches of the HTTP API.
func TestCompactedChangesAreNotRecent(t *testing.T) {
	c := newTestCluster(64 << 20)
	c.leader.Allowance = 0
	c.write(10, 4)
	middle := c.put()
	c.write(10, 4)
	c.apply(kv.Command{Op: kv.OpCompact, Revision: middle})
	c.pass(time.Minute)
	if c.has(middle-1) || !c.has(middle) {
		t.Errorf("the history begins after revision %d, want %d", c.state.History().Compacted(), middle-1)
	}

	c.apply(kv.Command{Op: kv.OpCompact, Revision: c.state.Revision()})
	c.pass(time.Minute)
	if size := c.state.History().Bytes(); size < space.MinHistory/2 || size > space.MinHistory*5/4 {
		t.Errorf("the history has %d bytes", size)
	}
}

// The disks' limit shortens the history, but never erases it. When the shortage ends, a large delete fits again.
func TestHistoryWhileDisksAreLow(t *testing.T) {
	c := newTestCluster(64 << 20)
	first := c.put()
	c.write(30, 40)
	c.monitor.SetCluster(Cluster{Shortage: api.DiskLow})
	c.pass(time.Minute)
	if !c.has(first) || c.shortenedForDisk() {
		t.Error("the shortage alone has shortened the history")
	}

	for _, limit := range []int64{20 << 20, 1 << 20} {
		c.monitor.SetCluster(Cluster{Voters: space.Voters{{StateLimits: space.StateLimits{Disk: limit}}}})
		c.pass(time.Minute)
		room := max(limit-c.state.Memory(), space.MinHistory)
		if h := c.state.History(); h.Bytes() > room || h.Bytes() < room/3 || !c.shortenedForDisk() {
			t.Errorf("the history has %d bytes, and room for %d; at its limit: %v", h.Bytes(), room, c.shortenedForDisk())
		}
	}

	c.monitor.SetCluster(Cluster{})
	c.pass(time.Minute)
	deleted := c.apply(kv.Command{Op: kv.OpDeleteRange})
	c.put()
	c.pass(time.Hour)
	if !c.has(deleted) {
		t.Error("the history is still limited after the shortage has ended")
	}
}

// A voter's memory limits the history, unless the voter is in a minority whose limits the data alone exceeds.
func TestVotersWithLessMemory(t *testing.T) {
	const data, current = 100, 1000 // all sizes are in MiB
	for name, tt := range map[string]struct {
		maxData []int64
		want    int64
	}{
		"one holds the data":            {[]int64{800, 800, 100}, 125},
		"one does not hold the data":    {[]int64{800, 800, 99}, current},
		"the others have more room":     {[]int64{4000, 4000, 8}, current},
		"one of two voters":             {[]int64{800, 8}, current},
		"one holds it and one does not": {[]int64{800, 800, 800, 200, 8}, 250},
		"a majority does not hold it":   {[]int64{800, 80, 80}, 100},
		"all have more room":            {[]int64{4000, 4000, 4000}, 5000},
	} {
		var voters space.Voters
		for _, limit := range tt.maxData {
			voters = append(voters, space.Voter{MaxData: limit << 20})
		}
		var m Monitor
		m.SetData(data << 20)
		m.SetMaxData(slices.Min(tt.maxData) << 20)
		m.SetCluster(Cluster{Voters: voters})
		if got, _ := m.MaxState(current << 20); got != tt.want<<20 {
			t.Errorf("%s: data and history are limited to %d MiB, want %d", name, got>>20, tt.want)
		}
	}
}

func TestMistypedLimitKeepsHistory(t *testing.T) {
	c := newTestCluster(64 << 20)
	first := c.put()
	c.write(20, 20)
	c.monitor.Memory = space.Memory(space.MemoryFor(1 << 20)) // it is the leader's own limit
	c.monitor.SetMaxData(1 << 20)
	c.monitor.SetCluster(Cluster{Voters: space.Voters{{MaxData: 1 << 20}, {MaxData: 64 << 20}, {MaxData: 64 << 20}}})
	c.pass(time.Minute)
	if !c.has(first) {
		t.Errorf("the history begins after revision %d, want it to include %d", c.state.History().Compacted(), first)
	}
}
