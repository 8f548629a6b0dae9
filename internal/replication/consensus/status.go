package consensus

import (
	"time"

	"go.etcd.io/raft/v3"

	"pontoon/internal/base/membership"
	"pontoon/internal/replication/consistency"
	"pontoon/internal/replication/fsm"
)

// Three parts of a member run concurrently, and each tells the others about its state through one immutable value:
//
//	RaftStatus       the raft loop
//	fsm.ApplyStatus  the state machine
//	Health           package status
//
// All fields of a value are from the same moment, and reading a value never waits for its publisher.

// RaftStatus is what the raft loop publishes.
type RaftStatus struct {
	SoftState
	Members *membership.Table // as of the last committed change

	// Committed is the index of the last committed entry. It can exceed Last, and so can the applied index, while
	// entries that a majority already has are being written to this disk.
	Committed uint64

	// Last is the index of the last entry on this disk. It can decrease when a new leader replaces uncommitted entries.
	Last          uint64
	LastTerm      uint64 // of that entry
	SnapshotIndex uint64 // last entry in the newest snapshot

	// The following fields are updated at each tick.
	AliveVoters   int
	SyncTime      time.Duration // of recent log writes, or of a hung one
	HangsAloneFor time.Duration // age of a hung write if a majority works without this disk; otherwise 0
	CommitStalled bool          // the log has uncommitted entries, and none has been committed for hangTime

	Stall *Stall    // followers that receive no log entries, or nil
	Loss  *DataLoss // a leader that lacks committed entries, or nil
}

// SoftState is who leads (what raft calls soft state), together with this member's term and vote.
type SoftState struct {
	Lead  uint64 // ID of the leader, or raft.None
	Term  uint64
	Vote  uint64 // the member that this one voted for in Term, or raft.None
	State raft.StateType
	Since time.Time // when Lead last changed on this member
}

// Health is what package status publishes.
type Health struct {
	// Unavailable is why clients should use another member, or nil.
	Unavailable error

	// Outdated is why this member cannot confirm that its data is current, or nil. Requests then fail instead of
	// waiting. An outdated member is also unavailable.
	Outdated error

	// BecameOutdated is closed when Outdated is set. It ends the requests that are already waiting.
	BecameOutdated chan struct{}

	// WasCurrent is set once this member has been up to date at some time since its start. Before that, it may still
	// hold the data of a cluster that was lost and has since been restored elsewhere, so etcd's API makes even stale
	// reads linearizable.
	WasCurrent bool

	Stopping     bool // this member is shutting down
	LeasesPaused bool // a leader does not advance the lease clock, because the cluster's disks are full
}

// Publish stores the status in Options.RaftStatus if it has changed. The raft loop calls it after each round. The loop
// also calls it before passing a commit to the state machine, so a request that has waited for an entry sees the member
// table as of that entry.
func (r *Rules) Publish() {
	if r.status != r.RaftStatus.Load() {
		r.RaftStatus.Store(r.status)
	}
}

// Observe reacts to a change in the status of the state machine. The raft loop calls it in each round.
func (r *Rules) Observe(now fsm.ApplyStatus) {
	before := r.observed
	if now == before {
		return
	}
	r.observed = now

	if now.Clock.Overdue() {
		r.advanceClock()
	}
	if now.Consistency.Status != consistency.Consistent {
		r.proposeChecksums() // clients are waiting for the result
	}
	// The newest snapshot may contain the wrong data, which must not spread to a follower.
	if now.Diverged() && !before.Diverged() {
		r.withdrawSnapshot()
	}
}

// diverged reports whether this member's data differs from that of the majority.
func (c *core) diverged() bool { return c.ApplyStatus.Load().Diverged() }

func (s *RaftStatus) setLast(index, term uint64) {
	s.Last = index
	s.LastTerm = term
}
