package consensus

import (
	"slices"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// This file measures the disk and the network. Heartbeats carry the measurements, in fields that raft does not use for
// them. Times are in microseconds.
//
//	field       heartbeat                              response
//	Index       the time on the leader's clock         the same value
//	RejectHint  the follower's round-trip time         the follower's sync time
//	Vote                                               the follower's --leader-priority
//	Reject      the follower's disk hangs alone        the follower should not lead

const (
	// hangTime is the age at which a write that is still in progress counts as the sync time. Occasional slow writes
	// shorter than this are normal on any disk.
	hangTime = time.Second

	// SlowSync is the sync time at which a disk is reported as slow. Hard disks and network volumes need up to 30 ms.
	SlowSync = 100 * time.Millisecond

	// recheckAfter is the time without writes after which a slow disk is measured again.
	recheckAfter = 10 * time.Second

	// minOverlap is the shortest wait that is worth avoiding by sending smaller batches.
	minOverlap = time.Millisecond
)

// samples are the latest measurements of a duration. A busy machine delays some of them, but distance or a slow disk
// delays all. So the minimum shows what the hardware needs, and the spread shows how long work waits for a CPU.
type samples struct {
	values [6]time.Duration
	count  int
}

func (s *samples) add(d time.Duration) {
	s.values[s.count%len(s.values)] = d
	s.count++
}

// sorted returns the values in ascending order. Until there are enough values, it returns a single 0.
func (s *samples) sorted() []time.Duration {
	if s.count < len(s.values)/2 {
		return []time.Duration{0}
	}
	return slices.Sorted(slices.Values(s.values[:min(s.count, len(s.values))]))
}

func (s *samples) min() time.Duration { return s.sorted()[0] }

func (s *samples) median() time.Duration {
	sorted := s.sorted()
	return sorted[len(sorted)/2]
}

// spread returns the difference between the largest and smallest values, ignoring one outlier.
func (s *samples) spread() time.Duration {
	sorted := s.values
	slices.Sort(sorted[:])
	return sorted[len(sorted)-2] - sorted[0]
}

// peerReport is what a leader has learned from the latest response of a follower.
type peerReport struct {
	roundTrip  time.Duration
	syncTime   time.Duration
	priority   uint64
	cannotLead bool
}

// latency is the part of core that holds the measurements.
type latency struct {
	started    time.Time
	syncs      samples
	roundTrips samples       // one for each tick
	roundTrip  time.Duration // latest; a leader's is to the nearest majority, a follower's comes from the leader

	reports   map[uint64]peerReport // on a leader
	heartbeat *raftpb.Message       // on a follower: the latest one

	commit   uint64 // commit index at the latest tick
	commitAt uint64 // latest tick at which the commit index had advanced, or had reached the end of the log
}

// hangsFor returns the age of the write in progress, or 0 if that is less than hangTime. It counts ticks, which do not
// advance while the process is suspended. The first tick does not count, because it may follow the start at once.
func (c *core) hangsFor() time.Duration {
	age := (time.Duration(c.ticks-c.writes.startedAt) - 1) * c.Config.TickInterval
	if c.writes.current == nil || age < hangTime {
		return 0
	}
	return age
}

// workingVoters returns the set of voters that are alive and have working disks, compared with a write that has been
// hanging for the given time. Only a leader has the reports for this.
//
// A disk works if its writes take less than hangTime, or less than half as long as the hung write. So disks that stall
// together never count, and a disk that is merely slow counts after a while.
func (t *tracker) workingVoters(hang time.Duration) map[uint64]bool {
	working := map[uint64]bool{}
	for _, id := range t.status.Members.Voters() {
		report, known := t.report(id)
		if known && t.alive(id) && report.syncTime < max(hangTime, hang/2) {
			working[id] = true
		}
	}
	return working
}

// hangsAlone reports whether the disk of a member hangs while a majority works without it. Only then does it help if
// that member sends its clients away. If the disks hang together, for example on shared storage, no other member could
// serve those clients either. Only the leader has the sync times of all members, so it decides, and tells the followers
// with its heartbeats.
func (t *tracker) hangsAlone(id uint64) bool {
	if !t.isLeader() {
		fromLeader := t.latency.heartbeat.GetFrom() == t.leadership.Lead
		return id == t.Config.ID && fromLeader && t.latency.heartbeat.GetReject()
	}
	report, _ := t.report(id)
	return report.syncTime >= hangTime && len(t.workingVoters(report.syncTime)) >= t.quorum()
}

// syncTime returns how long this member's disk currently takes for a write.
func (c *core) syncTime() time.Duration { return max(c.hangsFor(), c.latency.syncs.min()) }

// ownReport returns what this member reports to a leader.
func (c *core) ownReport() peerReport {
	return peerReport{syncTime: c.syncTime(), priority: uint64(c.Config.LeaderPriority), cannotLead: c.cannotLead()}
}

// cannotLead reports whether this member would be a bad leader.
func (c *core) cannotLead() bool {
	applied := c.ApplyStatus.Load()
	health := c.Health.Load()
	loading := applied.Applied < c.status.SnapshotIndex
	lostEntries := c.status.Stall != nil // entries did not reach the followers when this member last led
	return applied.Diverged() || loading || lostEntries || health.Unavailable != nil || health.Stopping
}

// attachTimes adds the measurements to a heartbeat or its response.
func (t *tracker) attachTimes(m *raftpb.Message) {
	switch m.GetType() {
	case raftpb.MsgHeartbeat:
		m.Index = micros(t.Now().Sub(t.latency.started))
		m.RejectHint = micros(max(t.latency.roundTrip, t.latency.reports[m.GetTo()].roundTrip))
		if t.hangsAlone(m.GetTo()) {
			m.Reject = new(true)
		}
	case raftpb.MsgHeartbeatResp:
		own := t.ownReport()
		m.Index = new(t.latency.heartbeat.GetIndex())
		m.RejectHint = micros(own.syncTime)
		m.Vote = &own.priority
		if own.cannotLead {
			m.Reject = new(true)
		}
	}
}

// noteHeartbeat records the measurements in a heartbeat from the leader.
func (c *core) noteHeartbeat(m *raftpb.Message) {
	c.latency.heartbeat = m
	c.latency.roundTrip = fromMicros(m.GetRejectHint())
}

// noteResponse records the measurements in a response to this leader's heartbeat.
func (c *core) noteResponse(m *raftpb.Message) {
	c.latency.reports[m.GetFrom()] = peerReport{
		roundTrip:  max(0, c.Now().Sub(c.latency.started)-fromMicros(m.GetIndex())),
		syncTime:   fromMicros(m.GetRejectHint()),
		priority:   m.GetVote(),
		cannotLead: m.GetReject(),
	}
}

func micros(d time.Duration) *uint64 { return new(uint64(max(d.Microseconds(), 0))) }

// fromMicros caps the value at over a century, so that a peer cannot cause an overflow.
func fromMicros(n uint64) time.Duration { return time.Duration(min(n, 1<<52)) * time.Microsecond }

// majorityRoundTrip returns this leader's round-trip time to the nearest majority, or 0 if no majority has reported.
func (t *tracker) majorityRoundTrip() time.Duration {
	var all []time.Duration
	for _, id := range t.status.Members.Voters() {
		if report, known := t.report(id); known && t.alive(id) {
			all = append(all, report.roundTrip)
		}
	}
	if len(all) < t.quorum() {
		return 0
	}
	slices.Sort(all)
	return all[t.quorum()-1]
}

// report returns the latest report of a member, which may be this one.
func (c *core) report(id uint64) (_ peerReport, known bool) {
	if id == c.Config.ID {
		return c.ownReport(), true
	}
	report, known := c.latency.reports[id]
	return report, known
}

// commitStalled is called at each tick. It reports whether entries have been waiting for hangTime without any commit.
func (c *core) commitStalled() bool {
	commit := c.status.Committed
	if commit != c.latency.commit || commit >= c.lastIndex() {
		c.latency.commit = commit
		c.latency.commitAt = c.ticks
	}
	return c.ticks-c.latency.commitAt >= c.ticksIn(hangTime)
}

// measure is called at each tick. It updates the measurements and the values derived from them.
func (r *Rules) measure() {
	if r.isLeader() {
		r.latency.roundTrip = r.tracker.majorityRoundTrip()
	}
	r.latency.roundTrips.add(r.latency.roundTrip)
	r.decideOverlap()
	r.recheckSlowDisk()

	// Unlike the minimum, the median shows intermittent slowness.
	r.status.SyncTime = max(r.hangsFor(), r.latency.syncs.median())
	r.status.CommitStalled = r.commitStalled()
	r.status.HangsAloneFor = 0
	if r.tracker.hangsAlone(r.Config.ID) {
		r.status.HangsAloneFor = r.hangsFor()
	}
}

// decideOverlap decides whether a batch of reads or writes waits for the previous one (group commit), or overlaps it.
// Waiting makes batches larger, which saves CPU time, but a request may then wait for two round trips and syncs instead
// of one. That pays off only while work waits longer for a CPU than for the network and the disk.
//
// A fixed threshold cannot tell these cases apart, because an overloaded member responds as slowly as a distant one.
// But load delays only some samples, whereas distance and a slow disk delay all. So the spread of the samples stands
// for the wait for a CPU, and their minimum for the wait for the hardware.
func (r *Rules) decideOverlap() {
	cpuWait := max(minOverlap, r.latency.roundTrips.spread())
	readWait := r.latency.roundTrips.min()
	writeWait := readWait + r.latency.syncs.min()/2 // a write waits for half a sync even if batches overlap
	r.Reads.overlap = readWait > cpuWait
	r.proposer.overlap = writeWait > cpuWait
}

// recheckSlowDisk writes to a slow disk from time to time. Otherwise an idle member would never notice that its disk
// has recovered.
func (r *Rules) recheckSlowDisk() {
	idle := r.writes.current == nil && r.ticks-r.writes.startedAt > r.ticksIn(recheckAfter)
	if idle && r.latency.syncs.median() >= SlowSync {
		r.writes.next.due = true
	}
}
