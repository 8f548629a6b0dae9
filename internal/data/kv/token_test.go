package kv

import (
	"bytes"
	"cmp"
	"math"
	"reflect"
	"testing"
	"time"

	"pgregory.net/rapid"

	"pontoon/internal/data/record"
)

func createToken(name string, ttl time.Duration, r Rights) Command {
	return Command{Op: OpCreateToken, Token: &Token{Name: name, Rights: r, TTL: ttl}}
}

// by returns c as sent by a client with this token.
func by(s *State, name string, c Command) Command {
	t, _ := s.Token(name)
	c.By = cmp.Or(t.Principal, name+"@0")
	return c
}

func txn(t Txn) Command { return Command{Op: OpTxn, Txn: &t} }

// Every command that changes keys or returns information about them requires the rights for these
// keys.
func TestTokenIsBoundToItsPrefix(t *testing.T) {
	s := NewState()
	apply(t, s,
		createToken("app", 0, Rights{Grants: []Grant{{Prefix: "a/", Write: true}, {Prefix: "c/"}}}),
		put("a/1", ""), put("b/1", "secret"), grant(time.Hour, 0), putLease("b/2", 1))
	apply(t, s, by(s, "app", grant(time.Hour, 0)), by(s, "app", grant(time.Hour, 0)),
		putLease("a/2", 3), putLease("b/3", 3))
	read := func(span record.Span) []TxnOp { return []TxnOp{{Op: OpGet, Span: span}} }
	nested := func(ops []TxnOp) Command { return txn(Txn{Then: []TxnOp{{Op: OpTxn, Txn: &Txn{Else: ops}}}}) }
	borrow := TxnOp{Op: OpPut, Key: "a/1", Lease: 1}
	for _, c := range []struct {
		name    string
		command Command
		allowed bool
	}{
		{"put", put("a/1", "1"), true},
		{"put outside of its prefixes", put("b/1", "1"), false},
		{"put with read access only", put("c/1", "1"), false},
		{"put with its own lease", putLease("a/1", 2), true},
		{"put with another client's lease", putLease("a/1", 1), false},
		{"delete", del("a/1"), true},
		{"delete outside of its prefixes", del("b/1"), false},
		{"delete a range", Command{Op: OpDeleteRange, Span: record.Prefix("a/")}, true},
		{"delete a range without an end", Command{Op: OpDeleteRange, Span: record.Span{Start: "a/"}}, false},
		{"delete a range that is too large", Command{Op: OpDeleteRange, Span: between("a/", "a0\x00")}, false},
		{"read in a transaction", txn(Txn{Then: read(record.Prefix("c/"))}), true},
		{"read outside of its prefixes", txn(Txn{Then: read(record.SingleKey("b/1"))}), false},
		{"read everything", txn(Txn{Then: read(record.Span{})}), false},
		{"read in the other branch", txn(Txn{Else: read(record.SingleKey("b/1"))}), false},
		{"compare", txn(Txn{If: []Compare{{Key: "b/1", Target: TargetExists, Op: Equal, Number: 1}}}), false},
		{"compare a span", txn(Txn{If: []Compare{{Span: record.Prefix("b/"), Target: TargetVersion, Op: Equal}}}), false},
		{"compare everything", txn(Txn{If: []Compare{{Target: TargetVersion, Op: Equal}}}), false},
		{"compare its own span", txn(Txn{If: []Compare{{Span: record.Prefix("a/"), Target: TargetVersion, Op: Equal}}}), true},
		{"read in a nested transaction", nested(read(record.SingleKey("b/1"))), false},
		{"read its own key in a nested transaction", nested(read(record.SingleKey("a/1"))), true},
		{"put in a transaction", txn(Txn{Then: []TxnOp{{Op: OpPut, Key: "b/1"}}}), false},
		{"put with another client's lease in a transaction", then(borrow), false},
		{"delete in a transaction", txn(Txn{Then: []TxnOp{{Op: OpDeleteRange, Span: record.Prefix("b/")}}}), false},
		{"renew its own lease", Command{Op: OpKeepAlive, Lease: 2}, true},
		{"renew another client's lease", Command{Op: OpKeepAlive, Lease: 1}, false},
		{"revoke another client's lease", Command{Op: OpRevoke, Lease: 1}, false},
		{"revoke its own lease", Command{Op: OpRevoke, Lease: 2}, true},
		{"revoke its own lease, which has a key outside of its prefixes", Command{Op: OpRevoke, Lease: 3}, false},
		{"renew this lease", Command{Op: OpKeepAlive, Lease: 3}, false},
		{"renew this lease with a shorter TTL", Command{Op: OpKeepAlive, Lease: 3, TTL: time.Second}, false},
		{"bump the revision", Command{Op: OpBumpRevision, Revision: 1}, false},
		{"compact the history", Command{Op: OpCompact, Revision: 2}, false},
		{"erase the history", Command{Op: OpEraseHistory}, false},
		{"drop the history", dropThrough(2), false},
		{"limit the history", limitHistory(1, 1), false},
		{"create a token", createToken("mine", 0, Rights{}), false},
		{"delete a token", Command{Op: OpDeleteToken, Key: "app"}, false},
	} {
		t.Run(c.name, func(t *testing.T) {
			before := s.Clone()
			r := apply(t, before, by(s, "app", c.command))[0]
			want := RefusedForbidden
			if c.allowed {
				want = NotRefused
			}
			if r.Refused != want {
				t.Errorf("the refusal is %d, want %d", r.Refused, want)
			}
			if !c.allowed && before.Hash() != s.Hash() {
				t.Error("a forbidden command changed the state")
			}
			if !c.allowed && (r.Entry.Key != "" || r.Txn != nil) {
				t.Errorf("a forbidden command returned %+v, want no entry and no transaction result", r)
			}
			if r := apply(t, before.Clone(), c.command)[0]; r.Refused == RefusedForbidden {
				t.Error("forbidden for a client with all rights")
			}
		})
	}
}

