package simulation

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"pontoon/internal/base/errs"
	"pontoon/internal/data/history"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/data/replica"
	"pontoon/internal/data/watch"
	"pontoon/internal/frontend"
	"pontoon/internal/testing/simulation/engine"
)

// clientHistory runs the clients, and records their requests and the responses.
//
// Every value is written only once. So each event in the store's own history belongs to exactly one request, and each
// response can be compared with the data at its revision. Revisions count all changes, one by one. If they also agree
// with the order of requests in real time, the whole store is linearizable. Porcupine checks this independently for
// some keys.
type clientHistory struct {
	w        *world
	rand     *engine.Rand
	ops      []*request
	values   int
	stopped  bool
	open     int // requests that are repeated until their outcome is known
	watchers []*watcher
	leases   []*lease
	finals   map[uint64]int // by host, how many of its final requests remain: a write, then a read
	lastRev  int64
	terms    []termSpan
	shown    map[int64]time.Duration // revision → when the first member applied it
	newest   int64                   // newest revision in shown

	events    []history.Event // see recordEvents
	compacted int64           // the highest revision in a compaction that was proposed
}

// outcome is what a client knows about a request.
type outcome int

const (
	outcomeUnknown outcome = iota // not known yet, or never
	outcomeDone
	outcomeNotApplied // the response promised that it never takes effect
)

// request is a request, including its retries.
type request struct {
	client    int
	kind      string
	cmd       *kv.Command // nil for a read
	key       string
	call, ret time.Duration // ret: time of the response
	outcome   outcome
	res       kv.Result
	revision  int64          // in the response
	changed   bool           // the response reports a change
	stale     bool           // a read that may return old data
	entries   []record.Entry // result of a read
	span      record.Span    // keys of a read
}

func newClientHistory(w *world, r *engine.Rand) *clientHistory {
	return &clientHistory{w: w, rand: r, finals: map[uint64]int{}, shown: map[int64]time.Duration{}}
}

func (h *clientHistory) begin() {
	h.shorten()
	for c := range h.w.prof.clients {
		h.w.q.After(h.rand.Between(0, 500*ms), func() { h.client(c) })
	}
	for i, prefix := range []string{"", engine.Pick(h.rand, []string{"p/", "k/", "t/"})} {
		x := &watcher{h: h, id: i, filter: watch.Filter{Spans: []record.Span{record.Prefix(prefix)}}}
		h.watchers = append(h.watchers, x)
		h.w.q.After(h.rand.Between(0, time.Second), x.begin)
	}
}

// stop stops the clients, and has every member write and read once more.
func (h *clientHistory) stop() {
	h.stopped = true
	for _, m := range h.w.members {
		h.final(m)
	}
}

// final writes and reads on member m until both succeed, unless it does not belong to the cluster in the end.
func (h *clientHistory) final(m *member) {
	if m.gone || h.forgotten(m) {
		delete(h.finals, m.host)
		return
	}
	if _, ok := h.finals[m.host]; !ok {
		h.finals[m.host] = 2
	}
	again := func() { h.w.q.After(100*ms, func() { h.final(m) }) }
	if m.process == nil {
		if !h.isMember(m) {
			delete(h.finals, m.host) // the process that was adding it has ended, or it has retired and was removed
			return
		}
		again()
		return
	}
	if h.finals[m.host] == 2 {
		op := h.write(-1, "final", "f/x", &kv.Command{Op: kv.OpPut, Key: "f/x", Value: h.value()})
		h.propose(m.process, op, 2*time.Second, func(err error) {
			if err == nil {
				h.finals[m.host] = 1
			}
			again()
		})
		return
	}
	h.read(m.process, -1, "final read", record.SingleKey("f/x"), frontend.ReadOptions{}, 2*time.Second, func(err error) {
		if err == nil {
			delete(h.finals, m.host)
			return
		}
		again()
	})
}

// forgotten reports whether m was removed, but cannot learn this, because all members that it knows have left.
func (h *clientHistory) forgotten(m *member) bool {
	return m.process != nil && !slices.ContainsFunc(h.w.up(), func(o *member) bool {
		return o != m && (o.process.table().Index(m.id) >= 0 || m.process.table().IDByURL(o.url) != 0)
	}) && len(h.w.up()) > 1
}

