package httpd

import (
	"bufio"
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
)

const (
	plainGet = "GET /k HTTP/1.1\r\nHost: h\r\n\r\n"
	plainPut = "PUT /k HTTP/1.1\r\nHost: h\r\nContent-Length: 5\r\n\r\nhello"
)

// servePipes serves h on in-memory connections, inside a synctest bubble. dial returns nil if the listener is closed.
func servePipes(t *testing.T, h http.Handler) (srv *Server, dial func() *rawConn) {
	l := &pipeListener{conns: make(chan net.Conn), done: make(chan struct{})}
	srv = NewServer(h, zap.NewNop())
	go srv.Serve(NewBoundedListener(l, 10))
	t.Cleanup(func() { srv.Close() })
	return srv, func() *rawConn {
		client, server := net.Pipe()
		select {
		case l.conns <- server:
		case <-l.done:
			return nil
		}
		t.Cleanup(func() { client.Close() })
		return &rawConn{t, client, bufio.NewReader(client)}
	}
}

// pipeServer serves h on one in-memory connection.
func pipeServer(t *testing.T, h http.Handler) *rawConn {
	_, dial := servePipes(t, h)
	return dial()
}

type pipeListener struct {
	conns chan net.Conn
	done  chan struct{}
	once  sync.Once
}

func (l *pipeListener) Accept() (net.Conn, error) {
	select {
	case c := <-l.conns:
		return c, nil
	case <-l.done:
		return nil, net.ErrClosed
	}
}

func (l *pipeListener) Close() error   { l.once.Do(func() { close(l.done) }); return nil }
func (l *pipeListener) Addr() net.Addr { return &net.UnixAddr{Name: "pipe"} }

// Shutdown refuses new connections at once, serves open ones during the grace period, then closes the idle ones, and
// waits for requests in progress.
func TestShutdown(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		srv, dial := servePipes(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
			if r.Method == http.MethodPut {
				<-time.After(time.Second)
			}
		}))
		unused, partial, idle, late, busy := dial(), dial(), dial(), dial(), dial()
		partial.send(plainGet[:20])
		idle.send(plainGet)
		idle.answer("GET")
		busy.send(plainPut)
		start, done := time.Now(), make(chan error)
		wantEnd := func(name string, c *rawConn, want time.Duration) {
			if rest, _ := io.ReadAll(c.r); len(rest) > 0 || time.Since(start) != want {
				t.Errorf("the %s connection ended after %v with %q, want %v", name, time.Since(start), rest, want)
			}
		}
		go func() { done <- srv.Shutdown(t.Context()) }()
		<-time.After(shutdownGrace / 2)
		if dial() != nil {
			t.Error("a new connection was accepted")
		}
		late.send(plainGet)
		if a := late.answer("GET"); a.status != http.StatusOK || !a.closes {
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
		if a := busy.answer("PUT"); a.status != http.StatusOK || !a.closes {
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
		if id.tls == nil || id.conn.framed != (r.ProtoMajor == 2) {
			t.Errorf("%s: TLS state %v, frames are inspected: %v", r.Proto, id.tls, id.conn.framed)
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

// Waiting requests are counted, and rejected above the limit.
func TestInFlightOnConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := testLimits()
		l.MaxInFlight = 1
		leave := make(chan bool)
		a := newTestAPI(&fakeBackend{onGet: func(context.Context) error { <-leave; return nil }}, l)
		_, dial := servePipes(t, a)
		first, second := dial(), dial()
		first.send(plainGet)
		synctest.Wait()
		if n := a.m.inFlight.Load(); n != 1 {
			t.Errorf("%d in flight, want 1", n)
		}
		for _, request := range []string{plainGet, plainPut} {
			second.send(request)
			if got := second.answer("GET"); got.status != 429 || got.closes || got.header.Get("Retry-After") != "1" {
				t.Errorf("%.10q beyond the limit: %+v", request, got)
			}
		}
		close(leave)
		if got := first.answer("GET"); got.status != 200 {
			t.Errorf("the first: %+v", got)
		}
		second.send(plainPut)
		if got := second.answer("PUT"); got.status != 204 || a.m.inFlight.Load() != 0 {
			t.Errorf("afterwards: %+v, %d in flight", got, a.m.inFlight.Load())
		}
	})
}
