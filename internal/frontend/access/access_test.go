package access

import (
	"crypto/x509"
	"errors"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/errs"
	"pontoon/internal/base/identity"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/secret"
	"pontoon/internal/data/kv"
)

// A member with a secret requires credentials, unless a flag says otherwise. A member that accepts clients without
// credentials restricts the host names instead.
func TestNewFollowsFlags(t *testing.T) {
	clusterSecret := secret.New()
	file := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(file, []byte(clusterSecret), 0o600); err != nil {
		t.Fatal(err)
	}
	id, err := identity.Open(identity.Config{SecretFile: file, URI: secret.MemberURI("here", 1), Log: zap.NewNop()})
	if err != nil {
		t.Fatal(err)
	}
	cert := &x509.Certificate{URIs: []*url.URL{{Scheme: "pontoon", Host: "here", Path: "/token/app"}}}

	type accepted struct{ anonymous, rootToken, uri, networkName, publicName bool }
	for _, row := range []struct {
		name                     string
		id                       *identity.Identity
		insecure, optionalTokens bool
		want                     accepted
	}{
		{"no TLS", nil, false, false, accepted{anonymous: true}},
		{"no TLS, --insecure", nil, true, false, accepted{anonymous: true, networkName: true}},
		{"secret", id, false, false, accepted{rootToken: true, uri: true, networkName: true, publicName: true}},
		{"--insecure", id, true, false, accepted{anonymous: true, rootToken: true, uri: true, networkName: true}},
		{"optional tokens", id, false, true, accepted{anonymous: true, networkName: true}},
	} {
		cfg := &config.Config{ClusterToken: "here"}
		cfg.OptionalTokens = row.optionalTokens
		cfg.Insecure = row.insecure
		cfg.AllowedHosts = []string{"kv.example.com"}
		a := New(cfg, row.id, stateTokens{kv.NewClusterState()}, zap.NewNop())
		_, anonymousErr := authorize(a, Credentials{}, NoRight)
		admin, _ := authorize(a, withToken(clusterSecret.Token()), NoRight)
		got := accepted{
			anonymous:   anonymousErr == nil,
			rootToken:   admin.Token == root,
			uri:         a.tokenName(cert) == "app",
			networkName: a.CheckHost("evil.local") == nil,
			publicName:  a.CheckHost("evil.example") == nil,
		}
		if got != row.want {
			t.Errorf("%s: the member accepts %+v, want %+v", row.name, got, row.want)
		}
		if always := a.AlwaysAuthenticates(); always == row.want.anonymous {
			t.Errorf("%s: AlwaysAuthenticates returned %t, want %t", row.name, always, !always)
		}
		if checks := a.Trusts != nil; checks != (row.id != nil) {
			t.Errorf("%s: the member rechecks certificates: %t, want %t", row.name, checks, !checks)
		}
	}
}

// A web page cannot reach a protected handler, either through a host name of its own or with a cross-origin request.
func TestRejectWebPages(t *testing.T) {
	for _, row := range []struct {
		host   string
		header http.Header
		want   int
	}{
		{"localhost", nil, http.StatusOK},
		{"localhost", http.Header{"Origin": {"http://evil.example"}}, http.StatusForbidden},
		{"evil.example", nil, http.StatusMisdirectedRequest},
		{"proxy.example", http.Header{http.CanonicalHeaderKey(membership.PeerHeader): {"1"}}, http.StatusOK},
	} {
		var served bool
		handler := http.HandlerFunc(func(http.ResponseWriter, *http.Request) { served = true })
		r := httptest.NewRequest(http.MethodPost, "http://"+row.host, nil)
		r.Header = row.header
		w := httptest.NewRecorder()
		OpenPort("127.0.0.1:9121", []string{"kv.example.com"}).RejectWebPages(handler).ServeHTTP(w, r)
		if w.Code != row.want || served != (row.want == http.StatusOK) {
			t.Errorf("%s with %v: status %d (served: %t), want %d", row.host, row.header, w.Code, served, row.want)
		}
	}
}

// If only clients on this machine can connect, the names of other machines on the local network are rejected, because
// any of those machines could claim such a name.
func TestLocalHosts(t *testing.T) {
	own, err := os.Hostname()
	if err != nil {
		t.Fatal(err)
	}
	for host, local := range map[string]bool{
		"127.0.0.1:9121": true, "localhost:9121": true, "a.localhost": true, "kv.example.com": true,
		"KV.example.com.": true, "": true, strings.TrimSuffix(own, ".local") + ".local": true,
		"evil": false, "evil.local": false, "evil.internal": false, "evil.svc": false,
	} {
		for _, a := range []*Access{{Hosts: []string{"kv.example.com"}}, {Hosts: []string{"kv.example.com"}, Local: true}} {
			if err := a.CheckHost(host); errors.Is(err, errs.HostNotAllowed) != (a.Local && !local) {
				t.Errorf("%s, local=%v: %v", host, a.Local, err)
			}
		}
	}
}

func TestHostNameOfMac(t *testing.T) {
	for host, want := range map[string]bool{"macbook.local": true, "macbook": true, "other.local": false} {
		if got := sameMachine(host, "MacBook.local"); got != want {
			t.Errorf("%s counts as MacBook.local: %t, want %t", host, got, want)
		}
	}
}
