package transport

import (
	"errors"
	"io"
	"net"
	"os"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/server/v3/etcdserver/api/rafthttp"
)

// A write may take any time as long as the peer keeps reading. It fails once the peer has stopped.
func TestWriteOnSlowLink(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size, bytesPerSecond = 4 << 20, 128 << 10
		near, far := net.Pipe()
		go func() {
			for range size / bytesPerSecond {
				time.Sleep(time.Second)
				_, _ = io.CopyN(io.Discard, far, bytesPerSecond) // after an error, the write fails too
			}
		}()
		defer time.Sleep(time.Hour) // until the reader has ended
		defer near.Close()

		c := Conn(near)
		if n, err := c.Write(make([]byte, size)); n != size || err != nil {
			t.Fatalf("on a slow link, Write returned %d and %v, want %d and no error", n, err, size)
		}
		start := time.Now()
		_, err := c.Write(make([]byte, size))
		if took := time.Since(start); !errors.Is(err, os.ErrDeadlineExceeded) || took != rafthttp.ConnWriteTimeout {
			t.Errorf("without a reader, Write returned %v after %v, want a timeout after %v",
				err, took, rafthttp.ConnWriteTimeout)
		}
	})
}
