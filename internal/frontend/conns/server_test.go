package conns

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/testing/rawhttp"
)

const (
	plainGet = "GET /k HTTP/1.1\r\nHost: h\r\n\r\n"
	plainPut = "PUT /k HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\nhello"
)

// servePipes serves h on in-memory connections, inside a synctest bubble.
func servePipes(t *testing.T, h http.Handler) (*Server, *rawhttp.PipeListener) {
	l, srv := rawhttp.NewPipeListener(), NewServer(h, zap.NewNop())
	go srv.Serve(NewBoundedListener(l, 10))
	t.Cleanup(func() { srv.Close() })
	return srv, l
}

// pipeServer serves h on one in-memory connection.
func pipeServer(t *testing.T, h http.Handler) *rawhttp.Conn {
	_, l := servePipes(t, h)
	return l.Dial(t)
}

// Shutdown refuses new connections at once, serves open ones during the grace period, then closes the idle ones, and
// waits for requests in progress.
func TestShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, l := servePipes(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodPut {
				time.Sleep(time.Second) // a slow request
			}
		}))
		unused, partial, idle, late, busy := l.Dial(t), l.Dial(t), l.Dial(t), l.Dial(t), l.Dial(t)
		partial.Send(plainGet[:20])
		idle.Send(plainGet)
		idle.Response("GET")
		busy.Send(plainPut)
		start, done := time.Now(), make(chan error)
		wantEnd := func(name string, c *rawhttp.Conn, want time.Duration) {
			if rest, _ := io.ReadAll(c.Reader); len(rest) > 0 || time.Since(start) != want {
				t.Errorf("the %s connection ended after %v with %q, want %v", name, time.Since(start), rest, want)
			}
		}
		go func() { done <- srv.Shutdown(t.Context()) }()
		time.Sleep(shutdownGrace / 2) // the server is still shutting down
		if l.Dial(t) != nil {
			t.Error("a new connection was accepted")
		}
		late.Send(plainGet)
		if a := late.Response("GET"); a.Status != http.StatusOK || !a.Closes {
			t.Errorf("a request during the grace period: %+v", a)
		}
		wantEnd("late", late, shutdownGrace/2)
		wantEnd("unused", unused, shutdownGrace)
		wantEnd("partial", partial, shutdownGrace)
		wantEnd("idle", idle, shutdownGrace)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second/2)
		defer cancel()
		if err := srv.Shutdown(ctx); !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("Shutdown with a request in progress: %v", err)
		}
		if a := busy.Response("PUT"); a.Status != http.StatusOK || !a.Closes {
			t.Errorf("the request in progress: %+v", a)
		}
		if err := <-done; err != nil {
			t.Errorf("Shutdown: %v", err)
		}
	})
}

// Both protocols work with TLS, and the limit on HTTP/2 headers sees the decrypted frames.
func TestServerOverTLS(t *testing.T) {
	certified := httptest.NewTLSServer(nil)
	defer certified.Close()
	l, err := Listen("127.0.0.1:0", "--listen-client", 4)
	if err != nil {
		t.Fatal(err)
	}
	srv := NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		id := r.Context().Value(connKey{}).(connID)
		if id.tls == nil || id.conn.http2.Load() != (r.ProtoMajor == 2) {
			t.Errorf("%s: TLS state %v, frames are inspected: %v", r.Proto, id.tls, id.conn.http2.Load())
		}
	}), zap.NewNop())
	defer srv.Close()
	settings := &tls.Config{Certificates: certified.TLS.Certificates, NextProtos: []string{"h2", "http/1.1"}}
	go srv.Serve(tls.NewListener(l, settings))
	for _, http2 := range []bool{false, true} {
		tr := &http.Transport{ForceAttemptHTTP2: http2, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}}
		defer tr.CloseIdleConnections()
		resp, err := (&http.Client{Transport: tr}).Get("https://" + l.Addr().String())
		if err != nil || (resp.ProtoMajor == 2) != http2 {
			t.Fatalf("HTTP/2 %v: %v, %v", http2, resp, err)
		}
		resp.Body.Close()
	}
}
