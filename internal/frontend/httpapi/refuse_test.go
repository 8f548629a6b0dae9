package httpapi

import (
	"testing"

	"pontoon/internal/testing/rawhttp"
)

// A client that sends a Content-Length together with chunks gets one response, and no second request is read.
func TestChunkedRequestIsTheLast(t *testing.T) {
	h := newTestAPI(&fakeBackend{}, testLimits())
	c := rawhttp.Dial(t, serveTest(t, h))
	c.Send("PUT /k HTTP/1.1\r\nHost: h\r\nContent-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nv\r\n0\r\n\r\n" +
		"DELETE /3 HTTP/1.1\r\nHost: h\r\n\r\n")
	if a := c.Response("PUT"); a.Status != 204 || !a.Closes {
		t.Errorf("the chunked put returns %d and closes the connection: %v, want 204 and true", a.Status, a.Closes)
	}
	if rest, err := c.Reader.ReadByte(); err == nil {
		t.Errorf("the response continues with %q", rest)
	}
	if calls := h.takeCalls(); len(calls) != 1 {
		t.Errorf("the backend received the calls %q, want only the put", calls)
	}
}
