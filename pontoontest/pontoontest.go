// Package pontoontest runs a real Pontoon cluster for a Go test.
//
//	func TestGreeting(t *testing.T) {
//		cluster := pontoontest.Start(t)
//		_, err := cluster.Client.Put(t.Context(), "greeting", []byte("hello"), nil)
//		…
//	}
//
// Each member is a process of the real server, with its own ports on 127.0.0.1 and a temporary data directory, so tests
// can run in parallel, and can kill and restart members. When the test ends, the members are killed and their data is
// deleted. If the test has failed, the end of each member's log is printed.
//
// The package requires Linux (macOS is untested), and the go command to build the server (see [Binary]). Like
// t.Fatal, its functions must be called from the goroutine that runs the test.
//
// Importing this package upgrades each module that you share with the server, such as etcd's client and gRPC.
// To keep yours, see "Keep an older etcd client" in docs/reference/clients.md.
package pontoontest

import (
	"crypto/tls"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"

	"pontoon/client"
	"pontoon/internal/testing/poll"
)

// T is the part of [testing.TB] that this package uses.
type T interface {
	Cleanup(func())
	Failed() bool
	Fatalf(format string, args ...any)
	Helper()
	Logf(format string, args ...any)
	TempDir() string
}

// An Option configures a new cluster.
type Option func(*Cluster)

// WithMembers sets the number of members. The default is one.
func WithMembers(n int) Option { return func(c *Cluster) { c.Members = make([]*Member, n) } }

// WithFlags passes flags to all members, such as "--max-value-bytes", "4MiB". pontoon --help lists them.
func WithFlags(flags ...string) Option {
	return func(c *Cluster) { c.Flags = append(c.Flags, flags...) }
}

// WithEnv sets environment variables, in the form NAME=VALUE, for all members. Members also inherit the test's
// variables, except those that start with PONTOON_.
func WithEnv(env ...string) Option { return func(c *Cluster) { c.Env = append(c.Env, env...) } }

// WithBinary runs the server at this absolute path, instead of building one.
func WithBinary(path string) Option { return func(c *Cluster) { c.Binary = path } }

// WithSecretFile enables TLS and tokens. The file, given by its absolute path, contains the output of pontoon secret.
// All URLs then start with https, and Cluster.Client has all rights.
func WithSecretFile(path string) Option { return func(c *Cluster) { c.secretFile = path } }

// Cluster is a cluster that exists until the test ends.
type Cluster struct {
	// Members lists the members in order of their IDs, which start at 1.
	Members []*Member

	// Client uses the HTTP API of all members. If one of them fails, it switches to another.
	Client *client.Client

	// The following fields are read whenever a member starts. Change them to restart members with other flags, or with
	// another version.
	Binary string   // path of the server
	Flags  []string // added to the flags for the member's ID and addresses, which they can override
	Env    []string // additional environment variables
	Dir    string   // working directory, which contains the data directories

	t          T
	secretFile string
}

// Start starts a new cluster, and returns when all members are ready for reads and writes.
func Start(t T, options ...Option) *Cluster {
	t.Helper()
	c := New(t, options...)
	c.Start()
	return c
}

// New is like [Start], but only reserves the members' addresses. The caller starts the members.
func New(t T, options ...Option) *Cluster {
	t.Helper()
	c := &Cluster{t: t, Dir: t.TempDir(), Members: make([]*Member, 1)}
	for _, apply := range options {
		apply(c)
	}
	if c.Binary == "" {
		c.Binary = Binary(t)
	}
	scheme := "http://"
	if c.secretFile != "" {
		scheme = "https://"
		c.Flags = append(c.Flags, "--secret-file", c.secretFile)
	}
	newURL := func() string { return scheme + FreeAddress(t) }
	o := client.Options{SecretFile: c.secretFile, Timeout: poll.Timeout}
	for i := range c.Members {
		c.Members[i] = &Member{cluster: c, ID: i + 1, URL: newURL(), EtcdURL: newURL(), PeerURL: newURL()}
		o.Endpoints = append(o.Endpoints, c.Members[i].URL)
	}
	var err error
	if c.Client, err = client.New(o); err != nil {
		t.Fatalf("pontoontest: %v", err)
	}
	return c
}

// Start starts the members that are not running, with additional flags, and waits until all members are ready.
func (c *Cluster) Start(flags ...string) {
	c.t.Helper()
	for _, m := range c.Members {
		if m.Process == nil || !m.Running() {
			m.Start(flags...)
		}
	}
	for _, m := range c.Members {
		m.WaitReady()
	}
}

// Member is a member of a cluster. It keeps its addresses and its data when it is restarted.
type Member struct {
	// Process is the member's latest process, or nil before its first start. Its methods kill and stop the member, and
	// its standard error is the member's log.
	*Process

	ID      int
	URL     string // of the HTTP API, such as http://127.0.0.1:13579
	EtcdURL string // of etcd's API
	PeerURL string // for the other members; a sole member listens there, but advertises the default URL

	cluster *Cluster
}

// DataDir returns the path of the member's data directory.
func (m *Member) DataDir() string { return filepath.Join(m.cluster.Dir, fmt.Sprint("pontoon-", m.ID)) }

// Start starts the member, which must not be running, with additional flags. It does not wait until the member is
// ready, because that requires a majority of the members.
func (m *Member) Start(flags ...string) {
	m.cluster.t.Helper()
	m.Process = Run(m.cluster.t, m.Command(flags...))
}

// Command returns the command that Start would run. To run a member in another way, for example with a resource limit,
// change the command and pass it to [Run].
func (m *Member) Command(flags ...string) *exec.Cmd {
	c := m.cluster
	var peers []string
	for _, peer := range c.Members {
		peers = append(peers, peer.PeerURL)
	}
	_, address, _ := strings.Cut(m.URL, "://")
	_, etcdAddress, _ := strings.Cut(m.EtcdURL, "://")
	peerFlags := []string{"--cluster", strings.Join(peers, ",")}
	if len(peers) == 1 { // With --cluster, a new sole member would first listen for other members for a second.
		_, peerAddress, _ := strings.Cut(m.PeerURL, "://")
		peerFlags = []string{"--listen-peer", peerAddress}
	}
	cmd := exec.Command(c.Binary, "--id", strconv.Itoa(m.ID), "--listen-client", address, "--listen-etcd", etcdAddress)
	cmd.Args = slices.Concat(cmd.Args, peerFlags, c.Flags, flags)
	isFlag := func(variable string) bool { return strings.HasPrefix(variable, "PONTOON_") }
	cmd.Dir = c.Dir
	cmd.Env = append(slices.DeleteFunc(os.Environ(), isFlag), c.Env...)
	return cmd
}

// probe sends health checks. They contain no credentials, so it accepts any certificate.
var probe = &http.Client{
	Timeout:   poll.Timeout,
	Transport: &http.Transport{DisableKeepAlives: true, TLSClientConfig: &tls.Config{InsecureSkipVerify: true}},
}

// WaitReady waits until the member is ready for reads and writes. The test fails if the member exits, or after a
// minute.
func (m *Member) WaitReady() {
	t := m.cluster.t
	t.Helper()
	poll.Until(t, fmt.Sprintf("member %d to be ready", m.ID), func() bool {
		if !m.Running() {
			t.Fatalf("member %d exited with code %d before it was ready", m.ID, m.Wait())
		}
		resp, err := probe.Get(m.URL + "/readyz")
		if err != nil {
			return false
		}
		resp.Body.Close()
		return resp.StatusCode == http.StatusOK
	})
}
