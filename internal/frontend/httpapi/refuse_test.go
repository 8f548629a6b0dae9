package httpapi

import (
	"fmt"
	"strings"
	"testing"

	"pontoon/api"
	"pontoon/internal/testing/rawhttp"
)

// A body that is too large gets a 413, however its length is announced, and the client can read the response.
func TestTooLargeGetsResponse(t *testing.T) {
	t.Parallel()
	l := testLimits()
	l.MaxValueBytes = 1 << 20
	addr := serveTest(t, newTestAPI(&fakeBackend{}, l))
	value := strings.Repeat("v", 32<<20)
	chunked := fmt.Sprintf("%x\r\n%s\r\n0\r\n\r\n", len(value), value)
	for _, headers := range []string{"Transfer-Encoding: chunked\r\n",
		"Transfer-Encoding: chunked\r\nExpect: 100-continue\r\n", fmt.Sprintf("Content-Length: %d\r\n", len(value))} {
		c := rawhttp.Dial(t, addr)
		c.Send("PUT /v1/kv/big HTTP/1.1\r\nHost: h\r\nAccept: application/json\r\n" + headers + "\r\n")
		if strings.Contains(headers, "Expect") {
			if line, err := c.Reader.ReadString('\n'); err != nil || !strings.Contains(line, " 100 ") {
				t.Fatalf("%q, %v", line, err)
			}
			c.Reader.ReadString('\n')
		}
		if strings.Contains(headers, "chunked") {
			c.Send(chunked) // completely, before anything is read
		} else {
			c.Send(value)
		}
		a := c.Response("PUT")
		if p := problemOf(t, a); p.Code != api.CodeTooLarge || !strings.Contains(p.Detail, "--max-value-bytes") {
			t.Errorf("%s: %+v", headers, p)
		}
	}
}

// A client that sends a Content-Length together with chunks gets one response, and no second request is read.
func TestChunkedRequestIsTheLast(t *testing.T) {
	h := newTestAPI(&fakeBackend{}, testLimits())
	c := rawhttp.Dial(t, serveTest(t, h))
	c.Send("PUT /k HTTP/1.1\r\nHost: h\r\nContent-Length: 4\r\nTransfer-Encoding: chunked\r\n\r\n1\r\nv\r\n0\r\n\r\n" +
		"DELETE /3 HTTP/1.1\r\nHost: h\r\n\r\n")
	if a := c.Response("PUT"); a.Status != 204 || !a.Closes {
		t.Errorf("%+v", a)
	}
	if rest, err := c.Reader.ReadByte(); err == nil {
		t.Errorf("the response continues with %q", rest)
	}
	if calls := h.takeCalls(); len(calls) != 1 {
		t.Errorf("calls %q", calls)
	}
}
