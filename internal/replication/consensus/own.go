package consensus

import (
	"go.uber.org/zap"

	"pontoon/internal/data/kv"
	"pontoon/internal/data/leaseclock"
	"pontoon/internal/replication/consistency"
)

// ownProposals decides when a member proposes something that no client has requested.
type ownProposals struct {
	clock  leaseclock.Advancer // the time that leases run by
	checks consistency.Pace    // comparisons of the data
}

// AdvanceClock advances the clock of the state machine, if this member is the leader and something can expire. No one
// waits for the result.
func (r *Rules) AdvanceClock() {
	clock := r.Clock.Load()
	// The first tick of a term is proposed even while leases are paused. Without it, every renewal needs a log entry.
	paused := r.leasesPaused && r.own.clock.HasAdvanced(r.leadership.Term)
	if clock == nil || paused || r.Consistency.Load() != consistency.Consistent ||
		!r.proposer.canPropose() || !r.isLeader() {
		return
	}
	tick, due := r.own.clock.NextAdvance(clock, r.leadership.Term, r.Now())
	if !due {
		return
	}
	command := kv.Command{Op: kv.OpAdvanceAndRenew, Advance: tick}
	if len(tick.Renewed) == 0 {
		command.Op = kv.OpAdvanceClock
	}
	// Without a batch ID: it is never proposed again, and takes effect immediately.
	if !r.proposeOwn(kv.AppendBatch(nil, 0, 0, 0, kv.AppendCommand(nil, &command))) {
		r.own.clock.Dropped(tick)
	}
}

// ProposeCheckpoint proposes the comparisons of data that the state machine's report asks for, if they are due.
func (r *Rules) ProposeCheckpoint() {
	summary := r.Report.Load()
	if summary == nil || summary.Status == consistency.Diverged || !r.proposer.canPropose() {
		return
	}
	if r.own.checks.ReportDue(*summary, r.ticks) {
		report := kv.Checksum{Member: r.Config.ID, Index: summary.Compared.Index, Sum: summary.Compared.Checksum}
		r.proposeOwn(kv.AppendChecksum(nil, report))
	}
	alone := len(r.Status.Members.Load().Members) < 2 && summary.Status == consistency.Consistent
	if alone || r.leadership.committedTerm != r.leadership.Term || !r.isLeader() ||
		!r.own.checks.CheckpointDue(*summary, r.ticks) {
		return
	}
	c := kv.Checksum{Member: r.Config.ID, Checkpoint: true}
	if summary.Newest.Comparable {
		c.Index = summary.Newest.Index
		c.Sum = summary.Newest.Checksum
	}
	r.proposeOwn(kv.AppendChecksum(nil, c))
}

// proposeOwn proposes a log entry once, and reports whether raft has taken it. Like the commands of clients
// (proposal.Queue.Offer) and forwarded entries (checkBatch), the entry must first pass the decoder.
func (r *Rules) proposeOwn(entry []byte) bool {
	if err := kv.DecodeBatch(entry, &kv.Batch{}); err != nil {
		r.Limited.Error("did not propose an invalid log entry; check this machine's clock", zap.Error(err))
		return false
	}
	if err := r.node.Propose(entry); err != nil {
		r.Logger.Debug("raft dropped a tick or a checksum", zap.Error(err))
		return false
	}
	return true
}
