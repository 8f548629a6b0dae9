package simulation

import (
	"slices"

	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/replication/storage"
)

// invariants checks the invariants of raft while a simulation runs. They are those of tla/etcdraft.tla in the
// module go.etcd.io/raft/v3, whose names are in the comments below, and the two rules on which they depend: a member
// syncs a vote before it sends it, and an entry before it acknowledges it.
//
// The input is what is visible outside a member: what its disk has synced, and which messages it sends. Only its commit
// index and the terms of its entries come from its memory, because its disk may not have them yet. The checks draw no
// random numbers and write no trace, so they do not change a run.
type invariants struct {
	w       *world
	disks   map[*Disk]*syncedLog
	members map[uint64][]*syncedLog // by ID: all disks that the member has had
	entries map[entryID]entryContent
	leaders map[uint64]*termLeader // by term
	commits []committedEntry       // each new commit index, in ascending order
}

// syncedLog is what one disk has synced.
type syncedLog struct {
	term, vote uint64
	commit     uint64
	first      uint64            // index of the snapshot with which the log begins
	terms      []uint64          // terms[i] is the term of entry first+i
	votes      map[uint64]uint64 // for whom the member voted in each term
	voters     []uint64          // of the cluster, when this member last sent or saved something
}

// entryID identifies an entry. entryContent is the same in all logs that have this entry.
type (
	entryID      struct{ index, term uint64 }
	entryContent struct{ termBefore, checksum uint64 }
)

type termLeader struct{ id, commit uint64 }

// committedEntry is an entry that a member knew to be committed in term seen.
type committedEntry struct {
	entryID
	seen uint64
}

func newInvariants(w *world) *invariants {
	return &invariants{
		w:       w,
		disks:   map[*Disk]*syncedLog{},
		members: map[uint64][]*syncedLog{},
		entries: map[entryID]entryContent{},
		leaders: map[uint64]*termLeader{},
	}
}

// synced returns the record of a member's disk. A disk that was rolled back is another one: it starts with no record.
func (v *invariants) synced(m *member) *syncedLog {
	s := v.disks[m.disk]
	if s == nil {
		s = &syncedLog{terms: []uint64{0}, votes: map[uint64]uint64{}}
		v.disks[m.disk], v.members[m.id] = s, append(v.members[m.id], s)
	}
	return s
}

func (s *syncedLog) last() uint64 { return s.first + uint64(len(s.terms)) - 1 }

// lastEntry returns the end of the log.
func (s *syncedLog) lastEntry() entryID { return entryID{s.last(), s.terms[len(s.terms)-1]} }

// entryAt returns the entry at an index in the log of a running member. Its term is 0 if the member no longer has it.
func entryAt(m *member, index uint64) entryID { return entryID{index, m.process.node.Term(index)} }

// has reports whether a committed entry is in the log or covered by its snapshot.
func (s *syncedLog) has(e entryID) bool {
	return e.index < s.first || (e.index <= s.last() && s.terms[e.index-s.first] == e.term)
}

// started is called with what a member has loaded from its disk.
func (v *invariants) started(m *member, r *storage.Loaded) {
	v.replaced(m, r.Snap.Index, r.Snap.Term)
	v.saved(m, r.Hard, r.Entries)
}

// replaced is called when the log of a member begins with a snapshot.
func (v *invariants) replaced(m *member, index, term uint64) {
	s := v.synced(m)
	s.first, s.terms = index, []uint64{term}
}

// saved is called when a hard state and entries are on disk.
func (v *invariants) saved(m *member, hs *raftpb.HardState, ents []*raftpb.Entry) {
	s := v.synced(m)
	s.term = hs.GetTerm()
	s.vote = hs.GetVote()
	s.commit = hs.GetCommit()
	if s.vote != 0 {
		v.voted(m, s.term, s.vote)
	}
	for _, e := range ents {
		if e.GetIndex() <= s.first || e.GetIndex() > s.last()+1 {
			v.w.failf("member %d saved entry %d; its log begins after %d and ends at %d",
				m.id, e.GetIndex(), s.first, s.last())
		}
		s.terms = s.terms[:e.GetIndex()-s.first]
		// LogMatchingInv: if two logs have an entry with the same index and term, they are identical up to there.
		id := entryID{e.GetIndex(), e.GetTerm()}
		is := entryContent{s.terms[len(s.terms)-1], checksum(e.GetData())}
		was, ok := v.entries[id]
		if ok && was != is {
			v.w.failf("member %d saved entry %d of term %d after one of term %d with checksum %x; "+
				"another log has term %d and checksum %x",
				m.id, id.index, id.term, is.termBefore, is.checksum, was.termBefore, was.checksum)
		}
		if !ok {
			v.w.history.entryCreated(id.term)
		}
		v.entries[id] = is
		s.terms = append(s.terms, id.term)
	}
	// CommittedIsDurableInv
	if hs.GetCommit() > s.last() {
		v.w.failf("member %d saved commit index %d; its disk has entry %d", m.id, hs.GetCommit(), s.last())
	}
	if m.process != nil {
		v.committed(m, hs.GetCommit(), hs.GetTerm())
	}
}

