package httpd

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	stdlog "log"
	"math"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"

	"pontoon/internal/access"
	"pontoon/internal/errs"
)

// These limits apply to slow and silent clients. None of them limits a whole request or response: large bodies on slow
// connections and streams may take any time, as long as they make progress.
const (
	readHeaderTimeout = 10 * time.Second
	idleTimeout       = 2 * time.Minute
	maxHeaderBytes    = 64 << 10         // a key of 4096 bytes has 12 KiB when it is percent-encoded
	writeTimeout      = 30 * time.Second // longest pause while a response is sent
	writePiece        = 256 << 10        // must be sent within writeTimeout
	maxStreams        = 250              // per HTTP/2 connection
	maxHeaderFields   = 256              // each takes more memory than its text
)

// A header takes up to twenty times its size in memory, if it has many short lines. So a connection reserves memory for
// the header of a request that is not complete, except for its first bytes. These are also those of a TLS handshake.
const (
	freeHeader     = 3 << 10
	headerFactor   = 20
	headersPerPort = 16 << 20
)

// WaitForDNS waits until the host in an address can be resolved. Some names are added to the DNS only after the process
// has started.
func WaitForDNS(ctx context.Context, addr string, log *zap.Logger) error {
	host, _, err := net.SplitHostPort(addr)
	if err != nil || host == "" {
		return nil // Listen returns a better error
	}
	for told := false; ; told = true {
		_, err := lookupHost(ctx, host)
		if err == nil || ctx.Err() != nil {
			return ctx.Err()
		}
		if !told {
			log.Warn("waiting for the host name to resolve; is it spelled correctly?",
				zap.String("name", host), zap.Error(err))
		}
		select {
		case <-time.After(500 * time.Millisecond):
		case <-ctx.Done():
		}
	}
}

// lookupHost is a variable only for tests.
var lookupHost = net.DefaultResolver.LookupHost

// healthSlots is the number of connections in addition to Limits.MaxConns. At most MaxConns connections can be busy
// with requests other than health checks (httpAPI.busy). So there are always some idle ones that can be closed for a
// new connection, and /livez and /readyz are always answered.
const healthSlots = 32

// fullInterval is how often Full is called while there is no free slot.
const fullInterval = 20 * time.Millisecond

// Listen opens a port for clients. At most maxConns+healthSlots connections are open at once. For a new one, the
// connection that has been idle for longest is closed. Errors mention the flag that the address came from.
func Listen(addr, flag string, maxConns int) (net.Listener, error) {
	lc := net.ListenConfig{KeepAliveConfig: net.KeepAliveConfig{
		Enable: true, Idle: 30 * time.Second, Interval: 10 * time.Second, Count: 3,
	}}
	l, err := lc.Listen(context.Background(), "tcp", addr)
	if err != nil {
		return nil, ListenError(err, addr, flag)
	}
	b, open := NewBoundedListener(l, min(maxConns, math.MaxInt32)+healthSlots), &openConns{headers: access.Budget{Limit: headersPerPort}}
	b.Wrap, b.Full = open.wrap, open.closeIdle
	return b, nil
}

// ListenError returns why a port could not be opened, and what to do about it. flag is the one that determined addr. This
// is --port or --cluster if there is no --listen-client or --listen-peer.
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
	return fmt.Errorf("could not listen on %s (%s): %w; %s", addr, flag, UnwrapOp(err), hint)
}

// BoundedListener limits the number of open connections. If there is no free slot, Accept waits until a connection or
// the listener is closed, and calls Full, if set, to free a slot.
type BoundedListener struct {
	net.Listener
	Wrap      func(c net.Conn, release func()) net.Conn // release frees the slot
	Full      func()
	Slots     chan struct{}
	closed    chan struct{}
	closeOnce sync.Once
}

func NewBoundedListener(l net.Listener, maxConns int) *BoundedListener {
	return &BoundedListener{Listener: l, Slots: make(chan struct{}, max(maxConns, 1)), closed: make(chan struct{}),
		Wrap: func(c net.Conn, release func()) net.Conn {
			return newClientConn(c, release)
		}}
}

