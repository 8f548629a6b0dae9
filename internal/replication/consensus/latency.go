package consensus

import (
	"slices"
	"sync/atomic"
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
	roundTrip, syncTime time.Duration
	priority            uint64
	cannotLead          bool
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

	unavailable atomic.Bool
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
	for _, id := range t.Status.Members.Load().Voters() {
		report, known := t.report(id)
		if known && t.alive(id) && report.syncTime < max(hangTime, hang/2) {
			working[id] = true
		}
	}
	return working
}

// hangsAlone reports whether the disk of a member hangs while a majority works without it. Only then does it help if
// that member gives up its clients. The leader decides this, and tells the followers with its heartbeats.
func (t *tracker) hangsAlone(id uint64) bool {
	if !t.isLeader() {
		fromLeader := t.heartbeat.GetFrom() == t.leadership.Lead
		return id == t.Config.ID && fromLeader && t.heartbeat.GetReject()
	}
	report, _ := t.report(id)
	return report.syncTime >= hangTime && len(t.workingVoters(report.syncTime)) >= t.quorum()
}

// syncTime returns how long this member's disk currently takes for a write.
func (c *core) syncTime() time.Duration { return max(c.hangsFor(), c.syncs.min()) }

// SetUnavailable records whether this member sends its clients to other members. It is safe for concurrent use.
func (r *Rules) SetUnavailable(unavailable bool) { r.unavailable.Store(unavailable) }

// ownReport returns what this member reports to a leader. A member should not lead if its data is wrong or is still
// being loaded, if its log entries did not reach the others when it last led, or if it is unavailable.
func (c *core) ownReport() peerReport {
	return peerReport{
		syncTime: c.syncTime(),
		priority: uint64(c.Config.LeaderPriority),
		cannotLead: c.diverged() || c.Applied.At() < c.Status.Snapshot.Load() ||
			c.Status.Stall.Load() != nil || c.unavailable.Load(),
	}
}

// attachTimes adds the measurements to a heartbeat or its response.
func (t *tracker) attachTimes(m *raftpb.Message) {
	switch m.GetType() {
	case raftpb.MsgHeartbeat:
		m.Index = micros(t.Now().Sub(t.started))
		m.RejectHint = micros(max(t.roundTrip, t.reports[m.GetTo()].roundTrip))
		if t.hangsAlone(m.GetTo()) {
			m.Reject = new(true)
		}
	case raftpb.MsgHeartbeatResp:
		own := t.ownReport()
		m.Index = new(t.heartbeat.GetIndex())
		m.RejectHint = micros(own.syncTime)
		m.Vote = &own.priority
		if own.cannotLead {
			m.Reject = new(true)
		}
	}
}

// noteHeartbeat records the measurements in a heartbeat from the leader.
func (c *core) noteHeartbeat(m *raftpb.Message) {
	c.heartbeat = m
	c.roundTrip = fromMicros(m.GetRejectHint())
}

// noteResponse records the measurements in a response to this leader's heartbeat.
func (c *core) noteResponse(m *raftpb.Message) {
	c.reports[m.GetFrom()] = peerReport{
		roundTrip:  max(0, c.Now().Sub(c.started)-fromMicros(m.GetIndex())),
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
	for _, id := range t.Status.Members.Load().Voters() {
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

func (c *core) report(id uint64) (_ peerReport, known bool) {
	if id == c.Config.ID {
		return c.ownReport(), true
	}
	report, known := c.reports[id]
	return report, known
}

func (c *core) quorum() int { return len(c.Status.Members.Load().Voters())/2 + 1 }

// commitStalled is called at each tick. It reports whether entries have been waiting for hangTime without any commit.
func (c *core) commitStalled() bool {
	commit := c.Status.Committed.Load()
	if commit != c.commit || commit >= c.lastIndex() {
		c.commit = commit
		c.commitAt = c.ticks
	}
	return c.ticks-c.commitAt >= c.ticksIn(hangTime)
}

// measure is called at each tick. It decides whether a batch of reads or writes waits for the previous one (group
// commit), or overlaps it. Waiting makes batches larger, which saves CPU time. That pays off only while work waits
// longer for a CPU than for the network and the disk. See docs/decisions/group-commit.md.
func (r *Rules) measure() {
	if r.isLeader() {
		r.roundTrip = r.majorityRoundTrip()
	}
	r.roundTrips.add(r.roundTrip)
	network := r.roundTrips.min()
	busy := max(minOverlap, r.roundTrips.spread())
	r.Reads.overlap = network > busy
	r.proposer.overlap = network+r.syncs.min()/2 > busy                 // a write waits for half a sync anyway
	r.Status.SyncTime.Store(int64(max(r.hangsFor(), r.syncs.median()))) // also reveals intermittent slowness
	r.Status.CommitStalled.Store(r.commitStalled())
	if r.hangsAlone(r.Config.ID) {
		r.Status.HangsAloneFor.Store(int64(r.hangsFor()))
	} else {
		r.Status.HangsAloneFor.Store(0)
	}
	if q := &r.writes; r.syncs.median() >= SlowSync && q.current == nil && r.ticks-q.startedAt > r.ticksIn(recheckAfter) {
		q.next.due = true // otherwise an idle member would never notice that its disk has recovered
	}
}