// isMember reports whether a running member has the URL of m in its table.
func (h *clientHistory) isMember(m *member) bool {
	return slices.ContainsFunc(h.w.up(), func(o *member) bool { return o.process.table().IDByURL(m.url) != 0 })
}

// unsettled returns what the clients are still waiting for, or "" if there is nothing.
func (h *clientHistory) unsettled() string {
	for _, m := range h.w.members {
		if n, ok := h.finals[m.host]; ok {
			return fmt.Sprintf("member %d has not %s", m.id, []string{"", "read", "written"}[n])
		}
	}
	if h.open > 0 {
		return fmt.Sprintf("%d requests are open", h.open)
	}
	for _, l := range h.leases {
		if !l.gone && l.known {
			return fmt.Sprintf("%s still exists; its TTL was %v from %v", l.key, l.ttl, l.from)
		}
	}
	up := h.w.up()
	if len(up) == 0 {
		return "no member is running"
	}
	top := up[0].process.machine.Shared.Revision.At()
	for _, x := range h.watchers {
		if x.delivered < int64(top) {
			return fmt.Sprintf("watch %d has come to revision %d of %d", x.id, x.delivered, top)
		}
	}
	return ""
}

func (h *clientHistory) value() []byte {
	h.values++
	return []byte(fmt.Sprintf("v%d", h.values))
}

// paddedValue is like value, but often has one of two long prefixes. So the history gets both differences and rewrites.
func (h *clientHistory) paddedValue() []byte {
	padding := strings.Repeat([]string{"", "", "x", "y"}[h.values%4], 300)
	return append([]byte(padding), h.value()...)
}

// client sends random requests, one after the other.
func (h *clientHistory) client(c int) {
	if h.stopped {
		return
	}
	next := func() { h.w.q.After(h.rand.Between(ms, 250*ms), func() { h.client(c) }) }
	up := h.w.up()
	if len(up) == 0 {
		next()
		return
	}
	m := engine.Pick(h.rand, up)
	timeout := 5 * time.Second
	switch h.rand.IntN(6) {
	case 0:
		timeout = h.rand.Between(0, 30*ms) // often shorter than the request takes
	case 1:
		timeout = h.rand.Between(100*ms, time.Second)
	}
	done := func(error) { next() }
	key := func(prefix string) string { return prefix + string(rune('a'+h.rand.IntN(3))) }
	put := func(kind, key string, change func(*kv.Command)) {
		c := h.write(c, kind, key, &kv.Command{Op: kv.OpPut, Key: key, Value: h.paddedValue()})
		if change != nil {
			change(c.cmd)
		}
		h.propose(m.process, c, timeout, done)
	}
	switch h.rand.IntN(20) {
	case 0, 1, 2:
		put("put", key("p/"), nil)
	case 3, 4, 5:
		h.read(m.process, c, "get", record.SingleKey(key("p/")), frontend.ReadOptions{}, timeout, done)
	case 6:
		k := key("p/")
		h.propose(m.process, h.write(c, "delete", k, &kv.Command{Op: kv.OpDelete, Key: k}), timeout, done)
	case 7, 8:
		put("conditional put", key("k/"), func(c *kv.Command) {
			c.If.Kind = kv.Check(1 + h.rand.IntN(4))
			if c.If.Kind >= kv.CheckAnyOf {
				c.If.Revisions = []int64{max(1, h.lastRev-int64(h.rand.IntN(3)))}
			}
		})
	case 9, 10:
		h.transact(m.process, c, key, timeout, done)
	case 11, 12:
		h.once(c, 0, h.write(c, "once", key("k/"), nil), next)
	case 13, 14:
		h.putTTL(m.process, c, timeout, done)
	case 15:
		h.grant(m.process, c, next)
	case 16:
		h.bulk(m.process, c, timeout, done)
	case 17:
		prefix := engine.Pick(h.rand, []string{"", "k/", "r/"})
		h.read(m.process, c, "list", record.Prefix(prefix), frontend.ReadOptions{}, timeout, done)
	case 18:
		stale := frontend.ReadOptions{Consistency: frontend.Stale}
		h.read(m.process, c, "stale", record.SingleKey(key("k/")), stale, timeout, done)
	case 19:
		revision := max(1, h.lastRev-int64(h.rand.IntN(20)))
		h.read(m.process, c, "past", record.Prefix("k/"), frontend.ReadOptions{Revision: revision}, timeout, done)
	}
}

