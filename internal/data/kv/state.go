package kv

import (
	"cmp"
	"slices"
	"strings"
)

// Batch is the content of one raft log entry: commands that are applied in order, and an identity
// by which duplicates of the batch are detected.
type Batch struct {
	Member      uint64 // the member that proposed it; if 0, the batch has no identity and is never a duplicate
	Incarnation uint64 // increases with every start of that member
	Seq         uint64 // counts the batches of that member in this Incarnation, from 1
	// Commands may be empty; the batch still uses its Seq.
	Commands []Command
}

// Entry is one key in the state. Do not modify Value: it is the state's own memory, which its
// clones share.
type Entry struct {
	Key            string
	Value          []byte
	CreateRevision int64 // store revision that created the key, at least 1
	ModRevision    int64 // store revision of the last put
	Version        int64 // number of puts since the key was created, from 1
	Lease          int64 // ID of its lease, or 0 if it has none
	// Expires is the wall-clock time when the lease ends, in Unix milliseconds. It is only for
	// display, and changes when the lease is renewed. It is 0 if the key has no lease, or if the entry is part
	// of an Event.
	Expires int64
}

// State is the replicated state at one position of the log. Create it with NewStore, NewState or
// ReadSnapshot; the zero State is not usable. See docs/decisions/state.md for the rationale.
type State struct {
	items    records
	revision int64  // store revision; 0 only in a state that was never used
	applied  uint64 // raft index of the last applied entry
	bytes    int64  // sum of len(key)+len(value)
	sum      uint64 // sum of record.hash over items, modulo 2^64

	// changes are the events of the next revision. commit moves them to history.
	changes  []event
	history  history
	timeline timeline

	clock       int64 // in milliseconds; only ticks move it, and never back
	leases      leases
	idempotency idempotencyTable
	tokens      tokens

	// windows has one replay window per member, sorted by ID. It is a slice and not a map,
	// because it has only a few elements and its order must be the same on all replicas.
	windows []window

	// These fields are not replicated; see digest.go.
	trace   uint64 // digest of the results since the last checkpoint
	checked bool   // whether there was a checkpoint since this state was created or read

	lastTick   Tick                      // only Wall and Seen, for LastTick; not replicated either
	beforeDrop func(h History, to int64) // see BeforeDrop; not replicated either
	usage      usages                    // derived from the entries
}

// NewStore returns the initial state of a new cluster. It is empty and at revision 1, because many
// clients take revision 0 to mean "absent".
func NewStore() *State {
	s := NewState()
	s.revision = 1
	return s
}

// NewState returns an empty state at revision 0.
func NewState() *State {
	return &State{
		items:       newRecords(),
		leases:      newLeases(),
		idempotency: newIdempotencyTable(),
		tokens:      newTokens(),
		history:     history{maxEvents: maxEvents, maxSize: maxEventSize, archive: archive{minEvents: minSegment}},
	}
}

// Apply applies the batch of the log entry at index, which must come from DecodeBatch. It executes
// all commands in order, or none if the batch is a duplicate. It appends one Result per command to
// results and returns the extended slice.
//
// The state copies keys and values, so that it does not keep b or the encoded log entry in memory.
func (s *State) Apply(index uint64, b *Batch, results []Result) []Result {
	s.applied = index
	results = slices.Grow(results, len(b.Commands))
	duplicate := b.Member != 0 && !s.admit(b.Member, b.Incarnation, b.Seq)
	for i := range b.Commands {
		if duplicate {
			results = append(results, Result{Revision: s.revision, Duplicate: true})
		} else {
			c := &b.Commands[i]
			before, revision := s.footprint(c), s.revision
			results = append(results, s.run(c, index))
			results[len(results)-1].Changed = s.footprint(c) != before
			s.leases.dropOrphans()
			s.trimHistory()
			s.recordTime(c, revision)
		}
		s.traceResult(&results[len(results)-1])
	}
	return results
}

// footprint returns numbers to compare before and after c. If c changes anything (see Result.Changed), at least one of
// them differs.
func (s *State) footprint(c *Command) [5]int64 {
	var renewed lease
	if c.Op == OpKeepAlive {
		renewed, _ = s.leases.byID.Get(c.Lease)
	}
	return [...]int64{s.revision, s.history.compacted, int64(s.tokens.sum + s.tokens.revision), int64(s.Leases()), renewed.ttl}
}