// A token must not create or delete a token with more rights than its own.
func TestTokenCannotExceedItsRights(t *testing.T) {
	s := NewState()
	some := Rights{Grants: []Grant{{Prefix: "a/", Write: true}}, Tokens: true}
	fewer := Rights{Grants: []Grant{{Prefix: "a/b", Write: true}, {Prefix: "a/"}}}
	apply(t, s, createToken("team", 0, some), createToken("admin", 0, AllRights))
	for _, c := range []struct {
		name    string
		command Command
		want    Refusal
	}{
		{"fewer rights", createToken("x1", 0, fewer), NotRefused},
		{"the same rights", createToken("x2", 0, some), NotRefused},
		{"another prefix", createToken("x3", 0, Rights{Grants: []Grant{{Prefix: "b/"}}}), RefusedForbidden},
		{"a shorter prefix", createToken("x4", 0, Rights{Grants: []Grant{{Prefix: "a"}}}), RefusedForbidden},
		{"cluster rights", createToken("x5", 0, Rights{Cluster: true}), RefusedForbidden},
		{"a name that exists", createToken("admin", 0, Rights{}), RefusedExists},
		{"delete a token with more rights", Command{Op: OpDeleteToken, Key: "admin"}, RefusedForbidden},
		{"delete a token with fewer rights", Command{Op: OpDeleteToken, Key: "x1"}, NotRefused},
		{"delete itself", Command{Op: OpDeleteToken, Key: "team"}, NotRefused},
		{"after it was deleted", createToken("x6", 0, Rights{}), RefusedForbidden},
	} {
		if r := apply(t, s, by(s, "team", c.command))[0]; r.Refused != c.want {
			t.Errorf("%s: refused %d, want %d", c.name, r.Refused, c.want)
		}
	}
}

// The new token could outlive the token that created it.
func TestExpiringTokenCannotCreateTokens(t *testing.T) {
	s := NewState()
	rights := Rights{Grants: []Grant{{Prefix: "a/", Write: true}}, Tokens: true}
	apply(t, s, createToken("admin", 0, AllRights), createToken("lasting", 0, rights), createToken("expiring", time.Hour, rights))
	for sender, want := range map[string]Refusal{"lasting": NotRefused, "expiring": RefusedForbidden} {
		create := createToken("by-"+sender, time.Minute, writes("a/"))
		if r := apply(t, s, by(s, sender, create))[0]; r.Refused != want {
			t.Errorf("a token from %s: refused %d, want %d", sender, r.Refused, want)
		}
	}
}

