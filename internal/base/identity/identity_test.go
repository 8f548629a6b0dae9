package identity

import (
	"bufio"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/internal/base/config"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/secret"
)

func write(t *testing.T, name string, text ...string) {
	t.Helper()
	must(t, os.WriteFile(name, []byte(strings.Join(text, "\n")), 0o600))
}

func open(t *testing.T, c Config) *Identity {
	t.Helper()
	c.Dir, c.URI, c.Hosts, c.Log = t.TempDir(), secret.MemberURI("test", 1), []string{"127.0.0.1", "kv1"}, zap.NewNop()
	id, err := Open(c)
	must(t, err)
	return id
}

func refresh(t *testing.T, now time.Time, ids ...*Identity) {
	t.Helper()
	for _, id := range ids {
		must(t, id.refresh(now))
	}
}

// peer opens a peer port, and returns its address.
func peer(t *testing.T, id *Identity, isMember func(*x509.Certificate) error) string {
	t.Helper()
	raw, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	l := Listen(raw, id.PeerPortTLS(isMember), false, 64, id.Log)
	member := func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, "member") }
	s := &http.Server{Handler: http.HandlerFunc(member)}
	go s.Serve(l)
	t.Cleanup(func() { s.Close() })
	return raw.Addr().String()
}

// connect sends a request to a peer port.
func connect(addr string, c *tls.Config) error {
	transport := &http.Transport{TLSClientConfig: c, DisableKeepAlives: true}
	client := http.Client{Timeout: 20 * time.Second, Transport: transport}
	resp, err := client.Get("https://" + addr)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, resp.Body)
	return err
}

// A secret is replaced in three steps. After each step on each member, all members can connect to
// each other.
func TestRotation(t *testing.T) {
	dir := t.TempDir()
	file := func(member string) string { return filepath.Join(dir, member) }
	before, after := string(secret.New()), string(secret.New())
	write(t, file("a"), before)
	write(t, file("b"), before)
	a, b := open(t, Config{SecretFile: file("a")}), open(t, Config{SecretFile: file("b")})
	toA, toB := peer(t, a, nil), peer(t, b, nil)
	now := time.Now()
	connectAll := func(when string) {
		t.Helper()
		if err := errors.Join(connect(toA, b.PeerDialTLS()), connect(toB, a.PeerDialTLS())); err != nil {
			t.Errorf("%s: %v", when, err)
		}
	}
	connectAll("at first")
	for _, step := range [][]string{{before, after}, {after, before}, {after}} {
		write(t, file("a"), step...)
		refresh(t, now, a)
		connectAll("halfway to " + strings.Join(step, " and "))
		write(t, file("b"), step...)
		refresh(t, now, b)
		connectAll("with " + strings.Join(step, " and "))
	}
	write(t, file("a"), before)
	refresh(t, now, a)
	if connect(toB, a.PeerDialTLS()) == nil {
		t.Error("the peer port still accepts the previous secret")
	}
	if len(a.Changed) != 1 {
		t.Error("Changed has no value after a change of the authorities")
	}
	must(t, os.Remove(file("a")))
	if a.refresh(now) == nil {
		t.Error("no error without the secret file")
	}
	if err := connect(toA, a.PeerDialTLS()); err != nil {
		t.Errorf("without its secret file: %v", err)
	}
}

func TestRenewal(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	write(t, file, string(secret.New()))
	id := open(t, Config{SecretFile: file})
	first := id.current.Load().leaf
	stored, err := os.Stat(id.pairFile())
	must(t, err)
	again, err := Open(id.Config)
	must(t, err)
	if after, err := os.Stat(id.pairFile()); err != nil || !os.SameFile(stored, after) {
		t.Errorf("a restart replaced the stored certificate (error %v), want no write: the disk may be full", err)
	}
	if !again.current.Load().leaf.Equal(first) {
		t.Error("a restart issued a new certificate")
	}
	refresh(t, time.Now().Add(secret.Lifetime/2), id)
	if !id.current.Load().leaf.Equal(first) {
		t.Error("renewed after half of its lifetime")
	}
	refresh(t, time.Now().Add(secret.Lifetime*3/4), id)
	if id.current.Load().leaf.Equal(first) {
		t.Error("not renewed after three quarters of its lifetime")
	}
	refresh(t, time.Now().Add(secret.Lifetime*3/4+reloadInterval), id)
	if len(id.Changed) > 0 {
		t.Error("connections are replaced immediately, although peers may not accept the new certificate yet")
	}
	refresh(t, first.NotAfter.Add(-time.Hour), id)
	if len(id.Changed) == 0 {
		t.Fatal("connections are not replaced before the former certificate expires")
	}
	<-id.Changed
	refresh(t, first.NotAfter, id)
	if len(id.Changed) > 0 {
		t.Error("connections are replaced again by the next reload, want only once")
	}
	refresh(t, time.Now(), id)
	if start := id.current.Load().leaf.NotBefore; start.After(time.Now()) {
		t.Errorf("after the clock was set back, the certificate is valid from %v, want it to be valid now", start)
	}
	id.Hosts = append(id.Hosts, "new.example")
	refresh(t, time.Now(), id)
	if err := id.current.Load().leaf.VerifyHostname("new.example"); err != nil {
		t.Error(err)
	}
}

