package httpapi

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/conns"
	"pontoon/internal/testing/rawhttp"
)

// This file tests requests that wait: their slots, their deadlines, and clients that leave.

// After a small body was rejected, the connection can still be used.
func TestConnectionSurvivesErrors(t *testing.T) {
	l := testLimits()
	l.MaxValueBytes = 10
	c := rawhttp.Dial(t, serveTest(t, newTestAPI(&fakeBackend{}, l)))
	for _, row := range []struct {
		request string
		status  int
	}{
		{"PUT /k HTTP/1.1\r\nHost: h\r\nContent-Length: 3000\r\n\r\n" + strings.Repeat("v", 3000), 413},
		{"PUT /k?x HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\n\r\nabc", 400},
		{"GET /k HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\n\r\nabc", 200},
		{"PATCH /k HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\n\r\nabc", 405},
		{"PUT /k HTTP/1.1\r\nHost: h\r\nContent-Length: 3\r\n\r\nabc", 204},
	} {
		c.Send(row.request)
		if a := c.Response("PUT"); a.Status != row.status || a.Closes {
			t.Errorf("%.20q: status %d, closes %v; want %d", row.request, a.Status, a.Closes, row.status)
		}
	}
}

func TestDeadlineReachesTheStore(t *testing.T) {
	for query, want := range map[string]time.Duration{"": 5 * time.Second, "?timeout=2s": 2 * time.Second,
		"?timeout=1m0s": time.Minute} {
		var left time.Duration
		f := &fakeBackend{onGet: func(ctx context.Context) error {
			until, _ := ctx.Deadline()
			left = time.Until(until)
			return nil
		}}
		rawhttp.Exchange(t, serveTest(t, newTestAPI(f, testLimits())), "GET", "/k"+query, "", "")
		if left > want || left < want-time.Second {
			t.Errorf("%q: %v left, want %v", query, left, want)
		}
	}
}

func TestStoreRunsOutOfTime(t *testing.T) {
	f := &fakeBackend{onGet: func(ctx context.Context) error { <-ctx.Done(); return fmt.Errorf("get: %w", ctx.Err()) }}
	a := rawhttp.Exchange(t, serveTest(t, newTestAPI(f, testLimits())), "GET", "/k?timeout=10ms", "Accept: application/json\r\n", "")
	p := problemOf(t, a)
	if a.Status != 504 || p.Code != api.CodeCommitTimeout || p.Outcome != api.OutcomeUnknown {
		t.Errorf("a read that times out returns %d %s, want 504, %s and an unknown outcome",
			a.Status, a.Body, api.CodeCommitTimeout)
	}
	if p.Leader != 2 {
		t.Errorf("the error names the leader %d, want 2", p.Leader)
	}
}

func TestInFlightBound(t *testing.T) {
	l := testLimits()
	l.MaxInFlight = 2
	entered, leave := make(chan bool, 2), make(chan bool)
	f := &fakeBackend{onPut: func(context.Context, string, []byte) { entered <- true; <-leave }}
	h := newTestAPI(f, l)
	addr := serveTest(t, h)
	waiting := []*rawhttp.Conn{rawhttp.Dial(t, addr), rawhttp.Dial(t, addr)}
	for _, c := range waiting {
		c.Send("PUT /k HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\nv")
		<-entered
	}
	for _, call := range []string{"PUT /k", "GET /k", "DELETE /v1/kv/k", "DELETE /3", "POST /v1/members/3/promote"} {
		method, target, _ := strings.Cut(call, " ")
		a := rawhttp.Exchange(t, addr, method, target, "Accept: application/json\r\n", "")
		if p := problemOf(t, a); a.Status != 429 || p.Outcome != api.OutcomeNotApplied || a.Header.Get("Retry-After") != "1" {
			t.Errorf("%s without a free slot returns %d %s with Retry-After %q, want 429, not_applied, Retry-After 1",
				call, a.Status, a.Body, a.Header.Get("Retry-After"))
		}
	}
	for _, target := range []string{"/livez", "/readyz", "/metrics", "/v1/status", "/v1/members"} {
		a := rawhttp.Exchange(t, addr, "GET", target, "", "")
		if a.Status != 200 {
			t.Errorf("GET %s without a free slot returns %d %s, want 200", target, a.Status, a.Body)
		}
		const gauge = "pontoon_http_requests_in_flight 2\n"
		if target == "/metrics" && !strings.Contains(a.Body, gauge) {
			t.Errorf("the metrics are\n%swant them to contain %q", a.Body, gauge)
		}
	}
	close(leave)
	for _, c := range waiting {
		if a := c.Response("PUT"); a.Status != 204 {
			t.Errorf("a write that was waiting returns %d, want 204", a.Status)
		}
	}
	if a := rawhttp.Exchange(t, addr, "PUT", "/k", "", "v"); a.Status != 204 || h.inFlight.Load() != 0 {
		t.Errorf("a later write returns %d and leaves %d requests in flight, want 204 and 0",
			a.Status, h.inFlight.Load())
	}
}

