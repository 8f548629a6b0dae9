package kv

import (
	"crypto/sha256"
	"encoding/binary"
	"slices"
	"strings"
	"time"

	"pontoon/internal/data/codec"
)

// Limits of what is stored for idempotency keys. They affect the results of commands, so they are part of the format.
const (
	MaxResults        = 262_144   // number of results
	MaxResultBytes    = 32 << 20  // size of their keys and encodings
	maxTombstones     = 1_048_576 // number of keys whose result was dropped
	maxAdvanceResults = 10_000    // results that one clock advance can drop, because the state is locked meanwhile
)

// MinRetention is the minimum time for which a result is stored, by class. The fuller the table, the shorter the time
// for a new result, so that one burst of commands does not use up the space for the next burst.
var MinRetention = [...]time.Duration{10 * time.Minute, time.Minute, 10 * time.Second}

// storedResult is the result of an idempotent command. See docs/decisions/state.md for the
// rationale.
type storedResult struct {
	id       IdempotencyKey
	class    uint8  // index in MinRetention
	deadline int64  // by the state's clock, or 0 while the result is waiting for a clock advance
	index    uint64 // of the log entry with the command
	result   string // encoded by Result.code, to have a single allocation of known size
}

func (r *storedResult) code(c *codec.Coder) {
	r.id.code(c)
	codec.Number(c, &r.class)
	codec.Number(c, &r.deadline)
	codec.Number(c, &r.index)
	c.String(&r.result)
}

// size returns the number of bytes that the result adds to idempotencyTable.bytes.
func (r *storedResult) size() int64 { return int64(len(r.id.Key)) + int64(len(r.result)) }

// principal returns the token whose command had this result (see idempotencyTable.key).
func (r *storedResult) principal() string {
	principal, _, ok := strings.Cut(r.id.Key, " ")
	if !ok {
		return ""
	}
	return principal
}

// idempotencyTable stores the results of idempotent commands.
//
// A result is stored at least until its deadline, so that a client that retries in time always gets
// the original result. After that, a hash of the key remains for some time as a tombstone: it
// refuses a late retry, which would otherwise execute the command again.
type idempotencyTable struct {
	results     sortedMap[string, storedResult]
	due         timers[string]
	bytes       int64 // sum of storedResult.size
	byPrincipal usageByPrincipal
	sum         uint64 // sum of hashOf over results, modulo 2^64

	// tombstones are hashes of keys, in the order in which their results were dropped. The slice is
	// only appended to, and elements never change, so clones can share it. tombstoneSet has the
	// same hashes.
	tombstones   []uint64
	tombstoneSet sortedMap[uint64, struct{}]
	tombstoneSum uint64 // sum of tombstones, modulo 2^64

	// These limits are the constants above, except in tests.
	maxResults, maxTombstones, maxAdvanceResults int
	maxBytes                                     int64
}

func newIdempotencyTable() idempotencyTable {
	return idempotencyTable{
		results:           newSortedMap[string, storedResult](),
		due:               newTimers[string](),
		tombstoneSet:      newSortedMap[uint64, struct{}](),
		byPrincipal:       usageByPrincipal{newSortedMap[string, Usage]()},
		maxResults:        MaxResults,
		maxTombstones:     maxTombstones,
		maxAdvanceResults: maxAdvanceResults,
		maxBytes:          MaxResultBytes,
	}
}

func (t *idempotencyTable) clone() idempotencyTable {
	c := *t
	c.results = t.results.Copy()
	c.due = t.due.clone()
	c.byPrincipal.of = t.byPrincipal.of.Copy()
	c.tombstones = slices.Clip(t.tombstones)
	c.tombstoneSet = t.tombstoneSet.Copy()
	return c
}

// tombstoneHash returns the hash of an idempotency key for its tombstone. It is cryptographic, so
// that nobody can make two keys collide, and the same on all replicas.
func tombstoneHash(key string) uint64 {
	h := sha256.Sum256([]byte(key))
	return binary.BigEndian.Uint64(h[:])
}

// add stores a result.
func (t *idempotencyTable) add(stored storedResult) {
	t.results.Set(stored.id.Key, stored)
	t.due.add(stored.id.Key, stored.deadline, stored.index)
	t.bytes += stored.size()
	t.byPrincipal.add(stored.principal(), Usage{stored.size(), 1})
	t.sum += hashOf(&stored)
}

