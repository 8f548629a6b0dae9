package conns

import (
	"context"
	"errors"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/internal/base/errs"
	"pontoon/internal/base/logging"
	"pontoon/internal/frontend/fairshare"
	"pontoon/internal/testing/rawhttp"
)

var helloHandler = http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "hello") })

func TestPortInUse(t *testing.T) {
	l, err := Listen("127.0.0.1:0", "--listen-client", 4)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	addr := l.Addr().String()
	_, err = Listen(addr, "--listen-client", 4)
	if err == nil {
		t.Fatal("Listen succeeded on a port that is in use, want an error")
	}
	if strings.Contains(err.Error(), "\n") {
		t.Errorf("the error for a port that is in use is %q, want a single line", err)
	}
	for _, want := range []string{addr, "address already in use", "with --listen-client"} {
		if !strings.Contains(err.Error(), want) {
			t.Errorf("the error for a port that is in use is %q, want it to contain %q", err, want)
		}
	}
	for _, bad := range []string{"127.0.0.1:99999", "nonsense", "192.0.2.1:0"} {
		if _, err := Listen(bad, "--listen-client", 4); err == nil || !strings.Contains(err.Error(), bad) ||
			!strings.Contains(err.Error(), "--listen-client") {
			t.Errorf("Listen on %s returned %v, want an error that names the address and the flag", bad, err)
		}
	}
}

// flakyListener first fails as accept(2) does when the process has too many open files, and then works.
type flakyListener struct {
	net.Listener
	failures int // remaining; only the accept loop uses it
}

func (l *flakyListener) Accept() (net.Conn, error) {
	if l.failures > 0 {
		l.failures--
		return nil, &net.OpError{Op: "accept", Net: "tcp", Err: os.NewSyscallError("accept4", syscall.EMFILE)}
	}
	return l.Listener.Accept()
}

// The advice for a port that could not be opened fits the reason, and names a flag that can change it.
func TestListenError(t *testing.T) {
	for _, x := range []struct {
		err        syscall.Errno
		flag, hint string
	}{
		{syscall.EADDRINUSE, "--port", "choose another port with --port"},
		{syscall.EADDRINUSE, "--cluster", "check --id"},
		{syscall.EACCES, "--port", "above 1023 with --port"},
		{syscall.EADDRNOTAVAIL, "--port", "address of this machine with --listen-client"},
		{syscall.EADDRNOTAVAIL, "--cluster", "check --id"},
		{syscall.EADDRNOTAVAIL, "--listen-etcd", "address of this machine with --listen-etcd"},
		{syscall.EAFNOSUPPORT, "--listen-peer", "fix --listen-peer"},
	} {
		err := ListenError(&net.OpError{Err: x.err}, "127.0.0.1:9121", x.flag)
		if !errors.Is(err, x.err) || !strings.Contains(err.Error(), x.hint) {
			t.Errorf("%v with %s: %v, want %q", x.err, x.flag, err, x.hint)
		}
	}
}

func TestListenerSurvivesTooManyOpenFiles(t *testing.T) {
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	log := logging.TrackFailures(zap.NewNop())
	srv := NewHTTP1Server(helloHandler, log)
	// There are more failures than slots, because a failed Accept must return its slot.
	l := NewBoundedListener(&flakyListener{Listener: inner, failures: 3}, 1)
	done := make(chan error)
	go func() { done <- srv.Serve(l) }()
	if a := rawhttp.Exchange(t, inner.Addr().String(), "GET", "/", "", ""); a.Body != "hello" {
		t.Errorf("response %q", a.Body)
	}
	srv.Close()
	if err := <-done; !errors.Is(err, http.ErrServerClosed) {
		t.Errorf("Serve: %v", err)
	}
	if got := logging.Failures(log); len(got) != 1 || !strings.Contains(got[0], "open-file limit") {
		t.Errorf("the failing tasks are %q", got)
	}
}

func TestConnectionsAreBounded(t *testing.T) {
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l := NewBoundedListener(inner, 2)
	defer l.Close()
	accepted := make(chan net.Conn)
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				close(accepted)
				return
			}
			accepted <- c
		}
	}()
	for range 3 {
		rawhttp.Dial(t, l.Addr().String()) // the third waits in the kernel's queue
	}
	first, second := <-accepted, <-accepted
	slots := l.Slots
	if len(slots) != 2 {
		t.Errorf("%d slots are in use, want 2", len(slots))
	}
	select {
	case <-accepted:
		t.Error("a third connection was accepted")
	default:
	}
	first.Close()
	first.Close() // frees one slot, not two
	third := <-accepted
	if len(slots) != 2 {
		t.Errorf("%d slots are in use after a second Close, want 2", len(slots))
	}
	l.Close() // wakes an Accept that waits for a slot
	if _, open := <-accepted; open {
		t.Error("accepted after Close")
	}
	second.Close()
	third.Close()
}

