package consensus

import (
	"fmt"
	"math"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	progress "go.etcd.io/raft/v3/tracker"
	"go.uber.org/zap"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/membership"
	"pontoon/internal/replication/messages"
	"pontoon/internal/replication/recovery"
	"pontoon/internal/replication/storage"
)

// This file carries out what package recovery decides.

// Recovery returns the state of this member's recovery.
func (r *Raft) Recovery() *recovery.Recovery { return r.recovery }

func (r *Raft) queryPeers() {
	for _, id := range r.recovery.PeersToQuery(r.ticks, r.Status.Members.Load()) {
		r.queryPeer(id)
	}
}

// queryPeer sends this member's last promise to a peer. It must not be called between Ready and Saved, because the
// promise must be on disk.
func (r *Raft) queryPeer(id uint64) { r.Peers.Query(id, r.recovery.Start(id, r.promised())) }

// promised returns the last promise of this member.
func (r *Raft) promised() messages.Promise {
	p := messages.Promise{Term: r.leadership.Term, Vote: r.leadership.Vote}
	if r.leadership.State == raft.StateLeader {
		p.Index = r.Status.Last.Load()
	} else if acked := r.unsaved.last; acked.term == p.Term {
		p.Index = acked.index
	}
	p.EntryTerm, _ = r.memLog.Term(p.Index) // 0 if the log starts later
	return p
}

func (r *Raft) ownLog() recovery.Own {
	st := r.node.BasicStatus()
	return recovery.Own{
		Tick: r.ticks, Term: st.GetTerm(), Vote: st.GetVote(), Last: r.Status.Last.Load(), TermAt: r.memLog.Term,
		SoleVoter: r.isSoleVoter(),
	}
}

// startRecovery is called when entry index was acknowledged and is not on this disk. claimed is the term of the leader
// that counts on it.
func (r *Raft) startRecovery(claimed, index uint64) {
	r.recovery.Begin(claimed)
	r.logRollbackAndStepDown(index)
}

// logRollbackAndStepDown logs that the entry at index is missing. If this member is the leader, it steps down, because
// other members may have entries that its log lacks.
func (r *Raft) logRollbackAndStepDown(index uint64) {
	r.Limited.Error(
		"this member's log lacks entries that it had acknowledged: its machine or data directory was rolled back, or "+
			"another process is using a copy of it and must be stopped. This member is recovering, and will vote again "+
			"when it has caught up",
		zap.Uint64("last", r.Status.Last.Load()), zap.Uint64("acknowledged", index))
	if st := r.node.BasicStatus(); st.RaftState == raft.StateLeader {
		r.skipTerms(st.GetTerm())
	}
}

// finishRecovery ends the recovery once the log on disk is new enough.
func (r *Raft) finishRecovery() error {
	if !r.recovery.Active() {
		return nil
	}
	last := r.Status.Last.Load()
	term, err := r.memLog.Term(last)
	if err != nil {
		return fmt.Errorf("term of the last entry: %w", err)
	}
	if r.recovery.Finish(term) {
		r.Logger.Info("recovery complete: this member votes again", zap.Uint64("last", last))
	}
	return nil
}

// Progress returns what this member knows about a peer that asks.
func (r *Raft) Progress(q messages.Start) *messages.Progress {
	r.compared(q.Member, r.recovery.HandleQuery(q, r.ownLog()))
	p := &messages.Progress{
		Member:   r.Config.ID,
		Members:  r.Status.Members.Load(),
		Term:     r.leadership.Term,
		Changing: r.hasUnappliedVoterChange(),
		Start:    r.recovery.Start(q.Member, r.promised()),
	}
	if r.leadership.State == raft.StateLeader {
		p.Match = map[uint64]uint64{}
		r.node.WithProgress(func(id uint64, _ raft.ProgressType, pr progress.Progress) { p.Match[id] = pr.Match })
		p.MatchTerm, _ = r.memLog.Term(p.Match[q.Member]) // 0 if the log starts later
	}
	return p
}

// compared does what follows from a comparison with a peer. HandleProgress does the rest of todo.
func (r *Raft) compared(id uint64, todo recovery.Todo) {
	if todo.Missing {
		r.logRollbackAndStepDown(todo.LastAcked)
	}
	if todo.Repeat {
		r.queryPeer(id)
	}
	if todo.Vote != nil {
		r.proposer.step(todo.Vote)
	}
}

// HandleProgress handles the response to a query.
func (r *Raft) HandleProgress(p *messages.Progress) {
	todo := r.recovery.HandleProgress(p, r.ownLog())
	r.compared(p.Member, todo)
	if todo.FalseAlarm {
		r.Logger.Warn("false alarm: this member's log is complete")
	}
	r.skipTerms(todo.SkipTerm)
	if todo.TransferTo != raft.None {
		r.requestLeaderTransfer(p.Member, todo.TransferTo, p.Term)
	}
}

// hasUnappliedVoterChange reports whether the log may contain a membership change that is not in the member table yet
// and that allows entries to be committed without this member.
func (r *Raft) hasUnappliedVoterChange() bool {
	first, last := r.node.BasicStatus().Applied+1, r.Status.Last.Load()
	if first > last {
		return false
	}
	ents, err := r.memLog.Entries(first, last+1, math.MaxUint64)
	if err != nil {
		return true // the entries were replaced by a snapshot that has not been applied yet
	}
	return slices.ContainsFunc(ents, r.isPromotionOrOwnRemoval)
}

// isPromotionOrOwnRemoval reports whether e promotes a learner or removes this member.
func (r *Raft) isPromotionOrOwnRemoval(e *raftpb.Entry) bool {
	var cc raftpb.ConfChangeV2
	if !membership.IsChange(e) || proto.Unmarshal(e.GetData(), &cc) != nil {
		return false
	}
	c, err := membership.DecodeChange(&cc)
	return err == nil && (c.Op == membership.OpPromote || c.Op == membership.OpRemove && c.Member.ID == r.Config.ID)
}

// skipTerms makes raft leave all terms up to t, so that it follows none of their leaders.
func (r *Raft) skipTerms(t uint64) {
	if t == 0 || t == storage.UnknownTerm || t < r.node.BasicStatus().GetTerm() {
		return
	}
	// A follower adopts the term of a message that only a leader can handle.
	r.warn("leave the old terms", r.node.Step(&raftpb.Message{Type: raftpb.MsgTransferLeader.Enum(),
		To: new(r.Config.ID), From: new(r.Config.ID), Term: new(t + 1)}))
}

// requestLeaderTransfer asks the leader of an old term to transfer leadership to the member with the longest log, which
// avoids an election timeout.
func (r *Raft) requestLeaderTransfer(leader, to, term uint64) {
	r.Logger.Info("asked the leader to transfer leadership, so that this member can catch up",
		zap.Uint64("leader", leader), zap.Uint64("to", to))
	r.Peers.Send(
		[]*raftpb.Message{{Type: raftpb.MsgTransferLeader.Enum(), To: new(leader), From: new(to), Term: new(term)}},
	)
}