// readEarly reads from a process that has just started or become the leader, when it may not know enough to respond
// yet.
func (h *clientHistory) readEarly(p *process) {
	if h.stopped || p.member.process != p || h.rand.Chance(0.3) {
		return
	}
	key := "p/" + string(rune('a'+h.rand.IntN(3)))
	h.read(p, h.w.prof.clients, "get", record.SingleKey(key), frontend.ReadOptions{}, time.Second, func(error) {})
}

// readDuring reads from a member, every few milliseconds, until a point in time.
func (h *clientHistory) readDuring(m *member, until time.Duration) {
	if h.stopped || h.w.q.Now() > until {
		return
	}
	if m.process != nil {
		h.linearize(m.process, time.Second, func(error) {})
	}
	h.w.q.After(h.rand.Between(ms, 50*ms), func() { h.readDuring(m, until) })
}

func (h *clientHistory) write(client int, kind, key string, cmd *kv.Command) *request {
	op := &request{client: client, kind: kind, key: key, cmd: cmd, call: h.w.q.Now()}
	h.ops = append(h.ops, op)
	return op
}

// transact sends a transaction: if a key has not changed since a random revision, it writes two keys, otherwise one.
func (h *clientHistory) transact(
	p *process, client int, key func(string) string, timeout time.Duration, done func(error),
) {
	a := key("k/")
	value := h.value()
	cmp := kv.Compare{Key: a, Target: kv.TargetModRevision, Op: kv.Less, Number: 1 + h.rand.Int64N(h.lastRev+1)}
	t := &kv.Txn{If: []kv.Compare{cmp},
		Then: []kv.TxnOp{{Op: kv.OpPut, Key: "k/a", Value: value}, {Op: kv.OpPut, Key: "k/b", Value: value}},
		Else: []kv.TxnOp{{Op: kv.OpDeleteRange, Span: record.SingleKey("k/b")}, {Op: kv.OpPut, Key: "k/c", Value: value}}}
	h.propose(p, h.write(client, "txn", a, &kv.Command{Op: kv.OpTxn, Txn: t}), timeout, done)
}

// bulk imports many keys, or deletes all of them.
func (h *clientHistory) bulk(p *process, client int, timeout time.Duration, done func(error)) {
	if h.rand.Chance(0.3) {
		op := h.write(client, "delete range", "r/", &kv.Command{Op: kv.OpDeleteRange, Span: record.Prefix("r/")})
		h.propose(p, op, timeout, done)
		return
	}
	t := &kv.Txn{SeparateRevisions: true, CountsOnly: true}
	value := h.value()
	for i := range 2 + h.rand.IntN(8) {
		t.Then = append(t.Then, kv.TxnOp{Op: kv.OpPut, Key: fmt.Sprintf("r/%d", i), Value: value})
	}
	h.propose(p, h.write(client, "import", "r/", &kv.Command{Op: kv.OpTxn, Txn: t}), timeout, done)
}

// once repeats a write with an idempotency key, on random members, until its outcome is known.
func (h *clientHistory) once(client, try int, op *request, next func()) {
	if op.cmd == nil {
		value := h.value()
		op.cmd = &kv.Command{
			Op:             kv.OpPut,
			Key:            op.key,
			Value:          value,
			IdempotencyKey: &kv.IdempotencyKey{Key: "once-" + string(value)},
		}
		h.open++
	}
	again := func() { h.w.q.After(h.rand.Between(0, 100*ms), func() { h.once(client, try+1, op, next) }) }
	up := h.w.up()
	if len(up) == 0 {
		again()
		return
	}
	timeout := h.rand.Between(0, 20*ms)
	if try > 2 {
		timeout = time.Second
	}
	h.propose(engine.Pick(h.rand, up).process, op, timeout, func(err error) {
		if err != nil {
			op.outcome = outcomeUnknown // an earlier attempt may still take effect
			again()
			return
		}
		if try > 0 {
			h.w.cover.Hit("once/retried")
		}
		if op.res.Replayed {
			h.w.cover.Hit("once/replayed")
		}
		h.open--
		next()
	})
}

