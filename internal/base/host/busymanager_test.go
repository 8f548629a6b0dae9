//go:build long

package host

import (
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"
)

// A service manager that reads nothing delays a caller for only a second, which is logged. It receives the
// notification once it reads again: otherwise it would wait forever for a service that has started.
func TestBusyManager(t *testing.T) {
	c := listen(t)
	core, logs := observer.New(zap.WarnLevel)
	log := zap.New(core)
	for start := time.Now(); logs.Len() == 0; { // until its queue is full
		Notify(log, Ready)
		if time.Since(start) > time.Minute {
			t.Fatal("everything was sent, although nothing is read")
		}
	}
	Notify(log, Stopping)
	if err := c.SetReadDeadline(time.Now().Add(10 * time.Second)); err != nil {
		t.Fatal(err)
	}
	for b := make([]byte, 100); ; {
		n, err := c.Read(b)
		if err != nil {
			t.Fatalf("%s was not received: %v", Stopping, err)
		}
		if string(b[:n]) == Stopping {
			return
		}
	}
}
