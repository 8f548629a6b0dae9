package identity

import (
	"errors"
	"io"
	"net"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
)

// pipeListener accepts the connections that are sent to it, in a synctest bubble.
type pipeListener chan net.Conn

func (l pipeListener) Addr() net.Addr { return nil }

func (l pipeListener) Accept() (net.Conn, error) {
	c, ok := <-l
	if !ok {
		return nil, net.ErrClosed
	}
	return c, nil
}

func (l pipeListener) Close() error {
	close(l)
	return nil
}

// Silent clients can neither accumulate connections nor displace an established one.
func TestListenerClosesConnections(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		raw := make(pipeListener)
		l := Listen(raw, nil, true, 2, zap.NewNop())
		go func() {
			for {
				c, err := l.Accept()
				if err != nil {
					return
				}
				go func() {
					defer c.Close()
					io.Copy(io.Discard, c)
				}()
			}
		}()

		clients := map[string]net.Conn{}
		dial := func(names ...string) {
			for _, name := range names {
				client, server := net.Pipe()
				t.Cleanup(func() { client.Close() })
				clients[name] = client
				raw <- server
			}
		}
		checkOpen := func(when string, want ...string) {
			t.Helper()
			synctest.Wait()
			var got []string
			for name, c := range clients {
				if c.SetDeadline(time.Time{}) == nil { // fails once either end is closed
					got = append(got, name)
				}
			}
			slices.Sort(got)
			if !slices.Equal(got, want) {
				t.Errorf("%s, the open connections are %q, want %q", when, got, want)
			}
		}

		dial("member")
		io.WriteString(clients["member"], "request")
		dial("silent 1", "silent 2", "silent 3", "silent 4")
		checkOpen("with too many handshakes", "member", "silent 3", "silent 4")
		time.Sleep(handshakeTimeout)
		checkOpen("after the handshake timeout", "member")

		l.CloseConns()
		checkOpen("after CloseConns")

		dial("silent 5")
		checkOpen("before Close", "silent 5")
		must(t, l.Close())
		checkOpen("after Close")
		if _, err := l.Accept(); !errors.Is(err, net.ErrClosed) {
			t.Errorf("after Close, Accept returned %v, want %v", err, net.ErrClosed)
		}
		l.mu.Lock()
		defer l.mu.Unlock()
		if len(l.mu.open) > 0 {
			t.Errorf("the listener keeps %d closed connections in memory, want none", len(l.mu.open))
		}
	})
}
