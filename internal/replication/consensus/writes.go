package consensus

import (
	"math"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/membership"
	"pontoon/internal/replication/messages"
	"pontoon/internal/replication/storage"
)

// The log is written while raft keeps running (raft's AsyncStorageWrites). New entries go to the log in memory at once.
// From there they are sent to followers, and are applied as soon as any majority has synced them, with or without this
// member (the thesis, 10.2.1). Only these things wait for this member's disk:
//
//   - Its votes and acknowledgments, including those to itself. They are promises that must survive a crash (the
//     thesis, 3.8): a member that forgot them could vote twice in a term, or leave a committed entry on less than a
//     majority. Package handshake also depends on this. Such a message carries the member's count of synced writes,
//     which must include the write that the message promises, or a rollback of that write would go unnoticed.
//   - Its own election, because a leader that forgot its term could win that term again (acceptVote).
//   - Its election timer, because a slow disk would otherwise cause one election after another (timerRuns).
//   - A snapshot from a leader, and the commit of a membership change, for the reasons given at writeQueue.barrier.

const (
	maxUnsaved   = 64 << 20 // bytes of entries waiting for the disk before proposals are paused
	maxResponses = 4096     // messages to peers that wait for one write; more are dropped, which raft tolerates
)

// write is a storage.Write, and what happens when it is durable.
type write struct {
	storage.Write
	due       bool              // starts as soon as the disk is idle; a new commit index alone usually does not
	bytes     int64             // of the entries
	responses []*raftpb.Message // votes and acknowledgments
	recorded  func()            // called if Record was requested
}

// writeQueue has at most one write in progress. Everything that raft produces in the meantime is combined into the next
// one, so a slow disk needs fewer syncs than a fast one.
type writeQueue struct {
	current   *write // nil while the disk is idle
	next      *write
	saved     *raftpb.HardState // on disk
	startedAt uint64            // tick at which the latest write began

	// barrier is the index of the latest snapshot from a leader or committed membership change. Until the commit index
	// on disk has reached it, no commits are published, followers do not learn of a later commit index, and a leader
	// appends nothing. The reasons differ:
	//
	//   - Snapshot: the entries after it cannot be applied before the snapshot itself has been installed.
	//   - Membership change: a removed member stops as soon as it learns of its removal. If the only remaining member
	//     then crashed and forgot the commit, it would wait forever for the removed member's vote.
	barrier   uint64
	committed []*raftpb.Entry // not published yet; raft limits their size
}

func newWriteQueue(saved *raftpb.HardState) writeQueue {
	return writeQueue{saved: saved, next: &write{Write: storage.Write{HardState: saved}}}
}

// behindBarrier reports whether the disk has yet to reach the barrier.
func (q *writeQueue) behindBarrier() bool { return q.saved.GetCommit() < q.barrier }

// canStart reports whether the disk is idle, and the next write is due.
func (q *writeQueue) canStart() bool { return q.current == nil && q.next.due }

// canPublish reports whether there are committed entries that may go to the state machine.
func (q *writeQueue) canPublish() bool { return len(q.committed) > 0 && !q.behindBarrier() }

// leadsBehindBarrier reports whether this member leads but must not append, because followers would get the new entries
// without the commit index.
//
// For example, a sole voter commits the promotion of a learner, sends it more entries, and crashes before it has synced
// those. The other member now refuses its vote, because its own log is longer. But it does not campaign either, because
// it still considers itself a learner.
func (c *core) leadsBehindBarrier() bool {
	return c.leadership.State == raft.StateLeader && c.writes.behindBarrier()
}

// stage adds the log changes of a Ready to the log in memory and to the next write.
func (r *Rules) stage(rd raft.Ready) error {
	q := &r.writes
	committedBefore := q.next.HardState.GetCommit()
	if !raft.IsEmptySnap(rd.Snapshot) {
		if err := r.stageSnapshot(rd.Snapshot); err != nil {
			return err
		}
		committedBefore = rd.Snapshot.GetMetadata().GetIndex()
	}

	if err := r.memLog.Append(rd.Entries); err != nil {
		return err
	}
	q.next.add(rd)
	q.committed = append(q.committed, rd.CommittedEntries...)
	return r.raiseBarrier(committedBefore, q.next.HardState.GetCommit())
}

// stageSnapshot replaces the log in memory, and the entries of the next write, with a snapshot from the leader.
func (r *Rules) stageSnapshot(snapshot *raftpb.Snapshot) error {
	if err := r.memLog.ApplySnapshot(snapshot); err != nil {
		return err
	}
	q := &r.writes
	q.next.Install = snapshot.Metadata
	q.next.Entries = nil
	q.next.bytes = 0
	q.next.due = true
	q.barrier = snapshot.Metadata.GetIndex() // publish nothing until the snapshot is on disk

	// Raft has already taken its members from the snapshot, so earlier membership changes must no longer be applied.
	r.markApplied(q.committed)
	q.committed = nil
	return nil
}

// raiseBarrier is called when the commit index has moved from index before to index now. It moves the barrier to the
// last membership change in between. It cannot use Ready.CommittedEntries, which may contain only the first few of
// these entries: a message could then tell a follower of the commit before the barrier has moved.
func (r *Rules) raiseBarrier(before, now uint64) error {
	if now <= before {
		return nil
	}
	entries, err := r.memLog.Entries(before+1, now+1, math.MaxUint64)
	if err != nil {
		return err
	}
	for _, e := range entries {
		if membership.IsChange(e) {
			r.writes.barrier = e.GetIndex()
			r.writes.next.due = true
		}
	}
	return nil
}

