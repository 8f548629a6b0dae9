package identity

import (
	"cmp"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/sha256"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/logging"
	"pontoon/internal/base/secret"
)

const (
	day  = 24 * time.Hour
	year = 365 * day
)

// testCert is a certificate with its key.
type testCert struct {
	*x509.Certificate
	key ed25519.PrivateKey
}

// certify returns a certificate with the given time left. It is valid for the host with the given name, and can issue
// other certificates. The name determines the key; a suffix such as #2 selects another key. Without an issuer, the
// certificate is self-signed.
func certify(t *testing.T, name string, left time.Duration, issuer *testCert, usages ...x509.ExtKeyUsage) *testCert {
	t.Helper()
	seed := sha256.Sum256([]byte(name))
	name, _, _ = strings.Cut(name, "#")
	c := &testCert{key: ed25519.NewKeyFromSeed(seed[:])}
	c.Certificate = &x509.Certificate{
		Subject:               pkix.Name{CommonName: name},
		DNSNames:              []string{name},
		NotBefore:             time.Now().Add(-year),
		NotAfter:              time.Now().Add(left),
		ExtKeyUsage:           usages,
		IsCA:                  true,
		BasicConstraintsValid: true,
	}
	if name == "short-lived" {
		c.NotBefore = time.Now()
	}
	issuer = cmp.Or(issuer, c)
	der, err := x509.CreateCertificate(rand.Reader, c.Certificate, issuer.Certificate, c.key.Public(), issuer.key)
	must(t, err)
	c.Certificate, err = x509.ParseCertificate(der)
	must(t, err)
	return c
}

type certs = []*testCert

// install writes a certificate file with chain, its key, and a CA file if there are trusted authorities.
func install(t *testing.T, dir string, chain, trusted certs) config.Certificate {
	t.Helper()
	save := func(name, kind string, blocks ...[]byte) string {
		var text []string
		for _, der := range blocks {
			text = append(text, string(pem.EncodeToMemory(&pem.Block{Type: kind, Bytes: der})))
		}
		write(t, filepath.Join(dir, name), text...)
		return filepath.Join(dir, name)
	}
	raw := func(all certs) (blocks [][]byte) {
		for _, c := range all {
			blocks = append(blocks, c.Raw)
		}
		return blocks
	}
	key, err := x509.MarshalPKCS8PrivateKey(chain[0].key)
	must(t, err)
	files := config.Certificate{Cert: save("cert", "CERTIFICATE", raw(chain)...), Key: save("key", "PRIVATE KEY", key)}
	if len(trusted) > 0 {
		files.CA = save("ca", "CERTIFICATE", raw(trusted)...)
	}
	return files
}