var errConnectionLost = errors.New("the connection was lost")

// propose does what kvstore.Propose does, without waiting. It records the result, and then calls done.
func (h *clientHistory) propose(p *process, op *request, timeout time.Duration, done func(error)) {
	over := false
	end := func(r kv.Result, err error) {
		if over {
			return
		}
		over = true
		op.ret = h.w.q.Now()
		h.settle(op, r, err)
		h.w.line(p.member.id, op.kind, uint64(op.client+1), uint64(op.revision), uint64(op.outcome), op.key)
		done(err)
	}
	if err := p.machine.Quota.Check(op.cmd); err != nil {
		end(kv.Result{}, err)
		return
	}
	if op.cmd.TTL > 0 {
		op.cmd.Wall = p.clock().UnixMilli()
	}
	pending, err := p.node.Propose(op.cmd)
	if err != nil {
		end(kv.Result{}, err)
		return
	}
	h.w.wake(p)
	p.wait(func() bool {
		if over {
			return true
		}
		select {
		case <-pending.Done():
			end(pending.Outcome())
			return true
		default:
			return false
		}
	}, func() { end(kv.Result{}, errConnectionLost) })
	h.later(p, timeout, func() {
		if !over {
			end(p.node.Abandon(pending))
		}
	})
}

// later calls f after d, or when a pause of the process has ended, if the process still exists.
func (h *clientHistory) later(p *process, d time.Duration, f func()) {
	h.w.q.After(d, func() {
		switch {
		case p.member.process != p:
		case p.paused > h.w.q.Now():
			h.later(p, p.paused-h.w.q.Now(), f)
		default:
			f()
		}
	})
}

// settle records the result of a write. Every error except errs.CommitTimeout promises that it never takes effect.
func (h *clientHistory) settle(op *request, r kv.Result, err error) {
	switch {
	case err == nil:
		if r.Duplicate {
			h.w.failf("%s: the response is that of a duplicate, which was not applied", op.kind)
		}
		op.outcome = outcomeDone
		op.res = r
		op.revision = r.Revision
		op.changed = r.Refused == kv.NotRefused && (op.cmd.Op == kv.OpPut || op.cmd.Op == kv.OpTxn || r.Deleted > 0)
		h.lastRev = max(h.lastRev, r.Revision)
		h.w.cover.Hit("write/done")
	case errors.Is(err, errs.CommitTimeout), errors.Is(err, errConnectionLost):
		op.outcome = outcomeUnknown
		h.w.cover.Hit("write/unknown")
	default:
		op.outcome = outcomeNotApplied
		h.w.cover.Hit("write/" + err.Error())
	}
}

// linearize does what raftNode.linearize does, without waiting. It checks that the data then includes everything that
// was committed before.
func (h *clientHistory) linearize(p *process, timeout time.Duration, done func(error), renew ...int64) {
	committed := h.w.invariants.lastCommit()
	b := p.node.Linearize(renew...)
	h.w.wake(p)
	over := false
	end := func(err error) {
		if over {
			return
		}
		over = true
		if at := p.machine.Shared.Applied.At(); err == nil && at < committed {
			h.w.failf("a linearizable read on member %d sees entry %d; entry %d was committed before", p.member.id, at, committed)
		}
		done(err)
	}
	p.wait(func() bool {
		if over {
			return true
		}
		select {
		case <-b.Done():
			end(b.Err())
			return true
		default:
			return false
		}
	}, func() { end(errConnectionLost) })
	h.later(p, timeout, func() { end(errs.ReadTimeout) })
}

