package kv

import (
	"bytes"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"
	"time"

	"pgregory.net/rapid"

	"pontoon/internal/data/record"
)

func limit(name string, l Limits) Command {
	return Command{Op: OpUpdateToken, Key: name, Update: &Update{MaxBytes: &l.Bytes, MaxKeys: &l.Keys}}
}

// quota sends random commands with a limited token to a copy of the state, and the same commands without limits to a
// second copy. A command must be refused if and only if a count in the second copy shows that it does not fit. A
// refused command must leave no trace. The values are too small to exhaust UpdateMargin.
func (m *machine) quota(t *rapid.T) {
	prefix := rapid.SampledFrom([]string{"", "", "", "a", "k"}).Draw(t, "prefix")
	create := createToken("quota", 0, Rights{Grants: []Grant{{Prefix: prefix + "/", Write: true}, {Prefix: prefix, Write: true}, {}}})
	run := func(s *State, c Command) Result { return s.Apply(m.next(), &Batch{Commands: []Command{c}}, nil)[0] }
	s := m.state.Clone()
	run(s, create)
	// Check verifies the usage of this token.
	run(s, createToken("other", 0, Rights{Grants: []Grant{{Prefix: "a/", Write: true}, {Prefix: "b", Write: true}}}))
	run(s, limit("other", Limits{Keys: 1}))
	token, _ := s.Token("quota")
	count := func(s *State) (data, leases Usage) {
		for _, r := range s.items.Items() {
			if e := r.Entry(); strings.HasPrefix(e.Key, prefix) {
				data = data.plus(Usage{e.Size(), 1})
			}
		}
		for _, l := range s.leases.byID.Values() {
			if l.by == token.Principal {
				leases = leases.plus(Usage{leaseMemory, 1})
			}
		}
		return data, leases
	}
	for range 20 {
		c := by(s, "quota", m.drawCommand(t))
		if rapid.Bool().Draw(t, "transaction") {
			c = by(s, "quota", Command{Op: OpTxn, Txn: m.drawTxn(t), IdempotencyKey: c.IdempotencyKey})
		}
		ops := []TxnOp{{Op: c.Op, Key: c.Key}}
		if c.Op == OpTxn {
			for _, o := range c.Txn.Then {
				if o.Op == OpPut && rapid.Bool().Draw(t, "exists") {
					run(s, put(o.Key, "a value that shrinks"))
				}
			}
			_, ops = s.plan(c.Txn)
		}
		run(s, limit("quota", Limits{}))
		free := s.Clone()
		want := run(free, c)
		data, leases := count(s)
		newData, newLeases := count(free)
		// The command barely fits, or barely does not.
		near, off := rapid.SampledFrom([]Usage{newData, newLeases}).Draw(t, "near"), rapid.Int64Range(0, 1).Draw(t, "off")
		l := rapid.SampledFrom([]Limits{{Bytes: max(1, near.Bytes-off)}, {Keys: max(1, near.Keys-off)}}).Draw(t, "limits")
		run(s, limit("quota", l))
		before := s.Clone()
		early, got := s.ExceedsLimits(&c), run(s, c)
		over := func(from, to Usage, margin bool) bool {
			tooManyBytes := l.Bytes > 0 && !margin && to.Bytes > max(from.Bytes, l.Bytes)
			tooManyKeys := l.Keys > 0 && to.Keys > max(from.Keys, l.Keys)
			return tooManyBytes || tooManyKeys
		}
		creates := slices.ContainsFunc(ops, func(o TxnOp) bool {
			return o.Op == OpPut && before.items.count(record.SingleKey(o.Key)) == 0
		})
		if over(data, newData, !creates) || over(leases, newLeases, false) {
			want, free = before.refuse(RefusedQuota), before
		}
		run(free, limit("quota", l))
		now, _ := s.Token("quota")
		if resultText(got) != resultText(want) {
			t.Fatalf("%+v with limits %+v returned\n%+v\nwant\n%+v", c, l, got, want)
		}
		if s.Hash() != free.Hash() {
			t.Fatalf("after %+v with limits %+v, the state's hash is %x, want %x", c, l, s.Hash(), free.Hash())
		}
		if counted, _ := count(s); now.Usage != counted {
			t.Fatalf("after %+v with limits %+v, the token's usage is %+v, want %+v", c, l, now.Usage, counted)
		}
		if early && (got.Refused == NotRefused || got.Replayed) {
			t.Fatalf("ExceedsLimits rejects %+v with limits %+v, but it returned %+v, want a new refusal", c, l, got)
		}
	}
	if err := s.Check(); err != nil {
		t.Fatal(err)
	}
}