// The identity that a member had when it was running can be loaded repeatedly, and does not change.
func TestStored(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	write(t, file, string(secret.New()))
	id := open(t, Config{SecretFile: file})
	data := t.TempDir()
	must(t, os.Rename(id.Dir, filepath.Join(data, "tls")))
	for range 2 {
		again, err := Stored(data, zap.NewNop())
		if err != nil || again == nil || string(again.current.Load().pair) != string(id.current.Load().pair) {
			t.Fatalf("another certificate: %v", err)
		}
	}
}

// A company's authority also issues certificates to others, and operators may replace the files at
// any time.
func TestOwnCertificates(t *testing.T) {
	dir := t.TempDir()
	company, err := secret.New().CA()
	must(t, err)
	authority := company // issues the certificates
	issue := func(name string, id uint64) Config {
		both, err := authority.Issue(secret.MemberURI("test", id), []string{"127.0.0.1"}, time.Now())
		must(t, err)
		c := Config{Certificate: config.Certificate{
			Cert: filepath.Join(dir, name+".crt"), Key: filepath.Join(dir, name+".key"), CA: filepath.Join(dir, "ca.crt"),
		}}
		cert, key, _ := strings.Cut(string(both), "-----BEGIN PRIVATE")
		write(t, c.Cert, cert)
		write(t, c.Key, "-----BEGIN PRIVATE"+key)
		write(t, c.CA, string(company.PEM()))
		return c
	}
	one, printer := open(t, issue("1", 1)), open(t, issue("printer", 99))
	one.ForPeers = true
	onlyOne := func(c *x509.Certificate) error {
		if c.URIs[0].Path != "/member/1" {
			return errors.New("not a member")
		}
		return nil
	}
	addr := peer(t, one, onlyOne)
	if err := connect(addr, one.PeerDialTLS()); err != nil {
		t.Error(err)
	}
	if connect(addr, printer.PeerDialTLS()) == nil {
		t.Error("another certificate of the authority was accepted")
	}
	if err := connect(peer(t, printer, nil), one.PeerDialTLS()); err != nil {
		t.Errorf("an outgoing connection returned %v, want no error: the check applies only to the peer port", err)
	}
	before := one.current.Load().leaf
	write(t, one.Key, "incomplete")
	if one.refresh(time.Now()) == nil {
		t.Error("an incomplete key was accepted")
	}
	if err := connect(addr, one.PeerDialTLS()); err != nil {
		t.Errorf("while its files are being replaced: %v", err)
	}
	if authority, err = secret.New().CA(); err != nil {
		t.Fatal(err)
	}
	issue("1", 1)
	if err := one.refresh(time.Now()); err == nil || !strings.Contains(err.Error(), "unknown authority") {
		t.Errorf("a certificate that others would reject replaced a valid one: %v", err)
	}
	authority = company
	issue("1", 1)
	refresh(t, time.Now(), one)
	if one.current.Load().leaf.Equal(before) {
		t.Error("the new certificate is not used")
	}
	err = one.refresh(time.Now().Add(secret.Lifetime + time.Hour))
	if err == nil || !strings.Contains(err.Error(), "expired") {
		t.Errorf("an expired certificate: %v", err)
	}
}

