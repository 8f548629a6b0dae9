package httpapi

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"

	"pontoon/internal/data/kv"
	"pontoon/internal/frontend/importer"
)

func (s *tokenStore) changeAuth(changes ...kv.AuthChange) {
	for _, change := range changes {
		s.do(kv.Command{Op: kv.OpAuth, Auth: &change})
	}
}

var rootUser = []kv.AuthChange{{Op: kv.AddUser, User: kv.Root}, {Op: kv.GrantRole, User: kv.Root, Role: kv.Root}}

// An import of protected keys fails before it writes any key, unless the target already requires authentication.
func TestProtectedKeysStayProtected(t *testing.T) {
	var keys strings.Builder
	for i := range 2 * importer.MaxChunkLines {
		fmt.Fprintf(&keys, `{"key":"k%04d","value":""}`+"\n", i)
	}
	backupOf := func(s *tokenStore, by, query string) string {
		s.as(t, by, 200, "POST /v1/kv", keys.String())
		return s.as(t, by, 200, "GET /v1/kv"+query, "")
	}
	full := backupOf(newTokenStore(t, false, adminToken), "admin", "?tokens")
	keysOnly := backupOf(newTokenStore(t, false, adminToken), "admin", "")
	secretOnly := backupOf(newTokenStore(t, true), "root", "?tokens")
	noAdmin := backupOf(newTokenStore(t, true, appToken), "root", "?tokens")

	for name, row := range map[string]struct {
		call, backup string
		before       []kv.AuthChange
	}{
		"tokens that come last": {"/v1/kv?restore", full, nil},
		"declined tokens":       {"/v1/kv?restore&tokens=false", full, nil},
		"an export of keys":     {"/v1/kv?restore", keysOnly, nil},
		"only a secret":         {"/v1/kv?restore", secretOnly, nil},
		"no admin":              {"/v1/kv?restore&tokens", noAdmin, nil},
		"an existing user":      {"/v1/kv?restore", full, rootUser},
		"the admin's name":      {"/v1/kv?restore&tokens", full, []kv.AuthChange{{Op: kv.AddUser, User: "admin"}}},
		"an ordinary import":    {"/v1/kv?mode=create", full, nil},
		"an atomic restore":     {"/v1/kv?restore&atomic", secretOnly, nil},
		"a part of the store":   {"/v1/undo?restore&prefix=k1", full, nil},
	} {
		t.Run(name, func(t *testing.T) {
			s := newTokenStore(t, false)
			s.changeAuth(row.before...)
			revision := s.State.Revision()
			got := s.as(t, "", 400, "POST "+row.call, row.backup)
			if !strings.Contains(got, "allow_anonymous=true") || s.State.Revision() != revision {
				t.Errorf("revision %d after %s", s.State.Revision(), got)
			}
			s.as(t, "", 200, "POST "+row.call+"&allow_anonymous", row.backup)
			if _, written := s.State.Get("k1000"); !written {
				t.Error("with allow_anonymous, the keys were not written")
			}

			newTokenStore(t, true).as(t, "root", 200, "POST "+row.call, row.backup)
			newTokenStore(t, false, adminToken).as(t, "admin", 200, "POST "+row.call, row.backup)
		})
	}

	// The procedure for a cluster without a secret.
	s := newTokenStore(t, false, kv.Token{Name: "restorer", Rights: kv.AllRights})
	s.as(t, "restorer", 200, "POST /v1/kv?restore&tokens", full)
	s.as(t, "", 401, "GET /v1/kv/k1000", "")
	s.as(t, "admin", 200, "GET /v1/kv/k1000", "")
}

// A cluster whose anonymous token can read all keys is treated as having no authentication, as a source or as a target.
func TestPublicCluster(t *testing.T) {
	const key = `{"key":"k","value":""}` + "\n"
	public := newTokenStore(t, true)
	public.as(t, "root", 201, "POST /v1/tokens", `{"name":"anonymous","grants":[{"prefix":"","access":"read"}]}`)
	private := newTokenStore(t, true)
	private.as(t, "root", 200, "POST /v1/kv", key)
	backup := private.as(t, "root", 200, "GET /v1/kv", "")

	public.as(t, "root", 400, "POST /v1/kv?restore", backup)
	public.as(t, "root", 200, "POST /v1/kv?restore&allow_anonymous", backup)
	newTokenStore(t, false).as(t, "", 200, "POST /v1/kv?restore", public.as(t, "root", 200, "GET /v1/kv", ""))
}

