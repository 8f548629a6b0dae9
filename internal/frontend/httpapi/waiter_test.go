package httpapi

import (
	"net/http"
	"testing"

	"go.uber.org/zap"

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
