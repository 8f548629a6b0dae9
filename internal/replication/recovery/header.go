package recovery

import (
	"bytes"
	"encoding/binary"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
)

// header is what Gate adds to a message. See peer for the meaning of its fields.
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
// header.fields lists, 8 bytes each, little-endian.
const (
	headerField = 100
	headerBytes = 8 * 8
)

var headerPrefix = protowire.AppendVarint(protowire.AppendTag(nil, headerField, protowire.BytesType), headerBytes)

func (h *header) fields() [headerBytes / 8]*uint64 {
	return [...]*uint64{
		&h.member, &h.position.Incarnation, &h.position.Writes, &h.accepted,
		&h.receiver, &h.seen.Incarnation, &h.seen.Writes, &h.offered,
	}
}

// attach replaces the header of m, if it has one.
func (h header) attach(m *raftpb.Message) {
	b := append(make([]byte, 0, len(headerPrefix)+headerBytes), headerPrefix...)
	for _, v := range h.fields() {
		b = binary.LittleEndian.AppendUint64(b, *v)
	}
	m.ProtoReflect().SetUnknown(b)
}

func headerOf(m *raftpb.Message) (h header, ok bool) {
	b, ok := bytes.CutPrefix(m.ProtoReflect().GetUnknown(), headerPrefix)
	if !ok || len(b) < headerBytes {
		return h, false
	}
	for i, v := range h.fields() {
		*v = binary.LittleEndian.Uint64(b[8*i:])
	}
	return h, true
}

// Sender returns the member that stamped m, according to its header. ok is false if m has no valid header; a Gate
// never admits such a message.
func Sender(m *raftpb.Message) (id uint64, ok bool) {
	h, ok := headerOf(m)
	return h.member, ok
}
