package kv

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// model is a simple reference implementation of State. It has plain maps and slices, keeps all
// events, and follows the rules literally.
type model struct {
	entries  map[string]record.Entry // without Expires
	revision int64
	applied  uint64
	members  map[uint64]modelMember

	clock     int64
	term      uint64
	leases    map[int64]modelLease
	lastLease int64

	changed   []string        // the keys that were put or deleted since the last revision, in that order
	events    []history.Event // all events, including compacted ones
	compacted int64
	oldest    int64 // the revision of the latest compaction by a client

	kept       map[string]modelResult
	tombstones []string // keys, oldest first

	maxResults, maxTombstones, maxAdvanceKeys, maxAdvanceResults int
	maxBytes                                                     int64

	limits   history.Limits // Total is either 0 or never reached
	archived int64          // the latest revision that has left the list of recent events
}

type modelMember struct {
	incarnation, high uint64
	seen              map[uint64]bool
}

type modelLease struct {
	ttl, deadline, expires int64
	index                  uint64
	own                    bool
	renewed                bool  // since the last change of leader
	atLeast                int64 // the deadline granted by a leader change
}

type modelResult struct {
	fingerprint [16]byte
	window      time.Duration
	deadline    int64
	index       uint64
	size        int64
	result      Result
}

// newModel returns the model of an empty state, with the same limits.
func newModel(s *State) *model {
	return &model{
		entries: map[string]record.Entry{}, members: map[uint64]modelMember{},
		leases: map[int64]modelLease{}, kept: map[string]modelResult{},
		limits: s.History().Limits(), maxAdvanceKeys: s.leases.maxAdvanceKeys,
		maxResults: s.idempotency.maxResults, maxTombstones: s.idempotency.maxTombstones,
		maxAdvanceResults: s.idempotency.maxAdvanceResults, maxBytes: s.idempotency.maxBytes,
	}
}

// duplicate implements the rule: a batch is a duplicate if its incarnation is older, if it was
// seen, or if it is at least ReplayWindow behind the highest one.
func (m *model) duplicate(node, incarnation, seq uint64) bool {
	member, known := m.members[node]
	if known && incarnation < member.incarnation {
		return true
	}
	if !known || incarnation > member.incarnation {
		member = modelMember{incarnation: incarnation, seen: map[uint64]bool{}}
	}
	behindWindow := member.high >= ReplayWindow && seq <= member.high-ReplayWindow
	if member.seen[seq] || behindWindow {
		m.members[node] = member
		return true
	}
	member.seen[seq] = true
	member.high = max(member.high, seq)
	m.members[node] = member
	return false
}

func (m *model) apply(index uint64, b *Batch) (results []Result) {
	m.applied = index
	if b.Member != 0 && m.duplicate(b.Member, b.Incarnation, b.Seq) {
		for range b.Commands {
			results = append(results, Result{Revision: m.revision, Duplicate: true})
		}
		return results
	}
	for i := range b.Commands {
		results = append(results, m.once(&b.Commands[i]))
		used := map[int64]bool{}
		for _, e := range m.entries {
			used[e.Lease] = true
		}
		maps.DeleteFunc(m.leases, func(id int64, l modelLease) bool { return l.own && !used[id] })
		m.trim()
	}
	return results
}

// once implements idempotency keys, and executes new commands with run.
func (m *model) once(c *Command) Result {
	if c.IdempotencyKey == nil {
		return m.run(c)
	}
	if k, ok := m.kept[c.IdempotencyKey.Key]; ok {
		if k.fingerprint != c.IdempotencyKey.Fingerprint {
			return Result{Revision: m.revision, Refused: RefusedMismatch}
		}
		r := k.result
		r.Replayed, r.Window = true, k.window
		if k.deadline != 0 {
			r.Window = time.Duration(max(0, k.deadline-m.clock)-MaxLag(k.deadline-m.clock)) * time.Millisecond
		}
		return r
	}
	if slices.Contains(m.tombstones, c.IdempotencyKey.Key) {
		return Result{Revision: m.revision, Refused: RefusedExpired}
	}
	size := int64(0)
	for _, k := range m.kept {
		size += k.size
	}
	fill := max(float64(len(m.kept))/float64(m.maxResults), float64(size)/float64(m.maxBytes))
	window := 10 * time.Second
	switch {
	case fill >= 1:
		return Result{Revision: m.revision, Refused: RefusedTooManyResults}
	case fill < 0.5:
		window = 10 * time.Minute
	case fill < 0.75:
		window = time.Minute
	}
	r := m.run(c)
	k := modelResult{fingerprint: c.IdempotencyKey.Fingerprint, window: window, index: m.applied, result: r}
	k.size = int64(len(c.IdempotencyKey.Key) + len(encodeResult(&r)))
	k.result.Entry.Value, k.result.AlreadyCompacted = nil, false
	if r.Txn != nil {
		txn := *r.Txn
		txn.Ops = slices.Clone(txn.Ops)
		for i := range txn.Ops {
			txn.Ops[i].Entry.Value = nil
		}
		k.result.Txn = &txn
	}
	m.kept[strings.Clone(c.IdempotencyKey.Key)] = k
	r.Window = window
	return r
}

