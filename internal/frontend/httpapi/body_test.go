package httpapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"google.golang.org/grpc/test/bufconn"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/frontend/conns"
	"pontoon/internal/testing/poll"
	"pontoon/internal/testing/rawhttp"
)

// The memory for large responses that clients do not read is limited. Above the limit, a read waits for free memory
// until its deadline, while transactions that read and write are rejected. A command that has been applied always gets
// its response, and so does every small request.
func TestResponseBudget(t *testing.T) {
	const size = 400 << 10
	newAPI := func(t *testing.T) (*testAPI, func(request string) *rawhttp.Conn) {
		l := testLimits()
		l.Memory.Responses.Limit = 1 << 20
		l.Memory.Responses.Huge = nil // with this limit, all the values would count as huge
		h, b := newReferenceAPI(t, l)
		for _, key := range []string{"a", "b", "c"} {
			b.do(put(key, strings.Repeat("x", size)))
		}
		b.do(put("small", "s"), put("whole", strings.Repeat("x", 3<<20)))
		return h, func(request string) *rawhttp.Conn {
			c := pipeServer(t, h)
			c.SetDeadline(time.Now().Add(time.Hour))
			method, rest, _ := strings.Cut(request, " ")
			target, body, _ := strings.Cut(rest, " ")
			head := method + " " + target + " HTTP/1.1\r\nHost: h\r\nAccept: application/json\r\n"
			if body != "" {
				head += "Content-Length: " + strconv.Itoa(len(body)) + "\r\n"
			}
			c.Send(head + "\r\n" + body)
			synctest.Wait()
			return c
		}
	}
	for _, row := range []struct {
		request string
		status  int
		took    time.Duration
	}{
		{"GET /v1/kv/c", 429, 5 * time.Second},
		{"GET /v1/kv/c?timeout=1s", 429, time.Second},
		{"GET /v1/kv/c?timeout=60s", 200, conns.WriteTimeout}, // by then, the stalled clients have been disconnected
		{"GET /c", 429, 5 * time.Second},
		{"GET /v1/kv/whole", 429, 5 * time.Second},
		{"GET /v1/kv", 429, 5 * time.Second},
		{"GET /v1/kv/c?history=2", 429, 5 * time.Second},
		{"GET /v1/kv?limit=1&start=small", 200, 0},
		{"GET /v1/kv?keys=true", 200, 0},
		{"GET /v1/kv/small", 200, 0},
		{`POST /v1/txn {"then":[{"get":{"key":"c"}}]}`, 429, 5 * time.Second},
		// There is some memory left, and then the command has been applied.
		{`POST /v1/txn {"then":[{"get":{"key":"c"}},{"delete":{"key":"d"}}]}`, 200, 0},
		{`POST /v1/txn {"then":[{"put":{"key":"c","value":""}}]}`, 200, 0},
	} {
		t.Run(row.request, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h, send := newAPI(t)
				stalled := []*rawhttp.Conn{send("GET /a"), send("GET /v1/kv/b")}
				if got := h.inFlight.Load(); got != 0 {
					t.Errorf("%d slots are held", got)
				}
				start := time.Now()
				c := send(row.request)
				a := c.Response(strings.Fields(row.request)[0])
				if took := time.Since(start); a.Status != row.status || took != row.took {
					t.Errorf("%d after %v, want %d after %v: %.200s", a.Status, took, row.status, row.took, a.Body)
				}
				if a.Status == 429 {
					if p := problemOf(t, a); p.Code != api.CodeOverloaded || p.Outcome != api.OutcomeNotApplied {
						t.Errorf("the error has code %q and outcome %q, want %q and %q",
							p.Code, p.Outcome, api.CodeOverloaded, api.OutcomeNotApplied)
					}
					if a.Header.Get("Retry-After") == "" {
						t.Errorf("the rejection has the headers %v, want Retry-After among them", a.Header)
					}
				}
				for _, s := range stalled {
					s.Close()
				}
				synctest.Wait()
				if a := send("GET /v1/kv/whole").Response("GET"); a.Status != 200 || len(a.Body) < 3<<20 {
					t.Errorf("a value that is larger than the budget, alone: %d", a.Status)
				}
			})
		})
	}
	synctest.Test(t, func(t *testing.T) {
		_, send := newAPI(t)
		send("GET /a")
		send("GET /b")
		send(`POST /v1/txn {"then":[{"get":{"key":"c"}},{"delete":{"key":"d"}}]}`)
		if a := send(`POST /v1/txn {"then":[{"get":{"key":"c"}},{"put":{"key":"d","value":""}}]}`).Response("POST"); a.Status != 429 {
			t.Errorf("a transaction that reads, with an exhausted budget: %d", a.Status)
		}
		if a := send(`GET /v1/kv/d`).Response("GET"); a.Status != 404 {
			t.Errorf("a rejected transaction was applied: %d", a.Status)
		}
		if a := send(`POST /v1/txn {"then":[{"put":{"key":"d","value":""}}]}`).Response("POST"); a.Status != 200 {
			t.Errorf("a transaction that reads nothing: %d", a.Status)
		}
	})
}

