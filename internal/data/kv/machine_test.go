package kv

import (
	"bytes"
	"errors"
	"flag"
	"fmt"
	"math"
	"slices"
	"strings"
	"testing"
	"time"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
	"pontoon/internal/testing/effort"

	"pgregory.net/rapid"
)

// machine applies the same random commands to a state and to its model, and takes clones on the
// way.
type machine struct {
	state  *State
	model  *model
	batch  Batch
	clones []cloned
}

type cloned struct {
	state   *State
	text    string // of the model when the clone was taken
	hash    uint64
	history history.History
}

func (m *machine) next() uint64 { return m.model.applied + 1 }

// setBounds sets the limits of the model, which are low enough to be reached.
func (m *machine) setBounds(s *State) {
	s.leases.maxAdvanceKeys = m.model.maxAdvanceKeys
	s.idempotency.maxResults, s.idempotency.maxTombstones = m.model.maxResults, m.model.maxTombstones
	s.idempotency.maxBytes, s.idempotency.maxAdvanceResults = m.model.maxBytes, m.model.maxAdvanceResults
}

func newMachine(t *rapid.T) *machine {
	m := &machine{state: NewState()}
	m.state.history.SetLimits(*drawHistoryLimits(t))
	m.model = newModel(m.state)
	m.model.maxAdvanceKeys = rapid.IntRange(1, 8).Draw(t, "max advance keys")
	m.model.maxResults = rapid.IntRange(1, 12).Draw(t, "max kept")
	m.model.maxBytes = rapid.SampledFrom([]int64{100, 400, MaxResultBytes}).Draw(t, "max kept bytes")
	m.model.maxAdvanceResults = rapid.IntRange(1, 6).Draw(t, "max advance kept")
	m.model.maxTombstones = rapid.IntRange(0, 5).Draw(t, "max tombstones")
	m.setBounds(m.state)
	return m
}

// drawHistoryLimits draws limits with which the archive keeps either everything or nothing, because the model does not
// know its size.
func drawHistoryLimits(t *rapid.T) *history.Limits {
	return &history.Limits{
		Total:  rapid.SampledFrom([]int64{unlimited, unlimited, 0}).Draw(t, "total"),
		Block:  rapid.SampledFrom([]int64{0, 5000}).Draw(t, "block"),
		Recent: rapid.SampledFrom([]int64{0, 1000, 5000, history.MaxRecentBytes}).Draw(t, "recent"),
	}
}

func drawKey(t *rapid.T) string {
	// There are few enough keys to repeat them often, and enough for several tree nodes.
	if rapid.IntRange(0, 3).Draw(t, "known") > 0 {
		return rapid.SampledFrom([]string{
			"a", "b", "\x00", "/\xff\xfe", "a\x00", "aa", "a/", "a/1", "a/1/2", "a/2",
			"b//", "b/1/1", "b/1/2", "\xff", "\xff\xff",
		}).Draw(t, "key")
	}
	return fmt.Sprintf("k%03d", rapid.IntRange(0, 199).Draw(t, "key"))
}

func pickSpan(t *rapid.T) record.Span {
	switch rapid.IntRange(0, 4).Draw(t, "span") {
	case 0:
		return record.Span{}
	case 1, 2:
		return record.Prefix(rapid.SampledFrom([]string{"", "a", "a/", "b/", "b/1/", "k", "k1", "k19", "\xff"}).Draw(t, "prefix"))
	case 3:
		return record.SingleKey(drawKey(t))
	}
	return between(drawKey(t), drawKey(t))
}

func pickTTL(t *rapid.T) time.Duration {
	return time.Duration(rapid.SampledFrom([]int{1, 1000, 5000, 20_000, 700_000}).Draw(t, "ttl")) * time.Millisecond
}

// drawValue draws a short value, or one of a few long ones with a short ending. So the history gets both differences
// and rewrites.
func drawValue(t *rapid.T) []byte {
	start := strings.Repeat(rapid.SampledFrom([]string{"", "", "", "x", "y"}).Draw(t, "filler"), 300)
	return append([]byte(start), rapid.SliceOfN(rapid.Byte(), 0, 20).Draw(t, "value")...)
}

