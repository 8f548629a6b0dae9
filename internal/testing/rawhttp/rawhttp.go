// Package rawhttp is an HTTP client for tests that sends exactly the given bytes, whether they are valid or not.
package rawhttp

import (
	"bufio"
	"encoding/binary"
	"io"
	"net"
	"net/http"
	"strconv"
	"sync"
	"testing"
	"time"
)

// Conn is a client that sends exactly the given bytes.
type Conn struct {
	t testing.TB
	net.Conn
	Reader *bufio.Reader
}

// Dial connects to addr until the test ends.
func Dial(t testing.TB, addr string) *Conn {
	t.Helper()
	c, err := net.Dial("tcp", addr)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { c.Close() })
	c.SetDeadline(time.Now().Add(20 * time.Second)) // turns a hang into a failure
	return &Conn{t, c, bufio.NewReader(c)}
}

// Send writes text to the connection.
func (c *Conn) Send(text string) {
	c.t.Helper()
	if _, err := io.WriteString(c, text); err != nil {
		c.t.Fatalf("send: %v", err)
	}
}

// Response is a complete HTTP/1.1 response. Closes is set if it announces the end of the connection.
type Response struct {
	Status int
	Header http.Header
	Body   string
	Closes bool
}

// Response reads the response to a request with the given method.
func (c *Conn) Response(method string) Response {
	c.t.Helper()
	resp, err := http.ReadResponse(c.Reader, &http.Request{Method: method})
	if err != nil {
		c.t.Fatalf("no response: %v", err)
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		c.t.Fatalf("incomplete response: %v", err)
	}
	return Response{resp.StatusCode, resp.Header, string(body), resp.Close}
}

// Exchange sends one request on a new connection.
func Exchange(t testing.TB, addr, method, target, headers, body string) Response {
	t.Helper()
	c := Dial(t, addr)
	defer c.Close()
	if body != "" || method == "PUT" || method == "POST" {
		headers += "Content-Length: " + strconv.Itoa(len(body)) + "\r\n"
	}
	c.Send(method + " " + target + " HTTP/1.1\r\nHost: pontoon\r\n" + headers + "\r\n" + body)
	return c.Response(method)
}

// HTTP2Client returns a client that uses HTTP/2 without TLS.
func HTTP2Client(t testing.TB) *http.Client {
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	tr := &http.Transport{Protocols: &protocols}
	t.Cleanup(tr.CloseIdleConnections)
	return &http.Client{Transport: tr, Timeout: 20 * time.Second}
}

// HTTP2Frame encodes a frame (RFC 9113, section 4.1).
func HTTP2Frame(kind, flags byte, stream uint32, payload string) string {
	head := binary.BigEndian.AppendUint32(nil, uint32(len(payload))<<8|uint32(kind))
	return string(binary.BigEndian.AppendUint32(append(head, flags), stream)) + payload
}

// HTTP2NoWindow starts an HTTP/2 connection whose client accepts headers, but no data.
var HTTP2NoWindow = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + HTTP2Frame(4, 0, 0, "\x00\x04\x00\x00\x00\x00")

// PipeListener accepts in-memory connections without buffers, which work inside a synctest bubble.
type PipeListener struct {
	conns chan net.Conn
	done  chan struct{}
	once  sync.Once
}

func (l *PipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

func (l *PipeListener) Close() error {
	l.once.Do(func() { close(l.done) })
	return nil
}

func (l *PipeListener) Addr() net.Addr { return &net.UnixAddr{Name: "pipe"} }

// NewPipeListener returns an open listener.
func NewPipeListener() *PipeListener {
	return &PipeListener{conns: make(chan net.Conn), done: make(chan struct{})}
}

// Dial connects until the test ends. It returns nil if the listener is closed.
func (l *PipeListener) Dial(t testing.TB) *Conn {
	client, server := net.Pipe()
	select {
	case l.conns <- server:
	case <-l.done:
		return nil
	}
	t.Cleanup(func() { client.Close() })
	return &Conn{t, client, bufio.NewReader(client)}
}
