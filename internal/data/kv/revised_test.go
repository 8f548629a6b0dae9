package kv

import (
	"fmt"
	"testing"
	"time"
)

// revised returns c as a cluster of level 2 proposes it at the given time.
func revised(wall int64, c Command) Command {
	c.Wall = wall
	return *c.AtLevel(RevisedLevel)
}

func deleteToken(name string) Command { return Command{Op: OpDeleteToken, Key: name} }

func changeUser(a AuthChange) Command { return Command{Op: OpAuth, Auth: &a} }

// The encoding of a revised command is part of the log format.
func TestRevisedCommandFormat(t *testing.T) {
	c := Command{Op: OpKeepAlive, Lease: 7}
	for level, want := range map[int]string{1: "060007", 2: "460007"} {
		proposed := c.AtLevel(level)
		encoded := AppendCommand(nil, proposed)
		if got := fmt.Sprintf("%x", encoded[:3]); got != want || proposed.Level() != level {
			t.Errorf("at level %d, the command begins with %s and needs level %d, want %s", level, got, proposed.Level(), want)
		}

		var b Batch
		if err := DecodeBatch(AppendBatch(nil, 0, 0, 0, encoded), &b); err != nil {
			t.Fatal(err)
		}
		if got := b.Commands[0]; got.Op != OpKeepAlive || got.Revised != proposed.Revised {
			t.Errorf("at level %d, the decoded command is %+v, want %+v", level, got, proposed)
		}
	}
}

// At level 2, a user may renew another client's lease if it may write all of the lease's keys.
func TestUserRenewsLeaseOfAnother(t *testing.T) {
	s := NewState()
	apply(t, s, createToken("owner", 0, writes("")), createToken("token", 0, writes("a/")), createToken("user", 0, writes("a/")),
		changeUser(AuthChange{Op: SetPassword, User: "user"}))
	const shared, private = 1, 2
	apply(t, s, by(s, "owner", grant(time.Hour, 0)), by(s, "owner", grant(time.Hour, 0)),
		putLease("a/1", shared), putLease("a/2", private), putLease("b/2", private))

	renew := Command{Op: OpKeepAlive, Lease: shared}
	for name, row := range map[string]struct {
		command Command
		want    Refusal
	}{
		"a renewal":          {revised(1, by(s, "user", renew)), NotRefused},
		"at level 1":         {by(s, "user", renew), RefusedForbidden},
		"by a token":         {revised(1, by(s, "token", renew)), RefusedForbidden},
		"with another key":   {revised(1, by(s, "user", Command{Op: OpKeepAlive, Lease: private})), RefusedForbidden},
		"with a new TTL":     {revised(1, by(s, "user", Command{Op: OpKeepAlive, Lease: shared, TTL: time.Second})), RefusedForbidden},
		"of a missing lease": {revised(1, by(s, "user", Command{Op: OpKeepAlive, Lease: 9})), RefusedNoLease},
	} {
		if got := apply(t, s.Clone(), row.command)[0].Refused; got != row.want {
			t.Errorf("%s has the refusal %d, want %d", name, got, row.want)
		}
	}
}

// However a token ends, a later one with its name knows when, even after a snapshot or a backup.
func TestRevocationOutlivesToken(t *testing.T) {
	const wall = 5000
	advance := func(clock int64) Command {
		return Command{Op: OpAdvanceClock, Advance: ClockAdvance{Clock: clock, Wall: wall, Seen: 99}}
	}
	for name, row := range map[string]struct {
		end  []Command
		want int64
	}{
		"deleted":         {[]Command{revised(wall, deleteToken("web"))}, wall},
		"deleted as user": {[]Command{revised(wall, changeUser(AuthChange{Op: DeleteUser, User: "web"}))}, wall},
		"expired":         {[]Command{advance(1), advance(time.Hour.Milliseconds())}, wall},
		"at level 1":      {[]Command{deleteToken("web")}, 0},
	} {
		s := NewState()
		apply(t, s, revised(1, createToken("web", time.Minute, Rights{})))
		apply(t, s, row.end...)
		_, s = restore(t, snapshot(t, nil, s))
		apply(t, s, revised(9000, createToken("web", 0, Rights{})))

		restored := NewState()
		s.SaveTokens(&AllRights, 0, func(_ string, data []byte) {
			saved, err := DecodeToken(data)
			if err != nil {
				t.Fatal(err)
			}
			apply(t, restored, revised(9000, Command{Op: OpRestoreTokens, Saved: []SavedToken{saved}}))
		})
		for _, state := range []*State{s, restored} {
			if web, exists := state.Token("web"); !exists || web.Revoked != row.want {
				t.Errorf("%s: the new token is %+v, want one with Revoked %d", name, web, row.want)
			}
		}
	}
}

// Commands of level 1 record no revocations, because they would change the checksum.
func TestLevelOneRecordsNoRevocations(t *testing.T) {
	s := NewState()
	apply(t, s, createToken("a", time.Second, Rights{}), createToken("b", 0, Rights{}), deleteToken("b"))
	for _, clock := range []int64{1, 9000} {
		apply(t, s, Command{Op: OpAdvanceClock, Advance: ClockAdvance{Clock: clock, Wall: clock, Seen: 99}})
	}
	if len(s.Tokens()) != 0 || s.tokens.revoked.byName.Len() != 0 {
		t.Errorf("the state has the tokens %v and the revocations %q, want none", s.Tokens(), s.tokens.revoked.byName.Keys())
	}
}

// At the limit, the earliest revocation is forgotten, unless its name is in use.
func TestRevocationsAreLimited(t *testing.T) {
	ts := newTokens()
	ts.set(token{Token: Token{Name: "0"}})
	for i := range maxRevocations + 1 {
		ts.revoke(fmt.Sprint(i), int64(i))
	}
	_, keepsUsed := ts.revoked.byName.Get("0")
	_, keepsUnused := ts.revoked.byName.Get("1")
	if n := ts.revoked.byName.Len(); n != maxRevocations || !keepsUsed || keepsUnused {
		t.Errorf("%d revocations remain, with the used name: %t, and with the earliest unused one: %t", n, keepsUsed, keepsUnused)
	}
}

// A password that etcd never checked becomes valid only through AuthEnable, as in etcd.
func TestUncheckedPasswordIsDropped(t *testing.T) {
	for name, row := range map[string]struct {
		command Command
		kept    bool
	}{
		"AuthEnable":               {revised(1, changeUser(AuthChange{Op: AuthEnable})), true},
		"AuthEnable with a secret": {revised(1, changeUser(AuthChange{Op: AuthEnable, Require: true})), false},
		"a change with a secret":   {revised(1, changeUser(AuthChange{Op: AddRole, Role: "r", Require: true})), false},
		"the first token":          {revised(1, createToken("app", 0, Rights{})), false},
		"restored tokens":          {revised(1, Command{Op: OpRestoreTokens, Saved: []SavedToken{{Token: Token{Name: "app"}}}}), false},
		"at level 1":               {createToken("app", 0, Rights{}), true},
	} {
		s := NewState()
		apply(t, s, changeUser(AuthChange{Op: AddUser, User: Root, Salt: "salt", Bcrypt: "hash"}),
			changeUser(AuthChange{Op: GrantRole, User: Root, Role: Root}), row.command)
		if root, _ := s.Token(Root); !s.NeedsToken() || (root.Bcrypt != "") != row.kept {
			t.Errorf("after %s, tokens are required: %t, and the user is %+v; want the password kept: %t",
				name, s.NeedsToken(), root, row.kept)
		}
	}
}
