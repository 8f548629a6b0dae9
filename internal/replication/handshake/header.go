package handshake

import (
	"bytes"
	"encoding/binary"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
)

// header is what Handshake adds to a message. position is the sender's current position, and accepted is the latest of
// the receiver's sessions that the sender has accepted. The last three fields are the sender's offer: the receiver
// accepts session offered if it is the incarnation in receiver, and if its disk contains seen.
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
// header.fields lists, as varints. The incarnation in seen usually equals receiver, so the two are XORed, which
// usually leaves a single byte.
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
	values := make([]byte, 0, 8*binary.MaxVarintLen64)
	for _, v := range h.fields() {
		values = protowire.AppendVarint(values, *v)
	}

	field := make([]byte, 0, len(headerTag)+1+len(values)) // the length takes one byte
	field = append(field, headerTag...)
	field = protowire.AppendBytes(field, values)
	m.ProtoReflect().SetUnknown(field)
}

// headerOf decodes the header of m. ok is false if it is missing or invalid.
func headerOf(m *raftpb.Message) (h header, ok bool) {
	b, ok := bytes.CutPrefix(m.ProtoReflect().GetUnknown(), headerTag)
	if !ok {
		return header{}, false
	}
	b, _ = protowire.ConsumeBytes(b) // b is empty after an error
	for _, v := range h.fields() {
		value, n := protowire.ConsumeVarint(b)
		if n < 0 {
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