// read reads a span of keys.
func (h *clientHistory) read(p *process, client int, kind string, span record.Span, o frontend.ReadOptions,
	timeout time.Duration, done func(error)) {
	stale := o.Consistency != frontend.Linearizable || o.Revision > 0
	op := &request{client: client, kind: kind, call: h.w.q.Now(), span: span, stale: stale}
	look := func(err error) {
		if p.machine.Shared.Applied.At() < max(p.atStart, p.status().SnapshotIndex) { // the real read would wait
			err = errs.ReadTimeout
		}
		if err == nil {
			readKind := replica.ShortRead
			if h.rand.Chance(0.2) {
				readKind = replica.LongRead
			}
			err = p.node.Read(o, readKind, func(v *kv.View) error {
				op.revision = v.Revision()
				v.Ascend(span, func(e record.Entry) bool { op.entries = append(op.entries, e); return true })
				return nil
			})
			h.checkCompacted(o.Revision, err)
			if errors.Is(err, errs.FutureRevision) && h.lastRev > 0 && o.Revision > 0 && !op.stale {
				h.w.failf("a linearizable read of revision %d: %v", o.Revision, err)
			}
		}
		op.ret = h.w.q.Now()
		h.w.line(p.member.id, kind, uint64(client+1), uint64(op.revision), uint64(len(op.entries)), span.Start)
		if err == nil {
			op.outcome = outcomeDone
			h.lastRev = max(h.lastRev, op.revision)
			h.ops = append(h.ops, op)
			h.w.cover.Hit("read/done")
		} else {
			h.w.cover.Hit("read/failed")
		}
		done(err)
	}
	if o.Consistency != frontend.Linearizable {
		look(nil)
		return
	}
	h.linearize(p, timeout, look)
}

// lease is a key with a TTL, or with a lease, and what is known about when it expires.
type lease struct {
	key       string
	ttl       time.Duration
	from      time.Duration // no member applied it earlier, so it must exist until from+ttl
	granted   time.Duration // when its grant was acknowledged
	rev       int64         // of the write
	known     bool          // the write was acknowledged
	kept      time.Duration // when the last keep-alive was acknowledged
	uncertain bool          // the outcome of a keep-alive is unknown
	gone      bool
}

func (h *clientHistory) putTTL(p *process, client int, timeout time.Duration, done func(error)) {
	value := h.value()
	l := &lease{key: "t/" + string(value), ttl: h.rand.Between(50*ms, 3*time.Second).Truncate(ms)}
	op := h.write(client, "put with ttl", l.key, &kv.Command{Op: kv.OpPut, Key: l.key, Value: value, TTL: l.ttl})
	h.propose(p, op, timeout, func(err error) {
		if err == nil {
			l.from = h.shown[op.revision]
			l.rev = op.revision
			l.known = true
			h.leases = append(h.leases, l)
		}
		done(err)
	})
}

// grant creates a lease, attaches a key, and keeps it alive for a while.
func (h *clientHistory) grant(p *process, client int, next func()) {
	l := &lease{ttl: h.rand.Between(300*ms, 3*time.Second).Truncate(ms)}
	op := h.write(client, "grant", "", &kv.Command{Op: kv.OpGrant, TTL: l.ttl})
	if unique := int64(len(h.ops)); unique%2 == 0 {
		op.cmd.Lease = -unique // chosen by the client
	}
	h.propose(p, op, time.Second, func(err error) {
		if err != nil {
			next()
			return
		}
		l.from, l.granted = op.call, h.w.q.Now() // it was applied between these times
		value := h.value()
		l.key = "t/" + string(value)
		put := h.write(client, "put with lease", l.key,
			&kv.Command{Op: kv.OpPut, Key: l.key, Value: value, Lease: op.res.Lease.ID})
		h.onAny(put, time.Second, func(err error) {
			if err == nil && put.res.Refused == kv.NotRefused {
				l.rev, l.known = put.revision, true
				h.leases = append(h.leases, l)
				h.keepAlive(l, op.res.Lease.ID, client, 1+h.rand.IntN(4))
			} else if err == nil && put.res.Refused == kv.RefusedNoLease && h.tooEarly(l) {
				h.w.failf("lease %d with TTL %v has expired %v after the request", op.res.Lease.ID, l.ttl, h.w.q.Now()-l.from)
			}
			next()
		})
	})
}

