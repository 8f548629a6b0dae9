package simulation

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"hash/crc32"
	"io"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver/api/snap"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/membership"
	"pontoon/internal/replication/handshake"
	"pontoon/internal/replication/join"
	"pontoon/internal/replication/storage"
	"pontoon/internal/testing/simulation/engine"
)

// Transport connects a process to the simulated network. It replaces transport.Transport.
type Transport process

// AddPeer allows messages to a peer.
func (p *Transport) AddPeer(id types.ID, _ []string) { p.peers[uint64(id)] = true }

// RemovePeer drops all further messages to a peer.
func (p *Transport) RemovePeer(id types.ID) { delete(p.peers, uint64(id)) }

// Reconnect has no effect, because messages do not depend on connections.
func (p *Transport) Reconnect(types.ID) {}

// Change is not used, because it would wait. See world.askLeader.
func (p *Transport) Change(context.Context, types.ID, membership.TableChange) error {
	return errConnectionLost
}

// ActiveSince returns an arbitrary time if the peer is connected, and otherwise zero.
func (t *Transport) ActiveSince(id types.ID) time.Time {
	p := (*process)(t)
	o := p.member.w.running(uint64(id))
	if o == nil || !p.peers[uint64(id)] || !p.member.w.connected(p.member, o.member) {
		return time.Time{}
	}
	return time.Unix(1, 0)
}

// Send gives messages to the network, which decides when they arrive, if at all.
func (t *Transport) Send(msgs []*raftpb.Message) {
	p := (*process)(t)
	w := p.member.w
	if p.diskEnded() {
		w.failf("member %d sends after its disk has failed", p.member.id)
	}
	from := p.origin()
	for _, m := range msgs {
		w.invariants.sent(p.member, m)
		w.crashPoint(p, "between messages", 1)
		to := m.GetTo()
		if !p.peers[to] {
			continue
		}
		if w.loses == p.member && len(m.GetEntries()) > 0 && m.GetType() != raftpb.MsgReadIndex {
			continue
		}
		var fate engine.Fate
		var queued time.Duration
		if o := w.owners[to]; o != nil { // otherwise no process has used this ID yet
			fate = w.net.Route(w.q.Now(), p.member.host, o.host)
			queued = w.queueDelay(p.member, o, m)
		}
		w.trace.Add(engine.Line{
			At:   w.q.Now(),
			Who:  p.member.id,
			What: m.GetType().String(),
			A:    to,
			B:    m.GetTerm(),
			C:    m.GetIndex(),
			Text: w.describe(m, fate),
		})
		w.markFate(p, fate)
		if len(fate.Arrivals) == 0 && w.faults.Chance(0.5) {
			p.node.ReportUnreachable(to)
		}
		for _, at := range fate.Arrivals {
			copied := proto.Clone(m).(*raftpb.Message) // so that a modification after the send has no effect
			w.q.At(at+queued, func() { w.deliver(from, copied) })
		}
	}
}

func (w *world) isCut(from, to *member) bool { return w.net.IsCut(from.host, to.host) }

// connected reports whether neither direction between two members is cut.
func (w *world) connected(a, b *member) bool { return !w.isCut(a, b) && !w.isCut(b, a) }

func (w *world) markFate(p *process, f engine.Fate) {
	switch {
	case f.Dropped:
		w.mark("drop", p.member)
	case f.Duplicated:
		w.mark("duplicate", p.member)
	case f.Overtakes:
		w.mark("reorder", p.member)
	}
}

// describe returns the details of a message for the full trace. Otherwise it returns an empty string, because
// formatting takes more time than the rest of a run.
func (w *world) describe(m *raftpb.Message, f engine.Fate) string {
	if w.trace.All == nil {
		return ""
	}
	return fmt.Sprintf("%d entries from %d, commit %d, reject %v, context %x, arrives %v",
		len(m.GetEntries()), m.GetIndex()+1, m.GetCommit(), m.GetReject(), m.GetContext(), f.Arrivals)
}

// deliver gives a message to the process that has the receiver's ID now.
func (w *world) deliver(from origin, m *raftpb.Message) {
	p, sender := w.running(m.GetTo()), from.process.cfg.ID
	if p == nil {
		return
	}
	if p.paused > w.q.Now() {
		w.q.At(p.paused+w.faults.Between(0, ms), func() { w.deliver(from, m) })
		return
	}
	if !p.table().IsRemoved(sender) && !w.isCut(p.member, from.process.member) {
		p.peers[sender] = true // the sender has opened a connection, which responses can use
	}
	if err := p.receive(from, m); err != nil {
		if p.table().IsRemoved(m.GetFrom()) {
			w.cover.Hit("removed/refused")
			if sender == m.GetFrom() { // otherwise another member has forwarded it
				w.noticeRemoval(from.process, p)
			}
			return
		}
		w.failf("member %d refuses %v of member %d: %v", p.cfg.ID, m.GetType(), sender, err)
	}
	w.wake(p)
}

