//go:build long

package process

import (
	"bytes"
	"context"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/client"
	"pontoon/internal/base/secret"
	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// After a power failure, members remove an incomplete write from the end of the log, and nothing else.
func TestProcessTornLog(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	l := s.Load(1, 2, 3)
	l.WaitForWrites(100)
	s.KillAll()
	l.Stop()
	appendTornWrite(t, s.DataDir(1), func(sector int) bool { return sector > 0 })  // only the first sector was written
	appendTornWrite(t, s.DataDir(2), func(sector int) bool { return true })        // only the length
	appendTornWrite(t, s.DataDir(3), func(sector int) bool { return sector == 4 }) // a hole
	s.Start(1, 2, 3)
	for _, p := range s.Procs {
		p.WantLog("incomplete write")
	}
	l.Verify()
	l = s.Load(1, 2, 3)
	l.WaitForWrites(50)
	l.Verify()
}

func TestProcessBadStarts(t *testing.T) {
	t.Parallel()
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	harness.Must(t, err)
	defer taken.Close()
	port, peer, usedAddr := harness.FreePort(t), "http://"+pontoontest.FreeAddress(t), taken.Addr().String()
	dir := t.TempDir()
	harness.Must(t, os.WriteFile(filepath.Join(dir, "file"), nil, 0o600))
	for _, tt := range []struct {
		name    string
		code    int
		message string
		env     []string
		args    []string
	}{
		{"client port in use", 1, "with --port", nil,
			[]string{"--cluster", peer, "--port", harness.Port(usedAddr)}},
		{"client address in use", 1, "with --listen-client", nil,
			[]string{"--cluster", peer, "--listen-client", usedAddr}},
		{"debug address in use", 1, "with --listen-debug", nil,
			[]string{"--cluster", peer, "--port", port, "--listen-debug", usedAddr}},
		{"peer port in use", 1, usedAddr, nil, []string{"--cluster", "http://" + usedAddr, "--port", port}},
		{"no member to join", 2, "--join requires", nil, []string{"--cluster", peer, "--port", port, "--join"}},
		{"data directory is a file", 1, "--data-dir", nil,
			[]string{"--cluster", peer, "--port", port, "--data-dir", "file"}},
		{"data directory inside a file", 1, "--data-dir", nil,
			[]string{"--cluster", peer, "--port", port, "--data-dir", "file/data"}},
		{"no URL", 2, "cluster", nil, []string{"--cluster", "127.0.0.1:12379"}},
		{"URL without port", 2, "host:port", nil, []string{"--cluster", "http://127.0.0.1"}},
		{"https URL without a secret", 2, "--secret-file", nil, []string{"--cluster", "https://127.0.0.1:1"}},
		{"duplicate URL", 2, "duplicate", nil, []string{"--cluster", peer + "," + peer}},
		{"empty cluster", 2, "cluster", nil, []string{"--cluster", ""}},
		{"id outside the list", 2, "--id 4 is not in --cluster", nil, []string{"--id", "4", "--cluster", peer}},
		{"id 0", 2, "--id", nil, []string{"--id", "0", "--cluster", peer}},
		{"unknown flag", 2, "no-such-flag", nil, []string{"--no-such-flag"}},
		{"unexpected argument", 2, `"serve"`, nil, []string{"--port", port, "serve"}},
		{"flag without value", 2, "port", nil, []string{"--port"}},
		{"bad variable", 2, "PONTOON_PORT", []string{"PONTOON_PORT=many"}, nil},
	} {
		t.Run(tt.name, func(t *testing.T) { harness.Launch(t, dir, tt.env, tt.args...).WantFailure(tt.code, tt.message) })
	}

	t.Run("one of three members", func(t *testing.T) {
		s := harness.NewCluster(t, 3)
		first := s.Spawn(1)
		first.WaitForStatus(http.StatusOK, http.MethodGet, "/livez", "")
		poll.Until(t, "member 1 to return which members it is waiting for", func() bool {
			return strings.Contains(first.Want(http.StatusServiceUnavailable, http.MethodGet, "/my-key", "").Body, s.Peer(3))
		})
		first.Stop()
		s.Start(1, 2, 3)
		s.KillAll()
		startWithData := func(clusterFlag string, flags ...string) *harness.Process {
			return harness.Launch(t, s.Dir, nil, append(flags, "--cluster", clusterFlag, "--port", port, "--data-dir", s.DataDir(1))...)
		}
		foreign := s.Peer(1) + "," + s.Peer(4) + "," + s.Peer(5)
		startWithData(foreign).WantFailure(1, "--cluster")
		startWithData(s.ClusterFlag(), "--id", "2").WantFailure(1, "belongs to member 1")
		moved := s.Peer(6) + "," + s.Peer(2) + "," + s.Peer(3)
		startWithData(moved).WantFailure(1, "but at "+s.Peer(6)+" in --cluster")
	})
	t.Run("a member with data", func(t *testing.T) {
		s := harness.StartCluster(t, 1)
		for i := range 20 {
			s.Procs[1].Put(fmt.Sprintf("key-%d", i), strings.Repeat("value of ", 100))
		}
		holder := fmt.Sprintf("in use by process %d", s.Procs[1].PID())
		second := harness.Launch(t, s.Dir, nil, "--cluster", s.Peer(2), "--port", port, "--data-dir", s.DataDir(1))
		second.WantFailure(1, holder)
		s.Procs[1].Get("key-7", strings.Repeat("value of ", 100)) // the first process is not affected
		s.Procs[1].Stop()

		snaps := filepath.Join(s.DataDir(1), "snap")
		harness.Must(t, os.Rename(snaps, snaps+".away"))
		s.Spawn(1).WantFailure(1, "no usable snapshot")
		harness.Must(t, errors.Join(os.RemoveAll(snaps), os.Rename(snaps+".away", snaps)))

		repair := damageLog(t, s.DataDir(1))
		s.Spawn(1).WantFailure(1, "is damaged")
		s.Spawn(1).WantFailure(1, "is damaged") // the first attempt changed nothing
		repair()
		s.Start(1)
		s.Procs[1].Get("key-7", strings.Repeat("value of ", 100))
	})
}

// A member can start after a crash while it created its data directory, or while it waited for its first snapshot.
func TestProcessKillAtStart(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 1)
	for i := range 15 {
		p := s.Spawn(1)
		time.Sleep(time.Duration(2*i) * time.Millisecond) // a little later each time
		p.Kill()
	}
	s.Start(1)
	s.Procs[1].Put("my-key", "hello")
	s.Procs[1].Want(http.StatusNoContent, http.MethodPost, "/2", s.Peer(2))
	s.Listed = 2
	for i := range 15 {
		p := s.Spawn(2, "--join")
		time.Sleep(time.Duration(5*i) * time.Millisecond) // a little later each time
		p.Kill()
	}
	s.Spawn(2, "--join").WaitReady()
	s.Procs[2].Get("my-key", "hello")
}

