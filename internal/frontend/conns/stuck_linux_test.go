package conns

import (
	"testing"

	"pontoon/internal/testing/poll"
	"pontoon/internal/testing/rawhttp"
)

// Progress is visible before a write has returned.
func TestDeliveredCountsAcknowledgments(t *testing.T) {
	l, err := Listen("127.0.0.1:0", "--listen-client", 1)
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	rawhttp.Dial(t, l.Addr().String())
	accepted, err := l.Accept()
	if err != nil {
		t.Fatal(err)
	}
	defer accepted.Close()
	c := accepted.(*Conn)
	if _, err := c.writePiece(make([]byte, 100)); err != nil {
		t.Fatal(err)
	}
	poll.Until(t, "100 bytes to be acknowledged", func() bool { return c.Delivered() >= 100 })
}