// A certificate needs the usage clientAuth only if other members see it.
func TestCertificateOnlyForServers(t *testing.T) {
	dir := t.TempDir()
	files := config.Certificate{Cert: filepath.Join(dir, "pem"), Key: filepath.Join(dir, "pem"), CA: filepath.Join(dir, "pem")}
	issue := func(usages ...x509.ExtKeyUsage) { // Each certificate is its own authority.
		public, key, err := ed25519.GenerateKey(nil)
		must(t, err)
		template := &x509.Certificate{NotAfter: time.Now().Add(time.Hour), ExtKeyUsage: usages}
		cert, err := x509.CreateCertificate(rand.Reader, template, template, public, key)
		must(t, err)
		der, err := x509.MarshalPKCS8PrivateKey(key)
		must(t, err)
		write(t, files.Cert, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: cert})),
			string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})))
	}
	write(t, filepath.Join(dir, "secret"), string(secret.New()))
	for _, x := range []struct {
		name, secret string
		members      int
		accepted     bool
	}{
		{"only for clients", filepath.Join(dir, "secret"), 2, true},
		{"the only member", "", 1, true},
		{"for peers", "", 2, false},
	} {
		c := config.Default()
		c.DataDir, c.Clients, c.SecretFile = t.TempDir(), files, x.secret
		c.Cluster = slices.Repeat(c.Cluster, x.members)
		core, logs := observer.New(zap.WarnLevel)
		issue(x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth)
		clients, peers, err := OfMember(&c, zap.New(core))
		must(t, err)
		peers.Alone = func() bool { return x.members == 1 }
		issue(x509.ExtKeyUsageClientAuth)
		if x.accepted && clients.refresh(time.Now()) == nil {
			t.Errorf("%s: a certificate that is not for servers was loaded", x.name)
		}
		issue(x509.ExtKeyUsageServerAuth)
		if err := clients.refresh(time.Now()); (err == nil) != x.accepted {
			t.Errorf("%s: renewal: %v", x.name, err)
		}
		if _, _, err := OfMember(&c, zap.New(core)); err != nil || (logs.Len() == 0) != x.accepted {
			t.Errorf("%s: start: %v, %v", x.name, err, logs.All())
		}
	}
}

// Of the certificates from a company's authority, only those of members are accepted. The others
// are logged.
func TestOnlyMembers(t *testing.T) {
	dir := t.TempDir()
	company, err := secret.New().CA()
	must(t, err)
	write(t, filepath.Join(dir, "ca"), string(company.PEM()))
	uri := func(text string) *url.URL {
		u, err := url.Parse(text)
		must(t, err)
		return u
	}
	cfg := &config.Config{ClusterToken: "test"}
	cfg.Cluster = []membership.ClusterEntry{{ID: 1, URL: "http://10.0.0.1:12379"}, {ID: 2, URL: "http://kv2.example:12379"}}
	pairFile := filepath.Join(dir, "pair")
	cfg.Clients = config.Certificate{Cert: pairFile, Key: pairFile, CA: filepath.Join(dir, "ca")}
	identity := func(u *url.URL, hosts ...string) *Identity {
		pair, err := company.Issue(u, hosts, time.Now())
		must(t, err)
		write(t, cfg.Clients.Cert, string(pair))
		return open(t, Config{Certificate: cfg.Clients})
	}
	server := identity(secret.MemberURI("test", 1), "127.0.0.1")
	core, logs := observer.New(zap.InfoLevel)
	server.Log = zap.New(core)
	table := &membership.Table{Members: []membership.Member{{ID: 9, PeerURLs: []string{"http://kv9.example:12379"}}}}
	addr := peer(t, server, NewMembers(cfg, func() *membership.Table { return table }).Check)
	for _, c := range []struct {
		uri, host string
		member    bool
	}{
		{"pontoon://test/member/7", "", true},
		{"spiffe://company/kv", "10.0.0.1", true},
		{"spiffe://company/kv", "kv2.example", true},
		{"spiffe://company/kv", "kv9.example", true}, // only in the member table
		{"spiffe://company/printer", "printer.example", false},
		{"pontoon://other/member/7", "", false},
		{"pontoon://test/member/0", "10.0.0.1", false},
		{"pontoon://test/token/root", "", false},
		{"pontoon://test/token/app", "10.0.0.1", false}, // a client on a member's machine
		{"pontoon://other/token/app", "10.0.0.1", false},
		{"pontoon://other/member/1", "10.0.0.1", false}, // a member of another cluster on the same machine
		{"https://test/member/7", "", false},
	} {
		before := logs.Len()
		if err := connect(addr, identity(uri(c.uri), c.host).PeerDialTLS()); (err == nil) != c.member {
			t.Errorf("%s, %s: %v, want a member: %v", c.uri, c.host, err, c.member)
		}
		for deadline := time.Now().Add(20 * time.Second); !c.member && logs.Len() == before; runtime.Gosched() {
			if time.Now().After(deadline) {
				t.Fatalf("the log does not contain that %s was rejected", c.uri)
			}
		}
	}
}

