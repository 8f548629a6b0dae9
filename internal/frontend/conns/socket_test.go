package conns

import (
	"errors"
	"io"
	"net"
	"os"
	"strings"
	"testing"
	"time"

	"pontoon/internal/base/config"
)

// Only a socket on which no process is listening is replaced.
func TestListenSocket(t *testing.T) {
	t.Chdir(t.TempDir())
	wantRefusal := func(path string) {
		t.Helper()
		_, err := ListenSocket(config.Endpoint{Addr: path})
		if _, statErr := os.Lstat(path); err == nil || !strings.Contains(err.Error(), "stop the process") || statErr != nil {
			t.Errorf("%s: listening returned %v and Lstat %v, want a refusal that leaves the file", path, err, statErr)
		}
	}
	if err := os.WriteFile("file", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	wantRefusal("file")

	other, err := net.ListenUnix("unix", &net.UnixAddr{Name: "socket"})
	if err != nil {
		t.Fatal(err)
	}
	wantRefusal("socket")

	other.SetUnlinkOnClose(false) // as if its process was killed
	other.Close()
	l, err := ListenSocket(config.Endpoint{Addr: "socket"})
	if err != nil {
		t.Fatalf("listening on an abandoned socket returned %v, want success", err)
	}
	l.Close()
}

// A client cannot choose the address under which it appears in logs and limits.
func TestAddressOfSocketClient(t *testing.T) {
	t.Chdir(t.TempDir())
	l, err := listenAt(config.Endpoint{Addr: "socket", Socket: true}, 1)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	client, err := net.DialUnix("unix", &net.UnixAddr{Name: "10.0.0.1:1234"}, &net.UnixAddr{Name: "socket"})
	if err != nil {
		t.Fatal(err)
	}
	defer client.Close()
	c, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer c.Close()
	if got := c.RemoteAddr().String(); got != "unix:socket" {
		t.Errorf("the client's address is %q, want unix:socket", got)
	}
}

// A socket has the same limit on connections as a TCP port: an idle connection is closed to make room for a new one.
func TestSocketConnectionsAreBounded(t *testing.T) {
	t.Chdir(t.TempDir())
	const maxConns = 1
	l, err := listenAt(config.Endpoint{Addr: "socket", Socket: true}, maxConns)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	connect := func() (client net.Conn, server *Conn) {
		client, err := net.Dial("unix", "socket")
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { client.Close() })
		accepted, err := l.Accept()
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { accepted.Close() })
		return client, accepted.(*Conn)
	}

	idle, _ := connect()
	for range maxConns + HealthSlots {
		_, server := connect()
		server.Begin()
	}
	idle.SetReadDeadline(time.Now().Add(20 * time.Second))
	if _, err := idle.Read(make([]byte, 1)); !errors.Is(err, io.EOF) {
		t.Errorf("reading from the idle connection returned %v, want EOF", err)
	}
}
