package handshake

import (
	"errors"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"
)

// pair holds the handshakes and disks of members A and B. Unlike in the searches, the handshakes keep their own state, and
// messages are encoded.
type pair struct {
	t          *testing.T
	handshakes [2]*Handshake
	disks      [2]StartLog
}

func newPair(t *testing.T) *pair {
	p := &pair{t: t}
	for i := range p.handshakes {
		p.start(i, StartLog{Starts: []Position{{}, {10, 0}}})
	}
	return p
}

func (p *pair) start(i int, disk StartLog) {
	p.disks[i], p.handshakes[i] = disk, New(idOf(i), func() StartLog { return p.disks[i] })
}

// send stamps a message of member from, and gives the other member a copy.
func (p *pair) send(from int, m *raftpb.Message) (admit bool, reply *raftpb.Message, err error) {
	p.handshakes[from].Stamp(m)
	received := &raftpb.Message{}
	encoded, err := proto.Marshal(m)
	if err = errors.Join(err, proto.Unmarshal(encoded, received)); err != nil {
		p.t.Fatal(err)
	}
	return p.handshakes[indexOf(m.GetTo())].Receive(received)
}

// greet sends a hello from B to A, and all replies. It returns the number of messages.
func (p *pair) greet() (messages int, err error) {
	for m := p.handshakes[b].hello(idOf(a)); m != nil && messages < 10; messages++ {
		var admit bool
		if admit, m, err = p.send(indexOf(m.GetFrom()), m); admit {
			p.t.Error("raft gets a hello")
		}
	}
	return messages, err
}

func (p *pair) mustGreet() {
	p.t.Helper()
	if messages, err := p.greet(); err != nil || messages != 4 {
		p.t.Fatalf("the handshake has taken %d messages, want 4; error: %v", messages, err)
	}
}

func TestEstablishedSessionNeedsNoReplies(t *testing.T) {
	p := newPair(t)
	p.mustGreet()
	for from, to := range [...]int{a: b, b: a} {
		p.disks[from].Writes++
		if admit, reply, err := p.send(from, newMessage(to, false)); !admit || reply != nil || err != nil {
			t.Errorf("from %s: admitted: %v, reply: %v, error: %v", nameOf(from), admit, reply, err)
		}
	}
}

// Otherwise, one delayed message would cause all others to be dropped for a round trip.
func TestDelayedOfferIsIgnored(t *testing.T) {
	p := newPair(t)
	// A offers session 1 to B. A message from an earlier start of B then ends that session.
	_, delayed, _ := p.send(b, newMessage(a, true))
	p.handshakes[a].Stamp(delayed)
	old := newMessage(a, true)
	header{member: idOf(b), position: Position{Incarnation: 5}}.attach(old)
	if _, _, err := p.handshakes[a].Receive(old); err != nil {
		t.Fatal(err)
	}
	p.mustGreet()
	if _, _, err := p.handshakes[b].Receive(delayed); err != nil {
		t.Fatal(err)
	}
	if admit, _, err := p.send(b, newMessage(a, false)); !admit || err != nil {
		t.Errorf("admitted: %v, error: %v", admit, err)
	}
}

// Followers exchange only hellos, and must still detect each other's rollbacks.
func TestHelloRevealsRollback(t *testing.T) {
	p := newPair(t)
	p.disks[b].Writes = 7
	p.mustGreet()
	p.start(b, StartLog{Starts: []Position{{}, {10, 0}, {20, 6}}, Writes: 6})
	const want = "it lacks write 7 of incarnation 10, which member 1 has seen"
	if _, err := p.greet(); !errors.Is(err, ErrRolledBack) || !strings.Contains(err.Error(), want) {
		t.Errorf("error %v, want %q", err, want)
	}
}

func TestTick(t *testing.T) {
	for _, tc := range []struct {
		name    string
		prepare func(*pair)
		tick    uint64
		want    []uint64 // the members to which B sends a hello; there is never a handshake with C
	}{
		{"before the handshake", func(*pair) {}, 1, []uint64{1, 3}},
		{"after a lost hello", func(p *pair) { p.handshakes[b].Stamp(newMessage(a, true)) }, 1, []uint64{1, 3}},
		{"after the handshake", (*pair).mustGreet, 1, []uint64{3}},
		{"periodically", (*pair).mustGreet, 2 * helloTicks, []uint64{1, 3}},
		{"after a write", func(p *pair) { p.mustGreet(); p.disks[b].Writes++ }, 1, []uint64{1, 3}},
		{"after a write and a message", func(p *pair) {
			p.mustGreet()
			p.disks[b].Writes++
			p.handshakes[b].Stamp(newMessage(a, false))
		}, 1, []uint64{3}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			p := newPair(t)
			tc.prepare(p)
			var got []uint64
			for _, m := range p.handshakes[b].Tick(tc.tick, []uint64{1, 2, 3}) {
				got = append(got, m.GetTo())
				if m.GetType() != Hello || m.GetFrom() != 2 {
					t.Errorf("%v is not a hello from member 2", m)
				}
			}
			if !slices.Equal(got, tc.want) {
				t.Errorf("hellos to %v, want %v", got, tc.want)
			}
		})
	}
}

// A follower forwards a proposal with the From and the header of the member that has made it.
func TestForwardedMessage(t *testing.T) {
	p := newPair(t)
	p.mustGreet()
	m := &raftpb.Message{Type: raftpb.MsgProp.Enum(), From: new(idOf(c)), To: new(idOf(a))}
	header{member: idOf(c)}.attach(m)
	admit, _, err := p.send(b, m)
	if err != nil {
		t.Fatalf("sending the forwarded proposal returned %v, want no error", err)
	}
	if !admit {
		t.Error("the forwarded proposal was rejected, want it admitted")
	}
	if sender, ok := Sender(m); !ok || sender != idOf(b) {
		t.Errorf("Sender returned %d, %v; want the forwarding member, %d", sender, ok, idOf(b))
	}
}

func TestMalformedHeader(t *testing.T) {
	p := newPair(t)
	p.mustGreet()
	m := newMessage(a, false)
	p.handshakes[b].Stamp(m)
	valid := m.ProtoReflect().GetUnknown()
	for _, tc := range []struct {
		name    string
		unknown []byte
		want    bool
	}{
		{"valid", valid, true},
		{"followed by another field", append(slices.Clone(valid), 0xa8, 0x06, 1), true},
		{"missing", nil, false},
		{"truncated", valid[:len(valid)-1], false},
		{"another field", slices.Concat([]byte{0xaa}, valid[1:]), false},
		{"another length", slices.Concat(valid[:2], []byte{valid[2] + 1}, valid[3:], []byte{0}), false},
	} {
		m.ProtoReflect().SetUnknown(tc.unknown)
		admit, reply, err := p.handshakes[a].Receive(m)
		if reply != nil || err != nil {
			t.Errorf("%s: Receive returned the reply %v and the error %v, want neither", tc.name, reply, err)
		}
		if admit != tc.want {
			t.Errorf("%s: the message is admitted: %v, want %v", tc.name, admit, tc.want)
		}
		if _, ok := Sender(m); ok != tc.want {
			t.Errorf("%s: the message has a sender: %v, want %v", tc.name, ok, tc.want)
		}
	}
}