// unusualLeases are IDs at the boundaries of the valid ranges. They occur only if a client chooses them.
var unusualLeases = []int64{MinLeaseID, -2, math.MaxInt64}

// lease draws the ID of a lease, which usually exists.
func (m *machine) lease(t *rapid.T) int64 {
	if rapid.IntRange(0, 3).Draw(t, "unusual") == 3 {
		return rapid.SampledFrom(unusualLeases).Draw(t, "lease")
	}
	return m.recentLease(t)
}

// recentLease draws an ID near the one that was assigned last.
func (m *machine) recentLease(t *rapid.T) int64 {
	return max(1, m.model.lastLease+rapid.SampledFrom([]int64{0, 0, 0, -1, -1, -2, -4, 1}).Draw(t, "lease"))
}

// owner draws the TTL or the lease of a put.
func (m *machine) owner(t *rapid.T) (ttl time.Duration, lease int64) {
	switch rapid.IntRange(0, 4).Draw(t, "owner") {
	case 0:
		return pickTTL(t), 0
	case 1:
		return 0, m.lease(t)
	}
	return 0, 0
}

// near draws a revision that is likely to matter for a key.
func (m *machine) near(t *rapid.T, key string) int64 {
	e := m.model.entries[key]
	base := rapid.SampledFrom([]int64{e.ModRevision, e.CreateRevision, e.Version}).Draw(t, "base")
	return max(0, base+rapid.SampledFrom([]int64{0, 0, 0, 1, -1}).Draw(t, "off"))
}

func (m *machine) drawIf(t *rapid.T, key string) (p Precondition) {
	p.Kind = Check(rapid.SampledFrom([]int{0, 0, 0, 1, 2, 3, 4}).Draw(t, "if"))
	if p.Kind == CheckAnyOf || p.Kind == CheckNoneOf {
		for range rapid.IntRange(1, 3).Draw(t, "revisions") {
			p.Revisions = append(p.Revisions, m.near(t, key))
		}
	}
	return p
}

func (m *machine) drawCommand(t *rapid.T) Command {
	c := Command{Op: rapid.SampledFrom([]Op{
		OpPut, OpPut, OpPut, OpPut, OpDelete, OpDelete, OpDeleteRange, OpTxn, OpTxn,
		OpGrant, OpKeepAlive, OpRevoke, OpAdvanceClock, OpAdvanceClock, OpAdvanceClock,
		OpBumpRevision, OpLimitHistory, OpCompact, OpDropHistory, OpEraseHistory,
	}).Draw(t, "op")}
	switch c.Op {
	case OpPut:
		c.Key, c.Value = drawKey(t), drawValue(t)
		c.TTL, c.Lease = m.owner(t)
		c.If = m.drawIf(t, c.Key)
	case OpDelete:
		c.Key = drawKey(t)
		c.If = m.drawIf(t, c.Key)
	case OpDeleteRange:
		c.Span = pickSpan(t)
	case OpTxn:
		c.Txn = m.drawTxn(t)
	case OpGrant:
		c.TTL = pickTTL(t)
		if rapid.IntRange(0, 2).Draw(t, "chosen") == 0 {
			c.Lease = m.lease(t)
		}
	case OpKeepAlive:
		c.Lease = m.lease(t)
		if rapid.Bool().Draw(t, "other ttl") {
			c.TTL = pickTTL(t)
		}
	case OpRevoke:
		c.Lease = m.lease(t)
	case OpLimitHistory:
		c.Limits = drawHistoryLimits(t)
	case OpCompact, OpDropHistory:
		c.Revision = max(0, m.model.revision+rapid.SampledFrom([]int64{-100, -5, -1, 0, 1}).Draw(t, "compact"))
	case OpBumpRevision:
		c.Revision = max(0, m.model.revision+rapid.SampledFrom([]int64{-1, 0, 1, 1000}).Draw(t, "raise"))
		c.Lease = m.recentLease(t)
	case OpAdvanceClock:
		c.Advance = m.drawAdvance(t)
		if rapid.IntRange(0, 2).Draw(t, "renews") == 0 {
			for _, id := range []int64{MinLeaseID, -2, 1, 2, 3, 4, 5, 6, 7, 8, math.MaxInt64} {
				if rapid.IntRange(0, 3).Draw(t, "renewed") == 0 {
					c.Advance.Renewed = append(c.Advance.Renewed, id)
				}
			}
		}
		return c
	}
	if c.Op != OpDelete && c.Op != OpDeleteRange {
		c.Wall = rapid.Int64Range(0, 1000).Draw(t, "wall")
	}
	if rapid.IntRange(0, 2).Draw(t, "once") == 0 {
		c.IdempotencyKey = &IdempotencyKey{Key: fmt.Sprint("id", rapid.IntRange(0, 15).Draw(t, "once key"))}
		c.IdempotencyKey.Fingerprint[15] = byte(rapid.SampledFrom([]int{0, 0, 0, 0, 1}).Draw(t, "fingerprint"))
	}
	return c
}

