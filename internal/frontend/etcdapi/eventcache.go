package etcdapi

import (
	"strings"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/data/etcdsnap"
	"pontoon/internal/data/kv"
)

// maxEncoded is the size in bytes at which an eventCache is emptied.
const maxEncoded = 1 << 20

// eventFields is the maximum size in bytes of an encoded event without its keys and values.
const eventFields = 128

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

// append is like appendEvent, but uses the cache.
func (c *eventCache) append(data []byte, e *kv.Event, prev bool) []byte {
	return append(data, c.encode(e, prev)...)
}

// encode returns an encoded event. The caller must not modify the result.
func (c *eventCache) encode(e *kv.Event, prev bool) []byte {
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
func appendEvent(data []byte, e *kv.Event, prev bool) []byte {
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
func encodedSize(e *kv.Event, prev bool) int {
	size := eventFields + len(e.Entry.Key) + len(e.Entry.Value)
	if prev {
		size += len(e.Prev.Key) + len(e.Prev.Value)
	}
	return size
}
