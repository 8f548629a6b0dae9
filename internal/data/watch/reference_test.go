package watch

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// referenceHub is a simple implementation of Hub for comparison: it checks every event for every watcher.
type referenceHub struct {
	messages  int // limit of each queue
	watchers  []*referenceWatcher
	published int64
}

type referenceWatcher struct {
	f         Filter
	after     int64
	queue     []string // "7:a,-b"
	large     []bool   // for each element of queue
	dropped   bool
	resume    int64
	delivered int64
}

func (n *referenceHub) add(f Filter, after int64) {
	w := &referenceWatcher{f: f, after: after, delivered: after}
	if after < n.published {
		w.dropped, w.resume = true, after
	} else if !slices.ContainsFunc(n.watchers, func(w *referenceWatcher) bool { return !w.dropped }) {
		n.published = after
	}
	n.watchers = append(n.watchers, w)
}

// skip is the equivalent of Hub.Skip.
func (n *referenceHub) skip(revision int64) bool {
	if slices.ContainsFunc(n.watchers, func(w *referenceWatcher) bool { return !w.dropped }) {
		return false
	}
	n.published = max(n.published, revision)
	return true
}

func (n *referenceHub) publish(revision int64, events []history.Event, large bool) {
	if revision <= n.published {
		return
	}
	for _, w := range n.watchers {
		var keys []string
		for _, e := range events {
			key := e.Entry.Key
			wanted := false
			for _, s := range w.f.Spans {
				wanted = wanted || s.Contains(key)
			}
			switch {
			case !wanted:
			case e.Deleted && !w.f.NoDeletes:
				keys = append(keys, "-"+key)
			case !e.Deleted && !w.f.NoPuts:
				keys = append(keys, key)
			}
		}
		if len(keys) == 0 || w.dropped || revision <= w.after {
			continue
		}
		count := 0
		for _, large := range w.large {
			if large {
				count++
			}
		}
		if len(w.queue) == n.messages || (large && count == maxLarge) {
			w.dropped, w.resume = true, revision-1
			continue
		}
		w.queue = append(w.queue, fmt.Sprintf("%d:%s", revision, strings.Join(keys, ",")))
		w.large = append(w.large, large)
	}
	n.published = revision
}

// take is the equivalent of Watcher.Take with space for count messages.
func (n *referenceHub) take(w *referenceWatcher, count int) (got []string, st Status) {
	count = min(count, len(w.queue))
	if i := slices.Index(w.large, true); i >= 0 {
		count = min(count, i+1)
	}
	got, w.queue, w.large = w.queue[:count:count], w.queue[count:], w.large[count:]
	if count > 0 {
		fmt.Sscanf(got[count-1], "%d:", &w.delivered)
	}
	switch {
	case len(w.queue) > 0:
		return got, Status{Delivered: w.delivered, More: true}
	case w.dropped:
		w.delivered = max(w.delivered, w.resume)
	default:
		w.delivered = max(w.delivered, n.published)
	}
	return got, Status{Delivered: w.delivered, Dropped: w.dropped}
}

// genKey uses only two letters, so that keys often match prefixes and spans.
var genKey = rapid.StringMatching(`[ab]{0,4}`)

func genFilter(t *rapid.T) Filter {
	f := Filter{
		NoPuts:    rapid.IntRange(0, 4).Draw(t, "puts") == 0,
		NoDeletes: rapid.IntRange(0, 4).Draw(t, "deletes") == 0,
	}
	for _, key := range rapid.SliceOfN(genKey, 0, 3).Draw(t, "keys") {
		f.Spans = append(f.Spans, record.SingleKey(key))
	}
	for _, prefix := range rapid.SliceOfN(genKey, 0, 3).Draw(t, "prefixes") {
		f.Spans = append(f.Spans, record.Prefix(prefix))
	}
	for range rapid.IntRange(0, 2).Draw(t, "spans") {
		start := genKey.Draw(t, "start")
		ends := []string{genKey.Draw(t, "end"), record.SingleKey(start).End, record.Prefix(start).End}
		f.Spans = append(f.Spans, record.Span{Start: start, End: rapid.SampledFrom(ends).Draw(t, "which end")})
	}
	return f
}

