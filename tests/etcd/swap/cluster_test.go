// Package swap replaces the members of real etcd clusters with Pontoon, with the same flags and data directories, while
// clients are writing.
package swap

import (
	"cmp"
	"context"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"
	"google.golang.org/grpc/backoff"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

var (
	etcdFlag    = flag.String("etcd", "", "absolute `path` of etcd, with etcdutl next to it (default: the version in go.mod)")
	upgradeFlag = flag.String("upgrade-from", "", "absolute `path` of an older etcd that creates the clusters")
)

// cluster is a cluster whose members run etcd or Pontoon.
type cluster struct {
	*testing.T
	etcd, etcdutl, pontoon string   // paths of the binaries
	firstEtcd              string   // path of the binary that creates the cluster; it differs from etcd only with -upgrade-from
	flags                  []string // for all members
	peerScheme             string
	members                []*member
}

// member has the same flags and the same data directory, whichever binary it runs.
type member struct {
	*pontoontest.Process // the most recent one

	cluster            *cluster
	name, dir          string
	peerURL, clientURL string
	initialCluster     string
	initialState       string
	env                []string         // additional environment variables
	client             *clientv3.Client // connects only to this member
}

// newCluster prepares a cluster without members, and lets the test run in parallel with others.
func newCluster(t *testing.T, flags ...string) *cluster {
	t.Helper()
	t.Parallel()
	return newSerialCluster(t, flags...)
}

// newSerialCluster is like newCluster, but no other test runs at the same time.
func newSerialCluster(t *testing.T, flags ...string) *cluster {
	t.Helper()
	c := &cluster{T: t, flags: flags, peerScheme: "http", pontoon: filepath.Join(t.TempDir(), "etcd")}
	harness.Must(t, os.Symlink(pontoontest.Binary(t), c.pontoon))
	if *etcdFlag != "" {
		c.etcd = *etcdFlag
		c.etcdutl = filepath.Join(filepath.Dir(c.etcd), "etcdutl")
	} else {
		c.etcd = c.tool("go.etcd.io/etcd/server/v3")
		c.etcdutl = c.tool("go.etcd.io/etcd/etcdutl/v3")
	}
	c.firstEtcd = cmp.Or(*upgradeFlag, c.etcd)
	return c
}

// startEtcd starts an etcd cluster with three members.
func startEtcd(t *testing.T, flags ...string) *cluster {
	t.Helper()
	c := newCluster(t, flags...)
	c.create(3)
	return c
}

// tool builds a tool of go.mod if necessary, and returns its path.
func (c *cluster) tool(name string) string {
	c.Helper()
	path, err := exec.Command("go", "tool", "-n", name).Output()
	harness.Must(c, err)
	return strings.TrimSpace(string(path))
}

// run runs a command that must succeed, and returns its output.
func (c *cluster) run(program string, args ...string) string {
	c.Helper()
	out, err := exec.Command(program, args...).CombinedOutput()
	if err != nil {
		c.Fatalf("the command %s %q failed: %v\n%s", program, args, err, out)
	}
	return string(out)
}

// usePeerTLS must be called before the first member is created. All members share a certificate, which is its own CA.
func (c *cluster) usePeerTLS() {
	c.Helper()
	public, private, err := ed25519.GenerateKey(rand.Reader)
	harness.Must(c, err)
	template := &x509.Certificate{
		NotAfter:              time.Now().Add(24 * time.Hour),
		IPAddresses:           []net.IP{net.IPv4(127, 0, 0, 1)},
		BasicConstraintsValid: true,
		IsCA:                  true,
	}
	cert, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	harness.Must(c, err)
	key, err := x509.MarshalPKCS8PrivateKey(private)
	harness.Must(c, err)

	write := func(kind string, der []byte) (path string) {
		return harness.WriteFile(c.T, c.TempDir(), "file.pem", string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})))
	}
	certFile := write("CERTIFICATE", cert)
	c.peerScheme = "https"
	c.flags = append(c.flags, "--peer-client-cert-auth", "--peer-trusted-ca-file="+certFile,
		"--peer-cert-file="+certFile, "--peer-key-file="+write("PRIVATE KEY", key))
}

// create starts n members with etcd. With -upgrade-from, it starts them with the older version, and then upgrades them.
func (c *cluster) create(n int) {
	c.Helper()
	c.bootstrap(n)
	for _, m := range c.members {
		m.saveSnapshot() // makes etcd commit the member list to its database, so killing etcd does not lose the list
	}
	if c.firstEtcd != c.etcd {
		c.restart()
	}
}

// bootstrap starts n members with firstEtcd.
func (c *cluster) bootstrap(n int) {
	c.Helper()
	for range n {
		c.newMember()
	}
	for _, m := range c.members {
		m.initialCluster = c.describe()
		m.initialState = "new"
	}
	start(c.firstEtcd, c.members...)
}

