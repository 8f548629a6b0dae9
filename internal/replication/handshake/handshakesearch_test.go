package handshake

import (
	"fmt"
	"slices"
	"testing"
)

// TestHandshake checks the invariants in machine_test.go with an unreliable network. It also checks that every state
// leads to a complete handshake or to a retirement once the network is reliable.
func TestHandshake(t *testing.T) {
	runSearches(t, []passingSearch{
		{
			"a rollback",
			handshakeSearch{b: budget{writes: 2, rollbacks: 1}, delayed: 1, sessions: 4},
			[]milestone{retired, missed, lateMessage},
		},
		{
			"a renewal, and a restart of the peer",
			handshakeSearch{a: budget{restarts: 1}, b: budget{renewals: 1}, delayed: 1, sessions: 4},
			[]milestone{lateMessage, admittedAfterRenewal},
		},
		{
			"a restart of the peer",
			handshakeSearch{a: budget{restarts: 1}, b: budget{writes: 1, rollbacks: 1}, delayed: 1, sessions: 3},
			[]milestone{retired, missed, lateMessage},
		},
		{
			"a restart and a wrong clock",
			handshakeSearch{b: budget{writes: 2, restarts: 1, rollbacks: 1}, wrongClock: true, sessions: 4},
			[]milestone{retired, missed, lowerIncarnation},
		},
	})
}

const (
	retired              milestone = "a member detects a rollback"
	missed               milestone = "a peer admits a message from a member that has lost a write"
	lateMessage          milestone = "a message arrives after one from a later start"
	lowerIncarnation     milestone = "a peer that knows a lost incarnation receives a message from a lower one"
	admittedAfterRenewal milestone = "a peer admits a message from a renewed incarnation"

	stuck      violation = "the handshake does not complete on a reliable network"
	undetected violation = "a member does not learn on a reliable network that its peer has seen a lost write"
)

// handshakeSearch is a search over the states of two members, A and B, without raft.
//
// At any time, a member may send a message, which arrives immediately or is delayed. A delayed message may arrive any
// number of times, or not at all. Replies need no steps of their own: a member may send the same header at any time
// anyway. A member that has failed the check keeps running, and may restart, as if it had crashed before it could
// retire.
type handshakeSearch struct {
	a, b       budget
	wrongClock bool   // the clock may be wrong at a rollback
	delayed    int    // the number of messages that may be delayed at the same time
	sessions   uint64 // the highest session number; duplicates could raise it forever
	safetyOnly bool   // checkProgress is skipped
}

// budget is how often each event may happen to a member.
type budget struct{ writes, restarts, renewals, rollbacks uint8 }

type handshakeState struct {
	members [2]*machine
	network [3]*packet // the delayed messages
	left    [2]budget
}

func (s handshakeState) String() string {
	ofB, ofA := s.members[a].peers[b], s.members[b].peers[a]
	return fmt.Sprintf("A: %v has seen %v, session %d; B: %v has seen %v, session %d",
		s.members[a], ofB.seen, ofB.offered, s.members[b], ofA.seen, ofA.offered)
}

type handshakeModel struct {
	handshakeSearch
	handshakeState
	*lab
	settled map[[2]*machine]bool
}

func (h handshakeSearch) run(d defect) *result {
	m := &handshakeModel{handshakeSearch: h, lab: newLab(d), settled: map[[2]*machine]bool{}}
	m.members, m.left = [2]*machine{m.newMachine(a), m.newMachine(b)}, [2]budget{h.a, h.b}
	actions := slices.Concat(m.actionsOf(a, b), m.actionsOf(b, a))
	for slot := range h.delayed {
		actions = append(actions, action{fmt.Sprintf("delayed message %d arrives", slot+1), func() bool {
			return m.network[slot] != nil && m.arrive(m.network[slot])
		}})
	}
	explore(m.result, &m.handshakeState, actions, m.checkProgress)
	return m.result
}

func (m *handshakeModel) actionsOf(i, other int) []action {
	name, self, left := nameOf(i), &m.members[i], &m.left[i]
	spend := func(count *uint8, what event) bool {
		if *count == 0 {
			return false
		}
		*count--
		*self = m.after(*self, what)
		return true
	}
	actions := []action{
		{name + " writes", func() bool { return spend(&left.writes, write) }},
		{name + " restarts", func() bool { return spend(&left.restarts, restart) }},
		{name + " renews its incarnation", func() bool { return spend(&left.renewals, renew) }},
		{"an image of " + name + " is made", func() bool {
			return left.rollbacks > 0 && !(*self).hasImage() && spend(new(uint8(1)), makeImage)
		}},
		{name + " is rolled back", func() bool { return (*self).hasImage() && spend(&left.rollbacks, rollBack) }},
		{name + " is rolled back, and its clock is wrong", func() bool {
			return m.wrongClock && (*self).hasImage() && spend(&left.rollbacks, rollBackWrongClock)
		}},
		{name + " sends a message", func() bool { return m.arrive(m.stamp(*self, other, false)) }},
		{name + " sends a hello", func() bool { return m.arrive(m.stamp(*self, other, true)) }},
	}
	for slot := range m.delayed {
		actions = append(actions, action{fmt.Sprintf("%s sends delayed message %d", name, slot+1), func() bool {
			m.network[slot] = m.stamp(*self, other, false) // the previous one never arrives again
			return true
		}})
	}
	return actions
}

// arrive delivers a packet, and reports whether the new state is within the bounds.
func (m *handshakeModel) arrive(p *packet) bool {
	from := indexOf(p.header.member)
	sender, known := m.members[from], m.members[p.to].peers[from].incarnation
	current := sender.disk.startLog().Position().Incarnation
	out := m.deliver(m.members[p.to], p)
	m.members[p.to] = out.receiver

	isCurrent := p.header.position.Incarnation == current
	hasRenewed := m.left[from].renewals < [...]budget{m.a, m.b}[from].renewals
	m.result.reachIf(out.receiver.failed, retired)
	m.result.reachIf(out.admitted && isCurrent && sender.lost.write, missed)
	m.result.reachIf(!isCurrent && known == current, lateMessage)
	m.result.reachIf(isCurrent && known > current, lowerIncarnation)
	m.result.reachIf(out.admitted && isCurrent && hasRenewed, admittedAfterRenewal)
	return out.receiver.peers[from].offered <= m.sessions
}

// checkProgress checks what happens if there are no more faults: the delayed messages arrive, and both members tick.
func (m *handshakeModel) checkProgress() {
	if m.safetyOnly {
		return
	}
	members, inFlight := m.members, make([]*packet, 0, 16)
	for _, p := range m.network {
		if p != nil {
			inFlight = append(inFlight, p)
		}
	}
	m.drain(members[:], inFlight...)
	if m.settled[members] {
		return
	}
	m.settled[members] = true

	// One member's ticks must be enough, because the other one may not have it in its member table yet.
	for i, other := range [...]int{a: b, b: a} {
		after := members
		for tick := range uint64(helloTicks) {
			m.drain(after[:], m.tick(after[i], tick+1, other)...)
		}
		self, peer := after[i], after[other]
		switch {
		case self.failed || peer.failed:
		case self.admitted[other].proves(peer.rollbacks) || peer.admitted[i].proves(self.rollbacks):
			m.result.violate(undetected)
		case !m.deliver(peer, m.stamp(self, other, false)).admitted,
			!m.deliver(self, m.stamp(peer, i, false)).admitted:
			m.result.violate(stuck)
		}
	}
}
