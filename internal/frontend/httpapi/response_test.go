package httpapi

import (
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/internal/base/metrics"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/kvjson"
	"pontoon/internal/data/record"
)

// hookedWriter calls write before each write, and abort when a handler sets a deadline.
type hookedWriter struct {
	countingWriter
	write, abort func()
}

func (w *hookedWriter) Header() http.Header              { return http.Header{} }
func (w *hookedWriter) Write(p []byte) (int, error)      { w.write(); return w.countingWriter.Write(p) }
func (w *hookedWriter) SetWriteDeadline(time.Time) error { w.abort(); return nil }

// Reads rebuild only the archived values that they send, reserve memory for them, and stop if the client has left.
func TestArchivedValues(t *testing.T) {
	const size, versions = 256 << 10, 40
	l := testLimits()
	l.DefaultTimeout = time.Minute
	h, b := newReferenceAPI(t, l)
	b.do(kv.Command{Op: kv.OpLimitHistory, Limits: &history.Limits{Total: 256 << 20, Block: 512 << 10, Recent: 64 << 10}})
	for range versions {
		b.do(put("k", strings.Repeat("v", size)))
	}
	fillMany(b, 2*replayEvents)
	b.OnSubscribe = func() error { t.Error("a replay continued without its client"); return nil }
	left, leave := context.WithCancel(t.Context())
	leave()
	for target, want := range map[string][2]int{ // the number of values that are sent, and that are reserved
		"kv/k?revision=2": {1, 1}, "kv/k?history=1000": {versions, 2}, "kv?revision=2&keys=true": {0, 1},
		"watch?prefix=key-0000&from=1": {0, 0}, "watch?key=k&from=1&prev=true": {2*versions - 1, 2},
	} {
		reserved := 0
		w := &hookedWriter{write: func() { reserved = max(reserved, int(l.Memory.Responses.Used())) }}
		h.ServeHTTP(w, httptest.NewRequestWithContext(left, "GET", "/v1/"+target, nil))
		if got := [2]int{w.bytes / size, reserved / size}; got != want || l.Memory.Responses.Used() != 0 {
			t.Errorf("%s: %v, want %v; %d bytes are still reserved", target, got, want, l.Memory.Responses.Used())
		}
	}
}

// A response that waits for its client is aborted only if it holds old data and memory is low.
func TestHeldData(t *testing.T) {
	for _, target := range []string{"kv", "kv/k?history=1", "watch?initial=true", "watch?from=1"} {
		for _, tt := range []struct{ maxHeap, drop int64 }{{1, 3}, {1, 2}, {1 << 50, 3}, {1, 0}, {1 << 50, 0}} {
			synctest.Test(t, func(t *testing.T) {
				l := testLimits()
				l.MaxHeap, l.AbortLog = tt.maxHeap, zap.NewNop()
				h, b := newReferenceAPI(t, l)
				b.do(put("k", strings.Repeat("v", pieceBytes)), put("a", ""))
				stuck, abort := context.WithCancel(t.Context())
				w := &hookedWriter{write: func() { <-stuck.Done() }, abort: abort}
				go h.ServeHTTP(w, httptest.NewRequestWithContext(stuck, "GET", "/v1/"+target, nil))
				time.Sleep(time.Second)
				b.do(put("k", ""), put("a", ""), kv.Command{Op: kv.OpDropHistory, Revision: tt.drop})
				b.Loading.Store(tt.drop == 0) // instead of dropping the history
				time.Sleep(time.Second)
				if aborted := stuck.Err() != nil; aborted != (tt.maxHeap == 1 && tt.drop != 2) {
					t.Errorf("%s with %+v: aborted is %v", target, tt, aborted)
				}
			})
		}
	}
}

// slowClient takes some time for each write, unless it is disconnected.
type slowClient struct {
	*httptest.ResponseRecorder
	delay        time.Duration
	disconnected chan struct{}
}

func (w slowClient) Write(p []byte) (int, error) {
	select {
	case <-time.After(w.delay):
		return w.ResponseRecorder.Write(p)
	case <-w.disconnected:
		return 0, io.ErrClosedPipe
	}
}

func (w slowClient) SetWriteDeadline(time.Time) error {
	close(w.disconnected)
	return nil
}

// An export that holds old data is aborted only if memory is low. A client that is still reading learns why.
func TestExportGivesWayToWrites(t *testing.T) {
	for _, tt := range []struct {
		maxHeap int64
		delay   time.Duration
		want    string // a regular expression for the body
		panics  any
	}{
		{1 << 50, 300 * time.Millisecond, `\n{"end":true.*\n$`, nil},
		{1, 300 * time.Millisecond, `}\n{"type":.*old values.*"memory_low".*\n$`, http.ErrAbortHandler},
		{1, time.Minute, `^$`, http.ErrAbortHandler},
	} {
		synctest.Test(t, func(t *testing.T) {
			l := testLimits()
			l.MaxHeap = tt.maxHeap
			l.AbortLog = zap.NewNop()
			h, b := newReferenceAPI(t, l)
			value := strings.Repeat("v", pieceBytes)
			b.do(put("a", value), put("b", value), put("c", value))
			time.AfterFunc(150*time.Millisecond, func() { b.do(put("c", ""), kv.Command{Op: kv.OpEraseHistory}) })

			w := slowClient{httptest.NewRecorder(), tt.delay, make(chan struct{})}
			defer func() {
				body := w.Body.String()
				if got := recover(); got != tt.panics || !regexp.MustCompile(tt.want).MatchString(body) {
					t.Errorf("%+v: ended with %v after %q", tt, got, body[max(0, len(body)-400):])
				}
			}()
			r := httptest.NewRequest("GET", "/v1/kv", nil)
			r.Header.Set("Accept", "application/x-ndjson")
			h.ServeHTTP(w, r)
		})
	}
}

