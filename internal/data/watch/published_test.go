package watch

import (
	"runtime"
	"testing"

	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// A watcher whose queue is empty has everything up to the published revision, so a revision counts as published only
// when its events are in all queues.
func TestDeliveredIsNotAhead(t *testing.T) {
	var h Hub
	w := add(t, &h, Filter{Spans: []record.Span{record.Prefix("")}}, 1)
	w.mu.Lock() // so that Publish cannot queue the event
	done := make(chan struct{})
	go func() { publish(&h, 2, "a"); close(done) }()
	for h.mu.TryLock() { // until Publish has the lock
		h.mu.Unlock()
		runtime.Gosched()
	}
	for range 1000 {
		if at := h.Published(); at != 1 {
			t.Errorf("revision %d is published before its event is queued", at)
			break
		}
		runtime.Gosched()
	}
	w.mu.Unlock()
	<-done
	if got, st := takeAll(w, 1); got != "2:a" || st.Delivered != 2 {
		t.Errorf("got %q up to revision %d", got, st.Delivered)
	}
}

// If a compaction removes only the next revision, watchers are dropped before it, and do not continue without it.
func TestOneRevisionIsCompacted(t *testing.T) {
	s := kv.NewClusterState()
	apply := func(c kv.Command) {
		var b kv.Batch
		if err := kv.DecodeBatch(kv.AppendBatch(nil, 0, 0, 0, kv.AppendCommand(nil, &c)), &b); err != nil {
			t.Fatal(err)
		}
		s.Apply(s.Applied()+1, &b, nil)
	}
	for range 3 { // revisions 2 to 4
		apply(kv.Command{Op: kv.OpPut, Key: "a"})
	}
	var h Hub
	w := add(t, &h, Filter{Spans: []record.Span{record.SingleKey("a")}}, 2)
	apply(kv.Command{Op: kv.OpDropHistory, Revision: 3})
	changes := s.History()
	if changes.Compacted() != 3 || changes.Revision() != 4 {
		t.Fatalf("the history has revisions after %d to %d", changes.Compacted(), changes.Revision())
	}
	h.PublishHistory(changes, 3)
	if got, st := takeAll(w, 1); got != "" || !st.Dropped || st.Delivered != 2 {
		t.Errorf("got %q, %+v", got, st)
	}
}

// An announcement can overtake a reader that is about to look at its queue. The reader must still report the announced
// revision: it is asked only once, and its client could not resume from an earlier one.
func TestAnnouncementIsNotBehind(t *testing.T) {
	var h Hub
	w := add(t, &h, Filter{Spans: []record.Span{record.SingleKey("other")}}, 1)
	w.mu.Lock() // so that Take waits
	taken := make(chan Status)
	go func() {
		_, st := takeAll(w, 1)
		taken <- st
	}()
	for range 1000 {
		runtime.Gosched()
	}

	publish(&h, 2, "a")
	w.mu.announce = true // as Hub.announce does with this lock
	w.mu.Unlock()
	if st := <-taken; !st.Announce || st.Delivered != 2 {
		t.Errorf("got %+v, want an announcement of revision 2", st)
	}
}