// remove removes a result and returns it.
func (t *idempotencyTable) remove(key string) storedResult {
	stored, _ := t.results.Delete(key)
	t.due.remove(key, stored.deadline, stored.index)
	t.bytes -= stored.size()
	t.byPrincipal.add(stored.principal(), Usage{-stored.size(), -1})
	t.sum -= hashOf(&stored)
	return stored
}

// addTombstone adds a tombstone unless it exists, and drops the oldest if there are too many.
func (t *idempotencyTable) addTombstone(hash uint64) {
	if _, exists := t.tombstoneSet.Get(hash); exists {
		return
	}
	t.tombstones = append(t.tombstones, hash)
	t.tombstoneSet.Set(hash, struct{}{})
	t.tombstoneSum += hash
	for len(t.tombstones) > t.maxTombstones {
		t.tombstoneSet.Delete(t.tombstones[0])
		t.tombstoneSum -= t.tombstones[0]
		t.tombstones = t.tombstones[1:]
	}
}

// key returns the idempotency key of a command with the name of its token, so that no other token can read the result.
func (t *idempotencyTable) key(c *Command) string {
	if c.By == "" || c.By == Anonymous {
		return c.IdempotencyKey.Key
	}
	return c.By + " " + c.IdempotencyKey.Key
}

// hasResult reports whether a result is stored for the idempotency key of a command.
func (t *idempotencyTable) hasResult(c *Command) bool {
	_, ok := t.results.Get(t.key(c))
	return ok
}

// runIdempotent executes the command, unless its idempotency key was used before.
func (s *State) runIdempotent(c *Command, index uint64) Result {
	table := &s.idempotency
	id := *c.IdempotencyKey
	id.Key = table.key(c)

	if stored, ok := table.results.Get(id.Key); ok {
		return s.replay(c, &stored)
	}
	if _, exists := table.tombstoneSet.Get(tombstoneHash(id.Key)); exists {
		return s.refuse(RefusedExpired)
	}
	class, ok := table.chooseClass()
	if !ok || s.ExceedsResults(c) {
		return s.refuse(RefusedTooManyResults)
	}

	r := s.execute(c, index)
	if r.Refused == RefusedQuota { // not stored, so that a retry can succeed, as it can if ExceedsLimits rejects it
		return r
	}

	var out codec.Coder
	r.code(&out)
	table.add(storedResult{id: id, class: class, index: index, result: string(out.Encoded())})
	r.Window = MinRetention[class]
	return r
}

// replay returns the stored result for a command whose key was used before.
func (s *State) replay(c *Command, stored *storedResult) Result {
	if stored.id.Fingerprint != c.IdempotencyKey.Fingerprint {
		return s.refuse(RefusedMismatch)
	}

	var r Result
	in := codec.Decoder([]byte(stored.result))
	r.code(&in)
	if err := in.End(); err != nil {
		// panic: memory that only this package writes is corrupt, so any result could be wrong.
		panic("kv: a stored result in memory is corrupt: " + err.Error())
	}

	r.Replayed = true
	r.Window = MinRetention[stored.class]
	if stored.deadline != 0 {
		left := max(stored.deadline-s.clock, 0)
		r.Window = time.Duration(left-MaxLag(left)) * time.Millisecond
	}
	return r
}

// chooseClass returns the class for a new result, or false if there is no space for one.
func (t *idempotencyTable) chooseClass() (uint8, bool) {
	// full is the number of full quarters, by either limit. Four times the bytes cannot overflow.
	full := max(4*int64(t.results.Len())/int64(t.maxResults), 4*t.bytes/t.maxBytes)
	return uint8(max(full-1, 0)), full < 4
}

// start sets the deadlines of the results whose commands had been applied by the member that proposed the advance. If
// there are more than maxAdvanceResults, a later clock advance starts the others.
func (t *idempotencyTable) start(advance *ClockAdvance, clock int64) {
	for range t.maxAdvanceResults {
		key, ok := t.due.nextWaiting(advance)
		if !ok {
			return
		}
		stored := t.remove(key)
		stored.deadline = clock + MinRetention[stored.class].Milliseconds()
		t.add(stored)
	}
}

// expire replaces results that have reached their deadline with tombstones. If there are more than
// maxAdvanceResults, the others remain overdue, which Pending reports.
func (t *idempotencyTable) expire(clock int64) {
	for range t.maxAdvanceResults {
		key, ok := t.due.nextDue(clock)
		if !ok {
			return
		}
		t.remove(key)
		t.addTombstone(tombstoneHash(key))
	}
}

// StoredResults returns the number of results that are stored for idempotency keys.
func (s *State) StoredResults() int { return s.idempotency.results.Len() }
