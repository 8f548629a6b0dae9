// Package fsm is the replicated state machine of a member. It applies committed log entries to the data (package kv),
// returns results to the proposers, compares the data with that of other members, and writes snapshots.
//
// All methods of FSM belong to one goroutine, except WriteSnapshot and Scrub. Others read Status.
package fsm

import (
	"errors"
	"fmt"
	"time"

	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/metrics"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/leaseclock"
	"pontoon/internal/data/quota"
	"pontoon/internal/data/replica"
	"pontoon/internal/replication/consistency"
	"pontoon/internal/replication/messages"
	"pontoon/internal/replication/proposal"
	"pontoon/internal/replication/storage"
)

// Commit is what raft has committed, in log order: first a snapshot to load, if any, then entries.
type Commit struct {
	Snapshot *storage.SnapshotHeader
	Entries  []*raftpb.Entry
	Changes  []membership.Applied // of the membership changes in Entries
}

// Options are the settings and dependencies of an FSM.
type Options struct {
	Config    config.Config
	Disk      Disk
	Status    *ApplyStatus
	Data      *replica.Replica
	Quota     *quota.Monitor
	Proposals *proposal.Queue // proposers wait there for results
	Log       *zap.Logger
	Metrics   *metrics.Events
	Now       func() time.Time

	// Implemented by the raft loop. None of these waits, except RecordSnapshot.

	// RecordSnapshot records a snapshot in the log, and returns the oldest snapshot to keep, or 0 to keep all.
	RecordSnapshot   func(Snapshot) (oldest uint64, ok bool)
	WithdrawSnapshot func()                  // do not send the newest snapshot to followers
	AdvanceDue       func()                  // the last tick has left work for the next one
	CheckpointDue    func()                  // clients wait for a comparison of the data
	Superseded       func(latest kv.BatchID) // latest supersedes this process's batches
}

// FSM applies commits.
type FSM struct {
	Options
	// StartWriter runs WriteSnapshot in a goroutine of its own.
	StartWriter func(storage.SnapshotHeader, *kv.State)
	// Written receives the result of each snapshot, for SnapshotEnded; capacity 1.
	Written chan Snapshot
	// Broken receives a snapshot that failed because the data in memory is damaged, for MarkBroken; capacity 1.
	Broken chan Snapshot

	failed  bool              // a commit could not be applied: all later ones are ignored
	members *membership.Table // as of the last applied entry
	term    uint64            // of the last applied entry
	results []kv.Result       // reused
	batch   kv.Batch          // reused

	since struct { // applied since the last snapshot
		entries uint64
		bytes   int64
		data    int64 // memory that the data used then
	}
	loaded      uint64 // last entry in the snapshot that the data was loaded from
	writing     bool
	postponed   bool      // the last snapshot did not fit on the disk, so it is still due
	snapshotted int64     // size of the last snapshot in bytes
	notBefore   time.Time // earliest time of the next snapshot

	checker     consistency.Checker
	heldReplies []func(error) // replies to writes that wait for a comparison of the data
}

// New returns the state machine with the data that was loaded from disk.
func New(o Options, members *membership.Table, disk *storage.Loaded) *FSM {
	f := &FSM{
		Options:     o,
		Written:     make(chan Snapshot, 1),
		Broken:      make(chan Snapshot, 1),
		members:     members,
		term:        disk.Snap.Term,
		loaded:      disk.Snap.Index,
		snapshotted: disk.State.Bytes(),
		checker:     consistency.New(disk.Snap.Index),
	}
	f.Data.MaxClockAhead = leaseclock.MaxAhead(o.Config.TickInterval)
	f.since.data = disk.State.Memory()
	f.Quota.SetData(f.since.data)
	f.Status.Applied.Advance(disk.State.Applied())
	f.Status.Revision.Advance(uint64(disk.State.Revision()))
	f.publishClock()
	disk.State.BeforeDrop(f.keepChanges)
	return f
}

// keepChanges passes changes to the watches before the history of the data drops all revisions up to to.
func (f *FSM) keepChanges(changes kv.History, to int64) {
	if f.Status.Consistency.Load() != consistency.Diverged && f.Status.Watches.Keep(changes, to) {
		f.Status.SignalChanges()
	}
}

// Process applies a commit, and starts a snapshot if one is due. After an error, it ignores all later commits, so that
// the raft loop is not blocked.
func (f *FSM) Process(c *Commit) error {
	if f.failed {
		return nil
	}
	if err := f.apply(c); err != nil {
		f.failed = true
		return err
	}
	f.Data.ReleaseCompacted()
	if f.snapshotDue() {
		f.Snapshot()
	}
	return nil
}

