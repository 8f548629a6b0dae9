package httpapi

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/testing/rawhttp"
)

func TestLongPoll(t *testing.T) {
	for _, row := range []struct {
		name    string
		match   string // If-None-Match
		query   string
		wait    int
		do      func(*referenceBackend) // called after one second
		status  int
		took    time.Duration
		revised string // Kv-Revision
	}{
		{"differs", `"1"`, "", 30, nil, 200, 0, "3"},
		{"changes", `"3"`, "", 30, func(b *referenceBackend) { b.do(put("k", "new")) }, 200, time.Second, "4"},
		{"another key changes", `"3"`, "", 2, func(b *referenceBackend) { b.do(put("kk", "new")) }, 304, 2 * time.Second, "4"},
		{"is over", `"3"`, "", 30, nil, 304, 30 * time.Second, "3"},
		{"is over at once", `"3"`, "", 0, nil, 304, 0, "3"},
		{"longer than the default deadline", `"3"`, "", 60, nil, 304, time.Minute, "3"},
		{"timeout is earlier", `"3"`, "?timeout=3s", 30, nil, 304, 3 * time.Second, "3"},
		{"timeout is later", `"3"`, "?timeout=50s", 30, nil, 304, 30 * time.Second, "3"},
		{"deleted", `"3"`, "", 30, func(b *referenceBackend) { b.do(del("k")) }, 404, time.Second, ""},
		{"any", `*`, "", 30, func(b *referenceBackend) { b.do(del("k")) }, 404, time.Second, ""},
		{"any, and it changes", `*`, "", 3, func(b *referenceBackend) { b.do(put("k", "new")) }, 304, 3 * time.Second, "4"},
		{"exists", `"0"`, "", 30, nil, 200, 0, "3"},
		{"several", `"2", "3", "4"`, "", 3, func(b *referenceBackend) { b.do(put("k", "new")) }, 304, 3 * time.Second, "4"},
		{"stops", `"3"`, "", 30, func(b *referenceBackend) { b.Hub.Close() }, 304, time.Second, "3"},
		{"unavailable", `"3"`, "", 30, func(b *referenceBackend) { b.Trouble.Store(errs.Outdated) }, 503, time.Second, ""},
		{"unavailable, but stale", `"3"`, "?consistency=stale", 30,
			func(b *referenceBackend) { b.Trouble.Store(errs.Outdated) }, 304, 30 * time.Second, "3"},
		{"lost", `"3"`, "", 30, func(b *referenceBackend) { b.Hub.Lost() }, 304, time.Second, "3"},
	} {
		t.Run(row.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l := testLimits()
				l.MaxInFlight = 1
				h, b := newReferenceAPI(t, l)
				b.do(put("other", ""), put("k", "old"), put("k", "newer"))
				c := pipeServer(t, h)
				start := time.Now()
				c.SetDeadline(start.Add(time.Hour))
				c.Send(fmt.Sprintf("GET /v1/kv/k%s HTTP/1.1\r\nHost: h\r\nIf-None-Match: %s\r\nPrefer: wait=%d\r\n\r\n",
					row.query, row.match, row.wait))
				synctest.Wait()
				if n := h.inFlight.Load(); n != 0 {
					t.Errorf("the long poll holds %d slots while it is waiting", n)
				}
				if row.took > 0 && (h.metrics.watchers.Load() != 1 || b.Hub.Len() != 1) {
					t.Error("the long poll does not count as a watcher")
				}
				if row.do != nil {
					time.Sleep(time.Second) // the request is waiting
					row.do(b)
				}
				a := c.Response("GET")
				if took := time.Since(start); a.Status != row.status || took != row.took {
					t.Errorf("the long poll returns %d after %v, want %d after %v",
						a.Status, took, row.status, row.took)
				}
				if got := a.Header.Get("Kv-Revision"); row.revised != "" && got != row.revised {
					t.Errorf("Kv-Revision is %q, want %s", got, row.revised)
				}
				if n := int64(b.Hub.Len()) + h.metrics.watchers.Load(); n != 0 {
					t.Errorf("%d watchers are left", n)
				}
			})
		})
	}
}

