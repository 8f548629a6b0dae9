package simulation

import (
	"cmp"
	"fmt"
	"slices"

	"go.etcd.io/raft/v3"
	"go.etcd.io/raft/v3/raftpb"

	"pontoon/internal/base/membership"
)

// guarantee is what the simulation records to check the guarantee of package handshake:
//
//	A loss that is detected before the member takes part again is an ordinary permanent failure, for any number of
//	voters and during any membership change. A peer misses a rollback only if, since its own start, it has admitted no
//	message that the member sent after the first lost write.
//
// It uses neither positions nor the state of a handshake, only what disks have written and which messages raft
// received. Hellos never reach raft, so the simulation does not require a peer to detect a rollback from hellos alone.
//
// Two kinds of checks can be waived, each only when the guarantee itself no longer applies: see forked and
// majorityLost.
type guarantee struct {
	writes  uint64             // of all disks
	written map[uint64]int     // by ID: the number of writes, including lost ones
	used    map[uint64]lineage // by ID: the latest state of its disk on which the cluster has relied
	lost    string             // "rollback" once a write is lost; otherwise "damage" once a member has retired

	// forked is set when the cluster has relied on two states of a member's disk, neither of which contains the other:
	// on a lost write, and on the disk without it. Raft's assumptions then no longer hold. Everything that clients have
	// seen is checked at that moment. The run continues, but a later failure is excused unless it is a breach.
	forked bool

	// majorityLost is set if no leader can be elected after the faults have ended. All safety checks still apply.
	majorityLost bool

	// removedOneOfTwo is set once a voter has been removed from a cluster of two voters; see lacksMajority.
	removedOneOfTwo bool
}

// breach is like failure, but is never excused.
type breach string

func (w *world) breachf(format string, a ...any) {
	panic(breach(fmt.Sprintf(format, a...))) // panic: Run recovers it
}

// lineage is a state of a disk: the list of its writes, including starts and the retirement. Each write of a run has
// its own number, so two lists with the same element are equal up to it.
type lineage []uint64

func (l lineage) contains(o lineage) bool {
	return len(o) == 0 || (len(o) <= len(l) && l[len(o)-1] == o[len(o)-1])
}

// later returns the one of two states that contains the other. It returns false if neither does.
func later(a, b lineage) (_ lineage, ok bool) {
	if a.contains(b) {
		return a, true
	}
	return b, b.contains(a)
}

// origin is the sender of a message, and the state of its disk at that time.
type origin struct {
	process *process
	disk    lineage
}

func (p *process) origin() origin { return origin{p, p.member.disk.lineage} }

// recordWrite is called after each synced write.
func (w *world) recordWrite(d *Disk) {
	id := d.meta.MemberID
	w.writes++
	w.written[id]++
	d.lineage = append(d.lineage, w.writes)
	// A leader counts its own copy of an entry without a message, and a sole voter also its own vote.
	if p := d.m.process; p != nil && d.retired == nil &&
		(p.status().State == raft.StateLeader || slices.Equal(p.table().Voters(), []uint64{id})) {
		w.relyOn(id, d.lineage)
	}
}

// hasLostWrites reports whether another disk with the same ID has written something that d lacks.
func (w *world) hasLostWrites(d *Disk) bool { return len(d.lineage) < w.written[d.meta.MemberID] }

// checkAdmitted is called before raft gets a message. All messages that one process admits from a member must belong to
// one history of that member's disk.
func (p *process) checkAdmitted(m *raftpb.Message) {
	w := p.member.w
	from, ok := p.origins[m]
	if !ok {
		w.breachf("member %d gives raft a %v that is a hello, or was admitted before", p.cfg.ID, m.GetType())
	}
	delete(p.origins, m)
	id := from.process.cfg.ID
	if p.admitted[id], ok = later(p.admitted[id], from.disk); !ok {
		w.breachf("member %d admits %v of member %d, and has missed a rollback: since its start, it has admitted "+
			"messages that were sent after a lost write, and from the disk without that write", p.cfg.ID, m.GetType(), id)
	}
	if t := m.GetType(); t != raftpb.MsgPreVote && t != raftpb.MsgPreVoteResp { // a pre-vote promises nothing
		w.relyOn(id, from.disk)
	}
}

