package transport

import (
	"context"
	"errors"
	"io"
	"net"
	"net/http/httptrace"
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

// Connecting, the TLS handshake and the response each get the whole timeout, but no more than that.
func TestTimeoutAppliesToEachRoundTrip(t *testing.T) {
	const timeout, roundTrip = time.Second, 750 * time.Millisecond
	for silentAfter := range 3 { // steps
		synctest.Test(t, func(t *testing.T) {
			ctx, stop := limitRoundTrips(t.Context(), timeout)
			defer stop()
			trace := httptrace.ContextClientTrace(ctx)
			steps := []func(){
				func() { trace.ConnectDone("tcp", "peer:1", nil) },
				func() { trace.GotConn(httptrace.GotConnInfo{}) },
			}
			for _, step := range steps[:silentAfter] {
				time.Sleep(roundTrip)
				step()
			}

			start := time.Now()
			<-ctx.Done()
			err := connectionError(context.Cause(ctx))
			if took := time.Since(start); took != timeout || err != errNoResponse {
				t.Errorf("after %d steps, the call failed after %v with %q, want %v and %q",
					silentAfter, took, err, timeout, errNoResponse)
			}
		})
	}
}
