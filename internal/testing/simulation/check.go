package simulation

import (
	"fmt"
	"math"
	"slices"
	"sort"
	"strings"
	"time"

	"github.com/anishathalye/porcupine"

	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
)

// timeline is the history of the store at the end of a run: all events, and the same by key and by revision.
type timeline struct {
	events []history.Event
	keys   map[string][]history.Event
	at     map[int64][]history.Event
}

// get returns the entry of a key at a revision. ModRevision is 0 if there was none.
func (t *timeline) get(key string, revision int64) record.Entry {
	es := t.keys[key]
	i := sort.Search(len(es), func(i int) bool { return es[i].Revision > revision })
	if i == 0 || es[i-1].Deleted {
		return record.Entry{}
	}
	return es[i-1].Entry
}

// check compares every response with the history of the store.
func (h *clientHistory) check() {
	t := &timeline{keys: map[string][]history.Event{}, at: map[int64][]history.Event{}}
	for _, m := range h.w.up() {
		if err := m.process.machine.Data.State.Check(); err != nil {
			h.w.failf("the data of member %d at the end: %v", m.id, err)
		}
	}
	if h.w.restores != nil { // the restore has erased the history; see restores.checkData
		return
	}
	for _, m := range h.w.up() {
		h.checkRetained(m.process)
	}
	for _, e := range h.events {
		t.events = append(t.events, e)
		t.keys[e.Entry.Key] = append(t.keys[e.Entry.Key], e)
		t.at[e.Revision] = append(t.at[e.Revision], e)
	}
	h.checkEvents(t)
	for _, op := range h.ops {
		if op.outcome == outcomeDone {
			h.checkAnswer(op, t)
		}
	}
	h.checkOrder(t)
	for _, x := range h.watchers {
		x.check(t)
	}
	h.checkRegisters()
}

// checkEvents checks that each event belongs to one request, which was not rejected.
func (h *clientHistory) checkEvents(t *timeline) {
	writers := map[string]*request{}
	for _, op := range h.ops {
		for _, v := range op.writes() {
			writers[v] = op
		}
	}
	seen := map[string]int64{}
	for _, e := range t.events {
		if e.Deleted {
			continue
		}
		id := e.Entry.Key + "=" + string(e.Entry.Value)
		op := writers[id]
		switch {
		case op == nil:
			h.w.failf("revision %d: no client has requested %s", e.Revision, id)
		case op.outcome == outcomeNotApplied:
			h.w.failf("revision %d: the response for %s (%s) was that it never takes effect", e.Revision, id, op.kind)
		case seen[id] != 0:
			h.w.failf("%s (%s) happened at revision %d and again at %d", id, op.kind, seen[id], e.Revision)
		}
		seen[id] = e.Revision
	}
	// Deletions have no unique value, so only their number can be checked.
	deletes := map[string]int{}
	for _, op := range h.ops {
		mayHaveDeleted := op.outcome == outcomeUnknown || (op.outcome == outcomeDone && op.changed)
		if op.cmd != nil && op.cmd.Op == kv.OpDelete && mayHaveDeleted {
			deletes[op.key]++
		}
	}
	for key, es := range t.keys {
		n := 0
		for _, e := range es {
			if e.Deleted {
				n++
			}
		}
		if strings.HasPrefix(key, "p/") && n > deletes[key] {
			h.w.failf("%s was deleted %d times, by %d requests", key, n, deletes[key])
		}
	}
}

// writes returns the key=value pairs that a request may write.
func (op *request) writes() (out []string) {
	switch {
	case op.cmd == nil:
	case op.cmd.Op == kv.OpPut:
		out = append(out, op.cmd.Key+"="+string(op.cmd.Value))
	case op.cmd.Op == kv.OpTxn:
		for _, o := range slices.Concat(op.cmd.Txn.Then, op.cmd.Txn.Else) {
			if o.Op == kv.OpPut {
				out = append(out, o.Key+"="+string(o.Value))
			}
		}
	}
	return out
}