// slotWatcher checks that no slot is held while a response is written.
type slotWatcher struct {
	http.ResponseWriter
	inFlight *atomic.Int64
	during   int64
}

func (w *slotWatcher) Write(p []byte) (int, error) {
	w.during = w.inFlight.Load()
	return w.ResponseWriter.Write(p)
}

func TestSlotIsFreeWhileValueIsWritten(t *testing.T) {
	h := newTestAPI(&fakeBackend{}, testLimits())
	w := &slotWatcher{ResponseWriter: httptest.NewRecorder(), inFlight: h.inFlight, during: -1}
	h.ServeHTTP(w, httptest.NewRequest("GET", "/k", nil))
	if w.during != 0 {
		t.Errorf("%d slots held while writing", w.during)
	}
}

func TestPanicReleasesResources(t *testing.T) {
	f := &fakeBackend{onPut: func(context.Context, string, []byte) { panic("boom") }}
	h := newTestAPI(f, testLimits())
	c := rawhttp.Dial(t, serveTest(t, h))
	c.Send("PUT /k HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\nv")
	if rest, err := io.ReadAll(c.Reader); err != nil || len(rest) != 0 {
		t.Errorf("response %q, %v; want a closed connection", rest, err)
	}
	if n := h.inFlight.Load(); n != 0 {
		t.Errorf("%d in flight", n)
	}
	if text := metricsText(t, h); !strings.Contains(text, `pontoon_http_requests_total{code="500",route="/{key}"} 1`) {
		t.Errorf("metrics: %s", text)
	}
}

func metricsText(t *testing.T, h http.Handler) string {
	t.Helper()
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequest("GET", "/metrics", nil))
	return w.Body.String()
}

func TestClientDisconnects(t *testing.T) {
	entered, left := make(chan bool), make(chan error, 1)
	f := &fakeBackend{onPut: func(ctx context.Context, _ string, _ []byte) { entered <- true; <-ctx.Done(); left <- ctx.Err() }}
	h := newTestAPI(f, testLimits())
	finished := make(chan bool)
	addr := serveTest(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { defer close(finished); h.ServeHTTP(w, r) }))
	c := rawhttp.Dial(t, addr)
	c.Send("PUT /k?timeout=10s HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\nv") // calls of 5 s do not watch their client
	<-entered
	c.Close()
	if err := <-left; !errors.Is(err, context.Canceled) {
		t.Errorf("the context of the call: %v, want Canceled", err)
	}
	<-finished
	if text := metricsText(t, h); !strings.Contains(text, `pontoon_http_requests_total{code="499",route="/{key}"} 1`) {
		t.Errorf("metrics: %s", text)
	}
}

// A client that has closed only its sending half, as nc -N does, still reads.
func TestHalfClosedClientGetsResponse(t *testing.T) {
	noticed, entered := make(chan struct{}, 1), make(chan bool, 1)
	f := &fakeBackend{onPut: func(ctx context.Context, _ string, _ []byte) {
		entered <- true
		<-noticed
		if err := ctx.Err(); err != nil {
			t.Errorf("the context of the call has ended: %v", err)
		}
	}}
	h := newTestAPI(f, testLimits())
	addr := serveTest(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		context.AfterFunc(r.Context(), func() { noticed <- struct{}{} }) // net/http reports that the client has left
		h.ServeHTTP(w, r)
	}))
	for _, query := range []string{"?timeout=5s", ""} {
		c := rawhttp.Dial(t, addr)
		c.Send("PUT /k" + query + " HTTP/1.1\r\nHost: h\r\nX-Other: path\r\nContent-Length: 1\r\n\r\nv")
		<-entered
		c.Conn.(*net.TCPConn).CloseWrite()
		if a := c.Response("PUT"); a.Status != 204 {
			t.Errorf("PUT /k%s from a half-closed client returns %d %s, want 204", query, a.Status, a.Body)
		}
	}
}

// healthBackend records the deadline of each health call.
type healthBackend struct {
	*referenceBackend
	left []time.Duration
}

func (b *healthBackend) may(ctx context.Context) {
	until, _ := ctx.Deadline()
	b.left = append(b.left, time.Until(until))
}

func (b *healthBackend) Status(ctx context.Context) api.Status {
	b.may(ctx)
	return b.referenceBackend.Status(ctx)
}
func (b *healthBackend) Checks(ctx context.Context) []frontend.Check {
	b.may(ctx)
	return nil
}
func (b *healthBackend) Live(ctx context.Context) []frontend.Check {
	b.may(ctx)
	return nil
}

// timeout= applies to all calls, including health checks.
func TestHealthKeepsItsTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		for _, path := range []string{"/livez", "/readyz", "/v1/status"} {
			for query, want := range map[string]time.Duration{"": 5 * time.Second, "?timeout=100ms": 100 * time.Millisecond} {
				b := &healthBackend{referenceBackend: newReference(t)}
				h := newTestAPIOver(b, b.fake, testLimits())
				w := httptest.NewRecorder()
				h.ServeHTTP(w, httptest.NewRequestWithContext(t.Context(), "GET", path+query, nil))
				if w.Code != 200 || len(b.left) != 1 || b.left[0] != want {
					t.Errorf("%s%s: %d, remaining time %v, want %v", path, query, w.Code, b.left, want)
				}
			}
		}
	})
}