// apply applies one commit. Requests that wait for its results or its index continue after the data shows it.
func (f *FSM) apply(c *Commit) error {
	if c.Snapshot != nil {
		if err := f.restore(c.Snapshot); err != nil {
			return err
		}
	}
	for _, e := range c.Entries {
		if err := f.applyEntry(e, c.Changes); err != nil {
			return err
		}
		f.since.entries++
		f.since.bytes += max(messages.EntryBytes(e), minEntryBytes)
		f.term = e.GetTerm()
	}
	f.Data.RLock()
	index := f.Data.State.Applied()
	revision := f.Data.State.Revision()
	latest := f.Data.State.LatestBatch(f.Config.ID)
	f.Quota.SetData(f.Data.State.Memory())
	f.Data.RUnlock()
	if f.Proposals.Superseded(latest) {
		f.Superseded(latest)
	}
	f.publishClock()
	f.publishReport()
	f.Status.Applied.Advance(index)
	f.Status.Revision.Advance(uint64(revision))
	if f.Status.Watches.Len() > 0 {
		f.Status.SignalChanges()
	}
	return nil
}

func (f *FSM) applyEntry(e *raftpb.Entry, changes []membership.Applied) error {
	index := e.GetIndex()
	if e.GetType() != raftpb.EntryNormal || len(e.GetData()) == 0 {
		f.skip(index)
		for _, c := range changes {
			if c.Index == index && c.Err == nil {
				f.applyChange(c)
			}
		}
		return nil
	}
	if err := kv.DecodeBatch(e.GetData(), &f.batch); errors.Is(err, kv.ErrUnknownVersion) {
		return fmt.Errorf("log entry %d: %w", index, err) // not a fault of the disk
	} else if err != nil {
		return fmt.Errorf("%w: log entry %d: %w", storage.ErrDisk, index, err)
	}
	if sum, ok := f.batch.Checksum(); ok {
		f.applyChecksum(index, sum)
		return nil
	}
	fromRemovedMember := f.members != nil && f.members.IsRemoved(f.batch.Member)
	if fromRemovedMember || !leaseclock.Allows(&f.batch, e.GetTerm()) {
		// The replay window of a removed member is gone (ForgetMember), so a batch that it proposed twice could be
		// applied twice. No one is waiting for it anymore.
		f.skip(index)
		return nil
	}
	f.Data.Lock()
	f.results = f.Data.State.Apply(index, &f.batch, f.results[:0])
	f.Data.Unlock()
	// Comparing the data takes two more entries, which is too costly for a tick that changes no keys.
	if len(f.results) != 1 || f.batch.Commands[0].Op != kv.OpAdvanceClock || f.results[0].Deleted > 0 {
		f.checker.Changed()
	}
	if b := f.Proposals.Applied(&f.batch, e.GetData()); b != nil {
		f.reply(b)
	}
	clear(f.results) // releases the values
	return nil
}

// skip records an entry as applied that does not change the data.
func (f *FSM) skip(index uint64) {
	f.Data.Lock()
	f.Data.State.SetApplied(index)
	f.Data.Unlock()
}

func (f *FSM) applyChange(c membership.Applied) {
	f.members = c.Table
	if c.Change.Op != membership.OpRemove {
		return
	}
	f.Data.Lock()
	f.Data.State.ForgetMember(c.Change.Member.ID)
	f.Data.Unlock()
	f.checker.Changed()
}

// reply returns the results of a batch to its proposers.
func (f *FSM) reply(b *proposal.OpenBatch) {
	for i, p := range b.Proposals {
		r := f.results[i]
		switch status := f.Status.Consistency.Load(); {
		case r.Duplicate, status == consistency.Diverged:
			// The result is not known here. A duplicate was applied as part of an installed snapshot.
			p.Finish(kv.Result{}, errs.CommitTimeout)
		case status == consistency.Suspect:
			f.heldReplies = append(f.heldReplies, func(err error) { p.Finish(r, err) })
		default:
			p.Finish(r, nil)
		}
	}
}

// publishClock publishes what the raft loop needs to propose lease ticks. It runs before anyone learns that the entries
// are applied.
func (f *FSM) publishClock() {
	f.Data.RLock()
	st := f.Data.State
	r := leaseclock.ClockState{Term: f.term, Applied: st.Applied(), Clock: st.Clock()}
	r.Unstarted, r.Next = st.Pending()
	r.Active = r.Unstarted || r.Next != 0
	if r.Active {
		r.Wall, r.Unfinished = st.LastAdvance()
	}
	f.Data.RUnlock()
	f.Data.Term.Store(f.term)
	old := f.Status.Clock.Load()
	r.Inherited = r.Active
	if old != nil && old.Term == r.Term {
		r.Inherited = old.Inherited
	}
	if old != nil && !old.Active && !r.Active && old.Term == r.Term && old.Clock == r.Clock {
		return // a store without leases has no extra cost
	}
	r.At = f.Now()
	if old != nil && old.Clock == r.Clock {
		r.At = old.At
	}
	f.Status.Clock.Store(&r)
	if r.Overdue() {
		f.AdvanceDue()
	}
}
