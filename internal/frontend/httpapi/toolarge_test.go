//go:build long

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
				t.Fatalf("the response to Expect starts with %q, %v; want status 100", line, err)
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
			t.Errorf("a large put with the headers %q fails with %+v, want %s and a detail that names --max-value-bytes",
				headers, p, api.CodeTooLarge)
		}
	}
}