// The report and the metric cover the certificates on which connections depend, and no others.
func TestExpiryOfAuthorities(t *testing.T) {
	root := certify(t, "root", year, nil)
	oldRoot := certify(t, "root", 2*day, nil)
	expiredRoot := certify(t, "root", -day, nil)
	other := certify(t, "other", year, nil)
	oldOther := certify(t, "other", 2*day, nil)
	expiredOther := certify(t, "other", -day, nil)
	expiredCopy := certify(t, "root", -day, other)
	rekeyed := certify(t, "root#2", year, nil)
	middle := certify(t, "middle", year, root)
	oldMiddle := certify(t, "middle", 2*day, root)
	expiredMiddle := certify(t, "middle", -day, root)
	crossSigned := certify(t, "middle", 2*year, other)
	lower := certify(t, "lower", year, middle)
	ofRoot := certify(t, "kv1", year, root)
	ofMiddle := certify(t, "kv1", year, middle)
	for _, row := range []struct {
		name           string
		chain, trusted certs
		want           []string // the name and the file of each certificate that is reported
	}{
		{"an old root", certs{ofRoot}, certs{other, oldRoot}, []string{"root ca"}},
		{"a new root with the same name", certs{ofRoot}, certs{rekeyed, oldRoot}, []string{"root ca"}},
		{"an expired root", certs{ofRoot}, certs{other, expiredRoot}, []string{"root ca"}},
		{"a renewed root next to the old one", certs{ofRoot}, certs{oldRoot, root, oldRoot}, nil},
		{"a root that was renewed only in the CA file", certs{ofRoot, oldRoot}, certs{root}, nil},
		{"a root that was renewed only in the chain", certs{ofRoot, root}, certs{oldRoot}, []string{"root ca"}},
		{"an unused root", certs{ofRoot}, certs{oldOther, root}, nil},
		{"an unused certificate in the chain's file", certs{ofRoot, oldOther}, nil, nil},
		{"an old intermediate", certs{ofMiddle, oldMiddle}, certs{root}, []string{"middle cert"}},
		{"an old intermediate of an unknown root", certs{ofMiddle, oldMiddle}, nil, []string{"middle cert"}},
		{"an old upper intermediate", certs{certify(t, "kv1", year, lower), lower, oldMiddle}, nil, []string{"middle cert"}},
		{"an expired intermediate", certs{ofMiddle, expiredMiddle}, nil, []string{"middle cert"}},
		{"an expired, cross-signed root", certs{ofMiddle, middle, expiredCopy}, nil, nil},
		{"an expired, cross-signed root and its expired issuer", certs{ofMiddle, middle, expiredCopy, expiredOther}, nil, nil},
		{"an expired bundle", certs{ofMiddle, expiredMiddle, expiredCopy, expiredOther}, nil, []string{"middle cert"}},
		{"an expired root above an intermediate", certs{ofMiddle, middle}, certs{expiredRoot, other}, []string{"root ca"}},
		{"a renewed intermediate next to the old one", certs{ofMiddle, oldMiddle, middle}, certs{root}, nil},
		{"the old root of a trusted intermediate", certs{ofMiddle}, certs{middle, oldRoot}, nil},
		{"a second chain to an old root", certs{ofMiddle, crossSigned, middle}, certs{oldOther, root}, nil},
		{"the only authority for clients", certs{ofRoot}, certs{oldOther}, []string{"other ca"}},
		{"one of the authorities for clients", certs{ofRoot}, certs{oldOther, certify(t, "third", year, nil)}, nil},
		{"a short-lived certificate", certs{certify(t, "short-lived", day, root)}, certs{oldRoot}, []string{"root ca"}},
		{"two at once", certs{certify(t, "kv1", day, root)}, certs{oldRoot}, []string{"kv1 cert", "root ca"}},
		{"a self-signed certificate", certs{oldRoot}, certs{oldRoot}, []string{"root cert"}},
	} {
		id := open(t, Config{Certificate: install(t, t.TempDir(), row.chain, row.trusted)})
		report := fmt.Sprint(id.checkExpiry(time.Now()))
		var got []string
		for _, match := range regexp.MustCompile(`"CN=(\w+)" in .*/(\w+) is valid`).FindAllStringSubmatch(report, -1) {
			got = append(got, match[1]+" "+match[2])
		}
		if !slices.Equal(got, row.want) {
			t.Errorf("%s: the report is %q, want one about %q", row.name, report, row.want)
		}
		if end := Ends(nil, id); (time.Until(end) < expiryNotice) != (row.want != nil) {
			t.Errorf("%s: Ends returned %v; want a time within the notice: %t", row.name, end, row.want != nil)
		}
	}
}

// A member keeps its peer certificate if and only if that certificate works and the new one would not.
func TestReplacementOfPeerCertificate(t *testing.T) {
	root := certify(t, "root", year, nil)
	current := certify(t, "kv1", day, root)
	otherHost := certify(t, "kv2", year, root)
	for _, row := range []struct {
		name  string
		next  *testCert
		url   string
		alone bool
		after time.Duration
		kept  bool
	}{
		{"a renewal", certify(t, "kv1", year, root), "https://kv1:1", false, 0, false},
		{"another host", otherHost, "https://kv1:1", false, 0, true},
		{"only for clients", certify(t, "kv1", year, root, x509.ExtKeyUsageClientAuth), "https://kv1:1", false, 0, true},
		{"another authority", certify(t, "kv1", year, nil), "https://kv1:1", false, 0, true},
		{"the member's new URL", otherHost, "https://kv2:1", false, 0, false},
		{"neither is for the member's URL", otherHost, "https://kv3:1", false, 0, false},
		{"an unknown URL", otherHost, "", false, 0, false},
		{"a member without peers", otherHost, "https://kv1:1", true, 0, false},
		{"the current one has expired", otherHost, "https://kv1:1", false, 2 * day, false},
	} {
		dir := t.TempDir()
		id := open(t, Config{
			Certificate: install(t, dir, certs{current}, certs{root}),
			ForPeers:    true,
			Alone:       func() bool { return row.alone },
			PeerURL:     func() string { return row.url },
		})
		install(t, dir, certs{row.next}, certs{root})
		err := id.refresh(time.Now().Add(row.after))
		kept := id.PeerDialTLS().Certificates[0].Leaf.Equal(current.Certificate)
		if kept != row.kept || strings.Contains(fmt.Sprint(err), id.Cert) != row.kept {
			t.Errorf("%s: kept is %t, and the error is %v; want to keep it and to name the file: %t", row.name, kept, err, row.kept)
		}
	}
}