// openConns is the set of client connections.
type openConns struct {
	headers access.Budget // shared by client addresses
	mu      struct {
		sync.Mutex
		all map[*clientConn]struct{}
	}
}

func (o *openConns) wrap(conn net.Conn, release func()) net.Conn {
	c := newClientConn(conn, nil)
	c.headers = &o.headers
	c.used.Store(time.Now().UnixNano())
	c.Release = func() {
		c.releaseHeader()
		o.mu.Lock()
		delete(o.mu.all, c)
		o.mu.Unlock()
		release()
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.mu.all == nil {
		o.mu.all = map[*clientConn]struct{}{}
	}
	o.mu.all[c] = struct{}{}
	return c
}

// closeIdle closes the connection that has been idle for longest. Among many connections it closes several at once,
// because it has to examine all of them.
func (o *openConns) closeIdle() {
	var idle []*clientConn
	o.mu.Lock()
	for c := range o.mu.all { // order: sorted below
		if c.calls.Load() == 0 {
			idle = append(idle, c)
		}
	}
	o.mu.Unlock()
	slices.SortFunc(idle, func(a, b *clientConn) int { return cmp.Compare(a.used.Load(), b.used.Load()) })
	for _, c := range idle[:min(len(idle), 1+len(idle)/256)] {
		if c.calls.CompareAndSwap(0, math.MinInt32) { // prevents new requests
			_ = c.Close() // no client is waiting for a response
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

// clientConn frees its slot when it is closed, and aborts writes that are stuck because the client does not read.
//
// net/http serializes the writes of a connection, also for HTTP/2, so only one goroutine writes at a time. Only this
// goroutine changes writeUntil, so it can read the field without the lock. Others that set a deadline read the field
// with the lock.
type clientConn struct {
	SlotConn
	calls      atomic.Int32 // requests in progress; negative: closed for a new connection
	busy       atomic.Int32 // requests in progress, except health checks
	used       atomic.Int64 // when the last request ended, or the connection was accepted
	writeUntil time.Time
	http2      atomic.Bool   // there may be many requests at once
	writing    chan struct{} // capacity 1: full while an HTTP/2 connection sends data (see Read)
	header     atomic.Int64  // bytes that have arrived of the next request's header
	headers    *access.Budget
	framed     bool // http2Headers counts the headers; only for goroutines that read
	mu         struct {
		sync.Mutex
		until    time.Time // set by a handler; zero: none
		reserved int64     // in headers
	}
}

func newClientConn(c net.Conn, release func()) *clientConn {
	return &clientConn{SlotConn: SlotConn{Conn: c, Release: release}, writing: make(chan struct{}, 1)}
}

// connKey is the context key for the connection of a request.
type connKey struct{}

// connID is the client's connection below the layers that net/http uses, such as TLS.
type connID struct {
	conn *clientConn
	tls  *tls.ConnectionState
}

func connContext(ctx context.Context, c net.Conn) context.Context {
	if id := identifyConn(c); id.conn != nil {
		return context.WithValue(ctx, connKey{}, id)
	}
	return ctx
}

func identifyConn(c net.Conn) (id connID) {
	for id.conn == nil {
		switch x := c.(type) {
		case *clientConn:
			id.conn = x
		case interface{ NetConn() net.Conn }:
			if secure, ok := c.(*tls.Conn); ok {
				state := secure.ConnectionState()
				id.tls = &state
			}
			c = x.NetConn()
		default:
			return id
		}
	}
	return id
}

// begin counts a request. It reports false if the connection has just been closed.
func (c *clientConn) begin() bool {
	if c.header.Swap(0) > freeHeader {
		c.releaseHeader()
	}
	return c.calls.Add(1) > 0
}

func (c *clientConn) end() {
	c.used.Store(time.Now().UnixNano())
	c.calls.Add(-1)
}

// Read waits while a write is stuck, if the connection uses HTTP/2. Otherwise a client that does not read could send any
// number of requests, whose responses would wait in memory.
func (c *clientConn) Read(p []byte) (int, error) {
	if c.http2.Load() {
		c.writing <- struct{}{}
		<-c.writing
		return c.Conn.Read(p)
	}
	n, err := c.Conn.Read(p)
	if c.framed || c.calls.Load() > 0 {
		return n, err
	}
	if size := min(c.header.Add(int64(n)), maxHeaderBytes); size > freeHeader && !c.reserveHeader(headerFactor*(size-freeHeader)) {
		return 0, errs.Overloaded
	}
	return n, err
}

// reserveHeader reserves size bytes for the header that is arriving, and reports whether this was possible.
func (c *clientConn) reserveHeader(size int64) bool {
	if c.headers == nil {
		return true
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	n := size - c.mu.reserved
	if n > 0 && !c.headers.TryReserve(c.client(), n) {
		return false
	}
	c.mu.reserved += max(n, 0)
	return true
}

func (c *clientConn) releaseHeader() {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.mu.reserved > 0 {
		c.headers.Release(c.client(), c.mu.reserved)
		c.mu.reserved = 0
	}
}

// client returns the client's address without the port.
func (c *clientConn) client() string {
	host, _, _ := net.SplitHostPort(c.Conn.RemoteAddr().String()) // empty in some tests
	return host
}

// Write renews the deadline only when less than half of it is left. So a stuck write ends after between half and all of
// writeTimeout, and most writes do not set a deadline.
func (c *clientConn) Write(p []byte) (int, error) {
	written := 0
	for {
		if now := time.Now(); c.writeUntil.Sub(now) < writeTimeout/2 {
			if err := c.armWrite(now.Add(writeTimeout)); err != nil {
				return written, err
			}
		}
		n, err := c.writePiece(p[:min(len(p), writePiece)])
		written += n
		p = p[n:]
		if err != nil || len(p) == 0 {
			return written, err
		}
	}
}

func (c *clientConn) writePiece(p []byte) (int, error) {
	if c.http2.Load() {
		c.writing <- struct{}{}
		defer func() { <-c.writing }()
	}
	return c.Conn.Write(p)
}

// armWrite sets the deadline for writes, or an earlier one that a handler has set.
func (c *clientConn) armWrite(until time.Time) error {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.writeUntil = until
	if !c.mu.until.IsZero() && c.mu.until.Before(until) {
		until = c.mu.until
	}
	return c.Conn.SetWriteDeadline(until)
}

// SetWriteDeadline lets a handler end a write earlier. The earlier of the two deadlines applies, even to a write that
// is stuck already. The zero time, which net/http sets after each response, keeps the deadline of Write.
func (c *clientConn) SetWriteDeadline(t time.Time) error {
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
func (c *clientConn) SetDeadline(t time.Time) error {
	if err := c.SetWriteDeadline(t); err != nil {
		return err
	}
	return c.Conn.SetReadDeadline(t)
}

// CloseWrite lets net/http end the response before the connection. If it closed the connection immediately, a client
// that is still sending would get a reset.
func (c *clientConn) CloseWrite() error { return closeWrite(c.Conn) }

func closeWrite(c net.Conn) error {
	if half, ok := c.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return nil
}

// ListenHealth opens the port for NewHealthServer.
func ListenHealth(addr string) (net.Listener, error) {
	return Listen(addr, "--listen-health", healthSlots)
}

// NewHealthServer returns a server for only /livez, /readyz and /metrics, which requires no token. It serves only
// HTTP/1.1, so that the number of connections limits the number of requests.
func NewHealthServer(
	b Backend, l Limits, m *httpMetrics, gather prometheus.Gatherer, log *zap.Logger,
) *http.Server {
	everybody := &access.Access{Tokens: b, Log: log, Root: func() []string { return nil }, Open: true}
	all := New(b, l, everybody, m, gather, log)
	s := newHTTPServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		path, _ := rawPath(r)
		isHealth := slices.Contains([]string{"/livez", "/readyz", "/metrics"}, path)
		if !isHealth || r.Method != http.MethodGet && r.Method != http.MethodHead {
			http.Error(w, "this port serves only GET /livez, /readyz and /metrics", http.StatusNotFound)
			return
		}
		r.Header.Del("Authorization") // so that an expired token is not rejected
		all.ServeHTTP(w, r)
	}), log)
	s.Protocols = onlyHTTP1()
	return s
}

func onlyHTTP1() *http.Protocols {
	p := new(http.Protocols)
	p.SetHTTP1(true)
	return p
}

// newHTTPServer serves HTTP/1.1 and cleartext HTTP/2 (prior knowledge). It sets no timeout for whole requests or
// responses, because that would end streams. Handlers limit the time for bodies, and connections limit the time for
// writes.
func newHTTPServer(h http.Handler, log *zap.Logger) *http.Server {
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	protocols.SetUnencryptedHTTP2(true)
	return &http.Server{
		Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			fields := 0
			for _, values := range r.Header { // order: a sum
				fields += len(values)
			}
			if fields > maxHeaderFields {
				panic(http.ErrAbortHandler) // panic: net/http closes the connection without a response; nothing was done
			}
			h.ServeHTTP(w, r)
		}),
		ReadHeaderTimeout: readHeaderTimeout,
		IdleTimeout:       idleTimeout,
		MaxHeaderBytes:    maxHeaderBytes,
		Protocols:         &protocols,
		ConnContext:       connContext,
		HTTP2: &http.HTTP2Config{
			MaxConcurrentStreams: maxStreams,
			MaxReadFrameSize:     16 << 10, // each connection keeps a buffer of this size
		},
		ErrorLog: ErrorLog(log),
	}
}

// NewHTTP1Server serves h over HTTP/1.1 on a listener of Listen. h also gets the requests that start an HTTP/2
// connection (PRI), and can hijack them. Such a connection counts as idle, except between the calls of CallBegins and
// CallEnds.
func NewHTTP1Server(h http.Handler, log *zap.Logger) *http.Server {
	s := newHTTPServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		ctx := r.Context()
		if !CallBegins(ctx) {
			panic(http.ErrAbortHandler) // panic: net/http closes the connection without a response; nothing was done
		}
		defer CallEnds(ctx)
		if id, _ := ctx.Value(connKey{}).(connID); id.conn != nil {
			id.conn.http2.Store(r.Method == "PRI")
		}
		h.ServeHTTP(w, r)
	}), log)
	s.Protocols = onlyHTTP1()
	return s
}

