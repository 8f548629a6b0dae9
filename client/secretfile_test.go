//go:build long

package client

import (
	"crypto/tls"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pontoon/api"
	"pontoon/internal/base/secret"
	"pontoon/internal/testing/fakemember"
)

// The secret file must be all that a client needs to trust the members and to authenticate.
func TestSecretFile(t *testing.T) {
	ours, others := secret.New(), secret.New()
	file := func(name string, s ...secret.Secret) string {
		path := filepath.Join(t.TempDir(), name)
		var text strings.Builder
		for _, line := range s {
			text.WriteString(string(line) + "\n")
		}
		if err := os.WriteFile(path, []byte(text.String()), 0o600); err != nil {
			t.Fatal(err)
		}
		return path
	}
	ca, err := ours.CA()
	if err != nil {
		t.Fatal(err)
	}
	both, err := ca.Issue(secret.MemberURI("test", 1), []string{"127.0.0.1"}, time.Now())
	if err != nil {
		t.Fatal(err)
	}
	pair, err := tls.X509KeyPair(both, both)
	if err != nil {
		t.Fatal(err)
	}
	member := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("ETag", `"7"`)
		w.Header().Set("Kv-Revision", "7")
		if r.Header.Get("Authorization") != "Bearer "+ours.Token() {
			fakemember.Refuse(w, api.CodeUnauthenticated)
		}
	}))
	member.TLS = &tls.Config{Certificates: []tls.Certificate{pair}}
	member.Config.ErrorLog = log.New(io.Discard, "", 0) // the server logs clients that do not trust it
	member.StartTLS()
	defer member.Close()
	authority := filepath.Join(t.TempDir(), "ca.pem")
	if err := os.WriteFile(authority, ca.PEM(), 0o644); err != nil {
		t.Fatal(err)
	}
	u, err := url.Parse(member.URL)
	if err != nil {
		t.Fatal(err)
	}
	for _, c := range []struct {
		name string
		o    Options
		err  string // part of the error, or empty if none is expected
	}{
		{"the secret", Options{SecretFile: file("one", ours)}, ""},
		{"a rotation", Options{SecretFile: file("two", others, ours), Token: ours.Token()}, ""},
		{"another secret", Options{SecretFile: file("other", others)}, "certificate"},
		{"CA and token", Options{CAFile: authority, Token: ours.Token()}, ""},
		{"no token", Options{CAFile: authority}, "unauthenticated"},
		{"no options", Options{}, "HTTP 400"},
	} {
		t.Run(c.name, func(t *testing.T) {
			c.o.Endpoints, c.o.Timeout = []string{u.Host}, time.Second
			if c.err == "" {
				c.o.Timeout = time.Minute
			}
			cl, err := New(c.o)
			if err != nil {
				t.Fatal(err)
			}
			// A TLS server closes the connection after its response to plain HTTP. If a body arrived after
			// that, the kernel would reset the connection, and the response could be lost.
			revision, err := cl.Put(t.Context(), "k", nil, nil)
			if c.err == "" {
				if err != nil || revision != 7 {
					t.Errorf("Put returned revision %d, %v; want revision 7", revision, err)
				}
			} else if err == nil || !strings.Contains(err.Error(), c.err) {
				t.Errorf("Put returned the error %v, want one that contains %q", err, c.err)
			}
		})
	}
}
