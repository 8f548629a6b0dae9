//go:build long

package process

import (
	"context"
	"errors"
	"fmt"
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

	"pontoon/internal/base/logging"
	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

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
	removed := all[2].id(t)
	all[2].Kill()
	poll.Until(t, "the removal of x", func() bool {
		err := errorOf(c.MemberRemove(ctx, removed))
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
	if r, err := c.Get(ctx, "key"); err != nil || r.Count != 1 || r.Header.MemberId <= removed {
		t.Fatalf("a get on the restarted member returned %v, %v; want one key from a member with a new ID", r, err)
	}
	all[0].Kill()
	all[1].Kill()
	all[2].WaitForStatus(http.StatusServiceUnavailable, http.MethodGet, "/health", "")
	list, err := c.MemberList(ctx, clientv3.WithSerializable())
	harness.Must(t, err)
	urls := map[string][]string{}
	for _, m := range list.Members {
		urls[m.Name] = m.ClientURLs
	}
	for _, want := range all {
		if !slices.Equal(urls[want.name], []string{want.url}) {
			t.Errorf("%v, want %s at %s", list.Members, want.name, want.url)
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

// All members move at once. The new URLs yield different IDs from the stored ones, so names must identify the members.
func TestProcessMovedAsEtcd(t *testing.T) {
	t.Parallel()
	all := []*etcdMember{newEtcdMember(t, "a"), newEtcdMember(t, "b"), newEtcdMember(t, "c")}
	var ids []string
	for _, moved := range []string{"PONTOON_MOVED=false", "PONTOON_MOVED=true"} {
		for _, m := range all {
			m.peer = "http://" + pontoontest.FreeAddress(t)
		}
		for _, m := range all {
			m.start(t, all, moved)
		}
		for _, m := range all {
			m.waitReady()
			m.WaitForLog(logging.Connected)
		}
		ids = append(ids, fmt.Sprint(all[0].id(t), all[1].id(t), all[2].id(t)))
		for _, m := range all {
			m.Kill()
		}
	}
	if ids[1] != ids[0] {
		t.Errorf("after the move, the IDs are %s, want %s", ids[1], ids[0])
	}
}

// A removed member logs the words that launchers wait for, when it learns of its removal and at each later start.
func TestProcessRemovedAsEtcd(t *testing.T) {
	t.Parallel()
	all := []*etcdMember{newEtcdMember(t, "a"), newEtcdMember(t, "b"), newEtcdMember(t, "c")}
	for _, m := range all {
		m.start(t, all, "ETCD_LOG_LEVEL=debug")
	}
	for _, m := range all {
		m.waitReady()
	}
	removed := all[2]
	id := removed.id(t)
	removed.Kill()
	c := all[0].dial(t, "", "")
	poll.Until(t, "the removal", func() bool {
		err := errorOf(c.MemberRemove(t.Context(), id))
		return err == nil || errors.Is(err, rpctypes.ErrMemberNotFound)
	})
	for range 2 {
		removed.start(t, all)
		removed.Wait()
		removed.WantLog(logging.Removed)
	}
	removed.WantLog("add it with etcdctl member add, then start it with --initial-cluster-state=existing and an empty --data-dir")
	for _, m := range all[:2] {
		if m.Logged(logging.Removed) {
			t.Errorf("member %s has logged %q, want that only from the removed member", m.name, logging.Removed)
		}
	}
}

// Test frameworks start a member on Unix sockets, and advertise URLs that no client can use.
func TestProcessOnSockets(t *testing.T) {
	t.Parallel()
	m := &etcdMember{dir: t.TempDir()}
	m.url = "unix://" + filepath.Join(m.dir, "c:0")
	for range 2 { // the second start finds the sockets of a killed process
		m.Process = harness.Launch(t, m.dir, []string{"PONTOON_DISK_RESERVE=0", "PONTOON_AUDIT_LOG=audit"}, "etcd",
			"--listen-client-urls", "unix://c:0", "--listen-peer-urls", "unix://peer:0",
			"--advertise-client-urls", "unix://c:0,http://127.0.0.111:0")
		m.WaitForLog(logging.Ready)
		harness.Must(t, errorOf(m.dial(t, "", "").Put(t.Context(), "key", "value")))
		m.Kill()
	}
	if audit := harness.ReadFile(t, filepath.Join(m.dir, "audit")); !strings.Contains(audit, `"unix:c:0"`) {
		t.Errorf("the audit log is %s, want the socket as the client's address", audit)
	}
}

// A script renders the configuration file into a pipe, which can be read only once.
func TestProcessEtcdSettingsFromPipe(t *testing.T) {
	t.Parallel()
	m := newEtcdMember(t, "piped")
	cmd := harness.Command(m.dir, []string{"PONTOON_DISK_RESERVE=0"}, pontoontest.Binary(t), "etcd", "--config-file", "/dev/stdin")
	cmd.Stdin = strings.NewReader(fmt.Sprintf("name: piped\nlisten-client-urls: %s\nlisten-peer-urls: %s\n", m.url, m.peer))
	m.Process = harness.Run(t, cmd)
	m.WaitForLog(logging.Ready)
	m.WantLog("data in piped.etcd")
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

func (m *etcdMember) id(t *testing.T) uint64 {
	status, err := m.dial(t, "", "").Status(t.Context(), m.url)
	harness.Must(t, err)
	return status.Header.MemberId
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