// run executes a command if it is allowed and not the repetition of an earlier one.
func (s *State) run(c *Command, index uint64) Result {
	if !s.Allowed(c) {
		return s.refuse(RefusedForbidden)
	}
	if s.fenced(c) {
		return s.refuse(RefusedFenced)
	}
	if c.IdempotencyKey != nil {
		return s.runIdempotent(c, index)
	}
	return s.executeWithinLimits(c, index)
}

func (s *State) execute(c *Command, index uint64) Result {
	if c.IfRevision != 0 && c.IfRevision != s.revision {
		return s.refuse(RefusedCondition)
	}
	switch c.Op {
	case OpPut:
		return s.put(c, index)
	case OpDelete:
		return s.delete(c)
	case OpDeleteRange:
		n := s.deleteSpan(c.Span)
		s.commit()
		return Result{Revision: s.revision, Deleted: n}
	case OpTxn:
		return s.txn(c, index)
	case OpGrant:
		return s.grant(c, index)
	case OpKeepAlive:
		return s.keepAlive(c, index)
	case OpRevoke:
		return s.revoke(c.Lease)
	case OpRaise:
		return s.raise(c.Revision)
	case OpCompact:
		r := Result{Revision: s.revision, AlreadyCompacted: s.history.compacted > 0 && c.Revision <= s.History().Oldest()}
		s.dropHistory(min(c.Revision, s.revision) - 1)
		return r
	case OpHistory, OpLongHistory:
		s.history.limit(c.Bytes, c.Op == OpLongHistory) // Apply then trims the history
		return Result{Revision: s.revision}
	case OpCreateToken:
		return s.createToken(c, index)
	case OpDeleteToken:
		return s.deleteToken(c)
	case OpUpdateToken:
		return s.updateToken(c, index)
	case OpAuth:
		return s.changeAuth(c, index)
	case OpRestoreTokens:
		return s.restoreTokens(c, index)
	case OpFence:
		s.tokens.fences++
		return Result{Revision: s.revision}
	default: // OpTick or OpRenew, because DecodeBatch validates the command
		return s.tick(&c.Tick)
	}
}

// put creates a revision even if the value stays the same, because watchers and preconditions treat
// every put as a change.
func (s *State) put(c *Command, index uint64) Result {
	old, existed := s.Get(c.Key)
	if !c.If.holds(&old) {
		return Result{Revision: s.revision, Refused: RefusedCondition, Entry: old, Existed: existed}
	}
	lease := c.Lease
	if c.TTL != 0 {
		lease = s.leases.grant(0, c.TTL, c, index, true)
	} else if lease != 0 && !s.leases.has(lease) {
		return s.refuse(RefusedNoLease)
	}
	e := s.store(&old, c.Key, c.Value, lease)
	s.commit()
	return Result{Revision: s.revision, Entry: e, Existed: existed}
}

// delete does not create a revision if the key does not exist.
func (s *State) delete(c *Command) Result {
	old, existed := s.Get(c.Key)
	if !c.If.holds(&old) {
		return Result{Revision: s.revision, Refused: RefusedCondition, Entry: old, Existed: existed}
	}
	if !existed {
		return Result{Revision: s.revision}
	}
	s.change(c.Key, "")
	s.commit()
	return Result{Revision: s.revision, Entry: old, Existed: true, Deleted: 1}
}

// refuse returns the result of a command that changes nothing.
func (s *State) refuse(why Refusal) Result { return Result{Revision: s.revision, Refused: why} }

// holds reports whether e meets the precondition. e is the current entry, or zero if there is none.
func (p *Precondition) holds(e *Entry) bool {
	exists := e.ModRevision != 0
	switch p.Kind {
	case CheckExists:
		return exists
	case CheckAbsent:
		return !exists
	case CheckAnyOf:
		return exists && slices.Contains(p.Revisions, e.ModRevision)
	case CheckNoneOf:
		return !exists || !slices.Contains(p.Revisions, e.ModRevision)
	}
	return true
}