// A member that was down too long, and one that is new, receive a snapshot.
func TestProcessSnapshotCatchUp(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3, "--snapshot-entries", "50", "--catch-up-bytes", "0")
	down := s.Others(s.Leader())[0]
	rest := s.Others(down)
	s.Procs[down].Kill()
	delete(s.Procs, down)
	large := strings.Repeat("\xff\x00", 1<<19)
	s.Procs[rest[0]].Put("large", large)
	l := s.Load(rest...)
	l.WaitForWrites(400)
	l.Stop()
	s.Start(down)
	restarted := s.Procs[down]
	restarted.Get("large", large)
	restarted.WantLog("installed a snapshot")
	restarted.Kill()
	s.Start(down)
	s.Procs[down].Get("large", large)

	s.Join(down)
	s.Procs[4].Get("large", large)
	l.Verify()
	s.Procs[4].Kill()
	s.Start(4) // a restart needs no --join
	l.Verify()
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

// A lock, and a client that waits for it, survive the failure of the member that they are connected to. A client that
// has lost the lock can no longer write.
func TestClientLock(t *testing.T) {
	t.Parallel()
	s, endpoints := clusterWithMemberDown(t)
	first, err := client.New(client.Options{Endpoints: endpoints})
	harness.Must(t, err)
	second, err := client.New(client.Options{Endpoints: []string{endpoints[2], endpoints[1]}})
	harness.Must(t, err)
	ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
	defer cancel()
	held, err := first.Lock(ctx, "job", &client.LockOptions{Value: []byte("first")})
	harness.Must(t, err)
	var next *client.Lock
	waiting := make(chan error, 1)
	go func() {
		var err error
		next, err = second.Lock(ctx, "job", nil)
		waiting <- err
	}()

	// Two of three members are needed, so the first must be back before the second is frozen.
	s.Start(1)
	s.Procs[2].Signal(syscall.SIGSTOP)
	if err := held.Write(ctx, client.Op{Put: "result", Value: []byte("first")}); err != nil {
		t.Fatalf("with a frozen member: %v; %v", err, context.Cause(held.Context()))
	}
	s.Procs[2].Signal(syscall.SIGCONT)

	// As if the holder had been frozen for longer than its TTL.
	harness.Must(t, second.Do(ctx, "DELETE", "/v1/leases/"+held.ID, nil, nil))
	harness.Must(t, <-waiting)
	if next.Fence <= held.Fence {
		t.Errorf("the fencing token went from %d to %d, want it to increase", held.Fence, next.Fence)
	}
	err = held.Write(ctx, client.Op{Put: "result", Value: []byte("late")})
	if !errors.Is(err, api.CodePreconditionFailed) {
		t.Errorf("a write by the client that lost the lock: %v, want %v", err, api.CodePreconditionFailed)
	}
	harness.Must(t, next.Write(ctx, client.Op{Put: "result", Value: []byte("second")}))
	harness.Must(t, next.Release())

	var backup bytes.Buffer
	end, err := first.Backup(ctx, &backup, nil)
	harness.Must(t, err)
	if existed, err := first.Delete(ctx, "result", nil); err != nil || !existed {
		t.Errorf("delete: existed = %v, %v", existed, err)
	}
	done, err := second.Restore(ctx, &backup, nil)
	if err != nil || done.Put != end.Items || done.Revision <= end.Revision {
		t.Errorf("restored %+v of the backup %+v: %v", done, end, err)
	}
	if e, err := first.Get(ctx, "result", nil); err != nil || string(e.Value) != "second" {
		t.Errorf("restored value %q, %v; want second", e.Value, err)
	}
}

