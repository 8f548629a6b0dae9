package handshake

import (
	"errors"
	"fmt"
	"time"

	"go.etcd.io/raft/v3/raftpb"
)

// These are the invariants of the rule in the package comment. Both searches check them for every message.
const (
	// twoHistories contradicts the guarantee's second sentence: "A peer misses a rollback only if, since its own start,
	// it has admitted no message that the member sent after the first lost write."
	twoHistories violation = "a peer has admitted a message from after a lost write, and one from after the rollback"

	// Raft would panic if, for example, a heartbeat committed entries that were acknowledged and then lost.
	admittedUnchecked violation = "a member has admitted a message from a peer that had seen a lost write"

	admittedAfterError violation = "a member has admitted a message although it had failed the check"
	falseAlarm         violation = "a member has failed the check although it has lost nothing"
)

// machine is the state of one member, apart from raft: its disk, its Handshake, and what the checker knows about it.
//
// Machines are immutable, and equal machines have the same address (see lab). A model's state therefore needs only a
// pointer to each, and can be copied and compared cheaply.
type machine struct {
	index int
	disk  storedLog

	// The fields of the Handshake.
	peers  [maxMembers]peer
	failed bool

	// The invariants rely only on the following fields, which do not depend on positions or headers.
	image      storedLog // is restored by every rollback
	starts     uint8     // counted across rollbacks, like the time
	rollbacks  uint8
	sinceImage changes // what a rollback would lose now
	lost       changes // what rollbacks have lost
	admitted   [maxMembers]evidence
}

type changes struct{ write, start bool }

// evidence summarizes the messages that a member has admitted from one peer since its own start.
type evidence struct {
	// lostBy is the number of the peer's first rollback that loses a write from before one of these messages. That
	// rollback may be in the future. Zero means that there is no such write.
	lostBy uint8
	// rollbacks is the number of the peer's rollbacks before the latest of these messages.
	rollbacks uint8
}

// proves reports whether the messages show that the peer has lost a write, if it has had that many rollbacks.
func (e evidence) proves(rollbacks uint8) bool { return e.lostBy != 0 && e.lostBy <= rollbacks }

func (e *evidence) add(other evidence) {
	if e.lostBy == 0 || (other.lostBy != 0 && other.lostBy < e.lostBy) {
		e.lostBy = other.lostBy
	}
	e.rollbacks = max(e.rollbacks, other.rollbacks)
}

// storedLog is a StartLog in a form that can be compared.
type storedLog struct {
	starts [7]Position
	length int
	writes uint64
}

func (s *storedLog) startLog() StartLog { return StartLog{s.starts[:s.length], s.writes} }

func store(h StartLog) storedLog {
	s := storedLog{length: len(h.Starts), writes: h.Writes}
	copy(s.starts[:s.length], h.Starts)
	return s
}

func (m *machine) hasImage() bool { return m.image.length > 0 }

func (m *machine) String() string {
	if m.failed {
		return "failed"
	}
	return fmt.Sprint(m.disk.startLog().Position())
}

// packet is a stamped message. Like machines, packets are immutable and unique.
type packet struct {
	header header
	to     int
	hello  bool

	// Only for the checker:
	evidence      evidence // what the receiver learns by admitting the packet
	aboutReceiver evidence // what the sender had admitted
}

// An event is something that happens to a machine, other than a message.
type event int

const (
	write              event = iota // a write to the log is synced
	restart                         // the process ends, and another one starts
	renew                           // the running process begins a new incarnation
	makeImage                       // the disk is copied while the process is running
	rollBack                        // the image is restored, and a process starts
	rollBackWrongClock              // the same, but the new incarnation is lower than the lost ones
)

// lab runs the real code on machines. Millions of states share a few thousand machines, so it caches all results.
type lab struct {
	defect defect
	result *result

	machines   map[machine]*machine
	packets    map[packet]*packet
	events     map[eventKey]*machine
	stamps     map[stampKey]*packet
	deliveries map[deliveryKey]delivery
}

type (
	eventKey struct {
		machine *machine
		event   event
	}
	stampKey struct {
		machine *machine
		to      int
		hello   bool
	}
	deliveryKey struct {
		machine *machine
		packet  *packet
	}
)

func newLab(d defect) *lab {
	return &lab{
		defect: d, result: &result{reached: map[milestone]bool{}},
		machines: map[machine]*machine{}, packets: map[packet]*packet{},
		events: map[eventKey]*machine{}, stamps: map[stampKey]*packet{}, deliveries: map[deliveryKey]delivery{},
	}
}

// cached returns cache[key], which it computes if necessary.
func cached[K comparable, V any](cache map[K]V, key K, compute func() V) V {
	value, ok := cache[key]
	if !ok {
		value = compute()
		cache[key] = value
	}
	return value
}

// unique returns the one address of all values that are equal to value.
func unique[T comparable](all map[T]*T, value T) *T {
	return cached(all, value, func() *T { return new(value) })
}

// newMachine returns a member after its first start.
func (l *lab) newMachine(index int) *machine {
	return l.after(&machine{index: index, disk: store(NewStartLog())}, restart)
}

