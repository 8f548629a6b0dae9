package snapshots

import (
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/pontoontest"
	"pontoon/tests/etcd/node"
	"pontoon/tests/internal/harness"
)

// The users of etcd keep their passwords, rights and leases when Pontoon starts from a snapshot.
func TestUsers(t *testing.T) {
	etcd := startEtcd(t, save(t, connect(t, node.Start(t))))
	from := etcd.Endpoints()[0]
	addUsers(t, etcd)
	app := login(t, from, "app", "old")
	lease, err := app.Grant(t.Context(), 1000)
	harness.Must(t, err)
	_, err = app.Put(t.Context(), "app/lock", "", clientv3.WithLease(lease.ID))
	harness.Must(t, err)
	file := save(t, login(t, from, "root", "secret"))
	want := rights(t, from)

	member := pontoontest.Start(t, pontoontest.WithFlags("--initial-data", file)).Members[0]
	check := func(t *testing.T) {
		// The wrong password comes first, so that it is also compared with etcd's hash, which the first login replaces.
		for _, wrong := range [][2]string{{"app", "secret"}, {"certificate", "old"}, {"unknown", "old"}} {
			_, err := clientv3.New(config(member.EtcdURL, wrong[0], wrong[1]))
			if !errors.Is(err, rpctypes.ErrAuthFailed) {
				t.Errorf("login as %q: got %v, want %v", wrong, err, rpctypes.ErrAuthFailed)
			}
		}
		if _, err := connect(t, member.EtcdURL).Get(t.Context(), "app/lock"); !errors.Is(err, rpctypes.ErrUserEmpty) {
			t.Errorf("get without a token: got %v, want %v", err, rpctypes.ErrUserEmpty)
		}
		if got := rights(t, member.EtcdURL); !slices.Equal(got, want) {
			t.Errorf("rights:\n got %q\nwant %q", got, want)
		}
		app := login(t, member.EtcdURL, "app", "old")
		if r, err := app.KeepAliveOnce(t.Context(), lease.ID); err != nil || r.TTL != lease.TTL {
			t.Errorf("renewal: got %v, %v, want a TTL of %d", r, err, lease.TTL)
		}
		r, err := app.Get(t.Context(), "app/lock")
		if err != nil || len(r.Kvs) != 1 || r.Kvs[0].Lease != int64(lease.ID) {
			t.Errorf("leased key: got %v, %v, want the lease %d", r, err, lease.ID)
		}
	}
	t.Run("first start", check)
	member.Kill()
	member.Start()
	member.WaitReady()
	t.Run("restart", check)
}

// etcd must not serve keys that required a token in Pontoon, although a snapshot cannot contain tokens.
func TestTokensOnly(t *testing.T) {
	member := pontoontest.Start(t).Members[0]
	body := strings.NewReader(`{"name":"admin","grants":[{"prefix":"","access":"write"}],"cluster":true,"tokens":true}`)
	response, err := http.Post(member.URL+"/v1/tokens", "application/json", body)
	harness.Must(t, err)
	defer response.Body.Close()
	var admin struct{ Token string }
	harness.Must(t, json.NewDecoder(response.Body).Decode(&admin))

	etcd := startEtcd(t, save(t, login(t, member.EtcdURL, "admin", admin.Token)))
	if _, err := etcd.Get(t.Context(), "key"); !errors.Is(err, rpctypes.ErrUserEmpty) {
		t.Errorf("get without a password: got %v, want %v", err, rpctypes.ErrUserEmpty)
	}
}

// addUsers creates users and roles with each kind of permission, and enables authentication.
func addUsers(t *testing.T, c *clientv3.Client) {
	t.Helper()
	ctx, must := t.Context(), func(_ any, err error) { t.Helper(); harness.Must(t, err) }
	must(c.UserAdd(ctx, "root", "secret"))
	must(c.UserAdd(ctx, "app", "old"))
	must(c.UserAddWithOptions(ctx, "certificate", "", &clientv3.UserAddOptions{NoPassword: true}))
	must(c.RoleAdd(ctx, "writer"))
	must(c.RoleAdd(ctx, "reader"))
	for _, p := range [][4]string{
		{"writer", "readwrite", "app/", "app0"}, {"writer", "write", "inbox", ""},
		{"reader", "read", "b", "d"}, {"reader", "read", "x", "\x00"},
	} {
		kind, err := clientv3.StrToPermissionType(p[1])
		harness.Must(t, err)
		must(c.RoleGrantPermission(ctx, p[0], p[2], p[3], kind))
	}
	for _, g := range [][2]string{{"root", "root"}, {"app", "writer"}, {"app", "reader"}, {"certificate", "reader"}} {
		must(c.UserGrantRole(ctx, g[0], g[1]))
	}
	must(c.AuthEnable(ctx))
}

// rights describes all users and roles, and which keys the user app can read and write.
func rights(t *testing.T, url string) (all []string) {
	t.Helper()
	ctx, root, app := t.Context(), login(t, url, "root", "secret"), login(t, url, "app", "old")
	users, err := root.UserList(ctx)
	harness.Must(t, err)
	for _, name := range users.Users {
		user, err := root.UserGet(ctx, name)
		harness.Must(t, err)
		all = append(all, fmt.Sprint("user ", name, user.Roles))
	}
	roles, err := root.RoleList(ctx)
	harness.Must(t, err)
	for _, name := range roles.Roles {
		role, err := root.RoleGet(ctx, name)
		harness.Must(t, err)
		all = append(all, fmt.Sprint("role ", name, role.Perm))
	}
	for _, key := range []string{"app", "app/1", "app0", "b", "c/1", "d", "inbox", "inbox/1", "x", "\xff"} {
		_, getErr := app.Get(ctx, key)
		_, putErr := app.Put(ctx, key, "")
		all = append(all, fmt.Sprintf("key %s: get: %v, put: %v", key, getErr, putErr))
	}
	return all
}
