package consensus

import (
	"encoding/binary"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"

	"pontoon/internal/replication/messages"
)

// unsaved holds the messages that have to wait until the current entries are on disk.
//
// A vote or an acknowledgment is a promise that must survive a crash (the thesis, 3.8): a member that forgot its vote
// could help elect two leaders in one term, and one that forgot an entry could lose a committed write. So such a reply
// takes three steps. Ready puts it into next, Saved moves it to acks, and only Acks hands it to the caller. Saved can
// overwrite acks, because Ready has just emptied it.
type unsaved struct {
	// log is set from the moment that raft is given an append or a snapshot until the next Advance. Either may have
	// replaced the end of the log, so Status.Last cannot be used to check a heartbeat in that time (see
	// acceptHeartbeat).
	log bool

	deferred []*raftpb.Message // received messages that Advance will step
	next     []*raftpb.Message // replies of the current Ready, until it is saved
	acks     []*raftpb.Message // replies that may be sent
	last     ack               // see isDuplicate
}

// ack is the content of an acknowledgment, and the tick at which it was sent.
type ack struct{ to, term, index, tick uint64 }

// isDuplicate reports whether m repeats the last acknowledgment of this tick. Raft acknowledges each append, even if it
// contains only a commit index. A leader needs the same acknowledgment again only if the first one was lost, and then
// asks with its next heartbeat.
func (u *unsaved) isDuplicate(m *raftpb.Message, tick uint64) bool {
	if m.GetType() != raftpb.MsgAppResp || m.GetReject() {
		return false
	}
	before := u.last
	u.last = ack{m.GetTo(), m.GetTerm(), m.GetIndex(), tick}
	return u.last == before
}

// splitByDurability separates the messages of a Ready. Late ones promise that something is on this disk, and wait for
// Saved. Early ones may be sent while the disk is working.
//
// Appends are early, so a leader writes to its disk in parallel with its followers (the thesis, 10.2.1). This is safe
// because raft counts the leader's own copy of an entry toward a majority only in Advance, after the save. The same
// holds for a candidate's own vote, so its requests are early, too.
//
// Detecting a rollback also depends on this split: a late message is sent after its write, so the position that
// recovery.Gate attaches to it includes that write.
func (r *Raft) splitByDurability(ms []*raftpb.Message) (early, late []*raftpb.Message) {
	for _, m := range ms {
		switch m.GetType() {
		case raftpb.MsgAppResp, raftpb.MsgVoteResp, raftpb.MsgPreVoteResp:
			if !r.unsaved.isDuplicate(m, r.ticks) {
				late = messages.Merge(late, m, r.Config.MaxAppendBytes)
			}
			continue
		case raftpb.MsgHeartbeat:
			if c := m.GetContext(); len(c) == 8 {
				r.readSent = max(r.readSent, binary.LittleEndian.Uint64(c))
			}
		}
		early = messages.Merge(early, m, r.Config.MaxAppendBytes)
	}
	return early, late
}

// Step gives raft a peer's message after it has passed Check and recovery.Gate. The rules here need raft's own state.
func (r *Raft) Step(m *raftpb.Message) {
	r.seen(m.GetFrom())
	if r.accept(m) {
		r.proposer.step(m)
	}
}

// accept reports whether raft may have a message now. If not, it was dropped or is kept for later.
func (r *Raft) accept(m *raftpb.Message) bool {
	switch m.GetType() {
	case raftpb.MsgProp:
		return r.acceptProposal(m)
	case raftpb.MsgReadIndex:
		return r.acceptReadIndex(m)
	case raftpb.MsgTransferLeader:
		// A follower would forward it, and panic because it has a term. The last Ready may be outdated.
		return r.node.BasicStatus().RaftState == raft.StateLeader
	case raftpb.MsgTimeoutNow:
		return r.acceptTimeoutNow(m)
	case raftpb.MsgApp:
		return r.acceptAppend(m)
	case raftpb.MsgSnap:
		r.unsaved.log = true
	case raftpb.MsgHeartbeat:
		return r.acceptHeartbeat(m)
	case raftpb.MsgAppResp:
		return r.acceptAppendResp(m)
	case raftpb.MsgHeartbeatResp:
		return r.acceptHeartbeatResp(m)
	}
	return true
}

func (r *Raft) acceptProposal(m *raftpb.Message) bool {
	if r.proposer.readyToPropose() {
		return true
	}
	r.proposer.park(m)
	return false
}

// acceptReadIndex answers a follower's read immediately if it can, see isMajorityWith. Otherwise raft answers it after a
// round of heartbeats. The leader first records the lease renewals in the message.
func (r *Raft) acceptReadIndex(m *raftpb.Message) bool {
	st := r.node.BasicStatus()
	switch {
	case st.RaftState != raft.StateLeader: // raft forwards it
		return true
	case r.leadership.committedTerm != st.GetTerm(): // raft omits this check for a single voter, see canRead
		return false // the follower asks again
	}
	r.reader.takeRenewals(m)
	if !r.isMajorityWith(m.GetFrom()) {
		return true
	}
	r.unsaved.acks = append(r.unsaved.acks, &raftpb.Message{
		Type: raftpb.MsgReadIndexResp.Enum(), From: new(r.Config.ID), To: new(m.GetFrom()),
		Term: new(st.GetTerm()), Index: new(st.GetCommit()), Entries: m.GetEntries(),
	})
	return false
}

