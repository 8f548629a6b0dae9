// Package recovery decides what a member must do if its log has lost entries that it had acknowledged. It neither
// sends messages nor drives raft: each call returns what to do.
//
// A member whose disk lost or changed synced data may have voted in a term that it no longer knows, and acknowledged
// entries that it no longer has. It puts the rest of its log aside, starts with an empty log, and follows a leader.
// T is the last term in which it may have promised anything:
//
//  1. It does not follow leaders of terms up to T, because they may count on the lost entries.
//  2. It does not respond to vote requests, and does not campaign.
//  3. Recovery ends when the last entry on its disk has a term after T.
//
// docs/decisions/recovering.md shows why no data is lost.
package recovery

import (
	"errors"
	"maps"
	"slices"
	"sync/atomic"

	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/membership"
	"pontoon/internal/replication/messages"
	"pontoon/internal/replication/storage"
)

var errActive = errors.New("this member has lost part of its log and is recovering")

const (
	// leaderGrace is the number of ticks that a leader of an old term has to transfer leadership, before this member's
	// newer term makes it step down.
	leaderGrace = 10
	// queryTicks is the time between two queries to the same peer.
	queryTicks = 10
	// maxPeers limits how many peers are remembered: a sender need not be in this member's table.
	maxPeers = 100
)

// Recovery is the state of one member's recovery. Only the raft loop uses it, except for Term, Active and Err.
type Recovery struct {
	term    atomic.Uint64 // T; 0: not recovering; storage.UnknownTerm: the peers have yet to report theirs
	saved   uint64        // T as stored on disk
	claimed uint64        // term of the leader that counts on lost entries; 0: detected in another way
	heard   uint64        // tick of the first message from a leader of an old term; 0: none

	member, incarnation uint64         // ID of this member, and its current start
	starts              storage.Starts // earlier starts that are on disk, or that recovery takes into account
	atStart             *extent        // of the disk when this process started; nil once a recovery has begun
	queried             uint64         // tick of the last queries; 0: none
	peers               map[uint64]*peer
}

// extent is the term of a member, and the index and term of its last entry.
type extent struct{ term, last, lastTerm uint64 }

// peer is what this member knows about another one.
type peer struct {
	memory       messages.Memory    // its latest start and promise
	answer       *messages.Progress // its latest response since this member started, or began to recover; nil: none
	confirmed    uint64             // the start of this member that it last reported; this disk knows of it
	trustedUntil uint64             // tick until which its votes count without another comparison
	heldVote     *raftpb.Message    // waits for the next comparison, see HoldVote; nil: none

	// sent is the last promise sent to the peer; checked is the last one that the peer reported and this member
	// verified. The log matched each of them at some point since this process started. If it no longer does, a later
	// leader has replaced the entries.
	sent, checked messages.Promise
}

// New returns the recovery state of a member that starts. term is T as stored on disk, starts are the earlier starts
// that are recorded on disk, and peers are the members that are known without the member table.
func New(term, member, incarnation uint64, starts storage.Starts, peers []membership.ClusterEntry) *Recovery {
	if len(starts) == 0 {
		starts = storage.Starts{0}
	}
	r := &Recovery{saved: term, member: member, incarnation: incarnation, starts: starts, peers: map[uint64]*peer{}}
	r.term.Store(term)
	for _, p := range peers {
		r.peer(p.ID)
	}
	return r
}

// Started records what is on the disk before the member handles any message: its term, and the index and term of its
// last entry.
func (r *Recovery) Started(term, last, lastTerm uint64) {
	if !r.Active() {
		r.atStart = &extent{term, last, lastTerm}
	}
}

// peer returns what is known about a member.
func (r *Recovery) peer(id uint64) *peer {
	p := r.peers[id]
	if p == nil {
		p = &peer{}
		if len(r.peers) < maxPeers {
			r.peers[id] = p
		}
	}
	return p
}

// Term returns T, which may be storage.UnknownTerm; 0: not recovering.
func (r *Recovery) Term() uint64 { return r.term.Load() }

// Active reports whether the member is recovering.
func (r *Recovery) Active() bool { return r.term.Load() != 0 }

// Err returns an error while the member is recovering.
func (r *Recovery) Err() error {
	if r.Active() {
		return errActive
	}
	return nil
}

