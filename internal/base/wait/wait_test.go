package wait

import (
	"slices"
	"sync"
	"testing"
)

func TestCallRunsOnceInOrder(t *testing.T) {
	var x Index
	var got []uint64
	for _, target := range []uint64{5, 3, 9, 3} {
		x.Call(target, func() { got = append(got, target) })
	}
	x.Advance(2)
	if len(got) != 0 {
		t.Fatalf("ran %v too early", got)
	}
	x.Advance(5)
	if !slices.Equal(got, []uint64{3, 3, 5}) {
		t.Fatalf("at 5: ran %v", got)
	}
	x.Advance(4) // must not decrease the number
	if x.At() != 5 {
		t.Fatalf("at %d, want 5", x.At())
	}
	x.Call(5, func() { got = append(got, 50) })
	if got[len(got)-1] != 50 {
		t.Fatal("Call did not run a callback whose target was already reached")
	}
	x.Advance(100)
	x.Advance(101)
	if !slices.Equal(got, []uint64{3, 3, 5, 50, 9}) {
		t.Fatalf("ran %v", got)
	}
}

func TestWaitConcurrently(t *testing.T) {
	var x Index
	var wg sync.WaitGroup
	for i := range uint64(200) {
		wg.Go(func() { <-x.Wait(i) })
	}
	for i := range uint64(200) {
		wg.Go(func() { x.Advance(i) })
	}
	wg.Wait()
	if x.At() != 199 {
		t.Fatalf("at %d", x.At())
	}
}

// Canceled callbacks do not run, and the Index does not keep them.
func TestCancel(t *testing.T) {
	var x Index
	var got []uint64
	var cancels []func()
	for _, target := range []uint64{5, 3, 9, 7, 3} {
		cancels = append(cancels, x.Call(target, func() { got = append(got, target) }))
	}
	cancels[1]()
	cancels[2]()
	cancels[2]() // no effect
	if x.Waiting() != 3 {
		t.Fatalf("%d callbacks are pending, want 3", x.Waiting())
	}
	x.Advance(10)
	if !slices.Equal(got, []uint64{3, 5, 7}) {
		t.Fatalf("ran %v", got)
	}
	cancels[0]() // has already run
	if x.Waiting() != 0 {
		t.Fatalf("%d callbacks are pending, want none", x.Waiting())
	}
}

// Once one item is dropped, all later ones must be dropped too: the receiver must not see a gap.
func TestBacklogDropsAllAfterStop(t *testing.T) {
	c, stop := make(chan int, 2), make(chan struct{})
	b := NewBacklog(c, 100)
	for i := range 4 {
		b.Send(i, 1, stop)
	}
	if len(c) != 2 || b.Len() != 2 {
		t.Fatalf("%d items were sent and %d are queued, want 2 of each", len(c), b.Len())
	}
	if next, item := b.Next(); next == nil || item != 2 {
		t.Fatalf("Next returned the channel %v and item %d, want a channel and item 2", next, item)
	}
	close(stop)
	b.Send(4, 100, stop) // exceeds the limit, so it would block if stop were open
	var got []int
	for i := range 4 {
		for len(c) > 0 {
			got = append(got, <-c)
		}
		b.Send(5+i, 1, stop)
	}
	if next, _ := b.Next(); !slices.Equal(got, []int{0, 1}) || next != nil {
		t.Errorf("received %v, want [0 1]", got)
	}
}

// Send blocks while the queue exceeds its limit, and only that long.
func TestBacklogBackPressure(t *testing.T) {
	c := make(chan int)
	b := NewBacklog(c, 10)
	b.Send(0, 10, nil)
	done := make(chan struct{})
	go func() {
		defer close(done)
		b.Send(1, 5, nil)
	}()
	if got := <-c; got != 0 {
		t.Errorf("received %d first, want 0", got)
	}
	<-done
	if next, item := b.Next(); next == nil || item != 1 || b.Len() != 1 {
		t.Errorf("%d queued, next is %d; want 1, 1", b.Len(), item)
	}
	b.Sent()
	if b.Len() != 0 || b.bytes != 0 {
		t.Errorf("%d items with %d bytes are left in the queue", b.Len(), b.bytes)
	}
}

// A reader that calls Changed before Load misses no change.
func TestValueChanged(t *testing.T) {
	var v Value[int]
	seen := make(chan int)
	go func() {
		for now := 0; now < 100; {
			changed := v.Changed()
			if next := v.Load(); next != now {
				now = next
				continue
			}
			<-changed
		}
		close(seen)
	}()
	for i := range 100 {
		v.Store(i + 1)
	}
	<-seen
}

func TestTaskQueue(t *testing.T) {
	b := NewTaskQueue()
	rounds, posted := 0, 0
	b.AddRepeated(func() bool { rounds++; return rounds == 3 })
	if len(b.C) != 0 {
		t.Error("AddRepeated woke the loop")
	}
	b.Add(func() { posted++ })
	b.Add(func() { posted++ })
	if len(b.C) != 1 {
		t.Error("Add did not wake the loop exactly once")
	}
	for range 5 {
		for _, f := range b.Drain() {
			f()
		}
	}
	if rounds != 3 || posted != 2 {
		t.Errorf("the repeated function ran %d times, the others %d times; want 3 and 2", rounds, posted)
	}
}
