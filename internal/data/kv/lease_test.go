package kv

import (
	"fmt"
	"reflect"
	"slices"
	"testing"
	"time"

	"pontoon/internal/data/record"
)

func putTTL(key string, ttl time.Duration, wall int64) Command {
	return Command{Op: OpPut, Key: key, TTL: ttl, Wall: wall}
}

func putLease(key string, id int64) Command { return Command{Op: OpPut, Key: key, Lease: id} }

func grant(ttl time.Duration, wall int64) Command {
	return Command{Op: OpGrant, TTL: ttl, Wall: wall}
}

func advanceClock(clock, wall int64, seen uint64) Command {
	return Command{Op: OpAdvanceClock, Advance: ClockAdvance{Clock: clock, Wall: wall, Seen: seen}}
}

func advanceInTerm(term uint64, clock int64, seen uint64) Command {
	return Command{Op: OpAdvanceClock, Advance: ClockAdvance{Clock: clock, Seen: seen, Term: term}}
}

func renew(id int64) Command { return Command{Op: OpKeepAlive, Lease: id} }

func pending(t *testing.T, s *State, unstarted bool, next int64) {
	t.Helper()
	if u, n := s.Pending(); u != unstarted || n != next {
		t.Errorf("pending %v, %d; want %v, %d", u, n, unstarted, next)
	}
}

func wantLease(t *testing.T, s *State, want Lease) {
	t.Helper()
	if got, ok := s.Lease(want.ID); !ok || got != want {
		t.Errorf("lease %+v, %v; want %+v", got, ok, want)
	}
}

// This test follows a lease from its grant to its end. The log indexes are 1, 2, 3 and so on.
func TestLeaseLifecycle(t *testing.T) {
	const id = 1_000_001
	s := NewState()
	r := apply(t, s, grant(5*time.Second, 1000))[0]
	want := Lease{ID: id, TTL: 5 * time.Second, Expires: 6000}
	if r.Revision != 0 || !reflect.DeepEqual(r.Lease, &want) {
		t.Fatalf("the grant returned %+v at revision %d, want %+v at revision 0", r.Lease, r.Revision, want)
	}
	if r := apply(t, s, putLease("b", id), putLease("a", id))[0]; r.Entry.Lease != id || r.Entry.Expires != 6000 {
		t.Errorf("the put returned %+v, want lease %d and an expiry time of 6000", r.Entry, id)
	}
	want.Keys = 2
	wantLease(t, s, want)
	pending(t, s, true, 0)

	apply(t, s, advanceClock(100, 2000, 0)) // proposed before its proposer had applied index 1
	wantLease(t, s, want)
	pending(t, s, true, 0)

	apply(t, s, advanceClock(700, 3000, 1))
	want.Deadline, want.Expires = 5700, 8000
	wantLease(t, s, want)
	pending(t, s, false, 5700)
	if e, _ := s.Get("a"); e.Expires != 8000 {
		t.Errorf("after the lease has started, its key expires at %d, want 8000", e.Expires)
	}

	r = apply(t, s, Command{Op: OpKeepAlive, Lease: id, Wall: 4000})[0] // index 5
	want.Deadline, want.Expires = 0, 9000
	if r.Revision != 2 || !reflect.DeepEqual(r.Lease, &want) {
		t.Errorf("the renewal returned %+v at revision %d, want %+v at revision 2", r.Lease, r.Revision, want)
	}
	apply(t, s, advanceClock(5700, 5000, 4)) // too late for the old deadline, but proposed before the renewal was applied
	wantLease(t, s, want)
	apply(t, s, advanceClock(6000, 6000, 5))
	want.Deadline, want.Expires = 11_000, 11_000
	wantLease(t, s, want)

	if r := apply(t, s, advanceClock(10_999, 0, 9))[0]; r.Deleted != 0 || r.Revision != 2 {
		t.Errorf("an advance before the deadline deleted %d keys at revision %d, want 0 at 2", r.Deleted, r.Revision)
	}
	if r := apply(t, s, advanceClock(11_000, 0, 9))[0]; r.Deleted != 2 || r.Revision != 3 {
		t.Errorf("an advance to the deadline deleted %d keys at revision %d, want 2 at 3", r.Deleted, r.Revision)
	}
	if got, want := fmt.Sprint(events(s, 3)), "[3 delete a was  of 2 3 delete b was  of 1]"; got != want {
		t.Errorf("the events of the expiry are %s, want %s", got, want)
	}
	if s.Leases() != 0 || s.Len() != 0 {
		t.Errorf("%d leases and %d keys remain after the expiry, want none", s.Leases(), s.Len())
	}
	pending(t, s, false, 0)
	for _, c := range []Command{{Op: OpKeepAlive, Lease: id}, {Op: OpRevoke, Lease: id}, putLease("a", id)} {
		if r := apply(t, s, c)[0]; r.Refused != RefusedNoLease || r.Revision != 3 {
			t.Errorf("operation %v on the expired lease returned %+v, want RefusedNoLease at revision 3", c.Op, r)
		}
	}
	if r := apply(t, s, grant(time.Second, 0))[0]; r.Lease.ID != id+1 {
		t.Errorf("the next lease has ID %d, want the unused ID %d", r.Lease.ID, id+1)
	}
}

