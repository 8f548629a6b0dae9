package kv

import (
	"bytes"
	"fmt"
	"math"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"pontoon/internal/testing/effort"
)

// The usage of each limited token is what a count of all keys shows: after random changes, and after a snapshot is
// read.
func TestUsage(t *testing.T) {
	rnd := rand.New(rand.NewPCG(1, 2))
	s := NewStore()
	prefixes := []string{"", "a", "a/", "a/b", "b/"}
	var names []string
	for i, p := range prefixes {
		name := fmt.Sprint("t", i)
		names = append(names, name)
		apply(t, s, createToken(name, 0, Rights{
			Grants: []Grant{{Prefix: p, Write: true}, {Prefix: p + "b", Write: true}, {Prefix: "x"}},
		}))
	}
	check := func(s *State) {
		t.Helper()
		for i, name := range names {
			token, _ := s.Token(name)
			if token.Limits == (Limits{}) {
				continue
			}
			var want Usage
			s.Ascend("", func(e Entry) bool {
				if strings.HasPrefix(e.Key, prefixes[i]) {
					want = want.plus(Usage{e.size(), 1})
				}
				return true
			})
			if token.Usage != want {
				t.Fatalf("prefix %q: %+v, want %+v", prefixes[i], token.Usage, want)
			}
		}
	}
	for range effort.Pick(100, 300, 1000) {
		key := prefixes[rnd.IntN(len(prefixes))] + fmt.Sprint(rnd.IntN(20))
		value := make([]byte, rnd.IntN(30))
		c := Command{Op: OpPut, Key: key, Value: value}
		switch rnd.IntN(20) {
		case 0:
			c = Command{Op: OpDeleteRange, Span: Prefix(prefixes[rnd.IntN(len(prefixes))])}
		case 1:
			c = Command{Op: OpUpdateToken, Key: names[rnd.IntN(len(names))], Update: &Update{Limits: &Limits{Keys: rnd.Int64N(3)}}}
		case 2, 3, 4:
			c = Command{Op: OpDelete, Key: key}
		case 5:
			c = Command{Op: OpPut, Key: key, Value: value, TTL: time.Hour}
		}
		apply(t, s, c)
		check(s)
	}
	var file bytes.Buffer
	if err := WriteSnapshot(&file, nil, s); err != nil {
		t.Fatal(err)
	}
	_, read, err := ReadSnapshot(&file)
	if err != nil {
		t.Fatal(err)
	}
	check(read)
}

// A command that adds something is rejected above the limits of its sender, and one that does not is always possible.
func TestExceedsLimits(t *testing.T) {
	s := NewStore()
	apply(t, s, createToken("app", 0, Rights{Grants: []Grant{{Prefix: "a/", Write: true}}}),
		Command{Op: OpUpdateToken, Key: "app", Update: &Update{Limits: &Limits{Bytes: 20, Keys: 2}}},
		put("a/1", "12345"), put("b/1", strings.Repeat("x", 100)))
	app, _ := s.Token("app")
	txn := func(ops ...TxnOp) Command { return Command{Op: OpTxn, Txn: &Txn{Then: ops}} }
	longest := strings.Repeat("x", 17+4<<20)
	for _, x := range []struct {
		name string
		c    Command
		want bool
	}{
		{"another key", put("a/2", "123456789"), false},
		{"too many bytes", put("a/2", "1234567890"), true},
		{"a longer value", put("a/1", "12345678901234567"), false},
		{"an update that uses the whole margin", put("a/1", longest), false},
		{"an update above the margin", put("a/1", longest+"x"), true},
		{"an update by Kubernetes", Command{Op: OpTxn, Txn: &Txn{
			If:   []Compare{{Key: "a/1", Target: TargetModRevision, Op: Equal, Number: 2}},
			Then: []TxnOp{opPut("a/1", longest)}, Else: []TxnOp{opGet(SingleKey("a/1"))},
		}}, false},
		{"an update and a new key", txn(opPut("a/1", "123456789012345"), opPut("a/2", "")), true},
		{"a put that is skipped", txn(TxnOp{Op: OpPut, Key: "a/1", CreateOnly: true}, opPut("a/2", "1234567890")), true},
		{"two keys in a transaction", txn(TxnOp{Op: OpPut, Key: "a/2"}, TxnOp{Op: OpPut, Key: "a/3"}), true},
		{"a nested transaction", txn(TxnOp{Op: OpTxn, Txn: &Txn{Else: []TxnOp{
			{Op: OpPut, Key: "a/2"}, {Op: OpPut, Key: "a/3"},
		}}}), true},
		{"an import that shrinks a value several times", Command{Op: OpTxn, Txn: &Txn{SeparateRevisions: true, Then: []TxnOp{
			opPut("a/1", ""), opPut("a/1", ""), opPut("a/2", "123456789012345"),
		}}}, true},
		{"a delete", Command{Op: OpDelete, Key: "a/1"}, false},
	} {
		x.c.By = app.Holder
		if got := s.ExceedsLimits(&x.c); got != x.want {
			t.Errorf("%s: %v", x.name, got)
		}
		x.c.By = ""
		if s.ExceedsLimits(&x.c) {
			t.Errorf("%s, by root: true", x.name)
		}
	}
	apply(t, s, put("a/2", longest[8:])) // The margin is a total, which is now used up.
	for value, want := range map[string]bool{"123456": true, "54321": false} {
		if got := s.ExceedsLimits(&Command{Op: OpPut, Key: "a/1", Value: []byte(value), By: app.Holder}); got != want {
			t.Errorf("an update to %s without a margin: %v", value, got)
		}
	}
}

