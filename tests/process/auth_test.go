//go:build long

package process

import (
	"context"
	"errors"
	"io"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// Users survive a restart, a snapshot and a backup. A new password revokes the old token.
func TestProcessUsers(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	web := pontoontest.FreeAddress(t)
	start := func(m *etcdMember) {
		m.start(t, []*etcdMember{m}, "PONTOON_LISTEN_CLIENT="+web)
		m.waitReady()
	}
	m := newEtcdMember(t, "old")
	start(m)
	c := m.dial(t, "", "")
	harness.Must(t, errors.Join(
		errorOf(c.UserAdd(ctx, "root", "r")), errorOf(c.UserGrantRole(ctx, "root", "root")),
		errorOf(c.UserAdd(ctx, "My_App", "first")), errorOf(c.RoleAdd(ctx, "app")), errorOf(c.UserGrantRole(ctx, "My_App", "app")),
		errorOf(c.RoleGrantPermission(ctx, "app", "a", "c", clientv3.PermissionType(clientv3.PermReadWrite))),
		errorOf(c.Put(ctx, "a", "")), errorOf(c.AuthEnable(ctx)),
	))
	root, err1 := c.Authenticate(ctx, "root", "r")
	first, err2 := c.Authenticate(ctx, "My_App", "first")
	harness.Must(t, errors.Join(err1, err2))
	overHTTP := (&harness.Process{T: t, URL: "http://" + web}).As(first.Token)
	overHTTP.Put("b", "")
	overHTTP.Want(http.StatusForbidden, http.MethodPut, "/c", "")
	harness.Must(t, errorOf(m.dial(t, "root", "r").UserChangePassword(ctx, "My_App", "second")))
	overHTTP.Want(http.StatusUnauthorized, http.MethodPut, "/b", "")

	check := func(m *etcdMember) {
		t.Helper()
		app := m.dial(t, "My_App", "second")
		got := []error{errorOf(app.Put(ctx, "b", "")), errorOf(app.Put(ctx, "c", "")), errorOf(m.dial(t, "", "").Put(ctx, "b", ""))}
		if want := []error{nil, rpctypes.ErrPermissionDenied, rpctypes.ErrUserEmpty}; !slices.Equal(got, want) {
			t.Errorf("%s: %v, want %v", m.name, got, want)
		}
	}
	m.Kill()
	start(m)
	check(m)
	snapshot, err := m.dial(t, "root", "r").SnapshotWithVersion(ctx)
	harness.Must(t, err)
	content, err := io.ReadAll(snapshot.Snapshot)
	harness.Must(t, err)
	fromSnapshot := newEtcdMember(t, "snapshot")
	fromSnapshot.start(t, []*etcdMember{fromSnapshot}, "PONTOON_INITIAL_DATA="+harness.WriteFile(t, m.dir, "etcd.db", string(content)))
	fromSnapshot.waitReady()
	check(fromSnapshot)

	file := filepath.Join(m.dir, "backup.ndjson")
	harness.Launch(t, m.dir, nil, "backup", file, "--endpoints", "http://"+web, "--token", root.Token).WantExit(0)
	m.Kill()
	m = newEtcdMember(t, "new")
	start(m)
	c = m.dial(t, "", "")
	harness.Must(t, errors.Join(
		errorOf(c.UserAdd(ctx, "root", "new")), errorOf(c.UserGrantRole(ctx, "root", "root")), errorOf(c.AuthEnable(ctx)),
	))
	root, err = c.Authenticate(ctx, "root", "new")
	harness.Must(t, err)
	harness.Launch(t, m.dir, nil, "restore", file, "--tokens", "--endpoints", "http://"+web, "--token", root.Token).WantExit(0)
	check(m)
}

// A cluster starts from a snapshot of etcd 3.4, with its revisions, leases and users.
func TestSnapshotOfEtcd34(t *testing.T) {
	t.Parallel()
	m := newEtcdMember(t, "new")
	snapshot := harness.WriteFile(t, m.dir, "etcd.db", harness.ReadFile(t, "testdata/etcd-3.4.23.db"))
	m.start(t, []*etcdMember{m}, "PONTOON_INITIAL_DATA="+snapshot)
	m.waitReady()

	app := m.dial(t, "app", "secret")
	list, err := app.Get(t.Context(), "app/", clientv3.WithPrefix())
	harness.Must(t, err)
	if len(list.Kvs) != 2 {
		t.Fatalf("the keys are %v, want app/color and app/lock", list.Kvs)
	}
	color, lock := list.Kvs[0], list.Kvs[1]
	if string(color.Value) != "blue" {
		t.Errorf("app/color is %q, want blue", color.Value)
	}
	if lock.ModRevision != 3 || lock.Lease == 0 {
		t.Errorf("app/lock is %v, want revision 3 and a lease", lock)
	}
	if _, err := app.Put(t.Context(), "app/color", "red"); !errors.Is(err, rpctypes.ErrPermissionDenied) {
		t.Errorf("a write by a read-only user returns %v, want %v", err, rpctypes.ErrPermissionDenied)
	}
}

// A token gives exactly its rights, on every member as soon as the response to its creation arrives. When it is
// deleted, it stops working on every member, and its watches end.
func TestProcessTokens(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 3)
	root := s.RootToken(s.NewSecret())
	audit := filepath.Join(s.Dir, "audit.log")
	s.Flags = append(s.Flags, "--audit-log", audit) // all members can use one file, because each line is one write
	s.Start(1, 2, 3)
	one, two, three := s.Procs[1], s.Procs[2], s.Procs[3]
	admin := one.As(root)
	admin.Put("b/secret", "hidden")
	token := admin.CreateToken("app", `{"prefix":"a/","access":"write"}`)
	admin.Want(http.StatusConflict, http.MethodPost, "/v1/tokens", `{"name":"app"}`)
	if !strings.HasPrefix(token, "ptn_app_") {
		t.Fatalf("the token is %q", token)
	}
	app := two.As(token)
	app.Put("a/1", "mine")
	for _, c := range []struct {
		method, target, body string
		app, noToken         int // status with the token app, and without a valid token
	}{
		{"GET", "/a/1", "", 200, 401},
		{"GET", "/b/secret", "", 403, 401},
		{"GET", "/v1/kv/b/secret?history=5", "", 403, 401},
		{"GET", "/v1/kv?prefix=a/", "", 200, 401},
		{"GET", "/v1/kv", "", 403, 401},
		{"GET", "/v1/kv?count=true", "", 403, 401},
		{"GET", "/v1/kv?start=a/", "", 403, 401},
		{"GET", "/v1/watch", "", 403, 401},
		{"GET", "/v1/watch?prefix=a/&prefix=b/&initial=true", "", 403, 401},
		{"GET", "/v1/leases", "", 403, 401},
		{"PUT", "/b/secret", "x", 403, 401},
		{"DELETE", "/v1/kv/b/secret", "", 403, 401},
		{"DELETE", "/v1/kv?all=true", "", 403, 401},
		{"POST", "/v1/txn", `{"then":[{"get":{"all":true}}]}`, 403, 401},
		{"POST", "/v1/kv", `{"key":"b/x","value":""}`, 403, 401},
		{"POST", "/9", "http://127.0.0.1:9", 403, 401},
		{"DELETE", "/3", "", 403, 401},
		{"DELETE", "/v1/members/3", "", 403, 401},
		{"POST", "/v1/leader", `{"to":2}`, 403, 401},
		{"GET", "/v1/tokens", "", 403, 401},
		{"POST", "/v1/tokens", `{"name":"more"}`, 403, 401},
		{"GET", "/v1/whoami", "", 200, 401},
		{"GET", "/metrics", "", 200, 401},
		{"GET", "/v1/status", "", 200, 401},
		{"GET", "/v1/members", "", 200, 401},
		{"GET", "/v1/leader", "", 200, 401},
		{"GET", "/livez", "", 200, 200},
		{"GET", "/readyz", "", 200, 200},
		{"GET", "/v1/openapi.json", "", 200, 200},
		{"OPTIONS", "/b/secret", "", 200, 200},
		{"GET", "/", "", 200, 200},
	} {
		for p, status := range map[*harness.Process]int{app: c.app, two: c.noToken, two.As(token + "0"): c.noToken} {
			if a := p.Want(status, c.method, c.target, c.body); strings.Contains(a.Body, "hidden") {
				t.Errorf("%s %s returns %.200s", c.method, c.target, a.Body)
			}
		}
	}
	admin.Get("b/secret", "hidden")

	authority := harness.WriteFile(t, s.Dir, "ca.pem", s.Output("ca", "--secret-file", "cluster.secret"))
	out := s.Output("bench", "--endpoints", two.URL, "--ca", authority, "--token", token, "--prefix", "a/bench/",
		"--op", "mixed", "--clients", "2", "--keys", "10", "--rate", "50", "--duration", "1s")
	if !strings.Contains(out, " 0 errors") {
		t.Errorf("pontoon bench: %s", out)
	}

	watching, err := three.As(token).Client().Get(three.URL + "/v1/watch?prefix=a/")
	if err != nil || watching.StatusCode != http.StatusOK {
		t.Fatalf("watch: %v, %v", watching, err)
	}
	defer watching.Body.Close()
	admin.Want(http.StatusNoContent, http.MethodDelete, "/v1/tokens/app", "")
	if _, err := io.Copy(io.Discard, watching.Body); err != nil {
		t.Errorf("the watch of a deleted token ends with an error: %v", err)
	}
	one.As(token).Want(http.StatusUnauthorized, http.MethodGet, "/a/1", "")
	containsSecret := func(text string) bool {
		return strings.Contains(text, root[8:]) || strings.Contains(text, token[8:]) || strings.Contains(text, "hidden")
	}
	for _, p := range s.Procs {
		if containsSecret(p.Stderr()) {
			t.Errorf("%s logs a secret", p.Name)
		}
	}
	text := harness.ReadFile(t, audit)
	if info, err := os.Stat(audit); err != nil || info.Mode() != 0o600 {
		t.Fatalf("audit log: %v, %v", err, info)
	}
	type change struct{ Token, Call, Target, Outcome string }
	changes := map[change]bool{}
	for line := range strings.Lines(text) {
		changes[harness.Decode[change](t, line)] = true
	}
	for _, c := range []change{
		{"root", "PUT /{key}", "b/secret", "ok"},
		{"root", "POST /v1/tokens", "app", "ok"},
		{"app", "PUT /{key}", "a/1", "ok"},
		{"app", "PUT /{key}", "b/secret", "forbidden"},
		{"app", "DELETE /v1/members/{id}", "3", "forbidden"},
		{"root", "DELETE /v1/tokens/{name}", "app", "ok"},
	} {
		if !changes[c] {
			t.Errorf("the audit log does not contain %+v", c)
		}
	}
	if containsSecret(text) || strings.Contains(text, "mine") {
		t.Error("the audit log contains a secret or a value")
	}
}

