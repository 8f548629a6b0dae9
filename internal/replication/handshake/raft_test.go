package handshake

// This file models raft as Pontoon uses it: with pre-votes, learners, and membership changes that take effect when they
// are committed.
//
// A request and its response are one step, but votes and acknowledgments remain counted indefinitely. A member
// that is down or unreachable simply takes no steps. Pre-votes are a precondition for a campaign. Snapshots are not
// modeled.

import (
	"fmt"
	"math/bits"
	"slices"
	"strings"
)

// The safety properties of raft.
const (
	twoLeaders violation = "two leaders are elected in one term"
	lostEntry  violation = "a leader is elected that lacks a committed entry"
	twoEntries violation = "two different entries are committed at one index"
	staleRead  violation = "a read can miss a committed entry"
)

// commitPastLog must not happen even if the guarantee does not apply. See acceptHeartbeat in package consensus.
const commitPastLog violation = "a heartbeat commits entries that the follower does not have"

// set is a set of members.
type set uint8

func only(i int) set         { return 1 << i }
func (s set) has(i int) bool { return s&only(i) != 0 }
func (s set) size() int      { return bits.OnesCount8(uint8(s)) }

func setOf(ids []uint64) (s set) {
	for _, id := range ids {
		s |= only(indexOf(id))
	}
	return s
}

// configuration is what raft uses of a member table.
type configuration struct{ members, voters, removed set }

// entry is a log entry. A term has only one leader, so the term and the index identify an entry.
type entry struct {
	term     uint8
	isChange bool // it is the next change of cluster.changes
}

type raftLog struct {
	entries [9]entry // the first one is at index 1
	last    uint8
}

func (l *raftLog) termAt(index uint8) uint8 { return l.entries[index].term }

func (l *raftLog) agrees(other *raftLog, upTo uint8) bool {
	return slices.Equal(l.entries[:upTo+1], other.entries[:upTo+1])
}

func (l *raftLog) isUpToDate(voter *raftLog) bool {
	own, theirs := l.termAt(l.last), voter.termAt(voter.last)
	return own > theirs || (own == theirs && l.last >= voter.last)
}

// changes returns the number of membership changes up to an index.
func (l *raftLog) changes(upTo uint8) (n int) {
	for _, e := range l.entries[:upTo+1] {
		if e.isChange {
			n++
		}
	}
	return n
}

// durable is what raft stores on disk.
type durable struct {
	raftLog
	term, commit uint8
	votedFor     set
}

type role uint8

const (
	follower role = iota
	candidate
	leader
)

type node struct {
	durable
	role  role
	votes set               // that a candidate has received
	match [maxMembers]uint8 // the last index that each follower has acknowledged to a leader
}

// String returns, for example, "L2[1 2*|2]": the leader of term 2, with entries of terms 1, 2 and 2. The second one is
// a membership change, and the last one that is committed.
func (n *node) String() string {
	var log strings.Builder
	for i := uint8(1); i <= n.last; i++ {
		fmt.Fprint(&log, n.termAt(i))
		if n.entries[i].isChange {
			log.WriteString("*")
		}
		if i == n.commit {
			log.WriteString("|")
		} else if i < n.last {
			log.WriteString(" ")
		}
	}
	return fmt.Sprintf("%c%d[%s]", "FCL"[n.role], n.term, log.String())
}

func (n *node) follow(term uint8) {
	if term > n.term {
		n.term, n.votedFor = term, 0
	}
	*n = node{durable: n.durable}
}

// configuration returns the configuration that member i has applied.
func (m *clusterModel) configuration(i int) configuration {
	n := &m.nodes[i]
	return m.configurations[n.changes(n.commit)]
}

func (m *clusterModel) isMajority(i int, s set) bool {
	voters := m.configuration(i).voters
	return 2*(s&voters).size() > voters.size()
}

func (m *clusterModel) campaign(i int) bool {
	n := &m.nodes[i]
	if n.term >= m.terms || m.passive.has(i) || !m.isIdle(i) || !m.configuration(i).voters.has(i) {
		return false
	}
	preVotes := only(i)
	for j := range m.size {
		v := &m.nodes[j]
		isFree := v.term <= n.term || (v.term == n.term+1 && v.votedFor == 0)
		if j != i && isFree && n.isUpToDate(&v.raftLog) && m.canReach(i, j) {
			preVotes |= only(j)
		}
	}
	if !m.isMajority(i, preVotes) {
		return false
	}
	n.follow(n.term + 1)
	n.role, n.votedFor, n.votes = candidate, only(i), only(i)
	m.beginSave(i)
	m.countVotes(i)
	return true
}

func (m *clusterModel) requestVote(i, j int) bool {
	n, v := &m.nodes[i], &m.nodes[j]
	if n.role != candidate || n.votes.has(j) || v.term > n.term ||
		!m.configuration(i).voters.has(j) || !m.canReach(i, j) {
		return false
	}
	if !m.send(i, j) {
		return true
	}
	if n.term > v.term {
		v.follow(n.term)
	}
	if v.votedFor&^only(i) == 0 && n.isUpToDate(&v.raftLog) {
		v.votedFor = only(i)
		if m.respond(j, i) {
			n.votes |= only(j)
			m.countVotes(i)
		}
	}
	return true
}

// learnTerm lets member i learn of a later term, from the response to a heartbeat or to a pre-vote.
func (m *clusterModel) learnTerm(i, j int) bool {
	if m.nodes[j].term <= m.nodes[i].term || !m.canReach(j, i) {
		return false
	}
	if m.send(j, i) {
		m.nodes[i].follow(m.nodes[j].term)
	}
	return true
}

