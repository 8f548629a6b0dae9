package watch

import (
	"runtime"
	"testing"

	"pontoon/internal/data/record"
)

// A run gives each watcher what separate revisions would, even if the watcher begins or is dropped in the middle of it.
func TestRunOfRevisions(t *testing.T) {
	for _, noDeletes := range []bool{false, true} {
		s := newStore(t, &Hub{})
		s.hub.SetQueue(3, DefaultMaxBytes)
		s.apply(atomically("first"))
		start := s.state.Revision()
		filter := Filter{Spans: []record.Span{record.Prefix("a")}, NoDeletes: noDeletes}
		early := add(t, s.hub, filter, start)
		late := add(t, s.hub, filter, start+4)
		ends := 0
		early.OnEnd(func() { ends++ })
		for _, key := range []string{"a1", "a2", "b", "a3", "b", "a4", "a5"} {
			s.apply(atomically(key))
		}
		s.publish()

		if got, st := takeKeys(early); got != "a1a2a3" || !st.Dropped || st.Delivered != start+5 || ends != 1 {
			t.Errorf("the first watcher got %q and %+v, and ended %d times; want it to end once, before a4", got, st, ends)
		}
		if got, st := takeKeys(late); got != "a4a5" || st.Dropped || st.Delivered != start+7 {
			t.Errorf("the second watcher got %q and %+v, want the revisions after its start", got, st)
		}
	}
}

func takeKeys(w *Watcher) (keys string, st Status) {
	var messages [10]Message
	n, st := w.Take(messages[:])
	for e := range Events(messages[:n]...) {
		keys += e.Entry.Key
	}
	return keys, st
}

// A burst wakes a watcher once for each run, not for each revision.
func TestBurstIsQueuedInRuns(t *testing.T) {
	s := newStore(t, &Hub{})
	w := add(t, s.hub, Filter{Spans: []record.Span{record.SingleKey("a")}}, s.state.Revision())
	wakes := -1 // OnWake also calls the function once
	w.OnWake(func() { wakes++ })
	for range 3 * runEvents {
		s.apply(atomically("a"))
	}
	s.publish()
	if n, _ := w.Take(make([]Message, 4*runEvents)); n != 3*runEvents || wakes != 3 {
		t.Errorf("the watcher got %d messages in %d steps, want %d in 3", n, wakes, 3*runEvents)
	}
}

// A reader that was woken during a run waits for its end, because other queues may still lack older messages.
func TestSettledWaitsForRun(t *testing.T) {
	var h Hub
	w := add(t, &h, Filter{Spans: []record.Span{record.SingleKey("a")}}, 1)
	w.mu.Lock() // so that Publish cannot queue the event
	go publish(&h, 2, "a")
	for h.publishing.Load() != 2 {
		runtime.Gosched()
	}
	settled := make(chan int64, 1)
	go func() { settled <- h.Settled() }()
	for h.published.Waiting()+len(settled) == 0 {
		runtime.Gosched()
	}
	w.mu.Unlock()
	if got := <-settled; got != 2 {
		t.Errorf("Settled returned %d, want 2", got)
	}
}
