package status

import (
	"context"

	"go.etcd.io/raft/v3"

	"pontoon/internal/base/logging"
	"pontoon/internal/base/metrics"
)

// Gauges returns the current values for /metrics.
func (r *Reporter) Gauges() metrics.State {
	awaitsRestore, _ := r.awaitsRestore(context.Background()) // other gauges show why reads fail
	applied := r.o.State.Status.Load()                        // first, so that it is not ahead of the commit index
	now := r.o.Raft.Load()
	table := now.Members
	self, listed := table.Get(r.o.Config.ID)
	quota := r.o.Quota
	data := r.o.Data.Summary()
	return metrics.State{
		HasLeader:       now.Lead != raft.None,
		IsLeader:        now.Lead == r.o.Config.ID,
		IsLearner:       !listed || self.Learner,
		Term:            now.Term,
		Level:           table.Level(),
		Voters:          len(table.Voters()),
		ConnectedVoters: int64(now.AliveVoters),
		StalledMembers:  now.Stall.Len(),
		CommittedIndex:  now.Committed,
		AppliedIndex:    applied.Applied,
		ApplyLag:        max(0, int64(now.Committed-applied.Applied)),
		ProposalsQueued: r.o.Loop.QueuedProposals(),
		Recovering:      r.recovering(),
		Diverged:        applied.Diverged(),
		Unavailable:     r.o.Health.Load().Unavailable != nil,
		AwaitingRestore: awaitsRestore,
		FailingTasks:    len(logging.Failures(r.o.Log)),

		SyncSeconds:      now.SyncTime.Seconds(),
		DiskLow:          quota.DiskLow() || quota.VolumeTooSmall(),
		DiskFreeBytes:    quota.DiskFree(),
		DiskReserveBytes: quota.DiskReserve,
		MemoryLow:        quota.MemoryLow(),
		DataBytes:        quota.Data(),
		MaxDataBytes:     quota.MaxData(),

		Keys:               data.Keys,
		Revision:           data.Revision,
		CompactRevision:    data.Compacted,
		HistoryStart:       max(0, data.History.Since.Unix()),
		HistoryBytes:       data.History.Bytes,
		StateBytes:         data.Bytes,
		Leases:             data.Leases,
		IdempotencyResults: data.StoredResults,
		Watches:            r.o.State.Watches.Len(),
	}
}
