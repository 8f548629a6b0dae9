//go:build long

package identity

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"runtime"
	"testing"
	"time"

	"pontoon/internal/base/secret"
)

// When a client's certificate expires, its connection is closed, and the client can connect with a new one.
func TestConnectionEndsWithItsCertificate(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	s := secret.New()
	write(t, file, string(s))
	id := open(t, Config{SecretFile: file})
	raw, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	l := Listen(raw, id.ClientPortTLS(), false, 4, id.Log)
	defer l.Close()
	go func() {
		for {
			c, err := l.Accept()
			if err != nil {
				return
			}
			go io.Copy(c, c)
		}
	}()
	ca, err := s.ClientCA()
	must(t, err)
	connect := func(lifetime time.Duration) net.Conn {
		now := time.Now()
		both, err := ca.IssueClient(secret.TokenURI("test", "app"), now, now.Add(lifetime))
		must(t, err)
		pair, err := tls.X509KeyPair(both, both)
		must(t, err)
		config := id.PeerDialTLS()
		config.Certificates, config.ServerName = []tls.Certificate{pair}, "127.0.0.1"
		c, err := tls.Dial("tcp", raw.Addr().String(), config)
		must(t, err)
		t.Cleanup(func() { c.Close() })
		io.WriteString(c, "hello\n")
		if got := line(t, c); got != "hello" {
			t.Errorf("received %q", got)
		}
		return c
	}
	short, long := connect(3*time.Second), connect(time.Hour) // certificates contain whole seconds
	must(t, short.SetReadDeadline(time.Now().Add(20*time.Second)))
	if n, err := short.Read(make([]byte, 1)); err == nil || errors.Is(err, os.ErrDeadlineExceeded) {
		t.Errorf("the connection is still open after the certificate has expired: %d, %v", n, err)
	}
	io.WriteString(long, "again\n")
	if got := line(t, long); got != "again" {
		t.Errorf("received %q", got)
	}
}

// Unauthenticated clients that connect without sending anything, or that stop during the handshake, do not block members.
func TestSilentConnections(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	write(t, file, string(secret.New()))
	id := open(t, Config{SecretFile: file})
	addr := peer(t, id, nil)
	for range 164 {
		c, err := (&net.Dialer{}).DialContext(context.Background(), "tcp", addr)
		must(t, err)
		defer c.Close()
	}
	start := time.Now() // the stalled handshakes must not block each other either
	for range 2 * runtime.GOMAXPROCS(0) {
		c, err := net.Dial("tcp", addr)
		must(t, err)
		defer c.Close()
		stalled := stalledConn{c, make(chan struct{})}
		defer close(stalled.answered)
		go func() { _ = tls.Client(stalled, &tls.Config{InsecureSkipVerify: true}).Handshake() }() // fails when the test ends
		<-stalled.answered
	}
	if err := connect(addr, id.PeerDialTLS()); err != nil {
		t.Error(err)
	}
	if took := time.Since(start); took > handshakeTimeout/2 {
		t.Errorf("the handshakes took %v", took)
	}
}

// stalledConn is the connection of a client that stops during the handshake.
type stalledConn struct {
	net.Conn
	answered chan struct{}
}

func (c stalledConn) Read(p []byte) (int, error) {
	_, _ = c.Conn.Read(p[:1]) // the test would fail later
	c.answered <- struct{}{}
	<-c.answered
	return 0, io.EOF
}