// published checks that a member publishes the end of the log on its disk.
func (v *invariants) published(p *process) {
	s := v.synced(p.member)
	index := p.status().Last
	term := p.status().LastTerm
	if index != s.last() || term != s.terms[len(s.terms)-1] {
		v.w.failf("member %d publishes entry %d of term %d as its last one; its disk ends at entry %d of term %d",
			p.member.id, index, term, s.last(), s.terms[len(s.terms)-1])
	}
}

// voted checks that a member votes for only one candidate in each term.
func (v *invariants) voted(m *member, term, candidate uint64) {
	votes := v.synced(m).votes
	if other, ok := votes[term]; ok && other != candidate {
		v.w.failf("member %d voted for members %d and %d in term %d", m.id, other, candidate, term)
	}
	votes[term] = candidate
}

// sent is called before a message leaves a member.
func (v *invariants) sent(m *member, msg *raftpb.Message) {
	s := v.synced(m)
	term := msg.GetTerm()
	to := msg.GetTo()
	index := msg.GetIndex()
	switch msg.GetType() {
	case raftpb.MsgVoteResp:
		if msg.GetReject() {
			return
		}
		v.voted(m, term, to)
		// With a later term on disk, the member never votes in this one again.
		if s.term < term || (s.term == term && s.vote != to) {
			v.w.failf("member %d sent a vote for member %d in term %d; its disk has a vote for member %d in term %d",
				m.id, to, term, s.vote, s.term)
		}
	case raftpb.MsgAppResp:
		// A later leader may replace the entry before it is saved, which is equivalent to replacing it just afterward.
		unsaved := s.term < term || (s.term == term && s.last() < index)
		if !msg.GetReject() && unsaved {
			v.w.failf("member %d acknowledged entry %d in term %d; its disk has entry %d and term %d",
				m.id, index, term, s.last(), s.term)
		}
	case raftpb.MsgReadIndexResp:
		// A leader knows all committed entries only after it has committed one of its own term. raft does not check this
		// if there is a single voter.
		if e := entryAt(m, index); e.term != 0 && e.term != term {
			v.w.failf("member %d allowed a read at entry %d before it had committed an entry of term %d", m.id, index, term)
		}
	case raftpb.MsgApp:
		v.led(m, term, msg.GetCommit())
		v.committed(m, msg.GetCommit(), term)
	case raftpb.MsgHeartbeat:
		v.committed(m, msg.GetCommit(), term)
	}
}

// led is called with the commit index of a leader.
func (v *invariants) led(m *member, term, commit uint64) {
	l, s := v.leaders[term], v.synced(m)
	switch {
	case s.term < term:
		v.w.failf("member %d leads term %d; its disk has term %d", m.id, term, s.term)
	case l == nil:
		v.leaders[term] = &termLeader{m.id, commit}
		// LeaderCompletenessInv: a leader has all entries that were committed in earlier terms. By LogMatchingInv, the
		// last one is enough.
		for _, c := range slices.Backward(v.commits) {
			if c.seen < term {
				if !s.has(c.entryID) {
					v.w.failf("member %d leads term %d without entry %d of term %d, which was committed in term %d",
						m.id, term, c.index, c.term, c.seen)
				}
				break
			}
		}
	case l.id != m.id: // MoreThanOneLeaderInv
		v.w.failf("members %d and %d both lead term %d", l.id, m.id, term)
	case commit > l.commit:
		// A leader counts replicas only for entries of its own term (figure 8 of the raft paper).
		if e := entryAt(m, commit); e.term != 0 && e.term != term && commit > v.lastCommit() {
			v.w.failf("member %d, which leads term %d, committed entry %d of term %d", m.id, term, commit, e.term)
		}
		l.commit = commit
	}
}

// lastCommit returns the last entry that any member has known to be committed.
func (v *invariants) lastCommit() uint64 {
	if len(v.commits) == 0 {
		return 0
	}
	return v.commits[len(v.commits)-1].index
}

// committed is called when a member knows in a term that an entry, and all before it, is committed.
func (v *invariants) committed(m *member, index, term uint64) {
	s := v.synced(m)
	before, now := s.voters, m.process.table().Voters()
	s.voters = now
	c := committedEntry{entryAt(m, index), term}
	if index <= v.lastCommit() || index <= s.first || c.term == 0 {
		return
	}
	// QuorumLogInv: a majority has synced the entry. The voters may have changed since raft counted, and a disk may have
	// been lost since.
	durable := func(voters []uint64) bool {
		n := 0
		for _, id := range voters {
			if slices.ContainsFunc(v.members[id], func(s *syncedLog) bool { return s.has(c.entryID) }) {
				n++
			}
		}
		return n > len(voters)/2
	}
	if !durable(now) && !durable(before) {
		v.w.failf("member %d committed entry %d of term %d, which a majority of %v has not synced", m.id, index, c.term, now)
	}
	v.commits = append(v.commits, c)
}