// Acknowledged writes survive kill -9 of the leader, and of all members together.
func TestProcessKill(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	l := s.Load(1, 2, 3)
	l.WaitForWrites(50)
	for range 3 {
		leader := s.Leader()
		at := time.Now()
		s.Procs[leader].Kill()
		s.Leader()
		l.WaitForWrites(100)
		l.CheckGap(at, harness.MaxWriteGap)
		s.Start(leader)
	}
	for range 3 {
		l.WaitForWrites(100)
		s.KillAll()
		s.Start(1, 2, 3)
	}
	l.WaitForWrites(100)
	l.Verify()
}

// If the leader's process dies, the others do not wait for their election timeout, which is at least 2.9 s here.
func TestProcessFastFailover(t *testing.T) {
	t.Parallel()
	for _, secure := range []bool{false, true} {
		t.Run(fmt.Sprint("TLS=", secure), func(t *testing.T) {
			t.Parallel()
			s := harness.NewCluster(t, 3, "--election-ticks", "30")
			if secure {
				token := s.RootToken(s.NewSecret())
				s.SetClient(harness.WithToken(s.HTTP, token))
			}
			s.Start(1, 2, 3)
			harness.TryFiveTimes(t, "replace a killed leader early", func() bool {
				leader := s.Leader()
				l := s.Load(s.Others(leader)...)
				l.WaitForWrites(100)
				at := time.Now()
				s.Kill(leader)
				l.WaitForWrites(100)
				l.Stop()
				gap := l.LongestGap(at)
				t.Logf("writes paused for %v", gap.Round(time.Millisecond))
				s.Start(leader)
				l.Verify()
				return gap < 2*time.Second
			})
		})
	}
}

