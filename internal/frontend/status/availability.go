package status

import (
	"cmp"
	"context"
	"errors"
	"time"

	"go.etcd.io/raft/v3"
	"go.uber.org/zap"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/leaseclock"
	"pontoon/internal/replication/consensus"
	"pontoon/internal/replication/consistency"
)

// This file decides whether a member is unavailable, which means that its clients should use another member. Health
// checks, requests and watches in both APIs follow this decision. A member is unavailable in four cases:
//
//   - The member cannot confirm that its data is current. It keeps checking with linearizable reads, so it does not
//     matter what is wrong: the network, the leader, the raft loop, or the data itself.
//   - Its disk is hung, but a majority works without it. The leader soon stops sending entries to a member that
//     acknowledges none.
//   - The member is out of space, but a majority of the voters is not (voters.go).
//   - The member has never had a peer, and another cluster expects one of its members at this member's peer URL. The
//     member has then probably lost its data and created a second cluster, whose writes the first one would never see.
//
// The goroutine that decides never waits for the raft loop, the disk or the data lock.

// checksPerTimeout is the number of read checks within contactTimeout. The monitor counts intervals instead of
// measuring time, so a process that was suspended gets a chance to reach the leader before it ends its watches.
const checksPerTimeout = 6

// claimIntervals is the number of intervals between read checks for which a claim lasts, which is at least 10 s. Running
// members call a missing one several times per second, but a short network failure should not end their claim.
const claimIntervals = 20

var errClaimed = &errs.Error{
	Err:    errs.Outdated,
	Detail: "another cluster expects one of its members at this member's peer URL",
	Hint:   "use another member; this member's log explains what to do",
}

// Claimed makes this member unavailable, because a member of another cluster expects it as a peer. It does not block.
func (r *Reporter) Claimed(by uint64) {
	select {
	case r.claims <- by:
	default: // the monitor has yet to handle the previous claim
	}
}

// claim is another cluster's claim to this member's peer URL. It lapses when the calls stop, because the address may
// only have been reused. But the calls also stop when the operator removes this member from the other cluster, to
// replace it. So in the process that has created this cluster, the claim lasts until a restart if the store has never
// been written, or if two members have called, which is enough for a majority that can remove a third.
type claim struct {
	by      uint64 // the member that called first
	left    int    // intervals until the claim lapses
	forGood bool
}

func (r *Reporter) renewClaim(by uint64) {
	c := &r.claim
	c.by = cmp.Or(c.by, by)
	c.left = claimIntervals
	neverWritten := r.o.State.Revision.At() <= 1
	if r.o.Created && (neverWritten || by != c.by) {
		c.forGood = true
	}
}

// contactTimeout returns how long a member serves clients without a successful read check. It is long enough for an
// election with a split vote.
func (r *Reporter) contactTimeout() time.Duration {
	return max(3*time.Second, 3*r.o.Config.ElectionTimeout())
}

// Unavailable implements frontend.Store.
func (r *Reporter) Unavailable() (changed <-chan struct{}, why error) {
	changed, health := r.o.Health.Watch()
	return changed, health.Unavailable
}

// MonitorAvailability keeps Health.Unavailable and Health.Outdated up to date until ctx ends.
func (r *Reporter) MonitorAvailability(ctx context.Context) {
	intervals := time.Tick(r.contactTimeout() / checksPerTimeout)
	m := availabilityMonitor{Reporter: r, behind: true}
	m.startCheck()
	for {
		select {
		case <-m.checkDone: // so the member is available again as soon as possible
			m.checkEnded()
		case <-intervals:
			m.intervalEnded()
			r.claim.left = max(r.claim.left-1, 0)
		case by := <-r.claims:
			r.renewClaim(by)
		case <-ctx.Done():
			return
		}
		r.decide(m.missed >= checksPerTimeout)
	}
}

// availabilityMonitor is the state of MonitorAvailability. It has at most one read check in progress.
type availabilityMonitor struct {
	*Reporter
	check     *consensus.ReadBatch // the latest read check
	checkDone <-chan struct{}      // check.Done(), or nil if its result has been handled
	missed    int                  // intervals since the last read check that succeeded
	behind    bool                 // this member has just started, or has missed a read check
}

func (m *availabilityMonitor) startCheck() {
	m.check = m.o.Reads.Join()
	m.checkDone = m.check.Done()
}

func (m *availabilityMonitor) checkEnded() {
	m.checkDone = nil
	switch {
	case m.isCurrent(m.check):
		// Remaining TTLs are counted from when the last clock advance was applied. A member that has just started or
		// caught up has applied that advance late, and needs a new one.
		if m.behind {
			m.o.Reads.Join(leaseclock.NoLease)
		}
		m.missed = 0
		m.behind = false
		if m.check.Err() == nil && !m.o.Health.Load().WasCurrent {
			m.updateHealth(func(h *consensus.Health) { h.WasCurrent = true })
		}
	case errors.Is(m.check.Err(), errs.NoLeader): // the check has already waited for an election
		m.startCheck()
	}
}

func (m *availabilityMonitor) intervalEnded() {
	if m.checkDone != nil && m.isCurrent(m.check) { // the check is only waiting for the state machine
		m.checkDone = nil
		m.missed = 0
	}
	m.missed++
	if m.missed > 1 {
		m.behind = true
	}
	if m.checkDone == nil {
		m.startCheck()
	}
}

// isCurrent reports whether this member has everything that was committed before a read check began. It need not have
// applied the entries yet: a large command keeps all members busy at once, so their clients gain nothing by failing
// over.
func (r *Reporter) isCurrent(check *consensus.ReadBatch) bool {
	index, confirmed := check.Index()
	now := r.o.Raft.Load()
	applied := r.o.State.Status.Load()
	loading := applied.Applied < now.SnapshotIndex
	return confirmed && index <= now.Committed && !loading && applied.CheckConsistent() == nil
}

// decide publishes and logs whether this member is unavailable. timedOut means that no read check has succeeded within
// contactTimeout.
func (r *Reporter) decide(timedOut bool) {
	outdated := r.whyOutdated(timedOut)
	unavailable := outdated
	if unavailable == nil && r.fullPolls.Load() >= minFullPolls {
		unavailable = errs.MemberFull
	}

	before := r.o.Health.Load().Unavailable
	r.updateHealth(func(h *consensus.Health) {
		h.Outdated = outdated
		h.Unavailable = unavailable
	})
	switch {
	case unavailable != nil && before == nil:
		r.o.Log.Warn("unavailable: sending clients to other members", zap.Error(unavailable))
	case unavailable == nil && before != nil:
		r.o.Log.Info("available again: serving clients")
	}
}

// whyOutdated returns the most specific reason why this member cannot confirm that its data is current, or nil.
func (r *Reporter) whyOutdated(timedOut bool) error {
	now := r.o.Raft.Load()
	consistent := r.o.State.Consistency()
	switch {
	case consistent == consistency.Diverged:
		return errs.Diverged
	case r.claim.left > 0, r.claim.forGood:
		return errClaimed
	case timedOut && consistent == consistency.Suspect:
		return errs.StateSuspect
	case timedOut && now.Lead == raft.None:
		return errs.NoLeader
	case now.HangsAloneFor >= r.contactTimeout():
		return errs.DiskHangs
	case timedOut:
		return errs.Outdated
	}
	return nil
}
