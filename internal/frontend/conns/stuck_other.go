//go:build !linux

package conns

import "net"

func acknowledgedBytes(net.Conn) int64 { return 0 }
