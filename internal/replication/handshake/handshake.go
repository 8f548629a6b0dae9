// Package handshake detects that a member's disk was rolled back to an older copy, before raft can rely on that disk.
// It does no I/O.
//
// Raft assumes that a member never forgets a vote or an acknowledged entry. A rollback, such as the restore of a
// virtual machine from an image, breaks this assumption and leaves files that look intact. The member could then vote
// twice in one term, or help to elect a leader that lacks a committed entry. Only its peers can know that it once had
// more.
//
// An incarnation is one start of a member, and a Position is an incarnation together with the number of writes that the
// member has synced. One rule upholds Raft's assumption:
//
//	Every message carries the sender's Position. After starting, a member talks to a peer only once a handshake has
//	shown that its disk contains the latest position that the peer has seen from it. A member that fails this check
//	retires: it never uses its ID again.
//
// All messages that a peer accepts between two of its own starts therefore belong to one history of the member's disk.
// To this peer, a rollback is either an ordinary restart or a permanent failure, and raft tolerates both.
//
// The rule has limits. Above all, a peer keeps the positions that it has seen only in memory. A member that was rolled
// back can therefore still form a majority with peers that have restarted since, or that never saw the lost writes.
// Requiring a handshake with every peer would narrow that gap, but two of three members could then not start without
// the third. docs/reference/guarantees.md lists all cases.
//
// Package storage records a retirement, and package join replaces the member with one that has a new ID. The tests of
// this package check the rule exhaustively, and TestDefectsAreFound shows what fails without each of its parts.
package handshake

import (
	"errors"
	"fmt"

	"go.etcd.io/raft/v3/raftpb"
)

// ErrRolledBack means that a peer has seen a position that this member's disk does not contain.
var ErrRolledBack = errors.New("the data directory was rolled back to an older copy, or another process has used a copy of it")

// helloTicks is the longest interval between two messages to a peer. It limits the delay that a lost Hello causes.
const helloTicks = 10

// Handshake stands between raft and the transport. It attaches a header to each outgoing message, and admits an
// incoming message only if both members have passed the check. The handshake consists only of these headers, so it
// needs no connections of its own, and no message can overtake it. Only one goroutine may use a Handshake.
//
// Each direction is checked separately. After member B has restarted, its peer A checks it in three steps:
//
//	B to A  any message  A notices the new incarnation, and begins a session: a numbered attempt to check B.
//	A to B  the offer    It has the session's number, and the latest position that A has seen from B.
//	B to A  acceptance   B has found that position on its disk, and returns the number in all further messages.
//
// A admits only the messages of B that carry the number of the current session.
type Handshake struct {
	id       uint64
	startLog func() StartLog
	peers    map[uint64]*peer // the transport limits the number of senders
	err      error            // once set, no message is admitted
}

// peer is what this member knows about another member. It is not stored on disk, because that would take a sync for
// each message.
type peer struct {
	// seen is the latest position in any message, including hellos, with which the peer has accepted the current
	// session. Messages from a peer that has not passed the check never change it. Otherwise, a peer that was rolled
	// back would replace seen with a position of its new incarnation, which its disk does contain, and would then pass
	// the check.
	seen Position

	// incarnation is the peer's incarnation in its last message, and offered is the number of the session with that
	// incarnation. A message from any other incarnation begins a new session, and only messages of the current session
	// are admitted. So once this member has reported seen to one incarnation, a delayed message from another one cannot
	// advance seen. Otherwise, a peer that was rolled back to write 5 could pass the check for write 5, and raft could
	// then count its delayed acknowledgment of write 6, which its disk has lost.
	//
	// Incarnations cannot replace session numbers. After a rollback with a wrong clock, the newer incarnation may be
	// the lower one, so a member that ignored lower incarnations would never check that peer or hear from it again.
	incarnation, offered uint64

	// accepted is the latest session that this incarnation of the peer has offered, together with a position that this
	// disk contains. It is 0 until this member has passed the check.
	accepted uint64

	sent Position // this member's position in its last message to the peer
}

