package httpapi

import (
	"bytes"
	"encoding/binary"
	"io"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/errs"
	"pontoon/internal/frontend/conns"
	"pontoon/internal/testing/rawhttp"
)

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
		return rawhttp.HTTP2Frame(1, endHeaders|endStream, stream, fields)
	}
	return rawhttp.HTTP2Frame(1, endHeaders, stream, fields) + rawhttp.HTTP2Frame(0, endStream, stream, body)
}

// unread is an HTTP/2 client that reads no data. It counts the streams that the server resets.
type unread struct {
	*rawhttp.Conn
	next   uint32
	resets atomic.Int32
	closed atomic.Bool
}

func newUnread(c *rawhttp.Conn) *unread {
	u := &unread{Conn: c, next: 1}
	go func() {
		for {
			var head [9]byte
			if _, err := io.ReadFull(u.Reader, head[:]); err != nil {
				u.closed.Store(true)
				return
			}
			_, _ = io.CopyN(io.Discard, u.Reader, int64(binary.BigEndian.Uint32(head[:])>>8))
			if head[3] == 3 {
				u.resets.Add(1)
			}
		}
	}()
	u.Send(rawhttp.HTTP2NoWindow) // a pipe has no buffer, and the server may write before it has read all of this
	return u
}

func (u *unread) request(headers string) {
	u.Send(http2Request(u.next, "GET", "/v1/kv/a/1", headers, ""))
	u.next += 2
	synctest.Wait()
}

// The memory for HTTP/2 requests is limited, even if the clients do not read the responses. Clients without a token have
// a limit of their own, and are disconnected if they exceed it.
func TestUnreadStreamsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, _ := newSecured(t, zap.NewNop())
		a := h.(*httpAPI)
		a.unidentified.Most, a.limits.Memory.Streams.Limit = 3, 5*streamBytes
		outsider, app := newUnread(pipeServer(t, h)), newUnread(pipeServer(t, h))
		for range 2 {
			app.request(asApp)
		}
		if used := a.limits.Memory.Streams.Used(); used < 2*streamBytes || app.resets.Load() > 0 {
			t.Errorf("two requests reserve %d bytes; %d were reset", used, app.resets.Load())
		}
		app.request(asApp)
		if app.resets.Load() != 1 {
			t.Errorf("%d requests above the limit were reset, want 1", app.resets.Load())
		}
		for range a.unidentified.Most {
			outsider.request("")
		}
		if n := a.streams.Load(); n != 2 {
			t.Errorf("%d requests count toward the limit of clients with a token, want 2", n)
		}
		if outsider.closed.Load() {
			t.Error("a client within the limit was disconnected")
		}
		newUnread(pipeServer(t, h)).request("")
		if !outsider.closed.Load() {
			t.Error("the client with the oldest request without a token was not disconnected")
		}
		if app.closed.Load() {
			t.Error("a client with a token was disconnected")
		}
		time.Sleep(conns.WriteTimeout) // the remaining streams are reset
		synctest.Wait()
		if n := a.limits.Memory.Streams.Used() + a.streams.Load(); n != 0 {
			t.Errorf("%d bytes and streams are left", n)
		}
	})
}

func TestHTTP2Errors(t *testing.T) {
	h := newTestAPI(&fakeBackend{err: errs.NoLeader}, testLimits())
	addr := serveTest(t, h)
	client := rawhttp.HTTP2Client(t)
	for _, row := range []struct {
		method, target string
		body           io.Reader
		status         int
	}{
		{"GET", "/k", nil, 503}, {"PUT", "/k", strings.NewReader("v"), 503},
		{"PUT", "/k", bytes.NewReader(make([]byte, 2<<20)), 413},
		{"PUT", "/k", io.MultiReader(bytes.NewReader(make([]byte, 2<<20))), 413}, // no Content-Length
		{"POST", "/v1", nil, 404}, {"PATCH", "/k", nil, 405},
	} {
		resp, err := client.Do(requestTo(t, row.method, addr, row.target, row.body))
		if err != nil {
			t.Errorf("%s %s over HTTP/2 fails with %v, want the status %d", row.method, row.target, err, row.status)
			continue
		}
		resp.Body.Close()
		if resp.StatusCode != row.status || resp.ProtoMajor != 2 {
			t.Errorf("%s %s: HTTP/%d %d, want %d", row.method, row.target, resp.ProtoMajor, resp.StatusCode, row.status)
		}
	}
}