// The time that a client takes to send an import does not count against the read after its last line.
func TestImportReadHasOwnDeadline(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := newReference(t)
		h := newTestAPIOver(&hooked{Backend: b, onRead: func(ctx context.Context, f func(*kv.View) error,
			inner func(func(*kv.View) error) error) error {
			return errors.Join(ctx.Err(), inner(f))
		}}, b.fake, testLimits())
		c := pipeServer(t, h)
		c.Send("POST /v1/kv HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\n\r\n")
		time.Sleep(testLimits().DefaultTimeout + time.Second) // the body arrives after the default timeout
		c.Send("\n")
		if a := c.Response("POST"); a.Status != 200 {
			t.Errorf("an import whose body arrives late returns %d %s, want 200", a.Status, a.Body)
		}
	})
}

const (
	plainGet = "GET /k HTTP/1.1\r\nHost: h\r\n\r\n"
	plainPut = "PUT /k HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\nhello"
)

// Waiting requests are counted, and rejected above the limit.
func TestInFlightOnConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := testLimits()
		l.MaxInFlight = 1
		leave := make(chan bool)
		a := newTestAPI(&fakeBackend{onGet: func(context.Context) error { <-leave; return nil }}, l)
		first, second := pipeServer(t, a), pipeServer(t, a)
		first.Send(plainGet)
		synctest.Wait()
		if n := a.inFlight.Load(); n != 1 {
			t.Errorf("%d in flight, want 1", n)
		}
		for _, request := range []string{plainGet, plainPut} {
			second.Send(request)
			if got := second.Response("GET"); got.Status != 429 || got.Closes || got.Header.Get("Retry-After") != "1" {
				t.Errorf("%.10q beyond the limit: %+v", request, got)
			}
		}
		close(leave)
		if got := first.Response("GET"); got.Status != 200 {
			t.Errorf("the first: %+v", got)
		}
		second.Send(plainPut)
		if got := second.Response("PUT"); got.Status != 204 || a.inFlight.Load() != 0 {
			t.Errorf("afterwards: %+v, %d in flight", got, a.inFlight.Load())
		}
	})
}

// However many connections clients occupy, health checks are answered, and a new client gets a connection or a 429.
func TestHealthHasSlots(t *testing.T) {
	const most = 3
	limits := testLimits()
	limits.MaxConns = most
	h, _ := newReferenceAPI(t, limits)
	l, err := conns.Listen("127.0.0.1:0", "--listen-client", most)
	if err != nil {
		t.Fatal(err)
	}
	srv := conns.NewServer(h, zap.NewNop())
	go srv.Serve(l)
	defer srv.Close()
	addr := l.Addr().String()
	health := func(after string) {
		t.Helper()
		for _, target := range []string{"/livez", "/readyz"} {
			if a := rawhttp.Exchange(t, addr, "GET", target, "", ""); a.Status != 200 {
				t.Errorf("after %s: %s %d", after, target, a.Status)
			}
		}
	}
	for _, start := range []string{"", "GET /k HT", "POST /v1/txn HTTP/1.1\r\nHost: h\r\nX: ",
		"GET /livez HTTP/1.1\r\nHost: h\r\n\r\n", "GET /k HTTP/1.1\r\nHost: h\r\n\r\n"} {
		for range 2 * conns.HealthSlots {
			rawhttp.Dial(t, addr).Send(start)
		}
		health(strconv.Quote(start))
	}
	for open := 0; open < most; {
		c := rawhttp.Dial(t, addr)
		c.Send("PUT /k HTTP/1.1\r\nHost: h\r\nContent-Length: 1\r\nExpect: 100-continue\r\n\r\n")
		resp, err := http.ReadResponse(c.Reader, nil)
		switch {
		case err != nil:
			t.Fatalf("an upload: %v", err)
		case resp.StatusCode == 100:
			open++
		case resp.StatusCode != 429: // the requests above may still get their responses
			t.Fatalf("an upload: %s", resp.Status)
		}
	}
	for range 2 * conns.HealthSlots {
		rawhttp.Dial(t, addr)
	}
	health("as many uploads as there are slots")
	if a := rawhttp.Exchange(t, addr, "GET", "/k", "", ""); a.Status != 429 || a.Header.Get("Retry-After") == "" {
		t.Errorf("beyond the limit: %+v", a)
	}
}

func TestFloodOfRetriesIsPaused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := testLimits()
		l.MaxInFlight = 0
		c := pipeServer(t, newTestAPI(&fakeBackend{}, l))
		start := time.Now()
		var last rawhttp.Response
		for range conns.MaxRefusalRate + 2 {
			c.Send(plainPut)
			last = c.Response("PUT")
		}
		if got, want := time.Since(start).String(), last.Header.Get("Retry-After")+"s"; got != want {
			t.Errorf("the refused requests took %s, want one pause of %s, as in Retry-After", got, want)
		}
	})
}
