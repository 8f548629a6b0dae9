package etcdapi

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// Only a stream that has fallen behind needs a slot, and it has one while it sends.
func TestOnlyLaggingStreamsWaitForSlot(t *testing.T) {
	n := serve(t)
	slots := make(watchSlots) // without capacity, so that the test sees each acquire and release
	n.server.watchSlots = slots
	w := n.openAll(t, "a")
	n.Apply(putAll("a")...)
	w.want("0@2 put a=:2")

	const puts = maxWatchLag + 1
	n.Apply(putAll(strings.Repeat("a", puts))...)
	sent := make(chan string)
	go func() { sent <- w.drain() }()
	select {
	case <-slots:
	case <-sent:
		t.Fatal("a stream that had fallen behind sent without a slot")
	}
	slots <- struct{}{}
	if events := strings.Count(<-sent, "put"); events != puts {
		t.Errorf("got %d events, want %d", events, puts)
	}
}

func TestBlockedStreamLosesSlot(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slots := make(watchSlots, 1)
		releaseBlocked := slots.acquire(t.Context())
		start := time.Now()
		release := slots.acquire(t.Context())
		if waited := time.Since(start); waited != maxSlotTime {
			t.Errorf("the second stream waited for %v, want %v", waited, maxSlotTime)
		}

		releaseBlocked()
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		slots.acquire(ended)()
		if len(slots) != 1 {
			t.Error("a stream without a slot has released that of another stream")
		}
		release()
		if len(slots) != 0 {
			t.Error("the slot was not released")
		}
	})
}