// New returns the handshake of member id. startLog returns what is synced to its disk, including the current
// start.
func New(id uint64, startLog func() StartLog) *Handshake {
	return &Handshake{id: id, startLog: startLog, peers: map[uint64]*peer{}}
}

func (h *Handshake) peer(id uint64) *peer {
	if h.peers[id] == nil {
		h.peers[id] = &peer{}
	}
	return h.peers[id]
}

// Stamp attaches a header to m. Call it just before m is sent: a vote or an acknowledgment is sent after its write was
// synced, so the position then includes that write.
//
// With an earlier position, the peer would count the vote or the acknowledgment, but would not notice a rollback that
// has lost it.
func (h *Handshake) Stamp(m *raftpb.Message) {
	p := h.peer(m.GetTo())
	p.sent = h.startLog().Position()
	out := header{
		member:   h.id,
		position: p.sent,
		accepted: p.accepted,
		receiver: p.incarnation,
		seen:     p.seen,
		offered:  p.offered,
	}
	out.attach(m)
}

// Receive reports whether m may be passed to raft. If reply is not nil, the caller stamps and sends it to continue the
// handshake. After an error, which wraps ErrRolledBack, the member must retire.
//
// The error is permanent. Another peer, or the same one after a restart, may never have seen the lost writes, and would
// let this member pass the check.
func (h *Handshake) Receive(m *raftpb.Message) (admit bool, reply *raftpb.Message, err error) {
	in, ok := headerOf(m)
	if !ok || h.err != nil {
		return false, nil, h.err
	}

	p := h.peer(in.member)
	startLog := h.startLog()
	if in.position.Incarnation != p.incarnation { // begin a new session
		p.incarnation = in.position.Incarnation
		p.offered++
		p.accepted = 0
	}

	// An offer to an earlier incarnation of this member proves nothing. That incarnation may have sent more messages
	// afterward, so in.seen may be older than what the peer relies on now. The hello tells the peer the current
	// incarnation, to which it then makes a new offer.
	if in.receiver != startLog.Position().Incarnation {
		return false, h.hello(in.member), nil
	}
	if !startLog.Contains(in.seen) {
		h.err = fmt.Errorf("%w: it lacks write %d of incarnation %d, which member %d has seen",
			ErrRolledBack, in.seen.Writes, in.seen.Incarnation, in.member)
		return false, nil, h.err
	}

	// This member has passed the check. The peer has passed it too if it has accepted the current session. A reply is
	// needed to accept a new offer, or to repeat this member's own offer. No other message gets one, or the two members
	// would reply to each other forever.
	current := in.accepted == p.offered
	newOffer := in.offered > p.accepted
	if newOffer || !current {
		p.accepted = max(p.accepted, in.offered)
		reply = h.hello(in.member)
	}
	// Messages can arrive out of order. If a late one lowered seen, a rollback of the writes in between would pass.
	if current && in.position.after(p.seen) {
		p.seen = in.position
	}
	admit = current && m.GetType() != Hello
	return admit, reply, nil
}

// Hello is the type of a message that consists only of a header. Raft never sends messages of this type.
const Hello = raftpb.MsgBeat

func (h *Handshake) hello(to uint64) *raftpb.Message {
	return &raftpb.Message{Type: Hello.Enum(), From: new(h.id), To: new(to)}
}

// Tick returns the hellos that the caller stamps and sends to members at this tick.
//
// Raft sends nothing between followers until there is an election. Hellos complete their handshake before then, so that
// the election is not delayed. Hellos also keep followers informed of each other's positions, so that they can detect a
// rollback while the leader is down.
func (h *Handshake) Tick(tick uint64, members []uint64) (hellos []*raftpb.Message) {
	now := h.startLog().Position()
	for _, id := range members {
		p := h.peer(id)
		unchecked := p.accepted == 0
		advanced := p.sent != now
		due := unchecked || advanced || tick%helloTicks == 0
		if due && id != h.id {
			hellos = append(hellos, h.hello(id))
		}
	}
	return hellos
}