func (m *machine) drawAdvance(t *rapid.T) ClockAdvance {
	step := rapid.SampledFrom([]int64{-1000, 0, 1, 999, 1000, 5000, 10_000, 60_000, 600_000}).Draw(t, "step")
	return ClockAdvance{
		Clock: max(0, m.model.clock+step),
		Wall:  rapid.Int64Range(0, 1000).Draw(t, "wall"),
		Seen:  uint64(max(0, int64(m.model.applied)-rapid.SampledFrom([]int64{0, 0, 1, 3}).Draw(t, "unseen"))),
		Term:  rapid.SampledFrom([]uint64{7, 7, 7, 8}).Draw(t, "term"),
	}
}

// drawTxn draws a valid transaction.
func (m *machine) drawTxn(t *rapid.T) *Txn {
	txn := &Txn{CountsOnly: rapid.Bool().Draw(t, "brief"), SeparateRevisions: rapid.IntRange(0, 3).Draw(t, "each") == 0}
	txn.Then = m.drawBranch(t, txn.SeparateRevisions, 0)
	if !txn.SeparateRevisions {
		txn.Else = m.drawBranch(t, false, 0)
	}
	txn.If = m.drawCompares(t)
	return txn
}

// drawCompare draws a comparison without the value to compare with.
func drawCompare(t *rapid.T) Compare {
	return Compare{
		Key:    drawKey(t),
		Target: Target(rapid.IntRange(1, 6).Draw(t, "target")),
		Op:     CompareOp(rapid.IntRange(1, 4).Draw(t, "operator")),
	}
}

func (m *machine) drawCompares(t *rapid.T) (all []Compare) {
	for range rapid.IntRange(0, 2).Draw(t, "compares") {
		c := drawCompare(t)
		switch c.Target {
		case TargetExists:
			c.Number, c.Op = rapid.Int64Range(0, 1).Draw(t, "number"), min(c.Op, NotEqual)
		case TargetValue:
			c.Value = rapid.SampledFrom([][]byte{m.model.entries[c.Key].Value, drawValue(t)}).Draw(t, "compared")
		case TargetLease:
			c.Number = m.lease(t)
		default:
			c.Number = m.near(t, c.Key)
		}
		if rapid.IntRange(0, 3).Draw(t, "compares a span") == 0 {
			c.Key, c.Span = "", pickSpan(t)
		}
		all = append(all, c)
	}
	return all
}