func (m *model) run(c *Command) Result {
	before := maps.Clone(m.entries)
	switch c.Op {
	case OpPut, OpDelete:
		old, existed := m.entries[c.Key]
		if !m.meets(c, old, existed) {
			return Result{Revision: m.revision, Refused: RefusedCondition, Entry: m.show(old), Existed: existed}
		}
		r := Result{Existed: existed}
		if c.Op == OpDelete {
			r.Entry = m.show(old)
			r.Deleted = m.deleteSpan(record.SingleKey(c.Key))
		} else {
			if _, ok := m.leases[c.Lease]; c.Lease != 0 && !ok {
				return Result{Revision: m.revision, Refused: RefusedNoLease}
			}
			r.Entry = m.put(c.Key, c.Value, c.TTL, c.Lease, c.Wall)
		}
		m.commit(before)
		r.Revision = m.revision
		return r
	case OpDeleteRange:
		n := m.deleteSpan(c.Span)
		m.commit(before)
		return Result{Revision: m.revision, Deleted: n}
	case OpTxn:
		return m.txn(c)
	case OpGrant:
		if _, taken := m.leases[c.Lease]; taken {
			return Result{Revision: m.revision, Refused: RefusedLeaseExists}
		}
		if c.Lease != 0 {
			return m.leaseResult(m.grantAs(c.Lease, c.TTL, c.Wall, false))
		}
		return m.leaseResult(m.grant(c.TTL, c.Wall, false))
	case OpCompact, OpDropHistory, OpEraseHistory:
		return m.shorten(c.Op, min(c.Revision, m.revision))
	case OpAdvanceClock:
		return m.advanceClock(&c.Advance)
	case OpLimitHistory:
		m.limits = *c.Limits
		return Result{Revision: m.revision}
	case OpBumpRevision:
		m.lastLease = max(m.lastLease, c.Lease)
		if c.Revision > m.revision {
			m.revision, m.compacted = c.Revision, c.Revision
		}
		return Result{Revision: m.revision}
	}
	l, ok := m.leases[c.Lease]
	if !ok {
		return Result{Revision: m.revision, Refused: RefusedNoLease}
	}
	if c.Op == OpRevoke {
		n := m.endLease(c.Lease)
		return Result{Revision: m.revision, Deleted: n}
	}
	if c.TTL != 0 {
		l.ttl = c.TTL.Milliseconds()
	}
	l.deadline, l.index, l.expires, l.renewed, l.atLeast = 0, m.applied, c.Wall+l.ttl, m.term != 0, 0
	m.leases[c.Lease] = l
	return m.leaseResult(c.Lease)
}

// shorten implements the three operations that shorten the history.
func (m *model) shorten(op Op, to int64) Result {
	oldest := m.oldest
	if m.compacted > m.oldest {
		oldest = m.compacted + 1
	}
	hidden := oldest > 0 && to <= oldest

	r := Result{Revision: m.revision}
	switch op {
	case OpCompact:
		r.AlreadyCompacted = hidden
		m.oldest = max(m.oldest, to)
	case OpEraseHistory:
		m.oldest = m.revision
		m.compacted = m.revision
	case OpDropHistory:
		m.compacted = max(m.compacted, to)
	}
	return r
}

