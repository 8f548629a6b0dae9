package quota

import (
	"context"
	"sort"
	"time"

	"pontoon/api"
	"pontoon/internal/base/wait"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
)

// This file decides how much history the store keeps. The history is part of the data, so it can be shortened only by
// commands, which the leader proposes. The oldest changes are dropped first, to meet these limits:
//
//   - Data and history together use at most 1.25 times the limit for the data. The state enforces this itself.
//   - Changes that are older than recentAge use at most Retention.Allowance, plus the largest size that the data had
//     during the period that the history covers. So a small store stays small, and yet a delete of all keys fits.
//   - When recent changes are included, the allowance rises to an eighth of the member's memory, if that is larger.
//     Otherwise, a client that overwrites a single key could fill the memory that requests need.
//   - No change is older than MaxHistoryAge.

// MaxHistoryAge is the maximum age of a change in the history.
const MaxHistoryAge = 48 * time.Hour

const (
	recentAge   = 10 * time.Minute // enough for clients of etcd's API that read old revisions, such as Kubernetes
	sampleEvery = 10 * time.Second // also the interval between checks of the limits that depend on time

	// recentBytes limits the newest changes, which are stored uncompressed so that watches can share them. It does not
	// limit undo, because older changes move to the archive.
	recentBytes = 2 << 20

	minHeadroom       = 8 << 20   // space for a few large values, which watches would miss otherwise
	unlimitedHeadroom = 256 << 20 // if the memory for the data is not limited
)

// Retention decides which commands limit the history.
type Retention struct {
	Allowance int64    // in bytes; see --history-bytes
	Monitor   *Monitor // provides the size of the data, and its limit

	// samples record when the store reached its revisions, by this member's monotonic clock, for the last MaxHistoryAge.
	// So a wrong wall clock cannot drop a change that was made while this member was running. After a restart, all
	// changes count as recent for another ten minutes.
	samples []sample
	checked time.Time // when the limits that depend on time were last checked

	dataAtShortage int64 // the largest size of the data since disk space became low; zero while it is not low
}

type sample struct {
	at       time.Time
	revision int64
}

// Run checks the history once a second until ctx ends, and calls propose with each command that should make it shorter
// or allow it to be longer.
func (r *Retention) Run(ctx context.Context, data *replica.Replica, propose func(*kv.Command)) {
	for wait.Sleep(ctx, time.Second) == nil {
		if c := r.Next(time.Now(), data.History()); c != nil {
			propose(c)
		}
	}
}

// Next returns the command that the leader should propose now, or nil. Call it about once a second on every member,
// because each can become the leader.
func (r *Retention) Next(now time.Time, h kv.History) *kv.Command {
	to := int64(0)
	if now.Sub(r.checked) >= sampleEvery {
		r.checked = now
		r.addSample(now, h.Revision())
		to = r.expired(now, h)
	}
	to = max(to, r.exceedsMemory(h))
	if r.keepsDisksFull(h) {
		to = h.Revision()
	}

	if limits := r.limits(h.Limits()); limits != h.Limits() {
		return &kv.Command{Op: kv.OpLimitHistory, Limits: &limits}
	}
	if to > h.Compacted() {
		return &kv.Command{Op: kv.OpDropHistory, Revision: to}
	}
	return nil
}

// limits returns the limits that the state should enforce instead of the current ones.
func (r *Retention) limits(current kv.HistoryLimits) kv.HistoryLimits {
	maxData := r.Monitor.MaxData()
	if maxData == 0 {
		// Use the size of the data instead, rounded up so that the limit rarely changes. The limit never decreases,
		// because that would drop a large delete.
		rounded := (r.Monitor.Data()/unlimitedHeadroom + 1) * unlimitedHeadroom
		return kv.HistoryLimits{Total: max(current.Total, rounded+unlimitedHeadroom), Recent: recentBytes}
	}
	headroom := max(maxData/4, minHeadroom)
	return kv.HistoryLimits{Total: maxData + headroom, Recent: min(headroom/8, recentBytes)}
}

// exceedsMemory returns the latest revision that must be dropped, however recent it is, to leave enough memory for
// requests. It returns 0 if there is none.
func (r *Retention) exceedsMemory(h kv.History) int64 {
	allowance := max(r.Allowance, r.Monitor.MaxHeap/6) // MaxHeap is three quarters of the memory
	if r.Monitor.MaxHeap == 0 || h.Bytes() <= allowance {
		return 0
	}
	return min(h.Excess(h.Revision(), allowance), h.Revision()-1)
}

// keepsDisksFull reports whether the cluster rejects writes for lack of disk space, and half of the data has been
// deleted since that began. The deletes are meant to free space, but snapshots contain the deleted values for as long
// as the history does. A shortage alone does not drop the history, because its cause may be something else.
func (r *Retention) keepsDisksFull(h kv.History) bool {
	if CompareShortages(r.Monitor.clusterShortage(), api.DiskLow) < 0 {
		r.dataAtShortage = 0
		return false
	}
	data := r.Monitor.Data()
	r.dataAtShortage = max(r.dataAtShortage, data)
	return data < r.dataAtShortage/2 && h.Bytes() > data
}

// addSample records the current revision if it has changed, and forgets the samples that are no longer needed.
func (r *Retention) addSample(now time.Time, revision int64) {
	if n := len(r.samples); n == 0 || r.samples[n-1].revision != revision {
		r.samples = append(r.samples, sample{now, revision})
	}
	for len(r.samples) > 1 && now.Sub(r.samples[1].at) >= MaxHistoryAge {
		r.samples = r.samples[1:]
	}
}

// revisionAt returns a revision that the store had reached at t, and whether the samples reach back that far.
func (r *Retention) revisionAt(t time.Time) (int64, bool) {
	i := sort.Search(len(r.samples), func(i int) bool { return r.samples[i].at.After(t) })
	if i == 0 {
		return 0, false
	}
	return r.samples[i-1].revision, true
}

// expired returns the latest revision that is too old to keep, or 0. It spares the current revision, from which some
// clients start their watches.
func (r *Retention) expired(now time.Time, h kv.History) int64 {
	old, ok := r.revisionAt(now.Add(-recentAge))
	if !ok {
		return 0
	}
	tooLarge := h.Excess(old, r.Allowance)

	deadline := now.Add(-MaxHistoryAge)
	tooOld, ok := r.revisionAt(deadline)
	if !ok {
		// Only the recorded times show the age of the changes from before this member's start.
		tooOld = min(h.OlderThan(deadline), r.samples[0].revision)
	}
	return min(max(tooOld, tooLarge), h.Revision()-1)
}