// Two clusters that start from the same data at different times assign different lease IDs.
func TestRecreatedClusterAssignsNewLeaseIDs(t *testing.T) {
	const wall = 1_790_000_000_000
	used := NewClusterState()
	apply(t, used, grant(time.Hour, 0))
	origins := map[string]*State{"no data": NewClusterState(), "etcd": NewLoader(0).State(1), "a copy": used}
	txn := Command{Op: OpTxn, Txn: &Txn{Then: []TxnOp{{Op: OpPut, Key: "k", TTL: time.Hour}}}}
	for name, origin := range origins {
		for _, c := range []Command{grant(time.Hour, 0), putTTL("k", time.Hour, 0), txn} {
			earlier := origin.Clone()
			c.Wall = wall
			apply(t, earlier, c, c)

			later := origin.Clone()
			c.Wall++
			apply(t, later, c)
			if later.leases.lastID <= earlier.leases.lastID {
				t.Errorf("from %s, op %d assigned ID %d, want one above %d", name, c.Op, later.leases.lastID, earlier.leases.lastID)
			}
		}
	}
}

// Whatever the members' clocks show, lease IDs increase, and JavaScript can represent them exactly.
func TestLeaseIDsWithWrongClocks(t *testing.T) {
	s := NewState()
	var previous int64
	for _, wall := range []int64{0, 1_790_000_000_000, 5, 0, 1 << 50, maxMillis, maxMillis} {
		id := apply(t, s, grant(time.Hour, wall))[0].Lease.ID
		if id <= previous || id >= 1<<53 {
			t.Errorf("a grant at time %d assigned ID %d, want one between %d and 2^53", wall, id, previous)
		}
		previous = id
	}
}

func TestKeepAliveWithAnotherTTL(t *testing.T) {
	s := NewState()
	apply(t, s, grant(5*time.Second, 0), advanceClock(1, 0, 1))
	apply(t, s, Command{Op: OpKeepAlive, Lease: 1, TTL: time.Minute, Wall: 7}) // index 2
	wantLease(t, s, Lease{ID: 1, TTL: time.Minute, Expires: 60_007})
	apply(t, s, Command{Op: OpKeepAlive, Lease: 1, Wall: 8})
	wantLease(t, s, Lease{ID: 1, TTL: time.Minute, Expires: 60_008})
	apply(t, s, advanceClock(10, 0, 3))
	wantLease(t, s, Lease{ID: 1, TTL: time.Minute, Deadline: 60_010, Expires: 60_000})
}