// after returns the machine after an event.
func (l *lab) after(before *machine, what event) *machine {
	return cached(l.events, eventKey{before, what}, func() *machine {
		m := *before
		switch what {
		case write:
			m.disk.writes++
			m.sinceImage.write = m.hasImage()
		case makeImage:
			m.image = m.disk
		case rollBack, rollBackWrongClock:
			m.lost = changes{m.lost.write || m.sinceImage.write, m.lost.start || m.sinceImage.start}
			m.disk, m.sinceImage = m.image, changes{}
			m.rollbacks++
			fallthrough
		case restart:
			m.peers, m.failed, m.admitted = [maxMembers]peer{}, false, [maxMembers]evidence{}
			fallthrough
		case renew:
			m.beginIncarnation(what == rollBackWrongClock)
		}
		return unique(l.machines, m)
	})
}

// beginIncarnation records a start. With a correct clock, the incarnations are 100, 200, 300 and so on. With a wrong
// one, the random number keeps them unique.
func (m *machine) beginIncarnation(wrongClock bool) {
	m.starts++
	now, random := time.UnixMilli(100*int64(m.starts)), uint64(0)
	if wrongClock {
		now, random = time.UnixMilli(0), uint64(m.starts)
	}
	m.disk = store(m.disk.startLog().Restart(0, now, random))
	m.sinceImage.start = m.hasImage()
}

// handshake returns a real Handshake in the state of m.
//
// Machines do not record peer.sent, because it would multiply the states and affects only Tick. It gets the value with
// which Tick sends the fewest hellos.
func (l *lab) handshake(m *machine) *Handshake {
	startLog := m.disk.startLog()
	if l.defect.startLog != nil {
		startLog = l.defect.startLog(startLog)
	}
	// The literal has no keys, so that it does not compile if Handshake gains a field that machine lacks.
	g := &Handshake{idOf(m.index), func() StartLog { return startLog }, map[uint64]*peer{}, nil}
	for i, p := range m.peers {
		p.sent = startLog.Position()
		g.peers[idOf(i)] = &p
	}
	if m.failed {
		g.err = ErrRolledBack
	}
	return g
}

func newMessage(to int, hello bool) *raftpb.Message {
	if hello {
		return &raftpb.Message{Type: Hello.Enum(), To: new(idOf(to))}
	}
	return &raftpb.Message{Type: raftpb.MsgApp.Enum(), To: new(idOf(to))}
}

// stamp returns a message from m: a hello, or a message of raft.
func (l *lab) stamp(m *machine, to int, hello bool) *packet {
	return cached(l.stamps, stampKey{m, to, hello}, func() *packet {
		message := newMessage(to, hello)
		l.handshake(m).Stamp(message)
		p := packet{to: to, hello: hello, evidence: evidence{rollbacks: m.rollbacks}, aboutReceiver: m.admitted[to]}
		p.header, _ = headerOf(message) // no search reaches its milestones if this fails
		if m.sinceImage.write {
			p.evidence.lostBy = m.rollbacks + 1
		}
		return unique(l.packets, p)
	})
}

// tick returns the hellos that m sends to a peer at a tick.
func (l *lab) tick(m *machine, tick uint64, to int) (hellos []*packet) {
	for _, hello := range l.handshake(m).Tick(tick, []uint64{idOf(m.index), idOf(to)}) {
		hellos = append(hellos, l.stamp(m, indexOf(hello.GetTo()), hello.GetType() == Hello))
	}
	return hellos
}

// delivery is the outcome of Handshake.Receive.
type delivery struct {
	receiver  *machine // afterward
	admitted  bool
	reply     *packet
	violation violation
}

// deliver gives a packet to m, and checks the invariants.
func (l *lab) deliver(m *machine, p *packet) delivery {
	out := cached(l.deliveries, deliveryKey{m, p}, func() delivery { return l.receive(m, p) })
	l.result.violate(out.violation)
	return out
}

func (l *lab) receive(before *machine, p *packet) (out delivery) {
	receive := l.defect.receive
	if receive == nil {
		receive = (*Handshake).Receive
	}
	g, message := l.handshake(before), newMessage(p.to, p.hello)
	p.header.attach(message)
	admit, reply, err := receive(g, message)
	if p.hello && !admit {
		// Raft never gets a hello. For the guarantee, it counts as admitted if any other message would have been.
		other := *p
		other.hello = false
		admit = l.deliver(before, unique(l.packets, other)).admitted
	}

	m := *before
	m.failed = m.failed || errors.Is(err, ErrRolledBack)
	for i := range m.peers {
		m.peers[i] = *g.peers[idOf(i)]
		m.peers[i].sent = Position{}
	}
	known := &m.admitted[indexOf(p.header.member)]
	if admit {
		known.add(p.evidence)
	}
	switch {
	case known.proves(known.rollbacks):
		out.violation = twoHistories
	case admit && p.aboutReceiver.proves(m.rollbacks):
		out.violation = admittedUnchecked
	case admit && m.failed:
		out.violation = admittedAfterError
	case m.failed && m.lost == changes{}:
		out.violation = falseAlarm
	}
	out.receiver, out.admitted = unique(l.machines, m), admit
	if reply != nil {
		out.reply = l.stamp(out.receiver, indexOf(reply.GetTo()), reply.GetType() == Hello)
	}
	return out
}

const endlessReplies violation = "two members reply to each other forever"

// drain delivers packets, and the replies to them, in order, until there are none.
func (l *lab) drain(machines []*machine, queue ...*packet) {
	const maxDeliveries = 100
	for i := 0; i < len(queue); i++ {
		if i == maxDeliveries {
			l.result.violate(endlessReplies)
			return
		}
		out := l.deliver(machines[queue[i].to], queue[i])
		machines[queue[i].to] = out.receiver
		if out.reply != nil {
			queue = append(queue, out.reply)
		}
	}
}
