package consensus

import (
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	progress "go.etcd.io/raft/v3/tracker"
	"go.uber.org/zap"
)

// This file decides when raft learns the result of sending a snapshot.
//
// Raft sends a follower no entries until it has that result, and it applies any result to the snapshot that it has
// requested last. So it must get exactly one result for each transfer, and none for a transfer of an earlier term.
// Without a result, the follower would wait forever. With a second one, raft would start another transfer alongside the
// one that is running.
//
// After a failure, raft tries again at the next heartbeat. The cause may last all night, and each attempt reads all
// data, so a leader that cannot reach a follower would reread its snapshot until it has no CPU time for heartbeats.
// Raft therefore learns of a failure only after a pause. The pause doubles with each failure, but stays short if writes
// are waiting for that follower.

const (
	// MaxSnapshotPause is the longest pause between a failed transfer and the next one.
	MaxSnapshotPause = time.Minute

	maxSnapshotDoublings = 4 // how many times the pause can double
)

// SnapshotTransfer is one attempt to send a snapshot to a follower, including the pause after a failure.
type SnapshotTransfer struct {
	to, index uint64

	failed    bool
	shortEnds uint64 // tick at which the pause ends if writes depend on the follower
	longEnds  uint64 // tick at which it ends otherwise
}

// StartSnapshotTransfer is called when raft requests a snapshot for a follower. The caller must send it, and then call
// SnapshotSent or SnapshotFailed. The log after the snapshot is kept in the meantime.
//
// The result is nil if a transfer to that follower is still running. The caller must then drop the request, and the
// running transfer's result applies. This happens if a late acknowledgment has made raft stop waiting.
func (r *Rules) StartSnapshotTransfer(to, index uint64) *SnapshotTransfer {
	if t := r.snapshots.sending[to]; t != nil && !t.failed {
		return nil
	}
	t := &SnapshotTransfer{to: to, index: index}
	r.snapshots.sending[to] = t
	return t
}

// SnapshotSent is called when a follower has received a snapshot. The log after the snapshot is kept until the follower
// has installed it. Otherwise a follower with a slow disk could need one snapshot after another.
func (r *Rules) SnapshotSent(t *SnapshotTransfer) {
	if r.snapshots.sending[t.to] != t { // it was started in an earlier term
		return
	}
	r.snapshots.delivered[t.to] = t.index
	r.endTransfer(t, raft.SnapshotFinish)
}

// SnapshotFailed starts the pause after a failed transfer. verification is how long it took to check the file
// afterward. The first pause is at least that long, so it grows with the size of the data.
func (r *Rules) SnapshotFailed(t *SnapshotTransfer, cause error, verification time.Duration) {
	if r.snapshots.sending[t.to] != t { // it was started in an earlier term
		return
	}
	earlierFailures := r.stalls.snapshotFailed(t.to)
	short := min(max(r.Config.ElectionTimeout, verification), MaxSnapshotPause)
	long := min(short<<min(earlierFailures, maxSnapshotDoublings), MaxSnapshotPause)

	t.failed = true
	t.shortEnds = r.ticks + r.ticksIn(short)
	t.longEnds = r.ticks + r.ticksIn(long)
	r.Logger.Warn("could not send a snapshot; will retry; check that member's log, its disk space and its peer port",
		zap.Uint64("to", t.to), zap.Error(cause), zap.Duration("retry_within", long))
}

// endSnapshotPauses is called at each tick.
func (r *Rules) endSnapshotPauses() {
	for _, t := range r.snapshots.sending {
		if t.failed && r.pauseHasEnded(t) {
			r.endTransfer(t, raft.SnapshotFailure)
		}
	}
}

func (r *Rules) pauseHasEnded(t *SnapshotTransfer) bool {
	switch {
	case r.tracker.progressOf(t.to).State != progress.StateSnapshot:
		return true // the follower has caught up or was removed, or this member is no longer the leader
	case r.writesDependOn(t.to):
		return r.ticks >= t.shortEnds
	}
	return r.ticks >= t.longEnds
}

// writesDependOn reports whether writes are waiting for a member, or would if there were any.
func (r *Rules) writesDependOn(id uint64) bool {
	voters := r.voters()
	if !slices.Contains(voters, id) {
		return false
	}
	others := slices.DeleteFunc(voters, func(v uint64) bool { return v == id || !r.tracker.alive(v) })
	// A voter that is alive may still acknowledge nothing, for example because its disk is hung.
	return len(others) < r.quorum() || r.status.CommitStalled
}

// endTransfer gives raft the result of a transfer.
func (r *Rules) endTransfer(t *SnapshotTransfer, result raft.SnapshotStatus) {
	delete(r.snapshots.sending, t.to)
	r.node.ReportSnapshot(t.to, result)
}
