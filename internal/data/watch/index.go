package watch

import (
	"slices"
	"sort"
	"strings"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// The index finds the watchers that want an event. A term is a key, a prefix or a span (a range of keys) that at least
// one watcher has asked for. It has nothing to do with Raft's terms. The index first finds the terms that match, and
// then the watchers of each term.
//
// The events of a revision are sorted by key, so each term matches a contiguous range of them. Publish first finds
// this range for each term. This takes one map lookup per event for keys, one per event and prefix length for
// prefixes, and two binary searches per span whose stem is a prefix of an event's key. Only then does it look at
// watchers.
//
// All watchers of a term share one message, so m events under a prefix with n watchers cost m+n steps, not m·n. Two
// kinds of watchers need a message of their own, which costs up to m steps each: those with several matching terms,
// and those that want only puts or only deletes if the revision has both.
//
// A watcher with a single term that wants all its events is a plain one. The term collects the messages of a run, which
// is the revisions that are published together, and each plain watcher gets them at once. So r revisions for n such
// watchers take n locks, not r·n. A watcher with several terms cannot be served in this way: it would get the messages
// of one term after those of another, so revisions would be split and out of order.

// term is a key, a prefix or a span, with its watchers.
type term struct {
	kind termKind
	keys record.Span // all keys that match
	id   record.Span // in index.terms: like keys, but a key or prefix has only Start
	// These are nil until they are needed, because most terms have a single watcher.
	plain, others map[*Watcher]bool
	pending       []*Message // for the plain watchers, until the end of the run

	// The following fields are used while a revision is published: the range of matching events, and the message that
	// the watchers share. A message without events has not been created yet.
	touched  bool
	from, to int
	message  Message
}

// stem returns a prefix shared by all keys of a prefix or a span. For a span, it is the common prefix of both bounds.
func (t *term) stem() string {
	if t.kind == termPrefix {
		return t.keys.Start
	}
	return record.CommonPrefix(t.keys.Start, t.keys.End)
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
	spans    map[string]map[*term]bool // the terms of kind termSpan, by their stem
	prefixes []int                     // number of prefixes and spans by the length of their stem

	// Used while a revision is published. The slices keep their capacity.
	events   []history.Event
	touched  []*term
	watchers []*Watcher
	pending  []*term // those with pending messages
}

// add adds w to each term of f.
func (x *index) add(w *Watcher, f *Filter) {
	if x.all == nil {
		x.all = map[*Watcher]bool{}
		x.spans = map[string]map[*term]bool{}
		for kind := range x.terms {
			x.terms[kind] = map[record.Span]*term{}
		}
	}
	x.all[w] = true
	plain := len(f.Spans) == 1 && !f.NoPuts && !f.NoDeletes
	for _, s := range f.Spans {
		x.join(w, s, plain)
	}
}

// join adds w to the term for these keys.
func (x *index) join(w *Watcher, keys record.Span, plain bool) {
	kind := termSpan
	id := keys
	switch keys { // spans cost more, so use a key or a prefix if it means the same
	case record.SingleKey(keys.Start):
		kind = termKey
		id.End = ""
	case record.Prefix(keys.Start):
		kind = termPrefix
		id.End = ""
	}

	t := x.terms[kind][id]
	if t == nil {
		t = &term{kind: kind, keys: keys, id: id}
		x.terms[kind][id] = t
		x.addStem(t)
	}
	watchers := &t.others
	if plain {
		watchers = &t.plain
	}
	if *watchers == nil {
		*watchers = map[*Watcher]bool{}
	}
	if !(*watchers)[w] {
		(*watchers)[w] = true
		w.terms = append(w.terms, t)
	}
}

// addStem makes match look for the stem of a new term.
func (x *index) addStem(t *term) {
	if t.kind == termKey {
		return
	}
	stem := t.stem()
	if missing := len(stem) + 1 - len(x.prefixes); missing > 0 {
		x.prefixes = append(x.prefixes, make([]int, missing)...)
	}
	x.prefixes[len(stem)]++
	if t.kind == termSpan {
		if x.spans[stem] == nil {
			x.spans[strings.Clone(stem)] = map[*term]bool{} // the entry can outlive t and its keys
		}
		x.spans[stem][t] = true
	}
}

// removeStem undoes addStem.
func (x *index) removeStem(t *term) {
	if t.kind == termKey {
		return
	}
	stem := t.stem()
	x.prefixes[len(stem)]--
	delete(x.spans[stem], t)
	if len(x.spans[stem]) == 0 {
		delete(x.spans, stem)
	}
}

// remove removes w from all its terms, and terms that have no watchers left.
func (x *index) remove(w *Watcher) {
	for _, t := range w.terms {
		delete(t.plain, w)
		delete(t.others, w)
		if len(t.plain)+len(t.others) == 0 {
			delete(x.terms[t.kind], t.id)
			x.removeStem(t)
		}
	}
	w.terms = nil
	delete(x.all, w)
}

// match finds the terms that match at least one event of a revision. It keeps the messages of their plain watchers for
// enqueuePending, and returns their other watchers. Call reset afterwards.
func (x *index) match(revision int64, events []history.Event) []*Watcher {
	if len(x.all) == 0 {
		return nil
	}

	x.events = events
	for i := range events {
		key := events[i].Entry.Key
		x.touch(x.terms[termKey][record.Span{Start: key}], i, i+1)
		longest := min(len(key), len(x.prefixes)-1)
		for n, count := range x.prefixes[:longest+1] {
			if count == 0 {
				continue
			}
			stem := key[:n]
			x.touch(x.terms[termPrefix][record.Span{Start: stem}], i, i+1)
			if i == 0 || !strings.HasPrefix(events[i-1].Entry.Key, stem) { // once for each stem
				x.touchSpans(stem)
			}
		}
	}

	for _, t := range x.touched {
		if len(t.plain) > 0 {
			if len(t.pending) == 0 {
				x.pending = append(x.pending, t)
			}
			t.pending = append(t.pending, new(x.sharedMessage(t, revision)))
		}
		for w := range t.others {
			if len(w.matched) == 0 {
				x.watchers = append(x.watchers, w)
			}
			w.matched = append(w.matched, t)
		}
	}
	return x.watchers
}

// enqueuePending queues the messages that match has kept, and appends the watchers whose queues were full to dropped.
func (x *index) enqueuePending(dropped []*Watcher) []*Watcher {
	for _, t := range x.pending {
		for w := range t.plain {
			if !w.enqueue(t.pending...) {
				dropped = append(dropped, w)
			}
			for i, m := range t.pending {
				if m.copied > 0 { // the other watchers share the copy
					t.pending[i] = new(*m)
					t.pending[i].copied = 0
				}
			}
		}
		t.pending = nil
	}
	clear(x.pending)
	x.pending = x.pending[:0]
	return dropped
}

// touchSpans finds the matching events for each span with this stem.
func (x *index) touchSpans(stem string) {
	for t := range x.spans[stem] {
		from := sort.Search(len(x.events), func(i int) bool { return x.events[i].Entry.Key >= t.keys.Start })
		rest := x.events[from:]
		count := sort.Search(len(rest), func(i int) bool { return !t.keys.Contains(rest[i].Entry.Key) })
		if count > 0 {
			x.touch(t, from, from+count)
		}
	}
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

// sharedMessage returns the message with all events that match t.
func (x *index) sharedMessage(t *term, revision int64) Message {
	if t.message.events == nil {
		t.message = x.newMessage(revision, x.eventRange(t.from, t.to))
	}
	m := t.message
	t.message.copied = 0 // the other watchers share the copy
	return m
}

// messageFor returns the message for w. It may have no events.
func (x *index) messageFor(w *Watcher, revision int64) Message {
	var m Message
	if len(w.matched) == 1 {
		m = x.sharedMessage(w.matched[0], revision)
	} else {
		var events []history.Event
		for i := range x.events {
			if slices.ContainsFunc(w.matched, func(t *term) bool { return t.from <= i && i < t.to }) {
				events = append(events, x.events[i])
			}
		}
		m = x.newMessage(revision, events)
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
	return x.newMessage(revision, slices.DeleteFunc(slices.Clone(m.events), unwanted))
}

func (x *index) newMessage(revision int64, events []history.Event) Message {
	m := Message{Revision: revision, events: events}
	if len(events) > 0 && &events[0] != &x.events[0] {
		m.copied = int64(cap(events)) * eventBytes
	}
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
