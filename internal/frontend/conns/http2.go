package conns

import (
	"cmp"
	"net"
	"runtime"

	"pontoon/internal/base/errs"
)

const (
	readsPerTurn     = 16        // of an HTTP/2 connection; each frame needs up to two
	http2HeaderBytes = 128 << 10 // maximum memory for a header of maxHeaderBytes, which may compress to almost nothing
)

// http2Headers is a connection that reserves memory for HTTP/2 headers that consist of several frames, until the last
// one has arrived. A header that fits into one frame is decoded only when it is complete.
//
// It has to see the frames, so it sits above TLS, and hides TLS from net/http. net/http then recognizes HTTP/2 by its
// preface, as on a connection without TLS.
type http2Headers struct {
	net.Conn
	conn    *Conn
	preface string // the part of HTTP2Preface that has not arrived yet
	other   bool   // the connection uses HTTP/1.1
	frames  Frames
	reads   int
	last    bool // the last frame of a header is arriving
}

// limitHTTP2Headers wraps a connection of a BoundedListener.
func limitHTTP2Headers(c net.Conn) *http2Headers {
	return &http2Headers{Conn: c, conn: identifyConn(c).conn, preface: HTTP2Preface}
}

func (h *http2Headers) NetConn() net.Conn { return h.Conn }
func (h *http2Headers) CloseWrite() error { return closeWrite(h.Conn) }

func (h *http2Headers) Read(p []byte) (int, error) {
	n, err := h.Conn.Read(p)
	return n, cmp.Or(h.inspect(p[:n]), err)
}

// inspect is called with everything that net/http reads. Its error ends the connection.
func (h *http2Headers) inspect(data []byte) (err error) {
	n := min(len(h.preface), len(data))
	if h.other = h.other || string(data[:n]) != h.preface[:n]; h.other {
		return nil
	}
	if h.preface = h.preface[n:]; n > 0 && h.preface == "" {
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
		}
	})
	if h.frames.Skip == 0 {
		h.finish()
	}
	return err
}

// finish is called when a frame is complete.
func (h *http2Headers) finish() {
	if h.last {
		h.conn.releaseHeader()
	}
	h.last = false
}
