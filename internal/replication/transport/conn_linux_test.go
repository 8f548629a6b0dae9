package transport

import (
	"errors"
	"net"
	"testing"

	"golang.org/x/sys/unix"
)

// The peer port makes its callers send small packets, because some networks silently drop large ones.
func TestPacketsAreSmall(t *testing.T) {
	l, err := Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	conn, err := net.DialTCP("tcp", nil, l.Addr().(*net.TCPAddr))
	if err != nil {
		t.Fatal(err)
	}
	defer conn.Close()
	raw, err := conn.SyscallConn()
	if err != nil {
		t.Fatal(err)
	}

	var segment int
	controlErr := raw.Control(func(fd uintptr) {
		segment, err = unix.GetsockoptInt(int(fd), unix.IPPROTO_TCP, unix.TCP_MAXSEG)
	})
	if err := errors.Join(controlErr, err); err != nil || segment > maxSegment {
		t.Errorf("the caller's segments have %d bytes (%v), want at most %d", segment, err, maxSegment)
	}
}