// Slow bodies hold no slots, and share a memory limit. A request that exceeds it is told to retry, but small values are
// always accepted.
func TestBodyBudget(t *testing.T) {
	t.Parallel()
	l := testLimits()
	l.MaxInFlight, l.Memory.Requests.Limit = 2, 1<<20
	h, _ := newReferenceAPI(t, l)
	addr := serveTest(t, h)
	bodies := &l.Memory.Requests
	const half = 400 << 10
	slow := func(target string) *rawhttp.Conn {
		c := rawhttp.Dial(t, addr)
		c.Send("PUT " + target + " HTTP/1.1\r\nHost: h\r\nContent-Length: 800000\r\n\r\n" + strings.Repeat("x", half))
		return c
	}
	first := slow("/v1/kv/a")
	poll.Until(t, "half of a body", func() bool { return bodies.Used() >= half-minBodyBuffer })
	if n := h.inFlight.Load(); n != 0 {
		t.Errorf("a body that is being sent holds %d slots", n)
	}
	others := []*rawhttp.Conn{slow("/v1/kv/b"), slow("/c")}
	for _, c := range others {
		if a := c.Response("PUT"); a.Status != 429 || a.Header.Get("Retry-After") == "" {
			t.Errorf("a body that exceeds the budget: %d", a.Status)
		}
	}
	for _, target := range []string{"/small", "/v1/kv/small"} {
		if a := rawhttp.Exchange(t, addr, "PUT", target, "", strings.Repeat("x", minBodyBuffer/2)); a.Status/100 != 2 {
			t.Errorf("a small value, with an exhausted budget: %d %s", a.Status, a.Body)
		}
	}
	if a := rawhttp.Exchange(t, addr, "POST", "/v1/txn", "", `{"then":[{"put":{"key":"k","value":"v"}}]}`); a.Status != 200 {
		t.Errorf("a small transaction, with an exhausted budget: %d %s", a.Status, a.Body)
	}
	first.Send(strings.Repeat("x", 800000-half))
	if a := first.Response("PUT"); a.Status != 201 {
		t.Errorf("the first body: %d", a.Status)
	}
	poll.Until(t, "the room to be given back", func() bool { return bodies.Used() == 0 })
	if a := rawhttp.Exchange(t, addr, "PUT", "/large", "", strings.Repeat("x", 800000)); a.Status != 204 {
		t.Errorf("afterwards: %d", a.Status)
	}
	poll.Until(t, "the room to be given back", func() bool { return bodies.Used() == 0 && h.inFlight.Load() == 0 })
}

