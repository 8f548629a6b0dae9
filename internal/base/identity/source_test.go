package identity

import (
	"cmp"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/internal/base/config"
	"pontoon/internal/base/logging"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/secret"
)

// fileWith returns the name of a new file with these lines.
func fileWith(t *testing.T, lines ...string) string {
	t.Helper()
	name := filepath.Join(t.TempDir(), "file")
	write(t, name, lines...)
	return name
}

// companyFiles returns the files of member 1 at 127.0.0.1, and the new authority that has issued its certificate.
func companyFiles(t *testing.T) (config.Certificate, *secret.CA) {
	t.Helper()
	company, err := secret.New().CA()
	must(t, err)
	both, err := company.Issue(secret.MemberURI("test", 1), []string{"127.0.0.1"}, time.Now())
	must(t, err)
	file := fileWith(t, string(both))
	return config.Certificate{Cert: file, Key: file, CA: fileWith(t, string(company.PEM()))}, company
}

// clientOf returns the settings of a client with a certificate from ca, or without one if ca is nil.
func clientOf(t *testing.T, ca *secret.CA) *tls.Config {
	t.Helper()
	c := &tls.Config{InsecureSkipVerify: true}
	if ca == nil {
		return c
	}
	both, err := ca.IssueClient(secret.TokenURI("test", "app"), time.Now(), time.Now().Add(time.Hour))
	must(t, err)
	pair, err := tls.X509KeyPair(both, both)
	must(t, err)
	c.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	return c
}

// clientPortState connects to the client port of id, and returns the result of the handshake as the member sees it.
func clientPortState(t *testing.T, id *Identity, client *tls.Config) (tls.ConnectionState, error) {
	t.Helper()
	l, err := net.Listen("tcp", "127.0.0.1:0")
	must(t, err)
	defer l.Close()
	dialed, err := net.Dial("tcp", l.Addr().String())
	must(t, err)
	defer dialed.Close()
	go io.Copy(io.Discard, tls.Client(dialed, client))
	accepted, err := l.Accept()
	must(t, err)
	defer accepted.Close()
	server := tls.Server(accepted, id.ClientPortTLS())
	err = server.Handshake()
	return server.ConnectionState(), err
}

// The settings of the client port decide whether a client is rejected, anonymous, or trusted for its certificate.
func TestClientPortAdmission(t *testing.T) {
	files, company := companyFiles(t)
	withoutCA := config.Certificate{Cert: files.Cert, Key: files.Key}
	s := secret.New()
	secretFile := fileWith(t, string(s))
	clientCA, err := s.ClientCA()
	must(t, err)
	onlyAES128 := clientOf(t, nil)
	onlyAES128.MaxVersion = tls.VersionTLS12
	onlyAES128.CipherSuites = []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256}
	onlyAES256 := []uint16{tls.TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384}
	for _, c := range []struct {
		name   string
		member Config
		client *tls.Config
		want   string
	}{
		{"a required certificate", Config{Certificate: files, NeedsClientCert: true}, clientOf(t, company), "trusted"},
		{"a missing certificate", Config{Certificate: files, NeedsClientCert: true}, clientOf(t, nil), "rejected"},
		{"a member without a CA", Config{Certificate: withoutCA, NeedsClientCert: true}, clientOf(t, company), "anonymous"},
		{"a certificate from the secret", Config{SecretFile: secretFile}, clientOf(t, clientCA), "trusted"},
		{"an unknown authority", Config{SecretFile: secretFile}, clientOf(t, company), "rejected"},
		{"a CA in addition to the secret", Config{SecretFile: secretFile, Certificate: config.Certificate{CA: files.CA}},
			clientOf(t, company), "trusted"},
		{"a default cipher suite", Config{Certificate: files}, onlyAES128, "anonymous"},
		{"an excluded cipher suite", Config{Certificate: files, CipherSuites: onlyAES256}, onlyAES128, "rejected"},
	} {
		id := open(t, c.member)
		state, err := clientPortState(t, id, c.client)
		got := "anonymous"
		if err != nil {
			got = "rejected"
		} else if id.Trusts(&state) {
			got = "trusted"
		}
		if got != c.want {
			t.Errorf("%s: the client is %s with error %v, want %s", c.name, got, err, c.want)
		}
	}
}

// An authority can be withdrawn even though the member's certificate stays the same.
func TestAuthorityIsWithdrawn(t *testing.T) {
	files, company := companyFiles(t)
	other, err := secret.New().CA()
	must(t, err)
	disabled := map[string]string{"Comment": "disabled"}
	for name, replacement := range map[string][]byte{
		"is deleted":           nil,
		"has another PEM type": pem.EncodeToMemory(&pem.Block{Type: "OLD CERTIFICATE", Bytes: other.Cert.Raw}),
		"has a PEM header":     pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Headers: disabled, Bytes: other.Cert.Raw}),
	} {
		write(t, files.CA, string(company.PEM()), string(other.PEM()))
		id := open(t, Config{Certificate: files})
		state, err := clientPortState(t, id, clientOf(t, other))
		must(t, err)
		write(t, files.CA, string(company.PEM()), string(replacement))
		refresh(t, time.Now(), id)
		if id.Trusts(&state) {
			t.Errorf("after its authority %s, the client is trusted, want it to lose its rights", name)
		}
	}
}

// An empty CA file is refused, because truncating the file would otherwise turn off client certificate checks.
func TestEmptyCAFileIsRefused(t *testing.T) {
	files, _ := companyFiles(t)
	id := open(t, Config{Certificate: files, NeedsClientCert: true})
	write(t, files.CA)
	const want = "contains no certificate"
	if err := id.refresh(time.Now()); err == nil || !strings.Contains(err.Error(), want) {
		t.Errorf("the reload returned %v, want an error with %q", err, want)
	}
}

