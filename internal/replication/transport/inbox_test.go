package transport

import (
	"testing"

	"go.etcd.io/raft/v3/raftpb"
	"google.golang.org/protobuf/encoding/protowire"
)

// The total size of queued messages is limited. All parts of a message count, including unknown
// fields.
func TestInboxIsBounded(t *testing.T) {
	const limit = 64 << 10
	message := func(ents ...*raftpb.Entry) *raftpb.Message { return &raftpb.Message{Entries: ents} }
	big := func() *raftpb.Message { return message(&raftpb.Entry{Data: make([]byte, limit/4)}) }
	b := NewInbox(8, limit)
	for range 8 {
		b.Put(big())
	}
	if len(b.C) != 3 { // each is slightly larger than a quarter of the limit
		t.Fatalf("%d messages, each a quarter of the limit, were queued", len(b.C))
	}
	for len(b.C) > 0 {
		b.Take(<-b.C)
	}
	if b.bytes.Load() != 0 || !b.Put(big()) || b.bytes.Load() != messageBytes(big()) {
		t.Fatalf("%d bytes are in use with one queued message", b.bytes.Load())
	}
	b.Take(<-b.C)
	var many []*raftpb.Entry
	for i := range uint64(1000) {
		many = append(many, &raftpb.Entry{Index: new(i), Term: new(uint64(5))})
	}
	unknownField := protowire.AppendBytes(protowire.AppendTag(nil, 100, protowire.BytesType), make([]byte, limit))
	unknown, inEntry := message(), message(&raftpb.Entry{})
	unknown.ProtoReflect().SetUnknown(unknownField)
	inEntry.Entries[0].ProtoReflect().SetUnknown(unknownField)
	for name, m := range map[string]*raftpb.Message{
		"entries without data": message(many...), "an unknown field": unknown, "an unknown field in an entry": inEntry,
	} {
		if b.Put(m) || b.bytes.Load() != 0 {
			t.Errorf("%s: %d messages with %d bytes were queued", name, len(b.C), b.bytes.Load())
		}
	}
	for range 10 {
		b.Put(message())
	}
	if len(b.C) != 8 || b.bytes.Load() != 8*messageObject {
		t.Errorf("%d empty messages with %d bytes were queued", len(b.C), b.bytes.Load())
	}
}