// A restored user gains no rights from an existing role with the same name as one of its roles.
func TestRestoredUserGainsNoRights(t *testing.T) {
	role := func(name, prefix string) []kv.AuthChange {
		return []kv.AuthChange{{Op: kv.AddRole, Role: name}, {Op: kv.GrantPermission, Role: name, Grant: kv.Grant{Prefix: prefix}}}
	}
	old := newTokenStore(t, true)
	old.changeAuth(kv.AuthChange{Op: kv.AddUser, User: "u"})
	for _, name := range []string{"missing", "same", "wider"} {
		old.changeAuth(append(role(name, "a/"), kv.AuthChange{Op: kv.GrantRole, User: "u", Role: name})...)
	}

	s := newTokenStore(t, true)
	s.changeAuth(append(role("same", "a/"), role("wider", "a")...)...)
	s.as(t, "root", 200, "POST /v1/kv?restore&tokens", old.as(t, "root", 200, "GET /v1/kv?tokens", ""))
	if user, _ := s.Token("u"); strings.Join(user.Roles, " ") != "missing same" {
		t.Errorf("the user has the roles %q", user.Roles)
	}
}

// newOpenStore returns a member with a secret and --insecure.
func newOpenStore(t *testing.T, tokens ...kv.Token) *tokenStore {
	s := newTokenStore(t, true, tokens...)
	s.access.Open = true
	return s
}

// While a cluster is migrating to TLS, creating the first token does not lock out clients without a token.
func TestFirstTokenMustBeAnonymous(t *testing.T) {
	s := newOpenStore(t)
	if got := s.as(t, "root", 400, "POST /v1/tokens", `{"name":"web"}`); !strings.Contains(got, "token create anonymous") {
		t.Errorf("the refusal is %s, want the command that creates anonymous", got)
	}
	s.as(t, "root", 201, "POST /v1/tokens", `{"name":"anonymous"}`)
	s.as(t, "root", 201, "POST /v1/tokens", `{"name":"web"}`)
	newOpenStore(t, adminToken).as(t, "root", 201, "POST /v1/tokens", `{"name":"web"}`)
}

// A write that follows the first token in the log succeeds if, and only if, that token gives everyone all rights.
func TestWriteDuringFirstToken(t *testing.T) {
	for name, want := range map[string]int{kv.AnonymousName: 201, "admin": 503} {
		s := newOpenStore(t)
		s.OnAccepted = func() {
			s.OnAccepted = func() {}
			s.do(kv.Command{Op: kv.OpCreateToken, Token: &kv.Token{Name: name, Rights: kv.AllRights}})
		}
		if a := ask(t, s, "PUT", "/v1/kv/k", "v"); a.Status != want {
			t.Errorf("after the token %s was created, the write returned %d %s, want %d", name, a.Status, a.Body, want)
		}
	}
}

// With --insecure, a backup of protected keys is accepted only if the cluster already requires tokens.
func TestRestoreIntoOpenCluster(t *testing.T) {
	source := newTokenStore(t, false, adminToken)
	source.as(t, "admin", 201, "PUT /v1/kv/k", "v")
	backup := source.as(t, "admin", 200, "GET /v1/kv?tokens", "")

	s := newOpenStore(t)
	s.as(t, "root", 400, "POST /v1/kv?restore", backup)
	s.as(t, "root", 201, "POST /v1/tokens", `{"name":"anonymous"}`)
	s.as(t, "root", 200, "POST /v1/kv?restore&tokens", backup)
	if a := ask(t, s, "GET", "/v1/kv/k", ""); a.Status != 401 {
		t.Errorf("after the restore, a read without a token returned %d, want 401", a.Status)
	}
}