// store writes a key at the next revision and returns the new entry. old is the current entry, or
// zero if there is none. lease must exist, or be 0 for none.
func (s *State) store(old *Entry, key string, value []byte, lease int64) Entry {
	e := Entry{
		Key:            key,
		Value:          value,
		ModRevision:    s.revision + 1,
		CreateRevision: s.revision + 1,
		Version:        1,
		Lease:          lease,
	}
	if old.ModRevision != 0 {
		e.CreateRevision, e.Version = old.CreateRevision, old.Version+1
	}
	r := newRecord(&e)
	s.change(key, r)
	return s.entry(r)
}

// deleteSpan deletes the keys of the span at the next revision and returns their number.
func (s *State) deleteSpan(span Span) int64 {
	var keys []string // collected first, because the tree must not change during a walk
	s.items.walk(span, false, func(r record) bool {
		keys = append(keys, r.key())
		return true
	})
	for _, key := range keys {
		s.change(key, "")
	}
	return int64(len(keys))
}

// change replaces the record of a key with next, or deletes it if next is empty; the key must exist
// then. It updates all sums and counts, and adds the event to changes.
func (s *State) change(key string, next record) {
	var prev record
	if next != "" {
		prev, _ = s.items.Set(next)
	} else {
		prev, _ = s.items.Delete(pivot(key))
	}
	s.updateSums(prev, next)
	s.changes = append(s.changes, event{revision: s.revision + 1, prev: prev, next: next})
}

// updateSums subtracts prev from the sums and adds next. Either can be empty.
func (s *State) updateSums(prev, next record) {
	before, after := prev.entry(), next.entry()
	key, change := cmp.Or(after.Key, before.Key), Usage{Bytes: after.size() - before.size()}
	if prev != "" {
		s.sum -= prev.hash()
		change.Keys--
	}
	if next != "" {
		s.sum += next.hash()
		change.Keys++
	}
	s.bytes += change.Bytes
	s.usage.update(key, change)
	if before.Lease != after.Lease {
		s.leases.move(key, before.Lease, after.Lease)
	}
}

// size returns the number of bytes that the entry adds to State.Bytes.
func (e *Entry) size() int64 { return int64(len(e.Key)) + int64(len(e.Value)) }

// commit creates a revision from changes, if there are any, with at most one event per key, in
// ascending order of keys. If a transaction deletes a key and then puts it, the two changes become
// one event.
func (s *State) commit() {
	if len(s.changes) == 0 {
		return
	}
	s.revision++
	if len(s.changes) > 1 {
		slices.SortStableFunc(s.changes, func(a, b event) int { return strings.Compare(a.key(), b.key()) })
	}
	for i := 0; i < len(s.changes); i++ {
		e := s.changes[i]
		for key := e.key(); i+1 < len(s.changes) && s.changes[i+1].key() == key; i++ {
			e.next = s.changes[i+1].next
		}
		if e.prev != "" || e.next != "" { // etcd can create and delete a key in one revision; see Loader
			s.history.add(e)
		}
	}
	clear(s.changes)
	s.changes = s.changes[:0]
}

// raise makes the state continue after revision to. Others may have seen revisions up to it with
// changes that this state does not have. Reads of revisions before it then fail with ErrCompacted,
// instead of returning wrong data.
func (s *State) raise(to int64) Result {
	if to > s.revision {
		s.revision = to // so the history shows that there are no changes in between
		s.dropHistory(to)
	}
	return Result{Revision: s.revision}
}

// SetApplied records that the log entry at index was applied, if it contains no batch: an empty
// entry of a new leader, or a membership change.
func (s *State) SetApplied(index uint64) { s.applied = index }

// Applied returns the raft index of the last applied entry.
func (s *State) Applied() uint64 { return s.applied }

// Revision returns the store revision, which increases with every change.
func (s *State) Revision() int64 { return s.revision }

// Get returns the entry of the key, and whether it exists.
func (s *State) Get(key string) (Entry, bool) {
	r, ok := s.items.Get(pivot(key))
	return s.entry(r), ok
}

// entry converts a record to an Entry, and adds when its lease ends.
func (s *State) entry(r record) Entry {
	e := r.entry()
	if e.Lease != 0 {
		l, _ := s.leases.byID.Get(e.Lease) // the lease may have ended, if the record is an old one
		s.leases.epochs.extend(&l)
		e.Expires = l.expires
	}
	return e
}

