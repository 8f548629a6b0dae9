package kv

import (
	"reflect"
	"slices"
	"testing"
	"time"

	"pgregory.net/rapid"

	"pontoon/internal/data/record"
)

func auth(a AuthChange) Command { return Command{Op: OpAuth, Auth: &a, By: Anonymous} }

// withUsers returns a state with the users root and app. The role of app has the grants.
func withUsers(t *testing.T, grants ...Grant) *State {
	s := NewState()
	changes := []AuthChange{
		{Op: AddUser, User: Root, Salt: "s", Hash: [32]byte{1}}, {Op: GrantRole, User: Root, Role: Root},
		{Op: AddUser, User: "App @1"}, {Op: AddRole, Role: "r"}, {Op: GrantRole, User: "App @1", Role: "r"},
	}
	for _, g := range grants {
		changes = append(changes, AuthChange{Op: GrantPermission, Role: "r", Grant: g})
	}
	for _, a := range changes {
		if r := apply(t, s, auth(a))[0]; r.Refused != NotRefused || !r.Changed {
			t.Fatalf("%+v returned %+v, want it to be accepted as a change", a, r)
		}
	}
	return s
}

// Allows agrees with a check of each key.
func TestAllowsMatchesEachKey(t *testing.T) {
	keys := []string{"", "a", "a\x00", "aa", "ab", "b", "b\x00", "ba", "c", "\xff", "\xff\xff"}
	starts, ends := []string{"", "a", "aa", "b", "\xff"}, []string{"", NoEnd, "a\x00", "ab", "b", "b\x00", "c"}
	key, end := rapid.SampledFrom(starts), rapid.SampledFrom(ends)
	rapid.Check(t, func(t *rapid.T) {
		r := Rights{Grants: rapid.SliceOfN(rapid.Custom(func(t *rapid.T) Grant {
			kind := rapid.IntRange(0, 2).Draw(t, "kind")
			return Grant{Prefix: key.Draw(t, "key"), End: end.Draw(t, "end"), Write: kind > 0, WriteOnly: kind == 2}
		}), 0, 4).Draw(t, "grants")}
		for _, from := range starts {
			for _, to := range ends {
				span := (&Grant{Prefix: from, End: to}).Span()
				for _, access := range []Access{Reading, Writing} {
					write := access == Writing
					want := !slices.ContainsFunc(keys, func(key string) bool { return span.Contains(key) && !r.allowsKey(key, write) })
					if got := r.Allows(span, access); !span.Empty() && got != want {
						t.Errorf("Allows(%q, %v) = %v", span, write, got)
					}
				}
			}
		}
	})
}

func (r *Rights) allowsKey(key string, write bool) bool {
	return slices.ContainsFunc(r.Grants, func(g Grant) bool {
		return g.Span().Contains(key) && ((write && g.Write) || (!write && !g.WriteOnly))
	})
}

func TestRolesGiveAndTakeRights(t *testing.T) {
	s := withUsers(t, Grant{Prefix: "a", End: "c", Write: true}, Grant{Prefix: "w", Write: true, WriteOnly: true})
	if s.NeedsToken() {
		t.Error("adding users has enabled authentication")
	}
	apply(t, s, auth(AuthChange{Op: AuthEnable}))
	allowed := func(s *State, c Command) bool { return s.Allowed(new(by(s, "App @1", c))) }
	for _, tt := range []struct {
		name    string
		command Command
		want    bool
	}{
		{"put a key in its range", put("b", ""), true},
		{"put a write-only key", put("w1", ""), true},
		{"put the key at the end of its range", put("c", ""), false},
		{"test for a write-only key", Command{Op: OpPut, Key: "w1", If: Precondition{Kind: CheckExists}}, false},
		{"read a write-only key", then(TxnOp{Op: OpGet, Span: record.SingleKey("w1")}), false},
		{"add a role", auth(AuthChange{Op: AddRole, Role: "x"}), false},
	} {
		if got := allowed(s, tt.command); got != tt.want {
			t.Errorf("the user may %s: %v, want %v", tt.name, got, tt.want)
		}
	}
	for _, a := range []AuthChange{
		{Op: RevokePermission, Role: "r", Grant: Grant{Prefix: "a", End: "c"}},
		{Op: GrantPermission, Role: "r", Grant: Grant{Prefix: "a", End: "c"}},
		{Op: RevokeRole, User: "App @1", Role: "r"}, {Op: DeleteRole, Role: "r"}, {Op: DeleteUser, User: "App @1"},
	} {
		changed, before := s.Clone(), s.Hash()
		apply(t, changed, by(s, Root, auth(a)))
		if allowed(changed, put("b", "")) {
			t.Errorf("after %+v, the user may still put b, want it to be forbidden", a)
		}
		if changed.Hash() == before {
			t.Errorf("after %+v, the hash is the same, want a new one", a)
		}
		if !allowed(s, put("b", "")) || s.Hash() != before {
			t.Errorf("%+v on a clone changed the rights or the hash of the original state", a)
		}
	}
	if _, isToken := s.Token(RolePrefix + "r"); isToken || len(s.Tokens()) != 2 || !slices.Equal(s.Roles(), []string{"r"}) {
		t.Errorf("the tokens are %+v and the roles %q (r is also a token: %v), want two users and only the role r",
			s.Tokens(), s.Roles(), isToken)
	}
}