func (m *model) meets(c *Command, e record.Entry, exists bool) bool {
	switch c.If.Kind {
	case CheckExists:
		return exists
	case CheckAbsent:
		return !exists
	case CheckAnyOf:
		return exists && slices.Contains(c.If.Revisions, e.ModRevision)
	case CheckNoneOf:
		return !exists || !slices.Contains(c.If.Revisions, e.ModRevision)
	}
	return true
}

// put and deleteSpan change entries at the next revision, which commit creates if there is any
// change.
func (m *model) put(key string, value []byte, ttl time.Duration, lease, wall int64) record.Entry {
	if ttl != 0 {
		lease = m.grant(ttl, wall, true)
	}
	next := m.revision + 1
	e := record.Entry{
		Key: strings.Clone(key), Value: append([]byte{}, value...),
		CreateRevision: next, ModRevision: next, Version: 1, Lease: lease,
	}
	if old, existed := m.entries[key]; existed {
		e.CreateRevision, e.Version = old.CreateRevision, old.Version+1
	}
	m.entries[e.Key] = e
	m.changed = append(m.changed, e.Key)
	return m.show(e)
}

func (m *model) deleteSpan(span record.Span) (n int64) {
	for _, key := range m.keys(span) {
		delete(m.entries, key)
		m.changed = append(m.changed, key)
		n++
	}
	return n
}

func (m *model) keys(span record.Span) (keys []string) {
	for _, key := range slices.Sorted(maps.Keys(m.entries)) {
		if key >= span.Start && (span.End == "" || key < span.End) {
			keys = append(keys, key)
		}
	}
	return keys
}

// finishRevision compares the entries with those before, and creates the events of one revision.
func (m *model) commit(before map[string]record.Entry) {
	all := maps.Clone(before)
	maps.Copy(all, m.entries)
	next := m.revision + 1
	orders := m.takeOrders()
	for _, key := range slices.Sorted(maps.Keys(all)) {
		old := before[key]
		now, exists := m.entries[key]
		if !exists {
			deleted := record.Entry{Key: key, ModRevision: next}
			m.events = append(m.events, history.Event{Revision: next, Deleted: true, Order: orders[key], Entry: deleted, Prev: old})
		} else if now.ModRevision == next {
			m.events = append(m.events, history.Event{Revision: next, Order: orders[key], Entry: now, Prev: old})
		} else {
			continue
		}
		m.revision = next
	}
}

// takeOrders implements the rule: the order increases with each change whose key is not greater than that of the
// previous change, and an event has the order of the last change to its key.
func (m *model) takeOrders() map[string]uint32 {
	orders := map[string]uint32{}
	var order uint32
	for i, key := range m.changed {
		if i > 0 && key <= m.changed[i-1] {
			order++
		}
		orders[key] = order
	}
	m.changed = nil
	return orders
}

func (m *model) grant(ttl time.Duration, wall int64, own bool) int64 {
	m.lastLease = max(m.lastLease, min(wall, maxLeaseWall)*1000) + 1
	if _, taken := m.leases[m.lastLease]; taken {
		return m.grant(ttl, wall, own)
	}
	return m.grantAs(m.lastLease, ttl, wall, own)
}

func (m *model) grantAs(id int64, ttl time.Duration, wall int64, own bool) int64 {
	m.leases[id] = modelLease{ttl: ttl.Milliseconds(), expires: wall + ttl.Milliseconds(), index: m.applied, own: own}
	return id
}

// attached returns the keys of a lease.
func (m *model) attached(id int64) (keys []string) {
	for key, e := range m.entries {
		if e.Lease == id {
			keys = append(keys, key)
		}
	}
	slices.Sort(keys)
	return keys
}

func (m *model) lease(id int64) Lease {
	l := m.leases[id].extended()
	return Lease{
		ID: id, TTL: time.Duration(l.ttl) * time.Millisecond,
		Deadline: l.deadline, Expires: l.expires, Keys: len(m.attached(id)),
	}
}

func (m *model) leaseResult(id int64) Result {
	l := m.lease(id)
	return Result{Revision: m.revision, Lease: &l}
}

func (m *model) endLease(id int64) int64 {
	before := maps.Clone(m.entries)
	keys := m.attached(id)
	for _, key := range keys {
		delete(m.entries, key)
	}
	delete(m.leases, id)
	m.commit(before)
	return int64(len(keys))
}

// show sets Expires from the lease of the entry.
func (m *model) show(e record.Entry) record.Entry {
	e.Expires = m.leases[e.Lease].extended().expires
	return e
}

