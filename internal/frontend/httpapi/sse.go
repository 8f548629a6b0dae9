package httpapi

import (
	"net/http"
	"strconv"

	"pontoon/api"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kvjson"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/conns"
)

// Changes are sent as events of an event stream (SSE, HTML standard, section 9.2) or as lines (NDJSON). Each has one
// api.Change. Its JSON contains no line breaks, which would end the event or line.

const (
	streamPiece = 32 << 10 // bytes to collect before a write
	watchBatch  = 16       // messages to take from a queue at once
	noID        = -1

	mediaSSE     = "text/event-stream"
	sseChange    = "change"
	sseProgress  = "progress"
	sseCompacted = "compacted"
	sseOverflow  = "overflow"
)

// changeStream encodes changes and writes them in pieces. A change can be larger than any buffer, such as the deletion
// of a million keys. So it is encoded event by event, with large values in parts, and never held as a whole.
//
// It belongs to one handler. It holds a buffer only while there is data to send.
type changeStream struct {
	req       *frontend.Request
	out       *response
	conn      *conns.Conn // nil in some tests
	metrics   *httpMetrics
	flusher   *http.ResponseController
	sse, prev bool

	buf     *[]byte // from out.buffers; may be nil
	unsent  bool    // data was written but not flushed
	written int64   // bytes
	events  int64   // since the last flush
	first   bool    // the current change has no event yet
	err     error   // the first error; nothing is written after it
}

// begin starts a change, to be followed by event and end. The client returns id as Last-Event-ID. It is noID if the
// client must not resume here.
func (s *changeStream) begin(event string, id, revision int64) {
	if s.buf == nil {
		s.buf = s.out.buffers.get()
		*s.buf = (*s.buf)[:0]
	}
	s.out.memory.pinData()
	if err := s.req.StillAllowed(); err != nil && s.err == nil {
		s.write() // ends with a complete message
		s.err = err
	}

	b := *s.buf
	if s.sse {
		if id != noID {
			b = append(b, "id: "...)
			b = strconv.AppendInt(b, id, 10)
			b = append(b, '\n')
		}
		b = append(b, "event: "...)
		b = append(b, event...)
		b = append(b, "\ndata: "...)
	}
	b = append(b, `{"revision":`...)
	*s.buf = strconv.AppendInt(b, revision, 10)
	s.first = true
}

// event adds an event to the current change.
func (s *changeStream) event(e *history.Event) {
	shown := api.Event{Type: api.EventPut}
	if e.Deleted {
		shown.Type = api.EventDelete
		shown.Entry = api.Entry{Key: e.Entry.Key, ModRevision: e.Revision}
	} else {
		shown.Entry = kvjson.Entry(&e.Entry)
	}
	var prev api.Entry
	if s.prev && e.Prev.ModRevision != 0 {
		prev = kvjson.Entry(&e.Prev)
		shown.Prev = &prev
	}

	b := *s.buf
	if s.first {
		b = append(b, `,"events":[`...)
	} else {
		b = append(b, ',')
	}
	s.first = false
	s.spill(shown.StreamJSON(b, s.spill))
	s.events++
}

// spill makes b the buffer, and writes it if it is large enough. It returns the slice to append to.
func (s *changeStream) spill(b []byte) []byte {
	*s.buf = b
	if len(b) >= streamPiece {
		s.write()
	}
	return *s.buf
}

// end ends the change. flags are JSON members that start with a comma.
func (s *changeStream) end(flags string) {
	b := *s.buf
	if !s.first {
		b = append(b, ']')
	}
	b = append(b, flags...)
	b = append(b, "}\n"...)
	if s.sse {
		b = append(b, '\n') // an empty line ends an event
	}
	s.spill(b)
}

// note sends a change without events.
func (s *changeStream) note(event string, id, revision int64, flags string) {
	s.begin(event, id, revision)
	s.end(flags)
}

// write passes the buffer to net/http, which sends it when it fills a packet.
func (s *changeStream) write() {
	if budget, held := s.out.memory.claim.Held(); held > 0 {
		defer s.conn.CloseIfStuck(budget)()
	}
	if s.err == nil {
		var n int
		n, s.err = s.out.w.Write(*s.buf)
		s.written += int64(n)
		s.unsent = true
	}
	*s.buf = (*s.buf)[:0]
}

// flush sends the rest and returns the buffer.
func (s *changeStream) flush() {
	if s.buf != nil {
		if len(*s.buf) > 0 {
			s.write()
		}
		s.out.buffers.put(s.buf)
		s.buf = nil
	}
	if s.events > 0 {
		s.metrics.watchEvents.Add(float64(s.events))
		s.events = 0
	}
	if s.unsent && s.err == nil {
		s.err = s.flusher.Flush()
	}
	s.unsent = false
	s.out.memory.pin.Release()
}