// A member that has moved to another address still knows it after a restart of the whole cluster, when it cannot ask
// the others.
func TestProcessMove(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	s.Procs[1].Put("my-key", "hello")
	for id := 1; id <= 3; id++ {
		moved := s.Peer(id + 3)
		at := s.Procs[s.Others(id)[0]]
		s.Procs[id].Stop()
		at.WaitForStatus(http.StatusNoContent, http.MethodPut, fmt.Sprintf("/v1/members/%d", id), fmt.Sprintf(`{"peer_url":%q}`, moved))
		s.Members[id-1].PeerURL = moved
		s.Start(id)
		s.Procs[id].Get("my-key", "hello")
	}
	s.KillAll()
	s.Start(1, 2, 3)
	s.Procs[2].Get("my-key", "hello")
}

// While a member is down, a healthy one is removed only with --force, even if the quorum would allow it.
func TestProcessRemoveWhileMemberIsDown(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 5)
	leader := s.Leader()
	others := s.Others(leader)
	asked, healthy := others[0], others[1]
	c := commandLine{s, []string{"PONTOON_ENDPOINTS=" + s.ClientURL(asked)}}
	named := func(id int) string { return fmt.Sprintf("member %d (%s)", id, s.Peer(id)) }
	remove := func(id int, flags ...string) {
		t.Helper()
		p := c.begin(append([]string{"members", "remove", s.Peer(id)}, flags...)...)
		if code := p.Wait(); code != 0 || p.Stdout() != "removed "+named(id)+"\n" {
			t.Fatalf("remove member %d: exit code %d, %q, %s", id, code, p.Stdout(), p.Stderr())
		}
	}

	s.Kill(leader)
	c.begin("members", "remove", fmt.Sprint(healthy)).WantFailure(1, "is down: "+named(leader))
	remove(healthy, "--force")
	s.Procs[healthy].WantExit(0)
	remove(leader)
	remove(others[2])
}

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
	if os.WriteFile(filepath.Join(all[0].dir, "m.etcd", "member", "snap", "db"), nil, 0o600) == nil {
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
		t.Fatalf("a get on the restarted member returned %v, %v; want one key from member 4", r, err)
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

// The largest requests that etcd's settings allow are replicated, survive a restart, and can be returned by a
// transaction. The log goes to its file, and names only settings that the member accepts.
func TestProcessEtcdSettings(t *testing.T) {
	t.Parallel()
	const requestBytes, txnOps = 32 << 20, 10_000
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	defer cancel()
	env := []string{
		fmt.Sprint("ETCD_MAX_REQUEST_BYTES=", requestBytes),
		fmt.Sprint("ETCD_MAX_TXN_OPS=", txnOps),
		"ETCD_LOG_OUTPUTS=etcd.log,stderr",
		"ETCD_HEARTBEAT_INTERVAL=500", // a busy machine needs time for such messages
		"ETCD_ELECTION_TIMEOUT=3000",
		"PONTOON_REQUEST_TIMEOUT=1m",
	}
	all := []*etcdMember{newEtcdMember(t, "a"), newEtcdMember(t, "b")}
	all[0].start(t, all, env...)
	all[0].WaitForLog("once all members in --initial-cluster are running")
	all[1].start(t, all, env...)
	all[0].waitReady()
	all[1].waitReady()
	log, err := os.ReadFile(filepath.Join(all[0].dir, "etcd.log"))
	if err != nil || !strings.Contains(string(log), "ready to serve client requests") {
		t.Errorf("the log file has %q, %v", log, err)
	}

	c, err := clientv3.New(clientv3.Config{
		Endpoints: []string{all[0].url}, MaxCallSendMsgSize: 2 * requestBytes, Logger: zap.NewNop(),
	})
	harness.Must(t, err)
	defer c.Close()
	value := strings.Repeat("v", requestBytes-100)
	harness.Must(t, errorOf(c.Put(ctx, "large", value)))
	if _, err := c.Put(ctx, "larger", value+value[:100]); !errors.Is(err, rpctypes.ErrRequestTooLarge) {
		t.Errorf("a request above the limit: %v", err)
	}

	var absent []clientv3.Cmp
	var puts []clientv3.Op
	for i := range txnOps {
		absent = append(absent, clientv3.Compare(clientv3.Version(fmt.Sprint(i)), "=", 0))
		puts = append(puts, clientv3.OpPut(fmt.Sprint(i), "v"))
	}
	harness.Must(t, errorOf(c.Txn(ctx).If(absent...).Then(puts...).Else(puts...).Commit()))
	if _, err := c.Txn(ctx).Then(append(puts, clientv3.OpGet("a"))...).Commit(); !errors.Is(err, rpctypes.ErrTooManyOps) {
		t.Errorf("a transaction above the limit: %v", err)
	}

	all[1].Kill()
	all[1].start(t, all, env...)
	all[1].waitReady()
	keep := clientv3.OpPut("large", "", clientv3.WithIgnoreValue())
	r, err := all[1].dial(t, "", "").Txn(ctx).Then(keep, clientv3.OpGet("large")).Commit()
	harness.Must(t, err)
	if got := r.Responses[1].GetResponseRange().GetKvs(); len(got) != 1 || string(got[0].Value) != value {
		t.Errorf("a transaction returned %d keys, or the wrong value", len(got))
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

// clusterWithMemberDown starts a cluster of three, and stops the first member, to which every client connects first.
func clusterWithMemberDown(t *testing.T) (s *harness.Cluster, endpoints []string) {
	s = harness.StartCluster(t, 3)
	s.Kill(1)
	for _, url := range s.ClientURLs() {
		endpoints = append(endpoints, harness.Address(url))
	}
	return s, endpoints
}

// logEnd returns the offset at which the last record of a log file ends. The length of each record precedes it, and
// records are aligned to 8 bytes.
func logEnd(t *testing.T, path string) (end int64) {
	t.Helper()
	b := []byte(harness.ReadFile(t, path))
	for {
		size := int64(binary.LittleEndian.Uint64(b[end:]) & (1<<56 - 1)) // the highest byte describes the padding
		if size == 0 {
			return end
		}
		end = (end + 8 + size + 7) &^ 7
	}
}

// damageLog flips a bit in the middle of a member's log, in a value that the test wrote. repair flips it back.
func damageLog(t *testing.T, dataDir string) (repair func()) {
	t.Helper()
	path := harness.LastSegment(t, dataDir)
	log := []byte(harness.ReadFile(t, path))
	values := regexp.MustCompile("value of").FindAllIndex(log, -1)
	if len(values) < 10 {
		t.Fatalf("only %d values in %s", len(values), path)
	}
	at := values[len(values)/2][0]
	writeAt(t, path, int64(at), log[at]^4)
	return func() { writeAt(t, path, int64(at), log[at]) }
}

func writeAt(t *testing.T, path string, offset int64, data ...byte) {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	harness.Must(t, err)
	_, err = f.WriteAt(data, offset)
	harness.Must(t, errors.Join(err, f.Close()))
}

// appendTornWrite appends a record to a member's log, but leaves out the sectors for which lost returns true. This is
// what a power failure leaves of a write that was not yet acknowledged.
func appendTornWrite(t *testing.T, dataDir string, lost func(sector int) bool) {
	t.Helper()
	path := harness.LastSegment(t, dataDir)
	end := logEnd(t, path)
	// An entry with a wrong checksum.
	record := append([]byte("\x08\x02\x10\x01\x1a\xa0\x1f"), bytes.Repeat([]byte("lost"), 1000)...)
	frame := append(binary.LittleEndian.AppendUint64(nil, uint64(len(record))), record...)
	for i := range frame {
		at := end + int64(i)
		if sector := at/512 - end/512; i >= 8 && lost(int(sector)) {
			frame[i] = 0
		}
	}
	writeAt(t, path, end, frame...)
}

// The first member of a cluster that has grown lists only itself. When it has lost its directory, it does not create a
// second cluster while the others are calling it, and it can rejoin. If they call too late, its log says what to do.
func TestFirstMemberLosesDirectory(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"plain", "host certificates"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			s := harness.NewCluster(t, 1)
			// The certificates of the other members are not valid for this host.
			s.Members[0].PeerURL = strings.Replace(s.Peer(1), "127.0.0.1", "localhost", 1)
			own := []string{"--cluster", s.Peer(1)}
			if mode != "plain" {
				company, err := secret.New().CA()
				harness.Must(t, err)
				certificate := func(hosts ...string) []string {
					pair, err := company.Issue(&url.URL{Scheme: "spiffe", Host: "company"}, hosts, time.Now())
					harness.Must(t, err)
					file := harness.WriteFile(t, s.Dir, fmt.Sprint(hosts[0], ".pem"), string(pair))
					return []string{"--cert", file, "--key", file}
				}
				authority := harness.WriteFile(t, s.Dir, "ca.pem", string(company.PEM()))
				s.Flags = append(certificate("127.0.0.1"), "--ca", authority)
				own = append(own, certificate("localhost", "127.0.0.1")...)
				s.SetClient(clientOf(t, company, "pontoon://pontoon/token/root"))
			}
			first := func(flags ...string) *harness.Process { return s.Spawn(1, append(flags, own...)...) }
			first().WaitReady()
			s.Procs[1].Put("my-key", "hello")
			for range 2 {
				s.Join(1)
				waitForVoters(s, s.Listed, []uint64{1, 2, 3}[:s.Listed]...)
			}

			s.KillAll()
			s.DeleteData(1)
			first().WaitReady()
			s.Start(2, 3)
			s.Procs[1].WaitForLog("expect this member at its URL")

			s.Kill(1)
			s.DeleteData(1)
			first().WantFailure(1, "is empty")

			// The disk reserve keeps the member from storing its first snapshot.
			first("--replace", "--disk-reserve", "1000000GiB").WaitForLog("serves clients")
			for range 2 {
				s.Kill(1)
				first("--replace").WaitForStatus(http.StatusOK, http.MethodGet, "/my-key", "")
				waitForVoters(s, 1, 2, 3, 4)
			}
		})
	}
}

