package httpapi

import (
	"context"
	"crypto/sha256"
	"fmt"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/data/kv"
	"pontoon/internal/testing/rawhttp"
)

// eachRevocation runs a test for each way of revoking credentials, in virtual time. The header has all rights until
// revoke is called.
func eachRevocation(
	t *testing.T, name string, test func(t *testing.T, h http.Handler, b *securedReference, header string, revoke func()),
) {
	for _, way := range []string{"deleted token", "new secret", "new cluster secret"} {
		t.Run(name+", "+way, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				h, b := newSecured(t, zap.NewNop())
				ops := kv.Token{Name: "ops", Hash: sha256.Sum256([]byte("s")), Rights: kv.AllRights}
				b.do(kv.Command{Op: kv.OpCreateToken, Token: &ops})
				header := "Authorization: Bearer ptn_ops_s\r\n"
				revoke := func() { b.do(kv.Command{Op: kv.OpDeleteToken, Key: "ops"}) }
				switch way {
				case "new secret":
					revoke = func() { b.do(kv.Command{Op: kv.OpUpdateToken, Key: "ops", Update: &kv.Update{Hash: [32]byte{1}}}) }
				case "new cluster secret":
					header = asRoot
					revoke = func() {
						b.root.Store(nil)
						b.do(kv.Command{Op: kv.OpCredentialsChanged})
					}
				}
				test(t, h, b, header, revoke)
			})
		})
	}
}

// No change is applied after its credentials were revoked, even if the member learns of the revocation only after it
// has accepted the request. The same holds for reading tokens.
func TestRevokedCredentialsChangeNothing(t *testing.T) {
	for _, rt := range newRoutes(testHandlers) {
		method, _, _ := strings.Cut(rt.methods, ", ")
		if method == "GET" && rt.needs != needTokens {
			continue
		}
		call := method + " " + rt.path
		target, body := validRequest(method, rt.path)
		eachRevocation(t, call, func(t *testing.T, h http.Handler, b *securedReference, header string, revoke func()) {
			var want uint64
			b.delayed = func() { revoke(); want = b.hash() }
			waits := 0
			b.fresh = func(context.Context) error { // a cluster change waits again after its body has arrived
				if waits++; method == "GET" || waits == 2 {
					b.delayed()
				}
				return nil
			}
			c := pipeServer(t, h)
			c.Send(fmt.Sprintf("%s %s HTTP/1.1\r\nHost: h\r\n%sContent-Length: %d\r\n\r\n%s", method, target, header, len(body), body))
			if a := c.Response(method); a.Status != http.StatusUnauthorized {
				t.Errorf("the request with revoked credentials returns %d %s, want 401", a.Status, a.Body)
			}
			if got := b.hash(); got != want {
				t.Errorf("the hash of the store is %x, want %x as right after the revocation", got, want)
			}
		})
	}
}

// A change of credentials does not affect a write whose credentials are still valid.
func TestWriteWithStaleCredentialsIsRepeated(t *testing.T) {
	h, b := newSecured(t, zap.NewNop())
	b.delayed = func() { b.do(kv.Command{Op: kv.OpCredentialsChanged}) }
	a := rawhttp.Exchange(t, serveTest(t, h), "PUT", "/new", asRoot, "1")
	if e, _ := b.State.Get("new"); a.Status >= 300 || e.Version != 1 {
		t.Errorf("%d %s; version %d", a.Status, a.Body, e.Version)
	}
}

// A client that is waiting for changes gets none that were made after its credentials were revoked.
func TestRevokedCredentialsReadNothingNew(t *testing.T) {
	for _, request := range []string{
		"GET /v1/watch?prefix=a/ HTTP/1.1\r\n", "GET /v1/kv/a/2 HTTP/1.1\r\nIf-None-Match: \"0\"\r\nPrefer: wait=9\r\n",
	} {
		eachRevocation(t, request[:16], func(t *testing.T, h http.Handler, b *securedReference, header string, revoke func()) {
			c := pipeServer(t, h)
			c.Send(request + "Host: h\r\nConnection: close\r\n" + header + "\r\n")
			response := make(chan []byte)
			go func() { text, _ := io.ReadAll(c.Reader); response <- text }()
			synctest.Wait()
			revoke()
			b.do(put("a/2", "classified"))
			if text := string(<-response); strings.Contains(text, "classified") || strings.HasPrefix(text, "HTTP/1.1 400") {
				t.Error(text)
			}
		})
	}
}

