package swap

import (
	"fmt"
	"maps"
	"slices"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/tests/etcd/launch"
	"pontoon/tests/internal/harness"
)

// Each user can do exactly what etcd allowed. etcd is killed right after it has denied writes, which are in its log
// nevertheless.
func TestUsers(t *testing.T) {
	c := startEtcd(t)
	first := c.members[0]
	addUsers(t, first.Client)
	want := first.rights()
	root, err := first.Connect("root", "root")
	harness.Must(t, err)
	before, err := root.Get(t.Context(), "", clientv3.WithFromKey())
	harness.Must(t, err)
	reader, err := first.Connect("reader", "reader")
	harness.Must(t, err)
	if _, err := reader.Put(t.Context(), "b", "denied"); err == nil {
		t.Fatal("etcd has accepted a write without a permission")
	}
	killAll(c.members...)
	launch.Start(c.pontoon, c.members...)

	after, err := root.Get(t.Context(), "", clientv3.WithFromKey()) // the client logs in again by itself
	harness.Must(t, err)
	if fmt.Sprint(after.Kvs) != fmt.Sprint(before.Kvs) {
		t.Errorf("the keys are\n%v\nwant\n%v", after.Kvs, before.Kvs)
	}
	for _, m := range c.members {
		got := m.rights()
		for _, line := range got {
			if !slices.Contains(want, line) {
				t.Errorf("only on %s: %s", m.Name, line)
			}
		}
		for _, line := range want {
			if !slices.Contains(got, line) {
				t.Errorf("only in etcd: %s", line)
			}
		}
	}
}

// roles lists the roles of each user. A user's password is its name.
var roles = map[string][]string{
	"root":    {"root"},
	"admin":   {"root"},
	"reader":  {"reader"},
	"app":     {"reader", "writer"},
	"nobody":  nil,
	"demoted": {"root", "deleted", "revoked"},
	"changed": {"writer"},
	"removed": {"root"},
}

// addUsers creates the users, takes some of their rights away again, and enables authentication.
func addUsers(t *testing.T, c *clientv3.Client) {
	t.Helper()
	ctx := t.Context()
	must := func(_ any, err error) {
		t.Helper()
		harness.Must(t, err)
	}
	for _, role := range []string{"root", "reader", "writer", "deleted", "revoked"} {
		must(c.RoleAdd(ctx, role))
	}
	for _, p := range []struct{ role, access, key, end string }{
		{"reader", "read", "b", "d"},
		{"reader", "read", "x", "\x00"},
		{"writer", "readwrite", "app/", "app0"},
		{"writer", "write", "inbox", ""},
		{"deleted", "readwrite", "\x00", "\x00"},
		{"revoked", "readwrite", "a", "z"},
	} {
		access, err := clientv3.StrToPermissionType(p.access)
		harness.Must(t, err)
		must(c.RoleGrantPermission(ctx, p.role, p.key, p.end, access))
	}
	for user, granted := range roles {
		must(c.UserAdd(ctx, user, user))
		for _, role := range granted {
			must(c.UserGrantRole(ctx, user, role))
		}
	}

	must(c.UserRevokeRole(ctx, "demoted", "root"))
	must(c.RoleDelete(ctx, "deleted"))
	must(c.RoleRevokePermission(ctx, "revoked", "a", "z"))
	must(c.UserChangePassword(ctx, "changed", "other"))
	must(c.UserDelete(ctx, "removed"))
	must(c.AuthEnable(ctx))
}

// rights describes the results of the same requests from each user, and from an anonymous client.
func (m *member) rights() (results []string) {
	ctx := m.cluster.Context()
	for _, user := range append(slices.Sorted(maps.Keys(roles)), "") {
		record := func(request string, err error) {
			results = append(results, fmt.Sprintf("user %q: %s: %v", user, request, err))
		}
		client, err := m.Connect(user, user)
		record("login", err)
		if err != nil {
			continue
		}

		for _, key := range []string{"app", "app/1", "app0", "b", "c/1", "d", "inbox", "inbox/1", "x", "\xff"} {
			for name, op := range map[string]clientv3.Op{
				"get":                    clientv3.OpGet(key),
				"get prefix":             clientv3.OpGet(key, clientv3.WithPrefix()),
				"put":                    clientv3.OpPut(key, user),
				"put and return the old": clientv3.OpPut(key, user, clientv3.WithPrevKV()),
			} {
				_, err := client.Do(ctx, op)
				record(fmt.Sprintf("%s %q", name, key), err)
			}
		}
		_, err = client.UserList(ctx)
		record("list users", err)
		_, err = client.UserGrantRole(ctx, "admin", "root")
		record("grant a role", err)
	}
	return results
}