// A restore omits a token that would open a secured cluster, says so, and restores the other tokens.
func TestRestoreKeepsClusterClosed(t *testing.T) {
	for name, x := range map[string]struct {
		rights kv.Rights
		role   string
		opens  bool
	}{
		"all rights":        {rights: kv.AllRights, opens: true},
		"writes all keys":   {rights: writerToken.Rights, opens: true},
		"changes members":   {rights: kv.Rights{Cluster: true}, opens: true},
		"manages tokens":    {rights: kv.Rights{Tokens: true}, opens: true},
		"has the role root": {role: kv.Root, opens: true},
		"reads all keys":    {rights: kv.Rights{Grants: []kv.Grant{{}}}},
		"writes one folder": {rights: kv.Rights{Grants: []kv.Grant{{Prefix: "inbox/", Write: true}}}},
	} {
		t.Run(name, func(t *testing.T) {
			source := newTokenStore(t, true, kv.Token{Name: kv.AnonymousName, Rights: x.rights}, writerToken)
			if x.role != "" {
				source.changeAuth(kv.AuthChange{Op: kv.GrantRole, User: kv.AnonymousName, Role: x.role})
			}
			source.as(t, "root", 201, "PUT /v1/kv/k", "v")
			backup := source.as(t, "root", 200, "GET /v1/kv?tokens", "")

			check := func(s *tokenStore, by, query string, wantOmitted bool) {
				t.Helper()
				result := s.as(t, by, 200, "POST /v1/kv?restore"+query, backup)
				s.as(t, "writer", 200, "GET /v1/kv/k", "")
				_, exists := s.Token(kv.AnonymousName)
				isReported := strings.Contains(result, `{"name":"anonymous","reason":"everyone would get`)
				if exists == wantOmitted || isReported != wantOmitted {
					t.Errorf("restore%s as %s returned %s, and anonymous exists: %t; want it omitted and reported: %t",
						query, by, result, exists, wantOmitted)
				}
			}
			withSecret := newTokenStore(t, true)
			check(withSecret, "root", "", x.opens)
			check(withSecret, "root", "&tokens&allow_anonymous", false) // follows the advice
			check(newTokenStore(t, false, adminToken), "admin", "&tokens", x.opens)
			check(newOpenStore(t), "root", "&allow_anonymous", false)
		})
	}
}

// A restore into a cluster that checks passwords keeps only those that the backup's cluster has checked too.
func TestRestoreDropsUncheckedPasswords(t *testing.T) {
	for _, row := range []struct{ sourceChecks, targetChecks, wantPassword bool }{
		{false, true, false},
		{false, false, true},
		{true, true, true},
	} {
		source := newTokenStore(t, true)
		source.changeAuth(kv.AuthChange{Op: kv.AddUser, User: "u", Salt: "salt", Bcrypt: "hash", Require: row.sourceChecks})
		backup := source.as(t, "root", 200, "GET /v1/kv?tokens", "")

		s := newTokenStore(t, false)
		if row.targetChecks {
			s = newTokenStore(t, false, adminToken)
		}
		result := s.as(t, "admin", 200, "POST /v1/kv?restore&tokens", backup)
		user, exists := s.Token("u")
		isReported := strings.Contains(result, `"no_password":["u"]`)
		if !exists || (user.Bcrypt != "") != row.wantPassword || isReported == row.wantPassword {
			t.Errorf("%+v: the restore returned %s and created %+v", row, result, user)
		}
	}
}

// A password that was set while the cluster had no authentication works once the cluster has a secret. A restore keeps
// it only in that case, also in a cluster that awaits the restore.
func TestRestoreKeepsPasswordsThatASecretAccepts(t *testing.T) {
	for _, row := range []struct{ hadSecret, awaited bool }{{false, false}, {true, false}, {false, true}, {true, true}} {
		synctest.Test(t, func(t *testing.T) {
			source := newTokenStore(t, row.hadSecret)
			source.changeAuth(kv.AuthChange{Op: kv.AddUser, User: "u", Salt: "salt", Hash: [32]byte{1}, Bcrypt: "hash"})
			source.do(put("k", "v"))
			backup := source.as(t, "root", 200, "GET /v1/kv?tokens", "")

			s := newTokenStore(t, true)
			if row.awaited {
				s = newClosedStore(t)
			}
			result := s.as(t, "root", 200, "POST /v1/kv?restore&tokens", backup)
			user, exists := s.Token("u")
			if !exists || (user.Bcrypt != "") != row.hadSecret {
				t.Errorf("%+v: the restore returned %s and created %+v", row, result, user)
			}
		})
	}
}