// Peers close a connection when any certificate in its chain expires, so the member must reconnect before that.
func TestReconnectBeforeIntermediateExpires(t *testing.T) {
	dir := t.TempDir()
	root := certify(t, "root", year, nil)
	middle := certify(t, "middle", year, root)
	leaf := certify(t, "kv1", year, middle)
	id := open(t, Config{Certificate: install(t, dir, certs{leaf, certify(t, "middle", 3*day, root)}, certs{root})})
	install(t, dir, certs{leaf, middle}, certs{root})
	refresh(t, time.Now(), id)
	refresh(t, time.Now().Add(2*day), id)
	if len(id.Changed) == 0 {
		t.Error("a day before the old intermediate expires, Changed has no value; want a request to reconnect")
	}
}

func TestCertificateAboutToExpire(t *testing.T) {
	now := time.Now()
	for _, x := range []struct {
		lifetime, left time.Duration
		want           bool
	}{
		{365 * day, 6 * day, false},
		{365 * day, 4 * day, true},
		{365 * day, -day, true},
		{day, 7 * time.Hour, false},
		{day, 3 * time.Hour, true},
	} {
		var id Identity
		end := now.Add(x.left)
		leaf := &x509.Certificate{NotBefore: end.Add(-x.lifetime), NotAfter: end}
		id.current.Store(&certificates{leaf: leaf, needed: []*x509.Certificate{leaf}})
		if err := id.checkExpiry(now); (err != nil) != x.want {
			t.Errorf("%v of %v left: %v", x.left, x.lifetime, err)
		}
	}
}

// An authority that is rotated routinely is not reported, but one that has not been replaced is.
func TestAuthorityAboutToExpire(t *testing.T) {
	now := time.Now()
	for _, row := range []struct {
		name                     string
		lifetime, left, leafLeft time.Duration
		want                     bool
	}{
		{"SPIRE's defaults, right after a rotation", day, 230 * time.Minute, 45 * time.Minute, false},
		{"the longest-lived certificate from SPIRE, before its renewal", day, 110 * time.Minute, 110 * time.Minute, false},
		{"a rotation after a month", 30 * day, 4 * day, day, false},
		{"a missed daily rotation", day, time.Hour, 45 * time.Minute, true},
		{"a missed monthly rotation", 30 * day, day, time.Hour, true},
		{"a certificate that outlasts its authority", 30 * day, 4 * day, year, true},
		{"a long-lived authority before the notice period", year, 6 * day, day, false},
		{"a long-lived authority within the notice period", year, 4 * day, day, true},
	} {
		var id Identity
		leaf := &x509.Certificate{NotBefore: now, NotAfter: now.Add(row.leafLeft)}
		authority := &x509.Certificate{NotBefore: now.Add(row.left - row.lifetime), NotAfter: now.Add(row.left)}
		id.current.Store(&certificates{leaf: leaf, needed: []*x509.Certificate{leaf, authority}})
		if err := id.checkExpiry(now); (err != nil) != row.want {
			t.Errorf("%s: checkExpiry returned %v; want an error: %t", row.name, err, row.want)
		}
	}
}

// Follow reports a certificate that has not been renewed and a reload that hangs, until these problems are resolved.
func TestFollowReportsProblems(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		file := filepath.Join(t.TempDir(), "secret")
		write(t, file, string(secret.New()))
		id := open(t, Config{SecretFile: file})
		id.Log = logging.TrackFailures(zap.NewNop())
		resume := make(chan struct{})
		id.OnTrust = func() { <-resume } // blocks a reload, as a hung file system would
		check := func(when, problem string, want bool) {
			t.Helper()
			time.Sleep(hangTime + 2*reloadInterval)
			synctest.Wait() // a reload is due at the same time
			if got := strings.Join(logging.Failures(id.Log), "\n"); strings.Contains(got, problem) != want {
				t.Errorf("%s, the problems are %q; want them to include %q: %t", when, got, problem, want)
			}
		}

		write(t, file, "invalid")
		time.Sleep(secret.Lifetime - time.Hour)
		go id.Follow(t.Context())
		check("shortly before expiry", "has not been renewed", true)
		check("while the secret file is invalid", "do not restart the member", true)

		write(t, file, string(secret.New()))
		check("while a reload is hanging", errHung.Error(), true)

		close(resume)
		check("after the reload", "certificate", false)
	})
}
