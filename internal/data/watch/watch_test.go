package watch

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"unsafe"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// event returns a put, or a delete if key has a leading minus.
func event(revision int64, key string) history.Event {
	key, deleted := strings.CutPrefix(key, "-")
	return history.Event{Revision: revision, Deleted: deleted, Entry: record.Entry{Key: key, ModRevision: revision}}
}

func publish(h *Hub, revision int64, keys ...string) {
	var events []history.Event
	for _, key := range keys {
		events = append(events, event(revision, key))
	}
	h.Publish(revision, events)
}

// tester has the methods that testing.T and rapid.T share.
type tester interface {
	Helper()
	Errorf(format string, args ...any)
	Fatal(args ...any)
}

func add(t tester, h *Hub, f Filter, after int64) *Watcher {
	t.Helper()
	w, err := h.Add(f, after)
	if err != nil {
		t.Fatal(err)
	}
	return w
}

// takeAll takes all messages from the queue and returns them as text: "7:a,-b 8:c".
func takeAll(w *Watcher, batch int) (string, Status) {
	var text []string
	dst := make([]Message, batch)
	for {
		n, st := w.Take(dst)
		for _, m := range dst[:n] {
			var keys []string
			for e := range Events(m) {
				if e.Revision != m.Revision {
					keys = append(keys, "an event of another revision")
				}
				key := e.Entry.Key
				if e.Deleted {
					key = "-" + key
				}
				keys = append(keys, key)
			}
			text = append(text, fmt.Sprintf("%d:%s", m.Revision, strings.Join(keys, ",")))
		}
		if !st.More {
			return strings.Join(text, " "), st
		}
	}
}

// A batch ends with the revision that fills it, however large that revision is.
func TestBatchSize(t *testing.T) {
	h := &Hub{}
	w := add(t, h, Filter{Spans: []record.Span{{}}}, 0)
	const part = BatchBytes * 2 / 5
	for i, size := range []int{part, part, part, 1, 2 * BatchBytes, BatchBytes, 1, 1} {
		e := event(int64(i+1), "a")
		e.Entry.Value = make([]byte, size)
		h.Publish(e.Revision, []history.Event{e})
	}
	var got []int
	for more := true; more; {
		n, st := w.Take(make([]Message, 64))
		got = append(got, n)
		more = st.More
	}
	if want := []int{3, 2, 1, 2}; !slices.Equal(got, want) {
		t.Errorf("the batches have %v revisions, want %v", got, want)
	}
}

