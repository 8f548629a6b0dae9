package conns

import (
	"errors"
	"fmt"
	"net"
	"os"
	"syscall"

	"pontoon/internal/base/config"
)

// ListenSocket opens the Unix socket at e.Addr. It replaces a socket that a killed process left behind, but never
// another kind of file or a socket on which a process is listening. Closing the listener deletes the socket.
func ListenSocket(e config.Endpoint) (net.Listener, error) {
	l, err := net.Listen("unix", e.Addr)
	if errors.Is(err, syscall.EADDRINUSE) && isAbandoned(e.Addr) {
		if err = os.Remove(e.Addr); err == nil {
			l, err = net.Listen("unix", e.Addr)
		}
	}
	if err != nil {
		return nil, socketError(err, e)
	}
	return &WrappingListener{Listener: l, Wrap: func(c net.Conn) net.Conn { return socketConn{c} }}, nil
}

// isAbandoned reports whether path is a socket on which no process is listening.
func isAbandoned(path string) bool {
	info, err := os.Lstat(path)
	if err != nil || info.Mode().Type() != os.ModeSocket {
		return false
	}
	c, err := net.Dial("unix", path)
	if err == nil {
		_ = c.Close() // nothing was sent
	}
	return errors.Is(err, syscall.ECONNREFUSED)
}

// socketError is like ListenError, for a Unix socket.
func socketError(err error, e config.Endpoint) error {
	hint := "choose a path shorter than 100 bytes in an existing, writable directory"
	if errors.Is(err, syscall.EADDRINUSE) {
		hint = "stop the process that uses this file, or choose another path"
	}
	if op, ok := errors.AsType[*net.OpError](err); ok { // its text repeats the path
		err = op.Err
	}
	return fmt.Errorf("could not listen on the socket %s (%s): %w; %s", e.Addr, e.Flag, err, hint)
}

// socketConn is a connection to a Unix socket.
type socketConn struct{ net.Conn }

// RemoteAddr returns the same address for all clients of a socket, so they count as one machine in limits and logs. A
// client's real address is empty, or a name of its own choice, which could imitate another client's IP address.
func (c socketConn) RemoteAddr() net.Addr {
	return &net.UnixAddr{Net: "unix", Name: "unix:" + c.LocalAddr().String()}
}
