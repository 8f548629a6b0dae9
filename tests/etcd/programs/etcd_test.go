package programs

import (
	"os"
	"os/exec"
	"strings"

	"pontoon/tests/etcd/launch"
	"pontoon/tests/internal/harness"
)

// etcdctl runs etcdctl on a store, and returns its output.
func (w *workspace) etcdctl(s store, args ...string) string {
	w.Helper()
	return w.output(w.etcdctlCommand(s, args...))
}

func (w *workspace) etcdctlCommand(s store, args ...string) *exec.Cmd {
	w.Helper()
	return exec.Command(launch.Tool(w.T, launch.Etcdctl), append([]string{
		"--endpoints=" + s.endpoints(), "--cacert=" + s.ca, "--cert=" + s.pair, "--key=" + s.pair,
		"--dial-timeout=1m", "--command-timeout=1m",
	}, args...)...)
}

// newMembers prepares the members of a new cluster with etcd's flags.
func (w *workspace) newMembers(n int, tls launch.TLS, flags ...string) (members []*launch.Member) {
	w.Helper()
	for range n {
		members = append(members, launch.NewMember(w.T, tls, flags...))
	}
	launch.Bootstrap(members...)
	return members
}

// useURLs gives members the addresses of those in another cluster.
func useURLs(members []*launch.Member, scheme string, of *harness.Cluster) {
	for i, m := range members {
		m.PeerURL = scheme + harness.Address(of.Members[i].PeerURL)
		m.ClientURL = scheme + harness.Address(of.Members[i].EtcdURL)
	}
	launch.Bootstrap(members...)
}

// addresses returns the members' client addresses.
func addresses(members []*launch.Member) (all []string) {
	for _, m := range members {
		all = append(all, harness.Address(m.ClientURL))
	}
	return all
}

// etcdCluster is a cluster of real etcd members. Clients and peers need TLS and the workspace's certificate.
type etcdCluster struct {
	*workspace
	binary  string
	members []*launch.Member
}

// newEtcd prepares an etcd cluster.
func (w *workspace) newEtcd(members int) *etcdCluster {
	w.Helper()
	tls := launch.TLS{Peers: w.certificate, Clients: w.certificate}
	return &etcdCluster{w, launch.Tool(w.T, launch.Etcd), w.newMembers(members, tls, "--log-level=warn")}
}

// start starts all members, and waits until they are ready. They run until the test ends.
func (e *etcdCluster) start() { launch.Start(e.binary, e.members...) }

// store returns how a client connects to the cluster.
func (e *etcdCluster) store() store {
	return store{addrs: addresses(e.members), ca: e.ca, pair: e.pair}
}

// startMember restarts a member, and waits until it is ready.
func (e *etcdCluster) startMember(i int, flags ...string) {
	e.Helper()
	e.members[i].Launch(e.binary, flags...)
	e.members[i].WaitReady()
}

func (e *etcdCluster) killMember(i int) { e.members[i].Kill() }

// replaceMember replaces a member that is down with one that has no data. etcd rejects both steps until the other
// members have been connected for five seconds.
func (e *etcdCluster) replaceMember(i int) {
	e.Helper()
	member := func(args ...string) string {
		return e.retry(e.etcdctlCommand(e.store(), append([]string{"member"}, args...)...))
	}
	m := e.members[i]
	for line := range strings.Lines(member("list")) {
		if id, rest, _ := strings.Cut(line, ","); strings.Contains(rest, m.PeerURL) {
			member("remove", id)
		}
	}
	member("add", m.Name, "--peer-urls="+m.PeerURL)
	harness.Must(e, os.RemoveAll(m.Dir))
	m.Joins = true
	e.startMember(i)
}
