package transport

import (
	"sync/atomic"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/replication/messages"
)

// Inbox queues messages from peers for the member, and limits their number and total size. Any
// goroutine may call Put. Only one may receive from C.
type Inbox struct {
	C        chan Received // pass each value to Take
	maxBytes int64
	bytes    atomic.Int64
}

// Received is a queued message with its size in memory.
type Received struct {
	m     *raftpb.Message
	bytes int64
}

// NewInbox returns an inbox for up to maxMessages messages with a total size of maxBytes, as
// calculated by messageBytes.
func NewInbox(maxMessages int, maxBytes int64) *Inbox {
	return &Inbox{C: make(chan Received, maxMessages), maxBytes: maxBytes}
}

// Put reports whether there was space for m. It never blocks.
func (in *Inbox) Put(m *raftpb.Message) bool {
	r := Received{m: m, bytes: messageBytes(m)}
	if in.bytes.Add(r.bytes) <= in.maxBytes {
		select {
		case in.C <- r:
			return true
		default:
		}
	}
	in.bytes.Add(-r.bytes)
	return false
}

// Take releases the space of r, which was received from C, and returns its message.
func (in *Inbox) Take(r Received) *raftpb.Message {
	in.bytes.Add(-r.bytes)
	return r.m
}

// messageObject is the size in bytes of Go's objects for a Message and its fields.
const messageObject = 384

// messageBytes returns the size of a message in memory: its encoded size, which includes unknown
// fields, and Go's objects.
func messageBytes(m *raftpb.Message) int64 {
	return int64(messageObject + len(m.GetEntries())*messages.EntryObject + proto.Size(m))
}
