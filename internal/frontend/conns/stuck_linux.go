package conns

import (
	"net"

	"golang.org/x/sys/unix"
)

// acknowledgedBytes returns how many bytes the other side of a TCP connection has acknowledged, or zero if that is
// unknown.
func acknowledgedBytes(c net.Conn) (n int64) {
	tcp, ok := c.(*net.TCPConn)
	if !ok {
		return 0
	}
	socket, err := tcp.SyscallConn()
	if err != nil {
		return 0
	}
	_ = socket.Control(func(fd uintptr) { // it fails if the connection is closed
		if info, err := unix.GetsockoptTCPInfo(int(fd), unix.IPPROTO_TCP, unix.TCP_INFO); err == nil {
			n = int64(info.Bytes_acked)
		}
	})
	return n
}