// Len returns the number of keys.
func (s *State) Len() int { return s.items.Len() }

// Bytes returns the sum of len(key)+len(value) over all entries. See Memory for what they occupy.
func (s *State) Bytes() int64 { return s.bytes }

// Memory estimates how many bytes of memory the process needs for entries, leases, tokens and the
// results stored for idempotency keys. Only commands can free this memory. The estimate is the same
// on every replica, and after a restart. It excludes the history, which has its own limit.
func (s *State) Memory() int64 {
	return s.bytes + s.bytes/32 + int64(s.Len())*entryMemory +
		int64(s.leases.byID.Len())*leaseMemory + int64(s.leases.keys.Len())*attachedMemory + s.leases.bytes +
		s.idempotency.bytes + int64(s.idempotency.results.Len())*resultMemory + int64(len(s.idempotency.tombstones))*tombMemory +
		s.tokens.bytes
}

// Memory overhead per item in bytes, in addition to the sizes that are counted: its share of the
// tree nodes, which are two thirds full, and rounding by the allocator. Measured by TestMemory.
const (
	entryMemory    = 36
	leaseMemory    = 170
	attachedMemory = 45
	resultMemory   = 200
	tombMemory     = 20
)

// Ascend calls f for each entry whose key is at least from, in ascending order, until f returns
// false. The state must not change during the call.
func (s *State) Ascend(from string, f func(Entry) bool) {
	s.items.walk(Span{Start: from}, false, func(r record) bool { return f(s.entry(r)) })
}

// Clone returns an independent copy of s in constant time. Both share memory until one of them is
// written: the first writes after a Clone copy the tree nodes on their path, but never the entries.
//
// Clone counts as a write to s. After it returns, one goroutine may read the clone while another
// one writes to s, and the other way round.
func (s *State) Clone() *State {
	c := *s
	c.items, c.changes, c.beforeDrop = s.items.clone(), nil, nil
	c.windows, c.timeline.marks = slices.Clone(s.windows), slices.Clip(s.timeline.marks)
	c.leases, c.idempotency, c.tokens, c.history = s.leases.clone(), s.idempotency.clone(), s.tokens.clone(), s.history.clone()
	c.usage = s.usage.clone()
	return &c
}

// savepoint returns a function that undoes the current command, which must be a put, a grant or a transaction. These
// commands only append to the history and call no hook, so no reader has seen their events.
func (s *State) savepoint() (undo func()) {
	before := s.Clone()
	// A clone has no hook, and would copy all events at its next change.
	before.beforeDrop, before.history.events = s.beforeDrop, s.history.events
	return func() {
		events := before.history.events
		clear(events[len(events):min(cap(events), len(s.history.events))]) // to free the records of undone events
		*s = *before
	}
}

// DropData releases the keys, the history, the leases and the stored results. Afterward, only the tokens and the replay
// windows may be read.
func (s *State) DropData() {
	s.items, s.history, s.leases, s.idempotency = newRecords(), history{}, newLeases(), newIdempotencyTable()
}

// Hash returns a 64-bit digest of everything that is replicated: entries, revision, history and its times,
// leases, tokens, clock, results stored for idempotency keys, and replay windows. It is the same on
// every replica at the same log position, and after a snapshot is restored. It excludes Applied,
// because replicas compare their hashes at the same index anyway.
//
// It takes constant time, because Apply maintains the sums. It detects replicas that differ by
// accident, but does not protect against deliberate collisions.
func (s *State) Hash() uint64 {
	h := fold(0,
		s.sum, uint64(s.revision), uint64(s.history.compacted), s.history.sum+uint64(MaxHistory-s.history.maxSize),
		uint64(s.clock), uint64(s.leases.lastID), s.leases.sum, s.idempotency.sum, s.idempotency.tombstoneSum,
		s.tokens.sum, hashOf(&s.leases.epochs), s.tokens.fences+s.timeline.sum+s.tokens.revision<<32)
	if s.tokens.required {
		h = fold(h, 1)
	}
	if s.history.loaded {
		h = fold(h, 2)
	}
	if a := &s.history.archive; a.maxSize > 0 {
		h = fold(h, uint64(a.maxSize), a.hash())
	}
	for i := range s.windows {
		h = fold(h, hashOf(&s.windows[i]))
	}
	return h
}
