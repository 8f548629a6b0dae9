package etcdapi

import (
	"context"
	"strings"
	"sync"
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
			n.server.services.watch.watchSlots = make(watchSlots) // it has no slots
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
		n.server.services.watch.watchSlots = make(watchSlots) // it has no slots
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
		blocked := slots.acquire(t.Context())
		start := time.Now()
		second := slots.acquire(t.Context())
		if waited := time.Since(start); waited != maxSlotStall {
			t.Errorf("the second stream waited for %v, want %v", waited, maxSlotStall)
		}

		blocked.extend()
		blocked.release()
		ended, cancel := context.WithCancel(t.Context())
		cancel()
		slots.acquire(ended).release()
		if len(slots) != 1 {
			t.Error("a stream without a slot has released that of another stream")
		}
		second.release()
		if len(slots) != 0 {
			t.Error("the slot was not released")
		}
	})
}

// slowSender needs some time for each message.
type slowSender struct {
	*steppedWatch
	delay time.Duration
}

func (s slowSender) SendMsg(m any) error {
	time.Sleep(s.delay) // in the fake time of synctest
	return s.steppedWatch.SendMsg(m)
}

// A stream keeps its slot while its messages leave quickly, but not for the whole of a long round.
func TestHowLongStreamKeepsSlot(t *testing.T) {
	for delay, want := range map[time.Duration]time.Duration{maxSlotStall / 2: maxSlotTime, 2 * maxSlotStall: maxSlotStall} {
		n := serve(t)
		w := n.openAll(t, strings.Repeat("a", 10))
		w.out = slowSender{w, delay}
		n.Apply(putAll(strings.Repeat("a", maxWatchLag+1))...)
		synctest.Test(t, func(t *testing.T) {
			n.server.services.watch.watchSlots = make(watchSlots, 1)
			w.ctx = t.Context()
			start := time.Now()
			var sender sync.WaitGroup
			sender.Go(w.sendReady)
			synctest.Wait()
			n.server.services.watch.watchSlots.acquire(t.Context()).release()
			if waited := time.Since(start); waited != want {
				t.Errorf("with %v per message, the next stream waited for %v, want %v", delay, waited, want)
			}
			sender.Wait()
		})
	}
}