// checkAnswer checks that a response is correct for its revision.
func (h *clientHistory) checkAnswer(op *request, t *timeline) {
	fail := func(format string, a ...any) {
		h.w.failf("%s of %q by client %d at %v, response at %v with revision %d: %s",
			op.kind, op.key, op.client, op.call, op.ret, op.revision, fmt.Sprintf(format, a...))
	}
	same := func(a, b record.Entry) bool {
		return a.ModRevision == b.ModRevision && a.CreateRevision == b.CreateRevision &&
			a.Version == b.Version && string(a.Value) == string(b.Value)
	}
	if op.cmd == nil {
		var want []string
		for key := range t.keys {
			if op.span.Contains(key) && t.get(key, op.revision).ModRevision != 0 {
				want = append(want, key)
			}
		}
		slices.Sort(want)
		if len(want) != len(op.entries) {
			fail("%d entries, there were %d", len(op.entries), len(want))
		}
		for i, e := range op.entries {
			if e.Key != want[i] || !same(e, t.get(e.Key, op.revision)) {
				fail("found %q = %q of revision %d, there was %+v", e.Key, e.Value, e.ModRevision, t.get(want[i], op.revision))
			}
		}
		return
	}
	c, r := op.cmd, &op.res
	before := op.revision // revision that the conditions apply to
	if op.changed {
		before--
	}
	switch {
	case c.Op == kv.OpPut && r.Refused == kv.NotRefused:
		e := t.get(c.Key, op.revision)
		if len(t.at[op.revision]) != 1 || e.ModRevision != op.revision || string(e.Value) != string(c.Value) {
			fail("the store has %+v there", e)
		}
		if !h.meets(c, t.get(c.Key, before)) {
			fail("its condition did not hold of %+v", t.get(c.Key, before))
		}
	case c.Op == kv.OpPut && r.Refused == kv.RefusedCondition:
		if e := t.get(c.Key, op.revision); h.meets(c, e) || (!same(e, r.Entry) && r.Entry.Value != nil) {
			fail("refused over %+v, there was %+v", r.Entry, e)
		}
	case c.Op == kv.OpDelete:
		was, is := t.get(c.Key, before), t.get(c.Key, op.revision)
		if (was.ModRevision != 0) != (r.Deleted == 1) || (r.Deleted == 1 && is.ModRevision != 0) {
			fail("deleted %d, there was %+v", r.Deleted, was)
		}
	case c.Op == kv.OpDeleteRange:
		if n := len(t.at[op.revision]); op.changed && int64(n) != r.Deleted {
			fail("deleted %d, the store says %d", r.Deleted, n)
		}
	case c.Op == kv.OpTxn && c.Txn.SeparateRevisions:
		for i := range c.Txn.Then {
			o := &c.Txn.Then[len(c.Txn.Then)-1-i]
			revision := op.revision - int64(i)
			if e := t.get(o.Key, revision); e.ModRevision != revision || string(e.Value) != string(o.Value) {
				fail("the store has %+v for line %d from the end", e, i)
			}
		}
	case c.Op == kv.OpTxn:
		cmp := c.Txn.If[0]
		if held := t.get(cmp.Key, before).ModRevision < cmp.Number; held != r.Txn.Succeeded {
			fail("succeeded %v, its comparison %v", r.Txn.Succeeded, held)
		}
		ops := c.Txn.Then
		if !r.Txn.Succeeded {
			ops = c.Txn.Else
		}
		for _, o := range ops {
			if o.Op == kv.OpPut {
				if e := t.get(o.Key, op.revision); e.ModRevision != op.revision || string(e.Value) != string(o.Value) {
					fail("the store has %+v", e)
				}
			}
		}
	}
}

// meets reports whether the condition of a command holds. It is written independently of package kv.
func (h *clientHistory) meets(c *kv.Command, e record.Entry) bool {
	switch c.If.Kind {
	case kv.CheckExists:
		return e.ModRevision != 0
	case kv.CheckAbsent:
		return e.ModRevision == 0
	case kv.CheckAnyOf:
		return slices.Contains(c.If.Revisions, e.ModRevision) && e.ModRevision != 0
	case kv.CheckNoneOf:
		return !slices.Contains(c.If.Revisions, e.ModRevision)
	}
	return true
}