// A request ends within a second after its credentials were revoked, even if it is waiting for the client.
func TestStalledRequestEndsWithItsCredentials(t *testing.T) {
	for _, request := range []string{
		"GET /v1/kv?prefix=a/ HTTP/1.1", "GET /v1/watch?prefix=a/&initial=true HTTP/1.1", "GET /v1/watch?prefix=a/&from=1 HTTP/1.1",
		"GET /v1/kv?prefix=a/ HTTP/2", "GET /v1/watch?prefix=a/&initial=true HTTP/2", "POST /v1/kv HTTP/1.1",
	} {
		eachRevocation(t, request, func(t *testing.T, api http.Handler, b *securedReference, header string, revoke func()) {
			b.do(put("a/large", strings.Repeat("x", 200<<10)))
			start, took := time.Now(), make(chan time.Duration, 1)
			h := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
				defer func() { took <- time.Since(start) }()
				api.ServeHTTP(w, r)
			})
			time.AfterFunc(3*time.Second, revoke)
			header += "Accept: application/x-ndjson, application/json\r\n"
			switch parts := strings.Fields(request); {
			case parts[2] == "HTTP/2":
				stalledStream(t, h, parts[0], parts[1], header, "")
			case parts[0] == "POST":
				header += "Content-Length: 100\r\n"
				fallthrough
			default:
				pipeServer(t, h).Send(request + "\r\nHost: h\r\n" + header + "\r\n")
			}
			if after := <-took - 3*time.Second; after < 0 || after > time.Second {
				t.Errorf("the request ended %v after the revocation", after)
			}
		})
	}
}

func setAppGrants(grants ...kv.Grant) kv.Command {
	return kv.Command{Op: kv.OpUpdateToken, Key: "app", Update: &kv.Update{Rights: &kv.Rights{Grants: grants}}}
}

// A client that is waiting for a change gets it only if its new rights still cover the key.
func TestWaitersFollowReplacedRights(t *testing.T) {
	for _, request := range []string{
		"GET /v1/watch?prefix=a/ HTTP/1.1\r\n",
		"GET /v1/watch?prefix=a/ HTTP/1.1\r\nAccept: text/event-stream\r\n",
		"GET /v1/kv/a/2 HTTP/1.1\r\nIf-None-Match: \"0\"\r\nPrefer: wait=9\r\n",
	} {
		for prefix, want := range map[string]bool{"": true, "a/": true, "b/": false} {
			synctest.Test(t, func(t *testing.T) {
				h, b := newSecured(t, zap.NewNop())
				c := pipeServer(t, h)
				c.Send(request + "Host: h\r\nConnection: close\r\n" + asApp + "\r\n")
				response := make(chan []byte, 1)
				go func() {
					text, _ := io.ReadAll(c.Reader)
					response <- text
				}()
				synctest.Wait()
				b.do(setAppGrants(kv.Grant{Prefix: prefix}))
				b.do(put("a/2", "latest"))
				synctest.Wait()

				b.do(setAppGrants())
				start := time.Now()
				text := string(<-response)
				if strings.Contains(text, "latest") != want || time.Since(start) > time.Second {
					t.Errorf("%q with the prefix %q ended after %v: %s", request, prefix, time.Since(start), text)
				}
			})
		}
	}
}

// A new right works at once, even on a member that has not applied the change yet.
func TestLaggingMemberAcceptsNewRights(t *testing.T) {
	for _, x := range []struct{ method, path, header, body string }{
		{"GET", "/v1/kv/b/secret", "", ""},
		{"PUT", "/v1/kv/b/1", "", "x"},
		{"POST", "/v1/kv", "", `{"key":"b/1","value":"x"}`},
		{"POST", "/v1/txn", "Idempotency-Key: once\r\n", `{"then":[{"put":{"key":"b/1","value":"x"}}]}`},
	} {
		h, b := newSecured(t, zap.NewNop())
		b.do(setAppGrants())
		b.fresh = func(context.Context) error {
			b.do(setAppGrants(kv.Grant{Prefix: "b/", Write: true}))
			return nil
		}
		addr := serveTest(t, h)
		first := rawhttp.Exchange(t, addr, x.method, x.path, asApp+x.header, x.body)
		if first.Status >= 300 {
			t.Errorf("%s %s with a new right returns %d %s, want success", x.method, x.path, first.Status, first.Body)
		}
		if x.header == "" {
			continue
		}
		if retry := rawhttp.Exchange(t, addr, x.method, x.path, asApp+x.header, x.body); retry.Body != first.Body {
			t.Errorf("the retry returned %s, want %s", retry.Body, first.Body)
		}
	}
}

func TestReplaceRights(t *testing.T) {
	h, _ := newSecured(t, zap.NewNop())
	addr := serveTest(t, h)
	const grant = `{"prefix":"b/","access":"read"}`
	const rights = `"grants":[` + grant + `],"cluster":true,"tokens":false`
	for _, x := range []struct {
		body   string
		status int
		want   string
	}{
		{`{"rights":{` + rights + `}}`, 200, rights},
		{`{"max_keys":5}`, 200, rights},
		{`{"rights":{"tokens":true}}`, 200, `"grants":[],"cluster":false,"tokens":true,"max_keys":5`},
		{`{"rights":{"grant":[]}}`, 400, "grant"},
		{`{"rights":{"grants":[` + strings.Repeat(grant+",", kv.MaxGrants) + grant + `]}}`, 400, "at most 64 grants"},
	} {
		a := rawhttp.Exchange(t, addr, "POST", "/v1/tokens/app", asRoot, x.body)
		if a.Status != x.status || !strings.Contains(a.Body, x.want) {
			t.Errorf("the update %s returns %d %s, want %d with %s", x.body, a.Status, a.Body, x.status, x.want)
		}
	}
}