// Save stores T durably if it has changed. Call it before anything is sent that depends on the new T.
func (r *Recovery) Save(disk interface{ Recover(term uint64) error }) error {
	term := r.term.Load()
	if term == r.saved {
		return nil
	}
	r.saved = term
	return disk.Recover(term)
}

// ShouldDrop reports whether to ignore a message because the member is recovering.
func (r *Recovery) ShouldDrop(m *raftpb.Message, tick uint64) bool {
	switch r.term.Load() {
	case 0:
		return false
	case storage.UnknownTerm:
		return true
	}
	switch m.GetType() {
	case raftpb.MsgVote, raftpb.MsgPreVote, raftpb.MsgTimeoutNow:
		return true
	case raftpb.MsgApp, raftpb.MsgHeartbeat, raftpb.MsgSnap:
		if m.GetTerm() > r.term.Load() {
			return false
		}
		if r.heard == 0 {
			r.heard = max(tick, 1)
		}
		return tick < r.heard+leaderGrace
	}
	return false
}

// Begin starts recovery: an acknowledged entry is missing from the log. claimed is the term of the leader that counts
// on it; 0: unknown.
func (r *Recovery) Begin(claimed uint64) {
	r.term.Store(storage.UnknownTerm)
	r.claimed, r.queried, r.heard, r.atStart = claimed, 0, 0, nil
	for _, p := range r.peers { // order: does not matter, all are queried again
		p.answer = nil
	}
}

// Finish ends recovery if lastTerm, the term of the last entry on disk, is after T. It reports whether it did.
func (r *Recovery) Finish(lastTerm uint64) bool {
	if !r.Active() || lastTerm <= r.term.Load() {
		return false
	}
	r.term.Store(0)
	return true
}

// PeersToQuery returns the members to query at tick: every ten ticks, all others in t. While the member is recovering,
// t may be outdated, so all other known members are included.
func (r *Recovery) PeersToQuery(tick uint64, t *membership.Table) (ids []uint64) {
	if r.queried != 0 && tick-r.queried < queryTicks {
		return nil
	}
	r.queried = max(tick, 1)
	for _, m := range t.Members {
		r.peer(m.ID)
	}
	for _, id := range slices.Sorted(maps.Keys(r.peers)) {
		if id != r.member && (r.Active() || len(t.Members) == 0 || t.Index(id) >= 0) {
			ids = append(ids, id)
		}
	}
	return ids
}

// Start returns what this member reports to a peer about itself. promised is its last promise.
func (r *Recovery) Start(to uint64, promised messages.Promise) messages.Start {
	p := r.peer(to)
	p.sent = promised
	return messages.Start{
		Member: r.member, Incarnation: r.incarnation, Last: p.confirmed,
		Promised: promised, Recovering: r.Active(), Remembered: p.memory,
	}
}

// HasAnswered reports whether a member has responded since this member started.
func (r *Recovery) HasAnswered(id uint64) bool {
	return r.peers[id] != nil && r.peers[id].answer != nil
}

// HoldVote keeps a vote or a request for one until this member and its sender have compared what they remember of each
// other, unless they have just done so. If one of them was rolled back, its log may lack entries that it acknowledged.
func (r *Recovery) HoldVote(m *raftpb.Message, tick uint64) bool {
	p := r.peer(m.GetFrom())
	if tick < p.trustedUntil {
		return false
	}
	p.heldVote = m
	return true
}

// Own describes this member's log and vote.
type Own struct {
	Tick       uint64
	Term, Vote uint64
	SoleVoter  bool                               // according to its own member table
	Last       uint64                             // index of the last entry on disk
	TermAt     func(index uint64) (uint64, error) // term of an entry; an error if the log starts later
}

// keeps reports whether this log and vote are consistent with an earlier promise of this member. A later term is not
// sufficient, because an outdated member adopts the term of the first message that it receives. But an entry of a later
// term proves that everything before it is complete.
func (own Own) keeps(p messages.Promise) bool {
	if p.Term > own.Term || p.Term == own.Term && p.Vote != 0 && p.Vote != own.Vote {
		return false
	}
	if last, err := own.TermAt(own.Last); p.Index == 0 || err == nil && last > p.Term {
		return true
	}
	term, err := own.TermAt(p.Index)
	// If the log starts later, the entry was committed long ago, and package consistency compares the data.
	return p.Index <= own.Last && (err != nil || p.EntryTerm == 0 || term == p.EntryTerm)
}

