// Package conns opens the ports for clients, and limits what a connection can cost: the number of connections, the
// memory for headers, and the time that a slow client can take. Both APIs use it.
//
//	listener.go  opens a port, and limits the number of its connections; socket.go opens Unix sockets
//	conn.go      a connection, and the timeouts for its writes
//	server.go    the HTTP servers, and their graceful shutdown
//	pause.go     pauses connections that immediately retry refused requests
//	http2.go     the memory for HTTP/2 headers and unread bodies; frames.go finds the frames in a connection
package conns

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"sync"
	"syscall"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/identity"
	"pontoon/internal/base/logging"
	"pontoon/internal/base/metrics"
	"pontoon/internal/base/wait"
	"pontoon/internal/frontend/fairshare"
)

// These limits apply to slow and silent clients. None of them limits a whole request or response: large bodies on slow
// connections and streams may take any time, as long as they make progress.
const (
	readHeaderTimeout = 10 * time.Second
	IdleTimeout       = 2 * time.Minute  // longest pause between requests
	maxHeaderBytes    = 64 << 10         // a key of 4096 bytes takes 12 KiB when it is percent-encoded
	WriteTimeout      = 30 * time.Second // longest pause while a response is sent
	WritePiece        = 256 << 10        // must be sent within WriteTimeout
	MaxStreams        = 250              // per HTTP/2 connection
	maxHeaderFields   = 256              // each takes more memory than its text
)

// A header takes up to twenty times its size in memory, if it has many short lines. So a connection reserves memory for
// an incomplete request header, except for its first bytes. This allowance also covers a TLS handshake.
const (
	freeHeader     = 3 << 10
	headerFactor   = 20
	headersPerPort = 16 << 20
)

// A client can send one flow-control window per round trip. A request gets net/http's default of 1 MiB, which is enough
// for a value, and a connection gets connWindow. Memory is reserved for the data that waits for a handler, except for
// the first bytes. This allowance must exceed one frame and the 4 KiB of window that net/http may hold back, so that a
// connection can continue without a reservation.
const (
	connWindow    = 4<<20 - 1 // the maximum that net/http documents
	freeBodies    = 32 << 10
	bodiesPerPort = 16 << 20
)

// WaitForDNS waits until the host in an address can be resolved. Some names are added to the DNS only after the process
// has started.
func WaitForDNS(ctx context.Context, addr string, log *zap.Logger) error {
	host, _, err := net.SplitHostPort(addr)
	if err != nil || host == "" {
		return nil // Listen returns a better error
	}
	for warned := false; ; warned = true {
		_, err := lookupHost(ctx, host)
		if err == nil || ctx.Err() != nil {
			return ctx.Err()
		}
		if !warned {
			log.Warn("waiting for the host name to resolve; is it spelled correctly?",
				zap.String("name", host), zap.Error(err))
		}
		wait.Sleep(ctx, 500*time.Millisecond)
	}
}

// lookupHost is a variable only for tests.
var lookupHost = net.DefaultResolver.LookupHost

// HealthSlots is the number of connections allowed beyond Limits.MaxConns. At most MaxConns connections can be busy
// with requests other than health checks (httpAPI.busy). So there are always some idle ones that can be closed for a
// new connection, and /livez and /readyz are always answered.
const HealthSlots = 32

// fullInterval is how often Full is called while there is no free slot.
const fullInterval = 20 * time.Millisecond

// Limits returns how many connections may be open on each port for clients, and on the peer port. Both depend on the
// open-file limit.
func Limits(cfg *config.Config, log *zap.Logger) (clients, peers int, err error) {
	files, err := config.FileLimit()
	if err != nil {
		return 0, 0, err
	}
	ports := cfg.ClientPorts()
	clients, peers = config.SplitFileLimit(cfg.MaxConns*ports, files)
	clients /= ports
	if clients < min(cfg.MaxConns, 1000) { // enough for most users
		log.Warn("fewer client connections than "+cfg.Flag("max-connections")+
			": the open-file limit is too low; raise it (ulimit -n)",
			zap.Int("connections", clients), zap.Int("asked", cfg.MaxConns))
	}
	return clients, peers, nil
}