func TestFilter(t *testing.T) {
	rows := []struct {
		name   string
		filter Filter
		want   string
	}{
		{"empty filter", Filter{}, ""},
		{"key", Filter{Spans: []record.Span{record.SingleKey("b")}}, "1:b 2:-b"},
		{"same key twice", Filter{Spans: []record.Span{record.SingleKey("b"), record.SingleKey("b")}}, "1:b 2:-b"},
		{"two keys", Filter{Spans: []record.Span{record.SingleKey("c"), record.SingleKey("a")}}, "1:a 3:a,c"},
		{"key is a prefix of others", Filter{Spans: []record.Span{record.SingleKey("aa")}}, ""},
		{"empty prefix", Filter{Spans: []record.Span{record.Prefix("")}}, "1:a,b 2:aab,-b 3:a,-ab,b/x,c"},
		{"prefix", Filter{Spans: []record.Span{record.Prefix("a")}}, "1:a 2:aab 3:a,-ab"},
		{"longer prefix", Filter{Spans: []record.Span{record.Prefix("aa")}}, "2:aab"},
		{"prefix longer than all keys", Filter{Spans: []record.Span{record.Prefix("aaaaaaaa")}}, ""},
		{"nested prefixes", Filter{Spans: []record.Span{record.Prefix("a"), record.Prefix("aa"), record.Prefix("aab")}},
			"1:a 2:aab 3:a,-ab"},
		{"keys and prefix", Filter{Spans: []record.Span{record.SingleKey("aab"), record.SingleKey("c"), record.Prefix("a")}},
			"1:a 2:aab 3:a,-ab,c"},
		{"span", Filter{Spans: []record.Span{{Start: "ab", End: "c"}}}, "1:b 2:-b 3:-ab,b/x"},
		{"span without end", Filter{Spans: []record.Span{{Start: "b/"}}}, "3:b/x,c"},
		{"empty span", Filter{Spans: []record.Span{{Start: "b", End: "b"}}}, ""},
		{"span with end before start", Filter{Spans: []record.Span{{Start: "c", End: "a"}}}, ""},
		{"span of one key", Filter{Spans: []record.Span{record.SingleKey("a")}}, "1:a 3:a"},
		{"span of a prefix", Filter{Spans: []record.Span{record.Prefix("aa"), record.Prefix("b")}}, "1:b 2:aab,-b 3:b/x"},
		{
			"overlapping spans", Filter{Spans: []record.Span{{Start: "a", End: "b"}, {Start: "ab", End: "b0"}}},
			"1:a,b 2:aab,-b 3:a,-ab,b/x",
		},
		{"first and last event", Filter{Spans: []record.Span{record.SingleKey("a"), {Start: "c"}}}, "1:a 3:a,c"},
		{"no puts", Filter{Spans: []record.Span{record.Prefix("")}, NoPuts: true}, "2:-b 3:-ab"},
		{"no deletes", Filter{Spans: []record.Span{record.Prefix("")}, NoDeletes: true}, "1:a,b 2:aab 3:a,b/x,c"},
		{"no puts, some messages empty", Filter{Spans: []record.Span{record.SingleKey("c"), record.Prefix("a")}, NoPuts: true},
			"3:-ab"},
	}
	for _, together := range []bool{false, true} {
		h := &Hub{}
		watchers := make([]*Watcher, len(rows))
		feed := func() {
			publish(h, 1, "a", "b")
			publish(h, 2, "aab", "-b")
			publish(h, 3, "a", "-ab", "b/x", "c")
		}
		for i, row := range rows {
			if !together {
				h = &Hub{}
			}
			watchers[i] = add(t, h, row.filter, 0)
			if !together {
				feed()
			}
		}
		if together {
			feed()
		}
		for i, row := range rows {
			got, st := takeAll(watchers[i], 1+i%3)
			if got != row.want {
				t.Errorf("%s (together: %v): the messages are %q, want %q", row.name, together, got, row.want)
			}
			if st.Delivered != 3 || st.Dropped || st.Closed {
				t.Errorf("%s (together: %v): the status is %+v, want an open watcher at revision 3",
					row.name, together, st)
			}
			for _, e := range []history.Event{event(1, "a"), event(2, "-b"), event(3, "-ab"), event(3, "b/x")} {
				name := e.Entry.Key
				if e.Deleted {
					name = "-" + name
				}
				want := slices.ContainsFunc(strings.Fields(row.want), func(m string) bool {
					revision, keys, _ := strings.Cut(m, ":")
					return revision == fmt.Sprint(e.Revision) && slices.Contains(strings.Split(keys, ","), name)
				})
				if row.filter.Wants(&e) != want {
					t.Errorf("%s: Wants(%s) is %v, want %v", row.name, name, !want, want)
				}
			}
			watchers[i].Close()
		}
		if together {
			checkEmpty(t, h)
		}
	}
}

// checkEmpty checks that a hub without watchers has an empty index.
func checkEmpty(t tester, h *Hub) {
	t.Helper()
	x := &h.mu.index
	n := len(x.all) + len(x.terms[termKey]) + len(x.terms[termPrefix]) + len(x.terms[termSpan]) + len(x.spans)
	if n != 0 || h.Len() != 0 {
		t.Errorf("the index has %d terms and watchers, and %d watchers are open; want none", n, h.Len())
	}
	if slices.ContainsFunc(x.prefixes, func(n int) bool { return n != 0 }) {
		t.Errorf("prefixes are still counted: %v", x.prefixes)
	}
}