// If all connections are busy, a new client gets the slot of the first one that becomes idle.
func TestBusyConnectionMakesRoomLater(t *testing.T) {
	inner, err := net.Listen("tcp", "127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	l, open := NewBoundedListener(inner, 1), &openConns{}
	defer l.Close()
	looked := make(chan struct{}, 1)
	l.Wrap, l.Full = open.wrap, func() {
		open.closeIdle()
		select {
		case looked <- struct{}{}:
		default:
		}
	}
	rawhttp.Dial(t, l.Addr().String())
	first, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	first.(*Conn).Begin()
	rawhttp.Dial(t, l.Addr().String())
	accepted := make(chan error, 1)
	go func() {
		_, err := l.Accept()
		accepted <- err
	}()
	<-looked
	first.(*Conn).End()
	select {
	case err := <-accepted:
		if err != nil {
			t.Error(err)
		}
	case <-time.After(20 * time.Second):
		t.Error("a new connection waits, although another one is idle")
	}
}

// A client that waits for a response never loses its connection.
func TestOnlyIdleConnectionsClose(t *testing.T) {
	open := &openConns{}
	var conns []*Conn
	for range 3 {
		client, server := net.Pipe()
		defer client.Close()
		conns = append(conns, open.wrap(server, func() {}).(*Conn))
	}
	conns[0].Begin()
	conns[1].Begin()
	conns[1].End()
	for _, want := range []int{2, 1, 1} { // first the connection that was never used, then the one that was
		open.closeIdle()
		if got := len(maps.Collect(open.all.Range)); got != want {
			t.Errorf("%d are open, want %d", got, want)
		}
		if conns[2].Begin() {
			t.Error("a request started on a closed connection")
		}
	}
	if conns[0].calls.Load() != 1 {
		t.Error("a busy connection was closed")
	}
}

// A client has limited time to send a header, or the preface of HTTP/2. That limit must not end an HTTP/2 connection.
func TestHeaderTimeout(t *testing.T) {
	for start, want := range map[string]time.Duration{
		"":                               readHeaderTimeout,
		"GET /k HT":                      readHeaderTimeout,
		"GET /k HTTP/1.1\r\nHost: h\r\n": readHeaderTimeout,
		HTTP2Preface[:16]:                readHeaderTimeout,
		rawhttp.HTTP2NoWindow:            IdleTimeout,
	} {
		synctest.Test(t, func(t *testing.T) {
			c, began := pipeServer(t, helloHandler), time.Now()
			go io.WriteString(c, start)
			rest, _ := io.ReadAll(c.Reader)
			if took := time.Since(began); took < want || took > want+2*time.Second || strings.Contains(string(rest), "hello") {
				t.Errorf("%q: got %q, and an end after %v; want an end after %v", start, rest, took, want)
			}
		})
	}
	if s := NewServer(helloHandler, zap.NewNop()).http; s.ReadTimeout != 0 || s.WriteTimeout != 0 {
		t.Errorf("timeouts of %v and %v would end streams", s.ReadTimeout, s.WriteTimeout)
	}
}

func TestIdleConnectionEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := pipeServer(t, helloHandler)
		c.Send("GET / HTTP/1.1\r\nHost: h\r\n\r\n")
		c.Response("GET")
		start := time.Now()
		_, err := c.Reader.ReadByte()
		if took := time.Since(start); err != io.EOF || took < IdleTimeout || took > IdleTimeout+IdleTimeout/2 {
			t.Errorf("%v after %v, want an end after %v to %v", err, took, IdleTimeout, IdleTimeout+IdleTimeout/2)
		}
	})
}

func TestHeaderTooLarge(t *testing.T) {
	addr := serveTest(t, helloHandler)
	if a := rawhttp.Exchange(t, addr, "GET", "/", "X-Large: "+strings.Repeat("x", 2*maxHeaderBytes)+"\r\n", ""); a.Status != 431 {
		t.Errorf("status %d, want 431", a.Status)
	}
	for fields, want := range map[int]string{maxHeaderFields: "hello", maxHeaderFields + 1: ""} {
		c := rawhttp.Dial(t, addr)
		c.Send("GET / HTTP/1.1\r\nConnection: close\r\nHost: x\r\n" + strings.Repeat("a:\r\n", fields-1) + "\r\n")
		response, _ := io.ReadAll(c)
		if !strings.HasSuffix(string(response), want) {
			t.Errorf("the response to %d header fields is %q, want the suffix %q", fields, response, want)
		}
		if want == "" && len(response) > 0 {
			t.Errorf("the response to %d header fields is %q, want none", fields, response)
		}
	}
}

