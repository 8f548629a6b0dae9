package process

import (
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"net/http"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// backupLines returns the lines of a backup with n keys that start with prefix. The last line is the trailer.
func backupLines(prefix string, n int) (lines []string) {
	for i := range n {
		lines = append(lines, fmt.Sprintf(`{"key":"%s%05d","value":"v","mod_revision":2}`+"\n", prefix, i))
	}
	return append(lines, fmt.Sprintf(`{"end":true,"revision":2,"items":%d}`+"\n", n))
}

// stalledRestore is a restore whose body has been sent only in part.
type stalledRestore struct {
	body   *io.PipeWriter
	rest   string
	result chan error
}

// stallRestore sends 1,500 keys of a larger backup, and waits until the member has written the first thousand.
func stallRestore(t *testing.T, c *client.Client, prefix string) *stalledRestore {
	t.Helper()
	lines := backupLines(prefix, 2500)
	in, out := io.Pipe()
	t.Cleanup(func() { out.Close() })
	r := &stalledRestore{body: out, rest: strings.Join(lines[1500:], ""), result: make(chan error, 1)}
	go func() {
		_, err := c.Restore(t.Context(), in, nil)
		in.Close()
		r.result <- err
	}()
	_, err := io.WriteString(out, strings.Join(lines[:1500], ""))
	harness.Must(t, err)
	poll.Until(t, "the first keys of the restore", func() bool {
		status, err := c.Status(t.Context(), 0)
		return err == nil && status.Keys == 1000
	})
	return r
}

// finish sends the rest of the backup, and returns the result of the restore.
func (r *stalledRestore) finish() error {
	_, _ = io.WriteString(r.body, r.rest) // if the member has stopped reading, the result says why
	r.body.Close()
	return <-r.result
}

func newRestoreClient(t *testing.T, o client.Options) *client.Client {
	t.Helper()
	o.Timeout = poll.Timeout
	c, err := client.New(o)
	harness.Must(t, err)
	return c
}

// wantClosed checks that a member says that it is waiting for a restore, even to a client that accepts stale data.
func wantClosed(t *testing.T, p *harness.Process) {
	t.Helper()
	poll.Until(t, p.Name+" to say that it awaits a restore", func() bool {
		reply, err := p.Try(http.MethodGet, "/v1/kv?consistency=stale&limit=1", "", "Accept", "application/json")
		if err == nil && reply.Status != http.StatusServiceUnavailable {
			t.Fatalf("%s: a list before the restore returns %d: %.200s", p.Name, reply.Status, reply.Body)
		}
		return strings.Contains(reply.Body, string(api.CodeAwaitingRestore))
	})
}

// All members lose their data under clients of both APIs, and a member is killed during the first restore. The clients
// must see only an outage, and then the data of the second restore.
func TestProcessApplicationsOutlastTotalLoss(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 3)
	secret := s.NewSecret()
	root := s.RootToken(secret)
	s.Start(1, 2, 3)
	command := func(args ...string) *harness.Process {
		connection := []string{"--secret-file", secret, "--endpoints", strings.Join(s.ClientURLs(), ","), "--timeout", "1m"}
		return harness.Launch(t, s.Dir, nil, append(args, connection...)...)
	}
	token := s.Procs[1].As(root).CreateToken("web", `{"prefix":"","access":"write"}`)
	s.Procs[1].As(root).Put("app/color", "blue")
	command("backup", "backup.ndjson").WantExit(0)
	s.Procs[1].As(root).Put("app/color", "green")

	var running sync.WaitGroup
	defer running.Wait()
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	run := func(name string, application func() error) {
		running.Go(func() {
			if err := application(); ctx.Err() == nil {
				t.Errorf("%s has given up: %v", name, err)
			}
		})
	}

	app := newRestoreClient(t, client.Options{Endpoints: s.ClientURLs(), SecretFile: secret, Token: token})
	etcd := newEtcdClientFor(t, s, "web", token)
	var followed, watched atomic.Value
	run("the registration", func() error { return app.Register(ctx, "run/web", nil, 5*time.Second) })
	run("Follow", func() error {
		for list, err := range app.Follow(ctx, client.Range{Prefix: "app/"}) {
			if err != nil || len(list.Items) != 1 {
				return fmt.Errorf("%d keys, error %w", len(list.Items), err)
			}
			followed.Store(string(list.Items[0].Value))
		}
		return nil
	})
	run("etcd's client", func() error { return listAndWatch(ctx, etcd, &watched) })
	wantApplications := func(color string) {
		poll.Until(t, "both clients to see "+color, func() bool { return followed.Load() == color && watched.Load() == color })
		s.Procs[2].As(root).WaitForStatus(http.StatusOK, http.MethodGet, "/run/web", "")
	}
	wantApplications("green")

	s.KillAll()
	for _, id := range s.IDs() {
		s.DeleteData(id)
	}
	for _, id := range s.IDs() {
		s.Spawn(id, "--await-restore")
	}
	s.WaitReady(1, 2, 3)

	leader := 0
	poll.Until(t, "a leader", func() bool {
		leader = int(s.Procs[1].As(root).Status().Leader)
		return leader != 0
	})
	operator := newRestoreClient(t, client.Options{Endpoints: []string{s.ClientURL(leader)}, SecretFile: secret})
	interrupted := stallRestore(t, operator, "app/partial/")
	s.Kill(leader)
	if err := interrupted.finish(); err == nil {
		t.Fatal("the restore through the killed member has succeeded")
	}
	s.Spawn(leader).WaitReady() // without the flag
	for _, id := range s.IDs() {
		wantClosed(t, s.Procs[id].As(token))
	}
	_, err := etcd.Put(ctx, "run/etcd", "v")
	if err == nil || !strings.Contains(err.Error(), "there is no connection available") {
		t.Errorf("a write before the restore: %v, want the only error after which etcd's client retries it", err)
	}
	status := command("status")
	status.WantExit(1)
	if !strings.HasPrefix(status.Stdout(), "Unavailable: the cluster is waiting for a restore; run pontoon restore") {
		t.Errorf("status prints:\n%s", status.Stdout())
	}

	command("restore", "backup.ndjson").WantExit(0)
	wantApplications("blue")
	_, err = etcd.Put(ctx, "run/etcd", "v")
	harness.Must(t, err)
	command("status").WantExit(0)
}