func TestRefusedAuthChanges(t *testing.T) {
	s := withUsers(t)
	apply(t, s, createToken("quota", 0, Rights{}), limit("quota", Limits{Keys: 1}), createToken("ops", 0, Rights{Tokens: true}))
	for _, c := range []struct {
		by      string
		command Command
		want    Refusal
	}{
		{Root, auth(AuthChange{Op: AddUser, User: "quota"}), RefusedExists},
		{Root, auth(AuthChange{Op: DeleteUser, User: RolePrefix + "r"}), RefusedNoUser},
		{Root, auth(AuthChange{Op: GrantRole, User: Root, Role: "none"}), RefusedNoRole},
		{Root, auth(AuthChange{Op: DeleteUser, User: Root}), RefusedLastToken},
		{Root, auth(AuthChange{Op: RevokeRole, User: Root, Role: Root}), RefusedLastToken},
		{Root, auth(AuthChange{Op: DeleteRole, Role: Root}), RefusedLastToken},
		{Root, Command{Op: OpDeleteToken, Key: Root}, RefusedLastToken},
		{Root, auth(AuthChange{Op: ConvertPassword, User: Root, Salt: "former"}), RefusedCondition},
		{Root, auth(AuthChange{Op: GrantRole, User: "quota", Role: "r"}), RefusedUserQuota},
		{Root, limit("App @1", Limits{Keys: 1}), RefusedUserQuota},
		{"ops", auth(AuthChange{Op: GrantRole, User: "ops", Role: Root}), RefusedForbidden},
		{"ops", Command{Op: OpUpdateToken, Key: "App @1", Update: &Update{Hash: [32]byte{1}}}, RefusedForbidden},
		{"ops", Command{Op: OpDeleteToken, Key: "App @1"}, RefusedForbidden},
	} {
		if r := apply(t, s, by(s, c.by, c.command))[0]; r.Refused != c.want || r.Changed {
			t.Errorf("%s, op %d, %+v: %+v, want %d", c.by, c.command.Op, c.command.Auth, r, c.want)
		}
	}
}

// Authentication cannot be enabled until there is a root user with the root role, who could disable it again.
func TestAuthEnableNeedsRoot(t *testing.T) {
	s := NewState()
	for _, step := range []struct {
		change AuthChange
		want   Refusal
	}{
		{AuthChange{Op: AddUser, User: "other"}, RefusedNoUser},
		{AuthChange{Op: AddUser, User: Root}, RefusedCondition},
		{AuthChange{Op: GrantRole, User: Root, Role: Root}, NotRefused},
	} {
		got := apply(t, s, auth(step.change), auth(AuthChange{Op: AuthEnable}))[1].Refused
		if got != step.want || s.NeedsToken() != (step.want == NotRefused) {
			t.Errorf("after %+v, the refusal is %d (enabled: %v), want %d", step.change, got, s.NeedsToken(), step.want)
		}
	}
}

// The anonymous user can be deleted, and its roles can be changed, but it cannot be added or given a password.
func TestChangesToAnonymousUser(t *testing.T) {
	for op := AddUser; op <= RevokeRole; op++ {
		c := auth(AuthChange{Op: op, User: AnonymousName})
		want := op == DeleteUser || op == GrantRole || op == RevokeRole
		if err := c.Validate(); (err == nil) != want {
			t.Errorf("validating change %d returned %v, want it to be valid: %v", op, err, want)
		}
	}
}

// A full store rejects new users, roles and permissions, but rights can still be revoked.
func TestGrowthOfAuthChanges(t *testing.T) {
	for op := AuthEnable; op <= RevokePermission; op++ {
		c := auth(AuthChange{Op: op})
		want := op == AddUser || op == AddRole || op == GrantPermission
		if got := c.Grows(); got != want {
			t.Errorf("change %d needs more memory: %v, want %v", op, got, want)
		}
	}
}

// Clients keep their leases when authentication is enabled, but cannot use each other's.
func TestLeaseFromBeforeAuthentication(t *testing.T) {
	s := withUsers(t, Grant{Prefix: "a/", Write: true})
	lease := Command{Op: OpGrant, TTL: time.Hour, By: Anonymous}
	apply(t, s, lease, lease, putLease("a/1", 1), putLease("b/1", 2), auth(AuthChange{Op: AuthEnable}))
	for id, want := range map[int64]bool{1: true, 2: false} {
		if got := s.Allowed(new(by(s, "App @1", Command{Op: OpKeepAlive, Lease: id}))); got != want {
			t.Errorf("may renew lease %d: %v", id, got)
		}
	}
}

func TestBackupContainsUsers(t *testing.T) {
	for _, op := range []AuthOp{AuthEnable, AuthDisable} {
		s := withUsers(t, Grant{Prefix: "a", End: "c", Write: true, WriteOnly: true})
		apply(t, s, auth(AuthChange{Op: op}))
		restore := Command{Op: OpRestoreTokens, By: Anonymous, If: Precondition{Kind: CheckAbsent}}
		s.SaveTokens(&AllRights, 0, func(_ string, data []byte) {
			saved, err := DecodeToken(data)
			if err != nil {
				t.Fatal(err)
			}
			restore.Saved = append(restore.Saved, saved)
		})
		restored := NewState()
		apply(t, restored, restore)
		got, want := restored.Tokens(), s.Tokens()
		for i := range got {
			got[i].Principal = want[i].Principal
		}
		if !reflect.DeepEqual(got, want) {
			t.Errorf("the restored users are %+v, want %+v", got, want)
		}
		if got, want := restored.NeedsToken(), op == AuthEnable; got != want {
			t.Errorf("the restored state requires tokens: %v, want %v", got, want)
		}
		s.SaveTokens(&Rights{Grants: AllRights.Grants, Tokens: true}, 0, func(name string, _ []byte) {
			t.Errorf("a client without all rights gets %s", name)
		})
	}
}