// forget drops expired results.
func (m *model) forget() {
	var over []string
	for key, k := range m.kept {
		if k.deadline != 0 && k.deadline <= m.clock {
			over = append(over, key)
		}
	}
	slices.SortFunc(over, func(a, b string) int {
		return cmp.Or(cmp.Compare(m.kept[a].deadline, m.kept[b].deadline), cmp.Compare(a, b))
	})
	over = over[:min(len(over), m.maxAdvanceResults)]
	for _, key := range over {
		delete(m.kept, key)
		m.tombstones = append(m.tombstones, key)
	}
	m.tombstones = m.tombstones[max(0, len(m.tombstones)-m.maxTombstones):]
}

// trim implements the rule: the oldest revisions are archived as a whole until the others meet
// their limit.
func (m *model) trim() {
	m.archived = max(m.archived, m.compacted)
	for {
		size, oldest := 0, int64(0)
		for _, e := range m.events {
			if e.Revision <= m.archived {
				continue
			}
			oldest = cmp.Or(oldest, e.Revision)
			size += 72
			if p := e.Prev; p.ModRevision != 0 {
				size += len(record.New(&p))
			}
		}
		if int64(size) <= m.limits.Recent {
			break
		}
		m.archived = oldest
	}
	if m.limits.Total == 0 {
		m.compacted = m.archived
	}
}

func (m *model) txn(c *Command) Result {
	t := c.Txn
	holds := map[*Txn]bool{}
	m.decide(t, holds)
	out := &TxnResult{Succeeded: holds[t]}
	ops := taken(t, holds)
	for i := range ops {
		if _, ok := m.leases[ops[i].Lease]; ops[i].Op == OpPut && ops[i].Lease != 0 && !ok {
			return Result{Revision: m.revision, Refused: RefusedNoLease}
		}
	}
	remaining := maps.Clone(m.entries)
	for _, o := range ops {
		needsKey := o.KeepValue || (o.KeepLease && o.TTL == 0)
		if _, ok := remaining[o.Key]; !ok && needsKey {
			return Result{Revision: m.revision, Refused: RefusedCondition}
		}
		if o.Op == OpDeleteRange {
			maps.DeleteFunc(remaining, func(key string, _ record.Entry) bool { return o.Span.Contains(key) })
		}
	}
	before := maps.Clone(m.entries)
	var puts int64 // the number of puts in this transaction's earlier revisions
	finishRevision := func() {
		next := m.revision + 1
		m.commit(before)
		if out.Put > puts { // even if every key that was put has since been deleted
			m.revision = next
		}
		before = maps.Clone(m.entries)
		puts = out.Put
	}
	for i := range ops {
		r := m.txnOp(&ops[i], c.Wall, out)
		r.Existed = r.Existed || holds[ops[i].Txn]
		if !t.CountsOnly {
			out.Ops = append(out.Ops, r)
		}
		if t.SeparateRevisions {
			finishRevision()
		}
	}
	finishRevision()
	return Result{Revision: m.revision, Txn: out}
}

// decide records for a transaction, and for all nested ones, whether the comparisons hold.
func (m *model) decide(t *Txn, holds map[*Txn]bool) {
	holds[t] = !slices.ContainsFunc(t.If, func(c Compare) bool { return !m.compare(&c) })
	for _, o := range slices.Concat(t.Then, t.Else) {
		if o.Op == OpTxn {
			m.decide(o.Txn, holds)
		}
	}
}

// taken returns the operations of the branches that are executed.
func taken(t *Txn, holds map[*Txn]bool) (ops []TxnOp) {
	branch := t.Else
	if holds[t] {
		branch = t.Then
	}
	for _, o := range branch {
		ops = append(ops, o)
		if o.Op == OpTxn {
			ops = append(ops, taken(o.Txn, holds)...)
		}
	}
	return ops
}

func (m *model) compare(c *Compare) bool {
	keys := []string{c.Key}
	if c.Key == "" {
		keys = m.keys(c.Span)
	}
	if len(keys) == 0 {
		keys = []string{"no such key"}
	}
	return !slices.ContainsFunc(keys, func(key string) bool { return !m.compareOne(c, key) })
}