// HTTP/2 streams need no connection of their own, so the number of those whose bodies are being read is limited. HTTP/1
// clients are still served.
func TestStreamsWithBodiesAreCounted(t *testing.T) {
	t.Parallel()
	l := testLimits()
	l.MaxInFlight = 3
	h, _ := newReferenceAPI(t, l)
	addr := serveTest(t, h)
	var protocols http.Protocols
	protocols.SetUnencryptedHTTP2(true)
	client := &http.Client{Transport: &http.Transport{Protocols: &protocols}}
	defer client.CloseIdleConnections()
	status := make(chan int, l.MaxInFlight+1)
	var ends []*io.PipeWriter
	for range l.MaxInFlight + 1 {
		r, w := io.Pipe()
		ends = append(ends, w)
		go func() {
			req, err := http.NewRequest(http.MethodPut, "http://"+addr+"/k", r)
			if err != nil {
				panic(err)
			}
			resp, err := client.Do(req)
			if err != nil {
				t.Error(err)
				status <- 0
				return
			}
			resp.Body.Close()
			status <- resp.StatusCode
		}()
	}
	if s := <-status; s != 429 {
		t.Errorf("a stream above the limit: %d", s)
	}
	if a := rawhttp.Exchange(t, addr, "PUT", "/small", "", "x"); a.Status != 204 {
		t.Errorf("an HTTP/1.1 request at the same time: %d", a.Status)
	}
	for _, w := range ends {
		w.Close()
	}
	for range l.MaxInFlight {
		if s := <-status; s != 204 {
			t.Errorf("a stream within the limit: %d", s)
		}
	}
	if n := h.Handler.(*httpAPI).bodyStreams.Used.Load(); n != 0 {
		t.Errorf("%d streams are still counted", n)
	}
}

func TestExpectContinue(t *testing.T) {
	l := testLimits()
	l.MaxValueBytes = 100
	h := newTestAPI(&fakeBackend{}, l)
	addr := serveTest(t, h)

	c := rawhttp.Dial(t, addr)
	c.Send("PUT /k HTTP/1.1\r\nHost: h\r\nContent-Length: 101\r\nExpect: 100-continue\r\n\r\n")
	if a := c.Response("PUT"); a.Status != 413 || !a.Closes {
		t.Errorf("above the limit: status %d, closes %v; want 413 and a closed connection, without a 100 first",
			a.Status, a.Closes)
	}
	c = rawhttp.Dial(t, addr)
	c.Send("PUT /k HTTP/1.1\r\nHost: h\r\nContent-Length: 100\r\nExpect: 100-continue\r\n\r\n")
	if a := c.Response("PUT"); a.Status != 100 {
		t.Fatalf("within the limit: status %d, want 100", a.Status)
	}
	c.Send(strings.Repeat("v", 100))
	if a := c.Response("PUT"); a.Status != 204 {
		t.Errorf("after 100: status %d, want 204", a.Status)
	}
	if got := h.takeCalls(); !slices.Equal(got, []string{`put "k"="100 bytes"`}) {
		t.Errorf("calls %q", got)
	}
}

func TestBodies(t *testing.T) {
	l := testLimits()
	l.MaxValueBytes = 10
	const chunked = "Transfer-Encoding: chunked\r\n\r\n"
	for name, row := range map[string]struct {
		send      string // sent after the request line and Host
		halfClose bool
		status    int
		call      string
	}{
		"chunked":              {chunked + "3\r\nabc\r\n4\r\ndefg\r\n0\r\n\r\n", false, 204, `put "k"="abcdefg"`},
		"chunked, at limit":    {chunked + "a\r\n0123456789\r\n0\r\n\r\n", false, 204, `put "k"="0123456789"`},
		"chunked, over limit":  {chunked + "b\r\n0123456789x\r\n0\r\n\r\n", false, 413, ""},
		"chunked, empty":       {chunked + "0\r\n\r\n", false, 204, `put "k"=""`},
		"chunked, broken":      {chunked + "3\r\nabc\r\nzz\r\n", false, 400, ""},
		"chunked, truncated":   {chunked + "3\r\nabc\r\n", true, 400, ""},
		"truncated":            {"Content-Length: 9\r\n\r\nabc", true, 400, ""},
		"at limit":             {"Content-Length: 10\r\n\r\n0123456789", false, 204, `put "k"="0123456789"`},
		"over limit":           {"Content-Length: 11\r\n\r\n0123456789x", false, 413, ""},
		"far over limit, sent": {"Content-Length: 3000000\r\n\r\n" + strings.Repeat("v", 3000000), false, 413, ""},
		"far over, chunked":    {chunked + "2dc6c0\r\n" + strings.Repeat("v", 3000000) + "\r\n0\r\n\r\n", false, 413, ""},
		"two lengths":          {"Content-Length: 3\r\nContent-Length: 4\r\n\r\nabcd", false, 400, ""},
		"length and chunked":   {"Content-Length: 3\r\n" + chunked + "3\r\nabc\r\n0\r\n\r\n", false, 204, `put "k"="abc"`},
		"no body":              {"\r\n", false, 204, `put "k"=""`},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTestAPI(&fakeBackend{}, l)
			c := rawhttp.Dial(t, serveTest(t, h))
			c.Send("PUT /k HTTP/1.1\r\nHost: h\r\n" + row.send)
			if row.halfClose {
				c.Conn.(*net.TCPConn).CloseWrite()
			}
			if a := c.Response("PUT"); a.Status != row.status {
				t.Errorf("status %d, want %d; body %s", a.Status, row.status, a.Body)
			}
			if got := strings.Join(h.takeCalls(), "; "); got != row.call {
				t.Errorf("calls %q, want %q", got, row.call)
			}
		})
	}
}

