package simulation

import (
	"errors"
	"reflect"
	"slices"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/testing/simulation/engine"
)

// The store moves its older events to an archive, and drops them when they are compacted. So the simulation records
// the events when they first occur, and compares what the members have retained with this record.

// historyLimits move most events to the archive, which then has many blocks, but they never drop any.
var historyLimits = history.Limits{Total: 1 << 40, Block: 4800, Recent: 600}

// shorten keeps proposing commands that move events to the archive or drop them.
func (h *clientHistory) shorten() {
	if h.stopped {
		return
	}
	h.w.q.After(h.rand.Between(100*ms, time.Second), h.shorten)
	up := h.w.up()
	if len(up) == 0 {
		return
	}
	p := engine.Pick(h.rand, up).process
	if p.paused > h.w.q.Now() {
		return
	}
	command := &kv.Command{Op: kv.OpLimitHistory, Limits: &historyLimits}
	if to := h.deliveredToAll() - int64(h.rand.IntN(50)); to > h.compacted && h.rand.Chance(0.2) {
		h.compacted = to
		command = &kv.Command{Op: kv.OpDropHistory, Revision: to - 1}
	}
	h.w.proposeAndForget(p, command)
}

// deliveredToAll returns the revision up to which no watcher needs the history anymore.
func (h *clientHistory) deliveredToAll() int64 {
	revision := h.lastRev
	for _, x := range h.watchers {
		revision = min(revision, x.delivered)
	}
	return revision
}

// recordEvents records the events that a process is the first to apply.
func (h *clientHistory) recordEvents(p *process) {
	from := int64(1)
	if n := len(h.events); n > 0 {
		from = h.events[n-1].Revision + 1
	}
	h.events = append(h.events, eventsFrom(p.machine.Data.State.History(), from)...)
}

func eventsFrom(h history.History, from int64) []history.Event {
	return slices.Collect(func(yield func(history.Event) bool) { h.Events(from, yield) })
}

// checkCompacted checks that a read of a revision fails because of a compaction only if there was one.
func (h *clientHistory) checkCompacted(revision int64, err error) {
	if _, ok := errors.AsType[*errs.CompactedError](err); !ok {
		return
	}
	if revision >= h.compacted {
		h.w.failf("revision %d cannot be read, although only those before %d were compacted", revision, h.compacted)
	}
	h.w.cover.Hit("read/compacted")
}

// checkRetained checks that a process has exactly the events that were not compacted.
func (h *clientHistory) checkRetained(p *process) {
	retained := p.machine.Data.State.History()
	if dropped := retained.Compacted(); dropped > 0 {
		if dropped >= h.compacted {
			h.w.failf("member %d has dropped revision %d, which was not compacted", p.member.id, dropped)
		}
		h.w.cover.Hit("history/compacted")
	}
	want := slices.DeleteFunc(slices.Clone(h.events), func(e history.Event) bool {
		return e.Revision <= retained.Compacted() || e.Revision > retained.Revision()
	})
	same := func(a, b history.Event) bool { return reflect.DeepEqual(a, b) }
	if !slices.EqualFunc(eventsFrom(retained, 1), want, same) {
		h.w.failf("the history of member %d differs from the events that were applied", p.member.id)
	}
}