// A certificate gives access only in the name of the member to which it belongs.
func TestCertificateBelongsToOneMember(t *testing.T) {
	members := func(ids ...uint64) (all []membership.ClusterEntry) {
		for _, id := range ids {
			all = append(all, membership.ClusterEntry{ID: id, URL: fmt.Sprintf("http://10.0.0.%d:12379", id)})
		}
		return all
	}
	cfg := &config.Config{ClusterToken: "test"}
	cfg.Cluster = members(1, 2, 3)
	table := membership.New("test", members(1, 2, 4), nil) // 3 was replaced by 4, on another machine
	own := config.Certificate{CA: "ca.pem"}
	server, client := x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth
	for _, c := range []struct {
		name   string
		issuer config.Certificate // if empty, the secret issues the certificate
		uris   []string
		ip     byte // the last byte of the address
		usages []x509.ExtKeyUsage
		ids    []uint64 // as which it is accepted, out of 1 to 5
	}{
		{"the member's own", config.Certificate{}, []string{"pontoon://test/member/1"}, 1, nil, []uint64{1}},
		{"all on one machine", own, []string{"pontoon://test/member/2"}, 1, nil, []uint64{2}},
		{"another --cluster-token with the same secret", config.Certificate{}, []string{"pontoon://x/member/2"}, 1, nil,
			[]uint64{2}},
		{"members of two clusters", own, []string{"pontoon://x/member/1", "pontoon://test/member/2"}, 1, nil, []uint64{2}},
		{"another cluster", own, []string{"pontoon://x/member/1"}, 1, nil, nil},
		{"a client", own, []string{"pontoon://test/token/app"}, 1, nil, nil},
		{"a client and a member", own, []string{"pontoon://test/member/1", "pontoon://test/token/app"}, 1, nil, nil},
		{"a client of a future release", own, []string{"pontoon://test/user/app"}, 1, nil, nil},
		{"a machine", own, []string{"spiffe://company/kv"}, 2, nil, []uint64{2, 5}}, // 5 is not in the table yet
		{"a machine, for servers and clients", own, nil, 2, []x509.ExtKeyUsage{server, client}, []uint64{2, 5}},
		{"a machine, for any usage", own, nil, 2, []x509.ExtKeyUsage{x509.ExtKeyUsageAny}, []uint64{2, 5}},
		{"a machine, for clients only", own, nil, 2, []x509.ExtKeyUsage{client}, nil},
		{"another machine", own, nil, 7, nil, nil},
	} {
		cfg.Clients = c.issuer
		cert := &x509.Certificate{IPAddresses: []net.IP{net.IPv4(10, 0, 0, c.ip)}, ExtKeyUsage: c.usages}
		for _, text := range c.uris {
			u, err := url.Parse(text)
			must(t, err)
			cert.URIs = append(cert.URIs, u)
		}
		m := NewMembers(cfg, func() *membership.Table { return table })
		var ids []uint64
		for id := range uint64(6) { // 0 is the ID of a request without one
			if m.CheckID(cert, id) == nil {
				ids = append(ids, id)
			}
		}
		if !slices.Equal(ids, c.ids) || (m.Check(cert) == nil) != (len(ids) > 0) {
			t.Errorf("%s: accepted as %v, want %v; %v", c.name, ids, c.ids, m.Check(cert))
		}
	}
}