func genEvents(t *rapid.T, revision int64) []history.Event {
	keys := rapid.SliceOfNDistinct(rapid.StringMatching(`[ab]{1,4}`), 1, 8, rapid.ID[string]).Draw(t, "changed")
	slices.Sort(keys)
	var events []history.Event
	for _, key := range keys {
		e := event(revision, key)
		e.Deleted = rapid.Bool().Draw(t, "deleted")
		e.Entry.Value = make([]byte, rapid.SampledFrom([]int{0, 10, 1000}).Draw(t, "bytes"))
		events = append(events, e)
	}
	return events
}

// changesOf returns events as a state has them.
func changesOf(t *rapid.T, revision int64, events []history.Event) (c history.Changes) {
	var before, keys []string
	for _, e := range events {
		if e.Deleted {
			before = append(before, e.Entry.Key)
			keys = append(keys, "-"+e.Entry.Key)
		} else {
			keys = append(keys, e.Entry.Key)
		}
	}
	s := newStore(t, &Hub{})
	s.apply(atomically(before...), kv.Command{Op: kv.OpBumpRevision, Revision: revision - 1}, atomically(keys...))
	for c = range s.state.History().Revisions(revision, 1<<30) {
	}
	return c
}

func TestHubMatchesReference(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		h, n := &Hub{}, &referenceHub{messages: rapid.IntRange(1, 4).Draw(t, "queue")}
		h.SetQueue(n.messages, 1<<40)
		var watchers []*Watcher // in the same order as n.watchers
		revision := int64(3)
		pick := func(t *rapid.T) int {
			if len(watchers) == 0 {
				t.Skip("no watcher yet")
			}
			return rapid.IntRange(0, len(watchers)-1).Draw(t, "watcher")
		}
		check := func(t *rapid.T, i, count int) {
			dst := make([]Message, count)
			got, st := takeText(watchers[i], dst)
			want, wantSt := n.take(n.watchers[i], count)
			if !slices.Equal(got, want) || st != wantSt {
				t.Fatalf("watcher %d %+v:\n got %q %+v\nwant %q %+v", i, n.watchers[i].f, got, st, want, wantSt)
			}
		}
		t.Repeat(map[string]func(*rapid.T){
			"publish": func(t *rapid.T) {
				revision++
				events, large := genEvents(t, revision), rapid.Bool().Draw(t, "large")
				n.publish(revision, events, large)
				if large {
					h.publishLarge(changesOf(t, revision, events))
				} else {
					h.Publish(revision, events)
				}
			},
			"add": func(t *rapid.T) {
				f, ahead := genFilter(t), rapid.Int64Range(0, 2).Draw(t, "ahead")
				n.add(f, revision+ahead)
				watchers = append(watchers, add(t, h, f, revision+ahead))
			},
			"skip": func(t *rapid.T) {
				revision++
				if got, want := h.Skip(revision), n.skip(revision); got != want {
					t.Fatalf("skipped %d: %v, want %v", revision, got, want)
				}
			},
			"take": func(t *rapid.T) { check(t, pick(t), rapid.IntRange(1, 3).Draw(t, "count")) },
			"close": func(t *rapid.T) {
				i := pick(t)
				watchers[i].Close()
				n.watchers = slices.Delete(n.watchers, i, i+1)
				watchers = slices.Delete(watchers, i, i+1)
			},
			"lost": func(t *rapid.T) {
				if rapid.IntRange(0, 5).Draw(t, "rarely") > 0 {
					return
				}
				h.Lost()
				for _, w := range n.watchers {
					if !w.dropped {
						w.dropped, w.resume = true, max(n.published, w.after)
					}
				}
			},
		})
		for i, w := range watchers {
			check(t, i, 100)
			w.Close()
		}
		checkEmpty(t, h)
	})
}

func takeText(w *Watcher, dst []Message) ([]string, Status) {
	n, st := w.Take(dst)
	var got []string
	for _, m := range dst[:n] {
		var keys []string
		for e := range Events(m) {
			key := e.Entry.Key
			if e.Deleted {
				key = "-" + key
			}
			keys = append(keys, key)
		}
		got = append(got, fmt.Sprintf("%d:%s", m.Revision, strings.Join(keys, ",")))
	}
	return got, st
}