// A watch that has a password logs in when authentication is enabled, and misses no change.
func TestWatchCommandSurvivesAuthEnable(t *testing.T) {
	t.Parallel()
	ctx := t.Context()
	m := newEtcdMember(t, "a")
	m.start(t, []*etcdMember{m})
	m.waitReady()
	c := m.dial(t, "", "")
	harness.Must(t, errors.Join(errorOf(c.UserAdd(ctx, "root", "r")), errorOf(c.UserGrantRole(ctx, "root", "root"))))
	watch := harness.Launch(t, t.TempDir(), nil, "watch", "k/", "--endpoints", c.Endpoints()[0], "--user", "root:r")
	poll.Until(t, "the watch to start", func() bool {
		harness.Must(t, errorOf(c.Put(ctx, "k/before", "")))
		return strings.Contains(watch.Stdout(), "k/before")
	})

	harness.Must(t, errorOf(c.AuthEnable(ctx)))
	harness.Must(t, errorOf(m.dial(t, "root", "r").Put(ctx, "k/after", "")))
	poll.Until(t, "the change after auth enable", func() bool { return strings.Contains(watch.Stdout(), "k/after") })
	if watch.Logged("--user") {
		t.Errorf("the watch printed %q, want no advice to log in", watch.Stderr())
	}
}
