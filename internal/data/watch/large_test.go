package watch

import (
	"slices"
	"strings"
	"testing"

	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// store is a state whose history passes changes to a hub before it drops them.
type store struct {
	t     tester
	state *kv.State
	hub   *Hub
}

func newStore(t tester, h *Hub) *store {
	s := &store{t, kv.NewState(), h}
	s.state.BeforeDrop(func(changes history.History, to int64) { h.Keep(changes, to) })
	return s
}

func (s *store) apply(commands ...kv.Command) {
	s.t.Helper()
	for _, c := range commands {
		var b kv.Batch
		if err := kv.DecodeBatch(kv.AppendBatch(nil, 0, 0, 0, kv.AppendCommand(nil, &c)), &b); err != nil {
			s.t.Fatal(err)
		}
		s.state.Apply(s.state.Applied()+1, &b, nil)
	}
}

func (s *store) publish() { s.hub.PublishHistory(s.state.History(), s.hub.Published()+1) }

// noHistory makes the state drop each revision at once.
var noHistory = kv.Command{Op: kv.OpLimitHistory, Limits: &history.Limits{}}

// atomically returns a command for one revision with the given keys. A leading minus deletes a key.
func atomically(keys ...string) kv.Command {
	txn := &kv.Txn{}
	for _, key := range keys {
		if name, deleted := strings.CutPrefix(key, "-"); deleted {
			txn.Then = append(txn.Then, kv.TxnOp{Op: kv.OpDeleteRange, Span: record.SingleKey(name)})
		} else {
			txn.Then = append(txn.Then, kv.TxnOp{Op: kv.OpPut, Key: name})
		}
	}
	return kv.Command{Op: kv.OpTxn, Txn: txn}
}

// A revision that exceeds the history and all queues reaches every watcher that wants it. The others continue.
func TestLargeRevision(t *testing.T) {
	h := &Hub{}
	h.SetQueue(5, 3*eventBytes)
	s := newStore(t, h)
	s.apply(noHistory, atomically("a/1", "a/2", "a/3", "b/1"))
	watchers := []struct {
		f    Filter
		want string
		w    *Watcher
	}{
		{Filter{Spans: []record.Span{record.Prefix("")}}, "2:b/1 3:-a/1,-a/2,-a/3,b/2 4:b/1", nil},
		{Filter{Spans: []record.Span{record.Prefix("b/")}}, "2:b/1 3:b/2 4:b/1", nil},
		{Filter{Spans: []record.Span{record.Prefix("a/")}}, "3:-a/1,-a/2,-a/3", nil},
		{Filter{Spans: []record.Span{record.Prefix("a/")}, NoDeletes: true}, "", nil},
		{Filter{Spans: []record.Span{record.Prefix("")}, NoDeletes: true}, "2:b/1 3:b/2 4:b/1", nil},
		{Filter{Spans: []record.Span{record.Prefix("")}, NoPuts: true}, "3:-a/1,-a/2,-a/3", nil},
		{Filter{Spans: []record.Span{record.Prefix("")}, NoPuts: true, NoDeletes: true}, "", nil},
		{Filter{Spans: []record.Span{record.SingleKey("a/2")}}, "3:-a/2", nil},
		{Filter{Spans: []record.Span{record.SingleKey("a/4")}}, "", nil},
		{Filter{Spans: []record.Span{record.SingleKey("b/2"), record.SingleKey("a/2"), record.Prefix("a/2"), record.Prefix("x")}},
			"3:-a/2,b/2", nil},
		{Filter{Spans: []record.Span{{Start: "a/2", End: "b/2"}, {Start: "a/3", End: "a/4"}}}, "2:b/1 3:-a/2,-a/3 4:b/1", nil},
	}
	for i := range watchers {
		watchers[i].w = add(t, h, watchers[i].f, 1)
	}
	s.apply(atomically("b/1"), atomically("-a/1", "-a/2", "-a/3", "b/2"), atomically("b/1"))
	s.publish()
	for _, row := range watchers {
		if got, st := takeAll(row.w, 2); got != row.want || st.Dropped || st.Delivered != 4 {
			t.Errorf("%+v:\ngot  %q, %+v\nwant %q", row.f, got, st, row.want)
		}
		row.w.Close()
	}
	checkEmpty(t, h)
}

// A reader that does not take large revisions is dropped after maxLarge of them.
func TestLargeRevisionsAreBounded(t *testing.T) {
	h := &Hub{}
	h.SetQueue(100, 1)
	s := newStore(t, h)
	slow := add(t, h, Filter{Spans: []record.Span{record.Prefix("a")}}, 0)
	other := add(t, h, Filter{Spans: []record.Span{record.Prefix("b")}}, 0)
	for range maxLarge + 1 {
		s.apply(atomically("a1", "a2"))
		s.publish()
	}
	if got, st := takeAll(slow, 1); got != "1:a1,a2 2:a1,a2" || !st.Dropped || st.Delivered != maxLarge {
		t.Errorf("got %q, %+v", got, st)
	}
	if _, st := takeAll(other, 1); st.Dropped {
		t.Error("a watcher of other keys was dropped")
	}
}

// A revision that exceeds the limit of the memory drops only watchers that want a part of it.
func TestTooLargeRevision(t *testing.T) {
	h := &Hub{}
	h.SetQueue(100, 1)
	h.SetLargest(500)
	s := newStore(t, h)
	a := add(t, h, Filter{Spans: []record.Span{record.Prefix("a")}}, 0)
	b := add(t, h, Filter{Spans: []record.Span{record.Prefix("b")}}, 0)
	ended := false
	a.OnEnd(func() { ended = true })
	s.apply(atomically("a1"), atomically("a1", "a2", "a3", "a4", "a5", "a6", "a7", "a8", "a9"), atomically("b"))
	s.apply(atomically("a1")) // must not be delivered after the gap
	s.publish()
	if got, st := takeAll(a, 1); got != "1:a1" || !st.Dropped || st.Delivered != 1 {
		t.Errorf("the watcher of a got %q with %+v, want 1:a1 and a drop after revision 1", got, st)
	}
	if !ended {
		t.Error("the OnEnd function of the dropped watcher was not called")
	}
	if got, st := takeAll(b, 1); got != "3:b" || st.Dropped {
		t.Errorf("the watcher of b got %q with %+v, want 3:b and no drop", got, st)
	}
}

// An archived revision that exceeds the limit is never unpacked as a whole. Each part drops the watchers of its keys.
func TestTooLargeRevisionInParts(t *testing.T) {
	h := &Hub{}
	h.SetLargest(200)
	s := newStore(t, h)
	s.apply(kv.Command{Op: kv.OpLimitHistory, Limits: &history.Limits{Total: 1 << 20}})
	watchers := map[string]*Watcher{}
	for _, prefix := range []string{"a", "b", "c", "d"} {
		watchers[prefix] = add(t, h, Filter{Spans: []record.Span{record.Prefix(prefix)}}, 0)
	}
	s.apply(atomically("a1", "a2", "a3", "a4", "a5", "a6", "c1", "c2", "c3", "d1"), atomically("a1", "b"))

	for c := range s.state.History().Revisions(1, h.largest()) {
		if c.Len() > 3 {
			t.Errorf("%d events were unpacked at once, want at most 3", c.Len())
		}
		if c.More {
			h.publishLarge(c)
			watchers["a1, added between two parts,"] = add(t, h, Filter{Spans: []record.Span{record.Prefix("a1")}}, 0)
			break
		}
	}
	s.publish()
	for name, w := range watchers {
		got, st := takeAll(w, 1)
		if name == "b" && (got != "2:b" || st.Dropped) {
			t.Errorf("the watcher of b got %q with %+v, want 2:b and no drop", got, st)
		}
		if name != "b" && (got != "" || !st.Dropped || st.Delivered != 0) {
			t.Errorf("the watcher of %s got %q with %+v, want a drop before revision 1", name, got, st)
		}
	}
}

// If the publisher does not keep up, the oldest changes are discarded, and watchers are dropped before them.
func TestKeepIsBounded(t *testing.T) {
	h := &Hub{}
	s := newStore(t, h)
	s.apply(noHistory, atomically("a"))
	w := add(t, h, Filter{Spans: []record.Span{record.Prefix("")}}, 1)
	for range maxKept + 1 {
		s.apply(atomically("a"))
	}
	if n := len(h.kept.histories); n != maxKept {
		t.Errorf("%d histories are waiting, want %d", n, maxKept)
	}
	s.publish()
	if got, st := takeAll(w, 1); got != "" || !st.Dropped || st.Delivered != 1 {
		t.Errorf("the watcher got %q with %+v, want no messages and a drop after revision 1", got, st)
	}
	if got, want := h.Published(), s.state.Revision(); got != want {
		t.Errorf("the published revision is %d, want %d", got, want)
	}
	w.Close()
	s.apply(atomically("a"))
	if len(h.kept.histories) > 0 {
		t.Error("changes are kept although there are no watchers")
	}
}

// Changes of wrong data are not delivered.
func TestDiscard(t *testing.T) {
	h := &Hub{}
	s := newStore(t, h)
	s.apply(noHistory)
	w := add(t, h, Filter{Spans: []record.Span{record.Prefix("")}}, 0)
	s.apply(atomically("wrong"))
	h.Discard()
	s.publish()
	if got, st := takeAll(w, 1); got != "" || !st.Dropped || st.Delivered != 0 {
		t.Errorf("got %q, %+v", got, st)
	}
}

// A restore skips revisions. Watchers continue after them.
func TestSkippedRevisions(t *testing.T) {
	h := &Hub{}
	s := newStore(t, h)
	w := add(t, h, Filter{Spans: []record.Span{record.Prefix("")}}, 0)
	s.apply(atomically("a"), kv.Command{Op: kv.OpBumpRevision, Revision: 1000})
	s.publish()
	if got, st := takeAll(w, 1); got != "1:a" || st.Dropped || st.Delivered != 1000 {
		t.Errorf("got %q, %+v", got, st)
	}
	s.apply(atomically("b"))
	s.publish()
	if got, st := takeAll(w, 1); got != "1001:b" || st.Dropped {
		t.Errorf("got %q, %+v", got, st)
	}
}

// An idle client can resume only from a revision that the history still has. So it learns the current one when the
// history no longer reaches back to the last one that it knows, and not before.
func TestAnnounce(t *testing.T) {
	h := &Hub{}
	s := newStore(t, h)
	s.apply(atomically("a"), atomically("a"))
	w := add(t, h, Filter{Spans: []record.Span{record.SingleKey("other")}}, 2)
	for _, step := range []struct {
		c        kv.Command
		announce bool
	}{
		{atomically("a"), false}, // revision 3
		{kv.Command{Op: kv.OpCompact, Revision: 3}, false},
		{atomically("a"), false},
		{kv.Command{Op: kv.OpCompact, Revision: 4}, true}, // the client, which knows 2, could not get 3
		{atomically("a"), false},
		{kv.Command{Op: kv.OpCompact, Revision: 5}, false},
		{atomically("a"), false},
		{kv.Command{Op: kv.OpCompact, Revision: 6}, true},
	} {
		s.apply(step.c)
		s.publish()
		if _, st := takeAll(w, 1); st.Announce != step.announce || st.Delivered != s.state.Revision() {
			t.Errorf("compacted %d: %+v", s.state.History().Compacted(), st)
		}
	}
}

// A reader that keeps up receives any number of large revisions.
func TestManyLargeRevisions(t *testing.T) {
	h := &Hub{}
	h.SetQueue(100, 1)
	s := newStore(t, h)
	w := add(t, h, Filter{Spans: []record.Span{record.Prefix("a")}}, 0)
	for range maxLarge + 1 {
		s.apply(atomically("a1", "a2"))
		s.publish()
		if got, st := takeAll(w, 1); !strings.HasSuffix(got, ":a1,a2") || st.Dropped {
			t.Fatalf("got %q, %+v", got, st)
		}
	}
}

// A watcher ignores a large revision from before its start, even if that is published later.
func TestLargeRevisionBeforeStart(t *testing.T) {
	h := &Hub{}
	h.SetQueue(100, 1)
	s := newStore(t, h)
	add(t, h, Filter{Spans: []record.Span{record.Prefix("a")}}, 0)
	s.apply(atomically("a1", "a2"))
	late := add(t, h, Filter{Spans: []record.Span{record.Prefix("a")}}, 1)
	s.publish()
	if got, st := takeAll(late, 1); got != "" || st.Dropped {
		t.Errorf("got %q, %+v", got, st)
	}
}

// The limit on large revisions in a queue does not apply to small ones.
func TestSmallRevisionAfterLargeOnes(t *testing.T) {
	h := &Hub{}
	h.SetQueue(100, 3*eventBytes)
	s := newStore(t, h)
	w := add(t, h, Filter{Spans: []record.Span{record.SingleKey("a")}}, 0)
	s.apply(slices.Repeat([]kv.Command{atomically("a", "b", "c", "d")}, maxLarge)...)
	s.apply(atomically("a"))
	s.publish()
	if got, st := takeAll(w, 1); got != "1:a 2:a 3:a" || st.Dropped {
		t.Errorf("got %q, %+v", got, st)
	}
}

// Keep declines revisions that are already published or kept, because they would displace those that are needed.
func TestKeepOnlyOnce(t *testing.T) {
	h := &Hub{}
	s := newStore(t, h)
	s.apply(atomically("a"), atomically("a"))
	add(t, h, Filter{Spans: []record.Span{record.SingleKey("a")}}, 1)
	changes := s.state.History()
	published, first, again := h.Keep(changes, 1), h.Keep(changes, 2), h.Keep(changes, 2)
	if published || !first || again {
		t.Errorf("Keep returns %v for a published revision, %v for a new one, and then %v", published, first, again)
	}
}

// A closed hub delivers nothing, so it must not count later revisions as delivered: its watchers would skip them.
func TestPublishAfterClose(t *testing.T) {
	h := &Hub{}
	s := newStore(t, h)
	w := add(t, h, Filter{Spans: []record.Span{record.SingleKey("a")}}, 0)
	h.Close()
	h.Lost() // does not open the hub again
	s.apply(atomically("a"))
	s.publish()
	for c := range s.state.History().Revisions(1, 1<<30) { // as if Close had been called in the middle of PublishHistory
		h.publishLarge(c)
	}
	if got, st := takeAll(w, 1); got != "" || !st.Closed || st.Delivered != 0 {
		t.Errorf("got %q, %+v", got, st)
	}
}