// A renewal in memory has the same result as one in the log, and survives a change of leader.
func TestKeepAliveInMemory(t *testing.T) {
	const ahead = time.Second
	s := NewState()
	apply(t, s, createToken("old", 0, Rights{Grants: []Grant{{Write: true}}}))
	old := by(s, "old", Command{})
	apply(t, s, Command{Op: OpDeleteToken, Key: "old"}, grant(10*time.Second, 0), grant(time.Hour, 0))
	apply(t, s, Command{Op: OpGrant, Lease: 4, TTL: 10 * time.Second}, advanceInTerm(1, 0, 0), renew(1), renew(2))
	apply(t, s, Command{Op: OpGrant, Lease: 5, TTL: 200 * time.Second}, renew(5))
	apply(t, s, advanceInTerm(1, 1000, s.Applied()))
	apply(t, s, advanceInTerm(1, 4999, 0), Command{Op: OpCredentialsChanged}) // 6.001 s remain
	for name, x := range map[string]struct {
		c    Command
		want bool
	}{
		"more than half of the TTL remains": {Command{Lease: 1, Wall: 7}, true},
		"the same TTL":                      {Command{Lease: 1, TTL: 10 * time.Second}, true},
		"another TTL":                       {Command{Lease: 1, TTL: 9 * time.Second}, false},
		"a long TTL":                        {Command{Lease: 2}, false},
		"the first renewal":                 {Command{Lease: 4}, false},
		"no lease":                          {Command{Lease: 3}, false},
		"with an idempotency key":           {Command{Lease: 1, IdempotencyKey: &IdempotencyKey{Key: "k"}}, false},
		"from a deleted token":              {Command{Lease: 1, By: old.By}, false},
		"with stale credentials":            {Command{Lease: 1, Credentials: CheckedCredentials{Version: 1}}, false},
	} {
		x.c.Op = OpKeepAlive
		got, ok := s.KeepAliveInMemory(&x.c, 1, ahead)
		if ok != x.want {
			t.Errorf("%s: KeepAliveInMemory reports %v, want %v", name, ok, x.want)
		}
		if want := apply(t, s.Clone(), x.c)[0]; ok && !reflect.DeepEqual(got, want) {
			t.Errorf("%s: the result in memory is %+v, want %+v as in the log", name, got, want)
		}
	}
	for clock, want := range map[int64]bool{89_999: true, 90_000: false} { // a rare clock advance may be in flight
		later := s.Clone()
		apply(t, later, advanceInTerm(1, clock, 0))
		if _, ok := later.KeepAliveInMemory(&Command{Op: OpKeepAlive, Lease: 5}, 1, ahead); ok != want {
			t.Errorf("for a TTL of 200 s at %d ms, KeepAliveInMemory reports %v, want %v", clock, ok, want)
		}
	}
	inMemory := func(s *State, op Op, term uint64) bool {
		_, ok := s.KeepAliveInMemory(&Command{Op: op, Lease: 1}, term, ahead)
		return ok
	}
	if inMemory(s, OpRevoke, 1) {
		t.Error("a revocation was treated as a renewal")
	}
	if inMemory(s, OpKeepAlive, 2) {
		t.Error("a new leader has renewed in memory before its first advance")
	}
	next := s.Clone()
	apply(t, next, advanceInTerm(1, 4999+ahead.Milliseconds(), 0)) // was in flight
	apply(t, next, advanceInTerm(2, 6100, 0))
	want := Lease{ID: 1, TTL: 10 * time.Second, Deadline: 16_099, Expires: 15_099} // 100 ms for the response
	wantLease(t, next, want)
	if inMemory(next, OpKeepAlive, 2) {
		t.Error("the first renewal with a new leader was in memory")
	}
	apply(t, next, advanceInTerm(3, 7000, 0), advanceInTerm(4, 8000, 0))
	wantLease(t, next, want)
	wantLease(t, next, Lease{ID: 4, TTL: 10 * time.Second, Deadline: 11_000, Expires: 10_000})
	apply(t, next, renew(1))
	if !inMemory(next, OpKeepAlive, 4) {
		t.Error("the second renewal with a new leader was not in memory")
	}
	apply(t, s, advanceInTerm(1, 5000, 0))
	if inMemory(s, OpKeepAlive, 1) {
		t.Error("a renewal at 5000 ms was in memory, want it in the log, because a new leader might not repeat it")
	}
}

// A clock advance changes a limited number of leases, whether they start, are extended after a change of leader, or
// end.
func TestAdvanceChangesFewLeases(t *testing.T) {
	s := NewState()
	s.leases.maxAdvanceKeys = 2
	apply(t, s, advanceInTerm(1, 0, 0))
	for id := range int64(5) {
		apply(t, s, grant(10*time.Second, 0), renew(id+1))
	}
	for _, phase := range []struct {
		name    string
		term    uint64
		clock   int64
		changed []int // by each clock advance
	}{
		{"start", 1, 0, []int{2, 2, 1}},
		{"run", 1, 4000, []int{0}},
		{"new leader", 2, 4100, []int{0}},
		{"extend", 2, 10_000, []int{2, 2, 1}},
		{"run again", 3, 14_099, []int{0}},
		{"end", 3, 14_100, []int{2, 2, 1}},
	} {
		for i, want := range phase.changed {
			before := s.leases.byID.Values()
			apply(t, s, advanceInTerm(phase.term, phase.clock, s.Applied()))
			changed := slices.DeleteFunc(before, func(l lease) bool { now, _ := s.leases.byID.Get(l.id); return now == l })
			_, unfinished := s.LastAdvance()
			_, next := s.Pending()
			due := next != 0 && next <= phase.clock
			if len(changed) != want {
				t.Errorf("%s: advance %d changed %d leases, want %d", phase.name, i, len(changed), want)
			}
			if more, wantMore := unfinished || due, i < len(phase.changed)-1; more != wantMore {
				t.Errorf("%s: work remains after advance %d: %v, want %v", phase.name, i, more, wantMore)
			}
		}
	}
}