func TestAfter(t *testing.T) {
	h := &Hub{}
	all := Filter{Spans: []record.Span{record.Prefix("")}}
	w := add(t, h, all, 5) // the publisher has not reached this revision yet
	publish(h, 4, "a")
	publish(h, 5, "a")
	if got, st := takeAll(w, 1); got != "" || st.Delivered != 5 {
		t.Errorf("got %q, %+v", got, st)
	}
	publish(h, 6, "a")
	if got, st := takeAll(w, 1); got != "6:a" || st.Delivered != 6 {
		t.Errorf("got %q, %+v", got, st)
	}
	late := add(t, h, all, 5) // revision 6 was already published
	publish(h, 7, "a")
	if got, st := takeAll(late, 1); got != "" || st.Delivered != 5 || !st.Dropped {
		t.Errorf("got %q, %+v", got, st)
	}
	late.Close()
	w.Close()
	checkEmpty(t, h)
}

// A publisher can skip the revisions before the first watcher.
func TestPublished(t *testing.T) {
	h := &Hub{}
	all := Filter{Spans: []record.Span{record.Prefix("")}}
	want := func(published int64) {
		t.Helper()
		if h.Published() != published {
			t.Errorf("Published() = %d, want %d", h.Published(), published)
		}
	}
	first := add(t, h, all, 100)
	want(100)
	second := add(t, h, all, 105) // the first watcher still needs 101 to 105
	want(100)
	publish(h, 101, "a")
	want(101)
	publish(h, 99, "a")
	want(101)
	first.Close()
	second.Close()
	want(101)
	third := add(t, h, all, 200)
	want(200)
	publish(h, 150, "a")
	publish(h, 201, "b")
	publish(h, 201, "b") // each revision is delivered once
	if got, st := takeAll(third, 1); got != "201:b" || st.Delivered != 201 || st.Dropped {
		t.Errorf("got %q, %+v", got, st)
	}
	h.Lost()
	fourth := add(t, h, all, 300)
	want(300)
	if _, st := takeAll(fourth, 1); st.Dropped || st.Delivered != 300 {
		t.Errorf("after Lost: %+v", st)
	}
}

// Delivered stays behind the messages in the queue, and advances with revisions that the watcher does not want.
func TestDelivered(t *testing.T) {
	h := &Hub{}
	w := add(t, h, Filter{Spans: []record.Span{record.SingleKey("a")}}, 0)
	for r := int64(1); r <= 10; r++ {
		publish(h, r, []string{"a", "b"}[r%2]) // even: a
	}
	var batch [2]Message
	for i, want := range []Status{
		{Delivered: 4, More: true},
		{Delivered: 8, More: true},
		{Delivered: 10},
		{Delivered: 10},
	} {
		if _, st := w.Take(batch[:]); st != want {
			t.Errorf("the status after take %d is %+v, want %+v", i, st, want)
		}
	}
	publish(h, 11, "b")
	if n, st := w.Take(batch[:]); n != 0 || st.Delivered != 11 {
		t.Errorf("after a revision of another key, Take returned %d messages and %+v, want none and Delivered 11", n, st)
	}
}

func TestWake(t *testing.T) {
	h := &Hub{}
	w := add(t, h, Filter{Spans: []record.Span{record.SingleKey("a")}}, 0)
	awake := func() bool {
		select {
		case <-w.Wake():
			return true
		default:
			return false
		}
	}
	publish(h, 1, "b")
	if awake() {
		t.Error("woken by a key that does not match")
	}
	publish(h, 2, "a")
	publish(h, 3, "a")
	if !awake() || awake() {
		t.Error("two messages must wake the reader once")
	}
	for name, end := range map[string]func(*Hub){"lost": (*Hub).Lost, "closed": (*Hub).Close} {
		h = &Hub{}
		w = add(t, h, Filter{Spans: []record.Span{record.SingleKey("a")}}, 3)
		end(h)
		if !awake() {
			t.Errorf("the watcher of a %s hub was not woken", name)
		}
	}
	h = &Hub{}
	h.Skip(5)
	w = add(t, h, Filter{}, 3)
	if !awake() {
		t.Error("a watcher that has missed revisions is not woken")
	}
}