// An anonymous client can create the first token, which must be able to create all others forever.
// The principal of a deleted token must not get the rights of a new token with the same name.
func TestFirstAndLastToken(t *testing.T) {
	s := NewState()
	anonymous := func(c Command) Command { c.By = Anonymous; return c }
	remove := Command{Op: OpDeleteToken, Key: "admin"}
	r := apply(t, s,
		anonymous(put("k", "")),
		anonymous(createToken("weak", 0, Rights{})),
		anonymous(createToken("short", time.Hour, AllRights)),
		anonymous(createToken("admin", 0, AllRights)),
		anonymous(put("k", "")),
		anonymous(createToken("me", 0, AllRights)),
	)
	for i, want := range []Refusal{
		NotRefused, RefusedLastToken, RefusedLastToken, NotRefused, RefusedForbidden, RefusedForbidden,
	} {
		if r[i].Refused != want {
			t.Errorf("command %d: refused %d, want %d", i, r[i].Refused, want)
		}
	}
	old := by(s, "admin", put("k", ""))
	if r := apply(t, s, by(s, "admin", remove))[0]; r.Refused != RefusedLastToken {
		t.Errorf("deleting the last token that can create others: refused %d, want %d", r.Refused, RefusedLastToken)
	}
	if r := apply(t, s, by(s, "admin", limit("admin", Limits{Keys: 1})))[0]; r.Refused != RefusedLastToken {
		t.Errorf("giving that token a quota: refused %d, want %d", r.Refused, RefusedLastToken)
	}
	r = apply(t, s, remove, anonymous(put("k", "")), createToken("admin", 0, AllRights), old)
	for i, want := range []Refusal{NotRefused, RefusedForbidden, NotRefused, RefusedForbidden} {
		if r[i].Refused != want {
			t.Errorf("command %d after deleting with the secret: refused %d, want %d", i, r[i].Refused, want)
		}
	}
	if err := s.Check(); err != nil {
		t.Error(err)
	}
}

func TestTokenExpires(t *testing.T) {
	s := NewState()
	apply(t, s, createToken("short", time.Second, AllRights), createToken("long", 0, AllRights))
	if waits, _ := s.Pending(); !waits {
		t.Error("Pending does not request the advance that starts the TTL")
	}
	apply(t, s, advanceClock(1, 0, s.Applied()))
	if _, next := s.Pending(); next != 1001 {
		t.Errorf("the token expires at %d, want 1001", next)
	}
	if r := apply(t, s, advanceClock(1000, 0, s.Applied()), by(s, "short", put("k", "")))[1]; r.Refused != NotRefused {
		t.Error("the token expired too early")
	}
	r := apply(t, s, advanceClock(1001, 0, s.Applied()), by(s, "short", put("k", "")), by(s, "long", put("k", "")))
	if r[1].Refused != RefusedForbidden || r[2].Refused != NotRefused {
		t.Errorf("with the expired token: refused %d; with the other one: refused %d", r[1].Refused, r[2].Refused)
	}
	if err := s.Check(); err != nil {
		t.Error(err)
	}
}

// A token must not get results of another one that used the same idempotency key, nor its own after
// it was deleted.
func TestResultsBelongToTheirToken(t *testing.T) {
	s := NewState()
	apply(t, s, createToken("one", 0, AllRights), createToken("two", 0, AllRights))
	request := idempotent("id", put("k", "1"))
	r := apply(t, s, by(s, "one", request), by(s, "two", request), by(s, "one", request), request)
	for i, want := range []bool{false, false, true, false} {
		if r[i].Replayed != want {
			t.Errorf("the result of request %d is replayed: %v, want %v", i, r[i].Replayed, want)
		}
	}
	late := by(s, "one", request)
	if r := apply(t, s, Command{Op: OpDeleteToken, Key: "one"}, late)[1]; r.Refused != RefusedForbidden {
		t.Errorf("a retry after the token was deleted has refusal %d, want RefusedForbidden", r.Refused)
	}
}

