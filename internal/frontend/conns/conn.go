package conns

import (
	"context"
	"crypto/tls"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/metrics"
	"pontoon/internal/frontend/fairshare"
)

// Conn frees its slot when it is closed, and aborts writes that are stuck because the client does not read.
//
// net/http serializes the writes of a connection, even for HTTP/2, so only one goroutine writes at a time. Only that
// goroutine changes writeUntil, so it can read the field without the lock. Other goroutines that set a deadline hold
// the lock to read it.
type Conn struct {
	SlotConn
	accepted   time.Time
	refusals   *metrics.Refusals
	calls      atomic.Int32 // requests in progress; negative once it was closed to make room for a new connection
	busy       atomic.Int32 // requests in progress, except health checks
	used       atomic.Int64 // when the last request ended, or the connection was accepted
	written    atomic.Int64 // bytes that the kernel has accepted
	writeUntil time.Time
	http2      atomic.Bool       // there may be many requests at once
	writing    chan struct{}     // capacity 1: full while an HTTP/2 connection sends data (see Read)
	header     atomic.Int64      // bytes of the next request's header that have arrived
	headers    *fairshare.Budget // for incomplete headers; the port's connections share it
	bodies     *fairshare.Budget // likewise, for HTTP/2 bodies that no handler has read
	bodiesRead chan struct{}     // capacity 1; signals that mu.unread has decreased
	mu         struct {
		sync.Mutex
		until    time.Time // the deadline that a handler has set, if any
		reserved int64     // bytes reserved in headers
		unread   int64     // bytes of HTTP/2 bodies; what exceeds freeBodies is reserved in bodies
	}

	refusalRate *rateCounter  // the port's connections share it
	mustPause   bool          // see Refused; set only for HTTP/1.1, which has one request at a time
	closed      chan struct{} // closed by Close
}

// connKey is the context key for the connection of a request.
type connKey struct{}

// connID is the client's connection below the layers that net/http uses, such as TLS.
type connID struct {
	conn *Conn
	tls  *tls.ConnectionState
}

func connContext(ctx context.Context, c net.Conn) context.Context {
	id := connID{conn: findLayer[*Conn](c)}
	if secure := findLayer[*tls.Conn](c); secure != nil {
		id.tls = new(secure.ConnectionState())
	}
	return context.WithValue(ctx, connKey{}, id)
}

// findLayer returns the connection of type T that c is or wraps, or the zero value if there is none.
func findLayer[T net.Conn](c net.Conn) (none T) {
	switch x := c.(type) {
	case T:
		return x
	case interface{ NetConn() net.Conn }:
		return findLayer[T](x.NetConn())
	}
	return none
}

// Of returns the connection on which a request arrived, or nil if the request did not come from a server of this
// package.
func Of(ctx context.Context) *Conn {
	id, _ := ctx.Value(connKey{}).(connID)
	return id.conn
}

// TLSState returns the TLS state of the connection on which a request arrived, or nil without TLS.
func TLSState(ctx context.Context) *tls.ConnectionState {
	id, _ := ctx.Value(connKey{}).(connID)
	return id.tls
}

// UseHTTP2 records that the connection carries HTTP/2 from now on. It then counts as idle except between calls of Begin
// and End, and its caller has to limit the memory for headers.
func (c *Conn) UseHTTP2() { c.http2.Store(true) }

// MayReconnect reports whether an unavailable member should ask the client for a new connection, which a load balancer
// can send to another member. It reports false during the connection's first second, because all members may be
// unavailable, and each retry would then cost a TLS handshake. c may be nil.
func (c *Conn) MayReconnect() bool { return c != nil && time.Since(c.accepted) >= time.Second }

// AddBusy changes the number of requests in progress other than health checks, and returns the new number.
func (c *Conn) AddBusy(n int32) int32 { return c.busy.Add(n) }

// Begin counts a request, so that the connection is not closed to make room for another one. It reports false if the
// connection has just been closed.
func (c *Conn) Begin() bool {
	if c.header.Swap(0) > freeHeader {
		c.releaseHeader()
	}
	return c.calls.Add(1) > 0
}