func TestBothProtocols(t *testing.T) {
	addr := serveTest(t, http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.Proto) }))
	for proto, client := range map[string]*http.Client{"HTTP/1.1": {Transport: &http.Transport{DisableKeepAlives: true}},
		"HTTP/2.0": rawhttp.HTTP2Client(t)} {
		resp, err := client.Get("http://" + addr)
		if err != nil {
			t.Fatal(err)
		}
		body, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if string(body) != proto {
			t.Errorf("served as %q, want %q", body, proto)
		}
	}
}

// A client that stops reading is disconnected after WriteTimeout. One that reads slowly is not.
func TestStuckWriteEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		defer client.Close()
		released := false
		c := &Conn{SlotConn: SlotConn{Conn: server, Release: func() { released = true }}}
		start := time.Now()
		n, err := c.Write(make([]byte, 10))
		if took := time.Since(start); n != 0 || !errors.Is(err, os.ErrDeadlineExceeded) || took != WriteTimeout {
			t.Errorf("%d bytes, %v after %v", n, err, took)
		}
		c.Close()
		if !released {
			t.Error("Close did not release the slot")
		}
	})
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		c := &Conn{SlotConn: SlotConn{Conn: server, Release: func() {}}}
		defer c.Close()
		var wg sync.WaitGroup
		wg.Go(func() {
			for range 5 {
				time.Sleep(WriteTimeout / 3) // a slow reader
				io.CopyN(io.Discard, client, WritePiece)
			}
			client.Close()
		})
		if n, err := c.Write(make([]byte, 5*WritePiece)); n != 5*WritePiece || err != nil {
			t.Errorf("a slow reader got %d bytes: %v", n, err)
		}
		wg.Wait()
	})
}

// net/http removes the write deadline after each response. The next response on the connection must have one
// nevertheless.
func TestStuckSecondResponseEnds(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := pipeServer(t, helloHandler)
		c.SetDeadline(time.Time{})
		for range 2 {
			c.Send("GET / HTTP/1.1\r\nHost: h\r\n\r\n")
			c.Response("GET")
		}
		c.Send("GET / HTTP/1.1\r\nHost: h\r\n\r\n")
		time.Sleep(WriteTimeout + time.Second) // without reading
		if rest, _ := io.ReadAll(c.Reader); len(rest) != 0 {
			t.Errorf("the server waited longer than WriteTimeout, and then sent %q", rest)
		}
	})
}

// Of the deadlines of Write and of a handler, the earlier one ends a write, even if it is set while the write is stuck.
func TestHandlerWriteDeadline(t *testing.T) {
	const never = -1
	for _, row := range []struct {
		name          string
		before, while time.Duration // the handler's deadline, set before the write and one second into it, unless zero
		lift          bool          // remove the handler's deadline before the write
		took          time.Duration
	}{
		{"none", 0, 0, false, WriteTimeout},
		{"before", 5 * time.Second, 0, false, 5 * time.Second},
		{"later than ours", time.Hour, 0, false, WriteTimeout},
		{"while stuck", 0, 5 * time.Second, false, 6 * time.Second},
		{"while stuck, past", 0, never, false, time.Second},
		{"while stuck, later than ours", 0, time.Hour, false, WriteTimeout},
		{"lifted", 5 * time.Second, 0, true, WriteTimeout},
		{"past and lifted", never, 0, true, WriteTimeout},
	} {
		t.Run(row.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				client, server := net.Pipe()
				defer client.Close()
				c := &Conn{SlotConn: SlotConn{Conn: server, Release: func() {}}}
				defer c.Close()
				set := func(d time.Duration) {
					if err := c.SetWriteDeadline(time.Now().Add(d)); err != nil {
						t.Error(err)
					}
				}
				if row.before != 0 {
					set(row.before)
				}
				if row.lift {
					c.SetWriteDeadline(time.Time{})
				}
				if row.while != 0 {
					go func() {
						time.Sleep(time.Second) // the write is blocked by now
						set(row.while)
					}()
				}
				start := time.Now()
				if _, err := c.Write([]byte("x")); !errors.Is(err, os.ErrDeadlineExceeded) || time.Since(start) != row.took {
					t.Errorf("%v after %v, want an end after %v", err, time.Since(start), row.took)
				}
			})
		})
	}
}

