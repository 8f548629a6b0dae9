package fairshare

import (
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/internal/base/metrics"
)

// Claims are served in order. They delay neither much smaller claims nor writes.
func TestClaimsTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const claims, size = 20, 200
		b := &Budget{Limit: 8000}
		b.Force("", 6850) // 150 bytes remain for claims
		served := make(chan int, claims)
		for i := range claims {
			var c Claim
			if c.Cover(b, "", size) {
				t.Fatal("a claim got part of the last eighth, want it to wait")
			}
			go func() {
				if err := c.Wait(t.Context()); err != nil {
					t.Errorf("claim %d: %v, want no error", i, err)
				}
				served <- i
				c.Release()
			}()
			synctest.Wait()
		}

		var late Claim
		if late.Cover(b, "", 140) {
			t.Error("a claim of similar size overtook the queue, want it to wait")
		}
		if !late.Cover(b, "", 50) {
			t.Error("a small claim was refused, want it to overtake the queue")
		}
		late.Release()
		if !b.TryReserve("", 1000) {
			t.Fatal("a write was refused, want it to get the last eighth")
		}

		b.Release("", 1050) // enough for one claim at a time
		for want := range claims {
			if got := <-served; got != want {
				t.Errorf("claim %d was served, want claim %d", got, want)
			}
		}
	})
}

// A read keeps its turn if its data has grown a little during the wait.
func TestClaimGrowsAfterWait(t *testing.T) {
	b := &Budget{Limit: 8000}
	b.Force("", 7000)
	var c Claim
	c.Cover(b, "", 800)
	b.Release("", 800)
	if err := c.Wait(t.Context()); err != nil {
		t.Fatal(err)
	}
	if !c.Cover(b, "", 900) {
		t.Error("growth by an eighth was refused, want it to succeed")
	}
	if c.Cover(b, "", 901) {
		t.Error("further growth succeeded, want it to be refused")
	}
	if used := b.Used(); used != 6200 {
		t.Errorf("%d bytes are reserved after the refusal, want only the 6200 of others", used)
	}
}

// A huge message does not wait for an empty budget, but only one at a time exceeds the limit.
func TestHugeMessagesTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &Budget{Limit: 1000}
		b.Force("reader", 100)
		for range 3 {
			go b.ReserveInTurn(t.Context(), "watcher", 2000, nil)
		}
		for range 3 {
			synctest.Wait()
			if got := b.Used(); got != 2100 {
				t.Fatalf("%d bytes are reserved, want 2100 for the reader and one message", got)
			}
			b.Release("watcher", 2000)
		}
	})
}

// A watch that waits for a long time causes a warning.
func TestLongWaitIsLogged(t *testing.T) {
	for _, size := range []int64{10, 1000} {
		synctest.Test(t, func(t *testing.T) {
			core, logs := observer.New(zap.WarnLevel)
			refusals := metrics.NewRefusals(nil, zap.New(core))
			b := &NewMemory(1000).Responses
			for want, wait := range []time.Duration{longWait / 2, 2 * longWait} {
				b.Force("", b.Limit)
				time.AfterFunc(wait, func() { b.Release("", b.Limit) })
				if err := b.ReserveInTurn(t.Context(), "", size, refusals); err != nil {
					t.Fatal(err)
				}
				b.Release("", size)
				time.Sleep(longWait)
				if got := logs.FilterMessageSnippet("limit response_memory reached").Len(); got != want {
					t.Errorf("a wait of %v for %d bytes caused %d warnings, want %d", wait, size, got, want)
				}
			}
		})
	}
}