// A command that takes its sender's usage above the limits is refused. If that is certain in advance, it is refused
// early.
// A member that restarts forgets the prefixes that no token needs anymore. It must still decide every command like one
// that keeps running.
func TestQuotasAfterRestart(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		running := NewState()
		restarted := NewState()
		for range 80 {
			batch := &Batch{Commands: []Command{drawQuotaCommand(t, running)}}
			want := running.Apply(running.Applied()+1, batch, nil)[0]
			got := restarted.Apply(restarted.Applied()+1, batch, nil)[0]
			if resultText(got) != resultText(want) || restarted.Hash() != running.Hash() {
				t.Fatalf("%+v returned %+v after a restart, want %+v and the same hash", batch.Commands[0], got, want)
			}
			if got, want := restarted.Tokens(), running.Tokens(); !reflect.DeepEqual(got, want) {
				t.Fatalf("after a restart, the tokens and their usage are %+v, want %+v", got, want)
			}

			var file bytes.Buffer
			err := WriteSnapshot(&file, nil, restarted)
			if err == nil {
				_, restarted, err = ReadSnapshot(&file)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
	})
}

// drawQuotaCommand returns a command that changes one of a few tokens, or the keys and leases below their prefixes.
func drawQuotaCommand(t *rapid.T, s *State) Command {
	name := rapid.StringMatching(`[xyz]`).Draw(t, "token")
	key := rapid.StringMatching(`[ab]{1,3}`).Draw(t, "key")
	limits := Limits{Keys: rapid.Int64Range(0, 3).Draw(t, "limit")}
	rights := writes(key[1:])
	create := createToken(name, 0, rights)
	create.Token.Limits = limits
	return rapid.SampledFrom([]Command{
		create,
		limit(name, limits),
		setRights(name, rights),
		setRights(name, Rights{Grants: []Grant{{}}}),
		{Op: OpDeleteToken, Key: name},
		put(key, "v"),
		{Op: OpDelete, Key: key},
		by(s, name, put(key, "v")),
		by(s, name, Command{Op: OpGrant, TTL: time.Hour}),
	}).Draw(t, "command")
}

// The prefixes that a token no longer needs do not accumulate.
func TestUnusedPrefixesAreDropped(t *testing.T) {
	s := NewState()
	commands := []Command{createToken("app", 0, Rights{}), limit("app", Limits{Keys: 1})}
	for i := range 100 {
		commands = append(commands, setRights("app", writes(fmt.Sprint(i))))
	}
	s.Apply(1, &Batch{Commands: commands}, nil)
	if got := len(s.usage.of); got < 1 || got > 2 {
		t.Errorf("%d prefixes are counted, want 1 or 2", got)
	}
}

