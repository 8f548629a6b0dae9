package httpapi

import (
	"net/http"
	"sync/atomic"
	"time"

	"pontoon/internal/frontend/conns"
)

// HTTP/2 requests need no connection of their own, so their number and size are limited separately. net/http keeps each
// with all its headers until the client has read the response, which may be never.

const (
	maxUnidentified = 256      // HTTP/2 requests of unidentified clients
	streamBytes     = 24 << 10 // memory for an HTTP/2 request, in addition to its headers
)

// reserveStream reserves the memory for an HTTP/2 request, until the caller calls release. Above the limit, it resets the
// stream, because a response would need memory as well.
//
// Unidentified clients have their own limit. If they exceed it, the connection with the oldest of their requests is
// closed: it belongs to a client that does not read.
func (c *Call) reserveStream() (release func()) {
	a := c.api
	if principal, ok := c.req.Known(); ok {
		n := streamBytes + 2*int64(len(c.r.RequestURI)) // the options are decoded
		for name, values := range c.r.Header {          // order: a sum
			n += int64(len(name))
			for _, v := range values {
				n += int64(len(v)) + 32
			}
		}
		if !a.limits.Memory.Streams.TryReserve(principal, n) {
			panic(http.ErrAbortHandler) // panic: net/http resets the stream; nothing was done
		}
		a.streams.Add(1)
		return func() {
			a.limits.Memory.Streams.Release(principal, n)
			a.streams.Add(-1)
		}
	}

	ended := new(atomic.Bool)
	if conn := c.conn; conn != nil {
		a.unidentified.Add(func() {
			if !ended.Load() {
				_ = conn.Close() // the client has not read its response
			}
		})
	}
	return func() { ended.Store(true) }
}

// streamWriter aborts an HTTP/2 stream whose client does not read, as conns.Conn does for a connection. Each stream
// needs its own deadline, because other streams on the connection may make progress.
//
// Only one goroutine writes. Others, such as streamAborter, set only deadlines in the past, and later ones have no
// effect after that.
type streamWriter struct {
	http.ResponseWriter
	deadlines *http.ResponseController // of the stream
	until     time.Time                // the current write deadline, if any
	wrote     bool                     // part of a body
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