func (h *clientHistory) keepAlive(l *lease, id int64, client, times int) {
	if times == 0 || h.stopped {
		return
	}
	h.w.q.After(h.rand.Between(0, l.ttl), func() {
		op := h.write(client, "keep alive", "", &kv.Command{Op: kv.OpKeepAlive, Lease: id})
		uncertain := l.uncertain // an attempt with unknown outcome may take effect at any time
		l.uncertain = true
		h.onAny(op, time.Second, func(err error) {
			switch {
			case err != nil:
			case op.res.Refused == kv.NotRefused:
				l.from = max(l.from, op.call)
				l.kept = op.ret
				l.uncertain = uncertain
				h.w.cover.Hit("lease/kept alive")
			case h.tooEarly(l):
				h.w.failf("lease %d with TTL %v has expired %v after it was last kept alive", id, l.ttl, h.w.q.Now()-l.from)
			}
			h.keepAlive(l, id, client, times-1)
		})
	})
}

// onAny proposes on a random member, which may keep a lease alive without a log entry, as in kvstore.Propose.
func (h *clientHistory) onAny(op *request, timeout time.Duration, done func(error)) {
	up := h.w.up()
	if len(up) == 0 {
		op.outcome = outcomeNotApplied
		done(errConnectionLost)
		return
	}
	p := engine.Pick(h.rand, up).process
	keepAlive := func() (kv.Result, bool) { return p.machine.Data.KeepAliveInMemory(op.cmd) }
	if _, ok := keepAlive(); !ok {
		h.propose(p, op, timeout, done)
		return
	}
	h.linearize(p, timeout, func(err error) {
		r, ok := keepAlive()
		switch {
		case err != nil:
			h.settle(op, kv.Result{}, errs.CommitTimeout)
		case !ok:
			h.propose(p, op, timeout, done)
			return
		default:
			op.ret = h.w.q.Now()
			h.settle(op, r, nil)
			h.w.cover.Hit("lease/kept alive in memory")
		}
		done(err)
	}, op.cmd.Lease)
}

// termSpan is the time in which the leader of a term created log entries.
type termSpan struct {
	term     uint64
	from, to time.Duration
}

// entryCreated is called when the first disk has a log entry.
func (h *clientHistory) entryCreated(term uint64) {
	now := h.w.q.Now()
	i := slices.IndexFunc(h.terms, func(s termSpan) bool { return s.term == term })
	if i < 0 {
		h.terms = append(h.terms, termSpan{term, now, now})
		return
	}
	h.terms[i].to = now
}

// tooEarly reports whether a lease must still exist, even according to the fastest clock. The time without a leader
// does not count toward its TTL, nor does the first second of a leader that was elected after the lease was created.
func (h *clientHistory) tooEarly(l *lease) bool {
	counted, created := time.Duration(0), l.granted
	if l.rev > 0 {
		created = h.shown[l.rev]
	}
	for _, s := range h.terms {
		from := s.from
		if created < from { // it existed before this leader, whose first second does not count
			from += time.Duration(float64(time.Second) / h.w.rate)
		}
		counted += max(0, s.to-max(l.from, from))
	}
	return float64(counted)*h.w.rate < float64(l.ttl)-float64(10*time.Microsecond)
}

// checkExpired checks that no lease exists for more than a second after its TTL has passed on the slowest clock.
// After the faults, the cluster has half of healthyFor to elect a leader. A new leader may need a second to commit its
// first entry, and the second after that does not count toward the TTL.
func (h *clientHistory) checkExpired() {
	countsFrom := max(h.w.healAt+healthyFor/2, h.terms[len(h.terms)-1].from+2*time.Second)
	for _, l := range h.leases {
		slowest := time.Duration(float64(l.ttl) / (1 - h.w.prof.rates))
		due := max(l.from, l.kept, countsFrom) + slowest + time.Second
		if !l.gone && !l.uncertain && h.w.q.Now() > due {
			h.w.failf("%s with TTL %v, applied at %v, still exists", l.key, l.ttl, l.from)
		}
	}
}