func (m *machine) drawBranch(t *rapid.T, each bool, depth int) (ops []TxnOp) {
	for range rapid.IntRange(0, 6).Draw(t, "ops") {
		o := TxnOp{Op: rapid.SampledFrom([]Op{OpPut, OpPut, OpPut, OpDeleteRange, OpGet, OpTxn}).Draw(t, "txn op")}
		switch {
		case o.Op == OpPut:
			o.Key, o.Value = drawKey(t), drawValue(t)
			o.TTL, o.Lease = m.owner(t)
			o.CreateOnly = rapid.IntRange(0, 3).Draw(t, "create only") == 0
			if rapid.IntRange(0, 5).Draw(t, "keeps value") == 0 {
				o.KeepValue, o.Value = true, []byte{}
			}
			o.KeepLease = o.Lease == 0 && rapid.IntRange(0, 2).Draw(t, "keeps lease") == 0
		case o.Op == OpGet && !each:
			o.Span, o.Limit, o.KeysOnly = pickSpan(t), rapid.IntRange(0, 4).Draw(t, "limit"), rapid.Bool().Draw(t, "keys only")
		case o.Op == OpTxn && !each && depth < 2:
			o.Txn = &Txn{If: m.drawCompares(t), Then: m.drawBranch(t, false, depth+1), Else: m.drawBranch(t, false, depth+1)}
		default:
			o.Op, o.Span = OpDeleteRange, pickSpan(t)
		}
		// Skip operations that would make the branch invalid.
		more := append(slices.Clone(ops), o)
		if _, err := checkPuts(more, map[string]bool{}); each || err == nil {
			ops = more
		}
	}
	return ops
}

// drawIdentity draws the identity of a batch, which is often at a limit: near the highest Seq, at
// the end of the window, or in another incarnation.
func (m *machine) drawIdentity(t *rapid.T) (node, incarnation, seq uint64) {
	node = rapid.Uint64Range(0, 3).Draw(t, "node")
	member := m.model.members[node]
	change := rapid.SampledFrom([]int64{0, 0, 0, 0, 0, 0, 1, -1}).Draw(t, "incarnation")
	incarnation = uint64(max(int64(member.incarnation)+change, 0))
	around := rapid.SampledFrom([]int64{1, 1, 1, 1, 0, -5, -ReplayWindow, ReplayWindow}).Draw(t, "around")
	seq = uint64(max(int64(member.high)+around+rapid.Int64Range(-2, 2).Draw(t, "off"), 1))
	return node, incarnation, seq
}

// applyBatch encodes, decodes and applies a random batch.
func (m *machine) applyBatch(t *rapid.T) {
	node, incarnation, seq := m.drawIdentity(t)
	commands := make([]Command, rapid.IntRange(0, 6).Draw(t, "commands"))
	var encoded [][]byte
	for i := range commands {
		commands[i] = m.drawCommand(t)
		encoded = append(encoded, AppendCommand(nil, &commands[i]))
	}
	data := AppendBatch(nil, node, incarnation, seq, encoded...)
	if err := DecodeBatch(data, &m.batch); err != nil {
		t.Fatal(err)
	}
	index := m.next()
	got := m.state.Apply(index, &m.batch, nil)
	want := m.model.apply(index, &Batch{Member: node, Incarnation: incarnation, Seq: seq, Commands: commands})
	clear(data) // the state must not depend on this memory
	if got, want := resultsText(got), resultsText(want); got != want {
		t.Fatalf("results of node %d incarnation %d seq %d\n got %s\nwant %s", node, incarnation, seq, got, want)
	}
}

func (m *machine) load(t *rapid.T) {
	// Put enough keys to split and merge tree nodes.
	op := rapid.SampledFrom([]Op{OpPut, OpDelete}).Draw(t, "op")
	ttl := rapid.SampledFrom([]time.Duration{0, 0, time.Second}).Draw(t, "ttl")
	b := Batch{}
	for i := range 200 {
		c := Command{Op: op, Key: fmt.Sprintf("k%03d", i*7%200)}
		if op == OpPut {
			c.TTL = ttl
		}
		b.Commands = append(b.Commands, c)
	}
	index := m.next()
	m.state.Apply(index, &b, nil)
	m.model.apply(index, &b)
}

func (m *machine) setApplied(*rapid.T) {
	index := m.next()
	m.state.SetApplied(index)
	m.model.applied = index
}

func (m *machine) forget(t *rapid.T) {
	node := rapid.Uint64Range(1, 4).Draw(t, "node")
	m.state.ForgetMember(node)
	delete(m.model.members, node)
}

