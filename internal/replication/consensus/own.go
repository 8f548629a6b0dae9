package consensus

import (
	"go.uber.org/zap"

	"pontoon/internal/data/kv"
	"pontoon/internal/data/leaseclock"
	"pontoon/internal/replication/consistency"
)

// ownProposals decides when a member proposes something that no client has requested.
type ownProposals struct {
	ticks  leaseclock.Ticker // the time that leases run by
	checks consistency.Pace  // comparisons of the data
}

// ProposeTick advances the clock of the state machine, if this member is the leader and something can expire. No one
// waits for the result.
func (r *Rules) ProposeTick() {
	clock := r.Clock.Load()
	// The first tick of a term is proposed even while leases are paused. Without it, every renewal needs a log entry.
	paused := r.leasesPaused && r.own.ticks.Ticked(r.leadership.Term)
	if clock == nil || paused || r.Consistency.Load() != consistency.Consistent ||
		!r.proposer.canPropose() || !r.isLeader() {
		return
	}
	tick, due := r.own.ticks.Tick(clock, r.leadership.Term, r.Now())
	if !due {
		return
	}
	command := kv.Command{Op: kv.OpRenew, Tick: tick}
	if len(tick.Renewed) == 0 {
		command.Op = kv.OpTick
	}
	// Without a batch ID: it is never proposed again, and takes effect immediately.
	if !r.proposeOwn(kv.AppendBatch(nil, 0, 0, 0, kv.AppendCommand(nil, &command))) {
		r.own.ticks.Dropped(tick)
	}
}

// ProposeCheckpoint proposes the comparisons of data that the state machine's report asks for, if they are due.
func (r *Rules) ProposeCheckpoint() {
	report := r.Report.Load()
	if report == nil || report.Status == consistency.Diverged || !r.proposer.canPropose() {
		return
	}
	if r.own.checks.ClaimDue(*report, r.ticks) {
		claim := kv.Checksum{Member: r.Config.ID, Index: report.Compared.Index, Sum: report.Compared.Checksum}
		r.proposeOwn(kv.AppendChecksum(nil, claim))
	}
	alone := len(r.Status.Members.Load().Members) < 2 && report.Status == consistency.Consistent
	if alone || r.leadership.committedTerm != r.leadership.Term || !r.isLeader() ||
		!r.own.checks.CheckpointDue(*report, r.ticks) {
		return
	}
	c := kv.Checksum{Member: r.Config.ID, Checkpoint: true}
	if report.Newest.Comparable {
		c.Index = report.Newest.Index
		c.Sum = report.Newest.Checksum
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