// ListenAll opens ports for clients as Listen does. Those with TLS use settings, and also accept plain connections if
// plain is set. After an error, all ports are closed.
func ListenAll(
	ports []config.Endpoint, maxConns int, settings *tls.Config, plain bool, refusals *metrics.Refusals, log *zap.Logger,
) (all []net.Listener, _ error) {
	for _, e := range ports {
		l, err := listenAt(e, maxConns)
		if err != nil {
			for _, l := range all {
				_ = l.Close() // nothing was served on it
			}
			return nil, err
		}
		l.(*BoundedListener).open.refusals = refusals
		if e.TLS {
			l = identity.Listen(l, settings, plain, maxConns/4, logging.Sampled(log))
		}
		all = append(all, l)
	}
	return all, nil
}

// Listen opens a port for clients. At most maxConns+HealthSlots connections are open at once. To make room for a new
// one, the connection that has been idle the longest is closed. Errors mention the flag that the address came from.
func Listen(addr, flag string, maxConns int) (net.Listener, error) {
	lc := net.ListenConfig{KeepAliveConfig: net.KeepAliveConfig{
		Enable:   true,
		Idle:     30 * time.Second,
		Interval: 10 * time.Second,
		Count:    3,
	}}
	l, err := lc.Listen(context.Background(), "tcp", addr)
	if err != nil {
		return nil, ListenError(err, addr, flag)
	}
	return limitClients(l, maxConns), nil
}

// listenAt is like Listen, but also opens Unix sockets.
func listenAt(e config.Endpoint, maxConns int) (net.Listener, error) {
	if !e.Socket {
		return Listen(e.Addr, e.Flag, maxConns)
	}
	l, err := ListenSocket(e)
	if err != nil {
		return nil, err
	}
	return limitClients(l, maxConns), nil
}

func limitClients(l net.Listener, maxConns int) *BoundedListener {
	b := NewBoundedListener(l, min(maxConns, math.MaxInt32)+HealthSlots)
	b.Full = b.open.closeIdle
	return b
}

// ListenError returns why a port could not be opened, and what to do about it. flag names the flag that determined
// addr, which is --port or --cluster if there is no --listen-client or --listen-peer.
//
// own flags: with etcd's settings, flag is never --port or --cluster
func ListenError(err error, addr, flag string) error {
	hint := "fix " + flag
	switch {
	case errors.Is(err, syscall.EADDRINUSE) && flag == "--cluster":
		hint = "stop the other process, check --id, or choose another address with --listen-peer"
	case errors.Is(err, syscall.EADDRINUSE):
		hint = "stop the other process, or choose another port with " + flag
	case errors.Is(err, syscall.EACCES):
		hint = "choose a port above 1023 with " + flag
	case errors.Is(err, syscall.EADDRNOTAVAIL) && flag == "--cluster":
		hint = "check --id and this machine's URL in --cluster, or choose one of its addresses with --listen-peer"
	case errors.Is(err, syscall.EADDRNOTAVAIL) && flag == "--port":
		hint = "choose an address of this machine with --listen-client, such as [::1]:9121"
	case errors.Is(err, syscall.EADDRNOTAVAIL):
		hint = "choose an address of this machine with " + flag
	}
	if op, ok := errors.AsType[*net.OpError](err); ok { // its text repeats the address
		err = op.Err
	}
	return fmt.Errorf("could not listen on %s (%s): %w; %s", addr, flag, err, hint)
}

// BoundedListener limits the number of open connections. If there is no free slot, Accept waits until a connection or
// the listener is closed, and calls Full, if set, to free a slot.
type BoundedListener struct {
	net.Listener
	Wrap      func(c net.Conn, release func()) net.Conn // release frees the slot; the default returns a *Conn
	Full      func()
	Slots     chan struct{}
	open      *openConns // of the default Wrap
	closed    chan struct{}
	closeOnce sync.Once
}