// checkOrder checks that revisions agree with real time: a request that was sent after a response has at least the
// revision of that response, or a later one if it changes something. Requests with an unknown outcome are found by
// their values.
func (h *clientHistory) checkOrder(t *timeline) {
	revisions := map[string]int64{}
	for _, e := range t.events {
		if !e.Deleted {
			revisions[e.Entry.Key+"="+string(e.Entry.Value)] = e.Revision
		}
	}
	var calls, rets []*request
	for _, op := range h.ops {
		if op.outcome == outcomeDone {
			rets = append(rets, op)
		} else if op.outcome == outcomeUnknown && op.cmd != nil {
			for _, v := range op.writes() {
				if rev := revisions[v]; rev != 0 {
					op.revision, op.changed = rev, true
				}
			}
		}
		if op.revision != 0 && !op.stale {
			calls = append(calls, op)
		}
	}
	slices.SortStableFunc(calls, func(a, b *request) int { return int(a.call - b.call) })
	slices.SortStableFunc(rets, func(a, b *request) int { return int(a.ret - b.ret) })
	var newest int64
	var by *request
	for i := 0; len(calls) > 0; calls = calls[1:] {
		op := calls[0]
		for ; i < len(rets) && rets[i].ret < op.call; i++ {
			if rets[i].revision > newest {
				newest, by = rets[i].revision, rets[i]
			}
		}
		if op.revision < newest || (op.changed && op.revision == newest) {
			h.w.failf("%s by client %d at %v has revision %d; the response to %s at %v had revision %d",
				op.kind, op.client, op.call, op.revision, by.kind, by.ret, newest)
		}
	}
}

// check checks that the watch has received every event exactly once, in order.
func (x *watcher) check(t *timeline) {
	i := 0
	for _, e := range t.events {
		if e.Revision <= x.first || e.Revision > x.delivered || !x.filter.Wants(&e) {
			continue
		}
		if i == len(x.got) {
			x.h.w.failf("watch %d has missed revision %d of %s", x.id, e.Revision, e.Entry.Key)
		}
		g := x.got[i]
		if g.Revision != e.Revision || g.Deleted != e.Deleted || g.Entry.Key != e.Entry.Key ||
			string(g.Entry.Value) != string(e.Entry.Value) || g.Prev.ModRevision != e.Prev.ModRevision {
			x.h.w.failf("watch %d got %+v where the store has %+v", x.id, g, e)
		}
		i++
	}
	if i < len(x.got) {
		x.h.w.failf("watch %d got %+v, which the store does not have", x.id, x.got[i])
	}
}

type registerOp struct {
	key, value string
	write      bool
}

// registerModel is a model of a single key, without revisions.
var registerModel = porcupine.Model{
	Init: func() any { return "" },
	Step: func(state, input, output any) (bool, any) {
		if in := input.(registerOp); in.write {
			return true, in.value
		}
		return state == output, state
	},
	Equal: func(a, b any) bool { return a == b },
}

func (h *clientHistory) checkRegisters() {
	byKey := map[string][]porcupine.Operation{}
	for _, op := range h.ops {
		in, out := registerOp{}, ""
		switch op.kind {
		case "get":
			in.key = op.span.Start
			if len(op.entries) > 0 {
				out = string(op.entries[0].Value)
			}
		case "put", "delete":
			in.key = op.key
			in.write = true
			in.value = string(op.cmd.Value)
		default:
			continue
		}
		ret := int64(op.ret)
		if op.outcome == outcomeNotApplied {
			continue
		} else if op.outcome == outcomeUnknown {
			ret = math.MaxInt64
		}
		byKey[in.key] = append(byKey[in.key],
			porcupine.Operation{ClientId: op.client, Input: in, Call: int64(op.call), Output: out, Return: ret})
	}
	for _, key := range []string{"p/a", "p/b", "p/c"} {
		switch porcupine.CheckOperationsTimeout(registerModel, byKey[key], 5*time.Second) {
		case porcupine.Illegal:
			h.w.failf("the history of %s is not linearizable", key)
		case porcupine.Unknown:
			h.w.cover.Hit("porcupine/gave up")
		}
	}
}