func (m *clusterModel) countVotes(i int) {
	n := &m.nodes[i]
	if n.role != candidate || m.isSaving(i) || !m.isMajority(i, n.votes) {
		return
	}
	if i == b && n.votes == only(b) {
		m.takePart()
	}
	if n.term >= m.commitTerm && !n.agrees(&m.committed, m.committed.last) {
		m.violateSafety(lostEntry)
	}
	if m.hadLeader[n.term] {
		m.violateSafety(twoLeaders)
	}
	n.role, n.votes, m.hadLeader[n.term] = leader, 0, true
	m.appendEntry(i, false)
}

func (m *clusterModel) proposeWrite(i int) bool {
	if m.nodes[i].role != leader || m.used.writes == m.writes || !m.isIdle(i) {
		return false
	}
	m.used.writes++
	m.appendEntry(i, false)
	return true
}

// proposeChange appends the next membership change, if the leader has committed the previous one and an entry of its
// term.
func (m *clusterModel) proposeChange(i int) bool {
	n := &m.nodes[i]
	if n.role != leader || n.termAt(n.commit) != n.term || !m.isIdle(i) {
		return false
	}
	next := n.changes(n.last)
	if next == len(m.cluster.changes) || next != n.changes(n.commit) {
		return false
	}
	switch change := m.cluster.changes[next]; {
	case change.member == i, change.op == promote && n.match[change.member] == 0, change.op == replace && !m.retired:
		return false
	}
	m.appendEntry(i, true)
	return true
}

func (m *clusterModel) appendEntry(i int, isChange bool) {
	n := &m.nodes[i]
	n.last++
	n.entries[n.last] = entry{n.term, isChange}
	m.beginSave(i)
	m.advanceCommit(i)
}

// advanceCommit commits what a majority has acknowledged. That may change the configuration, and with it the majority.
func (m *clusterModel) advanceCommit(i int) {
	n := &m.nodes[i]
	if n.role != leader || m.isSaving(i) {
		return
	}
	for index := n.last; index > n.commit && n.termAt(index) == n.term; index-- {
		have := only(i)
		for j := range m.size {
			if n.match[j] >= index {
				have |= only(j)
			}
		}
		if m.isMajority(i, have) {
			m.commit(i, index)
			m.advanceCommit(i)
			return
		}
	}
}

func (m *clusterModel) commit(i int, index uint8) {
	n := &m.nodes[i]
	if !n.agrees(&m.committed, min(index, m.committed.last)) {
		m.violateSafety(twoEntries)
	} else if index > m.committed.last {
		m.committed.last, m.commitTerm = index, n.term
		copy(m.committed.entries[:], n.entries[:index+1])
		m.reachCommit(i)
	}
	// Without membership changes, a follower's commit index influences nothing, and would only add states.
	if n.role == leader || len(m.cluster.changes) > 0 {
		n.commit = max(n.commit, index)
	}
}

// leads reports whether member j would follow member i if it received a message from it.
func (m *clusterModel) leads(i, j int) bool {
	n, f := &m.nodes[i], &m.nodes[j]
	return n.role == leader && f.term <= n.term && m.configuration(i).members.has(j) && m.canReach(i, j)
}

// replicate sends member j the first entry that it lacks, if there is one, and the commit index.
func (m *clusterModel) replicate(i, j int, acknowledge bool) bool {
	if !m.leads(i, j) {
		return false
	}
	if !m.send(i, j) {
		return true
	}
	n, f := &m.nodes[i], &m.nodes[j]
	f.follow(n.term)
	index := min(n.last, f.last)
	for n.termAt(index) != f.termAt(index) {
		index--
	}
	if index < n.last {
		if index < f.commit {
			m.violateSafety(twoEntries)
			return true
		}
		index++
		clear(f.entries[index:])
		f.entries[index], f.last = n.entries[index], index
	}
	m.commit(j, min(n.commit, index))
	if acknowledge && m.respond(j, i) {
		n.match[j] = max(n.match[j], index)
		m.advanceCommit(i)
	}
	return true
}

// heartbeat sends member j the commit index, as far as j has acknowledged entries. The follower does not compare logs.
func (m *clusterModel) heartbeat(i, j int) bool {
	if !m.leads(i, j) {
		return false
	}
	if !m.send(i, j) {
		return true
	}
	n, f := &m.nodes[i], &m.nodes[j]
	f.follow(n.term)
	if index := min(n.commit, n.match[j]); index > f.last {
		m.result.violate(commitPastLog)
	} else {
		m.commit(j, index)
	}
	return true
}

// read lets a leader that lacks a committed entry try to confirm a read: with a round of heartbeats, or for a follower
// with which it is a majority (isMajorityWith in package consensus). Other reads are correct and change nothing.
func (m *clusterModel) read(i int) bool {
	n := &m.nodes[i]
	if n.role != leader || n.termAt(n.commit) != n.term || n.commit >= m.committed.last || !m.isIdle(i) {
		return false
	}
	m.result.reachIf(true, outdatedLeader)
	voters, confirmed := m.configuration(i).voters, only(i)
	for j := range m.size {
		if j != i && voters.has(j) && m.leads(i, j) && m.send(i, j) && m.send(j, i) {
			confirmed |= only(j)
		}
	}
	oneIsEnough := voters.size() <= 3 && confirmed != only(i)
	if m.isMajority(i, confirmed) || oneIsEnough {
		m.violateSafety(staleRead)
	}
	return false
}
