package httpapi

import (
	"context"
	"fmt"
	"net/http/httptest"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend"
)

// delayedBackend delays writes, and reads other than those of a single key.
type delayedBackend struct{ Backend }

func (b delayedBackend) Propose(ctx context.Context, c *kv.Command) (kv.Result, error) {
	time.Sleep(time.Second)
	return b.Backend.Propose(ctx, c)
}

func (b delayedBackend) Read(
	ctx context.Context, o frontend.ReadOptions, kind replica.ReadKind, f func(*kv.View) error,
) error {
	time.Sleep(time.Second)
	return b.Backend.Read(ctx, o, kind, f)
}

// The log names slow requests and their keys, but no values, and nothing that waits by design.
func TestSlowRequestsAreLogged(t *testing.T) {
	const sender = "from:192.0.2.1:1234"
	for _, tt := range []struct {
		method, target, body, header string
		want                         string // the start of the line's fields; empty if there must be no line
	}{
		{"PUT", "/v1/kv/a%0Ab", "private", "", "call:PUT /v1/kv/{key} " + sender + " key:a%0Ab token:anonymous took:1s"},
		{"GET", "/v1/kv?prefix=c/", "", "", "call:GET /v1/kv " + sender + " range:[c/ c0] response_bytes:"},
		{"POST", "/v1/txn", `{"then":[{"put":{"key":"d","value":"private"}}]}`, "", "call:POST /v1/txn " + sender + " key:d "},
		{"GET", "/v1/kv/k", "", "", ""},
		{"GET", "/v1/kv/k", "", "Prefer: wait=2\nIf-None-Match: *", ""},
		{"GET", "/v1/kv", "", "Accept: application/x-ndjson", ""},
		{"POST", "/v1/kv", `{"key":"a","value":"private"}` + "\n", "", ""},
	} {
		synctest.Test(t, func(t *testing.T) {
			core, logs := observer.New(zap.WarnLevel)
			limits := testLimits()
			limits.SlowLog = frontend.NewSlowLog(zap.New(core), 0)
			f := &fakeBackend{}
			b := newFaultyReference(f)
			b.do(put("k", "value"))
			r := httptest.NewRequest(tt.method, "http://localhost"+tt.target, strings.NewReader(tt.body))
			for line := range strings.Lines(tt.header) {
				name, value, _ := strings.Cut(strings.TrimSpace(line), ": ")
				r.Header.Set(name, value)
			}
			w := httptest.NewRecorder()
			newTestAPIOver(delayedBackend{b}, f, limits).ServeHTTP(w, r)

			got := ""
			for _, line := range logs.All() {
				got += strings.TrimPrefix(fmt.Sprint(line.ContextMap()), "map[")
			}
			matches := strings.HasPrefix(got, tt.want) && logs.Len() == min(len(tt.want), 1)
			if w.Code >= 400 || !matches || strings.Contains(got, "private") {
				t.Errorf("%s %s returned %d and logged %q, want success and %q", tt.method, tt.target, w.Code, got, tt.want)
			}
		})
	}
}