// isMajorityWith reports whether this leader and member id are a majority of the voters. Then a read of that member
// needs no round of heartbeats. The purpose of the round is to confirm that no later leader had been elected when the
// request arrived, which could have committed newer writes. Its election would have needed the vote of this member or of
// id, also if the voters are changing: one voter changes at a time, so majorities before and after it overlap. This
// member leads, so it has not voted in a later term. Nor has id, if it accepts the response: raft ignores responses from
// earlier terms than its own. Like a round of heartbeats, this assumes that neither member has forgotten a vote.
func (r *Raft) isMajorityWith(id uint64) bool {
	voters := r.Status.Members.Load().Voters()
	return len(voters) <= 3 && id != r.Config.ID && slices.Contains(voters, id)
}

// acceptTimeoutNow defers a request to campaign until all committed entries are applied. Before that, raft would ignore
// it if there are membership changes among them.
func (r *Raft) acceptTimeoutNow(m *raftpb.Message) bool {
	if st := r.node.BasicStatus(); st.Applied < st.GetCommit() && r.node.HasReady() {
		r.unsaved.deferred = append(r.unsaved.deferred, m)
		return false
	}
	return true
}

// acceptAppend rejects a log that differs from what is committed here: raft would assume that they are equal, and
// acknowledge it to the leader. Every leader has all committed entries, so this happens only after a rollback that none
// of the leader's voters could detect. It is enough to compare the last entry that both logs have, because two logs
// that share an entry share all entries before it.
func (r *Raft) acceptAppend(m *raftpb.Message) bool {
	index, term, committed := m.GetIndex(), m.GetLogTerm(), r.Status.Committed.Load()
	if last := min(committed, index+uint64(len(m.GetEntries()))); last > index {
		index, term = last, m.GetEntries()[last-index-1].GetTerm()
	}
	if index <= committed && m.GetTerm() >= r.leadership.Term {
		if t, err := r.memLog.Term(index); err == nil && t != term {
			r.reject(m, fmt.Sprintf("its log has term %d where entry %d, of term %d, is committed here: %s",
				term, index, t, r.majorityLostData()))
			return false
		}
	}
	r.unsaved.log = true
	return true
}

// acceptHeartbeat rejects a commit index beyond this log, over which raft would panic. A heartbeat never commits more
// than this member has acknowledged, and that was on disk. A rollback does not break this invariant: the leader has
// seen the position of each acknowledgment that it counts, so the member retires before the heartbeat gets here.
func (r *Raft) acceptHeartbeat(m *raftpb.Message) bool {
	if r.unsaved.log && r.node.HasReady() {
		// An append or a snapshot before it may have shortened the log. Check again when the last entry is known.
		r.unsaved.deferred = append(r.unsaved.deferred, m)
		return false
	}
	if m.GetCommit() > r.Status.Last.Load() && m.GetTerm() >= r.leadership.Term {
		r.reject(m, "it commits entries that this log does not have")
		return false
	}
	return true
}

// acceptAppendResp rejects an acknowledgment of entries that this leader does not have: whatever a follower can
// acknowledge was sent to it, and is on this disk by now.
func (r *Raft) acceptAppendResp(m *raftpb.Message) bool {
	if m.GetIndex() > r.Status.Last.Load() && !m.GetReject() && r.isReplyToLeader(m) {
		r.reject(m, "it acknowledges entries that this log does not have")
		return false
	}
	return true
}

// acceptHeartbeatResp records which reads a follower has confirmed. Raft would also count those that were never sent.
func (r *Raft) acceptHeartbeatResp(m *raftpb.Message) bool {
	if r.isReplyToLeader(m) {
		r.stalls.answered(m.GetFrom())
	}
	c := m.GetContext()
	if len(c) != 8 {
		return true
	}
	read := binary.LittleEndian.Uint64(c)
	if read > r.readSent && r.isReplyToLeader(m) {
		r.reject(m, "it confirms a read that was never sent")
		return false
	}
	_, known := r.lastSeen[m.GetFrom()]
	if known && r.leadership.State == raft.StateLeader && r.leadership.Term == m.GetTerm() {
		r.answered[m.GetFrom()] = max(r.answered[m.GetFrom()], read)
	}
	return true
}

// isReplyToLeader reports whether m responds to this leader. Raft ignores other responses: a leader that was restarted
// receives some to messages that it no longer knows.
func (r *Raft) isReplyToLeader(m *raftpb.Message) bool {
	st := r.node.BasicStatus()
	return st.RaftState == raft.StateLeader && st.GetTerm() == m.GetTerm()
}

// reject drops a message that would break raft's invariants: it is malicious, or one of the two logs has lost entries.
func (r *Raft) reject(m *raftpb.Message, why string) {
	r.Metrics.RefusedMessages.Inc()
	r.Limited.Error("ignored a peer's message: "+why,
		zap.String("type", m.GetType().String()), zap.Uint64("from", m.GetFrom()), zap.Uint64("term", m.GetTerm()),
		zap.Uint64("index", m.GetIndex()), zap.Uint64("commit", m.GetCommit()), zap.Uint64("last", r.Status.Last.Load()))
}

// majorityLostData explains what to do if a leader was elected that lacks entries which are committed here.
func (c *core) majorityLostData() string {
	return fmt.Sprintf("members have lost data without detecting it, as if restored from old images. This member keeps its "+
		"data and does not participate. To restore the cluster from it, stop the others and run pontoon recover here. To "+
		"continue without it, remove it (pontoon members remove %d), and add a new member with a new ID and an empty data "+
		"directory", c.Config.ID)
}
