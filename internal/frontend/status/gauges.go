package status

import (
	"go.etcd.io/raft/v3"

	"pontoon/internal/base/metrics"
)

// Gauges returns the current values for /metrics.
func (r *Reporter) Gauges() metrics.State {
	view := r.o.Raft.Status
	table := r.table()
	quota := r.o.Quota
	soft := view.Soft.Load()
	committed := view.Committed.Load()
	applied := r.o.State.Applied.At()
	self, known := table.Get(r.o.Config.ID)
	data := r.o.Data.Summary()
	return metrics.State{
		HasLeader:       soft.Lead != raft.None,
		IsLeader:        soft.Lead == r.o.Config.ID,
		Term:            soft.Term,
		Level:           table.Level(),
		Voters:          len(table.Voters()),
		ConnectedVoters: view.AliveVoters.Load(),
		StalledMembers:  view.Stall.Load().Len(),
		CommittedIndex:  committed,
		AppliedIndex:    applied,
		ApplyLag:        max(0, int64(committed-applied)),
		ProposalsQueued: r.o.Queued(),
		Recovering:      !known || self.Promote,
		Diverged:        r.diverged(),
		Unavailable:     r.unavailable.Load() != nil,

		SyncSeconds:      r.syncTime().Seconds(),
		DiskLow:          quota.DiskLow(),
		DiskFreeBytes:    quota.DiskFree(),
		DiskReserveBytes: quota.DiskReserve,
		MemoryLow:        quota.MemoryLow(),
		DataBytes:        quota.Data(),
		MaxDataBytes:     quota.MaxData(),

		Keys:               data.Keys,
		Revision:           data.Revision,
		CompactRevision:    data.Compacted,
		StateBytes:         data.Bytes,
		Leases:             data.Leases,
		IdempotencyResults: data.StoredResults,
		Watches:            r.o.State.Watches.Len(),
	}
}
