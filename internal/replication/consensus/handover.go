package consensus

import (
	"cmp"
	"time"

	"go.etcd.io/raft/v3"
	progress "go.etcd.io/raft/v3/tracker"
	"go.uber.org/zap"
)

// This file decides when a leader transfers leadership on its own, and to which member.

const (
	// A disk is slow if its sync time exceeds both minSlowSync and slowFactor times what the others need for a
	// majority.
	slowFactor  = 4
	minSlowSync = 15 * time.Millisecond

	slowFor      = time.Second      // how long a leader's disk must be slow or hung before a handover
	preferredFor = 10 * time.Second // how long a higher-priority member must be ready before it takes over

	minPause = 5 * time.Second  // until this member may give up leadership again; doubles each time
	maxPause = 10 * time.Minute // upper limit of this pause
)

// backoff keeps members from passing leadership around forever, if the next leader has the same problem.
type backoff struct {
	next  uint64        // tick from which this member may give up leadership again
	pause time.Duration // the last pause
}

// try reports whether the pause has ended. If so, it starts a longer one.
func (b *backoff) try(c *core) bool {
	if c.ticks < b.next {
		return false
	}
	if c.ticks > b.next+c.ticksIn(maxPause) {
		b.pause = 0
	}
	b.pause = min(max(2*b.pause, minPause), maxPause)
	b.next = c.ticks + c.ticksIn(b.pause)
	return true
}

// handover is the state of considerHandover. The first three fields count consecutive ticks.
type handover struct {
	hung      uint64 // the leader's disk was hung; another member's was not
	slow      uint64 // this leader's disk was slow
	preferred uint64 // a member with a higher priority was ready

	slowBackoff, preferredBackoff backoff // separate, so priority handovers do not delay slow-disk ones
}

// considerHandover is called at each tick. A slow disk on the leader delays no client as long as the followers are a
// majority. But membership changes wait for that disk, and its write queue is limited. If the disk hangs, the leader
// may block the cluster while its heartbeats prevent an election, so no backoff applies then.
func (r *Raft) considerHandover() {
	h, best := &r.handover, r.bestSuccessor()
	ready := best.health == healthy && best.caughtUp
	h.hung = countWhile(best.health > unresponsive && r.hangsFor() > 0, h.hung)
	h.slow = countWhile(ready && r.isSlow(r.Config.ID, r.syncTime(), r.roundTrips.min()+r.roundTrips.spread()), h.slow)
	h.preferred = countWhile(ready && best.priority > uint64(r.Config.LeaderPriority), h.preferred)
	switch {
	case h.hung > r.ticksIn(slowFor), h.hung == 0 && h.slow > r.ticksIn(slowFor) && h.slowBackoff.try(r.core):
		h.hung, h.slow = 0, 0
		r.Logger.Warn("transferring leadership: this member's disk is much slower than the other members' disks",
			zap.Uint64("to", best.id), zap.Duration("sync_time", r.syncTime()))
	case h.preferred > r.ticksIn(preferredFor) && !r.Changing() && h.preferredBackoff.try(r.core):
		r.Logger.Info("transferring leadership to a member with a higher --leader-priority", zap.Uint64("to", best.id))
	default:
		return
	}
	r.node.TransferLeader(best.id)
}

func countWhile(condition bool, n uint64) uint64 {
	if condition {
		return n + 1
	}
	return 0
}

// isSlow reports whether a majority without member id would commit much sooner than a sync of that member takes. The
// round-trip time rises on an overloaded machine, so including it keeps overload from looking like a slow disk.
func (t *tracker) isSlow(id uint64, sync, roundTrip time.Duration) bool {
	others, ok := t.nthBest(t.quorum(), id, func(p peerReport) time.Duration { return p.syncTime })
	return ok && sync > minSlowSync && sync/slowFactor > others+roundTrip
}

// health is how well a follower could lead.
type health int

const (
	unresponsive health = iota // it has sent no report, or its disk is hung
	impaired
	healthy
)

// health judges the disk of a follower more strictly than that of a leader. Otherwise a member near the limit would
// keep getting leadership because of its priority, and losing it because of its disk.
func (t *tracker) health(id uint64) health {
	switch report, known := t.report(id); {
	case !known || report.syncTime >= hangTime:
		return unresponsive
	case report.unfit || t.isSlow(id, report.syncTime*3/2, 0):
		return impaired
	}
	return healthy
}

// successor is a voter that could become the leader. The fields after id are in order of importance.
type successor struct {
	id              uint64
	health          health
	caughtUp        bool
	priority, match uint64
}

func (s successor) betterThan(o successor) bool {
	switch {
	case s.health != o.health:
		return s.health > o.health
	case s.caughtUp != o.caughtUp:
		return s.caughtUp
	}
	return o.id == raft.None || cmp.Or(cmp.Compare(s.priority, o.priority), cmp.Compare(s.match, o.match)) > 0
}

func (t *tracker) bestSuccessor() (best successor) {
	if !t.isLeader() {
		return best
	}
	t.node.WithProgress(func(id uint64, typ raft.ProgressType, pr progress.Progress) {
		if id == t.Config.ID || typ != raft.ProgressTypePeer || !t.alive(id) {
			return
		}
		if s := (successor{id, t.health(id), t.caughtUp(id), t.reports[id].priority, pr.Match}); s.betterThan(best) {
			best = s
		}
	})
	return best
}

// TransferTarget returns the member to transfer leadership to. Among the voters that are alive, it prefers those that
// are healthy and have caught up, then a higher priority, and then a longer log. It returns 0 if there is none or this
// member is not the leader.
func (t *tracker) TransferTarget() uint64 { return t.bestSuccessor().id }
