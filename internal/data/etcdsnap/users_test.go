package etcdsnap

import (
	"bytes"
	"os"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/authpb"

	"pontoon/internal/data/kv"
)

func TestInvalidPermissionsGrantNothing(t *testing.T) {
	role := &authpb.Role{Name: []byte("app"), KeyPermission: []*authpb.Permission{
		{PermType: authpb.Permission_READWRITE},
		{PermType: authpb.Permission_READWRITE, RangeEnd: []byte("z")},
		{PermType: authpb.Permission_READWRITE, Key: []byte("z"), RangeEnd: []byte("a")},
		{PermType: 7, Key: []byte("a"), RangeEnd: []byte("z")},
		{Key: []byte("a"), RangeEnd: []byte("b")},
	}}
	s, err := Read(create(t, func(w *fixture) { w.add(roleBucket, role.Name, role) }), Limits{})
	if err != nil {
		t.Fatal(err)
	}
	if grants, _ := s.Role("app"); len(grants) != 1 || grants[0] != (kv.Grant{Prefix: "a"}) {
		t.Errorf("the role has the grants %+v", grants)
	}
}

// Reserved names are refused. Otherwise, the roles of an etcd user named anonymous would apply to every client without
// credentials.
func TestReservedUserNamesAreRefused(t *testing.T) {
	for _, name := range []string{kv.AnonymousName, kv.RolePrefix + "app"} {
		user := &authpb.User{Name: []byte(name)}
		_, err := Read(create(t, func(w *fixture) { w.add(userBucket, user.Name, user) }), Limits{})
		if err == nil || !strings.Contains(err.Error(), "reserved") {
			t.Errorf("with the user %q, Read returned %v, want an error about the reserved name", name, err)
		}
	}
}

// A snapshot records that its cluster required authentication, even if it cannot contain the credentials.
func TestAuthenticationIsRecorded(t *testing.T) {
	createToken := kv.Command{Op: kv.OpCreateToken, Token: &kv.Token{Name: "app", TTL: time.Hour}}
	makeUser := kv.Command{Op: kv.OpAuth, Auth: &kv.AuthChange{Op: kv.GrantRole, User: "app", Role: kv.Root}}
	addRoot := kv.Command{Op: kv.OpAuth, Auth: &kv.AuthChange{Op: kv.AddUser, User: kv.Root}}
	grantRoot := kv.Command{Op: kv.OpAuth, Auth: &kv.AuthChange{Op: kv.GrantRole, User: kv.Root, Role: kv.Root}}
	for name, row := range map[string]struct {
		commands                      []kv.Command
		secret, required, needsSecret bool
	}{
		"disabled":        {commands: []kv.Command{addRoot, grantRoot}},
		"a secret":        {secret: true, required: true, needsSecret: true},
		"a token":         {commands: []kv.Command{createToken}, required: true, needsSecret: true},
		"a user with TTL": {commands: []kv.Command{createToken, makeUser}, required: true, needsSecret: true},
		"root":            {commands: []kv.Command{addRoot, grantRoot}, secret: true, required: true},
	} {
		t.Run(name, func(t *testing.T) {
			s := kv.NewClusterState()
			s.Apply(1, &kv.Batch{Commands: row.commands}, nil)
			file, err := New(s, row.secret, func() error { return nil })
			if err != nil {
				t.Fatal(err)
			}
			var content bytes.Buffer
			if err := file.Write(&content); err != nil {
				t.Fatal(err)
			}
			path := save(t, content.Bytes())
			if _, err := Read(path, Limits{NoSecret: true}); (err != nil) != row.needsSecret {
				t.Errorf("without a secret: %v", err)
			}

			f, err := os.Open(path)
			if err != nil {
				t.Fatal(err)
			}
			b, err := ReadBackup(path, f)
			if err != nil || b.AuthRequired != row.required {
				t.Fatalf("got %+v, %v", b, err)
			}
			if _, exists := b.State.Token("app"); exists {
				t.Error("a token with a TTL has become a user that never expires")
			}
		})
	}
}

// A member that always authenticates keeps the passwords only if the snapshot's cluster checked them.
func TestUncheckedPasswordsAreDropped(t *testing.T) {
	for _, row := range []struct{ checked, sourceSecret, secret, kept bool }{
		{secret: true},
		{sourceSecret: true, secret: true},
		{kept: true},
		{checked: true, secret: true, kept: true},
	} {
		source := kv.NewClusterState()
		addUser := kv.AuthChange{Op: kv.AddUser, User: "app", Salt: "salt", Bcrypt: "hash", Require: row.checked}
		source.Apply(1, &kv.Batch{Commands: []kv.Command{{Op: kv.OpAuth, Auth: &addUser}}}, nil)
		file, err := New(source, row.sourceSecret, func() error { return nil })
		if err != nil {
			t.Fatal(err)
		}
		var content bytes.Buffer
		if err := file.Write(&content); err != nil {
			t.Fatal(err)
		}

		s, err := Read(save(t, content.Bytes()), Limits{Secret: row.secret, NoSecret: !row.secret})
		if err != nil {
			t.Fatal(err)
		}
		wantAuth := row.checked || row.sourceSecret
		if app, exists := s.Token("app"); !exists || (app.Bcrypt != "") != row.kept || s.NeedsToken() != wantAuth {
			t.Errorf("%+v: the user is %+v, and tokens are required: %t", row, app, s.NeedsToken())
		}
	}
}
