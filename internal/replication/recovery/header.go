package recovery

import (
	"bytes"
	"encoding/binary"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
)

// header is what Handshake adds to a message. See peer for the meaning of its fields.
type header struct {
	// About the sender:
	member   uint64 // differs from the message's From if the message is forwarded
	position Position
	accepted uint64

	// About the receiver:
	receiver uint64 // its incarnation, as far as the sender knows
	seen     Position
	offered  uint64
}

// A header is a protobuf field of the message, with a number that raft does not use. It contains the values that
// header.fields lists, as varints. The incarnation in seen usually equals receiver, so the two are XORed.
const headerField = 100

var headerTag = protowire.AppendTag(nil, headerField, protowire.BytesType)

func (h *header) fields() [8]*uint64 {
	return [...]*uint64{
		&h.member, &h.position.Incarnation, &h.position.Writes, &h.accepted,
		&h.receiver, &h.seen.Incarnation, &h.seen.Writes, &h.offered,
	}
}

// attach replaces the header of m, if it has one.
func (h header) attach(m *raftpb.Message) {
	h.seen.Incarnation ^= h.receiver
	b := make([]byte, 0, 8*binary.MaxVarintLen64)
	for _, v := range h.fields() {
		b = protowire.AppendVarint(b, *v)
	}
	m.ProtoReflect().SetUnknown(protowire.AppendBytes(append(make([]byte, 0, len(headerTag)+1+len(b)), headerTag...), b))
}

func headerOf(m *raftpb.Message) (h header, ok bool) {
	b, ok := bytes.CutPrefix(m.ProtoReflect().GetUnknown(), headerTag)
	b, _ = protowire.ConsumeBytes(b) // b is empty after an error
	for _, v := range h.fields() {
		value, n := protowire.ConsumeVarint(b)
		if n < 0 || !ok {
			return header{}, false
		}
		*v = value
		b = b[n:]
	}
	h.seen.Incarnation ^= h.receiver
	return h, len(b) == 0
}

// Sender returns the member that stamped m, according to its header. ok is false if m has no valid header; a Handshake
// never admits such a message.
func Sender(m *raftpb.Message) (id uint64, ok bool) {
	h, ok := headerOf(m)
	return h.member, ok
}
