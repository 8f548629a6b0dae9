package fairshare

import (
	"fmt"
	"strconv"
	"sync"
	"testing"
)

// acquireAll returns how many slots a principal gets.
func acquireAll(s *Slots, principal string, limit int) (n int) {
	for s.Acquire(principal, limit) {
		n++
	}
	return n
}

// A token gets at most half of the slots, several busy tokens leave some for others, and root always gets one. Clients
// that may use all slots do so.
func TestSlotsAreShared(t *testing.T) {
	for limit, want := range map[int]string{
		1: "[1 0 0 0] 0", 2: "[1 0 0 0] 1", 4: "[2 1 0 0] 1", 8: "[4 2 1 0] 1",
		64: "[32 16 8 1] 7", 8192: "[4096 2048 1024 1] 1023",
	} {
		var s Slots
		var got [4]int
		for i := range got {
			got[i] = acquireAll(&s, "token"+strconv.Itoa(i), limit)
		}
		root := acquireAll(&s, "", limit)
		if text := fmt.Sprint(got, " ", root); text != want {
			t.Errorf("of %d slots, the tokens and root get %s, want %s", limit, text, want)
		}
		for i, n := range got {
			for range n {
				s.Release("token" + strconv.Itoa(i))
			}
		}
		if n := root + acquireAll(&s, "", limit); n != limit || s.Used.Load() != int64(limit) {
			t.Errorf("root gets %d of %d slots", n, limit)
		}
	}
}

// Rejected and concurrent requests leave no traces.
func TestSlotsAreReturned(t *testing.T) {
	const limit = 8
	var s Slots
	var clients sync.WaitGroup
	for i := range 20 {
		clients.Go(func() {
			for range 1000 {
				if principal := strconv.Itoa(i % 5); s.Acquire(principal, limit) {
					s.Release(principal)
				}
			}
		})
	}
	clients.Wait()
	if s.Used.Load() != 0 || acquireAll(&s, "1", limit) != limit/2 {
		t.Errorf("%d slots are in use at the end", s.Used.Load())
	}
}

func BenchmarkSlots(b *testing.B) {
	for _, principal := range []string{"", "app@123"} {
		b.Run("principal="+principal, func(b *testing.B) {
			var s Slots
			b.ReportAllocs()
			b.RunParallel(func(pb *testing.PB) {
				for pb.Next() {
					s.Acquire(principal, 8192)
					s.Release(principal)
				}
			})
		})
	}
}

// Whatever the limit, some requests can wait, and the same client still gets a slot to end their wait.
func TestWaitersLeaveSlots(t *testing.T) {
	for _, principal := range []string{"", "app"} {
		for limit := 4; limit <= 200; limit++ {
			var s Slots
			for s.Acquire(principal, limit) {
				if !s.MayWait(principal, limit) {
					s.Release(principal)
					break
				}
			}
			waiters := int(s.Used.Load())
			others := acquireAll(&s, principal, limit)
			if waiters < limit/4 || others < max(limit/8, 1) {
				t.Errorf("principal %q with %d slots: %d waiters and %d other requests", principal, limit, waiters, others)
			}
		}
	}
}