func newEtcdClientFor(t *testing.T, s *harness.Cluster, user, password string) *clientv3.Client {
	t.Helper()
	var urls []string
	for _, m := range s.Members[:s.Listed] {
		urls = append(urls, "https://"+harness.Address(m.EtcdURL))
	}
	c, err := clientv3.New(clientv3.Config{
		Endpoints:   urls,
		Username:    user,
		Password:    password,
		DialTimeout: poll.Timeout,
		TLS:         s.HTTP.Transport.(*http.Transport).TLSClientConfig,
		Logger:      zap.NewNop(),
	})
	harness.Must(t, err)
	t.Cleanup(func() { c.Close() })
	return c
}

// listAndWatch keeps the value of the only key in app/ in a cache. It starts over only after a compaction.
func listAndWatch(ctx context.Context, c *clientv3.Client, cache *atomic.Value) error {
	for {
		list, err := c.Get(ctx, "app/", clientv3.WithPrefix())
		if err != nil {
			return err
		}
		if len(list.Kvs) != 1 {
			return fmt.Errorf("the list has %d keys", len(list.Kvs))
		}
		cache.Store(string(list.Kvs[0].Value))

		change, isOpen := <-c.Watch(ctx, "app/", clientv3.WithPrefix(), clientv3.WithRev(list.Header.Revision+1))
		if !isOpen || !errors.Is(change.Err(), rpctypes.ErrCompacted) {
			return fmt.Errorf("the watch has received %v with error %w, want a compaction", change.Events, change.Err())
		}
	}
}

func TestProcessSimultaneousRestores(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 1, "--await-restore")
	p := s.Procs[1]
	c := newRestoreClient(t, client.Options{Endpoints: s.ClientURLs()})
	// Otherwise, the second restore would wait for old locks, and the member would give up on the stalled one meanwhile.
	poll.Until(t, "the end of the wait for old locks", func() bool { return p.Status().UptimeSeconds > 10 })
	first := stallRestore(t, c, "first/")

	// A file that is not a backup does not disturb the running restore.
	p.Want(http.StatusBadRequest, http.MethodPost, "/v1/kv?restore=true", "nonsense\n")
	if keys := p.Status().Keys; keys != 1000 {
		t.Errorf("%d keys after a restore of a wrong file, want 1000", keys)
	}

	second := strings.Join(backupLines("second/", 1), "")
	p.Want(http.StatusOK, http.MethodPost, "/v1/kv?restore=true", second)
	if err := first.finish(); !errors.Is(err, api.CodePreconditionFailed) {
		t.Errorf("the earlier restore: %v, want that it was superseded", err)
	}
	third := strings.Join(backupLines("third/", 1), "")
	p.Want(http.StatusPreconditionFailed, http.MethodPost, "/v1/kv?restore=true&awaited=true", third)
	if keys := slices.Collect(maps.Keys(p.Export(""))); !slices.Equal(keys, []string{"second/00000"}) {
		t.Errorf("%d keys, want only that of the second restore", len(keys))
	}
}

