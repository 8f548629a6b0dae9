package conns

import (
	"context"
	"io"
	"net"
	"runtime"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/wait"
	"pontoon/internal/frontend/access"
)

const (
	readsPerTurn     = 16        // of an HTTP/2 connection; each frame needs up to two
	http2HeaderBytes = 128 << 10 // maximum memory for a header of maxHeaderBytes, which may compress to almost nothing
)

// http2Conn is a connection that reserves memory for what net/http stores on behalf of an HTTP/2 client:
//
//   - Headers that consist of several frames, until the last one has arrived. A header that fits into one frame is
//     decoded only when it is complete.
//   - Parts of bodies that no handler has read. net/http returns the connection's flow-control window when they are
//     read or discarded, so their size is the data received minus the window returned.
//
// It has to see the frames, so it sits above TLS, and hides TLS from net/http. net/http then recognizes HTTP/2 by its
// preface, as on a connection without TLS.
type http2Conn struct {
	net.Conn
	conn    *Conn
	preface string // the part of HTTP2Preface that has not arrived yet
	other   bool   // the connection uses HTTP/1.1
	frames  Frames
	reads   int
	last    bool // the last frame of a header is arriving
	sent    Frames
}

// limitHTTP2 wraps a connection of a BoundedListener.
func limitHTTP2(c net.Conn) *http2Conn {
	return &http2Conn{Conn: c, conn: identifyConn(c).conn, preface: HTTP2Preface}
}

func (h *http2Conn) NetConn() net.Conn { return h.Conn }
func (h *http2Conn) CloseWrite() error { return closeWrite(h.Conn) }

func (h *http2Conn) Read(p []byte) (int, error) {
	n, err := h.Conn.Read(p)
	if err := h.inspect(p[:n]); err != nil {
		return 0, err // not n: net/http uses io.ReadFull, which ignores an error that comes with enough data
	}
	return n, err
}

func (h *http2Conn) Write(p []byte) (int, error) {
	if h.conn.http2.Load() {
		h.sent.Scan(p, func(f Frame) {
			// The first such frame opens the window. The others are much smaller: each returns one request's data.
			if f.Kind == FrameWindow && f.Stream == 0 && f.N < connWindow/2 {
				h.conn.releaseBodies(f.N)
			}
		})
	}
	return h.Conn.Write(p)
}

// inspect is called with everything that net/http reads. Its error ends the connection.
func (h *http2Conn) inspect(data []byte) (err error) {
	n := min(len(h.preface), len(data))
	if h.other || string(data[:n]) != h.preface[:n] {
		h.other = true
		return nil
	}
	h.preface = h.preface[n:]
	if n > 0 && h.preface == "" {
		h.conn.UseHTTP2()
		h.conn.header.Store(0)
		h.conn.releaseHeader()
	}
	if h.reads++; h.reads%readsPerTurn == 0 { // there may be any number of frames, so let other clients continue
		runtime.Gosched()
	}
	h.frames.Scan(data[n:], func(f Frame) {
		h.finish()
		switch isHeader := f.Kind == FrameHeaders || f.Kind == FrameContinuation; {
		case isHeader && f.Flags&EndHeaders == 0:
			if !h.conn.reserveHeader(http2HeaderBytes) {
				err = errs.Overloaded
			}
		case f.Kind == FrameContinuation:
			h.last = true
		case f.Kind == FrameData && err == nil:
			err = h.conn.reserveBodies(f.N)
		}
	})
	if h.frames.Skip == 0 {
		h.finish()
	}
	return err
}

// finish is called when a frame is complete.
func (h *http2Conn) finish() {
	if h.last {
		h.conn.releaseHeader()
	}
	h.last = false
}

// reserveBodies counts n more bytes of unread bodies. If there is no memory for them, it waits until the handlers have
// read enough, and the connection is not read meanwhile. So an exhausted budget only slows down uploads, unless their
// handlers read nothing for WriteTimeout.
func (c *Conn) reserveBodies(n int64) error {
	for start := time.Now(); !c.addUnread(n); {
		if time.Since(start) > WriteTimeout {
			return errs.Overloaded
		}
		select {
		case <-c.bodiesRead:
		case <-time.After(access.ReclaimEvery): // other connections may have released memory
		}
	}
	return nil
}

// releaseBodies undoes reserveBodies.
func (c *Conn) releaseBodies(n int64) {
	c.addUnread(-n)
	wait.Signal(c.bodiesRead)
}

// addUnread changes the size of the unread bodies, and reports whether there was enough memory.
func (c *Conn) addUnread(n int64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch more := max(c.mu.unread+n, freeBodies) - max(c.mu.unread, freeBodies); {
	case more < 0:
		c.bodies.Release(c.client(), -more)
	case more > 0 && !c.bodies.TryReserve(c.client(), more):
		return false
	}
	c.mu.unread += n
	return true
}

// http2Body counts what a handler reads after its stream was reset as if it had arrived again. net/http has already
// returned the window for these bytes, and returns it a second time. Without this correction, a client could use resets
// to hide its other unread bodies.
type http2Body struct {
	io.ReadCloser
	stream context.Context
}

func (b http2Body) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if c := Of(b.stream); b.stream.Err() != nil && c.reserveBodies(int64(n)) != nil {
		_ = c.Close() // as for any other data without memory
	}
	return n, err
}