// Each flag has a distinct value here, so the member behaves differently if one is ignored or mistaken for another.
func TestFlagsTakeEffect(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 1)
	s.Env = []string{"GOMEMLIMIT=200MiB"}
	p := s.Spawn(1, "--id=7", "--cluster=7="+s.Peer(1), "--allowed-hosts=kv.example", "--max-value-bytes=777",
		"--request-timeout=300ms", "--max-request-timeout=41s", "--max-in-flight=2", "--max-connections=5",
		"--backup-dir=backups", "--backup-every=1s", "--backup-keep=1", "--snapshot-entries=1")
	p.WaitReady()
	p.Want(204, "PUT", "/"+strings.Repeat("k", 4096)+"?timeout=41s", strings.Repeat("v", 777))
	p.Want(414, "PUT", "/"+strings.Repeat("k", 4097), "")
	p.Want(413, "PUT", "/k", strings.Repeat("v", 778))
	p.Want(400, "PUT", "/k?timeout=42s", "")
	p.Want(200, "POST", "/v1/txn?timeout=41s", `{"then":[{"get":{"key":"k"}}]}`+strings.Repeat(" ", 4<<20-30))
	for host, status := range map[string]int{"kv.example": 200, "other.example": 421, "printer.local": 421} {
		p.Want(status, "GET", "/v1/status", "", "Host", host)
	}
	const future = "/v1/kv/k?min_revision=9999999"
	if start := time.Now(); !p.Returns(504, "GET", future, "") || time.Since(start) > 30*time.Second {
		t.Errorf("a read of a future revision does not time out, or only after %v", time.Since(start))
	}
	etcd := &harness.Process{T: t, URL: s.Members[0].EtcdURL}
	if a := etcd.Want(200, "POST", "/v3/maintenance/status", "{}"); !strings.Contains(a.Body, `"member_id":"7"`) {
		t.Errorf("the status in etcd's API: %s", a.Body)
	}

	poll.Until(t, "a snapshot", func() bool {
		return p.Status().SnapshotIndex > 1
	})
	cluster := p.Status().ClusterID
	poll.Until(t, "a later backup to replace the second one", func() bool {
		files, _ := filepath.Glob(filepath.Join(s.Dir, "backups", "*-"+cluster+"-7.ndjson")) // the pattern is valid
		// The first backup of the day is kept too.
		return len(files) == 2 && !strings.Contains(files[1], "backup-00000002-")
	})
	if got := p.Metric("pontoon_max_data_bytes"); got != 80<<20 {
		t.Errorf("the data is limited to %v bytes, want 40%% of the memory", got)
	}
	for _, name := range []string{"log_sync_seconds_count", "backup_timestamp_seconds", "build_info{.*}"} {
		if p.Metric("pontoon_"+name) == 0 {
			t.Errorf("%s is 0", name)
		}
	}

	refusals := make(chan string, 3)
	ctx, cancel := context.WithCancel(t.Context())
	for range 3 {
		go func() {
			a, _ := p.Send(ctx, "GET", future+"&timeout=41s", "") // an error has no body
			refusals <- a.Body
		}()
	}
	if got := <-refusals; !strings.Contains(got, "too many requests are in flight") {
		t.Errorf("one of three requests that wait: %q", got)
	}
	cancel()
	poll.Until(t, "watches to use up the connections", func() bool {
		go p.Send(t.Context(), "GET", "/v1/watch", "", "Accept", "text/event-stream")
		a, _ := p.Try("GET", "/k", "") // an error has no body
		return strings.Contains(a.Body, "limit of 5 active connections")
	})
}

