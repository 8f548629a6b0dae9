package fairshare

import (
	"context"
	"testing"
	"time"
)

// A request is rejected permanently if and only if it could not grow even with nothing else reserved.
func TestCheckGrowth(t *testing.T) {
	for _, principal := range []string{"", "token"} {
		for _, held := range []int64{0, 1, 400} {
			for n := int64(1); n < 1100; n++ {
				b := Budget{Limit: 1000}
				b.Force(principal, held)
				if err := b.CheckGrowth(principal, held, n); (err == nil) != b.TryReserve(principal, n) {
					t.Fatalf("%q with %d bytes and %d more: %v", principal, held, n, err)
				}
			}
		}
	}
}

// A token can reserve at most half of a budget, so that another one does not wait. A single large response is always
// possible if nothing else is reserved.
func TestBudgetIsShared(t *testing.T) {
	b := Budget{Limit: 1000}
	if !b.TryReserve("busy", 2000) {
		t.Error("a response above the limit would fail forever")
	}
	b.Release("busy", 2000)
	busy := int64(0)
	for b.TryReserve("busy", 10) {
		busy += 10
	}
	if busy != b.Limit/2 || !b.TryReserve("other", 10) || b.TryReserve("other", 400) {
		t.Errorf("the busy token got %d bytes, and with the other one %d are in use", busy, b.Used())
	}
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	freed := make(chan error)
	go func() { freed <- b.Reserve(ctx, "busy", 10) }()
	b.Release("busy", 20) // the other token has 10, so half of the budget is no longer available
	if err := <-freed; err != nil {
		t.Error(err)
	}
}
