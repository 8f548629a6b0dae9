package handshake

import (
	"fmt"
	"strings"
	"testing"

	"pontoon/internal/base/membership"
)

// TestGuarantee checks both sentences of the guarantee:
//
//	A loss that is detected before the member takes part again is an ordinary permanent failure, for any number of
//	voters and during any membership change. A peer misses a rollback only if, since its own start, it has admitted no
//	message that the member sent after the first lost write.
//
// violateSafety checks the first sentence. The second is checked for every message (see twoHistories).
func TestGuarantee(t *testing.T) {
	runSearches(t, []passingSearch{
		{
			"two voters",
			cluster{voters: 2, fault: rollback, terms: 2, writes: 1},
			[]milestone{retired, harmlessRollback},
		},
		{
			"no loss",
			cluster{voters: 3, terms: 2, restarts: 1},
			[]milestone{outdatedLeader},
		},
		{
			"a rollback",
			cluster{voters: 3, fault: rollback, terms: 2, writes: 1},
			[]milestone{retired, missed, harmlessRollback, commitAfterRetirement, outdatedLeader},
		},
		{
			"a rollback that all peers can detect",
			cluster{voters: 3, fault: witnessedRollback, terms: 2, writes: 1},
			[]milestone{retired, commitAfterRetirement},
		},
		{
			"a rollback of a leader that sends before it syncs",
			cluster{voters: 3, firstLeader: b, fault: rollback, terms: 2, earlySends: true},
			[]milestone{retired, missed, commitAfterRetirement, sentEarly},
		},
		{
			"a rollback during a removal",
			cluster{voters: 3, changes: []change{{remove, c}}, fault: rollback, terms: 2},
			[]milestone{retired, missed, changesCommitted},
		},
		{
			"a rollback during a promotion",
			cluster{voters: 2, learners: 1, changes: []change{{promote, c}}, fault: rollback, terms: 2},
			[]milestone{retired, missed, changesCommitted, commitAfterRetirement},
		},
		{
			"damage during a removal",
			cluster{voters: 3, changes: []change{{remove, c}}, fault: damage, terms: 2, writes: 1},
			[]milestone{changesCommitted, commitAfterRetirement},
		},
		{
			"damage and a replacement",
			cluster{voters: 3, changes: []change{{replace, b}, {promote, d}}, fault: damage, terms: 2, writes: 1},
			[]milestone{changesCommitted, successorLeads},
		},
	})
}

// TestLimitsOfGuarantee shows that the guarantee's condition is necessary: a member that takes part after a loss can
// break each safety property of raft. With -v, it prints how.
func TestLimitsOfGuarantee(t *testing.T) {
	for _, v := range abridged([]violation{lostEntry, twoLeaders, twoEntries, staleRead}) {
		t.Run("a peer misses the rollback, and "+string(v), func(t *testing.T) {
			search := cluster{voters: 3, fault: rollback, terms: 2, writes: 1, inexcusable: v}
			expectViolation(t, search.run(defect{}), v)
		})
	}
	// B needs no peer to take part, so it does not matter what its peers have seen.
	t.Run("the member was the only voter when the image was made", func(t *testing.T) {
		search := cluster{
			voters: 2, learners: 1, firstLeader: b, changes: []change{{remove, a}, {promote, c}},
			fault: witnessedRollback, terms: 2,
		}
		expectViolation(t, search.run(defect{}), lostEntry)
	})
}

const (
	harmlessRollback      milestone = "B leads after a rollback that has lost no write"
	commitAfterRetirement milestone = "an entry is committed after B has retired"
	changesCommitted      milestone = "all membership changes are committed"
	successorLeads        milestone = "B's successor commits an entry as the leader"
	outdatedLeader        milestone = "a leader of an earlier term tries to confirm a read"
	sentEarly             milestone = "a peer admits a message while B is saving"
)