// revocation is an action of TestModel. It revokes credentials in every possible way, and sends random commands with
// credentials from any earlier time. A command must be refused, and have no effect, if and only if its credentials were
// revoked.
func (m *machine) revocation(t *rapid.T) {
	type credentials struct {
		by      string
		checked CheckedCredentials
		until   int64 // by the state's clock
	}
	s, sent := m.state.Clone(), []credentials{{until: math.MaxInt64}}
	run := func(c Command) Result { return s.Apply(s.applied+1, &Batch{Commands: []Command{c}}, nil)[0] }
	revoke := func(at int64, which func(credentials) bool) {
		for i := range sent {
			if which(sent[i]) {
				sent[i].until = min(sent[i].until, at)
			}
		}
	}
	for i := range byte(30) {
		old, exists := s.Token("app")
		hash, overlap := [32]byte{i + 1}, rapid.SampledFrom([]int64{0, 1000, 60_000}).Draw(t, "overlap")
		switch event := rapid.IntRange(0, 6).Draw(t, "event"); {
		case !exists:
			run(Command{Op: OpCreateToken, Token: &Token{Name: "app", Hash: hash, Rights: AllRights}})
		case event == 0:
			run(Command{Op: OpDeleteToken, Key: "app"})
			revoke(0, func(c credentials) bool { return c.by != "" })
		case event == 1:
			run(Command{Op: OpUpdateToken, Key: "app", Update: &Update{Hash: hash, Overlap: time.Duration(overlap) * time.Millisecond}})
			revoke(0, func(c credentials) bool { return c.checked.Secret != 0 && c.checked.Secret != SecretID(old.Hash) })
			run(Command{Op: OpAdvanceClock, Advance: ClockAdvance{Clock: s.clock, Seen: s.applied}}) // starts the overlap
			revoke(s.clock+overlap, func(c credentials) bool { return c.checked.Secret != 0 })
		case event == 2:
			run(Command{Op: OpCredentialsChanged})
			revoke(0, func(c credentials) bool { return c.checked.Version != 0 })
		case event == 3:
			run(Command{Op: OpAdvanceClock, Advance: ClockAdvance{Clock: s.clock + 1000}})
		case event == 4:
			var file bytes.Buffer
			err := WriteSnapshot(&file, nil, s)
			if err == nil {
				_, s, err = ReadSnapshot(&file)
			}
			if err != nil {
				t.Fatal(err)
			}
		}
		if now, ok := s.Token("app"); ok { // a secret, a certificate, and the root token
			byFile := CheckedCredentials{Version: s.CredentialsVersion()}
			sent = append(sent, credentials{now.Principal, CheckedCredentials{Secret: SecretID(now.Hash)}, math.MaxInt64},
				credentials{now.Principal, byFile, math.MaxInt64}, credentials{"", byFile, math.MaxInt64})
		}
		c, with, before := m.drawCommand(t), rapid.SampledFrom(sent).Draw(t, "credentials"), s.Hash()
		if c.Op == OpAdvanceClock || c.Op == OpLimitHistory || c.Op == OpDropHistory {
			continue // clients do not send these
		}
		c.By, c.Credentials = with.by, with.checked
		r := run(c)
		refused := r.Refused == RefusedForbidden || r.Refused == RefusedStaleCredentials
		if revoked := s.clock >= with.until; refused != revoked {
			t.Fatalf("%+v, valid until %d, returned %+v at %d, want a refusal of its credentials: %v",
				c, with.until, r, s.clock, revoked)
		}
		if refused && s.Hash() != before {
			t.Fatalf("%+v changed the state, although its credentials were refused: %+v", c, r)
		}
	}
}

func setRights(name string, r Rights) Command {
	return Command{Op: OpUpdateToken, Key: name, Update: &Update{Rights: &r}}
}

func writes(prefix string) Rights { return Rights{Grants: []Grant{{Prefix: prefix, Write: true}}} }

