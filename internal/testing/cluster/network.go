// Package cluster has the parts of a test cluster that do not depend on how a member works: a network in memory, disks
// that fail or check the order of writes, and clients that record what they see. The root package adds the members.
package cluster

import (
	"context"
	"errors"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/etcd/server/v3/etcdserver/api/snap"
	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/membership"
	"pontoon/internal/replication/transport"
)

// Query is the type that Network gives to the requests of Change, so that a test can drop them. No member sends
// a message of this type.
const Query = raftpb.MsgHup

// Network delivers messages between members in one process. Like the real transport, it drops messages if a member does
// not take them fast enough.
type Network struct {
	mu struct {
		sync.Mutex
		ports map[uint64]*Port
		cut   map[[2]uint64]bool
		drop  func(*raftpb.Message) bool
	}
}

// NewNetwork returns a network without members.
func NewNetwork() *Network {
	n := &Network{}
	n.mu.ports = map[uint64]*Port{}
	n.mu.cut = map[[2]uint64]bool{}
	return n
}

// Attach connects a member. It replaces the port that the member had before.
func (n *Network) Attach(id uint64, node transport.Node) *Port {
	p := &Port{
		Removed:  make(chan struct{}, 1),
		id:       id,
		net:      n,
		node:     node,
		received: make(chan *raftpb.Message, 4096),
		quit:     make(chan struct{}),
		done:     make(chan struct{}),
	}
	n.mu.Lock()
	n.mu.ports[id] = p
	n.mu.Unlock()
	go p.deliver()
	return p
}

// Detach disconnects a member, and returns when its last message is delivered.
func (n *Network) Detach(id uint64) {
	n.mu.Lock()
	p := n.mu.ports[id]
	delete(n.mu.ports, id)
	n.mu.Unlock()
	if p != nil {
		close(p.quit)
		<-p.done
	}
}

// Partition cuts the connection between two members, or restores it.
func (n *Network) Partition(a, b uint64, cut bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.cut[[2]uint64{a, b}] = cut
	n.mu.cut[[2]uint64{b, a}] = cut
}

// Drop drops every message for which f returns true, unless f is nil. f runs on the sender's raft loop, and may
// modify the message.
func (n *Network) Drop(f func(*raftpb.Message) bool) {
	n.mu.Lock()
	defer n.mu.Unlock()
	n.mu.drop = f
}

// route returns the port that receives m, or nil if m is lost.
func (n *Network) route(from, to uint64, m *raftpb.Message) *Port {
	n.mu.Lock()
	defer n.mu.Unlock()
	if n.mu.cut[[2]uint64{from, to}] {
		return nil
	}
	if n.mu.drop != nil && n.mu.drop(m) {
		return nil
	}
	return n.mu.ports[to]
}

// notifyRemoved does what status 410 of the peer port does for a member that was disconnected before it received its
// own removal.
func (n *Network) notifyRemoved(id uint64) {
	n.mu.Lock()
	p := n.mu.ports[id]
	n.mu.Unlock()
	if p == nil {
		return
	}
	select {
	case p.Removed <- struct{}{}:
	default:
	}
}

// Port is a member's connection to the network. It has the methods of *transport.Transport that a member calls.
type Port struct {
	Removed chan struct{} // receives a value when a peer reports that this member was removed

	id         uint64
	net        *Network
	node       transport.Node
	received   chan *raftpb.Message
	peers      sync.Map // IDs of the peers that this member knows
	quit, done chan struct{}
}

func (p *Port) deliver() {
	defer close(p.done)
	for {
		select {
		case m := <-p.received:
			if err := p.node.Process(context.Background(), m); err != nil {
				p.node.Refused(err)
			}
			if p.node.IsIDRemoved(m.GetFrom()) {
				p.net.notifyRemoved(m.GetFrom())
			}
		case <-p.quit:
			return
		}
	}
}

// Send sends copies of the messages, as a real network does. If members shared them, a race detector would miss writes
// after Send.
func (p *Port) Send(ms []*raftpb.Message) {
	for _, m := range ms {
		to := m.GetTo()
		if _, known := p.peers.Load(to); !known {
			continue
		}
		if peer := p.net.route(p.id, to, m); peer != nil {
			select {
			case peer.received <- proto.Clone(m).(*raftpb.Message):
				continue
			default:
			}
		}
		p.node.ReportUnreachable(to)
	}
}

// SendSnapshot sends a snapshot file with its message.
func (p *Port) SendSnapshot(m *snap.Message, sent func(error)) {
	peer := p.net.route(p.id, m.GetTo(), m.Message)
	go func() {
		err := errors.New("unreachable")
		if peer != nil {
			err = peer.node.ReceiveSnapshot(context.Background(), proto.Clone(m.Message).(*raftpb.Message), m.ReadCloser)
		}
		m.CloseWithError(err)
		sent(err)
	}()
}

// AddPeer makes a member reachable from this one.
func (p *Port) AddPeer(id types.ID, _ []string) { p.peers.Store(uint64(id), true) }

// RemovePeer is the opposite of AddPeer.
func (p *Port) RemovePeer(id types.ID) { p.peers.Delete(uint64(id)) }

// Reconnect has no effect, because messages do not depend on connections.
func (p *Port) Reconnect(types.ID) {}

// Change asks a peer to change the members.
func (p *Port) Change(ctx context.Context, id types.ID, c membership.TableChange) error {
	peer := p.net.route(p.id, uint64(id), &raftpb.Message{Type: Query.Enum()})
	if peer == nil {
		<-ctx.Done()
		return errs.CommitTimeout
	}
	return peer.node.Change(ctx, c)
}

// ActiveSince returns an arbitrary time if a message to the peer would arrive, or else the zero time.
func (p *Port) ActiveSince(id types.ID) time.Time {
	if p.net.route(p.id, uint64(id), &raftpb.Message{}) != nil {
		return time.Unix(1, 0)
	}
	return time.Time{}
}
