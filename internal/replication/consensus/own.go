package consensus

import (
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/logging"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/leaseclock"
	"pontoon/internal/replication/consistency"
)

// ownProposals decides when a member proposes something that no client has requested.
type ownProposals struct {
	clock  leaseclock.Advancer // the lease clock
	checks consistency.Pace    // comparisons of the data
}

// advanceClock advances the lease clock of the state machine, if this member is the leader and something can expire. No
// one waits for the result.
func (r *Rules) advanceClock() {
	applied := r.ApplyStatus.Load()
	if applied.CheckConsistent() != nil || !r.proposer.raftAccepts() || !r.isLeader() {
		return
	}
	// An outdated member refuses renewals, so its leases are paused, too. The first advance of a term is proposed anyway.
	// Without it, every renewal needs a log entry.
	health := r.Health.Load()
	paused := health.LeasesPaused || health.Outdated != nil
	if paused && r.own.clock.HasAdvanced(r.leadership.Term) {
		return
	}
	advance, due := r.own.clock.NextAdvance(&applied.Clock, r.leadership.Term, r.Now())
	if !due {
		return
	}

	command := kv.Command{Op: kv.OpAdvanceClock, Advance: advance}
	// The entry is never proposed again, so it needs no batch ID: member, incarnation and seq are zero.
	entry := kv.AppendBatch(nil, 0, 0, 0, kv.AppendCommand(nil, &command))
	if !r.proposeOwn(entry) {
		r.own.clock.Dropped(advance)
	}
}

// proposeChecksums proposes the entries with which members compare their data, if they are due. See package
// consistency.
func (r *Rules) proposeChecksums() {
	summary := r.ApplyStatus.Load().Consistency
	if summary.Status == consistency.Diverged || !r.proposer.raftAccepts() {
		return
	}
	if r.own.checks.ReportDue(summary, r.ticks) {
		report := kv.Checksum{Member: r.Config.ID, Index: summary.Compared.Index, Sum: summary.Compared.Checksum}
		r.proposeOwn(kv.AppendChecksum(nil, report))
	}
	r.proposeCheckpoint(summary)
}

// proposeCheckpoint makes all members compute a checksum, if this member is the leader and a checkpoint is due.
func (r *Rules) proposeCheckpoint(summary consistency.Summary) {
	nothingToCompare := len(r.status.Members.Members) < 2 && summary.Status == consistency.Consistent
	committedInTerm := r.leadership.committedTerm == r.leadership.Term
	if nothingToCompare || !committedInTerm || !r.isLeader() {
		return
	}
	if !r.own.checks.CheckpointDue(summary, r.ticks) {
		return
	}

	checkpoint := kv.Checksum{Member: r.Config.ID, Checkpoint: true}
	if summary.Newest.Comparable {
		checkpoint.Index = summary.Newest.Index
		checkpoint.Sum = summary.Newest.Checksum
	}
	r.proposeOwn(kv.AppendChecksum(nil, checkpoint))
}

var ownEntryTask = logging.Task{
	Name:    "lease clock",
	Message: "could not propose a log entry, because it is invalid",
	Hint:    "check this machine's clock",
	Expiry:  15 * time.Second, // only a leader tries again
}

// proposeOwn proposes a log entry once, and reports whether raft has taken it. Like the commands of clients
// (proposal.Queue.Reserve) and forwarded entries (checkBatch), the entry must first pass the decoder. A committed entry
// that cannot be decoded would stop every member, and again at each restart.
func (r *Rules) proposeOwn(entry []byte) bool {
	if err := kv.DecodeBatch(entry, &kv.Batch{}); err != nil {
		ownEntryTask.Report(r.Limited, err)
		return false
	}
	if err := r.node.Propose(entry); err != nil {
		r.Logger.Debug("raft dropped a clock advance or a checksum", zap.Error(err))
		return false
	}
	return true
}
