package etcdapi

import (
	"strings"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/data/etcdsnap"
	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// maxEncoded is the size in bytes at which an eventCache is emptied.
const maxEncoded = 1 << 20

// eventCache contains the newest events in encoded form, so that each is encoded once for all watches.
type eventCache struct {
	mu struct {
		sync.Mutex
		events map[eventID][]byte
		size   int
	}
}

type eventID struct {
	revision int64
	key      string
	prev     bool
}

// encode returns an encoded event. The caller must not modify the result.
func (c *eventCache) encode(e *history.Event, prev bool) []byte {
	c.mu.Lock()
	defer c.mu.Unlock()
	id := eventID{e.Revision, e.Entry.Key, prev}
	data, ok := c.mu.events[id]
	if ok {
		return data
	}

	data = appendEvent(nil, e, prev)
	c.mu.size += len(data)
	if c.mu.events == nil || c.mu.size > maxEncoded {
		c.mu.events = map[eventID][]byte{}
		c.mu.size = len(data)
	}
	id.key = strings.Clone(id.key) // otherwise it could keep a large value in memory
	c.mu.events[id] = data
	return data
}

// appendEvent appends an event to an encoded pb.WatchResponse, with the previous entry if prev is set.
func appendEvent(data []byte, e *history.Event, prev bool) []byte {
	out := &mvccpb.Event{Kv: etcdsnap.KeyValue(&e.Entry)}
	if e.Deleted {
		out.Type = mvccpb.Event_DELETE
	}
	if prev && e.Prev.ModRevision != 0 {
		out.PrevKv = etcdsnap.KeyValue(&e.Prev)
	}
	// only invalid strings cause errors, and there are none
	data, _ = proto.MarshalOptions{}.MarshalAppend(data, &pb.WatchResponse{Events: []*mvccpb.Event{out}})
	return data
}

// encodedSize returns a close upper bound on the number of bytes that appendEvent appends.
func encodedSize(e *history.Event, prev bool) int {
	size := numberSize(int64(mvccpb.Event_DELETE)) + entrySize(&e.Entry)
	if prev && e.Prev.ModRevision != 0 {
		size += entrySize(&e.Prev)
	}
	return fieldSize(size)
}

// entrySize returns the size of a field that contains e as an mvccpb.KeyValue, if no zero values are omitted.
func entrySize(e *record.Entry) int {
	numbers := numberSize(e.CreateRevision) + numberSize(e.ModRevision) + numberSize(e.Version) + numberSize(e.Lease)
	return fieldSize(fieldSize(len(e.Key)) + fieldSize(len(e.Value)) + numbers)
}

// tagSize is the size in bytes of a protobuf tag for field numbers up to 15.
const tagSize = 1

func fieldSize(contentBytes int) int { return tagSize + protowire.SizeBytes(contentBytes) }
func numberSize(n int64) int         { return tagSize + protowire.SizeVarint(uint64(n)) }
