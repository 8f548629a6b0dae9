package httpapi

import (
	"net/http"
	"sync/atomic"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/frontend/conns"
)

// HTTP/2 requests need no connection of their own, so their number and size are limited separately. net/http keeps each
// with all its headers until the client has read the response, which may be never.

const (
	maxUnidentified = 256      // HTTP/2 requests of unidentified clients
	streamBytes     = 24 << 10 // memory for an HTTP/2 request, in addition to its headers
	fieldBytes      = 32       // memory for a header field, in addition to its text
)

// reserveStream reserves the memory for an HTTP/2 request, until the caller calls release. Above the limit, it resets
// the stream, because a response would need memory as well.
func (s *admission) reserveStream(r *http.Request) (release func()) {
	principal, ok := s.req.Known()
	if !ok {
		return s.addUnidentified()
	}

	limits := s.req.Limits
	size := streamSize(r)
	if !limits.Memory.Streams.TryReserve(principal, size) {
		limits.Refusals.Add(errs.LimitStreamMemory)
		panic(http.ErrAbortHandler) // panic: net/http resets the stream; nothing was done
	}
	s.shared.streams.Add(1)
	return func() {
		limits.Memory.Streams.Release(principal, size)
		s.shared.streams.Add(-1)
	}
}

// streamSize returns the memory for an HTTP/2 request with its headers, in bytes.
func streamSize(r *http.Request) int64 {
	size := streamBytes + 2*len(r.RequestURI) // once as text, and once as decoded options
	for name, values := range r.Header {
		size += len(name)
		for _, v := range values {
			size += len(v) + fieldBytes
		}
	}
	return int64(size)
}

// addUnidentified counts an HTTP/2 request of an unidentified client, until the caller calls release. Above
// maxUnidentified, the connection with the oldest such request is closed: it belongs to a client that does not read.
func (s *admission) addUnidentified() (release func()) {
	ended := new(atomic.Bool)
	if conn := s.conn; conn != nil {
		refusals := s.req.Limits.Refusals // the function below must not keep the call in memory
		s.shared.unidentified.Add(func() {
			if !ended.Load() {
				refusals.Add(errs.LimitUnidentified)
				_ = conn.Close() // the client has not read its response
			}
		})
	}
	return func() { ended.Store(true) }
}

// streamWriter aborts an HTTP/2 stream whose client does not read, as conns.Conn does for a connection. Each stream
// needs its own deadline, because other streams on the connection may make progress.
//
// Only one goroutine writes. Other goroutines only abort the stream, by setting a deadline in the past. Later
// deadlines have no effect after that.
type streamWriter struct {
	http.ResponseWriter
	deadlines *http.ResponseController // of the stream
	until     time.Time                // the current write deadline, if any
	wrote     bool                     // the handler has written at least part of a body
}

// Unwrap is called by http.ResponseController.
func (s *streamWriter) Unwrap() http.ResponseWriter { return s.ResponseWriter }

func (s *streamWriter) Write(p []byte) (written int, err error) {
	s.wrote = true
	for {
		s.arm()
		n, err := s.ResponseWriter.Write(p[:min(len(p), conns.WritePiece)])
		written += n
		p = p[n:]
		if err != nil || len(p) == 0 {
			return written, err
		}
	}
}

// FlushError removes the deadline after flushing, because net/http would otherwise end a stream that is waiting for new
// data.
func (s *streamWriter) FlushError() error {
	s.arm()
	err := s.deadlines.Flush()
	s.setUntil(time.Time{})
	return err
}

// arm renews the deadline only if less than half of it is left, as conns.Conn.Write does.
func (s *streamWriter) arm() {
	if now := time.Now(); s.until.Sub(now) < conns.WriteTimeout/2 {
		s.setUntil(now.Add(conns.WriteTimeout))
	}
}

func (s *streamWriter) setUntil(t time.Time) {
	s.until = t
	_ = s.deadlines.SetWriteDeadline(t) // fails only in tests
}

// finish sends what net/http would otherwise send after the handler has returned, so that the memory is reserved until
// the client has read it.
func (s *streamWriter) finish() {
	if s.wrote {
		s.arm()
		_ = s.deadlines.Flush() // an error means that the client has left
	}
}