func TestLimits(t *testing.T) {
	s := NewClusterState()
	create := createToken("app", 0, Rights{Grants: []Grant{{Prefix: "a/", Write: true}}})
	create.Token.Limits = Limits{Bytes: leaseMemory, Keys: 2}
	apply(t, s, put("a/1", "12345"), put("b/1", strings.Repeat("x", 200)), create)
	rest := strings.Repeat("x", leaseMemory-11) // the value that fills the quota in a second key
	longest := rest + strings.Repeat("x", 8+4<<20)
	remove, lease := TxnOp{Op: OpDeleteRange, Span: record.Prefix("a/")}, grant(time.Hour, 0)
	restore := TxnOp{Op: OpPut, Key: "a/1", TTL: time.Hour, KeepLease: true}
	skipped := TxnOp{Op: OpPut, Key: "a/1", CreateOnly: true}
	const accepted, early, late = "accepted", "refused early", "refused late"
	for _, x := range []struct {
		name     string
		commands []Command // the last one is checked
		want     string
	}{
		{"another key", []Command{put("a/2", rest)}, accepted},
		{"too many bytes", []Command{put("a/2", rest+"x")}, early},
		{"an update that uses the whole margin", []Command{put("a/1", longest)}, accepted},
		{"an update above the margin", []Command{put("a/1", longest+"x")}, early},
		{"the margin is a total", []Command{put("a/2", ""), put("a/1", longest[3:]), put("a/2", "x")}, early},
		{"an update in the branch that is taken", []Command{txn(Txn{
			Then: []TxnOp{opPut("a/1", longest)}, Else: []TxnOp{opPut("a/2", longest)},
		})}, accepted},
		{"an update and a new key", []Command{then(opPut("a/1", "123456"), opPut("a/2", rest))}, early},
		{"a new key instead of another", []Command{then(remove, opPut("a/2", rest+"12345678"))}, accepted},
		{"no margin for that", []Command{then(remove, opPut("a/2", rest+"123456789"))}, late},
		{"a put that is skipped", []Command{then(skipped, opPut("a/2", rest+"x"))}, late},
		{"too many keys", []Command{then(opPut("a/2", ""), inside(opPut("a/3", "")))}, early},
		{"an import that shrinks a value several times", []Command{txn(Txn{SeparateRevisions: true, Then: []TxnOp{
			opPut("a/1", ""), opPut("a/1", ""), opPut("a/2", rest+"123456"),
		}})}, late},
		{"a second lease", []Command{lease, lease}, early},
		{"a lease instead of another", []Command{lease, {Op: OpRevoke, Lease: 1}, lease}, accepted},
		{"a key with a TTL", []Command{lease, putTTL("a/1", time.Hour, 0)}, late},
		{"a new TTL", []Command{putTTL("a/1", time.Hour, 0), putTTL("a/1", time.Hour, 0)}, accepted},
		{"a restored key with a TTL", []Command{lease, then(restore)}, late},
		{"a retry", []Command{idempotent("id", lease), idempotent("id", lease)}, accepted},
	} {
		state, got := s.Clone(), ""
		for _, c := range x.commands {
			c, got = by(s, "app", c), accepted
			if state.ExceedsLimits(&c) {
				got = early
			}
			if r := apply(t, state, c)[0]; r.Refused == RefusedQuota && got != early {
				got = late
			} else if (r.Refused != NotRefused) != (got == early) {
				got = fmt.Sprint("refusal ", r.Refused, ", but ", got)
			}
		}
		if got != x.want {
			t.Errorf("%s: %s, want %s", x.name, got, x.want)
		}
	}
}

// The results for the idempotency keys of a token use at most half of the space.
func TestExceedsResults(t *testing.T) {
	for _, x := range []struct {
		name       string
		maxResults int
		maxBytes   int64
	}{{"number", 8, math.MaxInt64}, {"size", math.MaxInt, 8 * 100}} {
		s := NewClusterState()
		s.idempotency.maxResults, s.idempotency.maxBytes = x.maxResults, x.maxBytes
		apply(t, s, createToken("first", 0, AllRights), createToken("second", 0, AllRights))
		request := func(token string, i int) Command {
			return by(s, token, idempotent(fmt.Sprintf("%090d", i), put("a", "")))
		}
		stored := func(token string) (n int) {
			for n < 9 && apply(t, s, request(token, n))[0].Refused == NotRefused {
				n++
			}
			return n
		}
		if first, second := stored("first"), stored("second"); first != 4 || second != 2 {
			t.Errorf("%s: %d results of the first token, and %d of the second", x.name, first, second)
		}
		if again := request("first", 0); s.ExceedsResults(&again) {
			t.Errorf("%s: a retry is rejected", x.name)
		}
	}
}