// receive queues a message, and records its origin for checkAdmitted.
func (p *process) receive(from origin, m *raftpb.Message) error {
	if m.GetType() != handshake.Hello {
		p.origins[m] = from
	}
	return p.node.Receive(m)
}

// noticeRemoval stops a member after a peer has rejected its messages because it was removed. If it has a successor, it
// retires instead. The real member asks for the member table first (join.CheckRemoved).
func (w *world) noticeRemoval(from, by *process) {
	if from.member.process != from || w.isCut(by.member, from.member) || !by.table().IsRemoved(from.cfg.ID) {
		return
	}
	_, replaced := by.table().Current(from.cfg.ID)
	w.q.After(w.faults.Between(ms, 20*ms), func() {
		if replaced {
			w.run(from, func() error { return from.member.disk.Retire(join.ErrReplaced) })
		} else if from.member.process == from {
			w.remove(from)
		}
	})
}

// SendSnapshot sends a snapshot file. This takes longer than a message.
func (t *Transport) SendSnapshot(m *snap.Message, sent func(error)) {
	p := (*process)(t)
	w := p.member.w
	b, err := io.ReadAll(m.ReadCloser)
	if err != nil {
		w.failf("member %d: read a snapshot to send: %v", p.member.id, err)
	}
	to, index := m.GetTo(), m.GetSnapshot().GetMetadata().GetIndex()
	w.line(p.member.id, "sends a snapshot", to, index, uint64(len(b)), "")
	w.mark("sends a snapshot", p.member)
	transfer := transferID{to: to, term: m.GetTerm()}
	if p.transfers[transfer] {
		w.failf("member %d started a second snapshot transfer to member %d in term %d", p.member.id, to, transfer.term)
	}
	p.transfers[transfer] = true
	if w.prof.spoilSent > 0 && !w.healed && w.faults.Chance(w.prof.spoilSent) {
		w.mark("snapshot spoiled on its way", p.member)
		b[w.faults.IntN(len(b))] ^= 1
	}
	if there := w.running(to); there != nil {
		there.installing++
		w.q.After(5*time.Second, func() { there.installing-- })
	}
	from, msg := p.origin(), proto.Clone(m.Message).(*raftpb.Message)
	w.q.At(w.q.Now()+w.faults.Between(ms, w.prof.transferTakes), func() {
		err := w.receiveSnapshot(from, to, index, b, msg)
		if p.member.process != p {
			return
		}
		m.CloseWithError(err)
		var verification time.Duration // sent reads the whole file after a failure, while the raft loop keeps running
		if err != nil {
			verification = w.faults.Between(ms, w.prof.transferTakes)
			p.node.ReportUnreachable(to)
			w.wake(p)
		}
		w.q.After(verification, func() {
			if p.member.process != p {
				return
			}
			delete(p.transfers, transfer)
			sent(err)
			w.wake(p)
		})
	})
}

// transferID identifies a snapshot transfer. Within a term, a leader runs at most one per member at a time.
type transferID struct{ to, term uint64 }

var errUnreachable = errors.New("unreachable")

// receiveSnapshot does what the receiving transport does.
func (w *world) receiveSnapshot(from origin, to, index uint64, b []byte, m *raftpb.Message) error {
	o := w.owners[to]
	if w.running(to) == nil || w.isCut(from.process.member, o) || !from.process.peers[to] {
		return errUnreachable
	}
	if free, _ := o.disk.FreeBytes(); free < o.process.cfg.DiskReserve { // like storage.ReceiveSnapshot
		w.mark("no room for a snapshot", o)
		return errs.DiskLow
	}
	fits := func(h storage.SnapshotHeader) error { return o.process.node.CheckSnapshot(m, h) }
	if err := o.disk.ReceiveSnapshot(index, bytes.NewReader(b), fits); err != nil {
		w.mark("snapshot refused", o)
		return err
	}
	w.line(to, "receives a snapshot", from.process.cfg.ID, index, 0, "")
	err := o.process.receive(from, m)
	w.wake(o.process)
	return err
}

// checksum distinguishes entries.
func checksum(b []byte) uint64 { return uint64(crc32.ChecksumIEEE(b)) }
