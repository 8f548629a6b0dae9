package process

import (
	"math"
	"net/http"
	"slices"
	"strings"
	"testing"
	"time"

	"pontoon/client"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

func TestClientKeepsValues(t *testing.T) {
	t.Parallel()
	member, c := startWithClient(t)
	ctx := t.Context()
	lease, err := c.Lease(ctx, time.Hour)
	harness.Must(t, err)
	for _, v := range harness.AwkwardValues {
		key := "put/" + v.Name
		revision, err := c.Put(ctx, key, []byte(v.Bytes), &client.WriteOptions{Lease: lease.ID})
		harness.Must(t, err)
		member.WantValue("put/", v)
		e, err := c.Get(ctx, key, nil)
		harness.Must(t, err)
		v.Check(t, "Get", string(e.Value))
		for change, err := range c.Watch(ctx, client.Range{Key: key}, &client.WatchOptions{From: revision}) {
			harness.Must(t, err)
			v.Check(t, "Watch", string(change.Events[0].Entry.Value))
			break
		}
		_, err = c.Txn(ctx, client.Txn{
			If:   []client.Cond{{Key: key, Value: e.Value}},
			Then: []client.Op{{Put: "txn/" + v.Name, Value: e.Value, Lease: e.Lease}},
		})
		harness.Must(t, err)
		member.WantValue("txn/", v)
	}
	harness.Must(t, lease.Release())
	if left := len(member.Export("")); left != 0 {
		t.Errorf("%d keys have outlived their lease, want none", left)
	}
}

// Text is served with its encoding, but a browser must never run it.
func TestValueContentTypes(t *testing.T) {
	t.Parallel()
	member := harness.StartCluster(t, 1).Procs[1]
	for _, v := range harness.AwkwardValues {
		member.Put(v.Name, v.Bytes)
		want := []string{"text/plain; charset=utf-8", "nosniff", "sandbox"}
		if v.Name == "invalid-utf8" {
			want[0] = "application/octet-stream"
		}
		h := member.Want(http.StatusOK, http.MethodGet, "/"+v.Name, "").Header
		got := []string{h.Get("Content-Type"), h.Get("X-Content-Type-Options"), h.Get("Content-Security-Policy")}
		if !slices.Equal(got, want) {
			t.Errorf("%s is served with %q, want %q", v.Name, got, want)
		}
	}
}

// commandsFor returns a function that runs a command against a member, checks its exit code, and returns it.
func commandsFor(t *testing.T, member *harness.Process) func(code int, input string, args ...string) *harness.Process {
	return func(code int, input string, args ...string) *harness.Process {
		t.Helper()
		env := []string{"PONTOON_ENDPOINTS=" + member.URL, "PONTOON_TIMEOUT=1m", "PONTOON_FENCE=0"}
		cmd := harness.Command(t.TempDir(), env, pontoontest.Binary(t), args...)
		cmd.Stdin = strings.NewReader(input)
		p := harness.Run(t, cmd)
		p.WantExit(code)
		return p
	}
}

func TestCommandsKeepValues(t *testing.T) {
	t.Parallel()
	member := harness.StartCluster(t, 1).Procs[1]
	run := commandsFor(t, member)
	for _, v := range harness.AwkwardValues {
		if v.Bytes == "" {
			run(0, "", "put", "app/"+v.Name, "")
		} else {
			run(0, v.Bytes, "put", "app/"+v.Name)
		}
	}
	backup := run(0, "", "backup", "-").Stdout()
	run(0, "", "del", "--prefix", "app/")
	run(0, "me", "put", "app/lock", "--ttl", "1h")
	for range 2 { // the second run has nothing to do
		run(0, backup, "restore", "-", "--prefix", "app/", "--overwrite", "--delete", "--yes")
	}
	run(4, backup, "restore", "-", "--prefix", "typo/", "--overwrite", "--yes")
	for _, v := range harness.AwkwardValues {
		member.WantValue("app/", v)
		v.Check(t, "get", run(0, "", "get", "app/"+v.Name).Stdout())
	}
	run(0, "other", "put", "app/empty", "--ttl", "1h")
	run(4, backup, "restore", "-", "--prefix", "app/", "--overwrite", "--yes") // it must skip a key that differs
	run(1, "\x1f\x8b\x08", "verify", "-").WantLog("decompress it with gunzip")
}

// A command refuses a value that is probably a mistake, keeps the old value, and says how to store the new one anyway.
func TestCommandsRefuseWrongValues(t *testing.T) {
	t.Parallel()
	run := commandsFor(t, harness.StartCluster(t, 1).Procs[1])
	wantValue := func(want string) {
		t.Helper()
		if got := run(0, "", "get", "k").Stdout(); got != want {
			t.Errorf("the value is %q, want %q", got, want)
		}
	}
	run(0, "", "put", "k", "old")
	run(2, "", "put", "k").WantLog(`pontoon put KEY ""`)
	run(2, "", "put", "k", "-").WantLog(`pontoon put KEY ""`)
	run(1, "", "update", "k", "--", "true").WantLog(`pontoon put KEY ""`)
	for _, file := range []string{"@-", "@./missing", "@/etc/hosts", "@config/app.yaml"} {
		run(2, "", "put", "k", file).WantLog("< FILE")
	}
	run(2, "", "del", "--prefix", "").WantLog("must not be empty; to delete all keys")
	wantValue("old")

	for _, value := range []string{"", "@", "@daily", "@every 1.5h", "@types/node", "@anna@example.com"} {
		run(0, "", "put", "k", value)
		wantValue(value)
	}
	run(0, "@./missing", "put", "k")
	wantValue("@./missing")
}

// Without the name of a lock or a fencing token, put --under must not write.
func TestPutUnderNoLock(t *testing.T) {
	t.Parallel()
	run := commandsFor(t, harness.StartCluster(t, 1).Procs[1])
	run(2, "", "put", "--under", "", "k").WantLog("must not be empty")
	run(2, "", "put", "--under", "lock", "k").WantLog("PONTOON_FENCE")
}

func TestListFolders(t *testing.T) {
	t.Parallel()
	member := harness.StartCluster(t, 1).Procs[1]
	for _, key := range []string{"app/color", "app/db/host", "app/db/port", "%ff/binary", "top"} {
		member.Put(key, "v")
	}
	for args, want := range map[string]string{
		"ls app/":                    "app/color app/db/host app/db/port",
		"ls --folders":               `app/ "\xff/" top`,
		"ls --folders --values app/": "app/db/ app/color v",
		"ls --folders -l app/":       "- - - app/db/ 2 1 - app/color",
	} {
		got := commandsFor(t, member)(0, "", strings.Fields(args)...).Stdout()
		if strings.Join(strings.Fields(got), " ") != want {
			t.Errorf("%s printed %q, want %q", args, got, want)
		}
	}
}

// Each token that a command prints works as a variable, byte for byte.
func TestPrintedTokensWork(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 1)
	run := commandsFor(t, s.Procs[1])
	etcd := &harness.Process{T: t, URL: s.Members[0].EtcdURL}
	login := []string{"token", "--user", "root:sesame", "--endpoints", etcd.URL}
	run(1, "", login...).WantLog("authentication is not enabled")
	etcd.Want(http.StatusOK, http.MethodPost, "/v3/auth/user/add", `{"name":"root","password":"sesame"}`)
	etcd.Want(http.StatusOK, http.MethodPost, "/v3/auth/user/grant", `{"user":"root","role":"root"}`)
	etcd.Want(http.StatusOK, http.MethodPost, "/v3/auth/enable", "")

	root := run(0, "", login...).Stdout()
	for _, args := range [][]string{
		login,
		{"token", "create", "web", "--read", "app/", "--token", root},
		{"token", "update", "web", "--new-secret", "--token", root},
	} {
		env := []string{"PONTOON_ENDPOINTS=" + s.Procs[1].URL, "PONTOON_TOKEN=" + run(0, "", args...).Stdout()}
		harness.Launch(t, s.Dir, env, "ls", "app/").WantExit(0)
	}
}