// The longest extension survives until it ends, and old changes of leader are then forgotten.
func TestOldEpochs(t *testing.T) {
	s := NewState()
	apply(t, s, advanceInTerm(1, 0, 0), grant(10*time.Minute, 0), renew(1), advanceInTerm(1, 0, 1))
	for i, clock := range []int64{0, 600_099, 600_099, 600_100, 1_300_000, 1_300_000} {
		apply(t, s, advanceInTerm(uint64(i+2), clock, 0))
		if (s.Leases() == 1) != (clock < 600_100) {
			t.Errorf("there are %d leases at %d ms, want one that expires at 600100 ms", s.Leases(), clock)
		}
	}
	if ends := s.leases.epochs.ends; len(ends) != 1 {
		t.Errorf("leader changes at %v are stored, want only one", ends)
	}
}

// A clock advance that was proposed before the last renewal in the log was applied must not start the lease.
func TestRenewalInMemoryDuringAnother(t *testing.T) {
	s := NewState()
	apply(t, s, grant(10*time.Second, 0))
	apply(t, s, Command{Op: OpAdvanceClock, Advance: ClockAdvance{Clock: 1000, Renewed: []int64{1}}})
	wantLease(t, s, Lease{ID: 1, TTL: 10 * time.Second, Expires: 10_000})
}

func TestClockNeverGoesBack(t *testing.T) {
	s := NewState()
	apply(t, s, advanceClock(1000, 0, 0), advanceClock(400, 0, 0))
	if s.Clock() != 1000 {
		t.Errorf("clock %d", s.Clock())
	}
	apply(t, s, grant(time.Second, 0))
	apply(t, s, advanceClock(400, 50, 2)) // the lease starts at the state's clock, which is later
	wantLease(t, s, Lease{ID: 1, TTL: time.Second, Deadline: 2000, Expires: 1050})
	apply(t, s, advanceClock(500, 0, 2))
	if s.Leases() != 1 {
		t.Error("an advance with an earlier clock ended the lease")
	}
}

// A clock advance at clock 0 starts a lease, which must not then be treated as waiting.
func TestAdvanceAtClockZero(t *testing.T) {
	s := NewState()
	apply(t, s, grant(time.Millisecond, 0))
	apply(t, s, advanceClock(0, 0, 1))
	pending(t, s, false, 1)
	apply(t, s, advanceClock(0, 0, 1))
	if s.Leases() != 1 {
		t.Error("the lease ended too early")
	}
	apply(t, s, advanceClock(1, 0, 1))
	if s.Leases() != 0 {
		t.Error("the lease did not end")
	}
}