// restart restarts one member after another with etcd. With -upgrade-from, this is an upgrade.
func (c *cluster) restart() {
	c.Helper()
	c.waitForClusterVersion()
	for _, m := range c.members {
		m.stop()
		start(c.etcd, m)
	}
	c.waitForClusterVersion()
}

// waitForClusterVersion waits until all members have agreed to use the minor version of their binary.
func (c *cluster) waitForClusterVersion() {
	c.Helper()
	for _, m := range c.members {
		poll.Until(c, "the cluster version of "+m.name, func() bool {
			minors := harness.Submatches(`"3\.(\d+)\.`, get(m.clientURL+"/version")) // of the server, then of the cluster
			return len(minors) >= 2 && minors[0] == minors[1]
		})
	}
}

func (c *cluster) newMember() *member {
	c.Helper()
	address := pontoontest.FreeAddress(c.T)
	m := &member{
		cluster:   c,
		name:      "member-" + harness.Port(address),
		dir:       filepath.Join(c.TempDir(), "data"),
		peerURL:   c.peerScheme + "://" + pontoontest.FreeAddress(c.T),
		clientURL: "http://" + address,
	}
	var err error
	m.client, err = m.connect("", "")
	harness.Must(c, err)
	c.members = append(c.members, m)
	return m
}

// describe returns the current members as a value for --initial-cluster.
func (c *cluster) describe() string {
	var all []string
	for _, m := range c.members {
		all = append(all, m.name+"="+m.peerURL)
	}
	return strings.Join(all, ",")
}

func (c *cluster) endpoints() (urls []string) {
	for _, m := range c.members {
		urls = append(urls, m.clientURL)
	}
	return urls
}

// placeLeader exchanges two entries of c.members so that the leader is at the given position, counting from 1.
func (c *cluster) placeLeader(position int) {
	c.Helper()
	if position < 1 || position > len(c.members) {
		c.Fatalf("the leader's position must be between 1 and %d, not %d", len(c.members), position)
	}
	var leader int
	poll.Until(c, "a leader", func() bool {
		leader = slices.IndexFunc(c.members, (*member).isLeader)
		return leader >= 0
	})
	c.members[leader], c.members[position-1] = c.members[position-1], c.members[leader]
}

// addLearner adds a learner through the first member, and starts it with a binary.
func (c *cluster) addLearner(binary string) *member {
	c.Helper()
	m := c.newMember()
	m.initialCluster = c.describe()
	m.initialState = "existing"
	c.retry("add a learner", func(ctx context.Context) error {
		_, err := c.members[0].client.MemberAddAsLearner(ctx, []string{m.peerURL})
		return err
	})
	m.launch(binary)
	m.waitForClients()
	return m
}

// promote promotes a learner through the first member.
func (c *cluster) promote(m *member) {
	c.Helper()
	id := c.idOf(m)
	c.retry("promote "+m.name, func(ctx context.Context) error {
		_, err := c.members[0].client.MemberPromote(ctx, id)
		return err
	})
	m.waitReady()
}

// remove removes a member through the first of the others.
func (c *cluster) remove(m *member) {
	c.Helper()
	c.members = slices.DeleteFunc(c.members, func(other *member) bool { return other == m })
	id := c.idOf(m)
	c.retry("remove "+m.name, func(ctx context.Context) error {
		_, err := c.members[0].client.MemberRemove(ctx, id)
		return err
	})
}

// idOf looks a member up in the first member's list.
func (c *cluster) idOf(m *member) uint64 {
	c.Helper()
	for _, listed := range c.members[0].list().Members {
		if slices.Contains(listed.PeerURLs, m.peerURL) {
			return listed.ID
		}
	}
	c.Fatalf("%s is not in the member list", m.name)
	return 0
}

// retry repeats a request until it succeeds. For example, etcd rejects membership changes in its first five seconds.
func (c *cluster) retry(what string, request func(context.Context) error) {
	c.Helper()
	logged := ""
	poll.Until(c, "a successful attempt to "+what, func() bool {
		ctx, cancel := context.WithTimeout(c.Context(), 10*time.Second)
		defer cancel()
		err := request(ctx)
		if err != nil && err.Error() != logged {
			logged = err.Error()
			c.Logf("could not %s yet: %v", what, err)
		}
		return err == nil
	})
}

// start starts members with a binary, and waits until they are ready.
func start(binary string, members ...*member) {
	for _, m := range members {
		m.launch(binary)
	}
	for _, m := range members {
		m.waitReady()
	}
}

// killAll kills members at the same time, so that none of them can finish what another has begun.
func killAll(members ...*member) {
	for _, m := range members {
		m.Signal(syscall.SIGKILL)
	}
	for _, m := range members {
		m.Wait()
	}
}

// identity returns the flags that describe the member to etcd and to etcdutl.
func (m *member) identity() []string {
	return []string{
		"--name=" + m.name, "--data-dir=" + m.dir, "--initial-advertise-peer-urls=" + m.peerURL,
		"--initial-cluster=" + m.initialCluster, "--initial-cluster-token=swap",
	}
}