func TestProcessFlags(t *testing.T) {
	t.Parallel()
	port, peer, unused := harness.FreePort(t), "http://"+pontoontest.FreeAddress(t), harness.FreePort(t)
	var version string
	for _, tt := range []struct {
		name string
		env  []string
		args []string
	}{
		{"two dashes", nil, []string{"--id", "1", "--cluster", peer, "--port", port}},
		{"one dash", nil, []string{"-id=1", "-cluster=" + peer, "-port=" + port, "-join=false"}},
		{"environment", []string{
			"PONTOON_ID=7", "PONTOON_CLUSTER=7=" + peer, "PONTOON_PORT=" + port, "PONTOON_DATA_DIR=elsewhere",
		}, nil},
		{"a flag wins", []string{"PONTOON_CLUSTER=" + peer, "PONTOON_PORT=" + unused}, []string{"--port", port}},
	} {
		t.Run(tt.name, func(t *testing.T) {
			dir := t.TempDir()
			p := harness.Launch(t, dir, tt.env, tt.args...)
			p.URL = "http://127.0.0.1:" + port
			p.WaitReady()
			p.Put("my-key", tt.name)
			p.Get("my-key", tt.name)
			st := p.Status()
			version = st.Version
			if c, err := net.Dial("tcp", "127.0.0.1:"+unused); err == nil {
				c.Close()
				t.Error("the port in PONTOON_PORT is open, too")
			}
			if _, err := os.Stat(filepath.Join(dir, "elsewhere", "LOCK")); tt.name == "environment" && (st.ID != 7 || err != nil) {
				t.Errorf("ID %d, want 7; its data: %v", st.ID, err)
			}
			p.Stop()
		})
	}

	for _, arg := range []string{"--help", "-h", "help"} {
		help := harness.Launch(t, t.TempDir(), nil, arg)
		if code := help.Wait(); code != 0 || help.Stderr() != "" {
			t.Errorf("%s: exit code %d, stderr %q", arg, code, help.Stderr())
		}
		got := harness.Submatches(`(?m)^ {6}--([a-z-]+)`, help.Stdout())
		if want := []string{"id", "cluster", "port", "join"}; !slices.Equal(got, want) {
			t.Errorf("%s lists the flags %q, want %q", arg, got, want)
		}
	}
	v := harness.Launch(t, t.TempDir(), nil, "version")
	if code := v.Wait(); code != 0 || !strings.HasPrefix(v.Stdout(), "pontoon "+version+" ") {
		t.Errorf("version: exit code %d, %q", code, v.Stdout())
	}
}
