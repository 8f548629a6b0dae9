package etcdapi

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

// Only a stream that has fallen behind waits for a slot, and it still sends if none becomes free.
func TestOnlyLaggingStreamsWaitForSlot(t *testing.T) {
	for puts, want := range map[int]time.Duration{maxWatchLag: 0, maxWatchLag + 1: maxSlotWait} {
		n := serve(t)
		w := n.openAll(t, "a")
		n.Apply(putAll(strings.Repeat("a", puts))...)
		synctest.Test(t, func(t *testing.T) {
			n.server.watchSlots = make(watchSlots) // it has no slots
			w.ctx = t.Context()
			start := time.Now()
			events := strings.Count(w.drain(), "put")
			if waited := time.Since(start); events != puts || waited != want {
				t.Errorf("got %d events after %v, want %d after %v", events, waited, puts, want)
			}
		})
	}
}

// An event that arrives while its stream is waiting for a slot does not have to wait for a second one.
func TestEventsWaitForOneSlot(t *testing.T) {
	n := serve(t)
	w := n.openAll(t, "a")
	burst := putAll(strings.Repeat("a", maxWatchLag+1))
	n.Apply(burst...)
	synctest.Test(t, func(t *testing.T) {
		n.server.watchSlots = make(watchSlots) // it has no slots
		w.ctx = t.Context()
		start := time.Now()
		go func() {
			synctest.Wait()
			n.Apply(burst...)
		}()
		events := strings.Count(w.drain(), "put")
		if waited := time.Since(start); events != 2*len(burst) || waited != maxSlotWait {
			t.Errorf("got %d events after %v, want %d after %v", events, waited, 2*len(burst), maxSlotWait)
		}
	})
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
