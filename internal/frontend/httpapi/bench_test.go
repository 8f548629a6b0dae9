package httpapi

import (
	"bufio"
	"bytes"
	"context"
	"io"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"go.uber.org/zap"

	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/frontend"
	"pontoon/internal/testing/rawhttp"
)

// benchBackend does nothing, so that only this package is measured.
type benchBackend struct {
	*referenceBackend
	entry record.Entry
}

func (b *benchBackend) Propose(context.Context, *kv.Command) (kv.Result, error) {
	return kv.Result{Revision: 123456, Entry: record.Entry{ModRevision: 123456}}, nil
}

func (b *benchBackend) Get(context.Context, string, frontend.ReadOptions) (record.Entry, int64, error) {
	return b.entry, 123456, nil
}

// doNothing is the minimum that a server can do for the same calls.
func doNothing(value []byte) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodPut {
			w.WriteHeader(http.StatusNoContent)
			return
		}
		w.Write(value)
	})
}

func benchHandlers() map[string]http.Handler {
	value := bytes.Repeat([]byte("v"), 256)
	reg := prometheus.NewRegistry()
	b := &benchBackend{
		referenceBackend: newFaultyReference(&fakeBackend{}),
		entry:            record.Entry{Value: value, CreateRevision: 1234, ModRevision: 123456, Version: 12},
	}
	who := anybody(b)
	return map[string]http.Handler{
		"api":     New(b, testHandlers, testLimits(), who, NewMetrics(reg, who), reg, zap.NewNop()),
		"nothing": doNothing(value),
	}
}

func benchmarkSocket(b *testing.B, request, end string) {
	for name, h := range benchHandlers() {
		b.Run(name, func(b *testing.B) {
			c := rawhttp.Dial(b, serveTest(b, h))
			c.SetDeadline(time.Time{})
			raw := []byte(request)
			b.ReportAllocs()
			for b.Loop() {
				if _, err := c.Write(raw); err != nil {
					b.Fatal(err)
				}
				readAnswer(b, c.Reader, end)
			}
		})
	}
}

// readAnswer skips one response without allocating: its header, and then a body of known size.
func readAnswer(b *testing.B, r *bufio.Reader, body string) {
	for {
		line, err := r.ReadSlice('\n')
		if err != nil {
			b.Fatal(err)
		}
		if len(line) == 2 {
			break
		}
	}
	if _, err := r.Discard(len(body)); err != nil {
		b.Fatal(err)
	}
}

func BenchmarkPut(b *testing.B) {
	benchmarkSocket(b, "PUT /bench-key HTTP/1.1\r\nHost: h\r\nAccept: */*\r\nContent-Length: 256\r\n\r\n"+strings.Repeat("v", 256), "")
}

func BenchmarkGet(b *testing.B) {
	benchmarkSocket(b, "GET /bench-key HTTP/1.1\r\nHost: h\r\nAccept: */*\r\n\r\n", strings.Repeat("v", 256))
}

// nullWriter is a ResponseWriter that costs only its header map.
type nullWriter struct{ h http.Header }

func (w *nullWriter) Header() http.Header             { return w.h }
func (w *nullWriter) Write(p []byte) (int, error)     { return len(p), nil }
func (w *nullWriter) WriteHeader(int)                 {}
func (w *nullWriter) SetReadDeadline(time.Time) error { return nil }

func BenchmarkHandler(b *testing.B) {
	h := benchHandlers()["api"]
	for _, method := range []string{"GET", "PUT"} {
		b.Run(method, func(b *testing.B) {
			body := bytes.NewReader(bytes.Repeat([]byte("v"), 256))
			r := httptest.NewRequest(method, "/bench-key", io.NopCloser(body))
			r.ContentLength = 256
			if method == "GET" {
				r.Body, r.ContentLength = http.NoBody, 0
			}
			w := &nullWriter{http.Header{}}
			b.ReportAllocs()
			for b.Loop() {
				clear(w.h)
				body.Seek(0, io.SeekStart)
				h.ServeHTTP(w, r)
			}
		})
	}
}