// A member that knows no other member accepts servers on any host, because their requests reveal its cluster.
func TestMemberWithoutPeersAcceptsAnyHost(t *testing.T) {
	both := []membership.ClusterEntry{{ID: 1, URL: "http://10.0.0.1:12379"}, {ID: 2, URL: "http://10.0.0.2:12379"}}
	alone := both[:1]
	empty := &membership.Table{}
	token := &url.URL{Scheme: "pontoon", Host: "test", Path: "/token/app"}
	for _, c := range []struct {
		name     string
		cluster  []membership.ClusterEntry
		table    *membership.Table
		cert     x509.Certificate
		accepted bool
	}{
		{"a server", alone, empty, x509.Certificate{}, true},
		{"a client", alone, empty, x509.Certificate{ExtKeyUsage: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth}}, false},
		{"a token", alone, empty, x509.Certificate{URIs: []*url.URL{token}}, false},
		{"with another member in --cluster", both, empty, x509.Certificate{}, false},
		{"with a member table", alone, membership.New("test", alone, nil), x509.Certificate{}, false},
	} {
		c.cert.IPAddresses = []net.IP{net.IPv4(10, 0, 0, 7)}
		m := NewMembers(&config.Config{Cluster: c.cluster}, func() *membership.Table { return c.table })
		if err := m.Check(&c.cert); (err == nil) != c.accepted {
			t.Errorf("%s: %v", c.name, err)
		}
		connects := c.accepted || c.table.NeverHadPeer()
		if err := m.CheckHandshake(&c.cert); (err == nil) != connects {
			t.Errorf("%s, in the handshake: %v", c.name, err)
		}
		if m.CheckID(&c.cert, 2) == nil {
			t.Errorf("%s may send messages as member 2", c.name)
		}
	}
}

// If a client certificate expires, or its authority is no longer trusted, it loses its rights, even
// on an existing connection.
func TestTrustEndsWithItsAuthority(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	before, after := secret.New(), secret.New()
	write(t, file, string(before), string(after))
	id := open(t, Config{SecretFile: file})
	ca, err := before.CA()
	must(t, err)
	chain := func(issued time.Time) *tls.ConnectionState {
		pair, err := ca.Issue(&url.URL{Scheme: "pontoon", Host: "test", Path: "/token/root"}, nil, issued)
		must(t, err)
		both, err := tls.X509KeyPair(pair, pair)
		must(t, err)
		return &tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{both.Leaf, ca.Cert}}}
	}
	now, old := chain(time.Now()), chain(time.Now().Add(-secret.Lifetime-time.Hour))
	if !id.Trusts(now) || id.Trusts(old) {
		t.Errorf("trusted: %v, and after its expiration: %v", id.Trusts(now), id.Trusts(old))
	}
	if allocations := testing.AllocsPerRun(100, func() { id.Trusts(now) }); allocations > 0 {
		t.Errorf("Trusts allocates %v times, want 0: it must not verify a listed authority again", allocations)
	}
	expiredCA := *ca.Cert
	expiredCA.NotAfter = time.Now().Add(-time.Hour)
	if id.Trusts(&tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{now.VerifiedChains[0][0], &expiredCA}}}) {
		t.Error("trusted although its authority has expired")
	}
	write(t, file, string(after))
	refresh(t, time.Now(), id)
	if id.Trusts(now) {
		t.Error("trusted although its authority was replaced")
	}
}

// With a secret and no CA, the issuer of the server certificate cannot issue client certificates, but the secret can.
func TestServerCertificateWithoutCA(t *testing.T) {
	dir := t.TempDir()
	s := secret.New()
	own, err := s.ClientCA()
	must(t, err)
	company, err := secret.New().CA()
	must(t, err)
	now := time.Now()
	server, err := company.Issue(secret.MemberURI("test", 1), []string{"127.0.0.1"}, now)
	must(t, err)
	file := filepath.Join(dir, "server.pem")
	c := Config{SecretFile: filepath.Join(dir, "secret"), Certificate: config.Certificate{Cert: file, Key: file}}
	write(t, c.SecretFile, string(s))
	write(t, file, string(server))
	id := open(t, c)

	if got := id.current.Load().clients.ClientAuth; got != tls.VerifyClientCertIfGiven {
		t.Errorf("the client port uses %v", got)
	}
	for issuer, want := range map[*secret.CA]bool{own: true, company: false} {
		both, err := issuer.IssueClient(secret.TokenURI("test", "root"), now, now.Add(time.Hour))
		must(t, err)
		pair, err := tls.X509KeyPair(both, both)
		must(t, err)
		if got := id.Trusts(&tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{pair.Leaf, issuer.Cert}}}); got != want {
			t.Errorf("trusts a certificate from %s: %v", issuer.Cert.Subject, got)
		}
	}
}