// cluster is a search of a cluster in which member B may lose data once.
//
// All messages to and from B pass two real Handshakes. The other members lose nothing, so they need no Handshakes among
// themselves. At first, all members have completed their handshakes, and have the first entry of the first leader.
type cluster struct {
	voters, learners int // the voters come first in the alphabet
	firstLeader      int
	changes          []change // that leaders may propose, in this order
	fault            fault

	// The bounds of the search. Each leader appends an entry when it is elected, which does not count as a write.
	terms, writes          uint8
	restarts, peerRestarts uint8 // of B, and of all other members together
	passive                set   // members that never campaign

	earlySends bool // B sends appends and requests for votes while it is saving, as the real leader and candidate do
	lostAcks   bool // the response to an append may be lost

	inexcusable violation // is reported even if the guarantee does not apply
}

type fault int

const (
	noFault fault = iota

	// B finds damage when it starts, and retires without sending a message.
	damage

	// An image of B is made at any time, and restored at any later time.
	rollback

	// The same, but only after all membership changes, and only if every peer has admitted a message from after the
	// first lost write. No peer may miss this rollback, so raft must be safe whatever B does.
	witnessedRollback
)

type change struct {
	op     operation
	member int
}

type operation int

const (
	promote operation = iota
	remove
	replace // only after B has retired; the successor is the next letter of the alphabet
)

type clusterState struct {
	members [maxMembers]*machine
	nodes   [maxMembers]node

	// About B:
	synced, image durable
	saving        bool // it has begun a write, and receives nothing until that is synced
	retired       bool

	// Only for the checker:
	tookPart   bool // B has taken part after it had lost a write
	broken     bool // raft's safety was violated after that, so the search does not continue from here
	used       struct{ writes, restarts, peerRestarts uint8 }
	hadLeader  [5]bool // by term
	committed  raftLog // all entries that were ever committed
	commitTerm uint8   // of the leader that has committed the last one
}

func (s clusterState) String() string {
	var text strings.Builder
	for i, m := range s.members {
		if m != nil {
			fmt.Fprintf(&text, "%s: %-12v ", nameOf(i), &s.nodes[i])
		}
	}
	if s.retired {
		return text.String() + "B has retired"
	}
	return text.String() + "B's position: " + s.members[b].String()
}

type clusterModel struct {
	cluster
	clusterState
	*lab
	size           int                  // the number of members, including a successor
	configurations []configuration      // at first, and after each change
	fresh          [maxMembers]*machine // after their first start
}

func (cl cluster) run(d defect) *result {
	m := &clusterModel{cluster: cl, lab: newLab(d)}
	m.applyChanges()
	m.committed = raftLog{last: 1}
	m.committed.entries[1].term, m.commitTerm, m.hadLeader[1] = 1, 1, true
	for i := range m.size {
		m.fresh[i] = m.newMachine(i)
	}
	m.members = m.fresh
	for i := range m.voters + m.learners {
		m.nodes[i].durable = durable{raftLog: m.committed, term: 1, commit: 1, votedFor: only(m.firstLeader)}
		if i != m.firstLeader {
			m.nodes[m.firstLeader].match[i] = 1
		}
		if i != b {
			m.greet(i)
		}
	}
	m.nodes[m.firstLeader].role, m.synced = leader, m.nodes[b].durable
	explore(m.result, &m.clusterState, m.actions(), func() {})
	return m.result
}

// applyChanges computes the configurations with the real member table.
func (m *clusterModel) applyChanges() {
	table := &membership.Table{ClusterID: 1}
	for i := range m.voters + m.learners {
		url := "http://" + strings.ToLower(nameOf(i)) + ":2380"
		member := membership.Member{ID: idOf(i), PeerURLs: []string{url}, Learner: i >= m.voters}
		table.Members = append(table.Members, member)
	}
	record := func() {
		next := configuration{setOf(table.IDs()), setOf(table.Voters()), setOf(table.Removed)}
		m.configurations = append(m.configurations, next)
		m.size = indexOf(table.NextID())
	}
	record()
	for _, ch := range m.cluster.changes {
		member, _ := table.Get(idOf(ch.member))
		tableChange := map[operation]membership.TableChange{
			promote: {Version: membership.ChangeVersion, Op: membership.OpPromote, Member: member},
			remove:  {Version: membership.ChangeVersion, Op: membership.OpRemove, Member: member},
			replace: table.Replacement(member, 1),
		}[ch.op]
		var err error
		if table, err = table.Apply(tableChange); err != nil {
			panic(fmt.Sprintf("the search has an invalid change %v: %v", ch, err))
		}
		record()
	}
}