func (m *model) compareOne(c *Compare, key string) bool {
	e, exists := m.entries[key]
	var order int
	switch c.Target {
	case TargetModRevision:
		order = cmp.Compare(e.ModRevision, c.Number)
	case TargetCreateRevision:
		order = cmp.Compare(e.CreateRevision, c.Number)
	case TargetVersion:
		order = cmp.Compare(e.Version, c.Number)
	case TargetLease:
		order = cmp.Compare(e.Lease, c.Number)
	case TargetExists:
		return (exists == (c.Number == 1)) == (c.Op == Equal)
	case TargetValue:
		if !exists {
			return c.Op == NotEqual
		}
		order = bytes.Compare(e.Value, c.Value)
	}
	return (order == 0 && c.Op == Equal) || (order != 0 && c.Op == NotEqual) ||
		(order < 0 && c.Op == Less) || (order > 0 && c.Op == Greater)
}

func (m *model) txnOp(o *TxnOp, wall int64, out *TxnResult) OpResult {
	r := OpResult{Op: o.Op}
	switch o.Op {
	case OpPut:
		_, r.Existed = m.entries[o.Key]
		if r.Skipped = r.Existed && o.CreateOnly; r.Skipped {
			out.Skipped++
			return r
		}
		ttl := o.TTL
		value, lease := o.Value, o.Lease
		if o.KeepValue {
			value = m.entries[o.Key].Value
		}
		current := m.entries[o.Key].Lease
		continues := current != 0 && (!m.leases[current].own || len(m.attached(current)) > 1)
		if o.KeepLease && (ttl == 0 || continues) {
			lease = current
			ttl = 0
		}
		r.Entry = m.put(o.Key, value, ttl, lease, wall)
		out.Put++
	case OpDeleteRange:
		r.Deleted = m.deleteSpan(o.Span)
		out.Deleted += r.Deleted
	case OpGet:
		keys := m.keys(o.Span)
		r.Count = len(keys)
		if o.Limit != 0 {
			keys = keys[:min(len(keys), o.Limit)]
		}
		for _, key := range keys {
			e := m.show(m.entries[key])
			if o.KeysOnly {
				e.Value = nil
			}
			r.Items = append(r.Items, e)
		}
	}
	return r
}

// at returns the sorted entries at a revision, computed from all events up to it.
func (m *model) at(revision int64) []record.Entry {
	entries := map[string]record.Entry{}
	for _, e := range m.events {
		if e.Revision > revision {
			break
		}
		entries[e.Entry.Key] = m.show(e.Entry)
		if e.Deleted {
			delete(entries, e.Entry.Key)
		}
	}
	sorted := make([]record.Entry, 0, len(entries))
	for _, key := range slices.Sorted(maps.Keys(entries)) {
		sorted = append(sorted, entries[key])
	}
	return sorted
}

// listEntries executes a query on the entries of its revision.
func listEntries(revision int64, entries []record.Entry, q Query) Page {
	p := Page{Revision: revision}
	entries = slices.DeleteFunc(slices.Clone(entries), func(e record.Entry) bool { return !q.Span.Contains(e.Key) })
	p.Count = len(entries)
	entries = slices.DeleteFunc(entries, func(e record.Entry) bool {
		switch {
		case q.After == "":
			return false
		case q.Reverse:
			return e.Key >= q.After
		}
		return e.Key <= q.After || (q.AfterIsPrefix && strings.HasPrefix(e.Key, q.After))
	})
	if q.Reverse {
		slices.Reverse(entries)
	}
	size := int64(0)
	for _, e := range entries {
		group := ""
		if rest, ok := strings.CutPrefix(e.Key, q.Prefix); ok && q.Delimiter != "" {
			if before, _, found := strings.Cut(rest, q.Delimiter); found {
				group = q.Prefix + before + q.Delimiter
			}
		}
		if group != "" && slices.Contains(p.Prefixes, group) {
			continue
		}
		if q.KeysOnly {
			e.Value = nil
		}
		n := int64(len(e.Key) + len(e.Value))
		if group != "" {
			n = int64(len(group))
		}
		rows := len(p.Items) + len(p.Prefixes)
		tooLarge := q.MaxBytes > 0 && size+n > q.MaxBytes
		if rows > 0 && (rows >= q.Limit || tooLarge) {
			p.More = true
			break
		}
		size += n
		if p.LastIsPrefix = group != ""; p.LastIsPrefix {
			p.Last = group
			p.Prefixes = append(p.Prefixes, group)
		} else {
			p.Last = e.Key
			p.Items = append(p.Items, e)
		}
	}
	return p
}

