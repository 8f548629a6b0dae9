package status

import (
	"cmp"
	"context"
	"errors"
	"time"

	"go.etcd.io/raft/v3"
	"go.uber.org/zap"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/leaseclock"
	"pontoon/internal/replication/consensus"
)

// This file decides whether a member is unavailable, which means that its clients should use another member. Health
// checks, requests and watches in both APIs follow this decision. A member is unavailable in three cases:
//
//   - The member cannot confirm that its data is current. It keeps checking with linearizable reads, so it does not
//     matter what is wrong: the network, the leader, the raft loop, or the data itself.
//   - Its disk is hung, but a majority works without it. The leader soon stops sending entries to a member that
//     acknowledges none.
//   - The member is out of space, but a majority of the voters is not (voters.go).
//
// The goroutine that decides never waits for the raft loop, the disk or the data lock.

// checksPerTimeout is the number of read checks within contactTimeout. The monitor counts intervals instead of measuring
// time, so a process that was suspended gets a chance to reach the leader before it ends its watches.
const checksPerTimeout = 6

// contactTimeout returns how long a member serves clients without a successful read check. It is long enough for an election
// with a split vote.
func (r *Reporter) contactTimeout() time.Duration {
	return max(3*time.Second, 3*r.o.Config.ElectionTimeout())
}

// Unavailable implements frontend.Store.
func (r *Reporter) Unavailable() (changed <-chan struct{}, why error) { return r.unavailable.Watch() }

// MonitorAvailability keeps Unavailable and Options.Outdated up to date until ctx ends.
func (r *Reporter) MonitorAvailability(ctx context.Context) {
	ticks := time.Tick(r.contactTimeout() / checksPerTimeout)
	reads := r.o.Raft.Reads
	readCheck := reads.Join()
	missed := 0    // intervals since the last read check that succeeded
	behind := true // this member has just started, or has missed a read check
	for done := readCheck.Done(); ; {
		select {
		case <-done: // so the member is available again as soon as possible
			done = nil
			if r.isCurrent(readCheck) {
				// Remaining TTLs are counted from when the last tick was applied. A member that has just started or
				// caught up has applied it late, and needs a new one.
				if behind {
					reads.Join(leaseclock.NoLease)
				}
				missed = 0
				behind = false
			} else if errors.Is(readCheck.Err(), errs.NoLeader) { // the read check has already waited for an election
				readCheck = reads.Join()
				done = readCheck.Done()
			}
		case <-ticks:
			if done != nil && r.isCurrent(readCheck) {
				done = nil
				missed = 0
			}
			missed++
			if done == nil {
				readCheck = reads.Join()
				done = readCheck.Done()
			}
		case <-ctx.Done():
			return
		}
		behind = behind || missed > 1
		r.decide(missed >= checksPerTimeout)
	}
}

// isCurrent reports whether this member has everything that was committed before the read check began. It need not have
// applied the entries yet: a large command keeps all members busy at once, so their clients gain nothing by failing
// over.
func (r *Reporter) isCurrent(readCheck *consensus.ReadBatch) bool {
	view := r.o.Raft.Status
	index, confirmed := readCheck.Index()
	loading := r.o.State.Applied.At() < view.Snapshot.Load()
	return confirmed && index <= view.Committed.Load() && !loading && r.o.State.CheckConsistent() == nil
}

// decide publishes and logs whether this member is unavailable. timedOut means that no read check has succeeded within
// contactTimeout.
func (r *Reporter) decide(timedOut bool) {
	var outdated, full error
	switch inconsistent := r.o.State.CheckConsistent(); {
	case errors.Is(inconsistent, errs.Diverged), timedOut && inconsistent != nil:
		outdated = inconsistent
	case timedOut && r.Leader() == raft.None:
		outdated = errs.NoLeader
	case r.diskHangs():
		outdated = errs.DiskHangs
	case timedOut:
		outdated = errs.Outdated
	}
	if r.fullPolls.Load() >= minFullPolls {
		full = errs.MemberFull
	}
	why, before := cmp.Or(outdated, full), r.unavailable.Load()
	storeIfChanged(&r.unavailable, why) // first, so that the requests that fail next find the reason here
	storeIfChanged(r.o.Outdated, outdated)
	r.o.Raft.SetUnavailable(why != nil || r.stopping.Load())
	switch {
	case why != nil && before == nil:
		r.o.Log.Warn("unavailable: sending clients to other members", zap.Error(why))
	case why == nil && before != nil:
		r.o.Log.Info("available again: serving clients")
	}
}

func storeIfChanged(v *wait.Value[error], err error) {
	if v.Load() != err {
		v.Store(err)
	}
}
