package messages

import (
	"go.etcd.io/raft/v3/raftpb"
)

// EntryObject is the number of bytes that Go needs for an entry besides its data: the struct, the numbers it points
// to, and the pointer in a slice.
const EntryObject = 160

// EntryBytes returns the number of bytes that entries take in memory.
func EntryBytes(ents ...*raftpb.Entry) int64 {
	size := int64(len(ents)) * EntryObject
	for _, e := range ents {
		size += int64(len(e.GetData()))
	}
	return size
}
