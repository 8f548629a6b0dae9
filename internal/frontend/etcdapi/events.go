package etcdapi

import (
	"iter"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/data/history"
)

// eventMessage is a response whose events are not encoded yet. They are read twice: load measures them, and append
// encodes them once memory has been reserved. So a client that does not read uses no memory for encoded events.
//
// One change can have thousands of watches, so a stream reuses a single eventMessage. SendMsg must not keep it.
type eventMessage struct {
	*pb.WatchResponse
	watch  *oneWatch
	events iter.Seq[*history.Event]
	cache  *eventCache // Nil for events from the history, which other watches are unlikely to need.

	maxMemory     int64 // Above this, events are divided even if the client has not asked for that.
	isJSON        bool
	splits        bool       // The events may be divided.
	fragmentBytes int        // The size at which a fragment ends.
	fragments     []fragment // The message is sent once for each of these.
	current       fragment   // The fragment being sent.

	encoded []byte // The result of append. As a local variable, it would be allocated for each message.
	visited int    // The number of events that append has read, in all fragments so far.
}

// fragment selects the events first to next-1 of an eventMessage.
type fragment struct {
	first, next int
	size        int // tight upper bound on the encoded size of these events
}

// load sets the events, and divides them into fragments. Unless the client has asked for several, there is at most one,
// except for a revision that would not fit in memory; see watchStream.deliver.
func (m *eventMessage) load(w *oneWatch, events iter.Seq[*history.Event], cache *eventCache) {
	m.WatchId = w.id
	m.watch = w
	m.events = events
	m.cache = cache
	m.visited = 0
	m.splits = w.fragment
	m.divide()
	if len(m.fragments) == 1 && m.memory(m.fragments[0]) > m.maxMemory {
		m.splits = true
		m.divide()
	}
}

func (m *eventMessage) divide() {
	m.fragments = m.fragments[:0]
	m.events(m.measure)
}

// memory returns the bytes that encoding a fragment needs.
func (m *eventMessage) memory(f fragment) int64 {
	if m.isJSON {
		return textFactor * int64(f.size+(f.next-f.first)*eventNames)
	}
	return int64(f.size)
}

// measure adds an event to the last fragment, or to a new one.
func (m *eventMessage) measure(e *history.Event) (more bool) {
	m.watch.resumeAt = e.Revision + 1
	size := encodedSize(e, m.watch.prev)
	if len(m.fragments) == 0 {
		m.fragments = append(m.fragments, fragment{first: 0, next: 1, size: size})
		return true
	}

	last := &m.fragments[len(m.fragments)-1]
	grown := fragment{first: last.first, next: last.next + 1, size: last.size + size}
	if m.splits && (grown.size >= m.fragmentBytes || m.memory(grown) > m.maxMemory) {
		m.fragments = append(m.fragments, fragment{first: last.next, next: last.next + 1, size: size})
	} else {
		*last = grown
	}
	return true
}

// sendFragments calls send once for each fragment, in order. Each continues to read where the previous one stopped,
// because reading from the start again would take quadratic time.
func (m *eventMessage) sendFragments(send func(proto.Message)) {
	if len(m.fragments) > 1 {
		next, stop := iter.Pull(m.events)
		defer stop()
		m.events = remaining(next)
	}
	for i, f := range m.fragments {
		m.current = f
		m.Fragment = i < len(m.fragments)-1
		m.watch.quiet = false
		send(m)
	}
}

// remaining returns the events that next has not returned yet.
func remaining(next func() (*history.Event, bool)) iter.Seq[*history.Event] {
	return func(yield func(*history.Event) bool) {
		for {
			e, ok := next()
			if !ok || !yield(e) {
				return
			}
		}
	}
}

// unload lets the garbage collector free the events and the watch.
func (m *eventMessage) unload() {
	m.watch = nil
	m.events = nil
}

// append appends the encoded events of the current fragment, which are the last field of a pb.WatchResponse. It can be
// called only once for each fragment.
func (m *eventMessage) append(data []byte) []byte {
	m.encoded = data
	m.events(m.encode)
	data = m.encoded
	m.encoded = nil
	return data
}

// encode appends an event to m.encoded if it belongs to the current fragment.
func (m *eventMessage) encode(e *history.Event) (more bool) {
	switch {
	case m.visited < m.current.first: // it belongs to a fragment that could not be sent
	case m.cache != nil:
		m.encoded = append(m.encoded, m.cache.encode(e, m.watch.prev)...)
	default:
		m.encoded = appendEvent(m.encoded, e, m.watch.prev)
	}
	m.visited++
	return m.visited < m.current.next
}
