package httpapi

import (
	"net/http"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/data/kv"
	"pontoon/internal/testing/poll"
	"pontoon/internal/testing/rawhttp"
)

// However many clients watch a lock key, the holder can delete it, even with the same token and connection.
func TestWaitersLeaveRoom(t *testing.T) {
	for _, x := range []struct {
		name   string
		http2  bool
		reduce func(*httpAPI)
	}{
		{"connections", false, func(a *httpAPI) { a.limits.MaxConns = 16 }},
		{"streams", true, func(a *httpAPI) { a.limits.MaxConns = 16 }},
		{"memory", true, func(a *httpAPI) { a.limits.Memory.Streams.Limit = 24 * streamBytes }},
	} {
		for _, token := range []string{"ptn_root_r", "ptn_app_s"} {
			t.Run(x.name+"/"+token, func(t *testing.T) {
				h, _ := newSecured(t, zap.NewNop())
				a := h.(*httpAPI)
				x.reduce(a)
				addr := serveTest(t, h)
				client := http.DefaultClient
				if x.http2 {
					client = rawhttp.HTTP2Client(t)
				}
				send := func(method, target string) int {
					r := requestTo(t, method, addr, target, nil)
					r.Header.Set("Authorization", "Bearer "+token)
					resp, err := client.Do(r)
					if err != nil {
						t.Fatal(err)
					}
					t.Cleanup(func() { resp.Body.Close() })
					return resp.StatusCode
				}

				waiters := int64(0)
				for send("GET", "/v1/watch?key=a/1") == http.StatusOK {
					waiters++
				}
				poll.Until(t, "the refused watch to end", func() bool { return a.streams.Load() <= waiters })
				if status := send("DELETE", "/v1/kv/a/1"); status >= 300 || waiters < 5 {
					t.Errorf("with %d waiters, the delete returned %d", waiters, status)
				}
			})
		}
	}
}

// Reads wait for memory and are then served. They are refused before they keep a client from renewing or writing.
func TestLeasesSurviveBurstOfReads(t *testing.T) {
	for _, read := range []struct{ method, target, body string }{
		{"GET", "/v1/kv", ""},
		{"GET", "/k", ""},
		{"GET", "/v1/kv/k?revision=1", ""},
		{"GET", "/v1/kv/k?history=1", ""},
		{"POST", "/v1/txn", `{"then":[{"get":{"prefix":"k"}}]}`},
	} {
		t.Run(read.target, func(t *testing.T) {
			l := testLimits()
			l.DefaultTimeout = poll.Timeout
			l.MaxConns = 32
			l.MaxInFlight = l.MaxConns // all waiting reads resume at once
			h, b := newReferenceAPI(t, l)
			b.do(put("k", strings.Repeat("v", 2*smallResponse)), kv.Command{Op: kv.OpGrant, TTL: time.Hour})
			addr := serveTest(t, h)
			send := func(method, target, body string) int {
				resp, err := http.DefaultClient.Do(requestTo(t, method, addr, target, strings.NewReader(body)))
				if err != nil {
					t.Error(err)
					return 0
				}
				defer resp.Body.Close()
				return resp.StatusCode
			}
			budget := &l.Memory.Responses
			budget.Force("", budget.Limit)

			ended := make(chan int, l.MaxConns+1)
			for sent := 1; len(ended) == 0; sent++ {
				go func() { ended <- send(read.method, read.target, read.body) }()
				poll.Until(t, "the read to wait or end", func() bool { return budget.WaitingClaims()+len(ended) == sent })
			}
			waiting := budget.WaitingClaims()
			if status := <-ended; status != http.StatusTooManyRequests || waiting != 28 {
				t.Errorf("status %d after %d waiting reads, want 429 after 28", status, waiting)
			}
			if used := h.inFlight.Load(); used != 0 {
				t.Errorf("the waiting reads hold %d slots, want 0", used)
			}
			if status := send("PUT", "/v1/leases/1", ""); status != http.StatusOK {
				t.Errorf("the renewal returned %d, want 200", status)
			}
			if status := send("PUT", "/v1/kv/other", ""); status != http.StatusCreated {
				t.Errorf("the write returned %d, want 201", status)
			}

			budget.Release("", budget.Limit)
			for range waiting {
				if status := <-ended; status != http.StatusOK {
					t.Errorf("a waiting read returned %d, want 200", status)
				}
			}
			poll.Until(t, "the memory to be released", func() bool { return budget.Used() == 0 })
		})
	}
}
