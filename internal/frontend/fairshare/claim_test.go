package fairshare

import (
	"context"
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

// A huge claim neither waits for smaller ones nor delays them, and huge claims share their budget if they fit.
func TestHugeClaimsHaveTheirOwnBudget(t *testing.T) {
	memory := NewMemory(1200)
	for _, b := range []*Budget{&memory.Responses, &memory.Results} {
		var before, huge, after, other Claim
		if !before.Cover(b, "a", 50) || !huge.Cover(b, "a", 2*b.Limit) || !after.Cover(b, "a", 50) {
			t.Errorf("%s: a claim has to wait, want all to be served", b.Name)
		}
		if !huge.Cover(b, "a", 1) || b.Huge.Used() != 2*b.Limit {
			t.Errorf("%s: the huge claim has %d bytes after asking for less, want all it had", b.Name, b.Huge.Used())
		}
		if other.Cover(b, "", b.Limit*2/5) {
			t.Errorf("%s: two huge claims exceed the budget together, want one to wait", b.Name)
		}
		huge.Release()
		if !other.Cover(b, "", b.Limit*2/5) || !huge.Cover(b, "", b.Limit*2/5) {
			t.Errorf("%s: two huge claims that fit together were not served", b.Name)
		}
	}
}

// Huge claims are served in order, regardless of their sizes and tokens.
func TestHugeClaimsTakeTurns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &NewMemory(1000).Responses
		sizes := []int64{400, 2000, 350, 2000}
		claims := make([]Claim, len(sizes))
		for i, n := range sizes {
			go claims[i].Await(t.Context(), b, []string{"", "token"}[i%2], n, nil)
			synctest.Wait()
		}
		for i, want := range sizes {
			if got, waiting := b.Huge.Used(), b.WaitingClaims(); got != want || waiting != len(sizes)-1-i {
				t.Fatalf("%d bytes are reserved and %d claims wait, want %d bytes for claim %d", got, waiting, want, i)
			}
			claims[i].Release()
			synctest.Wait()
		}
	})
}

// A large claim is served even if smaller ones never leave enough room for it.
func TestLargeClaimDoesNotStarve(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := &NewMemory(1000).Responses
		b.Force("", 800)
		ctx, cancel := context.WithTimeout(t.Context(), 2*overtakenFor)
		defer cancel()
		var c Claim
		if err := c.Await(ctx, b, "", 300, nil); err != nil {
			t.Fatal(err)
		}
		if !c.Cover(b, "", 300) {
			t.Error("the claim has lost the memory that it waited for")
		}
		c.Release()
		if b.Used() != 800 || b.Huge.Used() != 0 {
			t.Errorf("%d and %d bytes remain reserved, want 800 and 0", b.Used(), b.Huge.Used())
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
				for _, full := range []*Budget{b, b.Huge} {
					full.Force("", full.Limit)
					time.AfterFunc(wait, func() { full.Release("", full.Limit) })
				}
				var c Claim
				if err := c.Await(t.Context(), b, "", size, refusals); err != nil {
					t.Fatal(err)
				}
				c.Release()
				time.Sleep(longWait)
				if got := logs.FilterMessageSnippet("limit response_memory reached").Len(); got != want {
					t.Errorf("a wait of %v for %d bytes caused %d warnings, want %d", wait, size, got, want)
				}
			}
		})
	}
}