// countingBody is an endless body that counts the bytes read from it.
type countingBody struct{ taken int }

func (b *countingBody) Read(p []byte) (int, error) {
	b.taken += len(p)
	return len(p), nil
}

func (b *countingBody) Close() error { return nil }

func TestNothingBufferedBeyondLimit(t *testing.T) {
	for _, limit := range []int64{1, 10, 4095, 4096, 5000, 100_000} {
		for _, announced := range []int64{-1, limit} {
			body := &countingBody{}
			r := httptest.NewRequest("PUT", "/k", body)
			r.ContentLength = announced
			h := newTestAPI(&fakeBackend{}, testLimits()).Handler.(*httpAPI)
			c := h.newCall(httptest.NewRecorder(), r)
			buf, err := c.body.read(make([]byte, 0, 8), limit)
			if !errors.Is(err, errs.TooLarge) || int64(body.taken) != limit+1 || int64(cap(buf)) > max(limit+1, minBodyBuffer) {
				t.Errorf("limit %d: %v after %d bytes, buffer %d", limit, err, body.taken, cap(buf))
			}
		}
	}
	// A body that is announced but never sent costs little.
	r := httptest.NewRequest("PUT", "/k", strings.NewReader("abc"))
	r.ContentLength = 1 << 20
	h := newTestAPI(&fakeBackend{}, testLimits()).Handler.(*httpAPI)
	c := h.newCall(httptest.NewRecorder(), r)
	if buf, err := c.body.read(nil, 1<<20); err != nil || cap(buf) > minBodyBuffer {
		t.Errorf("announced only: %v, buffer %d", err, cap(buf))
	}
}

// A body may be slow as long as it keeps arriving. It ends after a long pause, or at the request's deadline.
func TestSlowBodies(t *testing.T) {
	for _, row := range []struct {
		query  string
		pauses []time.Duration // before each byte of the body
		bytes  int             // announced length
		status int
		took   time.Duration
	}{
		{"?timeout=60s", []time.Duration{9 * time.Second, 9 * time.Second, 9 * time.Second}, 3, 204, 27 * time.Second},
		{"?timeout=60s", []time.Duration{time.Second}, 2, 400, time.Second + bodyIdleTimeout},
		{"?timeout=25s", []time.Duration{9 * time.Second, 9 * time.Second}, 3, 400, 25 * time.Second},
		{"", nil, 1, 400, 5 * time.Second},
		{"?timeout=3s", nil, 1, 400, 3 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := pipeServer(t, newTestAPI(&fakeBackend{}, testLimits()))
			start := time.Now()
			c.Send(fmt.Sprintf("PUT /k%s HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n", row.query, row.bytes))
			for _, pause := range row.pauses {
				time.Sleep(pause) // a slow sender
				c.Send("v")
			}
			a := c.Response("PUT")
			if took := time.Since(start); a.Status != row.status || took != row.took {
				t.Errorf("%+v: status %d after %v; %s", row, a.Status, took, a.Body)
			}
		})
	}
}