func (m *machine) clone(t *rapid.T) {
	c := cloned{m.state.Clone(), m.model.text(), m.state.Hash(), m.state.History()}
	if rapid.Bool().Draw(t, "continue with the clone") {
		c.state, m.state = m.state, c.state
	}
	m.clones = append(m.clones, c)
	if len(m.clones) > 3 {
		m.clones = m.clones[1:]
	}
}

func (m *machine) snapshot(t *rapid.T) {
	header := rapid.SliceOfN(rapid.Byte(), 0, 10).Draw(t, "header")
	var file bytes.Buffer
	if err := WriteSnapshot(&file, header, m.state); err != nil {
		t.Fatal(err)
	}
	if _, err := VerifySnapshot(bytes.NewReader(file.Bytes())); err != nil {
		t.Fatal(err)
	}
	got, restored, err := ReadSnapshot(bytes.NewReader(file.Bytes()))
	if err != nil || !bytes.Equal(got, header) || restored.Hash() != m.state.Hash() {
		t.Fatalf("header %x, hash %v, error %v", got, err == nil && restored.Hash() == m.state.Hash(), err)
	}
	m.setBounds(restored)
	m.state = restored
}

// drawRevision draws a revision that can be viewed. Revision 0 is excluded unless the store is
// empty.
func (m *machine) drawRevision(t *rapid.T) int64 {
	return rapid.Int64Range(max(m.model.compacted, min(1, m.model.revision)), m.model.revision).Draw(t, "revision")
}

// view compares a random revision with the result of all events up to it.
func (m *machine) view(t *rapid.T) {
	revision := m.drawRevision(t)
	want := m.model.at(revision)
	fresh := func() *View {
		v, err := m.state.View(revision)
		if err != nil {
			t.Fatal(err)
		}
		return v
	}
	span := pickSpan(t)
	inSpan := slices.DeleteFunc(slices.Clone(want), func(e record.Entry) bool { return !span.Contains(e.Key) })
	v := fresh()
	for range 3 { // the first read prepares the view
		key := drawKey(t)
		i := slices.IndexFunc(want, func(e record.Entry) bool { return e.Key == key })
		got, ok := v.Get(key)
		if ok != (i >= 0) {
			t.Fatalf("revision %d: %q exists: %v, want %v", revision, key, ok, i >= 0)
		}
		if ok && fmt.Sprint(got) != fmt.Sprint(want[i]) {
			t.Fatalf("revision %d: %q is %v, want %v", revision, key, got, want[i])
		}
		if n := v.Count(span); n != len(inSpan) {
			t.Fatalf("revision %d: %+v has %d keys, want %d", revision, span, n, len(inSpan))
		}
	}
	var got []record.Entry
	fresh().Ascend(span, func(e record.Entry) bool {
		got = append(got, e)
		return true
	})
	if fmt.Sprint(got) != fmt.Sprint(inSpan) {
		t.Fatalf("revision %d: %+v has\n%v\nwant\n%v", revision, span, got, inSpan)
	}
	if _, err := m.state.View(m.model.revision + 1); !errors.Is(err, ErrFuture) {
		t.Fatalf("a view of a future revision returned %v, want %v", err, ErrFuture)
	}
	if _, err := m.state.View(m.model.compacted - 1); m.model.compacted > 1 && !errors.Is(err, ErrCompacted) {
		t.Fatalf("a view of a compacted revision returned %v, want %v", err, ErrCompacted)
	}
}

