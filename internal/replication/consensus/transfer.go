package consensus

import (
	"cmp"
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	progress "go.etcd.io/raft/v3/tracker"
	"go.uber.org/zap"
)

// This file decides when a leader gives up leadership on its own, and which member leads next. Whatever the reason, the
// leader stays unless a majority can elect the next one. A leader that cannot commit still serves reads, whereas an
// election that cannot complete would leave the cluster without reads as well.

const (
	preferredFor = 10 * time.Second // how long a higher-priority member must be ready before it takes over

	minPause = 5 * time.Second  // until a member gives up leadership again for the same reason; doubles each time
	maxPause = 10 * time.Minute // upper limit of this pause
)

// transferReason is why a leader gives up leadership, as the log shows it. It is empty if there is no reason.
type transferReason string

const (
	// A slow disk is not a reason, because the followers commit without it. But the write queue is limited, and
	// membership changes wait for the disk. So a leader with a hung disk would eventually block all writes, while its
	// heartbeats prevent an election.
	diskHung transferReason = "this member's disk is hung, and a majority works without it"

	entriesLost    transferReason = "writes are blocked, because this member's log entries do not reach a majority"
	dataDiverged   transferReason = "this member's data differs from that of the majority"
	higherPriority transferReason = "another member has a higher" // transferTo adds the name of the setting
)

// transfer is the state of considerTransfer.
type transfer struct {
	reason  transferReason // at the last tick
	since   uint64         // tick since which it has applied without interruption
	backoff backoff

	// recent is the last other member that was the leader, or that this member has asked to lead. If that did not help,
	// a third member with the same log is a better choice.
	recent uint64
}

// considerTransfer is called at each tick.
func (r *Rules) considerTransfer() {
	t := &r.transfer
	if lead := r.leadership.Lead; lead != raft.None && lead != r.Config.ID {
		t.recent = lead
	}

	next := r.bestTransferee()
	reason, delay := r.reasonToTransfer(next)
	if reason != t.reason {
		t.reason = reason
		t.since = r.ticks
	}
	if reason == "" || r.ticks-t.since < r.ticksIn(delay) {
		return
	}
	// Backoff does not apply to a hung disk. The cluster could be blocked meanwhile, and leadership cannot keep
	// circulating, because the next leader has a working disk.
	if reason != diskHung && !t.backoff.allows(r.core, reason) {
		return
	}
	t.since = r.ticks
	t.recent = next.id
	r.transferTo(next.id, reason)
}

// reasonToTransfer returns the most urgent reason for next to lead instead of this member, and how long that reason
// must persist before the transfer.
func (r *Rules) reasonToTransfer(next transferee) (_ transferReason, delay time.Duration) {
	switch {
	case !r.canBeElected(next):
		return "", 0
	case r.hangsFor() > 0:
		// If the disks share their storage, the followers report a hang as well within this time.
		return diskHung, r.Config.ElectionTimeout
	case r.status.Stall.BlocksWrites():
		return entriesLost, 0
	case r.diverged():
		return dataDiverged, 0
	case next.priority > uint64(r.Config.LeaderPriority) && next.canLead && r.tracker.caughtUp(next.id) && !r.Changing():
		return higherPriority, preferredFor
	}
	return "", 0
}

// canBeElected reports whether next and enough other voters have working disks to complete an election.
func (r *Rules) canBeElected(next transferee) bool {
	if !next.diskWorks {
		return false
	}
	voters := r.tracker.workingVoters(r.hangsFor())
	if r.status.Stall.BlocksWrites() && next.match < r.lastIndex() {
		delete(voters, r.Config.ID) // next cannot get the missing entries, so this member votes against it
	}
	return len(voters) >= r.quorum()
}

// transferTo makes a follower campaign.
func (r *Rules) transferTo(id uint64, reason transferReason) {
	level := zap.WarnLevel
	message := "transferring leadership: " + string(reason)
	if reason == higherPriority {
		level = zap.InfoLevel
		message += " " + r.Config.Names.Flag("leader-priority")
	}
	r.Logger.Log(level, message, zap.Uint64("to", id))

	if !r.status.Stall.BlocksWrites() {
		r.node.TransferLeader(id)
		return
	}
	// Raft's own transfer would never complete, because it first sends the missing entries.
	r.send(&raftpb.Message{
		Type: raftpb.MsgTimeoutNow.Enum(),
		From: new(r.Config.ID),
		To:   new(id),
		Term: new(r.leadership.Term),
	})
}

// backoff keeps members from passing leadership around forever, if the next leader has the same problem.
type backoff struct {
	reason transferReason // of the last transfer; a pause does not delay the reaction to another problem
	pause  time.Duration  // the last pause
	next   uint64         // tick at which it ends
}

// allows reports whether the pause has ended. If so, it starts a longer pause.
func (b *backoff) allows(c *core, reason transferReason) bool {
	longAgo := c.ticks > b.next+c.ticksIn(maxPause)
	if reason != b.reason || longAgo {
		*b = backoff{reason: reason}
	}
	if c.ticks < b.next {
		return false
	}
	b.pause = min(max(2*b.pause, minPause), maxPause)
	b.next = c.ticks + c.ticksIn(b.pause)
	return true
}

// transferee is a voter that could become the leader. The fields after id are in order of importance.
type transferee struct {
	id        uint64
	diskWorks bool   // otherwise it cannot sync its own vote
	progress  uint64 // like match, but the same for all followers that have caught up
	canLead   bool   // see core.cannotLead
	priority  uint64
	match     uint64 // last entry that it has acknowledged
	notRecent bool   // see transfer.recent
}

func (t transferee) betterThan(o transferee) bool {
	return cmp.Or(
		compareBools(t.diskWorks, o.diskWorks),
		cmp.Compare(t.progress, o.progress),
		compareBools(t.canLead, o.canLead),
		cmp.Compare(t.priority, o.priority),
		cmp.Compare(t.match, o.match),
		compareBools(t.notRecent, o.notRecent),
	) > 0
}

// compareBools is like cmp.Compare, and considers true greater than false.
func compareBools(a, b bool) int {
	switch {
	case a == b:
		return 0
	case a:
		return 1
	}
	return -1
}

// bestTransferee returns the zero value if this member is not the leader, or if no other voter is alive.
func (r *Rules) bestTransferee() (best transferee) {
	if !r.isLeader() {
		return best
	}
	working := r.tracker.workingVoters(r.hangsFor())
	r.node.WithProgress(func(id uint64, typ raft.ProgressType, pr progress.Progress) {
		if id == r.Config.ID || typ != raft.ProgressTypePeer || !r.tracker.alive(id) {
			return
		}
		candidate := transferee{
			id:        id,
			diskWorks: working[id],
			progress:  min(pr.Match, r.tracker.caughtUpIndex()),
			canLead:   !r.latency.reports[id].cannotLead,
			priority:  r.latency.reports[id].priority,
			match:     pr.Match,
			notRecent: id != r.transfer.recent,
		}
		if best.id == raft.None || candidate.betterThan(best) {
			best = candidate
		}
	})
	return best
}

// TransferTarget returns the voter that is best suited to lead next. It returns 0 if this member is not the leader, or
// if no other voter is alive.
func (r *Rules) TransferTarget() uint64 { return r.bestTransferee().id }
