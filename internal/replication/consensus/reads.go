package consensus

import (
	"time"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/leaseclock"
)

// reader asks raft for linearizable reads, which have to see every write that was acknowledged before they began. The
// leader sends a round of heartbeats to confirm that it is still the leader, and returns its commit index (ReadIndex,
// the thesis, 6.4). When this member has applied that entry, its data is as new as the leader's. All reads
// that are waiting at the same time share one such request (readindex.go).
//
// A request can also renew leases, which saves a log entry for each renewal. The leader records the renewals in memory
// before it confirms that it is still the leader, and writes them to the log before any later clock advance can expire
// the leases. In the opposite order, an advance could expire a lease whose owner has just been told that it was
// renewed.
type reader struct {
	*core
	leases *leaseclock.Advancer
}

// request sends a ReadIndex request for the waiting reads, if it can succeed.
func (r *reader) request() {
	if r.leadership.Lead == raft.None {
		r.Reads.CloseBatch(r.ticks) // starts their timeout
	}
	if !r.canRead() {
		return
	}
	ctx := r.Reads.Next(r.ticks, r.status.Committed)
	if ctx == nil {
		return
	}
	r.Metrics.ReadIndexes.Inc()

	// The first entry has the context, as raft requires. Each further entry has the ID of a lease to renew.
	m := &raftpb.Message{Type: raftpb.MsgReadIndex.Enum(), Entries: []*raftpb.Entry{{Data: ctx}}}
	for _, id := range r.Reads.Leases(ctx) {
		m.Entries = append(m.Entries, &raftpb.Entry{Index: new(uint64(id))})
	}
	if r.node.BasicStatus().RaftState == raft.StateLeader {
		r.takeRenewals(m)
	}
	r.warn("read index", r.node.Step(m))
}

// takeRenewals records the lease renewals in a request to this leader, and removes them from the message.
func (r *reader) takeRenewals(m *raftpb.Message) {
	for _, e := range m.GetEntries()[1:] {
		r.leases.Renew(int64(e.GetIndex()))
	}
	m.Entries = m.GetEntries()[:1]
}

// finish releases the reads that raft has confirmed, as soon as this member has applied the index in the response.
func (r *reader) finish(states []raft.ReadState) {
	for _, s := range states {
		b := r.Reads.Answer(s.RequestCtx)
		if b == nil {
			continue
		}
		if s.Index < b.Committed { // a leader has all committed entries, unless data was lost
			loss := r.recordLoss(r.leadership.Lead, r.Config.ID)
			r.Limited.Error("this member has committed more entries than the leader: "+loss.Error(),
				zap.Uint64("here", b.Committed), zap.Uint64("leader", s.Index))
			b.Finish(errs.Diverged)
			continue
		}
		b.index.Store(new(s.Index))
		r.Applied.Call(s.Index, func() {
			r.Metrics.ReadWait.Observe(time.Since(b.Opened).Seconds())
			b.Finish(nil)
		})
	}
}

// retryOverdue repeats the requests that have timed out. Raft may have dropped them.
func (r *reader) retryOverdue() { r.Metrics.ReadRetries.Add(float64(r.Reads.RetryOverdue(r.ticks))) }

// retryAll repeats all requests after a change of leader.
func (r *reader) retryAll() { r.Metrics.ReadRetries.Add(float64(r.Reads.RetryAll(r.ticks))) }