// Todo is what the caller has to do, in this order. The zero value means nothing.
type Todo struct {
	Missing    bool            // recovery has begun: the disk lacks a start, an entry or a vote
	LastAcked  uint64          // the last acknowledged entry that a peer knows of; 0: unknown
	Repeat     bool            // send Start again: the peer remembers an earlier start, which it can replace now
	Vote       *raftpb.Message // step this message, which HoldVote kept
	FalseAlarm bool            // the log is complete, and recovery has ended
	SkipTerm   uint64          // make raft leave all terms up to this one; 0: none
	TransferTo uint64          // ask the leader that responded to transfer leadership to this member; 0: do not
}

// HandleQuery handles a peer's query. Start then returns the response.
func (r *Recovery) HandleQuery(q messages.Start, own Own) Todo {
	return r.compare(q, q.Remembered, own)
}

// compare records what a peer reports about itself, and compares what it remembers about this member with the disk.
// about is s.Remembered, together with what a leader knows.
func (r *Recovery) compare(s messages.Start, about messages.Memory, own Own) (todo Todo) {
	p := r.peer(s.Member)
	p.memory = remember(p.memory, s)
	vote := p.heldVote
	p.heldVote, p.trustedUntil = nil, 0
	if r.hasForgotten(p, about, own) || r.lackedAtStart(s.Remembered) {
		r.starts = r.starts.Add(about.Incarnation)
		r.Begin(0) // the peer must not forget that start before this is on disk
		return Todo{Missing: true, LastAcked: about.Promised.Index}
	}
	if r.term.Load() == r.saved { // otherwise, a crash could leave no record of a rollback, on this disk or on the peer
		todo.Repeat = about.Incarnation != r.incarnation && about.Incarnation != p.confirmed
		p.confirmed = about.Incarnation
	}
	if !r.Active() && !s.Recovering {
		todo.Vote, p.trustedUntil = vote, own.Tick+2*queryTicks
	}
	return todo
}

// hasForgotten reports whether a peer remembers a start that is not recorded on this disk, or a promise from a term
// after T that this log does not keep. This can also happen during recovery, if the disk is a copy from an earlier
// recovery.
func (r *Recovery) hasForgotten(p *peer, m messages.Memory, own Own) bool {
	term := r.term.Load()
	if term == storage.UnknownTerm {
		return false // recovery has yet to determine T, and will take this promise into account
	}
	known := m.Incarnation == 0 || m.Incarnation == r.incarnation || r.starts.Know(m.Incarnation)
	if m.Promised == p.sent || own.keeps(m.Promised) {
		p.checked = m.Promised
	}
	return !known || m.Promised.Term > term && m.Promised != p.checked
}

// lackedAtStart reports whether a peer remembers a promise of an earlier start that was not on the disk when this
// process started. The member may since have caught up beyond that promise, but not with those that it made afterward.
func (r *Recovery) lackedAtStart(m messages.Memory) bool {
	disk, p := r.atStart, m.Promised
	return disk != nil && m.Incarnation != r.incarnation &&
		(p.Term > disk.term || p.Index > disk.last && disk.lastTerm <= p.Term)
}

// remember returns what to remember about a member that has sent s; m was remembered before. If the member has not
// confirmed that its disk knows of the start in m, nothing changes, and m is reported again: a message can be lost.
func remember(m messages.Memory, s messages.Start) messages.Memory {
	if s.Incarnation != m.Incarnation && s.Last < m.Incarnation {
		return m
	}
	m.Incarnation = s.Incarnation
	if old, now := m.Promised, s.Promised; now.Term > old.Term || now.Term == old.Term && now.Index >= old.Index {
		m.Promised = now
	}
	return m
}