// After an update, the previous secret is valid for the overlap, and leases still belong to the token. Its TTL starts
// again.
func TestUpdateToken(t *testing.T) {
	s := NewClusterState()
	rights := Rights{Grants: []Grant{{Prefix: "a/", Write: true}}}
	first := createToken("app", 10*time.Minute, rights)
	first.Token.Hash = [32]byte{5}
	apply(t, s, first)
	old, _ := s.Token("app")
	advance := func(clock int64) {
		apply(t, s, Command{Op: OpAdvanceClock, Advance: ClockAdvance{Clock: clock, Seen: s.Applied()}})
	}
	advance(1000)
	apply(t, s, Command{Op: OpUpdateToken, Key: "app", Update: &Update{Hash: [32]byte{7}, Overlap: time.Minute}})
	now, _ := s.Token("app")
	if now.Hash != [32]byte{7} || now.Previous != old.Hash || now.Principal != old.Principal {
		t.Errorf("after the update: %+v", now)
	}
	for _, x := range []struct {
		clock        int64
		valid, there bool
	}{ // the overlap and the TTL start at the first of these clock advances
		{9000, true, true}, {68_999, true, true}, {69_000, false, true}, {608_999, false, true}, {609_000, false, false},
	} {
		advance(x.clock)
		now, there := s.Token("app")
		if now.Previous == old.Hash != x.valid || there != x.there {
			t.Errorf("at %d ms: %+v", x.clock, now)
		}
	}
	if r := apply(t, s, Command{Op: OpUpdateToken, Key: "nobody", Update: &Update{}}); r[0].Existed {
		t.Error("updated a token that does not exist")
	}
}

// A state and its clone can count prefixes of different lengths without affecting each other.
func TestClonesCountTheirOwnPrefixes(t *testing.T) {
	s := NewState()
	count := func(s *State, prefix string) {
		s.countPrefixes(&Token{Rights: writes(prefix), Limits: Limits{Keys: 1}}, nil)
	}
	for i := range 3 { // three appends leave spare capacity, which a careless clone would share
		count(s, strings.Repeat("a", i+1))
	}
	clone := s.Clone()
	count(s, "four")
	count(clone, "longer")
	if want := []int{1, 2, 3, 4}; !slices.Equal(s.usage.lengths, want) {
		t.Errorf("the state counts prefixes of the lengths %v, want %v", s.usage.lengths, want)
	}
}

// A full store accepts commands that add no keys. Kubernetes updates its objects with transactions.
func TestGrowthOfTransactions(t *testing.T) {
	s := NewState()
	apply(t, s, Command{Op: OpPut, Key: "old", Value: []byte("12")})
	update := TxnOp{Op: OpPut, Key: "old", Value: []byte("12345")}
	create := TxnOp{Op: OpPut, Key: "new", Value: []byte("1")}
	for name, c := range map[string]struct {
		txn  Txn
		want Usage
	}{
		"an update":         {Txn{Then: []TxnOp{update}}, Usage{Bytes: 3}},
		"a new key in Else": {Txn{Then: []TxnOp{update}, Else: []TxnOp{create}}, Usage{Bytes: 4, Keys: 1}},
		"a nested new key":  {Txn{Then: []TxnOp{update, {Op: OpTxn, Txn: &Txn{Then: []TxnOp{create}}}}}, Usage{Bytes: 7, Keys: 1}},
	} {
		if got := s.Growth(new(txn(c.txn))); got != c.want {
			t.Errorf("%s: the growth is %+v, want %+v", name, got, c.want)
		}
	}
}