func TestWhoMayReplaceRights(t *testing.T) {
	manager := Rights{Grants: writes("a/").Grants, Tokens: true}
	for _, c := range []struct {
		name, sender, target string
		rights               Rights
		want                 Refusal
	}{
		{"within its rights", "team", "app", writes("a/"), NotRefused},
		{"reduce itself", "team", "team", Rights{}, NotRefused},
		{"a prefix that it lacks", "team", "app", writes("b/"), RefusedForbidden},
		{"a right that it lacks", "team", "app", Rights{Cluster: true}, RefusedForbidden},
		{"raise itself", "team", "team", AllRights, RefusedForbidden},
		{"reduce a stronger token", "team", "expiring", Rights{}, RefusedForbidden},
		{"publish its keys", "team", AnonymousName, writes("a/"), RefusedForbidden},
		{"without the right tokens", "app", "app", Rights{}, RefusedForbidden},
		{"with a TTL", "expiring", "app", Rights{}, RefusedForbidden},
		{"move its own quota", "limited", "limited", writes("a/empty/"), RefusedForbidden},
		{"a token with a quota", "admin", "limited", writes("b/"), NotRefused},
		{"the creator of a token", "admin", "team", Rights{}, NotRefused},
		{"anonymous", "admin", AnonymousName, writes("a/"), NotRefused},
		{"a user", "admin", "user", writes("a/"), RefusedUserRights},
		{"reduce the last admin", "admin", "admin", manager, RefusedLastToken},
		{"keep the last admin", "admin", "admin", AllRights, NotRefused},
	} {
		t.Run(c.name, func(t *testing.T) {
			s := NewState()
			apply(t, s,
				auth(AuthChange{Op: AddUser, User: "user"}),
				createToken("admin", 0, AllRights),
				createToken("expiring", time.Hour, AllRights),
				createToken("team", 0, manager),
				createToken("limited", 0, manager),
				limit("limited", Limits{Keys: 1}),
				createToken(AnonymousName, 0, Rights{}),
			)
			apply(t, s, by(s, "team", createToken("app", 0, writes("a/app/"))))
			want := s.Tokens()
			for i := range want {
				if want[i].Name == c.target && c.want == NotRefused {
					want[i].Rights = c.rights
				}
			}

			if r := apply(t, s, by(s, c.sender, setRights(c.target, c.rights)))[0]; r.Refused != c.want {
				t.Errorf("refused %d, want %d", r.Refused, c.want)
			}
			if got := s.Tokens(); !reflect.DeepEqual(got, want) {
				t.Errorf("the tokens are\n%+v\nwant\n%+v", got, want)
			}
		})
	}
}

// A token keeps its leases and its quota, but both are subject to the new rights.
func TestReplacedRightsApplyToLeasesAndQuota(t *testing.T) {
	s := NewState()
	apply(t, s, createToken("app", 0, writes("a/1")), limit("app", Limits{Keys: 2}), put("b/1", ""), put("b/2", ""))
	renew := by(s, "app", Command{Op: OpKeepAlive, Lease: 1})
	for i, step := range []struct {
		command Command
		want    Refusal
	}{
		{by(s, "app", grant(time.Minute, 0)), NotRefused},
		{by(s, "app", putLease("a/1", 1)), NotRefused},
		{setRights("app", writes("a/")), NotRefused},
		{renew, NotRefused},
		{setRights("app", writes("b/")), NotRefused},
		{renew, RefusedForbidden},
		{by(s, "app", put("b/1", "x")), NotRefused},
		{by(s, "app", put("b/3", "")), RefusedQuota},
	} {
		if r := apply(t, s, step.command)[0]; r.Refused != step.want {
			t.Errorf("step %d: refused %d, want %d", i, r.Refused, step.want)
		}
	}
}

// A token shows its remaining time, minus the time by which the clock may lag.
func TestTokenRemaining(t *testing.T) {
	s := NewState()
	advanceTo := func(clock time.Duration) Command {
		return Command{Op: OpAdvanceClock, Advance: ClockAdvance{Clock: clock.Milliseconds(), Seen: 1}}
	}
	for i, step := range []struct {
		command Command
		want    time.Duration
	}{
		{Command{Op: OpCreateToken, Token: &Token{Name: "app", TTL: time.Hour}}, time.Hour},
		{advanceTo(time.Minute), time.Hour - 10*time.Second},
		{advanceTo(time.Hour), time.Minute},
		{Command{Op: OpUpdateToken, Key: "app", Update: &Update{Hash: [32]byte{1}}}, time.Hour},
	} {
		apply(t, s, step.command)
		if got, _ := s.Token("app"); got.Remaining != step.want {
			t.Errorf("after step %d, %v remain, want %v", i, got.Remaining, step.want)
		}
	}
}