// The Go client rounds TTLs up to whole milliseconds, but does not turn an invalid TTL into a valid one, or into none.
func TestClientRoundsTTLs(t *testing.T) {
	t.Parallel()
	_, c := startWithClient(t)
	ctx := t.Context()
	const most = 365 * 24 * time.Hour
	for ttl, valid := range map[time.Duration]bool{most - 1: true, most + 1: false, -1: false, math.MaxInt64: false} {
		_, putErr := c.Put(ctx, "k", nil, &client.WriteOptions{TTL: ttl})
		_, txnErr := c.Txn(ctx, client.Txn{Then: []client.Op{{Put: "k", TTL: ttl}}})
		_, leaseErr := c.Lease(ctx, ttl)
		for call, err := range map[string]error{"Put": putErr, "Txn": txnErr, "Lease": leaseErr} {
			if (err == nil) != valid {
				t.Errorf("%s with a TTL of %v returned %v, want success: %t", call, ttl, err, valid)
			}
		}
	}
}

func TestTokenListShowsExpiry(t *testing.T) {
	t.Parallel()
	run := commandsFor(t, harness.StartCluster(t, 1).Procs[1])
	admin := run(0, "", "token", "create", "admin", "--write", "", "--cluster", "--tokens").Stdout()
	run(0, "", "token", "create", "app", "--ttl", "30d", "--token", admin)
	list := run(0, "", "token", "list", "--token", admin).Stdout()
	if strings.Count(list, "expires") != 1 || !strings.Contains(list, "no rights, expires in 30 days") {
		t.Errorf("pontoon token list printed %q, want only app to expire, in 30 days", list)
	}
}