// add adds the hard state and the entries of a Ready. They replace any entries with the same or later indexes.
func (w *write) add(rd raft.Ready) {
	if rd.MustSync {
		w.due = true
	}
	if !raft.IsEmptyHardState(rd.HardState) {
		w.HardState = rd.HardState
	}
	if len(rd.Entries) == 0 {
		return
	}
	kept := len(w.Entries)
	for kept > 0 && w.Entries[kept-1].GetIndex() >= rd.Entries[0].GetIndex() {
		kept--
	}
	w.Entries = append(w.Entries[:kept], rd.Entries...)
	w.bytes += messages.EntryBytes(rd.Entries...)
}

// respondAfterWrite delivers one of raft's responses when everything before it is on disk.
//
// A response may have to wait even if its own Ready has nothing to write. For example, a repeated append is
// acknowledged again while its entries are still being synced. A response to this member itself is never dropped,
// because raft would not repeat it: a candidate would never count its own vote.
func (r *Rules) respondAfterWrite(m *raftpb.Message) {
	// w is the last write that m has to wait for. It is nil if everything is on disk.
	w := r.writes.next
	if !w.due {
		w = r.writes.current
	}
	switch {
	case w == nil:
		r.respond(m)
	case m.GetType() == raftpb.MsgStorageAppendResp:
		// Raft expects this message after the sync, but uses it only to drop its own copy of the entries, which are in
		// memLog by now. It promises nothing: only MsgAppResp counts toward a commit.
		r.respond(m)
	case len(w.responses) < maxResponses || m.GetTo() == r.Config.ID:
		w.responses = messages.Merge(w.responses, m, 0)
	}
}

// respond delivers one of raft's responses: to a peer, or to raft itself.
func (r *Rules) respond(m *raftpb.Message) {
	if m.GetTo() == r.Config.ID {
		r.stepRaft(m) // for a leader, this is where its own disk counts toward the majority
	} else if !r.repeatsAck(m) {
		r.send(m)
	}
}

// sent identifies an append or an acknowledgment, and records when it was sent (a tick).
type sent struct{ to, term, index, tick uint64 }

func sentAt(m *raftpb.Message, tick uint64) sent {
	return sent{m.GetTo(), m.GetTerm(), m.GetIndex(), tick}
}

// repeatsAck reports whether m repeats the last acknowledgment of this tick. Raft acknowledges each append, even if it
// contains only a commit index. A leader needs the same acknowledgment again only if the first one was lost, and then
// asks with its next heartbeat.
func (r *Rules) repeatsAck(m *raftpb.Message) bool {
	if m.GetType() != raftpb.MsgAppResp || m.GetReject() {
		return false
	}
	before := r.lastAck
	r.lastAck = sentAt(m, r.ticks)
	return r.lastAck == before
}

// markApplied tells raft that it need not keep committed entries for the state machine anymore.
func (r *Rules) markApplied(ents []*raftpb.Entry) {
	if len(ents) > 0 {
		r.stepRaft(&raftpb.Message{
			Type:    raftpb.MsgStorageApplyResp.Enum(),
			From:    new(raft.LocalApplyThread),
			To:      new(r.Config.ID),
			Entries: ents,
		})
	}
}

// RecordSnapshot records a snapshot of the state machine with the next write. Its file must be durable. Saved
// then calls done; the commit index on disk includes the snapshot by then. Calls must not overlap.
func (r *Rules) RecordSnapshot(h storage.SnapshotHeader, done func()) {
	w := r.writes.next
	snapshot := h.Raft()
	w.Record = snapshot.Metadata
	w.due = true
	w.recorded = func() {
		if w.Record != nil { // startWrite may have dropped it
			r.status.SnapshotIndex = h.Index
			if !r.diverged() {
				r.memLog.newest = snapshot
			}
			r.trimLog()
		}
		done()
	}
}

// startWrite returns the next write, and makes it the current one.
func (r *Rules) startWrite() *storage.Write {
	w := r.writes.next
	// Recording an older snapshot after a newer one would move status.SnapshotIndex and memLog.newest back.
	if w.Install != nil || w.Record.GetIndex() < r.status.SnapshotIndex {
		w.Record = nil // a snapshot from a leader is newer
	}
	r.writes.startedAt = r.ticks
	r.writes.current = w
	r.writes.next = &write{Write: storage.Write{HardState: w.HardState}}
	return &w.Write
}

// Saved is called when the Write of a Work is durable. The next Work has the messages that were waiting for it.
func (r *Rules) Saved() {
	w := r.writes.current
	wasBehindBarrier := r.writes.behindBarrier()
	r.writes.current = nil
	r.writes.saved = w.HardState
	r.latency.syncs.add(w.Took)

	if w.Install != nil {
		r.snapshotInstalled(w.Installed)
	}
	if len(w.Entries) > 0 {
		last := w.Entries[len(w.Entries)-1]
		r.status.setLast(last.GetIndex(), last.GetTerm())
		r.Proposals.Appended()
	}
	if w.recorded != nil {
		w.recorded()
	}

	for _, m := range w.responses {
		r.respond(m)
	}
	r.stepPendingMessages()
	if wasBehindBarrier && !r.writes.behindBarrier() && r.isLeader() {
		r.Reads.Join() // a read causes heartbeats, which tell the followers the commit index
	}
}

// lastWrite returns what is still unwritten when the member stops, or nil. It includes the latest commit index, so that
// the data is just as current after a restart.
func (q *writeQueue) lastWrite() *storage.Write {
	w := q.next
	latest := q.saved
	if q.current != nil {
		latest = q.current.HardState
	}
	if !w.due && w.HardState == latest {
		return nil
	}
	return &storage.Write{HardState: w.HardState, Entries: w.Entries, Install: w.Install}
}