// pieceWriter receives a response and records its largest write.
type pieceWriter struct {
	h       http.Header
	largest int
	body    bytes.Buffer
	cancel  func() // ends a watch when the response is complete; nil for other calls
}

func (w *pieceWriter) Header() http.Header { return w.h }
func (w *pieceWriter) WriteHeader(int)     {}
func (w *pieceWriter) Write(p []byte) (int, error) {
	w.largest = max(w.largest, len(p))
	return w.body.Write(p)
}
func (w *pieceWriter) FlushError() error {
	if w.cancel != nil && w.body.Len() > 0 {
		w.cancel()
	}
	return nil
}

// While a slow client reads a large value, only one piece of its text is in memory. Together, the pieces are the same
// text as if it had been encoded at once.
func TestLargeResponsesAreWrittenInParts(t *testing.T) {
	for _, unit := range []string{"\x00", "x", "\xff", "\"", "ü", "日本", "a\nb"} {
		h, b := newReferenceAPI(t, testLimits())
		e := record.Entry{Key: "k", Value: []byte(strings.Repeat(unit, (1<<18)/len(unit))), CreateRevision: 1, ModRevision: 1, Version: 1}
		b.do(put("k", string(e.Value)))
		entry := kvjson.Entry(&e)
		for _, row := range []struct{ method, target, accept, body string }{
			{"GET", "/v1/kv/k", "application/json", ""},
			{"GET", "/v1/kv", "", ""},
			{"GET", "/v1/kv", "application/x-ndjson", ""},
			{"GET", "/v1/kv/k?history=1", "", ""},
			{"POST", "/v1/txn", "", `{"then":[{"get":{"key":"k"}}]}`},
			{"GET", "/v1/watch?initial=true", "", ""},
			{"GET", "/v1/watch?from=1", "", ""},
		} {
			ctx, cancel := context.WithCancel(t.Context())
			r := httptest.NewRequestWithContext(ctx, row.method, row.target, strings.NewReader(row.body))
			r.Header.Set("Accept", row.accept)
			w := &pieceWriter{h: http.Header{}}
			if strings.Contains(row.target, "watch") {
				w.cancel = cancel
			}
			h.ServeHTTP(w, r)
			cancel()
			if text := entry.AppendJSON(nil); !bytes.Contains(w.body.Bytes(), text) {
				t.Errorf("%s of %q has %d bytes, which do not encode the entry: %.60q",
					row.target, unit, w.body.Len(), w.body.Bytes())
			}
			if w.largest > maxPooledBuffer {
				t.Errorf("%s of %q: a piece of %d bytes", row.target, unit, w.largest)
			}
		}
	}
}

// A response that has begun cannot report that it lacks memory, but the operator sees the refusal.
func TestAbortedHistoryIsLogged(t *testing.T) {
	core, logs := observer.New(zap.WarnLevel)
	l := testLimits()
	l.Refusals = metrics.NewRefusals(nil, zap.New(core))
	h, b := newReferenceAPI(t, l)
	b.do(put("k", strings.Repeat("v", 2*smallResponse)))
	for range 2 * pieceBytes / 1000 { // these versions need no reservation, and fill the first piece
		b.do(put("k", strings.Repeat("v", 1000)))
	}
	l.Memory.Responses.Force("", l.Memory.Responses.Limit)

	defer func() {
		if got := recover(); got != http.ErrAbortHandler {
			t.Errorf("the handler ended with %v, want it to abort", got)
		}
		if got := logs.FilterMessageSnippet("response_memory").Len(); got != 1 {
			t.Errorf("%d log messages name response_memory, want 1", got)
		}
	}()
	h.ServeHTTP(httptest.NewRecorder(), httptest.NewRequest("GET", "/v1/kv/k?history=1000", nil))
}

// A watch that replays large values waits for memory beyond the request timeout, and gives it up if its client is
// frozen.
func TestReplayWaitsForMemory(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := testLimits()
		h, b := newReferenceAPI(t, l)
		b.do(kv.Command{Op: kv.OpLimitHistory, Limits: &history.Limits{Total: 256 << 20, Block: 512 << 10, Recent: 64 << 10}})
		const versions = 10
		for range versions {
			b.do(put("k", strings.Repeat("v", 256<<10)))
		}
		budget := &l.Memory.Responses
		budget.Force("", budget.Limit)
		w, _ := watchPipe(t, h, "?key=k&from=1", "")
		time.AfterFunc(2*l.DefaultTimeout, func() { budget.Release("", budget.Limit) })
		began := time.Now()
		for i := range versions {
			if _, ok := w.next(); !ok {
				t.Fatalf("the watch ended after %d changes, want %d", i, versions)
			}
		}
		if waited := time.Since(began); waited < 2*l.DefaultTimeout {
			t.Errorf("the watch waited for %v, want it to wait until there is memory", waited)
		}

		watchPipe(t, h, "?key=k&from=1", "")
		synctest.Wait()
		began = time.Now()
		err := budget.Reserve(t.Context(), "", budget.Limit)
		if waited := time.Since(began); err != nil || waited.Round(time.Second) != 3*time.Second {
			t.Errorf("alongside a frozen watch, a reservation returned %v after %v, want success after 3s", err, waited)
		}
	})
}