func TestImplicitLease(t *testing.T) {
	s := NewState()
	r := apply(t, s, putTTL("a", time.Second, 10))[0]
	if r.Entry.Lease != 10_001 || r.Entry.Expires != 1010 {
		t.Errorf("put %+v", r.Entry)
	}
	r = apply(t, s, putTTL("a", time.Minute, 10))[0]
	if r.Entry.Lease != 10_002 || s.Leases() != 1 || r.Entry.Version != 2 {
		t.Errorf("put with another TTL: %+v, %d leases", r.Entry, s.Leases())
	}
	apply(t, s, putLease("b", 10_002)) // other keys can be attached to an implicit lease
	wantLease(t, s, Lease{ID: 10_002, TTL: time.Minute, Expires: 60_010, Keys: 2})
	if e := apply(t, s, put("a", ""))[0].Entry; e.Lease != 0 || e.Expires != 0 || s.Leases() != 1 {
		t.Errorf("put without a lease: %+v", e)
	}
	if e := apply(t, s, putLease("b", 10_002))[0].Entry; e.Lease != 10_002 || s.Leases() != 1 {
		t.Errorf("put with the same lease: %+v, %d leases", e, s.Leases())
	}
	if r := apply(t, s, del("b"))[0]; r.Entry.Expires != 60_010 || s.Leases() != 0 {
		t.Errorf("deleted %+v, %d leases", r, s.Leases())
	}
	// A granted lease must remain without keys.
	apply(t, s, grant(time.Second, 0), putLease("c", 10_003), del("c"))
	if s.Leases() != 1 {
		t.Error("a granted lease ended with its last key")
	}
	// Every way to delete the key must end its implicit lease.
	apply(t, s, putTTL("d", time.Second, 0), Command{Op: OpDeleteRange, Span: record.Prefix("d")})
	apply(t, s, putTTL("e", time.Second, 0), Command{Op: OpRevoke, Lease: 10_005})
	if s.Leases() != 1 || s.Len() != 1 {
		t.Errorf("%d leases, %d keys", s.Leases(), s.Len())
	}
}

func TestRevoke(t *testing.T) {
	s := NewState()
	apply(t, s, grant(time.Second, 0), grant(time.Second, 0), put("x", ""), putLease("b", 2), putLease("a", 2))
	r := apply(t, s, Command{Op: OpRevoke, Lease: 2})[0]
	if r.Deleted != 2 || r.Revision != 4 || s.Len() != 1 {
		t.Errorf("the revocation deleted %d keys at revision %d and left %d, want 2 at revision 4 and 1 left",
			r.Deleted, r.Revision, s.Len())
	}
	if r := apply(t, s, Command{Op: OpRevoke, Lease: 1})[0]; r.Deleted != 0 || r.Revision != 4 || s.Leases() != 0 {
		t.Errorf("revoking an empty lease deleted %d keys at revision %d and left %d leases, want 0, 4 and 0",
			r.Deleted, r.Revision, s.Leases())
	}
}

// Leases must end in the order of deadline and ID, each at its own revision. A clock advance must stop
// before it deletes too many keys.
func TestExpiryOrderAndLimit(t *testing.T) {
	s := NewState()
	apply(t, s, grant(2*time.Second, 0), grant(time.Second, 0), grant(time.Second, 0),
		grant(3*time.Second, 0), grant(3*time.Second, 0))
	for key, id := range []int64{1, 2, 2, 3, 4, 4, 4, 4, 5} {
		apply(t, s, putLease(fmt.Sprint("k", key), id))
	}
	apply(t, s, advanceClock(0, 0, s.Applied()))
	s.leases.maxAdvanceKeys = 3
	step := func(wantDeleted int64, wantEvents string, wantNext int64) {
		t.Helper()
		from := s.Revision() + 1
		if r := apply(t, s, advanceClock(5000, 0, s.Applied()))[0]; r.Deleted != wantDeleted || r.Revision != s.Revision() {
			t.Errorf("the advance deleted %d keys at revision %d, want %d at %d",
				r.Deleted, r.Revision, wantDeleted, s.Revision())
		}
		if got := fmt.Sprint(events(s, from)); got != wantEvents {
			t.Errorf("the events of the advance are %s, want %s", got, wantEvents)
		}
		pending(t, s, false, wantNext)
	}
	step(3, "[10 delete k1 was  of 2 10 delete k2 was  of 3 11 delete k3 was  of 4]", 2000)
	step(1, "[12 delete k0 was  of 1]", 3000) // with lease 4, it would be 5 keys
	step(4, "[13 delete k4 was  of 5 13 delete k5 was  of 6 13 delete k6 was  of 7 13 delete k7 was  of 8]", 3000)
	step(1, "[14 delete k8 was  of 9]", 0)
}

// A lease without keys counts as one key; otherwise a clock advance could end any number of them.
func TestExpiryLimitCountsEmptyLeases(t *testing.T) {
	s := NewState()
	apply(t, s, grant(time.Second, 0), grant(time.Second, 0), grant(time.Second, 0), putLease("k", 3))
	apply(t, s, advanceClock(0, 0, s.Applied()))
	s.leases.maxAdvanceKeys = 2
	for _, want := range []int{1, 0} {
		apply(t, s, advanceClock(1000, 0, s.Applied()))
		if s.Leases() != want {
			t.Errorf("%d leases, want %d", s.Leases(), want)
		}
	}
}

