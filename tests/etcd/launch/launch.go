// Package launch starts members with etcd's flags. The binary is etcd, or Pontoon in its place. Members with Pontoon's
// own flags come from package pontoontest.
package launch

import (
	"context"
	"crypto/tls"
	"io"
	"net"
	"net/http"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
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

// The programs of etcd, which are tools in go.mod.
const (
	Etcd      = "go.etcd.io/etcd/server/v3"
	Etcdctl   = "go.etcd.io/etcd/etcdctl/v3"
	Etcdutl   = "go.etcd.io/etcd/etcdutl/v3"
	Benchmark = "go.etcd.io/etcd/v3/tools/benchmark"
)

// toolPaths keeps the go command from running during a measurement, or in a network namespace.
var toolPaths sync.Map

// Tool builds a tool of go.mod if necessary, and returns its path.
func Tool(t *testing.T, name string) string {
	t.Helper()
	if path, ok := toolPaths.Load(name); ok {
		return path.(string)
	}
	out, err := exec.Command("go", "tool", "-n", name).Output()
	harness.Must(t, err)
	path := strings.TrimSpace(string(out))
	toolPaths.Store(name, path)
	return path
}

// TLS has a member's certificates. Nil means that the port uses no TLS; otherwise, it requires a client certificate.
type TLS struct{ Peers, Clients *Certificate }

// Member has the same flags and the same data directory, whichever binary it runs.
type Member struct {
	*pontoontest.Process // the most recent one

	Name, Dir          string
	PeerURL, ClientURL string
	InitialCluster     string   // see Bootstrap and Join
	Joins              bool     // the member was added to a running cluster
	Flags              []string // additional flags for every start
	Env                []string // additional environment variables
	// Client connects only to this member, at the ClientURL that NewMember has chosen.
	Client *clientv3.Client
	// Dial opens the connections of Get. If it is nil, they use the machine's network.
	Dial func(ctx context.Context, network, address string) (net.Conn, error)

	t   *testing.T
	tls TLS
}

// NewMember prepares a member with free ports. Call Bootstrap or Join before it starts.
func NewMember(t *testing.T, certificates TLS, flags ...string) *Member {
	t.Helper()
	address := pontoontest.FreeAddress(t)
	m := &Member{
		Name:      "member-" + harness.Port(address),
		Dir:       filepath.Join(t.TempDir(), "data"),
		PeerURL:   certificates.Peers.url(pontoontest.FreeAddress(t)),
		ClientURL: certificates.Clients.url(address),
		Flags:     flags,
		t:         t,
		tls:       certificates,
	}
	var err error
	m.Client, err = m.Connect("", "")
	harness.Must(t, err)
	return m
}

// Single starts a cluster of one etcd member, from a snapshot unless that is empty.
func Single(t *testing.T, snapshot string, flags ...string) *Member {
	t.Helper()
	m := NewMember(t, TLS{}, flags...)
	Bootstrap(m)
	if snapshot != "" {
		m.Restore(Tool(t, Etcdutl), snapshot)
	}
	m.Launch(Tool(t, Etcd))
	// etcd never reports that it is ready if it requires authentication, and lacks the user root.
	m.WaitFor("to serve clients", func() bool { return m.Get(m.ClientURL+"/version") != "" })
	return m
}

// Any is *Member, or a type that embeds it.
type Any interface{ member() *Member }

func (m *Member) member() *Member { return m }

// Bootstrap makes members the founders of a new cluster.
func Bootstrap[M Any](members ...M) {
	for _, m := range members {
		m.member().InitialCluster = describe(members)
	}
}

// Join prepares the last of the members to join the running cluster of the others.
func Join[M Any](members ...M) {
	last := members[len(members)-1].member()
	last.InitialCluster = describe(members)
	last.Joins = true
}

func describe[M Any](members []M) string {
	var all []string
	for _, m := range members {
		all = append(all, m.member().Name+"="+m.member().PeerURL)
	}
	return strings.Join(all, ",")
}

// Endpoints returns the members' client URLs.
func Endpoints[M Any](members ...M) (urls []string) {
	for _, m := range members {
		urls = append(urls, m.member().ClientURL)
	}
	return urls
}

// Start starts members with a binary, and waits until they are ready.
func Start[M Any](binary string, members ...M) {
	for _, m := range members {
		m.member().Launch(binary)
	}
	for _, m := range members {
		m.member().WaitReady()
	}
}

// Leader waits until one of the members is the leader, and returns its index.
func Leader[M Any](members ...M) (leader int) {
	poll.Until(members[0].member().t, "a leader", func() bool {
		leader = slices.IndexFunc(members, func(m M) bool { return m.member().IsLeader() })
		return leader >= 0
	})
	return leader
}

// identity returns the flags that describe the member to etcd and to etcdutl.
func (m *Member) identity() []string {
	return []string{
		"--name=" + m.Name, "--data-dir=" + m.Dir, "--initial-advertise-peer-urls=" + m.PeerURL,
		"--initial-cluster=" + m.InitialCluster, "--initial-cluster-token=swap",
	}
}

// Args returns all of the member's flags.
func (m *Member) Args() []string {
	state := "new"
	if m.Joins {
		state = "existing"
	}
	return slices.Concat(m.identity(), m.tls.Clients.flags("--"), m.tls.Peers.flags("--peer-"), m.Flags, []string{
		"--initial-cluster-state=" + state, "--listen-peer-urls=" + m.PeerURL,
		"--listen-client-urls=" + m.ClientURL, "--advertise-client-urls=" + m.ClientURL,
	})
}

// Launch starts a binary with the member's flags, and does not wait.
func (m *Member) Launch(binary string, flags ...string) {
	m.t.Helper()
	m.Run(slices.Concat([]string{binary}, m.Args(), flags)...)
}

// Run starts a command as the member's process, which runs until the test ends.
func (m *Member) Run(command ...string) {
	m.t.Helper()
	m.Process = pontoontest.Run(m.t, harness.Command("", m.Env, command[0], command[1:]...))
}

// Restore creates the member's data directory from a snapshot.
func (m *Member) Restore(etcdutl, snapshot string) {
	m.t.Helper()
	out, err := exec.Command(etcdutl, append([]string{"snapshot", "restore", snapshot}, m.identity()...)...).CombinedOutput()
	if err != nil {
		m.t.Fatalf("could not restore %s: %v\n%s", m.Name, err, out)
	}
}

// WaitFor waits until ok returns true. The test fails if the member exits.
func (m *Member) WaitFor(what string, ok func() bool) {
	m.t.Helper()
	poll.Until(m.t, m.Name+" "+what, func() bool {
		if !m.Running() {
			m.t.Fatalf("%s has exited while the test was waiting for it %s", m.Name, what)
		}
		return ok()
	})
}

// WaitReady waits until the member is ready.
func (m *Member) WaitReady() {
	m.t.Helper()
	m.WaitFor("to be ready", m.Ready)
}

// WaitForReads waits until the member serves a read with the given options.
func (m *Member) WaitForReads(options ...clientv3.OpOption) {
	m.t.Helper()
	m.WaitFor("to serve reads", func() bool {
		ctx, cancel := context.WithTimeout(m.t.Context(), time.Second)
		defer cancel()
		_, err := m.Client.Get(ctx, "key", options...)
		return err == nil
	})
}

// Ready reports whether the member's readiness check passes.
func (m *Member) Ready() bool { return m.Get(m.ClientURL+"/readyz") != "" }

// IsLeader reports whether the member responds, and is the leader.
func (m *Member) IsLeader() bool {
	ctx, cancel := context.WithTimeout(m.t.Context(), time.Second)
	defer cancel()
	status, err := m.Client.Status(ctx, m.ClientURL)
	return err == nil && status.Leader == status.Header.MemberId
}

// Get returns the body of a successful response from one of the member's URLs, and otherwise an empty string.
func (m *Member) Get(url string) string {
	transport := &http.Transport{TLSClientConfig: m.clientTLS(), DialContext: m.Dial, DisableKeepAlives: true}
	client := http.Client{Timeout: time.Second, Transport: transport}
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

// Connect returns a client with ClientConfig, which is closed when the test ends.
func (m *Member) Connect(user, password string) (*clientv3.Client, error) {
	client, err := clientv3.New(m.ClientConfig(user, password))
	if err == nil {
		m.t.Cleanup(func() { client.Close() })
	}
	return client, err
}

// ClientConfig is for a client that reconnects quickly, so that measured pauses are those of the member.
func (m *Member) ClientConfig(user, password string) clientv3.Config {
	reconnect := grpc.ConnectParams{
		Backoff:           backoff.Config{BaseDelay: 10 * time.Millisecond, MaxDelay: 10 * time.Millisecond},
		MinConnectTimeout: time.Second,
	}
	return clientv3.Config{
		Endpoints:   []string{m.ClientURL},
		Username:    user,
		Password:    password,
		TLS:         m.clientTLS(),
		DialOptions: []grpc.DialOption{grpc.WithConnectParams(reconnect)},
		Logger:      zap.NewNop(),
	}
}

func (m *Member) clientTLS() *tls.Config {
	if m.tls.Clients == nil {
		return nil
	}
	return m.tls.Clients.Config
}