// The deadline for the body must end with the body, because the wait for raft may be longer.
func TestBodyDeadlineEndsWithTheBody(t *testing.T) {
	for _, http2 := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f := &fakeBackend{onPut: func(ctx context.Context, _ string, _ []byte) {
				select {
				case <-time.After(45 * time.Second):
				case <-ctx.Done():
				}
			}}
			var protocols http.Protocols
			protocols.SetHTTP1(!http2)
			protocols.SetUnencryptedHTTP2(http2)
			l := bufconn.Listen(1 << 16) // HTTP/2 needs buffers, because both sides start to write
			srv := conns.NewServer(newTestAPI(f, testLimits()), zap.NewNop())
			go srv.Serve(conns.NewBoundedListener(l, 4))
			defer srv.Close()
			tr := &http.Transport{Protocols: &protocols, DialContext: func(ctx context.Context, _, _ string) (net.Conn, error) {
				return l.DialContext(ctx)
			}}
			defer tr.CloseIdleConnections()
			resp, err := (&http.Client{Transport: tr}).Do(requestTo(t, "PUT", "pipe", "/k?timeout=60s", strings.NewReader("vv")))
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			if resp.StatusCode != 204 || (resp.ProtoMajor == 2) != http2 {
				t.Errorf("HTTP/%d: status %d, want 204", resp.ProtoMajor, resp.StatusCode)
			}
		})
	}
}

// A client that sends all of a rejected body before it reads still gets the response, even if nothing in between can
// buffer the body.
func TestRejectedBodyIsDrained(t *testing.T) {
	for _, head := range []string{"Content-Length: 7000000\r\n\r\n", "Transfer-Encoding: chunked\r\n\r\n6acfc0\r\n"} {
		synctest.Test(t, func(t *testing.T) {
			c := pipeServer(t, newTestAPI(&fakeBackend{}, testLimits()))
			start := time.Now()
			c.Send("PUT /k HTTP/1.1\r\nHost: h\r\n" + head + strings.Repeat("v", 7_000_000))
			if strings.HasPrefix(head, "Transfer") {
				c.Send("\r\n0\r\n\r\n")
			}
			if a := c.Response("PUT"); a.Status != 413 || time.Since(start) != 0 {
				t.Errorf("status %d after %v", a.Status, time.Since(start))
			}
		})
	}
}

// The same over HTTP/2. curl treats the end of a stream to which it is still writing as an error.
func TestRejectedStreamIsDrained(t *testing.T) {
	addr := serveTest(t, newTestAPI(&fakeBackend{}, testLimits()))
	client := rawhttp.HTTP2Client(t)
	for target, status := range map[string]int{"/k": 413, "/k?nonsense": 400} {
		body := strings.NewReader(strings.Repeat("v", 7_000_000))
		resp, err := client.Do(requestTo(t, "PUT", addr, target, io.NopCloser(body)))
		if err != nil {
			t.Fatal(err)
		}
		resp.Body.Close()
		if resp.StatusCode != status || body.Len() > 0 {
			t.Errorf("%s: status %d while %d bytes were still to be sent", target, resp.StatusCode, body.Len())
		}
	}
}

func TestLargeBuffersAreNotKept(t *testing.T) {
	h := newTestAPI(&fakeBackend{}, testLimits()).Handler.(*httpAPI)
	for range 20 {
		large := make([]byte, 0, maxPooledBuffer+1)
		h.buffers.put(&large)
		if got := h.buffers.get(); cap(*got) > maxPooledBuffer {
			t.Fatalf("the pool keeps a buffer of %d bytes", cap(*got))
		}
	}
}

// A body that is not needed delays the response only for a limited time.
func TestUnwantedSlowBody(t *testing.T) {
	for _, request := range []string{"GET /k HTTP/1.1\r\nContent-Length: 10", "GET /k HTTP/1.1\r\nTransfer-Encoding: chunked",
		"PUT /k?nonsense HTTP/1.1\r\nContent-Length: 10", "DELETE /v1/kv/k HTTP/1.1\r\nContent-Length: 10"} {
		synctest.Test(t, func(t *testing.T) {
			c := pipeServer(t, newTestAPI(&fakeBackend{}, testLimits()))
			start := time.Now()
			c.Send(request + "\r\nHost: h\r\n\r\n")
			a := c.Response("GET")
			if took := time.Since(start); took > drainTime || !a.Closes {
				t.Errorf("%q: %d after %v, closes %v", request, a.Status, took, a.Closes)
			}
		})
	}
}