// HandleProgress handles a peer's response.
func (r *Recovery) HandleProgress(p *messages.Progress, own Own) (todo Todo) {
	wasActive := r.Active()
	r.peer(p.Member).answer = p
	start := p.Start
	start.Member = p.Member
	about := start.Remembered
	// Only a leader sends Match. It knows exactly what this member has acknowledged.
	if acked := p.Match[r.member]; acked > 0 && p.Term >= about.Promised.Term {
		if p.Term > about.Promised.Term {
			about.Promised = messages.Promise{Term: p.Term}
		}
		about.Promised.Index, about.Promised.EntryTerm = acked, p.MatchTerm
	}
	todo = r.compare(start, about, own)
	if !wasActive {
		return todo
	}
	for _, m := range p.Members.Members { // this member's own table may be outdated or lost
		r.peer(m.ID)
	}
	if r.term.Load() == storage.UnknownTerm {
		r.determineTerm(p, own, &todo)
	} else if p.Match != nil && p.Term <= r.term.Load() {
		todo.TransferTo = transferTarget(p, r.member)
	}
	// Check for two voters after every response, because the voters can change after T is determined. A member whose own
	// table lists it as the only voter must keep recovering; otherwise it would elect itself.
	if _, pair, _ := r.majorityTerm(); pair && !own.SoleVoter && r.term.Load() != storage.UnknownTerm {
		r.term.Store(0)
	}
	return todo
}

// determineTerm determines T from the responses so far, or that the message that started the recovery was wrong.
func (r *Recovery) determineTerm(p *messages.Progress, own Own, todo *Todo) {
	term, _, enough := r.majorityTerm()
	denied := p.Match != nil && p.Term == r.claimed && p.Match[r.member] <= own.Last
	switch {
	case denied || enough && term < r.claimed:
		todo.FalseAlarm = true
		r.term.Store(0)
	case enough:
		todo.SkipTerm = max(term, own.Term)
		r.term.Store(todo.SkipTerm)
	}
}

// majorityTerm returns the highest term of the peers; enough reports whether a majority without this member has
// responded, according to each of their tables. One of two voters (pair) may vote in a later term immediately: no one
// is elected without the other voter, which has all committed entries. Only the newest table can show that there are
// two voters.
func (r *Recovery) majorityTerm() (term uint64, pair, enough bool) {
	var newest *membership.Table
	for _, id := range slices.Sorted(maps.Keys(r.peers)) {
		a := r.peers[id].answer
		if a == nil {
			continue
		}
		term = max(term, a.Term, a.Start.Remembered.Promised.Term)
		if !r.isOnlyVoter(a.Members) && !r.isPair(a.Members) && !a.Members.MajorityWithout(r.member, r.HasAnswered) {
			return 0, false, false
		}
		if newest == nil || a.Members.NewerThan(newest) {
			newest = a.Members
		}
	}
	if newest == nil || r.isOnlyVoter(newest) || r.isPair(newest) && !r.otherVotersAgree(newest) {
		return 0, false, false
	}
	return term, r.isPair(newest), true
}

// otherVotersAgree reports whether every other voter in t lists the same voters as t and reports no unapplied change
// (Progress.Changing). If not, this member may have committed entries without them before the rollback. All other
// voters in t must have responded.
func (r *Recovery) otherVotersAgree(t *membership.Table) bool {
	return !slices.ContainsFunc(t.Voters(), func(id uint64) bool {
		a := r.peer(id).answer
		return id != r.member && (a.Changing || !slices.Equal(a.Members.Voters(), t.Voters()))
	})
}

// isOnlyVoter reports whether this member is the only voter in t. No other member can be elected with such a table, so
// t matters only if it is the newest table.
func (r *Recovery) isOnlyVoter(t *membership.Table) bool {
	return slices.Equal(t.Voters(), []uint64{r.member})
}

// isPair reports whether this member is one of two voters in t, and the other one has responded.
func (r *Recovery) isPair(t *membership.Table) bool {
	others := slices.DeleteFunc(t.Voters(), func(id uint64) bool { return id == r.member })
	return len(t.Voters()) == 2 && len(others) == 1 && r.HasAnswered(others[0])
}

// transferTarget returns the voter with the longest log, other than the leader and self; 0: there is none.
func transferTarget(leader *messages.Progress, self uint64) (to uint64) {
	for _, id := range leader.Members.Voters() {
		if id != self && id != leader.Member && (to == 0 || leader.Match[id] > leader.Match[to]) {
			to = id
		}
	}
	return to
}
