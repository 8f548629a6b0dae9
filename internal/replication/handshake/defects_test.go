package handshake

import (
	"slices"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
)

// A defect disables part of the package's rule without changing its code. The zero value disables nothing.
type defect struct {
	startLog func(StartLog) StartLog // changes what the Handshake learns about its disk
	receive  receiveFunc             // replaces Handshake.Receive
}

type receiveFunc func(*Handshake, *raftpb.Message) (admit bool, reply *raftpb.Message, err error)

// beforeReceive returns a defect that changes a header or the Handshake before Handshake.Receive runs.
func beforeReceive(tamper func(g *Handshake, p *peer, h *header)) defect {
	return defect{receive: func(g *Handshake, m *raftpb.Message) (bool, *raftpb.Message, error) {
		h, _ := headerOf(m)
		tamper(g, g.peer(h.member), &h)
		h.attach(m)
		return g.Receive(m)
	}}
}

// received is a call of Handshake.Receive that has returned.
type received struct {
	header header
	peer   *peer
	admit  bool
	reply  *raftpb.Message
}

// afterReceive returns a defect that changes the results of Handshake.Receive, or what it has recorded.
func afterReceive(tamper func(g *Handshake, r *received)) defect {
	return defect{receive: func(g *Handshake, m *raftpb.Message) (bool, *raftpb.Message, error) {
		h, _ := headerOf(m)
		admit, reply, err := g.Receive(m)
		r := received{h, g.peer(h.member), admit, reply}
		tamper(g, &r)
		return r.admit, r.reply, err
	}}
}

// withWrites returns a defect that sets the current count of writes, and the count at each start, to count(history).
func withWrites(count func(StartLog) uint64) defect {
	return defect{startLog: func(h StartLog) StartLog {
		h = StartLog{slices.Clone(h.Starts), count(h)}
		for i := range h.Starts {
			h.Starts[i].Writes = h.Writes
		}
		return h
	}}
}

var (
	noWriteCount = withWrites(func(StartLog) uint64 { return 0 })
	noEndOfStart = withWrites(func(h StartLog) uint64 { return h.Writes })
	noStarts     = defect{startLog: func(h StartLog) StartLog { return StartLog{h.Starts[len(h.Starts)-1:], h.Writes} }}
	noCheck      = beforeReceive(func(_ *Handshake, _ *peer, h *header) { h.seen = Position{} })
	admitAll     = afterReceive(func(_ *Handshake, r *received) { r.admit = true })

	// Any session will do, if the sender has passed the check once.
	noSessions = beforeReceive(func(_ *Handshake, p *peer, h *header) {
		if h.accepted != 0 {
			p.incarnation, h.accepted = h.position.Incarnation, p.offered
		}
	})
	// The peer ignores incarnations that are lower than the one it knows.
	onlyHigherIncarnations = defect{receive: func(g *Handshake, m *raftpb.Message) (bool, *raftpb.Message, error) {
		if h, _ := headerOf(m); h.position.Incarnation < g.peer(h.member).incarnation {
			return false, nil, nil
		}
		return g.Receive(m)
	}}
	noReceiver = beforeReceive(func(g *Handshake, _ *peer, h *header) { h.receiver = g.startLog().Position().Incarnation })

	seenInAnyMessage = afterReceive(func(_ *Handshake, r *received) {
		if r.header.position.after(r.peer.seen) {
			r.peer.seen = r.header.position
		}
	})
	seenInLastMessage = afterReceive(func(_ *Handshake, r *received) {
		if r.admit {
			r.peer.seen = r.header.position
		}
	})
	errorIsForgotten = beforeReceive(func(g *Handshake, _ *peer, _ *header) { g.err = nil })

	neverReply  = afterReceive(func(_ *Handshake, r *received) { r.reply = nil })
	alwaysReply = afterReceive(func(g *Handshake, r *received) { r.reply = g.hello(r.header.member) })
)

// TestDefectsAreFound shows that each part of the rule is necessary, and that the searches can fail. With -v, it prints
// a shortest counterexample for each.
func TestDefectsAreFound(t *testing.T) {
	var (
		simple       = handshakeSearch{b: budget{writes: 2, rollbacks: 1}, delayed: 1, sessions: 4, safetyOnly: true}
		peerRestarts = handshakeSearch{
			a: budget{restarts: 1}, b: budget{writes: 1, rollbacks: 1}, delayed: 1, sessions: 3, safetyOnly: true,
		}
		wrongClock = handshakeSearch{b: budget{writes: 1, restarts: 1, rollbacks: 1}, wrongClock: true, sessions: 4}
		withRaft   = cluster{voters: 3, fault: rollback, terms: 2, writes: 1}
	)
	missedRollback := []violation{twoHistories, admittedUnchecked}
	for _, tc := range abridged([]struct {
		name   string
		defect defect
		search search
		want   []violation
	}{
		{"writes are not counted", noWriteCount, simple, missedRollback},
		{"earlier starts are not recorded", noStarts, simple, missedRollback},
		{"the end of a start is not recorded", noEndOfStart, simple, missedRollback},
		{"the position is not checked", noCheck, simple, missedRollback},
		{"messages are admitted before the check", admitAll, simple, missedRollback},
		{"sessions are not numbered", noSessions, simple, missedRollback},
		{"incarnations replace session numbers", onlyHigherIncarnations, wrongClock, []violation{stuck, undetected}},
		{"the receiver's incarnation is not checked", noReceiver, peerRestarts, missedRollback},
		{"messages that are not admitted count as seen", seenInAnyMessage, simple, missedRollback},
		{"a late message lowers the position", seenInLastMessage, simple, missedRollback},
		{"the error is forgotten", errorIsForgotten, peerRestarts, []violation{admittedAfterError}},
		{"no message gets a reply", neverReply, wrongClock, []violation{stuck}},
		{"every message gets a reply", alwaysReply, wrongClock, []violation{endlessReplies}},

		{"with raft, writes are not counted", noWriteCount, withRaft, missedRollback},
		{"with raft, earlier starts are not recorded", noStarts, withRaft, missedRollback},
		{"with raft, the end of a start is not recorded", noEndOfStart, withRaft, missedRollback},
		{"with raft, the position is not checked", noCheck, withRaft, missedRollback},
		{"with raft, messages are admitted before the check", admitAll, withRaft, missedRollback},
		{"with raft, messages that are not admitted count as seen", seenInAnyMessage, withRaft, missedRollback},
	}) {
		t.Run(tc.name, func(t *testing.T) { expectViolation(t, tc.search.run(tc.defect), tc.want...) })
	}
}
