package consensus

import (
	"errors"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/replication/messages"
	"pontoon/internal/replication/proposal"
)

// maxPendingProposals is the maximum number of forwarded proposals that wait while leadership changes.
const maxPendingProposals = 1024

// proposer gives proposals to raft: those of this member's clients, which package proposal has combined into batches,
// and those that followers forward. It proposes a batch again if leadership changes before its outcome is known.
type proposer struct {
	*core
	pendingProposals []*raftpb.Message // from followers, until raft can take them
	pendingBytes     int64             // of their entries, at most maxUncommitted

	// dropped is set when raft has dropped a proposal, for example during a leadership transfer, or because too many
	// entries are uncommitted. Proposing again immediately would fail in the same way, and the raft loop would spin. So
	// nothing is proposed until the cause may be gone: at the next tick, commit, or change of the soft state.
	dropped bool

	overlap      bool   // batches do not wait for earlier ones; see Rules.decideOverlap
	lastProposed uint64 // tick
}

// shouldProposeNow reports whether raft accepts proposals, and there is no reason to let them wait.
func (p *proposer) shouldProposeNow() bool {
	diskKeepsUp := p.writes.next.bytes < p.Config.CapBuffer(maxUnsaved)
	return p.raftAccepts() && !p.delayForBatch() && diskKeepsUp
}

// delayForBatch reports whether proposals wait for the append in flight, so that they are combined into a larger one
// (group commit). They wait for at most two ticks; otherwise clock advances and checksums (own.go), which
// do not wait, could keep an append in flight forever.
func (p *proposer) delayForBatch() bool {
	if p.leadership.State != raft.StateLeader || p.overlap {
		return false
	}
	appendInFlight := p.lastIndex() > p.node.BasicStatus().GetCommit()
	return appendInFlight && p.ticks-p.lastProposed < 2
}

// raftAccepts reports whether raft can take a proposal now. Without a leader, raft drops proposals. They wait here
// instead, because a new leader is usually elected within milliseconds.
func (p *proposer) raftAccepts() bool {
	return p.leadership.Lead != raft.None && !p.dropped && !p.leadsBehindBarrier()
}

// canOpenBatch reports whether this member may propose another batch. Unless batches overlap, a follower has only one or
// two in flight (see proposal.Queue.CanOpen). It also waits if it has begun a write in this tick, so that its batch
// leaves together with the acknowledgment of that write.
func (p *proposer) canOpenBatch() bool {
	waitsForLeader := !p.overlap && p.leadership.State != raft.StateLeader
	justBeganWriting := p.writes.current != nil && p.writes.startedAt == p.ticks
	if waitsForLeader && justBeganWriting {
		return false
	}
	return p.Proposals.CanOpen(waitsForLeader)
}

// hasWaiting reports whether propose would find a forwarded proposal, or commands for which it may open a batch.
func (p *proposer) hasWaiting() bool {
	if len(p.pendingProposals) > 0 {
		return true
	}
	return p.Proposals.Waiting() > 0 && p.canOpenBatch()
}

// propose gives raft everything that is waiting, usually as one log entry. On a follower, raft forwards it to the
// leader.
func (p *proposer) propose() {
	if !p.shouldProposeNow() {
		return
	}
	for len(p.pendingProposals) > 0 && p.raftAccepts() {
		p.lastProposed = p.ticks
		m := p.pendingProposals[0]
		if p.proposeForwarded(m) {
			p.pendingProposals = p.pendingProposals[1:]
			p.pendingBytes -= messages.EntryBytes(m.GetEntries()...)
		}
	}
	for p.Proposals.Waiting() > 0 && p.raftAccepts() && p.canOpenBatch() {
		b := p.Proposals.Next()
		if b == nil {
			return
		}
		p.lastProposed = p.ticks
		if !p.proposeBatch(b) {
			p.Proposals.Requeue(b)
		}
	}
}

// proposeBatch reports whether raft has taken the batch.
func (p *proposer) proposeBatch(b *proposal.OpenBatch) bool {
	if err := p.node.Propose(b.Data); err != nil {
		p.dropped = true
		return false
	}
	b.Tried = p.attempt() // only after a success, or repropose would skip it
	p.Metrics.BatchCommands.Observe(float64(len(b.Proposals)))
	return true
}

func (p *proposer) attempt() proposal.Attempt {
	return proposal.Attempt{Tick: p.ticks, Leader: p.leadership.Lead, Term: p.leadership.Term}
}

// repropose repeats the batches that were lost, or that the previous leader may have lost.
func (p *proposer) repropose() {
	if !p.raftAccepts() {
		return
	}
	for _, b := range p.Proposals.Overdue(p.attempt()) {
		p.Metrics.Reproposed.Inc()
		if !p.proposeBatch(b) {
			return
		}
	}
	if noop := p.Proposals.NoopWrite(p.attempt()); noop != nil {
		p.dropped = p.node.Propose(noop) != nil
	}
}

// receive handles a proposal that a follower has forwarded. The proposal must not overtake the pending ones. A follower
// takes a batch to be lost when a later one is applied first, and would send a copy of each batch that is only waiting.
func (p *proposer) receive(m *raftpb.Message) {
	mustWait := len(p.pendingProposals) > 0 || !p.shouldProposeNow()
	if mustWait || !p.proposeForwarded(m) {
		p.keepPending(m)
	}
}

// proposeForwarded gives raft a follower's proposal. It returns false if raft dropped the proposal; the caller can
// retry later.
func (p *proposer) proposeForwarded(m *raftpb.Message) bool {
	err := p.node.Step(m)
	if errors.Is(err, raft.ErrProposalDropped) {
		p.dropped = true
		return false
	}
	if err != nil {
		p.logRejected(m, err)
	}
	return true
}

// keepPending keeps a forwarded proposal, because its proposer would not learn that raft has dropped it. If too many
// are pending, the proposal is discarded, and its proposer repeats it once a later one has been applied.
func (p *proposer) keepPending(m *raftpb.Message) {
	size := messages.EntryBytes(m.GetEntries()...)
	if len(p.pendingProposals) >= maxPendingProposals || p.pendingBytes+size > p.Config.CapBuffer(maxUncommitted) {
		p.Metrics.DroppedMessages.Inc()
		return
	}
	p.pendingProposals = append(p.pendingProposals, m)
	p.pendingBytes += size
}
