package process

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// etcdMember is a member that is started with etcd's flags.
type etcdMember struct {
	*harness.Process
	name, dir, peer, url string
}

func newEtcdMember(t *testing.T, name string) *etcdMember {
	return &etcdMember{
		name: name, dir: t.TempDir(), peer: "http://" + pontoontest.FreeAddress(t), url: "http://" + pontoontest.FreeAddress(t),
	}
}

func (m *etcdMember) start(t *testing.T, cluster []*etcdMember, env ...string) {
	var peers []string
	for _, x := range cluster {
		peers = append(peers, x.name+"="+x.peer)
	}
	m.Process = harness.Launch(t, m.dir, append(env, "PONTOON_DISK_RESERVE=0"), "etcd", "--name", m.name,
		"--listen-peer-urls", m.peer, "--listen-client-urls", m.url, "--initial-cluster", strings.Join(peers, ","))
	m.URL = m.url
}

func (m *etcdMember) waitReady() {
	m.WaitReady()
	m.WaitForLog("ready to serve client requests")
}

func (m *etcdMember) dial(t *testing.T, user, password string) *clientv3.Client {
	t.Helper()
	c, err := clientv3.New(clientv3.Config{
		Endpoints: []string{m.url}, Username: user, Password: password, DialTimeout: poll.Timeout, Logger: zap.NewNop(),
	})
	harness.Must(t, err)
	t.Cleanup(func() { c.Close() })
	return c
}

func errorOf[T any](_ T, err error) error { return err }

// A member is replaced with etcd's procedure, under a name that changes the order of the names. The member list stays
// complete without a majority.
func TestProcessAsEtcd(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	all := []*etcdMember{newEtcdMember(t, "m"), newEtcdMember(t, "b"), newEtcdMember(t, "x")}
	all[0].start(t, all)
	all[0].WaitForLog("once all members in --initial-cluster are running")
	all[1].start(t, all)
	all[2].start(t, all)
	for _, m := range all {
		m.waitReady()
	}
	if os.MkdirAll(filepath.Join(all[0].dir, "m.etcd", "member"), 0o700) == nil {
		t.Error("etcd could start in the data directory")
	}
	c := all[0].dial(t, "", "")
	harness.Must(t, errorOf(c.Put(ctx, "key", "value")))
	all[2].Kill()
	poll.Until(t, "the removal of x", func() bool {
		err := errorOf(c.MemberRemove(ctx, 3))
		return err == nil || errors.Is(err, rpctypes.ErrMemberNotFound)
	})
	all[2] = newEtcdMember(t, "a")
	all[2].start(t, all, "ETCD_INITIAL_CLUSTER_STATE=existing")
	all[2].WaitForLog("etcdctl member add a --peer-urls " + all[2].peer)
	harness.Must(t, errorOf(c.MemberAdd(ctx, []string{all[2].peer})))
	all[2].waitReady()

	// The initial cluster no longer matters.
	all[2].Kill()
	all[2].start(t, all[2:])
	all[2].waitReady()
	c = all[2].dial(t, "", "")
	if r, err := c.Get(ctx, "key"); err != nil || r.Count != 1 || r.Header.MemberId != 4 {
		t.Fatalf("%v, %v", r, err)
	}
	all[0].Kill()
	all[1].Kill()
	all[2].WaitForStatus(http.StatusServiceUnavailable, http.MethodGet, "/health", "")
	list, err := c.MemberList(ctx, clientv3.WithSerializable())
	harness.Must(t, err)
	for i, want := range []*etcdMember{all[1], all[0], all[2]} {
		if got := list.Members[i]; got.Name != want.name || !slices.Equal(got.ClientURLs, []string{want.url}) {
			t.Errorf("%v, want %s at %s", got, want.name, want.url)
		}
	}
	if got := all[2].Metric("etcd_server_proposals_committed_total"); got == 0 {
		t.Error("etcd's metrics are missing")
	}
}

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
	harness.Launch(t, m.dir, nil, "restore", file, "--endpoints", "http://"+web).WantExit(0)
	check(m)
}

func TestProcessNamedEtcd(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	etcd := filepath.Join(dir, "etcd")
	harness.Must(t, errors.Join(os.Symlink(pontoontest.Binary(t), etcd), os.MkdirAll(filepath.Join(dir, "data/member/wal"), 0o700)))
	for flag, want := range map[string]string{"--version": "etcd Version: 3.", "--help": "ETCD_* variables"} {
		if got := harness.RunTool(t, etcd, flag); !strings.Contains(got, want) {
			t.Errorf("%s: %s", flag, got)
		}
	}
	harness.Run(t, harness.Command(dir, nil, etcd, "--auto-tls")).WantFailure(2, "cannot honor --auto-tls")
	harness.Run(t, harness.Command(dir, nil, etcd, "--data-dir", "data")).WantFailure(1, "etcdctl snapshot save")
	if files, err := fs.Glob(os.DirFS(dir), "data/*"); err != nil || fmt.Sprint(files) != "[data/member]" {
		t.Errorf("etcd's data directory contains %q: %v", files, err)
	}
	other := harness.NewCluster(t, 1)
	other.Start(1)
	other.KillAll()
	harness.Must(t, os.MkdirAll(filepath.Join(other.DataDir(1), "member/wal"), 0o700))
	other.Spawn(1).WantFailure(1, "to continue with Pontoon's data")
}
