package kv

import (
	"cmp"
	"iter"
	"slices"

	"github.com/tidwall/btree"

	"pontoon/internal/data/codec"
	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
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

// State is the replicated state at one position of the log. Create it with NewClusterState, NewState or
// ReadSnapshot; the zero State is not usable. See docs/decisions/state.md for the rationale.
type State struct {
	items    records // the current entries, sorted by key
	revision int64   // store revision; 0 only in a state that was never used
	applied  uint64  // raft index of the last applied entry
	bytes    int64   // sum of len(key)+len(value)
	sum      uint64  // sum of Record.Hash over items, modulo 2^64

	history history.Recorder // the changes that have led to items

	clock       int64 // in milliseconds; only clock advances move it, and never back
	leases      leases
	idempotency idempotencyTable
	tokens      tokens
	restore     awaitedRestore

	// windows has one replay window per member, sorted by ID. It is a slice and not a map,
	// because it has only a few elements and its order must be the same on all replicas.
	windows []window

	// usage is derived from the entries. It is what the quotas of tokens limit.
	usage usages

	// The remaining fields are not replicated.
	trace         uint64         // digest of the results since the last checkpoint; see digest.go
	traceCoder    codec.Coder    // reused by traceResult
	hadCheckpoint bool           // whether there was a checkpoint since this state was created or read
	lastAdvance   ClockAdvance   // only Wall and Seen are set; see LastAdvance
	lastPath      btree.PathHint // see getForUpdate
	dataBefore    int64          // the result of Memory before the current command
	tentative     bool           // the current command is certain to be undone, so the history ignores it
	tokensChanged int64          // see TokensChanged

	beforeDrop func(h history.History, to int64) // see BeforeDrop
}

// NewClusterState returns the initial state of a new cluster. It is empty and at revision 1, because many
// clients take revision 0 to mean "absent".
func NewClusterState() *State {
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
		history:     history.NewRecorder(history.Retention{Limits: history.DefaultLimits}),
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

	// A member proposes a batch again if it does not know whether the first attempt was committed. admit records
	// the batch, so that it recognizes the second attempt.
	duplicate := b.Member != 0 && !s.admit(b.Member, b.Incarnation, b.Seq)

	for i := range b.Commands {
		var result Result
		if duplicate {
			result = Result{Revision: s.revision, Duplicate: true}
		} else {
			result = s.applyCommand(&b.Commands[i], index)
		}
		s.traceResult(&result)
		results = append(results, result)
	}
	return results
}

// applyCommand runs one command, and then does the housekeeping that follows every command.
func (s *State) applyCommand(c *Command, index uint64) Result {
	before := s.footprint(c)
	s.dataBefore = s.Memory()
	result := s.run(c, index)
	after := s.footprint(c)
	result.Changed = after != before
	if after.tokens != before.tokens {
		s.tokensChanged = max(c.Wall, c.Advance.Wall)
	}

	s.leases.dropOrphans()
	s.trimHistory()
	if s.revision > before.revision {
		s.history.SetTime(before.revision+1, max(c.Wall, c.Advance.Wall)/1000)
	}
	return result
}

// footprint is a summary of the state that is compared before and after a command. If the command changes anything
// (see Result.Changed), at least one field differs.
type footprint struct {
	revision  int64
	compacted int64
	oldest    int64
	tokens    uint64 // differs after any change to tokens, users or roles
	leases    int    // the number of leases
	leaseTTL  int64  // of the lease that an OpKeepAlive renews
	restore   awaitedRestore
}

func (s *State) footprint(c *Command) footprint {
	retention := s.history.Retention()
	f := footprint{
		revision:  s.revision,
		compacted: retention.Compacted,
		oldest:    retention.Oldest,
		tokens:    s.tokens.sum + s.tokens.revision,
		leases:    s.Leases(),
		restore:   s.restore,
	}
	if c.Op == OpKeepAlive {
		renewed, _ := s.leases.byID.Get(c.Lease)
		f.leaseTTL = renewed.ttl
	}
	return f
}

// run takes a command through its checks, in this order: its restore, the sender's rights and credentials, the
// idempotency key (runIdempotent), and the sender's quota (execute).
func (s *State) run(c *Command, index uint64) Result {
	if s.isSuperseded(c) {
		return s.refuse(RefusedSuperseded)
	}
	if !s.Allowed(c) {
		return s.refuse(RefusedForbidden)
	}
	if s.hasStaleCredentials(c) {
		return s.refuse(RefusedStaleCredentials)
	}
	if c.IdempotencyKey != nil {
		return s.runIdempotent(c, index)
	}
	return s.execute(c, index)
}

// execute performs a command's operation, such as put, unless the sender's quota forbids it.
func (s *State) execute(c *Command, index uint64) Result {
	if !s.withinQuota(c, index) {
		return s.refuse(RefusedQuota)
	}
	return c.operation().execute(s, c, index)
}

// put writes a key. It creates a revision even if the value stays the same, because watchers and preconditions treat
// every put as a change.
func (s *State) put(c *Command, index uint64) Result {
	old, existed := s.getForUpdate(c.Key)
	if !c.If.holds(&old) {
		return Result{Revision: s.revision, Refused: RefusedCondition, Entry: old, Existed: existed}
	}

	leaseID := c.Lease
	if c.TTL != 0 {
		leaseID = s.leases.grantImplicit(c.TTL, c, index)
	} else if leaseID != 0 && !s.leases.has(leaseID) {
		return s.refuse(RefusedNoLease)
	}

	stored := s.store(&old, c.Key, c.Value, leaseID)
	s.finishRevision(c.author())
	return Result{Revision: s.revision, Entry: stored, Existed: existed}
}

// delete deletes a key. It does not create a revision if the key does not exist.
func (s *State) delete(c *Command, _ uint64) Result {
	old, existed := s.getForUpdate(c.Key)
	if !c.If.holds(&old) {
		return Result{Revision: s.revision, Refused: RefusedCondition, Entry: old, Existed: existed}
	}
	if !existed {
		return Result{Revision: s.revision}
	}

	s.deleteKey(c.Key)
	s.finishRevision(c.author())
	return Result{Revision: s.revision, Entry: old, Existed: true, Deleted: 1}
}

// deleteRange deletes all keys of a span at one revision.
func (s *State) deleteRange(c *Command, _ uint64) Result {
	deleted := s.deleteSpan(c.Span)
	s.finishRevision(c.author())
	return Result{Revision: s.revision, Deleted: deleted}
}

// bumpRevision skips to c.Revision, unless the state has already reached it. After a loss of data, clients may have
// seen the skipped revisions, with changes that this state does not have. bumpRevision therefore drops the history, so
// that reads of earlier revisions fail with ErrCompacted instead of returning wrong data.
//
// It also skips the lease IDs up to c.Lease, so that a client cannot renew another client's lease with an old ID.
func (s *State) bumpRevision(c *Command, _ uint64) Result {
	s.leases.lastID = max(s.leases.lastID, c.Lease)
	if c.Revision > s.revision {
		s.announceDrop(s.History().Skip(c.Revision), c.Revision)
		s.revision = c.Revision
		s.history.Drop(c.Revision)
	}
	return Result{Revision: s.revision}
}

// refuse returns the result of a command that changes nothing.
func (s *State) refuse(why Refusal) Result { return Result{Revision: s.revision, Refused: why} }

// holds reports whether e meets the precondition. e is the current entry, or zero if there is none.
func (p *Precondition) holds(e *record.Entry) bool {
	exists := e.Exists()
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
func (s *State) store(old *record.Entry, key string, value []byte, lease int64) record.Entry {
	e := record.Entry{
		Key:            key,
		Value:          value,
		ModRevision:    s.revision + 1,
		CreateRevision: s.revision + 1,
		Version:        1,
		Lease:          lease,
	}
	if old.Exists() {
		e.CreateRevision = old.CreateRevision
		e.Version = old.Version + 1
	}

	r := record.New(&e)
	s.setRecord(r)
	return s.entry(r)
}

// deleteBatch is the number of records that a large delete collects at a time. The tree shrinks with each batch by
// more than the batch needs, so the delete fits in the memory of a full store.
const deleteBatch = 4096

// deleteSpan deletes the keys of the span at the next revision and returns their number.
func (s *State) deleteSpan(span record.Span) (deleted int64) {
	for {
		var batch []record.Record // collected first, because the tree must not change during a walk
		s.items.walk(span, func(r record.Record) bool {
			batch = append(batch, r)
			return len(batch) < deleteBatch
		})
		s.deleteRecords(batch)
		deleted += int64(len(batch))
		if len(batch) < deleteBatch {
			return deleted
		}
	}
}

// deleteRecords deletes current records, which must be in key order, at the next revision. It keeps the slice.
func (s *State) deleteRecords(records []record.Record) {
	for _, r := range records {
		s.items.DeleteHint(r, &s.lastPath)
		s.updateSums(r, record.None)
	}
	if len(records) > 0 && !s.tentative {
		s.history.AddDeletes(records, s.dataBefore)
	}
}

// setRecord inserts or replaces the record of a key at the next revision.
func (s *State) setRecord(next record.Record) {
	prev, _ := s.items.SetHint(next, &s.lastPath)
	s.noteChange(prev, next)
}

// deleteKey deletes a key at the next revision. The key must exist.
func (s *State) deleteKey(key string) {
	prev, _ := s.items.DeleteHint(record.Pivot(key), &s.lastPath)
	s.noteChange(prev, record.None)
}

// noteChange updates the sums after next has replaced prev in items, and adds the change to the history.
func (s *State) noteChange(prev, next record.Record) {
	s.updateSums(prev, next)
	if !s.tentative {
		s.history.Add(prev, next)
	}
}

// updateSums updates everything that is derived from the entries after next has replaced prev: the digest, the size,
// quota usage, and the keys attached to leases. Either record can be record.None.
func (s *State) updateSums(prev, next record.Record) {
	before := prev.Entry()
	after := next.Entry()
	key := cmp.Or(after.Key, before.Key)

	if prev != record.None {
		s.sum -= prev.Hash()
	}
	if next != record.None {
		s.sum += next.Hash()
	}
	s.bytes += after.Size() - before.Size()
	s.usage.update(key, &before, &after)

	if before.Lease != after.Lease {
		s.leases.move(key, before.Lease, after.Lease)
	}
}

// finishRevision creates a revision from the changes since the last one, if there are any.
func (s *State) finishRevision(author string) {
	if s.history.Finish(s.revision+1, author) {
		s.revision++
	}
}

// SetApplied records that the log entry at index was applied, if it contains no batch: an empty
// entry of a new leader, or a membership change.
func (s *State) SetApplied(index uint64) { s.applied = index }

// Applied returns the raft index of the last applied entry.
func (s *State) Applied() uint64 { return s.applied }

// Revision returns the store revision, which increases with every change.
func (s *State) Revision() int64 { return s.revision }

// Get returns the entry of the key, and whether it exists.
func (s *State) Get(key string) (record.Entry, bool) {
	r, ok := s.items.Get(record.Pivot(key))
	return s.entry(r), ok
}

// getForUpdate is like Get, but remembers the key's path in the tree, so that setRecord and deleteKey need not search
// for the key again. It counts as a write to s.
func (s *State) getForUpdate(key string) (record.Entry, bool) {
	r, ok := s.items.GetHint(record.Pivot(key), &s.lastPath)
	return s.entry(r), ok
}

// entry converts a record to an Entry. Records do not contain Expires, so it comes from the lease.
func (s *State) entry(r record.Record) record.Entry {
	e := r.Entry()
	if e.Lease != 0 {
		l, _ := s.leases.byID.Get(e.Lease) // the lease may have ended, if the record is an old one
		s.leases.epochs.extend(&l)
		e.Expires = l.expires
	}
	return e
}

// Records returns the records of all keys, in ascending order of keys.
func (s *State) Records() iter.Seq[record.Record] {
	return func(yield func(record.Record) bool) { s.items.walk(record.Span{}, yield) }
}

// Len returns the number of keys.
func (s *State) Len() int { return s.items.Len() }

// Bytes returns the sum of len(key)+len(value) over all entries. See Memory for what they occupy.
func (s *State) Bytes() int64 { return s.bytes }

// SnapshotBytes estimates the size of a snapshot in bytes.
func (s *State) SnapshotBytes() int64 { return s.bytes + s.History().Bytes() }

// Memory estimates how many bytes of memory the process needs for entries, leases, tokens and the
// results stored for idempotency keys. Only commands can free this memory. The estimate is the same
// on every replica, and after a restart. It excludes the history (see History.Bytes). The formula is part of the format.
func (s *State) Memory() int64 {
	entries := s.bytes + s.bytes/32 + int64(s.Len())*record.Overhead // the allocator rounds sizes up
	leases := int64(s.leases.byID.Len()) * leaseMemory
	attachedKeys := s.leases.bytes + int64(s.leases.keys.Len())*attachedMemory
	results := s.idempotency.bytes + int64(s.idempotency.results.Len())*resultMemory
	tombstones := int64(len(s.idempotency.tombstones)) * tombstoneMemory
	return entries + leases + attachedKeys + results + tombstones + s.tokens.bytes
}

// Memory overhead per item in bytes, in addition to the sizes that are counted: its share of the
// tree nodes, which are two thirds full, and rounding by the allocator. Measured by TestMemory.
//
// These estimates are part of the format, so do not correct them: the history's blocks depend on State.Memory, and
// members compare checksums of their blocks. See docs/decisions/levels.md.
const (
	leaseMemory     = 170
	attachedMemory  = 45
	resultMemory    = 200
	tombstoneMemory = 20
)

// Count returns the number of keys in the span.
func (s *State) Count(span record.Span) int { return s.items.count(span) }

// Ascend calls f for each entry whose key is at least from, in ascending order, until f returns
// false. The state must not change during the call.
func (s *State) Ascend(from string, f func(record.Entry) bool) {
	s.items.walk(record.Span{Start: from}, func(r record.Record) bool { return f(s.entry(r)) })
}

// Clone returns an independent copy of s in constant time. Both share memory until one of them is
// written: the first writes after a Clone copy the tree nodes on their path, but never the entries.
//
// Clone counts as a write to s. After it returns, one goroutine may read the clone while another
// one writes to s, and the other way round.
func (s *State) Clone() *State {
	c := *s
	c.items = s.items.clone()
	c.history = s.history.Clone()
	c.leases = s.leases.clone()
	c.idempotency = s.idempotency.clone()
	c.tokens = s.tokens.clone()
	c.windows = slices.Clone(s.windows)
	c.usage = s.usage.clone()

	// The buffers and the hook belong to the original.
	c.traceCoder = codec.Coder{}
	c.beforeDrop = nil
	return &c
}

// savepoint returns a function that undoes the current command, which must not have created a revision or called the
// BeforeDrop hook by then.
func (s *State) savepoint() (undo func()) {
	saved := s.Clone()
	saved.beforeDrop = s.beforeDrop
	return func() {
		// The clone's history would have to copy all events at its next change, so keep the original.
		s.history.Rollback()
		saved.history = s.history
		*s = *saved
	}
}

// DropData releases the keys, the history, the leases and the stored results. Afterward, only the tokens, the replay
// windows and AwaitsRestore may be read.
func (s *State) DropData() {
	s.items = newRecords()
	s.history = history.Recorder{}
	s.leases = newLeases()
	s.idempotency = newIdempotencyTable()
}

// Hash returns a 64-bit digest of everything that is replicated: entries, revision, history and its times,
// leases, tokens, clock, results stored for idempotency keys, and replay windows. It is the same on
// every replica at the same log position, and after a snapshot is restored. It excludes Applied,
// because replicas compare their hashes at the same index anyway.
//
// It takes constant time, because Apply maintains the sums. It detects replicas that differ by
// accident, but does not protect against deliberate collisions.
func (s *State) Hash() uint64 { return s.hashWith(s.history.Digest()) }

// hashWith is like Hash, but uses the given history digest.
func (s *State) hashWith(past history.Digest) uint64 {
	retention := s.history.Retention()

	// Snapshots contain the hash, so the order of the terms, and which ones are added together, must not change.
	h := codec.Fold(0,
		s.sum,
		uint64(s.revision),
		uint64(retention.Compacted),
		uint64(retention.Oldest),
		past.Recent,
		past.Archive,
		past.Limits,
		uint64(s.clock),
		uint64(s.leases.lastID),
		s.leases.sum,
		s.idempotency.sum,
		s.idempotency.tombstoneSum,
		s.tokens.sum,
		hashOf(&s.leases.epochs),
		s.tokens.credentialChanges+past.Times+(s.tokens.revision<<32),
	)
	if s.tokens.required {
		h = codec.Fold(h, 1)
	}
	h = s.tokens.revoked.foldInto(h)
	if s.restore.closed {
		h = codec.Fold(h, hashOf(&s.restore))
	}
	for i := range s.windows {
		h = codec.Fold(h, hashOf(&s.windows[i]))
	}
	return h
}