func NewBoundedListener(l net.Listener, maxConns int) *BoundedListener {
	open := &openConns{headers: fairshare.Budget{Limit: headersPerPort}, bodies: fairshare.Budget{Limit: bodiesPerPort}}
	return &BoundedListener{
		Listener: l,
		Wrap:     open.wrap,
		open:     open,
		Slots:    make(chan struct{}, max(maxConns, 1)),
		closed:   make(chan struct{}),
	}
}

// openConns is the set of client connections.
type openConns struct {
	headers, bodies fairshare.Budget // shared by client addresses
	all             sync.Map         // the keys are of type *Conn
	refusals        *metrics.Refusals
	refusalRate     rateCounter
}

func (o *openConns) wrap(conn net.Conn, release func()) net.Conn {
	c := &Conn{
		SlotConn:    SlotConn{Conn: conn},
		accepted:    time.Now(),
		headers:     &o.headers,
		bodies:      &o.bodies,
		refusals:    o.refusals,
		writing:     make(chan struct{}, 1),
		bodiesRead:  make(chan struct{}, 1),
		refusalRate: &o.refusalRate,
		closed:      make(chan struct{}),
	}
	c.used.Store(c.accepted.UnixNano())
	c.Release = func() {
		c.releaseHeader()
		c.releaseBodies(math.MaxInt64 / 2) // all of them; the count becomes so negative that later data reserves nothing
		o.all.Delete(c)
		close(c.closed)
		release()
	}
	o.all.Store(c, nil)
	return c
}

// closeIdle closes the connection that has been idle the longest. If there are many connections, it closes several at
// once, because it has to examine all of them.
func (o *openConns) closeIdle() {
	var idle []*Conn
	for key := range o.all.Range {
		if c := key.(*Conn); c.calls.Load() == 0 {
			idle = append(idle, c)
		}
	}

	slices.SortFunc(idle, func(a, b *Conn) int { return cmp.Compare(a.used.Load(), b.used.Load()) })
	for _, c := range idle[:min(len(idle), 1+len(idle)/256)] {
		if c.calls.CompareAndSwap(0, math.MinInt32) { // prevents new requests
			o.refusals.Add(errs.LimitConnections)
			_ = c.Close() // no request is in progress
		}
	}
}

// Accept returns errors unchanged, because http.Server retries after temporary ones, such as too many open files.
func (l *BoundedListener) Accept() (net.Conn, error) {
	if !l.takeSlot() {
		return nil, net.ErrClosed
	}
	c, err := l.Listener.Accept()
	if err != nil {
		<-l.Slots
		return nil, err
	}
	return l.Wrap(c, func() { <-l.Slots }), nil
}

// takeSlot waits for a free slot, and reports false if the listener was closed. It calls Full repeatedly, because
// connections that are busy now may become idle later.
func (l *BoundedListener) takeSlot() bool {
	for {
		var again <-chan time.Time
		if len(l.Slots) == cap(l.Slots) && l.Full != nil {
			l.Full()
			again = time.After(fullInterval)
		}
		select {
		case l.Slots <- struct{}{}:
			return true
		case <-l.closed:
			return false
		case <-again:
		}
	}
}

func (l *BoundedListener) Close() error {
	l.closeOnce.Do(func() { close(l.closed) })
	return l.Listener.Close()
}

// WrappingListener passes each connection that it accepts through Wrap.
type WrappingListener struct {
	net.Listener
	Wrap func(net.Conn) net.Conn
}

func (l *WrappingListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return l.Wrap(c), nil
}

// SlotConn frees its slot when it is closed.
type SlotConn struct {
	net.Conn
	closeOnce sync.Once
	Release   func()
}

func (c *SlotConn) Close() error {
	err := c.Conn.Close()
	c.closeOnce.Do(c.Release)
	return err
}
