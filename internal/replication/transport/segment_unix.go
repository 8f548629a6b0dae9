//go:build unix

package transport

import "syscall"

// limitSegments sets the maximum number of bytes that each packet of a connection contains.
func limitSegments(fd uintptr) error {
	return syscall.SetsockoptInt(int(fd), syscall.IPPROTO_TCP, syscall.TCP_MAXSEG, maxSegment)
}