// The callback runs once immediately, for earlier messages, then for each new message, and when the watcher ends.
func TestOnWake(t *testing.T) {
	h := &Hub{}
	h.SetQueue(1, 1<<20)
	w, calls := add(t, h, Filter{Spans: []record.Span{record.SingleKey("a")}}, 0), 0
	w.OnWake(func() { calls++ })
	for i, want := range []int{1, 2, 3, 3} { // revision 1 is queued, 2 ends the watcher, and 3 does not reach it
		if calls != want {
			t.Errorf("%d calls after revision %d, want %d", calls, i, want)
		}
		publish(h, int64(i+1), "a")
	}
}

func TestFullQueueDrops(t *testing.T) {
	h := &Hub{}
	h.SetQueue(3, 1<<20)
	w := add(t, h, Filter{Spans: []record.Span{record.SingleKey("a")}}, 0)
	other := add(t, h, Filter{Spans: []record.Span{record.SingleKey("a"), record.SingleKey("b")}}, 0)
	ended := 0
	w.OnEnd(func() {
		ended++
		h.Len() // would deadlock if the hub were locked
		takeAll(w, 1)
	})
	publish(h, 1, "a")
	publish(h, 2, "b")
	takeAll(other, 4)
	publish(h, 3, "a")
	publish(h, 4, "a")
	if ended != 0 {
		t.Error("the function was called too early")
	}
	w.OnEnd(func() { ended++ })
	publish(h, 6, "a")
	takeAll(other, 4)
	publish(h, 8, "a")
	if got, st := takeAll(w, 2); got != "1:a 3:a 4:a" || !st.Dropped || st.Delivered != 5 {
		t.Errorf("the slow watcher got %q with %+v, want 1:a 3:a 4:a and a drop after revision 5", got, st)
	}
	if ended != 1 {
		t.Errorf("the OnEnd functions were called %d times, want 1", ended)
	}
	if got, st := takeAll(other, 2); got != "8:a" || st.Dropped {
		t.Errorf("the other watcher got %q with %+v, want 8:a and no drop", got, st)
	}
	w.OnEnd(func() { ended++ })
	if ended != 2 {
		t.Error("OnEnd did not call the function for a watcher that was already dropped")
	}
	if h.Len() != 2 {
		t.Errorf("Len() = %d, want 2: a watcher that was dropped counts until it is closed", h.Len())
	}
	w.Close()
	w.Close()
	other.Close()
	checkEmpty(t, h)
}

// Close removes a watcher from the hub last, so a publisher can still find it. The message must not stay in memory.
func TestClosedWatcherQueuesNothing(t *testing.T) {
	w := add(t, &Hub{}, Filter{Spans: []record.Span{{}}}, 0)
	w.Close()
	if ok := w.enqueue(&Message{Revision: 1}); !ok || len(w.mu.queue) > 0 {
		t.Errorf("enqueue returned %v, and the queue has %d messages", ok, len(w.mu.queue))
	}
}

func TestQueueCountsBytes(t *testing.T) {
	large := func(revision int64, bytes int) []history.Event {
		e := event(revision, "a")
		e.Entry.Value, e.Prev.Value = make([]byte, bytes/2), make([]byte, bytes/2)
		return []history.Event{e}
	}
	h := &Hub{}
	h.SetQueue(100, 10_000)
	w := add(t, h, Filter{Spans: []record.Span{record.SingleKey("a")}}, 0)
	h.Publish(1, large(1, 50_000)) // a single message may exceed the limit
	if got, st := takeAll(w, 1); got != "1:a" || st.Dropped {
		t.Errorf("got %q, %+v", got, st)
	}
	h.Publish(2, large(2, 4000))
	h.Publish(3, large(3, 4000))
	takeAll(w, 1) // releases the space
	h.Publish(4, large(4, 4000))
	h.Publish(5, large(5, 4000))
	h.Publish(6, large(6, 4000))
	if got, st := takeAll(w, 1); got != "4:a 5:a" || !st.Dropped || st.Delivered != 5 {
		t.Errorf("got %q, %+v", got, st)
	}
}