// list reads all pages of a random query.
func (m *machine) list(t *rapid.T) {
	revision := m.drawRevision(t)
	prefix := rapid.SampledFrom([]string{"", "a", "a/", "b/", "k", "k1", "\xff"}).Draw(t, "prefix")
	q := Query{
		Span: record.Prefix(prefix), Prefix: prefix,
		Reverse:   rapid.Bool().Draw(t, "reverse"),
		Delimiter: rapid.SampledFrom([]string{"", "/", "/", "0", "1", "//", "\xff"}).Draw(t, "delimiter"),
		Limit:     rapid.SampledFrom([]int{1, 2, 3, 7, 50, 1000}).Draw(t, "limit"),
		MaxBytes:  rapid.SampledFrom([]int64{0, 1, 10, 100, 1 << 20}).Draw(t, "max bytes"),
		KeysOnly:  rapid.Bool().Draw(t, "keys only"),
	}
	if rapid.Bool().Draw(t, "anywhere") {
		q.After, q.AfterIsPrefix = drawKey(t), rapid.Bool().Draw(t, "rolled")
	}
	v, err := m.state.View(revision)
	if err != nil {
		t.Fatal(err)
	}
	entries := m.model.at(revision)
	for {
		got, want := v.List(q), listEntries(revision, entries, q)
		if fmt.Sprint(got) != fmt.Sprint(want) {
			t.Fatalf("revision %d, query %+v\n got %+v\nwant %+v", revision, q, got, want)
		}
		if !got.More {
			return
		}
		q.After, q.AfterIsPrefix = got.Last, got.LastIsPrefix
	}
}

// history compares a part of the history; check compares all of it.
func (m *machine) history(t *rapid.T) {
	h := m.state.History()
	from := rapid.Int64Range(0, m.model.revision+1).Draw(t, "from")
	limit := rapid.IntRange(1, 5).Draw(t, "limit")
	var got, want []history.Event
	h.Events(from, func(e history.Event) bool {
		got = append(got, e)
		return len(got) < limit
	})
	for _, e := range m.model.events {
		if e.Revision > m.model.compacted && e.Revision >= from && len(want) < limit {
			want = append(want, e)
		}
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Fatalf("from %d\n got %v\nwant %v", from, got, want)
	}
	key := drawKey(t)
	got, want = nil, nil
	h.KeyEvents(key, func(e history.Event) bool {
		got = append(got, e)
		return len(got) < limit
	})
	for _, e := range slices.Backward(m.model.events) {
		if e.Revision > m.model.compacted && e.Entry.Key == key && len(want) < limit {
			want = append(want, e)
		}
	}
	if fmt.Sprint(got) != fmt.Sprint(want) {
		t.Fatalf("events of %q\n got %v\nwant %v", key, got, want)
	}
}

func (m *machine) check(t *rapid.T) {
	if got, want := stateText(m.state), m.model.text(); got != want {
		t.Fatalf("state\n%s\nmodel\n%s", got, want)
	}
	if err := m.state.Check(); err != nil {
		t.Fatal(err)
	}
	if len(m.clones) > 0 {
		// To save time, each step checks only one clone.
		c := m.clones[m.model.applied%uint64(len(m.clones))]
		if c.state.Hash() != c.hash || stateText(c.state) != c.text {
			t.Fatal("a clone has changed")
		}
		if err := c.state.Check(); err != nil {
			t.Fatalf("clone: %v", err)
		}
		n := 0
		c.history.Events(0, func(e history.Event) bool {
			n++
			return true
		})
		c.state.History().Events(0, func(history.Event) bool {
			n--
			return true
		})
		if n != 0 {
			t.Fatalf("a history has %d events more than the clone", n)
		}
	}
}

// TestMain sets the default number of checks for randomized tests, because each check in TestModel is slow.
func TestMain(m *testing.M) {
	checks := "15"
	if effort.Long {
		checks = "150"
	}
	_ = flag.Set("rapid.checks", checks) // a valid number, so there is no error
	effort.Main(m)
}

func TestModel(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		m := newMachine(t)
		t.Repeat(map[string]func(*rapid.T){
			"apply":      m.applyBatch,
			"applyAgain": m.applyBatch, // listed again to be drawn more often
			"applyMore":  m.applyBatch,
			"load":       m.load,
			"setApplied": m.setApplied,
			"forget":     m.forget,
			"clone":      m.clone,
			"snapshot":   m.snapshot,
			"view":       m.view,
			"revocation": m.revocation,
			"list":       m.list,
			"history":    m.history,
			"quota":      m.quota,
			"":           m.check,
		})
	})
}