// args returns all of the member's flags.
func (m *member) args() []string {
	return slices.Concat(m.identity(), m.cluster.flags, []string{
		"--initial-cluster-state=" + m.initialState, "--listen-peer-urls=" + m.peerURL,
		"--listen-client-urls=" + m.clientURL, "--advertise-client-urls=" + m.clientURL,
	})
}

// launch starts a binary with the member's flags, and does not wait.
func (m *member) launch(binary string, flags ...string) {
	m.cluster.Helper()
	cmd := exec.Command(binary, append(m.args(), flags...)...)
	cmd.Env = append(os.Environ(), m.env...)
	m.Process = pontoontest.Run(m.cluster.T, cmd)
}

// stop is like Process.Stop, but accepts any exit code, because etcd ends by sending the signal to itself again.
func (m *member) stop() {
	m.Signal(syscall.SIGTERM)
	m.Wait()
}

// swap stops etcd and starts Pontoon. It does not wait.
func (m *member) swap() {
	m.stop()
	m.launch(m.cluster.pontoon)
}

// wasToldToExit reports whether etcd has logged the response with which Pontoon makes it exit.
func (m *member) wasToldToExit() bool {
	return strings.Contains(m.Stderr(), "the member has been permanently removed from the cluster")
}

// waitForEtcdExit waits until etcd has exited because Pontoon has taken over.
func (m *member) waitForEtcdExit() {
	m.cluster.Helper()
	code := m.Wait()
	if !m.wasToldToExit() {
		m.cluster.Fatalf("%s has exited with code %d, but not because Pontoon has taken over", m.name, code)
	}
}

// waitFor waits until ok returns true. The test fails if the member exits.
func (m *member) waitFor(what string, ok func() bool) {
	m.cluster.Helper()
	poll.Until(m.cluster, m.name+" "+what, func() bool {
		if !m.Running() {
			m.cluster.Fatalf("%s has exited while the test was waiting for it %s", m.name, what)
		}
		return ok()
	})
}

func (m *member) waitForLog(text string) {
	m.cluster.Helper()
	m.waitFor("to log "+text, func() bool { return strings.Contains(m.Stderr(), text) })
}

func (m *member) ready() bool { return get(m.clientURL+"/readyz") != "" }

func (m *member) isLeader() bool {
	ctx, cancel := context.WithTimeout(m.cluster.Context(), time.Second)
	defer cancel()
	status, err := m.client.Status(ctx, m.clientURL)
	return err == nil && status.Leader == status.Header.MemberId
}

func (m *member) waitReady() {
	m.cluster.Helper()
	m.waitFor("to be ready", m.ready)
}

// waitForClients waits until the member serves reads from its own data, which is all that a learner does.
func (m *member) waitForClients() {
	m.cluster.Helper()
	m.waitFor("to serve clients", func() bool {
		ctx, cancel := context.WithTimeout(m.cluster.Context(), time.Second)
		defer cancel()
		_, err := m.client.Get(ctx, "key", clientv3.WithSerializable())
		return err == nil
	})
}

// list returns the member list.
func (m *member) list() (list *clientv3.MemberListResponse) {
	m.cluster.Helper()
	m.cluster.retry("list the members", func(ctx context.Context) (err error) {
		list, err = m.client.MemberList(ctx)
		return err
	})
	return list
}

// roster describes the member list.
func (m *member) roster() (lines []string) {
	m.cluster.Helper()
	for _, e := range m.list().Members {
		lines = append(lines, fmt.Sprintf("%x %s %s %s learner=%v", e.ID, e.Name, e.PeerURLs, e.ClientURLs, e.IsLearner))
	}
	slices.Sort(lines)
	return lines
}

// connect returns a client that reconnects quickly, so that the measured pauses are those of the cluster.
func (m *member) connect(user, password string) (*clientv3.Client, error) {
	client, err := clientv3.New(m.clientConfig(user, password))
	if err == nil {
		m.cluster.Cleanup(func() { client.Close() })
	}
	return client, err
}

func (m *member) clientConfig(user, password string) clientv3.Config {
	reconnect := grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: 50 * time.Millisecond, MaxDelay: 50 * time.Millisecond},
		MinConnectTimeout: time.Second,
	}
	return clientv3.Config{
		Endpoints:   []string{m.clientURL},
		Username:    user,
		Password:    password,
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(reconnect)},
		Logger:      zap.NewNop(),
	}
}

// get returns the body of a successful response, and otherwise an empty string.
func get(url string) string {
	client := http.Client{Timeout: time.Second, Transport: &http.Transport{DisableKeepAlives: true}}
	resp, err := client.Get(url)
	if err != nil {
		return ""
	}
	defer resp.Body.Close()
	body, err := io.ReadAll(resp.Body)
	if err != nil || resp.StatusCode != http.StatusOK {
		return ""
	}
	return string(body)
}