// checkLeases checks the leases in the data of a process after it has applied entries.
func (h *clientHistory) checkLeases(p *process) {
	for top := int64(p.machine.Shared.Revision.At()); h.newest < top; {
		h.newest++
		h.shown[h.newest] = h.w.q.Now()
	}
	for _, l := range h.leases {
		if l.gone || int64(p.machine.Shared.Revision.At()) < l.rev {
			continue
		}
		if _, there := p.machine.Data.State.Get(l.key); there {
			continue
		}
		l.gone = true
		if h.tooEarly(l) {
			h.w.failf("member %d: %s has expired %v after it was written or kept alive; its TTL is %v",
				p.member.id, l.key, h.w.q.Now()-l.from, l.ttl)
		}
		h.w.cover.Hit("lease/ended")
	}
}

// watcher is a client that watches keys, and resumes on another member after an interruption.
type watcher struct {
	h         *clientHistory
	id        int
	filter    watch.Filter
	started   bool
	first     int64 // revision at which the watch started
	delivered int64
	got       []history.Event
	process   *process
	w         *watch.Watcher
}

// begin starts or resumes the watch on a random member.
func (x *watcher) begin() {
	h := x.h
	again := func() { h.w.q.After(h.rand.Between(0, 200*ms), x.begin) }
	up := h.w.up()
	if len(up) == 0 {
		again()
		return
	}
	p := engine.Pick(h.rand, up).process
	h.linearize(p, time.Second, func(err error) {
		if err != nil {
			again()
			return
		}
		w, hist, err := p.node.Subscribe(x.filter)
		if err != nil {
			h.w.failf("subscribe: %v", err)
		}
		switch {
		case !x.started:
			x.started = true
			x.first = hist.Revision()
			x.delivered = hist.Revision()
		case hist.Revision() < x.delivered:
			h.w.failf("member %d has revision %d after a linearizable read; a watch had received %d before",
				p.member.id, hist.Revision(), x.delivered)
		case hist.Compacted() >= x.delivered+1:
			h.w.failf("member %d no longer has revision %d; its history is at revision %d",
				p.member.id, x.delivered+1, hist.Revision())
		default:
			hist.Events(x.delivered+1, func(e history.Event) bool {
				if x.filter.Wants(&e) {
					x.got = append(x.got, e)
				}
				return true
			})
			x.delivered = hist.Revision()
			h.w.cover.Hit("watch/resumed")
		}
		x.process, x.w = p, w
		p.wait(func() bool { return x.w != w || x.take() }, func() {
			if x.w == w { // otherwise the watch has been resumed elsewhere
				x.w = nil
				again()
			}
		})
		if h.rand.Chance(0.5) {
			h.later(p, h.rand.Between(0, 4*time.Second), func() {
				if x.w == w && !h.stopped {
					x.take()
					x.leave()
				}
			})
		}
	})
}

func (x *watcher) leave() {
	if x.w != nil {
		x.w.Close()
		x.w = nil
		x.h.w.q.After(x.h.rand.Between(0, 300*ms), x.begin)
	}
}

// take receives all events from the queue. It returns true if the watch on this member has ended.
func (x *watcher) take() bool {
	if x.w == nil {
		return true
	}
	if x.h.w.prof.watchQueue > 0 && !x.h.w.healed && x.h.rand.Chance(0.7) {
		return false // a slow reader
	}
	var batch [8]watch.Message
	for {
		n, st := x.w.Take(batch[:])
		for _, m := range batch[:n] {
			switch {
			case m.Revision <= x.delivered:
				x.h.w.failf("watch %d: revision %d after %d", x.id, m.Revision, x.delivered)
			case m.Revision > int64(x.process.machine.Shared.Revision.At()):
				x.h.w.failf("watch %d: revision %d, the store is at %d", x.id, m.Revision, x.process.machine.Shared.Revision.At())
			}
			for e := range watch.Events(m) {
				x.got = append(x.got, *e)
			}
			x.delivered = m.Revision
		}
		if st.Delivered < x.delivered {
			x.h.w.failf("watch %d: delivered up to %d, says that it is %d", x.id, x.delivered, st.Delivered)
		}
		x.delivered = st.Delivered
		switch {
		case st.More:
		case st.Dropped || st.Closed:
			x.h.w.cover.Hit("watch/dropped")
			x.leave()
			return true
		default:
			return false
		}
	}
}
