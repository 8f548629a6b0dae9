package conns

import (
	"io"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/internal/base/wait"
	"pontoon/internal/frontend/fairshare"
)

// A connection is closed only if its client is stuck and another request needs the memory.
func TestCloseIfStuck(t *testing.T) {
	for _, x := range []struct{ reads, needed, wantClosed bool }{
		{needed: true, wantClosed: true},
		{needed: true, reads: true},
		{},
	} {
		synctest.Test(t, func(t *testing.T) {
			client, server := net.Pipe()
			defer client.Close()
			closed := make(chan struct{}, 1)
			c := new(openConns).wrap(server, func() { wait.Signal(closed) }).(*Conn)
			var exhausted fairshare.Budget
			if x.needed {
				go exhausted.Reserve(t.Context(), "", 1)
			}
			defer c.CloseIfStuck(&exhausted)()
			go c.Write(make([]byte, 10*WritePiece))
			for range 8 {
				time.Sleep(StuckSteps * StuckStep / 2)
				if x.reads {
					io.CopyN(io.Discard, client, WritePiece)
				}
			}
			if got := len(closed) > 0; got != x.wantClosed {
				t.Errorf("%+v: the connection was closed: %t", x, got)
			}
		})
	}
}