// relyOn is called before raft makes a decision that depends on a state of a member's disk.
func (w *world) relyOn(id uint64, disk lineage) {
	var ok bool
	if w.used[id], ok = later(w.used[id], disk); ok || w.forked {
		return
	}
	if w.lost != "rollback" {
		w.breachf("the disk of member %d has two histories without a rollback", id)
	}
	w.line(id, "rollback was missed", 0, 0, 0, "")
	w.cover.Hit("rollback/missed")
	w.history.check()
	w.forked = true
}

// checkDismissed is called once for each membership change. A member that an operator has removed must not return.
func (w *world) checkDismissed(c membership.Applied) {
	if m := w.owners[c.Change.Member.ID]; m != nil && c.Err == nil &&
		c.Change.Op == membership.OpRemove && c.Change.Successor == nil {
		m.dismissed = true
	}
	for _, x := range c.Table.Members {
		if w.at(x).dismissed {
			w.failf("an operator has removed the member at %s, but it has rejoined as member %d", x.PeerURLs[0], x.ID)
		}
	}
}

// noteRemoval is called once for each membership change, with the member table before it.
func (w *world) noteRemoval(before *membership.Table, c membership.Applied) {
	if before != nil && len(before.Voters()) == 2 && len(c.Table.Voters()) == 1 {
		w.removedOneOfTwo = true
	}
}

// hasFailed reports whether an ID has failed permanently: its disk has retired, or another one has taken its place.
func (w *world) hasFailed(id uint64) bool {
	m := w.owners[id]
	return m != nil && (m.id != id || m.disk.retired != nil)
}

// lacksMajority reports whether permanent failures have cost the majority: no voter can win an election, even if all
// members that have neither failed nor left are running. Each candidate counts with its own member table, because a
// change takes effect on a member only when that member learns of its commit.
//
// A removed member counts as failed. If it was one of two voters, and stopped before the other one learned of the commit,
// that one waits for its vote forever (see the package documentation of go.etcd.io/raft/v3). The simulation requests a
// removal only with three voters or more, so this requires a replacement or another removal in between. In any other
// run without data loss, a removal must not cause the loss of the majority.
func (w *world) lacksMajority() bool {
	removalCounts := w.lost != "" || w.removedOneOfTwo
	hasFailure := func(m *member) bool { return m.disk.retired != nil || w.isOutdated(m) || (m.gone && removalCounts) }
	if !slices.ContainsFunc(w.members, hasFailure) {
		return false
	}
	return !slices.ContainsFunc(w.up(), func(m *member) bool {
		voters := m.process.table().Voters()
		own := w.invariants.synced(m).lastEntry()
		votes := 0
		for _, id := range voters {
			o := w.owners[id]
			if o == nil || w.hasFailed(id) || o.gone {
				continue
			}
			last := w.invariants.synced(o).lastEntry()
			if last.term < own.term || (last.term == own.term && last.index <= own.index) {
				votes++
			}
		}
		return slices.Contains(voters, m.id) && 2*votes > len(voters)
	})
}

// isOutdated reports whether the disk of m is from before it was replaced.
func (w *world) isOutdated(m *member) bool {
	now, ok := w.newest.Table.Current(m.id)
	return ok && now.ID != m.id
}

// countOutcome counts how much of a run was checked.
func (w *world) countOutcome(excused bool) {
	outcome := "all checked"
	switch {
	case excused:
		outcome = "failure excused"
	case w.majorityLost:
		outcome = "majority lost"
	case w.forked:
		outcome = "missed without harm"
	}
	w.cover.Hit("seed/" + cmp.Or(w.lost, "no loss") + "/" + outcome)
}