// The founders must agree. After that, only the data decides whether the cluster is closed, not a member's flags.
func TestProcessAwaitRestoreOnlyAtCreation(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 3)
	s.Spawn(1, "--await-restore")
	s.Spawn(2, "--await-restore")
	s.Spawn(3).WaitForLog("use the same --cluster, --cluster-token, --await-restore")
	s.Kill(3)
	s.Spawn(3, "--await-restore")
	s.WaitReady(1, 2, 3)
	s.Procs[1].WaitForLog("the cluster is waiting for a restore, and refuses clients: run pontoon restore")
	poll.Until(t, "the metric", func() bool { return s.Procs[1].Metric("pontoon_awaiting_restore") == 1 })

	replace := func(flags ...string) *harness.Process {
		s.Kill(3)
		s.DeleteData(3)
		return s.Spawn(3, append(flags, "--replace")...)
	}
	wantClosed(t, replace())
	s.WaitReady(3)
	status := harness.Launch(t, s.Dir, nil, "status", "--endpoints", s.ClientURL(1))
	status.WantExit(1)
	if !strings.Contains(status.Stdout(), "--await-restore is not set, but set on member") {
		t.Errorf("status does not say that the members disagree:\n%s", status.Stdout())
	}

	endpoints := "--endpoints=" + s.ClientURL(3)
	if out := s.Output("restore", "--empty", endpoints); out != "the cluster is open, and empty\n" {
		t.Errorf("restore --empty prints %q", out)
	}
	s.Procs[1].Put("k", "v")
	s.Procs[1].WaitForLog("the restore is complete")
	harness.Launch(t, s.Dir, nil, "restore", "--empty", endpoints).WantFailure(4, "not waiting for a restore")
	if s.Procs[1].Metric("pontoon_awaiting_restore") != 0 || s.Procs[1].Status().AwaitingRestore {
		t.Error("the member still reports the wait")
	}
	replace("--await-restore").WaitReady()
	s.Procs[3].Get("k", "v")

	// The snapshot of member 1 is still that of the closed cluster. Stale reads need no majority.
	s.KillAll()
	s.Spawn(1, "--await-restore").WaitForStatus(http.StatusOK, http.MethodGet, "/k?consistency=stale", "")
}

func TestProcessClosedClusterRefusesEarlierVersions(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 1, "--await-restore")
	s.Listed++
	s.Procs[1].Want(http.StatusNoContent, http.MethodPost, "/2", s.Peer(2))
	earlier := s.Spawn(2, "--join", "--max-level", "2")
	earlier.Wait()
	earlier.WantLog("the cluster uses level 3")
}

// A closed cluster is not backed up, and stays closed if its keys would lose their protection.
func TestProcessRestoreKeepsProtection(t *testing.T) {
	t.Parallel()
	old := harness.StartCluster(t, 1)
	old.Procs[1].Put("password", "swordfish")
	created := old.Procs[1].Want(http.StatusCreated, http.MethodPost, "/v1/tokens",
		`{"name":"admin","grants":[{"prefix":"","access":"write"}],"cluster":true,"tokens":true}`)
	admin := harness.Decode[api.Token](t, created.Body).Token
	file := old.Dir + "/backup.ndjson"
	old.Output("backup", file, "--endpoints", old.ClientURL(1), "--token", admin)

	backups := t.TempDir()
	s := harness.StartCluster(t, 1, "--await-restore", "--backup-dir", backups, "--backup-every", "1s")
	p := s.Procs[1]
	restore := func(flags ...string) *harness.Process {
		return harness.Launch(t, s.Dir, nil, append([]string{"restore", file, "--endpoints", s.ClientURL(1)}, flags...)...)
	}
	restore("--prefix", "pass").WantFailure(1, "waiting for a whole restore")
	restore("--dry-run").WantExit(0)
	restore("--tokens=false").WantFailure(2, "the cluster stays closed")
	wantClosed(t, p)

	time.Sleep(3 * time.Second) // several backups are due
	if files, err := os.ReadDir(backups); err != nil || len(files) > 0 {
		t.Errorf("backups of the closed cluster: %v, %v", files, err)
	}

	p.Stop()
	harness.Launch(t, s.Dir, nil, "etcd", "export", "etcd.db", "--data-dir", s.DataDir(1)).WantFailure(1, "waiting for a restore")
	s.Start(1)
	p = s.Procs[1]

	etcdPort := newRestoreClient(t, client.Options{Endpoints: []string{s.Members[0].EtcdURL}})
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Second)
	defer cancel()
	if _, err := etcdPort.Login(ctx, "web", "password"); !errors.Is(err, api.CodeAwaitingRestore) || !client.IsTemporary(err) {
		t.Errorf("a login before the restore: %v, want a temporary error that names the cause", err)
	}

	restore("--user", "admin:password").WantExit(0) // there is no user yet who could log in
	p.Want(http.StatusUnauthorized, http.MethodGet, "/password", "")
	p.As(admin).Get("password", "swordfish")
	p.WaitForLog("backup written")
}
