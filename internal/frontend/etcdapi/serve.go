package etcdapi

import (
	"bytes"
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"

	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/protobuf/proto"

	"pontoon/internal/frontend"
	"pontoon/internal/frontend/conns"
)

// One port serves both gRPC and JSON. net/http reads the first line of each connection, keeps those with HTTP/1.1, and
// passes those with HTTP/2 to gRPC's own server. (net/http could serve gRPC as well, but needs five times as long per
// call.)

// Port is the server for the ports of etcd's API.
type Port struct {
	*http.Server
	rpc   *grpc.Server
	conns *rpcListener
	start sync.Once
	ticks atomic.Int64 // see tick
}

// Serve accepts connections until Shutdown or Close is called. It may be called for several listeners.
func (p *Port) Serve(l net.Listener) error {
	p.start.Do(func() {
		p.conns.addr = l.Addr()
		go func() { _ = p.rpc.Serve(p.conns) }() // it ends together with the HTTP server, which returns the reason
		go p.tick()
	})
	return p.Server.Serve(plainListener{l})
}

// Shutdown stops accepting calls, and waits for those in progress until ctx ends.
func (p *Port) Shutdown(ctx context.Context) error {
	err := p.Server.Shutdown(ctx)
	done := make(chan struct{})
	go func() {
		p.rpc.GracefulStop()
		close(done)
	}()
	select {
	case <-done:
	case <-ctx.Done():
	}
	return err
}

// Close aborts all calls.
func (p *Port) Close() error {
	err := p.Server.Close()
	p.rpc.Stop()
	return err
}

// TLS makes gRPC clients use HTTP/2 and all others HTTP/1.1: only gRPC clients do not offer HTTP/1.1.
func TLS(c *tls.Config) *tls.Config {
	return &tls.Config{GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
		c, err := c.GetConfigForClient(hello)
		if err == nil && slices.Contains(hello.SupportedProtos, "http/1.1") {
			c = c.Clone()
			c.NextProtos = []string{"http/1.1"}
		}
		return c, err
	}}
}

// plainListener hides TLS from net/http, which would otherwise use the negotiated protocol.
type plainListener struct{ net.Listener }

func (l plainListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return plainConn{c}, nil
}

type plainConn struct{ net.Conn }

// NetConn is used by package conns to find the connection below.
func (c plainConn) NetConn() net.Conn { return c.Conn }

// preface starts each HTTP/2 connection (RFC 9113, section 3.4). net/http parses it as a request.
const preface = "PRI * HTTP/2.0\r\n\r\n"

// hijackToGRPC passes a connection to the gRPC server.
func (s *Server) hijackToGRPC(w http.ResponseWriter, r *http.Request) {
	c, buffered, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	read, _ := buffered.Reader.Peek(buffered.Reader.Buffered()) // cannot fail, because the data is buffered
	rpc := s.newConn(c, io.MultiReader(strings.NewReader(preface), bytes.NewReader(read), c))
	rpc.tls, rpc.addr, rpc.client = conns.TLSState(r.Context()), r.RemoteAddr, conns.Of(r.Context())
	rpc.client.UseHTTP2()
	select {
	case s.port.conns.ready <- rpc:
	case <-s.port.conns.closed:
		_ = rpc.Close() // the server is stopping
	}
}

// rpcListener passes connections to the gRPC server.
type rpcListener struct {
	ready  chan net.Conn // capacity 0
	closed chan struct{}
	once   sync.Once
	addr   net.Addr
}

func (l *rpcListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.ready:
		return c, nil
	case <-l.closed:
		return nil, net.ErrClosed
	}
}

func (l *rpcListener) Close() error {
	l.once.Do(func() { close(l.closed) })
	return nil
}

func (l *rpcListener) Addr() net.Addr { return l.addr }

// knownConn lets gRPC's handlers find the connection of a call. The TLS handshake, if any, has already happened.
type knownConn struct {
	credentials.TransportCredentials
}

type connInfo struct{ net.Conn }

func (connInfo) AuthType() string { return "" }

func (knownConn) ServerHandshake(c net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return c, connInfo{c}, nil
}

var connCredentials = knownConn{insecure.NewCredentials()}

// rpcStream is a stream with the context of its call.
type rpcStream struct {
	grpc.ServerStream
	s    *Server
	ctx  context.Context
	hold *frontend.Hold // active while a message waits
	last streamMessage
}

// streamMessage wraps a message of a stream, so that the decoder can report its size.
type streamMessage struct {
	message any
	bytes   int64 // as received, with gRPC's prefix
}

// RecvMsg releases the memory of the previous message, and waits for the next one. A handler that keeps more than a few
// bytes of the previous message must reserve memory for them.
func (s *rpcStream) RecvMsg(m any) error {
	// gRPC does not export the ID by which the frames refer to the stream.
	id := reflect.ValueOf(grpc.ServerTransportStreamFromContext(s.ctx)).Elem().FieldByName("id").Uint()
	connOf(s.ctx).consumed(uint32(id), s.last.bytes)
	s.last = streamMessage{message: m}
	return s.ServerStream.RecvMsg(&s.last)
}

// SendMsg waits until there is memory for the message.
func (s *rpcStream) SendMsg(m any) error {
	defer s.hold.Begin().Release()
	r, err := s.s.newReply(s.ctx, m.(proto.Message), sizeOf(m.(proto.Message)))
	if err != nil {
		return err
	}
	return s.ServerStream.SendMsg(r)
}

func (s *rpcStream) Context() context.Context { return s.ctx }
