package conns

import (
	"cmp"
	"errors"
	"io"
	"net"
	"slices"
	"testing"
	"testing/synctest"

	"pontoon/internal/base/errs"
	"pontoon/internal/frontend/access"
	"pontoon/internal/testing/rawhttp"
)

// A member does not read requests from an HTTP/2 connection while its client does not read responses.
func TestReadWaitsForStuckWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		defer client.Close()
		c := newConn(server, func() {})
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

// The memory for incomplete HTTP/2 headers is limited, because clients can send them without a token.
func TestUnfinishedHTTP2HeadersAreBounded(t *testing.T) {
	open := &openConns{headers: access.Budget{Limit: http2HeaderBytes}}
	connect := func() (*Conn, func([]byte) error) {
		client, server := net.Pipe()
		t.Cleanup(func() { client.Close() })
		c := open.wrap(server, func() {}).(*Conn)
		return c, limitHTTP2Headers(c).inspect
	}
	const headers, continuation, endHeaders = 1, 9, 4
	start := rawhttp.HTTP2NoWindow + rawhttp.HTTP2Frame(headers, endHeaders, 1, "complete") + rawhttp.HTTP2Frame(headers, 0, 3, "first part")
	end := rawhttp.HTTP2Frame(continuation, endHeaders, 3, "last part")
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
		c.Begin() // the first request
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