func TestLostAndClose(t *testing.T) {
	all := Filter{Spans: []record.Span{record.Prefix("")}}
	h := &Hub{}
	ended := 0
	behind, ahead := add(t, h, all, 0), add(t, h, all, 9)
	behind.OnEnd(func() { ended++ })
	publish(h, 4, "a")
	h.Lost()
	publish(h, 10, "a")
	if got, st := takeAll(behind, 1); got != "4:a" || !st.Dropped || st.Delivered != 4 {
		t.Errorf("after Lost, the watcher that is behind got %q with %+v, want 4:a and a drop after revision 4", got, st)
	}
	if ended != 1 {
		t.Errorf("after Lost, the OnEnd function was called %d times, want 1", ended)
	}
	if got, st := takeAll(ahead, 1); got != "" || !st.Dropped || st.Delivered != 9 {
		t.Errorf("after Lost, the watcher that is ahead got %q with %+v, want only a drop after revision 9", got, st)
	}
	behind.Close()
	w := add(t, h, all, 10)
	w.OnEnd(func() { ended++ })
	publish(h, 11, "a")
	h.Close()
	if _, err := h.Add(all, 11); !errors.Is(err, errs.Stopping) {
		t.Errorf("after Close, Add returned %v, want %v", err, errs.Stopping)
	}
	publish(h, 12, "a")
	if got, st := takeAll(w, 1); got != "11:a" || !st.Closed || st.Dropped {
		t.Errorf("after Close, the watcher got %q with %+v, want 11:a and Closed, but not Dropped", got, st)
	}
	if ended != 2 {
		t.Errorf("after Close, the OnEnd functions were called %d times in total, want 2", ended)
	}
	if _, st := takeAll(ahead, 1); !st.Dropped || st.Closed {
		t.Errorf("after Close, a watcher that was dropped earlier has %+v, want Dropped, but not Closed", st)
	}
	w.Close()
	ahead.Close()
	checkEmpty(t, h)
	h.Close()
}

// A watcher that ends has received all events up to the revision after which it can resume, even if other watchers
// return and the publisher continues while the remaining ones are being notified.
func TestEndedWatchersSkipNothing(t *testing.T) {
	all := Filter{Spans: []record.Span{record.Prefix("")}}
	for name, end := range map[string]func(*Hub){"lost": (*Hub).Lost, "close": (*Hub).Close} {
		h := &Hub{}
		var watchers [3]*Watcher
		for i := range watchers {
			watchers[i] = add(t, h, all, 10)
			watchers[i].OnEnd(func() { // the first client reconnects, and the publisher continues
				if w, err := h.Add(all, 100); err == nil {
					w.Close()
				}
				publish(h, 101, "a")
			})
		}
		end(h)
		for _, w := range watchers {
			if got, st := takeAll(w, 1); got != "" || st.Delivered != 10 {
				t.Errorf("%s: got %q, resume after %d; want no events, resume after 10", name, got, st.Delivered)
			}
		}
	}
}

// All watchers of a term share the events. A part of a revision is copied, so that it does not keep the rest in
// memory.
func TestEventsAreShared(t *testing.T) {
	h := &Hub{}
	a := add(t, h, Filter{Spans: []record.Span{record.Prefix("a")}}, 0)
	b := add(t, h, Filter{Spans: []record.Span{record.Prefix("a")}}, 0)
	one := add(t, h, Filter{Spans: []record.Span{record.SingleKey("a1")}}, 0)
	events := []history.Event{event(1, "a1"), event(1, "a2"), event(1, "b1"), event(1, "b2"), event(1, "b3")}
	h.Publish(1, events)
	take := func(w *Watcher) []history.Event {
		var batch [1]Message
		w.Take(batch[:])
		return batch[0].events
	}
	inside := func(part []history.Event) bool {
		at := uintptr(unsafe.Pointer(&part[0]))
		return at >= uintptr(unsafe.Pointer(&events[0])) && at <= uintptr(unsafe.Pointer(&events[4]))
	}
	first, second, single := take(a), take(b), take(one)
	if &first[0] != &second[0] {
		t.Error("two watchers of the same prefix have separate copies")
	}
	if inside(first) || inside(single) {
		t.Error("a part of the events keeps the whole revision in memory")
	}
}