// An imported key gets a new lease, unless a client could go on renewing the lease that the key has now.
func TestKeepLeaseWithTTL(t *testing.T) {
	for _, row := range []struct {
		name   string
		before []Command
		want   string
	}{
		{"missing key", nil, "1[a]"},
		{"permanent key", []Command{put("a", "")}, "1[a]"},
		{"key with a TTL", []Command{putTTL("a", time.Hour, 0)}, "2[a]"},
		{"shared TTL", []Command{putTTL("a", time.Hour, 0), putLease("b", 1)}, "1[a b]"},
		{"granted lease", []Command{grant(time.Hour, 0), putLease("a", 1)}, "1[a]"},
	} {
		s := NewState()
		apply(t, s, row.before...)
		apply(t, s, then(TxnOp{Op: OpPut, Key: "a", TTL: time.Minute, KeepLease: true}))
		if got := leasesText(s, 1, 9); got != row.want {
			t.Errorf("%s: leases %s, want %s", row.name, got, row.want)
		}
	}
}

func leasesText(s *State, from int64, limit int) (text string) {
	s.AscendLeases(from, limit, func(l Lease, keys []string) bool {
		text += fmt.Sprintf("%d%s", l.ID, keys)
		return true
	})
	return text
}

func TestLeaseKeys(t *testing.T) {
	s := NewState()
	apply(t, s, grant(time.Second, 0), grant(time.Second, 0),
		putLease("b", 1), putLease("a", 1), putLease("c", 2), putLease("d", 1))
	for limit, want := range []string{"1[]2[]", "1[a]2[c]", "1[a b]2[c]", "1[a b d]2[c]", "1[a b d]2[c]"} {
		if got := leasesText(s, 1, limit); got != want {
			t.Errorf("limit %d: %s", limit, got)
		}
	}
	if got := leasesText(s, 2, 9) + leasesText(s, 3, 9); got != "2[c]" {
		t.Errorf("from the second lease: %s", got)
	}
}

// A client can choose the ID of a lease. Assigned IDs must skip it, but must not continue after it.
func TestChosenLeaseID(t *testing.T) {
	s := NewState()
	as := func(id int64) Command { return Command{Op: OpGrant, TTL: time.Second, Lease: id} }
	r := apply(t, s, as(2), as(1<<63-1), as(2), grant(time.Second, 0), grant(time.Second, 0), as(1))
	for i, want := range []int64{2, 1<<63 - 1, 0, 1, 3, 0} {
		if want == 0 {
			if r[i].Refused != RefusedLeaseExists || r[i].Lease != nil {
				t.Errorf("grant %d returned %+v, want RefusedLeaseExists and no lease", i, r[i])
			}
		} else if r[i].Lease.ID != want {
			t.Errorf("grant %d returned lease %d, want %d", i, r[i].Lease.ID, want)
		}
	}
}

// At feature level 2, a grant counts as a renewal. A put with a TTL does not, so a leader change does not extend it.
func TestFirstRenewalInMemory(t *testing.T) {
	s := NewState()
	apply(t, s, advanceInTerm(1, 0, 0))
	granted := apply(t, s, *new(grant(10*time.Second, 0)).AtLevel(RevisedLevel))[0].Lease.ID
	put := Command{Op: OpPut, Key: "k", TTL: 10 * time.Second}
	implicit := apply(t, s, *put.AtLevel(RevisedLevel))[0].Entry.Lease
	apply(t, s, advanceInTerm(1, 1000, s.Applied()))
	for lease, want := range map[int64]bool{granted: true, implicit: false} {
		if _, ok := s.KeepAliveInMemory(&Command{Op: OpKeepAlive, Lease: lease}, 1, time.Second); ok != want {
			t.Errorf("the first renewal of lease %d is in memory: %t, want %t", lease, ok, want)
		}
	}

	apply(t, s, advanceInTerm(1, 3000, 0), advanceInTerm(2, 3000, 0)) // the renewal may be lost
	for lease, want := range map[int64]int64{granted: 13_100, implicit: 11_000} {
		if l, _ := s.leases.get(lease); l.Deadline != want {
			t.Errorf("after a leader change, lease %d has the deadline %d, want %d", lease, l.Deadline, want)
		}
	}
}
