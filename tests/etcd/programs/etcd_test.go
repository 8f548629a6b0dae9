package programs

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"

	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// The programs of etcd, which are tools in go.mod.
const (
	etcdServer = "go.etcd.io/etcd/server/v3"
	etcdctl    = "go.etcd.io/etcd/etcdctl/v3"
	etcdutl    = "go.etcd.io/etcd/etcdutl/v3"
)

// tool builds a tool of go.mod if necessary, and returns a command that runs it. The command runs the tool directly,
// not through go tool, so that the tool can be killed.
func (w *workspace) tool(name string, args ...string) *exec.Cmd {
	w.Helper()
	return exec.Command(strings.TrimSpace(w.output(exec.Command("go", "tool", "-n", name))), args...)
}

// etcdctl runs etcdctl on a store, and returns its output.
func (w *workspace) etcdctl(s store, args ...string) string {
	w.Helper()
	return w.output(w.etcdctlCommand(s, args...))
}

func (w *workspace) etcdctlCommand(s store, args ...string) *exec.Cmd {
	w.Helper()
	return w.tool(etcdctl, append([]string{
		"--endpoints=" + s.endpoints(), "--cacert=" + s.ca, "--cert=" + s.pair, "--key=" + s.pair,
		"--dial-timeout=1m", "--command-timeout=1m",
	}, args...)...)
}

// etcdCluster is a cluster of real etcd members. Clients and peers need TLS and the workspace's certificate.
type etcdCluster struct {
	*workspace
	root    string   // contains the data directories
	peers   []string // URLs
	clients []string // addresses
	members []*exec.Cmd
}

// newEtcd prepares an etcd cluster.
func (w *workspace) newEtcd(members int) *etcdCluster {
	w.Helper()
	e := &etcdCluster{workspace: w, root: w.TempDir(), members: make([]*exec.Cmd, members)}
	for range members {
		e.peers = append(e.peers, "https://"+pontoontest.FreeAddress(w.T))
		e.clients = append(e.clients, pontoontest.FreeAddress(w.T))
	}
	return e
}

// restore creates the data directories from a snapshot, before start. The flags are for etcdutl snapshot restore.
func (e *etcdCluster) restore(snapshot string, flags ...string) {
	e.Helper()
	for i := range e.members {
		e.output(e.tool(etcdutl, slices.Concat([]string{"snapshot", "restore", snapshot}, e.identity(i), flags)...))
	}
}

// start starts all members, and waits until they are ready. They run until the test ends.
func (e *etcdCluster) start() {
	e.Helper()
	for i := range e.members {
		e.spawnMember(i)
	}
	for i := range e.members {
		e.waitForMember(i)
	}
}

// store returns how a client connects to the cluster.
func (e *etcdCluster) store() store { return store{addrs: e.clients, ca: e.ca, pair: e.pair} }

// startMember restarts a member, and waits until it is ready.
func (e *etcdCluster) startMember(i int, flags ...string) {
	e.Helper()
	e.spawnMember(i, flags...)
	e.waitForMember(i)
}

func (e *etcdCluster) killMember(i int) { end(e.members[i], syscall.SIGKILL) }

// replaceMember replaces a member that is down with one that has no data. etcd rejects both steps until the other
// members have been connected for five seconds.
func (e *etcdCluster) replaceMember(i int) {
	e.Helper()
	member := func(args ...string) string {
		return e.retry(e.etcdctlCommand(e.store(), append([]string{"member"}, args...)...))
	}
	for line := range strings.Lines(member("list")) {
		if id, rest, _ := strings.Cut(line, ","); strings.Contains(rest, e.peers[i]) {
			member("remove", id)
		}
	}
	member("add", etcdName(i), "--peer-urls="+e.peers[i])
	harness.Must(e, os.RemoveAll(e.data(i)))
	e.startMember(i, "--initial-cluster-state=existing")
}

func (e *etcdCluster) spawnMember(i int, flags ...string) {
	e.Helper()
	client := "https://" + e.clients[i]
	e.members[i] = e.spawn(e.tool(etcdServer, slices.Concat(e.identity(i), flags, []string{
		"--listen-peer-urls=" + e.peers[i], "--listen-client-urls=" + client, "--advertise-client-urls=" + client,
		"--cert-file=" + e.pair, "--key-file=" + e.pair, "--trusted-ca-file=" + e.ca,
		"--peer-cert-file=" + e.pair, "--peer-key-file=" + e.pair, "--peer-trusted-ca-file=" + e.ca,
		"--client-cert-auth", "--peer-client-cert-auth", "--log-level=warn",
	})...))
	e.Cleanup(func() { e.killMember(i) }) // after SIGTERM, the last member would wait for a new leader
}

func (e *etcdCluster) waitForMember(i int) {
	e.Helper()
	e.waitFor("etcd's "+etcdName(i), func() bool {
		code, _ := e.get("https://" + e.clients[i] + "/readyz")
		return code == http.StatusOK
	})
}

// identity returns the flags that describe a member to etcd and to etcdutl.
func (e *etcdCluster) identity(i int) []string {
	var all []string
	for j, url := range e.peers {
		all = append(all, etcdName(j)+"="+url)
	}
	return []string{
		"--name=" + etcdName(i), "--data-dir=" + e.data(i),
		"--initial-advertise-peer-urls=" + e.peers[i], "--initial-cluster=" + strings.Join(all, ","),
	}
}

// plainFlags returns the flags of a member whose clients do not use TLS.
func (e *etcdCluster) plainFlags(i int) []string {
	client := "http://" + e.clients[i]
	return append(e.identity(i),
		"--listen-peer-urls="+e.peers[i], "--listen-client-urls="+client, "--advertise-client-urls="+client)
}

// data returns the data directory of a member.
func (e *etcdCluster) data(i int) string { return filepath.Join(e.root, etcdName(i)) }

func etcdName(i int) string { return fmt.Sprint("member", i) }