func (m *clusterModel) actions() (actions []action) {
	add := func(name string, take func() bool) {
		actions = append(actions, action{name, func() bool {
			if !take() || m.broken {
				return false
			}
			if !m.saving {
				m.save()
			}
			if m.members[b].failed {
				m.result.reachIf(true, retired)
				m.retire()
			}
			return true
		}})
	}
	add("an image of B is made", m.makeImage)
	add("B is rolled back", m.rollBack)
	add("B finds damage", m.findDamage)
	add("B finishes saving", m.finishSave)
	for i := range m.size {
		x := nameOf(i)
		add(x+" restarts", func() bool { return m.restart(i) })
		add(x+" campaigns", func() bool { return m.campaign(i) })
		add(x+" appends a write", func() bool { return m.proposeWrite(i) })
		add(x+" appends a membership change", func() bool { return m.proposeChange(i) })
		add(x+" confirms a read", func() bool { return m.read(i) })
		add("B and "+x+" exchange hellos", func() bool { return i != b && m.canReach(i, b) && m.greet(i) })
		for j := range m.size {
			if j != i {
				y := nameOf(j)
				add(x+" asks "+y+" for its vote", func() bool { return m.requestVote(i, j) })
				add(x+" learns the term of "+y, func() bool { return m.learnTerm(i, j) })
				add(x+" sends a heartbeat to "+y, func() bool { return m.heartbeat(i, j) })
				add(x+" replicates to "+y, func() bool { return m.replicate(i, j, true) })
				if m.lostAcks {
					add(x+" replicates to "+y+", without a response", func() bool { return m.replicate(i, j, false) })
				}
			}
		}
	}
	return actions
}

// The guarantee.

// takePart records that B influences the cluster: a peer's raft gets a message from it, or it needs no other vote.
func (m *clusterModel) takePart() {
	m.tookPart = m.members[b].lost.write
}

// violateSafety reports a violation of raft's safety, unless the guarantee does not apply: B has lost a write, and has
// taken part before it detected that.
func (m *clusterModel) violateSafety(v violation) {
	if m.tookPart && m.fault != witnessedRollback && v != m.inexcusable {
		m.broken = true
	} else {
		m.result.violate(v)
	}
}

// reachCommit records the milestones of an entry that leader i has just committed.
func (m *clusterModel) reachCommit(i int) {
	if m.tookPart {
		return
	}
	m.result.reachIf(i == b && m.members[b].rollbacks > 0, harmlessRollback)
	m.result.reachIf(m.retired, commitAfterRetirement)
	m.result.reachIf(m.areChangesCommitted(), changesCommitted)
	m.result.reachIf(i >= m.voters+m.learners, successorLeads)
}

func (m *clusterModel) areChangesCommitted() bool {
	return m.committed.changes(m.committed.last) == len(m.cluster.changes)
}

// The network.

func (m *clusterModel) isRunning(i int) bool {
	return !(i == b && m.retired) && !m.configuration(i).removed.has(i)
}

func (m *clusterModel) isSaving(i int) bool { return i == b && m.saving }
func (m *clusterModel) isIdle(i int) bool   { return m.isRunning(i) && !m.isSaving(i) }

// canReach reports whether the transport would deliver a request. It rejects members that are known to be removed.
func (m *clusterModel) canReach(from, to int) bool {
	return m.isRunning(from) && m.isIdle(to) &&
		!m.configuration(from).removed.has(to) && !m.configuration(to).removed.has(from)
}

