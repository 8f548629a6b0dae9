package watch

import (
	"slices"
	"sort"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// The index finds the terms (keys, prefixes and spans) that match an event, and the watchers of each term.
//
// The events of a revision are sorted by key, so each term matches a contiguous range of them. Publish first finds
// this range for each term. This takes one map lookup per event for keys, one per event and prefix length for
// prefixes, and two binary searches per span. Only then does it look at watchers.
//
// All watchers of a term share one message, so m events under a prefix with n watchers cost m+n steps, not m·n. Two
// kinds of watchers need a message of their own, which costs up to m steps each: those with several matching terms,
// and those that want only puts or only deletes if the revision has both.

// term is a key, a prefix or a span, with its watchers.
type term struct {
	kind     termKind
	keys     record.Span // all keys that match
	id       record.Span // in index.terms: like keys, but a key or prefix has only Start
	watchers map[*Watcher]bool

	// The following fields are used while a revision is published: the range of matching events, and the message that
	// the watchers share. A message without events has not been created yet.
	touched  bool
	from, to int
	message  Message
}

type termKind uint8

const (
	termKey termKind = iota
	termPrefix
	termSpan
	termKinds
)

// index is guarded by the lock of its Hub.
type index struct {
	all      map[*Watcher]bool
	terms    [termKinds]map[record.Span]*term
	prefixes []int // number of prefixes by their length

	// Used while a revision is published. The slices keep their capacity.
	events   []history.Event
	touched  []*term
	watchers []*Watcher
}

// add adds w to each term of f.
func (x *index) add(w *Watcher, f *Filter) {
	if x.all == nil {
		x.all = map[*Watcher]bool{}
		for kind := range x.terms {
			x.terms[kind] = map[record.Span]*term{}
		}
	}
	x.all[w] = true
	for _, s := range f.Spans {
		x.join(w, s)
	}
}

// join adds w to the term for these keys.
func (x *index) join(w *Watcher, keys record.Span) {
	kind := termSpan
	id := keys
	switch keys { // match checks every span, so use a key or a prefix if it means the same
	case record.SingleKey(keys.Start):
		kind = termKey
		id.End = ""
	case record.Prefix(keys.Start):
		kind = termPrefix
		id.End = ""
	}

	t := x.terms[kind][id]
	if t == nil {
		t = &term{kind: kind, keys: keys, id: id, watchers: map[*Watcher]bool{}}
		x.terms[kind][id] = t
		x.countPrefix(t, 1)
	}
	if !t.watchers[w] {
		t.watchers[w] = true
		w.terms = append(w.terms, t)
	}
}

// countPrefix adds n to the number of prefixes that are as long as t, if t is one.
func (x *index) countPrefix(t *term, n int) {
	if t.kind != termPrefix {
		return
	}
	size := len(t.keys.Start)
	if missing := size + 1 - len(x.prefixes); missing > 0 {
		x.prefixes = append(x.prefixes, make([]int, missing)...)
	}
	x.prefixes[size] += n
}

// remove removes w from all its terms, and terms that have no watchers left.
func (x *index) remove(w *Watcher) {
	for _, t := range w.terms {
		delete(t.watchers, w)
		if len(t.watchers) == 0 {
			delete(x.terms[t.kind], t.id)
			x.countPrefix(t, -1)
		}
	}
	w.terms = nil
	delete(x.all, w)
}

// match returns the watchers with a term that matches at least one event. Call reset afterwards.
func (x *index) match(events []history.Event) []*Watcher {
	if len(x.all) == 0 {
		return nil
	}

	x.events = events
	for i := range events {
		key := events[i].Entry.Key
		x.touch(x.terms[termKey][record.Span{Start: key}], i, i+1)
		longest := min(len(key), len(x.prefixes)-1)
		for n, count := range x.prefixes[:longest+1] {
			if count > 0 {
				x.touch(x.terms[termPrefix][record.Span{Start: key[:n]}], i, i+1)
			}
		}
	}

	for _, t := range x.terms[termSpan] {
		from := sort.Search(len(events), func(i int) bool { return events[i].Entry.Key >= t.keys.Start })
		rest := events[from:]
		count := sort.Search(len(rest), func(i int) bool { return !t.keys.Contains(rest[i].Entry.Key) })
		if count > 0 {
			x.touch(t, from, from+count)
		}
	}

	for _, t := range x.touched {
		for w := range t.watchers {
			if len(w.matched) == 0 {
				x.watchers = append(x.watchers, w)
			}
			w.matched = append(w.matched, t)
		}
	}
	return x.watchers
}

// touch records that t, unless it is nil, matches events[from:to], in addition to earlier events.
func (x *index) touch(t *term, from, to int) {
	if t == nil {
		return
	}
	if !t.touched {
		t.touched = true
		t.from = from
		x.touched = append(x.touched, t)
	}
	t.to = to
}

// messageFor returns the message for w. It may have no events.
func (x *index) messageFor(w *Watcher, revision int64) Message {
	var m Message
	if len(w.matched) == 1 {
		t := w.matched[0]
		if t.message.events == nil {
			t.message = newMessage(revision, x.eventRange(t.from, t.to))
		}
		m = t.message
	} else {
		var events []history.Event
		for i := range x.events {
			if slices.ContainsFunc(w.matched, func(t *term) bool { return t.from <= i && i < t.to }) {
				events = append(events, x.events[i])
			}
		}
		m = newMessage(revision, events)
	}

	if !w.noPuts && !w.noDeletes {
		return m
	}
	unwanted := func(e history.Event) bool {
		if e.Deleted {
			return w.noDeletes
		}
		return w.noPuts
	}
	if !slices.ContainsFunc(m.events, unwanted) {
		return m
	}
	return newMessage(revision, slices.DeleteFunc(slices.Clone(m.events), unwanted))
}

func newMessage(revision int64, events []history.Event) Message {
	m := Message{Revision: revision, events: events}
	for i := range events {
		e := &events[i]
		m.size += eventBytes + int64(len(e.Entry.Key)+len(e.Entry.Value)+len(e.Prev.Key)+len(e.Prev.Value))
	}
	return m
}

// eventRange returns events[from:to] for a queue. It copies them unless they are all events of the revision: a slice
// of the original array would keep the whole array in memory, which the queue's limit does not take into account.
func (x *index) eventRange(from, to int) []history.Event {
	if from == 0 && to == len(x.events) {
		return x.events
	}
	return slices.Clone(x.events[from:to])
}

// reset prepares the index for the next revision.
func (x *index) reset() {
	for _, t := range x.touched {
		t.touched = false
		t.message = Message{}
	}
	for _, w := range x.watchers {
		w.matched = w.matched[:0]
	}
	clear(x.touched)
	clear(x.watchers)
	x.touched = x.touched[:0]
	x.watchers = x.watchers[:0]
	x.events = nil
}
