package httpd

import (
	"cmp"
	"encoding/binary"
	"errors"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/access"
	"pontoon/internal/errs"
)

// http2NoWindow starts an HTTP/2 connection whose client accepts headers, but no data.
var http2NoWindow = "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n" + http2Frame(4, 0, 0, "\x00\x04\x00\x00\x00\x00")

func http2Frame(kind, flags byte, stream uint32, payload string) string {
	head := binary.BigEndian.AppendUint32(nil, uint32(len(payload))<<8|uint32(kind))
	return string(binary.BigEndian.AppendUint32(append(head, flags), stream)) + payload
}

// http2Request returns the frames of a request. headers are lines as in HTTP/1.1.
func http2Request(stream uint32, method, target, headers, body string) string {
	field := func(name, value string) string { // literal, not indexed (RFC 7541, section 6.2.2)
		return "\x00" + string(rune(len(name))) + name + string(rune(len(value))) + value
	}
	fields := field(":method", method) + field(":scheme", "http") + field(":path", target) + field(":authority", "h")
	for line := range strings.Lines(headers) {
		name, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
		fields += field(strings.ToLower(name), value)
	}
	const endStream, endHeaders = 1, 4
	if body == "" {
		return http2Frame(1, endHeaders|endStream, stream, fields)
	}
	return http2Frame(1, endHeaders, stream, fields) + http2Frame(0, endStream, stream, body)
}

// unread is an HTTP/2 client that reads no data. It counts the streams that the server resets.
type unread struct {
	*rawConn
	next   uint32
	resets int
	closed bool
}

func newUnread(c *rawConn) *unread {
	u := &unread{rawConn: c, next: 1}
	u.send(http2NoWindow)
	go func() {
		for {
			var head [9]byte
			if _, err := io.ReadFull(u.r, head[:]); err != nil {
				u.closed = true
				return
			}
			_, _ = io.CopyN(io.Discard, u.r, int64(binary.BigEndian.Uint32(head[:])>>8))
			if head[3] == 3 {
				u.resets++
			}
		}
	}()
	return u
}

func (u *unread) request(headers string) {
	u.send(http2Request(u.next, "GET", "/v1/kv/a/1", headers, ""))
	u.next += 2
	synctest.Wait()
}

// The memory for HTTP/2 requests is limited, even if the clients do not read the responses. Clients without a token have
// a limit of their own, and are disconnected if they exceed it.
func TestUnreadStreamsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, _ := newSecured(t, zap.NewNop())
		a := h.(*httpAPI)
		a.unidentified.Most, a.l.Memory.Streams.Limit = 3, 5*streamBytes
		outsider, app := newUnread(pipeServer(t, h)), newUnread(pipeServer(t, h))
		for range 2 {
			app.request(asApp)
		}
		if used := a.l.Memory.Streams.Used(); used < 2*streamBytes || app.resets > 0 {
			t.Errorf("two requests reserve %d bytes; %d were reset", used, app.resets)
		}
		if app.request(asApp); app.resets != 1 {
			t.Errorf("%d requests above the limit were reset, want 1", app.resets)
		}
		for range a.unidentified.Most {
			outsider.request("")
		}
		if n := a.streams.Load(); n != 2 {
			t.Errorf("%d requests count toward the limit of clients with a token, want 2", n)
		}
		if outsider.closed {
			t.Error("a client within the limit was disconnected")
		}
		if newUnread(pipeServer(t, h)).request(""); !outsider.closed {
			t.Error("the client with the oldest request without a token was not disconnected")
		}
		if app.closed {
			t.Error("a client with a token was disconnected")
		}
		<-time.After(writeTimeout) // the remaining streams are reset
		synctest.Wait()
		if n := a.l.Memory.Streams.Used() + a.streams.Load(); n != 0 {
			t.Errorf("%d bytes and streams are left", n)
		}
	})
}

// A member does not read requests from an HTTP/2 connection while its client does not read responses.
func TestReadWaitsForStuckWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		defer client.Close()
		c := newClientConn(server, func() {})
		c.http2.Store(true)
		read := false
		go c.Write([]byte("response"))
		synctest.Wait()
		go func() {
			c.Read(make([]byte, 1))
			read = true
		}()
		go client.Write([]byte("r"))
		if synctest.Wait(); read {
			t.Error("read a request while the client does not read")
		}
		io.ReadFull(client, make([]byte, len("response")))
		if synctest.Wait(); !read {
			t.Error("did not continue")
		}
	})
}

// The memory for HTTP/2 headers that are not complete is limited, because nobody needs a token to send them.
func TestUnfinishedHTTP2HeadersAreBounded(t *testing.T) {
	open := &openConns{headers: access.Budget{Limit: http2HeaderBytes}}
	connect := func() (*clientConn, func([]byte) error) {
		client, server := net.Pipe()
		t.Cleanup(func() { client.Close() })
		c := open.wrap(server, func() {}).(*clientConn)
		return c, limitHTTP2Headers(c).inspect
	}
	const headers, continuation, endHeaders = 1, 9, 4
	start := http2NoWindow + http2Frame(headers, endHeaders, 1, "complete") + http2Frame(headers, 0, 3, "first part")
	end := http2Frame(continuation, endHeaders, 3, "last part")
	for size := 1; size <= len(start); size++ {
		c, read := connect()
		send := func(text string) (err error) {
			for piece := range slices.Chunk([]byte(text), size) {
				err = cmp.Or(err, read(piece))
			}
			return err
		}
		if err := send(start); err != nil {
			t.Fatal(err)
		}
		c.begin() // the first request
		if err := send(end[:len(end)-1]); err != nil || open.headers.Used() != http2HeaderBytes {
			t.Fatalf("in pieces of %d bytes: %d bytes are reserved for an incomplete header; %v", size, open.headers.Used(), err)
		}
		if _, other := connect(); !errors.Is(other([]byte(start)), errs.Overloaded) {
			t.Fatal("there is no limit")
		}
		if err := send(end[len(end)-1:]); err != nil || open.headers.Used() != 0 {
			t.Fatalf("in pieces of %d bytes: %d bytes remain reserved; %v", size, open.headers.Used(), err)
		}
	}
	c, read := connect()
	if err := read([]byte(start)); err != nil || open.headers.Used() == 0 {
		t.Error(err)
	}
	if c.Close(); open.headers.Used() != 0 {
		t.Error("the memory remains reserved when the connection is closed")
	}
}
