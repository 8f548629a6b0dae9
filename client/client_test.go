package client

import (
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/api"
	"pontoon/internal/base/secret"
)

// If members reject the credentials, the client must read the secret file again.
func TestSecretRotation(t *testing.T) {
	before, after := secret.New(), secret.New()
	file := filepath.Join(t.TempDir(), "secret")
	write := func(text string) {
		t.Helper()
		if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	var current atomic.Value // the secret of the member
	member := httptest.NewUnstartedServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("ETag", `"7"`)
		w.Header().Set("Kv-Revision", "7")
		if r.Header.Get("Authorization") != "Bearer "+current.Load().(secret.Secret).Token() {
			w.WriteHeader(http.StatusUnauthorized)
			fmt.Fprint(w, `{"status":401,"code":"unauthenticated","outcome":"not_applied"}`)
		}
	}))
	member.TLS = &tls.Config{GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		ca, err := current.Load().(secret.Secret).CA()
		if err != nil {
			return nil, err
		}
		both, err := ca.Issue(secret.MemberURI("test", 1), []string{"127.0.0.1"}, time.Now())
		if err != nil {
			return nil, err
		}
		pair, err := tls.X509KeyPair(both, both)
		return &tls.Config{Certificates: []tls.Certificate{pair}}, err
	}}
	member.Config.ErrorLog = log.New(io.Discard, "", 0) // the server logs clients that do not trust it
	current.Store(before)
	write(string(before))
	member.StartTLS()
	defer member.Close()
	c, err := New(Options{Endpoints: []string{member.URL}, SecretFile: file, Timeout: 20 * time.Second})
	if err != nil {
		t.Fatal(err)
	}
	put := func(when string) {
		t.Helper()
		if _, err := c.Put(t.Context(), "k", []byte("v"), nil); err != nil {
			t.Errorf("%s: %v", when, err)
		}
	}
	put("with the first secret")
	write(string(after))
	current.Store(after)
	put("with a new secret, on an open connection")
	write(string(before))
	current.Store(before)
	member.CloseClientConnections()
	put("with a new secret, on a new connection")
}

func TestInvalidOptions(t *testing.T) {
	path := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(path, []byte(secret.New()), 0o600); err != nil {
		t.Fatal(err)
	}
	for want, o := range map[string]Options{
		"HOST:PORT":  {Endpoints: []string{"http://a:1/v1"}},
		"clear text": {Endpoints: []string{"http://a:1"}, SecretFile: path},
		"no such":    {SecretFile: path + "x"},
		"no cert":    {CAFile: path},
	} {
		if _, err := New(o); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("got %v, want an error with %q", err, want)
		}
	}
}

// If another client writes the key in the meantime, Update must start over with the new value.
func TestUpdate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		entry := func(value string, revision int) member {
			return responds(200, fmt.Sprintf(`{"key":"k","value":%q,"mod_revision":%d}`, value, revision))
		}
		c, f := newFake(t, then(
			failsWith(api.CodeKeyNotFound, ""), failsWith(api.CodePreconditionFailed, ""), entry("a", 5), responds(200, ""),
		))
		var seen []string
		revision, err := c.Update(t.Context(), "k", func(value []byte) ([]byte, error) {
			seen = append(seen, fmt.Sprintf("%q %v", value, value == nil))
			return []byte("b"), nil
		})
		if err != nil || revision != 7 {
			t.Errorf("Update returned revision %d and error %v, want revision 7", revision, err)
		}
		if want := []string{`"" true`, `"a" false`}; !slices.Equal(seen, want) {
			t.Errorf("the function received the values %q, want %q", seen, want)
		}
		if asked := f.asked(); len(asked) != 4 {
			t.Errorf("Update sent the requests %q, want 4: a read and a write for each attempt", asked)
		}
		no := errors.New("no")
		c, f = newFake(t, entry("a", 5))
		_, err = c.Update(t.Context(), "k", func([]byte) ([]byte, error) { return nil, no })
		if err != no || len(f.asked()) != 1 {
			t.Errorf("with a failing function, Update returned %v after the requests %q, want %v after one read",
				err, f.asked(), no)
		}
	})
}