// A new secret revokes the root token, even if no certificate is derived from the secret.
func TestRootTokenFollowsSecret(t *testing.T) {
	files, _ := companyFiles(t)
	id := open(t, Config{SecretFile: fileWith(t, string(secret.New())), Certificate: files})
	next := secret.New()
	write(t, id.SecretFile, string(next))
	refresh(t, time.Now(), id)
	if got, want := id.Tokens(), []string{next.Token()}; !slices.Equal(got, want) {
		t.Errorf("the root tokens are %q, want %q", got, want)
	}
	if got, want := id.Secrets(), []secret.Secret{next}; !slices.Equal(got, want) {
		t.Errorf("the secrets are %q, want %q", got, want)
	}
	if got := id.TrustChanges.Load(); got != 1 {
		t.Errorf("TrustChanges is %d, want 1, so that open requests are checked again", got)
	}
}

// A member never presents the certificate of another member, because its peers would reject it.
func TestCertificateNamesThisMember(t *testing.T) {
	derived := open(t, Config{SecretFile: fileWith(t, string(secret.New())), ForPeers: true})
	must(t, derived.SetMember(2))
	if got, want := derived.current.Load().leaf.URIs[0], secret.MemberURI("test", 2); *got != *want {
		t.Errorf("after SetMember, the certificate names %v, want %v", got, want)
	}

	files, _ := companyFiles(t)
	_, err := Open(Config{Certificate: files, URI: secret.MemberURI("test", 2), ForPeers: true})
	if !errors.Is(err, errNotMember) {
		t.Errorf("with the files of member 1, Open for member 2 returned %v, want %v", err, errNotMember)
	}
}

// A peer certificate may come with an intermediate authority, but must be valid for the host of the peer URL.
func TestCheckAsPeerWithIntermediate(t *testing.T) {
	public, key, err := ed25519.GenerateKey(nil) // one key is enough for the whole chain
	must(t, err)
	var chain []string
	var parent *x509.Certificate
	for _, name := range []string{"root", "intermediate", "kv1"} {
		template := &x509.Certificate{
			Subject:               pkix.Name{CommonName: name},
			DNSNames:              []string{name},
			NotAfter:              time.Now().Add(time.Hour),
			BasicConstraintsValid: true,
			IsCA:                  name != "kv1",
		}
		der, err := x509.CreateCertificate(rand.Reader, template, cmp.Or(parent, template), public, key)
		must(t, err)
		chain = append(chain, string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der})))
		parent = template
	}
	der, err := x509.MarshalPKCS8PrivateKey(key)
	must(t, err)
	file := fileWith(t, chain[2], chain[1], string(pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: der})))
	id := open(t, Config{Certificate: config.Certificate{Cert: file, Key: file, CA: fileWith(t, chain[0])}})
	for url, want := range map[string]bool{"https://kv1:2380": true, "https://kv2:2380": false} {
		if err := id.CheckAsPeer(url); (err == nil) != want {
			t.Errorf("CheckAsPeer(%q) returned %v, want success: %t", url, err, want)
		}
	}
}

// Inspect issues a certificate for the member's addresses, but does not store its private key anywhere.
func TestInspectCreatesNoFiles(t *testing.T) {
	c := config.Default()
	c.DataDir = t.TempDir()
	c.SecretFile = fileWith(t, string(secret.New()))
	c.Cluster = []membership.ClusterEntry{{ID: c.ID, URL: "https://[fe80::7%25eth0]:12379"}}
	t.Chdir(c.DataDir)
	_, peers, err := Inspect(&c, zap.NewNop())
	must(t, err)
	if files, err := os.ReadDir(c.DataDir); err != nil || len(files) > 0 {
		t.Errorf("the data and working directory contains %v with error %v, want no files", files, err)
	}
	for _, host := range []string{"127.0.0.1", "fe80::7"} {
		if err := peers.current.Load().leaf.VerifyHostname(host); err != nil {
			t.Errorf("the certificate check for %s returned %v, want no error", host, err)
		}
	}
}

// A successful reload for one port neither hides the failure for the other port nor reports a problem of its own.
func TestPortsReportSeparately(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.InfoLevel)
		log := logging.TrackFailures(zap.New(core))
		clients := open(t, Config{SecretFile: fileWith(t, string(secret.New()))})
		peers := open(t, Config{SecretFile: fileWith(t, string(secret.New())), ForPeers: true})
		must(t, os.Remove(peers.SecretFile))
		for _, id := range []*Identity{clients, peers} {
			id.Log = log
			go id.Follow(t.Context())
		}
		time.Sleep(hangTime + 2*reloadInterval)
		synctest.Wait()
		if got := logging.Failures(log); len(got) != 1 || logs.Len() != 1 {
			t.Errorf("the problems are %q and the log is %v, want the missing file once in each", got, logs.All())
		}
	})
}

// The identity of a port without TLS is nil.
func TestNilIdentity(t *testing.T) {
	none, err := Stored(t.TempDir(), zap.NewNop())
	if none != nil || err != nil {
		t.Fatalf("without certificates, Stored returned %v, %v; want nil, nil", none, err)
	}
	none.Follow(t.Context())
	must(t, none.SetMember(2))
	if got := none.Secrets(); got != nil {
		t.Errorf("the secrets are %q, want none", got)
	}
	id := open(t, Config{SecretFile: fileWith(t, string(secret.New()))})
	if got, want := Ends(none, id), Ends(id); !got.Equal(want) {
		t.Errorf("with TLS on one port, Ends returned %v, want %v", got, want)
	}
}