// Progress extends the deadline of Write, but never that of a handler.
func TestHandlerWriteDeadlineStays(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		defer client.Close()
		c := &Conn{SlotConn: SlotConn{Conn: server, Release: func() {}}}
		defer c.Close()
		start := time.Now()
		c.SetWriteDeadline(start.Add(2 * WriteTimeout))
		var wg sync.WaitGroup
		wg.Go(func() {
			for {
				time.Sleep(WriteTimeout / 4) // a slow reader
				if _, err := io.CopyN(io.Discard, client, WritePiece); err != nil {
					return
				}
			}
		})
		if _, err := c.Write(make([]byte, 50*WritePiece)); !errors.Is(err, os.ErrDeadlineExceeded) ||
			time.Since(start) != 2*WriteTimeout {
			t.Errorf("%v after %v", err, time.Since(start))
		}
		client.Close()
		wg.Wait()
	})
}

// A write after a long pause starts with the full timeout.
func TestWriteAfterSilence(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, server := net.Pipe()
		c := &Conn{SlotConn: SlotConn{Conn: server, Release: func() {}}}
		defer c.Close()
		go io.Copy(io.Discard, client)
		for _, silence := range []time.Duration{0, time.Second, 20 * time.Second, time.Hour} {
			time.Sleep(silence) // the connection is idle
			if _, err := c.Write([]byte("x")); err != nil {
				t.Errorf("after %v: %v", silence, err)
			}
			if left := time.Until(c.writeUntil); left < WriteTimeout/2 {
				t.Errorf("after %v: %v left", silence, left)
			}
		}
	})
}

// When net/http closes the sending half, this must reach the socket.
func TestCloseWriteReachesTheSocket(t *testing.T) {
	l, err := Listen("127.0.0.1:0", "--listen-client", 1)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client := rawhttp.Dial(t, l.Addr().String())
	server, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer server.Close()
	if err := server.(interface{ CloseWrite() error }).CloseWrite(); err != nil {
		t.Fatal(err)
	}
	if _, err := client.Reader.ReadByte(); err != io.EOF {
		t.Errorf("the client got %v, want io.EOF", err)
	}
	client.Send("x")
	if _, err := server.Read(make([]byte, 1)); err != nil {
		t.Errorf("the other direction: %v", err)
	}
}

// If a host name is not in the DNS yet, the server waits for it and logs this once.
func TestWaitForDNS(t *testing.T) {
	defer func(f func(context.Context, string) ([]string, error)) { lookupHost = f }(lookupHost)
	synctest.Test(t, func(t *testing.T) {
		start := time.Now()
		lookupHost = func(ctx context.Context, host string) ([]string, error) {
			if host == "kv1" && time.Since(start) > time.Minute {
				return []string{"10.0.0.1"}, nil
			}
			return nil, &net.DNSError{Err: "no such host", Name: host, IsNotFound: true}
		}
		core, said := observer.New(zap.InfoLevel)
		if err := WaitForDNS(t.Context(), "kv1:80", zap.New(core)); err != nil || time.Since(start) < time.Minute || said.Len() != 1 {
			t.Errorf("%v after %v, and %d lines", err, time.Since(start), said.Len())
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		if err := WaitForDNS(ctx, "kv2:80", zap.NewNop()); !errors.Is(err, context.DeadlineExceeded) {
			t.Error(err)
		}
		if err := WaitForDNS(ctx, ":80", zap.NewNop()); err != nil {
			t.Error(err)
		}
	})
}

// The memory for headers that are not complete is limited, because nobody needs a token to send them.
func TestUnfinishedHeadersAreBounded(t *testing.T) {
	client, server := net.Pipe()
	defer client.Close()
	open := &openConns{headers: fairshare.Budget{Limit: headerFactor * freeHeader}}
	c := open.wrap(server, func() {}).(*Conn)
	go func() { _, _ = client.Write(make([]byte, maxHeaderBytes)) }() // fails when the test ends
	size, err := 0, error(nil)
	for piece := make([]byte, 512); err == nil; size += len(piece) {
		_, err = io.ReadFull(c, piece)
	}
	if !errors.Is(err, errs.Overloaded) || size != 2*freeHeader+512 {
		t.Errorf("reading failed with %v after %d bytes, want %v after %d",
			err, size, errs.Overloaded, 2*freeHeader+512)
	}
	c.Begin()
	if open.headers.Used() != 0 {
		t.Errorf("%d bytes remain reserved when the request begins", open.headers.Used())
	}
}

// serveTest serves h on a socket until the test ends, and returns its address.
func serveTest(t *testing.T, h http.Handler) string {
	l, err := Listen("127.0.0.1:0", "--listen-client", 4)
	if err != nil {
		t.Fatal(err)
	}
	srv := NewServer(h, zap.NewNop())
	go srv.Serve(l)
	t.Cleanup(func() { srv.Close() })
	return l.Addr().String()
}