func TestPublishDoesNotAllocate(t *testing.T) {
	h := &Hub{}
	for i := range 100 {
		add(t, h, Filter{
			Spans: []record.Span{record.SingleKey(fmt.Sprint("k", i)), record.Prefix(fmt.Sprint("p", i)), {Start: "s", End: "t"}},
		}, 0)
	}
	events := []history.Event{event(1, "other"), event(1, "pother")}
	revision := int64(0)
	if n := testing.AllocsPerRun(100, func() { revision++; h.Publish(revision, events) }); n != 0 {
		t.Errorf("%v allocations for events that match no watcher", n)
	}
}

// A publisher runs concurrently with readers that add and close watchers. Each reader sees all revisions in order.
// Run it with the race detector.
func TestConcurrent(t *testing.T) {
	h := &Hub{}
	var state sync.RWMutex // like the lock of the store: makes reading the revision and Add atomic
	revision := int64(0)
	const last = 3000
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			at := int64(0)
			for at < last {
				state.RLock()
				w, err := h.Add(Filter{Spans: []record.Span{record.SingleKey("a"), record.Prefix("a")}}, revision)
				at = revision
				state.RUnlock()
				if err != nil {
					t.Error(err)
					return
				}
				w.OnEnd(func() {})
				var batch [4]Message
				for range 50 {
					n, st := w.Take(batch[:])
					for _, m := range batch[:n] {
						if m.Revision != at+1 || len(m.events) != 1 {
							t.Errorf("revision %d after %d, %d events", m.Revision, at, len(m.events))
						}
						at = m.Revision
					}
					if st.Delivered < at || st.Dropped || at == last {
						break
					}
					if n == 0 {
						<-w.Wake()
					}
				}
				w.Close()
			}
		})
	}
	for range last {
		state.Lock()
		revision++
		state.Unlock()
		publish(h, revision, "a")
	}
	wg.Wait()
	checkEmpty(t, h)
}

// Every span is compared with every revision, so thousands of spans would slow down all watchers. Clients of etcd's API
// send all ranges as spans.
func TestSpansOfKeysAndPrefixesAreIndexed(t *testing.T) {
	h := &Hub{}
	add(t, h, Filter{Spans: []record.Span{record.SingleKey("a"), record.Prefix("a"), record.Prefix(""), {Start: "a", End: "c"}}}, 0)
	for kind, want := range [termKinds]int{termKey: 1, termPrefix: 2, termSpan: 1} {
		if got := len(h.mu.terms[kind]); got != want {
			t.Errorf("%d terms of kind %d, want %d", got, kind, want)
		}
	}
}

// Unread queues are freed when they exceed their common limit. A watcher that keeps up is not affected.
func TestBacklogIsBounded(t *testing.T) {
	const limit = 64 << 10
	h := &Hub{}
	h.SetBacklog(limit)
	f := Filter{Spans: []record.Span{record.SingleKey("a")}}
	reader := add(t, h, f, 0)
	var unread []*Watcher
	for range 100 {
		unread = append(unread, add(t, h, f, 0))
	}
	for revision := int64(1); revision <= 1000; revision++ {
		publish(h, revision, "a", "b")
		if got := h.backlog.Load(); got > 2*limit {
			t.Fatalf("the queues use %d bytes, want at most %d", got, 2*limit)
		}
		_, st := takeAll(reader, 1)
		if st.Dropped {
			t.Fatalf("the reader was dropped at revision %d, want it to continue", revision)
		}
	}
	for _, w := range unread {
		got, st := takeAll(w, 1)
		if got != "" || st != (Status{Dropped: true}) {
			t.Fatalf("an unread watcher has %q and %+v, want it to resume from the start", got, st)
		}
	}
	publish(h, 1001, "a")
	reader.Close()
	if got := h.backlog.Load(); got != 0 {
		t.Errorf("empty queues use %d bytes, want 0", got)
	}
}