// Without a limit, List asks for the largest pages and joins them. With one, it returns a single page.
func TestListPages(t *testing.T) {
	for limit, want := range map[int]struct{ query, entries string }{
		0: {"limit=10000", "a=1 b= "},
		1: {"limit=1", "a=1 "},
	} {
		synctest.Test(t, func(t *testing.T) {
			c, f := newFake(t, then(
				responds(200, `{"revision":8,"count":2,"items":[{"key":"a","value":"1"}],"next":"a"}`),
				responds(200, `{"revision":8,"count":2,"items":[{"key":"b","value":""}]}`),
			))
			list, err := c.List(t.Context(), Range{}, &ListOptions{Limit: limit})
			var entries strings.Builder
			for _, e := range list.Items {
				fmt.Fprintf(&entries, "%s=%s ", e.Key, e.Value)
			}
			if err != nil || entries.String() != want.entries {
				t.Errorf("limit %d: got %q and error %v, want %q", limit, &entries, err, want.entries)
			}
			for _, request := range f.asked() {
				if !regexp.MustCompile(want.query + `\b`).MatchString(request) {
					t.Errorf("limit %d: the request %q lacks %s", limit, request, want.query)
				}
			}
		})
	}
}

// A blank token must not count as no token, which would select the root token derived from the secret.
func TestMalformedTokens(t *testing.T) {
	for _, token := range []string{"\n", "ptn_a\nb"} {
		if _, err := New(Options{Token: token}); err == nil || strings.Contains(err.Error(), "ptn_") {
			t.Errorf("New with the token %q returned %v, want an error without the token", token, err)
		}
	}
}

func TestTokenNeedsTLSOrExplicitHTTP(t *testing.T) {
	for endpoint, accepted := range map[string]bool{
		"10.0.0.1:9121":             false,
		"kv.example:9121":           false,
		"[fd00::1]:9121":            false,
		"localhost.example:9121":    false,
		"127.0.0.1.example:9121":    false,
		"127.0.0.1:1@10.0.0.1:9121": false,
		"http://10.0.0.1:9121":      true,
		"https://10.0.0.1:9121":     true,
		"localhost:9121":            true,
		"127.0.0.2:9121":            true,
		"[::1]:9121":                true,
	} {
		endpoints := []string{"127.0.0.1:9121", endpoint}
		if _, err := New(Options{Endpoints: endpoints, Token: "ptn_a"}); (err == nil) != accepted {
			t.Errorf("a token for %s: the error is %v, want it to be accepted: %v", endpoint, err, accepted)
		}
		if _, err := New(Options{Endpoints: endpoints, Token: "ptn_a", TLS: &tls.Config{}}); err != nil {
			t.Errorf("a token for %s, with TLS: %v", endpoint, err)
		}
	}
}

// A client without a token works with HOST:PORT, but neither sends a password there nor gets a token from there.
func TestLoginNeedsTLSOrExplicitHTTP(t *testing.T) {
	for endpoint, accepted := range map[string]bool{"a:1": false, "http://a:1": true} {
		c, err := New(Options{Endpoints: []string{endpoint}})
		if err != nil {
			t.Fatal(err)
		}
		f := &fake{members: map[string]member{"a:1": responds(200, "{}")}}
		c.credentials.Store(&credentials{transport: f})

		_, loginErr := c.Login(t.Context(), "root", "swordfish")
		createErr := c.Do(t.Context(), http.MethodPost, "/v1/tokens", nil, nil)
		for _, err := range []error{loginErr, createErr} {
			if (err == nil) != accepted || (err != nil && !strings.Contains(err.Error(), "use http://a:1")) {
				t.Errorf("%s: the error is %v, want the request to be accepted: %v", endpoint, err, accepted)
			}
		}
		if !accepted && len(f.asked()) > 0 {
			t.Errorf("%s received the requests %q, want none", endpoint, f.asked())
		}
		if _, err := c.Put(t.Context(), "k", nil, nil); err != nil {
			t.Errorf("a put without credentials to %s: %v", endpoint, err)
		}
	}
}

func TestUpdateKeepsLease(t *testing.T) {
	c, f := newFake(t, responds(200, `{"key":"k","value":"a","mod_revision":5,"lease":"42"}`))
	_, err := c.Update(t.Context(), "k", func(value []byte) ([]byte, error) { return value, nil })
	if want := "a PUT /v1/kv/k?lease=42"; err != nil || !slices.Contains(f.asked(), want) {
		t.Errorf("Update returned %v after the requests %q, want the request %q", err, f.asked(), want)
	}
}