// send sends a message of raft, and reports whether the receiver admits it. The Handshake's reply is lost.
func (m *clusterModel) send(from, to int) bool {
	if from != b && to != b {
		return true
	}
	out := m.deliver(m.members[to], m.stamp(m.members[from], to, false))
	m.members[to] = out.receiver
	if from == b && out.admitted {
		m.takePart()
		m.result.reachIf(m.tookPart, missed)
		m.result.reachIf(m.saving, sentEarly)
	}
	return out.admitted
}

// respond sends a vote or an acknowledgment, which waits for the disk.
func (m *clusterModel) respond(from, to int) bool {
	if from == b {
		m.save()
	}
	return m.send(from, to)
}

// greet sends a hello from B to a peer, and delivers all replies.
func (m *clusterModel) greet(peer int) bool {
	m.drain(m.members[:], m.stamp(m.members[b], peer, true))
	return true
}

// B's disk.

// save syncs B's state, if it has changed. A new commit index needs a sync only if it commits a membership change.
func (m *clusterModel) save() {
	now, old := m.nodes[b].durable, m.synced
	m.synced = now
	commitsChange := now.changes(now.commit) != old.changes(old.commit)
	old.commit = now.commit
	// Writes that precede the image cannot be lost. They are not counted, because that would only add states.
	if (now != old || commitsChange) && (m.members[b].hasImage() || m.fault == noFault) {
		m.members[b] = m.after(m.members[b], write)
	}
}

// beginSave is called when a candidate has voted for itself, or a leader has appended an entry. It may already send its
// requests, but counts the responses only in finishSave.
func (m *clusterModel) beginSave(i int) {
	if i == b && m.earlySends {
		m.saving = true
	}
}

func (m *clusterModel) finishSave() bool {
	if !m.saving {
		return false
	}
	m.saving = false
	m.save()
	m.countVotes(b)
	m.advanceCommit(b)
	return true
}

func (m *clusterModel) restart(i int) bool {
	switch {
	case !m.isRunning(i):
		return false
	case i == b && m.used.restarts < m.restarts:
		m.used.restarts++
		m.nodes[b], m.saving = node{durable: m.synced}, false
	case i != b && m.used.peerRestarts < m.peerRestarts:
		m.used.peerRestarts++
		m.nodes[i] = node{durable: m.nodes[i].durable}
	default:
		return false
	}
	m.members[i] = m.after(m.members[i], restart)
	return true
}

func (m *clusterModel) makeImage() bool {
	rollsBack := m.fault == rollback || m.fault == witnessedRollback
	if !rollsBack || m.retired || m.members[b].hasImage() {
		return false
	}
	m.members[b], m.image = m.after(m.members[b], makeImage), m.synced
	return true
}

func (m *clusterModel) rollBack() bool {
	if m.retired || !m.members[b].hasImage() || m.members[b].rollbacks > 0 {
		return false
	}
	if m.fault == witnessedRollback && !m.isWitnessed() {
		return false
	}
	m.members[b] = m.after(m.members[b], rollBack)
	m.nodes[b], m.synced, m.image, m.saving = node{durable: m.image}, m.image, durable{}, false
	return true
}

func (m *clusterModel) isWitnessed() bool {
	final := m.configurations[len(m.cluster.changes)]
	for i := range m.size {
		if i != b && final.members.has(i) && !m.members[i].admitted[b].proves(1) {
			return false
		}
	}
	return m.areChangesCommitted()
}

func (m *clusterModel) findDamage() bool {
	if m.fault != damage || !m.isRunning(b) {
		return false
	}
	m.retire()
	return true
}

// retire stops B forever. Its state, and what the peers know about it, no longer matter, and would only add states.
func (m *clusterModel) retire() {
	m.nodes[b], m.synced, m.saving, m.retired = node{}, durable{}, false, true
	m.members = m.fresh
}