// The leases of a token have the same limits as its keys. They are counted again when a snapshot is read.
func TestLeaseLimits(t *testing.T) {
	s := NewStore()
	apply(t, s, createToken("app", 0, Rights{Grants: []Grant{{Prefix: "a/", Write: true}}}))
	app, _ := s.Token("app")
	grant := Command{Op: OpGrant, TTL: time.Second, By: app.Holder}
	lease := apply(t, s, grant, grant)[0].Lease.ID
	for _, x := range []struct {
		limits Limits
		want   bool
	}{
		{Limits{Keys: 2}, true}, {Limits{Keys: 3}, false},
		{Limits{Bytes: 3*leaseMemory - 1}, true}, {Limits{Bytes: 3 * leaseMemory}, false},
	} {
		apply(t, s, Command{Op: OpUpdateToken, Key: "app", Update: &Update{Limits: &x.limits}})
		var file bytes.Buffer
		if err := WriteSnapshot(&file, nil, s); err != nil {
			t.Fatal(err)
		}
		_, read, err := ReadSnapshot(&file)
		if err != nil {
			t.Fatal(err)
		}
		if got, later := s.ExceedsLimits(&grant), read.ExceedsLimits(&grant); got != x.want || later != x.want {
			t.Errorf("%+v: %v, and after a snapshot %v", x.limits, got, later)
		}
	}
	apply(t, s, Command{Op: OpUpdateToken, Key: "app", Update: &Update{Limits: &Limits{Keys: 2}}}, Command{Op: OpRevoke, Lease: lease})
	if s.ExceedsLimits(&grant) {
		t.Error("a revoked lease still counts")
	}
}

// The results for the idempotency keys of a token use at most half of the space.
func TestExceedsResults(t *testing.T) {
	for _, x := range []struct {
		name       string
		maxResults int
		maxBytes   int64
	}{{"number", 8, math.MaxInt64}, {"size", math.MaxInt, 8 * 100}} {
		s := NewStore()
		s.idempotency.maxResults, s.idempotency.maxBytes = x.maxResults, x.maxBytes
		apply(t, s, createToken("first", 0, AllRights), createToken("second", 0, AllRights))
		request := func(token string, i int) Command {
			return by(s, token, idempotent(fmt.Sprintf("%090d", i), put("a", "")))
		}
		stored := func(token string) (n int) {
			for c := request(token, n); n < 9 && !s.ExceedsResults(&c); c = request(token, n) {
				apply(t, s, c)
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

// After an update, the former secret is valid for the overlap, and leases still belong to the token. Its TTL starts
// again.
func TestUpdateToken(t *testing.T) {
	s := NewStore()
	rights := Rights{Grants: []Grant{{Prefix: "a/", Write: true}}}
	first := createToken("app", 10*time.Minute, rights)
	first.Token.Hash = [32]byte{5}
	apply(t, s, first)
	old, _ := s.Token("app")
	tick := func(clock int64) {
		apply(t, s, Command{Op: OpTick, Tick: Tick{Clock: clock, Seen: s.Applied()}})
	}
	tick(1000)
	apply(t, s, Command{Op: OpUpdateToken, Key: "app", Update: &Update{Hash: [32]byte{7}, Overlap: time.Minute}})
	now, _ := s.Token("app")
	if now.Hash != [32]byte{7} || now.Previous != old.Hash || now.Holder != old.Holder {
		t.Errorf("after the update: %+v", now)
	}
	for _, x := range []struct {
		clock        int64
		valid, there bool
	}{{60_000, true, true}, {61_000, false, true}, {650_000, false, true}, {670_000, false, false}} {
		tick(x.clock)
		now, there := s.Token("app")
		if now.Previous == old.Hash != x.valid || there != x.there {
			t.Errorf("at %d ms: %+v", x.clock, now)
		}
	}
	if r := apply(t, s, Command{Op: OpUpdateToken, Key: "nobody", Update: &Update{}}); r[0].Existed {
		t.Error("updated a token that does not exist")
	}
}