// End ends a request for which Begin returned true.
func (c *Conn) End() {
	c.used.Store(time.Now().UnixNano())
	c.calls.Add(-1)
}

// Read waits while a write is stuck, if the connection uses HTTP/2. Otherwise a client that does not read could send
// any number of requests, whose responses would wait in memory.
func (c *Conn) Read(p []byte) (int, error) {
	if c.http2.Load() {
		c.writing <- struct{}{} // blocks while writePiece is running
		<-c.writing
		return c.Conn.Read(p)
	}
	n, err := c.Conn.Read(p)
	if c.calls.Load() > 0 {
		return n, err
	}

	// No request is in progress, so the data belongs to the header of the next one.
	size := min(c.header.Add(int64(n)), maxHeaderBytes)
	if size > freeHeader && !c.reserveHeader(headerFactor*(size-freeHeader)) {
		return 0, errs.Overloaded
	}
	return n, err
}

// reserveHeader raises the reservation for the header that is arriving to size bytes, and reports whether this was
// possible.
func (c *Conn) reserveHeader(size int64) bool {
	c.mu.Lock()
	defer c.mu.Unlock()
	if size <= c.mu.reserved {
		return true
	}
	if !c.headers.TryReserve(c.client(), size-c.mu.reserved) {
		c.refusals.Add(errs.LimitHeaderMemory)
		return false
	}
	c.mu.reserved = size
	return true
}

func (c *Conn) releaseHeader() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.reserved > 0 {
		c.headers.Release(c.client(), c.mu.reserved)
		c.mu.reserved = 0
	}
}

// client returns the client's address without the port.
func (c *Conn) client() string {
	host, _, _ := net.SplitHostPort(c.Conn.RemoteAddr().String()) // empty in some tests
	return host
}

// Write renews the deadline only when less than half of it is left. So a stuck write lasts between WriteTimeout/2 and
// WriteTimeout, and most writes do not set a deadline.
func (c *Conn) Write(p []byte) (int, error) {
	written := 0
	for {
		if now := time.Now(); c.writeUntil.Sub(now) < WriteTimeout/2 {
			if err := c.armWrite(now.Add(WriteTimeout)); err != nil {
				return written, err
			}
		}
		n, err := c.writePiece(p[:min(len(p), WritePiece)])
		c.written.Add(int64(n))
		written += n
		p = p[n:]
		if err != nil || len(p) == 0 {
			return written, err
		}
	}
}

func (c *Conn) writePiece(p []byte) (int, error) {
	if c.http2.Load() {
		c.writing <- struct{}{}
		defer func() { <-c.writing }()
	}
	return c.Conn.Write(p)
}

// armWrite sets the deadline for writes, or an earlier one that a handler has set.
func (c *Conn) armWrite(until time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.writeUntil = until
	if !c.mu.until.IsZero() && c.mu.until.Before(until) {
		until = c.mu.until
	}
	return c.Conn.SetWriteDeadline(until)
}

// SetWriteDeadline lets a handler end a write earlier. The earlier of the two deadlines applies, even to a write that
// is already stuck. The zero time, which net/http sets after each response, keeps the deadline of Write.
func (c *Conn) SetWriteDeadline(t time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	if t.IsZero() && c.mu.until.IsZero() {
		return nil // after each response
	}
	c.mu.until = t
	if t.IsZero() || c.writeUntil.Before(t) {
		t = c.writeUntil
	}
	return c.Conn.SetWriteDeadline(t)
}

// SetDeadline sets the deadlines for reads and writes.
func (c *Conn) SetDeadline(t time.Time) error {
	writeErr := c.SetWriteDeadline(t)
	readErr := c.Conn.SetReadDeadline(t) // also after an error
	if writeErr != nil {
		return writeErr
	}
	return readErr
}

// CloseWrite lets net/http end the response before the connection. If it closed the connection immediately, a client
// that is still sending would get a reset.
func (c *Conn) CloseWrite() error { return closeWrite(c.Conn) }

func closeWrite(c net.Conn) error {
	if half, ok := c.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return nil
}
