// Package node connects tests that were written for etcd to Pontoon. Copies of other projects' modules import it where
// they started etcd.
package node

import (
	"io"
	"net"
	"strings"
	"sync"

	"pontoon/pontoontest"
)

// Start runs a new cluster of one member until the test ends, and returns the URL of its port for etcd's API. It starts
// the member with additional flags.
func Start(t pontoontest.T, flags ...string) string {
	t.Helper()
	return pontoontest.Start(t, pontoontest.WithFlags(flags...)).Members[0].EtcdURL
}

// Forward forwards connections from a listener to the port of a URL, until stop closes the listener and all
// connections.
func Forward(l net.Listener, url string) (stop func()) {
	var mu sync.Mutex
	conns := []io.Closer{l}
	go func() {
		for {
			from, err := l.Accept()
			if err != nil {
				return
			}
			to, err := net.Dial("tcp", strings.TrimPrefix(url, "http://"))
			if err != nil {
				from.Close()
				continue
			}
			mu.Lock()
			conns = append(conns, from, to)
			mu.Unlock()
			for _, pair := range [][2]net.Conn{{from, to}, {to, from}} {
				go func() {
					_, _ = io.Copy(pair[0], pair[1]) // ends when either side closes its connection
					pair[0].Close()
					pair[1].Close()
				}()
			}
		}
	}()
	return func() {
		mu.Lock()
		defer mu.Unlock()
		for _, c := range conns {
			c.Close()
		}
	}
}
