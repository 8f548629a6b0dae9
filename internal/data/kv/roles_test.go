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
		for _, access := range []Access{Reading, Writing} {
			if got, want := user.Allows(span, access), plain.Allows(span, access); got != want {
				t.Errorf("Allows(%q, %v) is %t, want %t", span, access, got, want)
			}
		}
		if user.CanWrite() != plain.CanWrite() || !slices.Equal(user.Readable(), plain.Readable()) {
			t.Errorf("CanWrite or Readable differs for the grants %+v", plain.Grants)
		}
	})
}

// withPermissions returns a state in which the user "app" may write n prefixes, and a put to the last of them. The
// permissions are divided among the roles "team0", "team1" and so on.
func withPermissions(t testing.TB, n, roles int) (*State, *Command) {
	s := NewClusterState()
	role := func(i int) string { return fmt.Sprint("team", i%roles) }
	changes := []AuthChange{{Op: AddUser, User: "app"}}
	for i := range roles {
		changes = append(changes, AuthChange{Op: AddRole, Role: role(i)}, AuthChange{Op: GrantRole, User: "app", Role: role(i)})
	}
	for i := range n {
		changes = append(changes, AuthChange{Op: GrantPermission, Role: role(i), Grant: Grant{Prefix: fmt.Sprint(i, "/"), Write: true}})
	}
	for _, change := range changes {
		apply(t, s, Command{Op: OpAuth, Auth: &change})
	}
	app, _ := s.Token("app")
	return s, &Command{Op: OpPut, Key: fmt.Sprint(n-1, "/key"), By: app.Principal}
}

func TestUsersShareTheGrantsOfRoles(t *testing.T) {
	s, put := withPermissions(t, MaxRoleGrants, 1)
	app, _ := s.Token("app")
	if len(app.Rights.Grants) != 0 || len(app.Rights.AllGrants()) != MaxRoleGrants || !s.Allowed(put) {
		t.Fatalf("the user has %d copied grants of %d, want none, and the right to put", len(app.Rights.Grants), MaxRoleGrants)
	}

	revoke := AuthChange{Op: RevokePermission, Role: "team0", Grant: Grant{Prefix: fmt.Sprint(MaxRoleGrants-1, "/")}}
	apply(t, s, Command{Op: OpAuth, Auth: &revoke})
	if s.Allowed(put) {
		t.Error("the put is allowed after its permission was revoked")
	}
}

func TestRolesAreLookedUpOnce(t *testing.T) {
	allocations := func(roles int) float64 {
		s, put := withPermissions(t, MaxRoles, roles)
		return testing.AllocsPerRun(10, func() { s.Allowed(put) })
	}
	if one, many := allocations(1), allocations(MaxRoles); many > one {
		t.Errorf("a check allocates %v times with %d roles, and %v times with one", many, MaxRoles, one)
	}
}

// A change of rights takes effect at once in its own state, and never in a clone, whichever is asked first.
func TestChangeOfRolesStaysInItsState(t *testing.T) {
	for name, change := range map[string]AuthChange{
		"revoke the permission": {Op: RevokePermission, Role: "team1", Grant: Grant{Prefix: "1/"}},
		"revoke the role":       {Op: RevokeRole, User: "app", Role: "team1"},
		"delete the role":       {Op: DeleteRole, Role: "team1"},
	} {
		for _, asksCloneFirst := range []bool{false, true} {
			s, put := withPermissions(t, 2, 2) // a role loses its only permission
			clone := s.Clone()
			apply(t, s, Command{Op: OpAuth, Auth: &change})
			if err := s.Check(); err != nil {
				t.Errorf("%s: %v", name, err)
			}
			if asksCloneFirst && !clone.Allowed(put) {
				t.Errorf("%s: the clone has lost the right", name)
			}
			if s.Allowed(put) {
				t.Errorf("%s: the put is still allowed", name)
			}
			if !clone.Allowed(put) {
				t.Errorf("%s: the clone has lost the right", name)
			}
		}
	}
}

func BenchmarkAllowed(b *testing.B) {
	for _, size := range []struct{ permissions, roles int }{{1, 1}, {MaxRoleGrants, 1}, {MaxRoleGrants, MaxRoles}} {
		b.Run(fmt.Sprint(size.permissions, " permissions in ", size.roles, " roles"), func(b *testing.B) {
			s, put := withPermissions(b, size.permissions, size.roles)
			for b.Loop() {
				s.Allowed(put)
			}
		})
	}
}