// If-None-Match: "0" waits until the key exists.
func TestLongPollForCreation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, b := newReferenceAPI(t, testLimits())
		c := pipeServer(t, h)
		c.Send("GET /v1/kv/k HTTP/1.1\r\nHost: h\r\nAccept: application/json\r\nIf-None-Match: \"0\"\r\nPrefer: wait=5\r\n\r\n")
		time.Sleep(time.Second) // the request is waiting
		b.do(put("k", "here"))
		a := c.Response("GET")
		if a.Status != 200 || a.Header.Get("ETag") != `"1"` || !strings.Contains(a.Body, `"value":"here"`) {
			t.Errorf(`the long poll returns %d with ETag %s and %s, want 200 with ETag "1" and the new value`,
				a.Status, a.Header.Get("ETag"), a.Body)
		}
		b.do(del("k"))
		start := time.Now()
		c.Send("GET /v1/kv/k HTTP/1.1\r\nHost: h\r\nIf-None-Match: \"0\"\r\nPrefer: wait=5\r\n\r\n")
		if a := c.Response("GET"); a.Status != 404 || time.Since(start) != 5*time.Second {
			t.Errorf("a long poll for a deleted key returns %d after %v, want 404 after 5s",
				a.Status, time.Since(start))
		}
		c.Send("GET /v1/kv/k HTTP/1.1\r\nHost: h\r\nIf-None-Match: \"7\"\r\nPrefer: wait=5\r\n\r\n")
		start = time.Now()
		if a := c.Response("GET"); a.Status != 404 || time.Since(start) != 0 {
			t.Errorf("an absent key must match only 0: %d after %v", a.Status, time.Since(start))
		}
	})
}

func TestLongPollClientLeaves(t *testing.T) {
	h, b := newReferenceAPI(t, testLimits())
	b.do(put("k", "v"))
	finished, entered := make(chan struct{}), make(chan struct{})
	addr := serveTest(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		close(entered)
		h.ServeHTTP(w, r)
		close(finished)
	}))
	c := rawhttp.Dial(t, addr)
	c.Send("GET /k HTTP/1.1\r\nHost: h\r\nIf-None-Match: \"1\"\r\nPrefer: wait=60\r\n\r\n")
	<-entered
	c.Close()
	<-finished
	if n := b.Hub.Len(); n != 0 {
		t.Errorf("%d watchers are left", n)
	}
	if text := metricsText(t, h); !strings.Contains(text, `code="499"`) {
		t.Error("the client is not counted as disconnected")
	}
}

// The read before the wait is as recent as the client requested.
func TestLongPollReadFails(t *testing.T) {
	h, b := newReferenceAPI(t, testLimits())
	b.Unconfirmed = errs.NoLeader
	a := rawhttp.Exchange(t, serveTest(t, h), "GET", "/k", "If-None-Match: \"1\"\r\nPrefer: wait=60\r\n", "")
	if a.Status != 503 {
		t.Errorf("status %d", a.Status)
	}
	// A failed read does not mean that the key is missing, so it does not start a wait for its creation.
	if a := ask(t, h, "GET", "/k", "", `If-None-Match: "0"`, "Prefer: wait=1"); a.Status != 503 {
		t.Errorf("waiting for creation: status %d", a.Status)
	}
}

// The time that a long poll waits does not count as latency.
func TestLongPollLatency(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, _ := newReferenceAPI(t, testLimits())
		c := pipeServer(t, h)
		c.Send("GET /v1/kv/k HTTP/1.1\r\nHost: h\r\nIf-None-Match: \"0\"\r\nPrefer: wait=5\r\n\r\n")
		c.Response("GET")
		synctest.Wait()
		const want = `pontoon_http_request_duration_seconds_bucket{method="GET",route="/v1/kv/{key}",le="1"} 1`
		if got := ask(t, h, "GET", "/metrics", "").Body; !strings.Contains(got, want) {
			t.Errorf("the metrics are\n%s\nwant %s", got, want)
		}
	})
}
