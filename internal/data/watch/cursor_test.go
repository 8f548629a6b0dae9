package watch

import (
	"errors"
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// cursorModel drives a Cursor as the APIs do. Its reference is a list of all matching events that is never compacted.
type cursorModel struct {
	*store
	filter    Filter
	start     int64 // the first revision that the cursor must return
	cursor    *Cursor
	reference []history.Event
	got       []string
	delivered int64 // as of the previous check
	skipped   bool  // a restore has skipped the start revision
	failed    bool  // Replay has returned an error
}

// text returns what the cursor must preserve of an event.
func (m *cursorModel) text(e *history.Event) string {
	text := fmt.Sprintf("%d:%q=%q:%v", e.Revision, e.Entry.Key, e.Entry.Value, e.Deleted)
	if m.cursor.Prev {
		text += fmt.Sprintf(" was %q", e.Prev.Value)
	}
	return text
}

func (m *cursorModel) write(t *rapid.T) {
	next := m.state.Revision() + 1
	keys := rapid.SampledFrom([][]string{{"a"}, {"b"}, {"-a"}, {"a", "ab", "b"}, {"ab", "-b"}}).Draw(t, "keys")
	command := atomically(keys...)
	for i := range command.Txn.Then {
		if op := &command.Txn.Then[i]; op.Op == kv.OpPut {
			op.Value = fmt.Append(nil, next)
		}
	}
	m.apply(command)
	m.state.History().Events(next, func(e history.Event) bool {
		if m.filter.Wants(&e) {
			m.reference = append(m.reference, e)
		}
		return true
	})
}

// drop shortens the history, by the retention or by a restore that skips revisions.
func (m *cursorModel) drop(t *rapid.T) {
	before := m.state.Revision()
	if rapid.IntRange(0, 2).Draw(t, "kind") > 0 {
		m.apply(kv.Command{Op: kv.OpDropHistory, Revision: rapid.Int64Range(0, before).Draw(t, "drop")})
		return
	}
	m.apply(kv.Command{Op: kv.OpBumpRevision, Revision: before + 4})
	m.skipped = m.skipped || (before+1 < m.start && m.start <= m.state.History().Compacted())
}

// read takes from the queue, or replays until it has seen limit events. meanwhile runs after the subscription.
func (m *cursorModel) read(t *rapid.T, limit int, subscribe bool, meanwhile func()) {
	if m.cursor.Following() {
		messages, st := m.cursor.Take(make([]Message, limit))
		for e := range Events(messages...) {
			m.got = append(m.got, m.text(e))
		}
		if st.Dropped {
			m.cursor.Unsubscribe()
		}
		return
	}
	h, next := m.state.History(), max(m.start, m.cursor.Delivered()+1)
	var w *Watcher
	if subscribe {
		w = add(t, m.hub, m.filter, h.Revision())
	}
	meanwhile()
	var visited, returned []string
	events, err := m.cursor.Replay(h, w, func(e *history.Event, matches bool) bool {
		limit--
		if matches {
			visited = append(visited, m.text(e))
		}
		return limit > 0
	})
	var compacted *errs.CompactedError
	if m.failed = errors.As(err, &compacted); m.failed != (next <= h.Compacted()) {
		t.Fatalf("a replay from %d with a history after %d returned %v, want a CompactedError: %v",
			next, h.Compacted(), err, !m.failed)
	}
	if m.failed {
		return
	}
	for e := range events {
		returned = append(returned, m.text(e))
	}
	if !slices.Equal(visited, returned) || limit < -2 { // a revision has at most three events
		t.Fatalf("visited %v, returned %v, %d events beyond the limit", visited, returned, -limit)
	}
	m.got = append(m.got, returned...)
}

// check verifies the invariant of Cursor, and that only a following cursor has a watcher.
func (m *cursorModel) check(t *rapid.T) {
	var want []string
	for _, e := range m.reference {
		if m.start <= e.Revision && e.Revision <= m.cursor.Delivered() {
			want = append(want, m.text(&e))
		}
	}
	if !slices.Equal(m.got, want) || m.cursor.Delivered() < m.delivered {
		t.Fatalf("from revision %d to %d:\ngot  %v\nwant %v", m.delivered, m.cursor.Delivered(), m.got, want)
	}
	m.delivered = m.cursor.Delivered()
	if m.cursor.Following() != (m.hub.Len() == 1) {
		t.Fatalf("Following reports %v with %d watchers, want one watcher if and only if the cursor is following",
			m.cursor.Following(), m.hub.Len())
	}
}

// Whatever happens between its steps, a cursor returns each event once, and then catches up or reports a compaction.
func TestCursorMatchesReference(t *testing.T) {
	for range 20 { // one check of 100 cases rarely has a restore that skips the start revision
		rapid.Check(t, checkCursor)
	}
}

func checkCursor(t *rapid.T) {
	m := &cursorModel{store: newStore(t, &Hub{})}
	m.filter = Filter{Spans: []record.Span{record.Prefix("a")}, NoDeletes: rapid.Bool().Draw(t, "no deletes")}
	m.hub.SetQueue(rapid.IntRange(1, 4).Draw(t, "queue"), DefaultMaxBytes)
	m.apply(atomically("b"))
	for range rapid.IntRange(0, 8).Draw(t, "old revisions") {
		m.write(t)
	}
	now := m.state.Revision()
	m.start = rapid.Int64Range(0, now+4).Draw(t, "start")
	m.cursor = NewCursor(m.filter, m.start, now)
	m.cursor.Prev = rapid.Bool().Draw(t, "prev")
	if m.start == 0 {
		m.write(t)
		m.cursor.Follow(add(t, m.hub, m.filter, m.state.Revision()))
		m.start = m.state.Revision() + 1
	}
	writeAndPublish := func(t *rapid.T) { m.write(t); m.publish() }
	read := func(t *rapid.T) {
		m.read(t, rapid.IntRange(1, 5).Draw(t, "limit"), rapid.Bool().Draw(t, "subscribe"), func() { writeAndPublish(t) })
	}
	steps := []func(*rapid.T){read, read, read, writeAndPublish, writeAndPublish, m.write, m.drop, func(*rapid.T) { m.hub.Lost() }}
	for range rapid.IntRange(0, 40).Draw(t, "steps") {
		steps[rapid.IntRange(0, len(steps)-1).Draw(t, "step")](t)
		m.check(t)
	}
	m.publish()
	for range 3 { // the rest of the queue, the history, and the new queue
		m.read(t, 1000, true, func() {})
		m.check(t)
	}
	if m.failed {
		return
	}
	if m.skipped {
		t.Fatalf("a restore skipped the start revision %d, but no replay failed", m.start)
	}
	if !m.cursor.Following() || m.cursor.Delivered() != m.state.Revision() {
		t.Fatalf("the cursor ends at revision %d (following: %v), want it to be following at %d",
			m.cursor.Delivered(), m.cursor.Following(), m.state.Revision())
	}
}
