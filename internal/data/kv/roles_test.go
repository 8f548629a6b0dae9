package kv

import (
	"fmt"
	"slices"
	"testing"

	"pgregory.net/rapid"

	"pontoon/internal/data/record"
)

// Searching the grants of roles gives the same results as trying each grant.
func TestRolesMatchTheirGrants(t *testing.T) {
	key := rapid.StringMatching(`[ab\x00]{0,3}`)
	grant := rapid.Custom(func(t *rapid.T) Grant {
		g := Grant{Prefix: key.Draw(t, "prefix"), End: key.Draw(t, "end"), Write: rapid.Bool().Draw(t, "write")}
		g.WriteOnly = g.Write && rapid.Bool().Draw(t, "write only")
		return g
	})
	rapid.Check(t, func(t *rapid.T) {
		user := Rights{Grants: rapid.SliceOfN(grant, 0, 1).Draw(t, "own")}
		for _, grants := range rapid.SliceOfN(rapid.SliceOfN(grant, 0, 4), 0, 3).Draw(t, "roles") {
			user.roles = append(user.roles, newRoleGrants(grants))
		}
		plain := Rights{Grants: user.AllGrants()}
		span := record.Span{Start: key.Draw(t, "start"), End: key.Draw(t, "end")}
		for _, write := range []bool{false, true} {
			if got, want := user.Allows(span, write), plain.Allows(span, write); got != want {
				t.Errorf("Allows(%q, %t) is %t, want %t", span, write, got, want)
			}
		}
		if user.CanWrite() != plain.CanWrite() || !slices.Equal(user.Readable(), plain.Readable()) {
			t.Errorf("CanWrite or Readable differs for the grants %+v", plain.Grants)
		}
	})
}

// withPermissions returns a state in which the user "app" may write n prefixes, and a put to the last of them.
func withPermissions(t testing.TB, n int) (*State, *Command) {
	s := NewClusterState()
	changes := []AuthChange{{Op: AddUser, User: "app"}, {Op: AddRole, Role: "team"}, {Op: GrantRole, User: "app", Role: "team"}}
	for i := range n {
		changes = append(changes, AuthChange{Op: GrantPermission, Role: "team", Grant: Grant{Prefix: fmt.Sprint(i, "/"), Write: true}})
	}
	for _, change := range changes {
		apply(t, s, Command{Op: OpAuth, Auth: &change})
	}
	app, _ := s.Token("app")
	return s, &Command{Op: OpPut, Key: fmt.Sprint(n-1, "/key"), By: app.Principal}
}

func TestUsersShareTheGrantsOfRoles(t *testing.T) {
	s, put := withPermissions(t, MaxRoleGrants)
	app, _ := s.Token("app")
	if len(app.Rights.Grants) != 0 || len(app.Rights.AllGrants()) != MaxRoleGrants || !s.Allowed(put) {
		t.Fatalf("the user has %d copied grants of %d, want none, and the right to put", len(app.Rights.Grants), MaxRoleGrants)
	}

	revoke := AuthChange{Op: RevokePermission, Role: "team", Grant: Grant{Prefix: fmt.Sprint(MaxRoleGrants-1, "/")}}
	apply(t, s, Command{Op: OpAuth, Auth: &revoke})
	if s.Allowed(put) {
		t.Error("the put is allowed after its permission was revoked")
	}
}

func BenchmarkAllowed(b *testing.B) {
	for _, n := range []int{1, MaxRoleGrants} {
		b.Run(fmt.Sprint(n, " permissions"), func(b *testing.B) {
			s, put := withPermissions(b, n)
			for b.Loop() {
				s.Allowed(put)
			}
		})
	}
}
