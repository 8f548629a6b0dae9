package client

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// Dials skip addresses that accept no connection, and take turns among the others.
func TestDialSeveralAddresses(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var connected []string
		var d dialer
		d.lookup = func(context.Context, string) ([]string, error) { return []string{"off", "a", "refuses", "b"}, nil }
		d.connect = func(ctx context.Context, _, address string) (net.Conn, error) {
			switch address {
			case "off:1":
				<-ctx.Done()
				return nil, ctx.Err()
			case "refuses:1":
				return nil, errors.New("connection refused")
			}
			connected = append(connected, address)
			return nil, nil
		}

		for range 3 {
			ctx, cancel := context.WithTimeout(t.Context(), minAttemptTimeout)
			defer cancel()
			if _, err := d.dial(ctx, "tcp", "pontoon:1"); err != nil || ctx.Err() != nil {
				t.Fatalf("the dial returned %v and its context %v, want a connection within one attempt", err, ctx.Err())
			}
		}
		if want := []string{"a:1", "b:1", "a:1"}; !slices.Equal(connected, want) {
			t.Errorf("the dials reached %q, want %q", connected, want)
		}
	})
}

// If one HTTP/1.1 connection fails, the client does not try the other idle ones, which may lead to the same member.
func TestIdleConnectionsAreGivenUp(t *testing.T) {
	const pooled = 8
	for name, fail := range map[string]http.HandlerFunc{
		"frozen": func(_ http.ResponseWriter, r *http.Request) { <-r.Context().Done() },
		"unavailable": func(w http.ResponseWriter, _ *http.Request) {
			w.Header().Set("Connection", "close")
			w.WriteHeader(http.StatusServiceUnavailable)
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var old sync.Map // the client addresses of the pooled connections
			var arrived sync.WaitGroup
			var failures atomic.Int32
			arrived.Add(pooled)
			server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				w.Header().Set("Kv-Revision", "7")
				if r.Method == http.MethodPost {
					old.Store(r.RemoteAddr, true)
					arrived.Done()
					arrived.Wait()
				} else if _, isOld := old.Load(r.RemoteAddr); isOld {
					failures.Add(1)
					fail(w, r)
				}
			}))
			defer server.Close()
			c, err := New(Options{Endpoints: []string{server.URL}, Timeout: time.Minute})
			if err != nil {
				t.Fatal(err)
			}

			send := func(r request) {
				r.readResponse = decode(nil)
				if err := c.send(t.Context(), &r); err != nil {
					t.Error(err)
				}
			}
			var requests sync.WaitGroup
			for range pooled {
				requests.Go(func() { send(request{method: http.MethodPost}) })
			}
			requests.Wait()
			send(request{method: http.MethodGet, repeatable: true, maxTimeout: minAttemptTimeout})
			if n := failures.Load(); n > 1 {
				t.Errorf("the client tried %d old connections, want at most 1", n)
			}
		})
	}
}

// stallingConn reads nothing while its lock is held, like a link whose queue is full.
type stallingConn struct {
	net.Conn
	stall *sync.RWMutex
}

func (c stallingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.stall.RLock()
	defer c.stall.RUnlock()
	return n, err
}

type stallingListener struct {
	net.Listener
	stall *sync.RWMutex
}

func (l stallingListener) Accept() (net.Conn, error) {
	conn, err := l.Listener.Accept()
	return stallingConn{conn, l.stall}, err
}

// startWithTLS starts a server, and returns a client that trusts it.
func startWithTLS(t *testing.T, server *httptest.Server) *Client {
	t.Helper()
	server.StartTLS()
	t.Cleanup(server.Close)

	trust := server.Client().Transport.(*http.Transport).TLSClientConfig
	c, err := New(Options{Endpoints: []string{server.URL}, TLS: trust, Timeout: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	return c
}

func TestUploadOutlastsPingTimeout(t *testing.T) {
	t.Parallel()
	var stall sync.RWMutex
	server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Kv-Revision", "7")
		stall.Lock()
		time.Sleep(2*pingTimeout + time.Second/2) // long enough for a ping to fail
		stall.Unlock()
		if _, err := io.Copy(io.Discard, r.Body); err != nil {
			t.Errorf("could not read the upload: %v", err)
		}
	}))
	server.Listener = stallingListener{server.Listener, &stall}
	server.EnableHTTP2 = true
	c := startWithTLS(t, server)
	if err := c.Do(t.Context(), http.MethodPost, "/v1/kv", strings.NewReader("keys"), nil); err != nil {
		t.Errorf("the upload returned %v, want it to complete", err)
	}
}

// With both protocols, the confirmation of a large write reaches the client and extends the attempt.
func TestConfirmedWriteIsSentOnce(t *testing.T) {
	t.Parallel()
	for name, http2 := range map[string]bool{"HTTP 1.1": false, "HTTP 2": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var copies atomic.Int32
			server := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				copies.Add(1)
				w.Header().Set("Kv-Revision", "7")
				if _, err := io.Copy(io.Discard, r.Body); err != nil {
					t.Errorf("could not read the value: %v", err)
				}
				time.Sleep(2 * minAttemptTimeout) // longer than an attempt without a confirmation
			}))
			server.EnableHTTP2 = http2
			c := startWithTLS(t, server)

			r := request{method: http.MethodPut, body: make([]byte, largeWriteBytes), maxTimeout: minAttemptTimeout}
			r.makeIdempotent()
			r.readResponse = decode(nil)
			if err := c.send(t.Context(), &r); err != nil || copies.Load() != 1 {
				t.Errorf("the write returned %v after %d copies, want success after 1", err, copies.Load())
			}
		})
	}
}
