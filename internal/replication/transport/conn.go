package transport

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"slices"
	"sync"
	"syscall"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
)

// Only tests change these values.
var (
	// RequestTimeout is the timeout for receiving a request from a peer, except for snapshot files.
	RequestTimeout = 10 * time.Second
	// MinBytesPerSecond is the number of received bytes that extend RequestTimeout by one second.
	MinBytesPerSecond = 64 << 10
)

// body is a request body that must arrive completely before a deadline, which each received byte
// extends. The deadline also applies after the request was rejected, because net/http reads the
// rest of a short body.
type body struct {
	io.Reader
	conn  *http.ResponseController
	until time.Time
}

func (b *body) Read(p []byte) (int, error) {
	n, err := b.Reader.Read(p)
	b.until = b.until.Add(time.Duration(n) * time.Second / time.Duration(MinBytesPerSecond))
	readUntil(b.conn, b.until)
	return n, err
}

// readUntil sets the deadline for reading a request. It ignores errors: they occur only in tests,
// which call the handler without a connection.
func readUntil(conn *http.ResponseController, t time.Time) { _ = conn.SetReadDeadline(t) }

// maxSegment is the number of bytes that peers put into one packet. With all headers, this fits into
// the minimum MTU of IPv6, 1280 bytes. Many VPNs and overlay networks have a smaller MTU than the
// interfaces of the members, and some do not report this to the senders, so that larger packets are
// lost without a trace.
const maxSegment = 1220

// Listen opens the peer port. maxSegment applies to both directions of its connections, and so to
// everything that peers exchange.
func Listen(addr string) (net.Listener, error) {
	c := net.ListenConfig{Control: func(_, _ string, raw syscall.RawConn) error {
		return raw.Control(func(fd uintptr) {
			_ = limitSegments(fd) // if the system does not support this, packets are as large as usual
		})
	}}
	c.SetMultipathTCP(false) // Multipath TCP does not support the limit
	return c.Listen(context.Background(), "tcp", addr)
}

// Conn adds the timeouts of rafthttp to c, a connection that a peer has opened: each read and write
// must make progress within them. The connections of rafthttp itself reset the deadlines that
// net/http or a handler has set, so a peer that sends a byte now and then could keep a connection
// forever.
func Conn(c net.Conn) net.Conn { return &conn{Conn: c} }

type conn struct {
	net.Conn
	read, write deadline
}

func (c *conn) Read(p []byte) (int, error) {
	if err := c.read.arm(c.Conn.SetReadDeadline, rafthttp.ConnReadTimeout); err != nil {
		return 0, err
	}
	return c.Conn.Read(p)
}

// writePart is the number of bytes that must be written within the 5 s timeout. That requires about 0.4 Mbit/s.
const writePart = 256 << 10

// Write applies the timeout to each part of p. Otherwise, a large message would never get through a slow link.
func (c *conn) Write(p []byte) (int, error) {
	written := 0
	for part := range slices.Chunk(p, writePart) {
		if err := c.write.arm(c.Conn.SetWriteDeadline, rafthttp.ConnWriteTimeout); err != nil {
			return written, err
		}
		n, err := c.Conn.Write(part)
		written += n
		if err != nil {
			return written, err
		}
	}
	return written, nil
}

// SetReadDeadline also applies to a read in progress.
func (c *conn) SetReadDeadline(t time.Time) error {
	return c.read.set(t, c.Conn.SetReadDeadline, rafthttp.ConnReadTimeout)
}

// SetWriteDeadline also applies to a write in progress.
func (c *conn) SetWriteDeadline(t time.Time) error {
	return c.write.set(t, c.Conn.SetWriteDeadline, rafthttp.ConnWriteTimeout)
}

// SetDeadline sets both deadlines. Only net/http calls it.
func (c *conn) SetDeadline(t time.Time) error {
	return errors.Join(c.SetReadDeadline(t), c.SetWriteDeadline(t))
}

// deadline is the read or the write deadline of a connection.
type deadline struct {
	sync.Mutex
	until time.Time // explicit deadline, if any
}

func (d *deadline) set(t time.Time, apply func(time.Time) error, timeout time.Duration) error {
	d.Lock()
	d.until = t
	d.Unlock()
	return d.arm(apply, timeout)
}

// arm sets the deadline of the connection to the end of timeout, or to the explicit deadline if
// that is earlier.
func (d *deadline) arm(apply func(time.Time) error, timeout time.Duration) error {
	d.Lock()
	defer d.Unlock()
	until := time.Now().Add(timeout)
	if !d.until.IsZero() && d.until.Before(until) {
		until = d.until
	}
	return apply(until)
}