// entryText formats an entry like %+v, but ten times as fast, because it does not print each byte
// of a value as a number. It does not compile if a field is missing.
func entryText(e record.Entry) string {
	all := struct {
		Key                                                  string
		Value                                                []byte
		CreateRevision, ModRevision, Version, Lease, Expires int64
	}(e)
	return fmt.Sprintf("{%q %q created %d modified %d version %d lease %d expires %d}",
		all.Key, all.Value, all.CreateRevision, all.ModRevision, all.Version, all.Lease, all.Expires)
}

func eventText(e history.Event) string {
	all := struct {
		Revision    int64
		Deleted     bool
		Order       uint32
		Entry, Prev record.Entry
	}(e)
	return fmt.Sprintf("%d order %d deleted %t %s before %s\n",
		all.Revision, all.Order, all.Deleted, entryText(all.Entry), entryText(all.Prev))
}

// text returns everything that must be the same in a state and its model.
func (m *model) text() string {
	var b bytes.Buffer
	size := 0
	for _, key := range slices.Sorted(maps.Keys(m.entries)) {
		b.WriteString(entryText(m.show(m.entries[key])))
		size += len(key) + len(m.entries[key].Value)
	}
	fmt.Fprintf(&b, "revision %d applied %d len %d bytes %d\n", m.revision, m.applied, len(m.entries), size)
	for _, id := range slices.Sorted(maps.Keys(m.leases)) {
		fmt.Fprintf(&b, "%+v %q\n", m.lease(id), m.attached(id))
	}
	unstarted, next := false, int64(0)
	pending := func(deadline int64) {
		if deadline <= 0 {
			unstarted = true
		} else if next == 0 || deadline < next {
			next = deadline
		}
	}
	for _, l := range m.leases {
		pending(l.deadline)
	}
	for _, k := range m.kept {
		pending(k.deadline)
	}
	fmt.Fprintf(&b, "clock %d leases %d results %d tombstones %d pending %v %d\n",
		m.clock, len(m.leases), len(m.kept), len(m.tombstones), unstarted, next)
	fmt.Fprintf(&b, "compacted %d oldest %d\n", m.compacted, m.oldest)
	for _, e := range m.events {
		if e.Revision > m.compacted {
			b.WriteString(eventText(e))
		}
	}
	return b.String()
}

func stateText(s *State) string {
	var b bytes.Buffer
	s.Ascend("", func(e record.Entry) bool {
		b.WriteString(entryText(e))
		return true
	})
	fmt.Fprintf(&b, "revision %d applied %d len %d bytes %d\n", s.Revision(), s.Applied(), s.Len(), s.Bytes())
	s.AscendLeases(MinLeaseID, 1<<20, func(l Lease, keys []string) bool {
		fmt.Fprintf(&b, "%+v %q\n", l, keys)
		return true
	})
	unstarted, next := s.Pending()
	fmt.Fprintf(&b, "clock %d leases %d results %d tombstones %d pending %v %d\n",
		s.Clock(), s.Leases(), s.StoredResults(), len(s.idempotency.tombstones), unstarted, next)
	h := s.History()
	fmt.Fprintf(&b, "compacted %d oldest %d\n", h.Compacted(), s.history.Retention().Oldest)
	h.Events(0, func(e history.Event) bool {
		b.WriteString(eventText(e))
		return true
	})
	return b.String()
}

// resultText formats a result with the values that its pointers refer to.
func resultText(r Result) string {
	r.Changed = false // see TestAuditRecordsChanges in package access
	lease, txn := "", ""
	if r.Lease != nil {
		lease = fmt.Sprintf("%+v", *r.Lease)
	}
	if r.Txn != nil {
		plain := *r.Txn
		plain.History = nil // see TestResultHasDeletedEntries
		txn = fmt.Sprintf("%+v", plain)
	}
	r.Lease, r.Txn = nil, nil
	return fmt.Sprintf("%+v lease %s txn %s\n", r, lease, txn)
}

func resultsText(results []Result) string {
	var b strings.Builder
	for _, r := range results {
		b.WriteString(resultText(r))
	}
	return b.String()
}
