package kv

import (
	"testing"
	"time"

	"pontoon/internal/data/history"
	"pontoon/internal/data/record"
)

// full returns a state that uses all of its parts.
func full(t testing.TB) *State {
	s := NewState()
	s.idempotency.maxResults = 8
	apply(t, s, idempotent("gone", put("a", "1")))
	apply(t, s, advanceClock(0, 0, 1))
	apply(t, s, advanceClock(600_000, 0, 1))
	apply(t, s, grant(time.Minute, 0), put("b", "2"), put("a", "3"), putLease("l", 1), del("b"),
		putTTL("own", time.Hour, 6))
	apply(t, s, idempotent("result", put("c", "4")))
	apply(t, s, advanceClock(600_001, 7, 5))
	apply(t, s, idempotent("waits", put("c", "5")), putTTL("own2", time.Hour, 6))
	apply(t, s, smallBlocks(400)) // archives the first revisions
	return s
}

// TestCheckDetectsDamage causes damage that no command can cause.
func TestCheckDetectsDamage(t *testing.T) {
	for name, damage := range map[string]func(*State){
		"bytes":         func(s *State) { s.bytes++ },
		"hash sum":      func(s *State) { s.sum++ },
		"missing entry": func(s *State) { s.items.Delete(record.Pivot("a")) },
		"wrong entry": func(s *State) {
			s.items.Set(record.New(&record.Entry{Key: "a", ModRevision: 1, CreateRevision: 1, Version: 1}))
		},
		"remaining changes":           func(s *State) { s.history.Add(record.None, record.Pivot("a")) },
		"missing lease":               func(s *State) { s.leases.drop(1) },
		"lease hash":                  func(s *State) { s.leases.sum++ },
		"lease not in the timers":     func(s *State) { s.leases.due.running.PopMin() },
		"lease with two timers":       func(s *State) { s.leases.due.add(1, 7, 0) },
		"timer without lease":         func(s *State) { s.leases.due.add(99, 0, 3) },
		"wrong number of keys":        func(s *State) { l, _ := s.leases.byID.Get(1); l.keys++; s.leases.byID.Set(1, l) },
		"missing attachment":          func(s *State) { s.leases.keys.PopMin() },
		"attachment without an entry": func(s *State) { s.leases.keys.Set(attachment{1, "x"}) },
		"orphans":                     func(s *State) { s.leases.orphans = []int64{1} },
		"result hash":                 func(s *State) { s.idempotency.sum++ },
		"result bytes":                func(s *State) { s.idempotency.bytes++ },
		"result without timer":        func(s *State) { s.idempotency.due.running.PopMin() },
		"timer without result":        func(s *State) { s.idempotency.due.add("x", 0, 3) },
		"tombstone hash":              func(s *State) { s.idempotency.tombstoneSum++ },
		"tombstone not in the set":    func(s *State) { s.idempotency.tombstoneSet = newSortedMap[uint64, struct{}]() },
		"extra tombstone in the set":  func(s *State) { s.idempotency.tombstoneSet.Set(3, struct{}{}) },
	} {
		t.Run(name, func(t *testing.T) {
			s := full(t)
			damage(s)
			if err := s.Check(); err == nil {
				t.Error("not found")
			} else {
				t.Log(err)
			}
		})
	}
}

// Each of these states differs from the first one in a single part.
func TestHashCoversAllParts(t *testing.T) {
	seen := map[uint64]string{}
	for name, change := range map[string]func(*State){
		"nothing":          func(*State) {},
		"clock":            func(s *State) { s.clock++ },
		"lease counter":    func(s *State) { s.leases.lastID++ },
		"keep-alive":       func(s *State) { apply(t, s, Command{Op: OpKeepAlive, Lease: 1}) },
		"later keep-alive": func(s *State) { s.SetApplied(9); apply(t, s, Command{Op: OpKeepAlive, Lease: 1}) },
		"wall clock":       func(s *State) { apply(t, s, Command{Op: OpKeepAlive, Lease: 1, Wall: 1}) },
		"TTL":              func(s *State) { apply(t, s, Command{Op: OpKeepAlive, Lease: 1, TTL: time.Hour}) },
		"lease":            func(s *State) { apply(t, s, grant(time.Second, 0)) },
		"result":           func(s *State) { apply(t, s, idempotent("more", del("none"))) },
		"fingerprint": func(s *State) {
			c := idempotent("more", del("none"))
			c.IdempotencyKey.Fingerprint[15]++
			apply(t, s, c)
		},
		"other result":          func(s *State) { apply(t, s, idempotent("more", Command{Op: OpRevoke, Lease: 9})) },
		"other idempotency key": func(s *State) { apply(t, s, idempotent("other", del("none"))) },
		"later result":          func(s *State) { s.SetApplied(9); apply(t, s, idempotent("more", del("none"))) },
		"tombstone":             func(s *State) { s.idempotency.addTombstone(3) },
		"revision":              func(s *State) { s.revision++ },
		"oldest":                func(s *State) { s.history.Compact(1) },
		"compacted":             func(s *State) { s.history.Drop(1) },
		"history limits":        func(s *State) { s.history.SetLimits(history.DefaultLimits) },
		"time":                  func(s *State) { s.history.SetTime(s.revision, 1000) },
	} {
		s := full(t)
		change(s)
		if other, dup := seen[s.Hash()]; dup {
			t.Errorf("%s and %s have the same hash", name, other)
		}
		seen[s.Hash()] = name
	}
	if a, b := full(t), full(t); a.Hash() != b.Hash() {
		t.Error("equal states have different hashes")
	}
}

// When everything except the entries has been removed, the hash must be the same as without it.
// Only values that never decrease are reset by hand.
func TestHashAfterCleanup(t *testing.T) {
	s := NewState()
	s.history.SetLimits(history.Limits{})
	apply(t, s, put("a", "1"))
	plain := s.Hash()
	apply(t, s, grant(time.Second, 0), idempotent("id", del("none")))
	apply(t, s, Command{Op: OpRevoke, Lease: 1})
	s.idempotency.maxTombstones = 0
	apply(t, s, advanceClock(0, 0, 9))
	apply(t, s, advanceClock(600_000, 0, 9))
	s.clock, s.leases.lastID = 0, 0
	if s.Hash() != plain {
		t.Error("a sum still contains something that was removed")
	}
}