// A secret's client certificates are accepted at the client port only, because another authority issues them.
func TestClientCertificatesOfTheSecret(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	s := secret.New()
	write(t, file, string(s))
	id := open(t, Config{SecretFile: file})
	ca, err := s.ClientCA()
	must(t, err)
	now := time.Now()
	both, err := ca.IssueClient(secret.TokenURI("test", "app"), now, now.Add(time.Hour))
	must(t, err)
	pair, err := tls.X509KeyPair(both, both)
	must(t, err)
	config := id.PeerDialTLS()
	config.Certificates = nil
	config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	if err := connect(peer(t, id, nil), config); err == nil {
		t.Error("the peer port accepts a client's certificate")
	}
	if !id.Trusts(&tls.ConnectionState{VerifiedChains: [][]*x509.Certificate{{pair.Leaf, ca.Cert}}}) {
		t.Error("the client port does not trust it")
	}
}

// line reads the first line from c.
func line(t *testing.T, c net.Conn) string {
	t.Helper()
	text, err := bufio.NewReader(c).ReadString('\n')
	must(t, err)
	return strings.TrimSpace(text)
}

func TestPortWithAndWithoutTLS(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	write(t, file, string(secret.New()))
	id := open(t, Config{SecretFile: file})
	for _, c := range []struct {
		name  string
		plain bool
		want  string
	}{{"both", true, "HTTP/1.1 200 OK"}, {"only TLS", false, "HTTP/1.0 400 Bad Request"}} {
		t.Run(c.name, func(t *testing.T) {
			raw, err := net.Listen("tcp", "127.0.0.1:0")
			must(t, err)
			s := &http.Server{Handler: http.NotFoundHandler()}
			s.Handler = http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) { io.WriteString(w, r.Proto) })
			go s.Serve(Listen(raw, id.ClientPortTLS(), c.plain, 64, id.Log))
			defer s.Close()
			conn, err := net.Dial("tcp", raw.Addr().String())
			must(t, err)
			defer conn.Close()
			io.WriteString(conn, "GET / HTTP/1.1\r\nHost: kv1\r\n\r\n")
			if got := line(t, conn); got != c.want {
				t.Errorf("the response without TLS is %q, want %q", got, c.want)
			}
			config := id.PeerDialTLS()
			config.Certificates = nil // client certificates are optional
			client := http.Client{Transport: &http.Transport{TLSClientConfig: config, ForceAttemptHTTP2: true}}
			defer client.CloseIdleConnections()
			resp, err := client.Get("https://" + raw.Addr().String())
			must(t, err)
			defer resp.Body.Close()
			if proto, err := io.ReadAll(resp.Body); err != nil || string(proto) != "HTTP/2.0" {
				t.Errorf("with TLS: %s, %v", proto, err)
			}
		})
	}
}

func TestMaxTLS(t *testing.T) {
	file := filepath.Join(t.TempDir(), "secret")
	write(t, file, string(secret.New()))
	id := open(t, Config{SecretFile: file, MaxTLS: tls.VersionTLS12})
	config, err := id.ClientPortTLS().GetConfigForClient(nil)
	must(t, err)
	if config.MaxVersion != tls.VersionTLS12 {
		t.Errorf("clients may use TLS versions up to %x", config.MaxVersion)
	}
}

// If two members have different secrets, the logs of both contain the reason.
func TestCertificateErrorIsLogged(t *testing.T) {
	var ids [2]*Identity
	var logs [2]*observer.ObservedLogs
	for i := range ids {
		file := filepath.Join(t.TempDir(), "secret")
		write(t, file, string(secret.New()))
		ids[i] = open(t, Config{SecretFile: file})
		core, seen := observer.New(zap.InfoLevel)
		ids[i].Log, logs[i] = zap.New(core), seen
	}
	for _, c := range []struct {
		of   int
		as   *tls.Config
		want string
	}{{0, ids[1].PeerDialTLS(), "a peer or client rejected"}, {1, ids[0].PeerDialTLS(), "a peer or client rejected"}} {
		if connect(peer(t, ids[c.of], nil), c.as) == nil {
			t.Fatal("another secret was accepted")
		}
		found := func() bool {
			return logs[c.of].Filter(func(e observer.LoggedEntry) bool {
				return strings.HasPrefix(e.Message, c.want)
			}).Len() > 0
		}
		for deadline := time.Now().Add(20 * time.Second); !found(); runtime.Gosched() {
			if time.Now().After(deadline) {
				t.Fatalf("no log message starts with %q: %v", c.want, logs[c.of].All())
			}
		}
	}
}

// must ends the test if there is an error.
func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