// CallBegins counts a call on the connection of a request, so that it is not closed to make room for another one. It
// reports false if the connection has just been closed.
func CallBegins(ctx context.Context) bool {
	id, _ := ctx.Value(connKey{}).(connID)
	return id.conn == nil || id.conn.begin()
}

// CallEnds ends a call for which CallBegins has returned true.
func CallEnds(ctx context.Context) {
	if id, _ := ctx.Value(connKey{}).(connID); id.conn != nil {
		id.conn.end()
	}
}

// TLSState returns the TLS state of the connection on which a request arrived; nil: plain text.
func TLSState(ctx context.Context) *tls.ConnectionState {
	id, _ := ctx.Value(connKey{}).(connID)
	return id.tls
}

// ErrorLog returns a logger for net/http. Most of its messages are about misbehaving clients. Only panics in handlers
// and errors of Accept matter to the operator.
func ErrorLog(log *zap.Logger) *stdlog.Logger {
	return stdlog.New(serverLog{log}, "", 0)
}

type serverLog struct{ log *zap.Logger }

func (l serverLog) Write(p []byte) (int, error) {
	text := strings.TrimSpace(string(p))
	switch {
	case strings.Contains(text, "panic serving"):
		l.log.Error("a request handler panicked", zap.String("text", text))
	case strings.Contains(text, "Accept error"):
		l.log.Warn("could not accept a connection; raise the open-file limit, or reduce the number of clients",
			zap.String("text", text))
	default:
		l.log.Debug("http", zap.String("text", text))
	}
	return len(p), nil
}

// UnwrapOp returns the cause of a network error, without the address.
func UnwrapOp(err error) error {
	var op *net.OpError
	if errors.As(err, &op) {
		return op.Err
	}
	return err
}
