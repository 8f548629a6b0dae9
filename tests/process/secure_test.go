package process

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pontoon/internal/base/secret"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// Unauthenticated clients get no data at any port of a cluster that has a secret.
func TestProcessUnauthenticated(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 3)
	s.NewSecret()
	health := &harness.Process{T: t, Name: "health", URL: "http://" + pontoontest.FreeAddress(t)}
	debug := pontoontest.FreeAddress(t)
	s.Spawn(1, "--listen-health", harness.Address(health.URL), "--listen-debug", debug)
	health.WaitForStatus(http.StatusOK, http.MethodGet, "/livez", "") // while it waits for the other members
	health.Want(http.StatusServiceUnavailable, http.MethodGet, "/readyz", "")
	s.Start(2, 3)
	s.WaitReady(1)
	for target, status := range map[string]int{
		"/livez": 200, "/readyz?verbose": 200, "/metrics": 200,
		"/v1/status": 404, "/v1/kv": 404, "/a": 404, "/": 404,
	} {
		health.As("ptn_gone_00").Want(status, http.MethodGet, target, "")
	}
	health.Want(http.StatusNotFound, http.MethodPut, "/metrics", "x")
	// A web page could make its own host name resolve to this address (DNS rebinding).
	for host, status := range map[string]int{debug: 200, "localhost": 200, "page.example": 421} {
		profiles := &harness.Process{T: t, URL: "http://" + debug}
		profiles.Want(status, http.MethodGet, "/debug/pprof/goroutine", "", "Host", host)
	}
	anonymous := harness.TLSClient(&tls.Config{InsecureSkipVerify: true})
	for _, path := range []string{"/pontoon/cluster", "/raft/stream/message/1", "/raft/probing"} {
		for _, url := range []string{s.Peer(1), strings.Replace(s.Peer(1), "http:", "https:", 1)} {
			if resp, err := anonymous.Get(url + path); err == nil && resp.StatusCode != http.StatusBadRequest {
				t.Errorf("the peer port accepts an unauthenticated request: %s%s: %s", url, path, resp.Status)
			}
		}
	}
}

// issue returns a certificate for 127.0.0.1 and a URI, followed by its key.
func issue(t *testing.T, ca *secret.CA, uri string) []byte {
	u, err := url.Parse(uri)
	harness.Must(t, err)
	pair, err := ca.Issue(u, []string{"127.0.0.1"}, time.Now())
	harness.Must(t, err)
	return pair
}

// clientOf returns a client that trusts ca, and has a certificate with this URI.
func clientOf(t *testing.T, ca *secret.CA, uri string) *http.Client {
	both := issue(t, ca, uri)
	pair, err := tls.X509KeyPair(both, both)
	harness.Must(t, err)
	pool := x509.NewCertPool()
	pool.AddCert(ca.Cert)
	return harness.TLSClient(&tls.Config{RootCAs: pool, Certificates: []tls.Certificate{pair}})
}

// With certificates of the user's own CA, a client whose certificate names a token has the rights of this token, on
// every member and as soon as the token exists. It is not accepted at the peer port, although it is valid for the host
// of the members.
func TestProcessOwnCertificates(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 3, "--cluster-token", "prod")
	company, err := secret.New().CA()
	harness.Must(t, err)
	authority := harness.WriteFile(t, s.Dir, "ca.pem", string(company.PEM()))
	s.SetClient(clientOf(t, company, "pontoon://prod/token/root"))
	for id := 1; id <= 3; id++ {
		pair := issue(t, company, fmt.Sprint("pontoon://prod/member/", id))
		member := harness.WriteFile(t, s.Dir, fmt.Sprint("member", id), string(pair))
		s.Spawn(id, "--cert", member, "--key", member, "--ca", authority)
	}
	s.WaitReady(1, 2, 3)
	admin := s.Procs[1]
	admin.Put("b/secret", "hidden")
	admin.Want(http.StatusCreated, http.MethodPost, "/v1/tokens",
		`{"name":"all","grants":[{"prefix":"","access":"write"}],"cluster":true,"tokens":true}`)
	admin.CreateToken("app", `{"prefix":"a/","access":"write"}`)
	for uri, status := range map[string]int{
		"pontoon://prod/token/app":     http.StatusForbidden,
		"pontoon://prod/token/nobody":  http.StatusUnauthorized,
		"pontoon://pontoon/token/root": http.StatusUnauthorized,
		"pontoon://prod/member/1":      http.StatusUnauthorized,
	} {
		via := clientOf(t, company, uri)
		for _, p := range s.Procs {
			(&harness.Process{T: t, Name: uri, URL: p.URL, HTTP: via}).Want(status, http.MethodGet, "/b/secret", "")
		}
		resp, err := via.Get(strings.Replace(s.Peer(1), "http:", "https:", 1) + "/raft/probing")
		if err == nil {
			resp.Body.Close()
		}
		if isMember := uri == "pontoon://prod/member/1"; (err == nil) != isMember {
			t.Errorf("%s at the peer port: %v", uri, err)
		}
	}
	two := clientOf(t, company, "pontoon://prod/member/2") // it cannot act in the name of another member
	peer := &harness.Process{T: t, URL: "https://" + harness.Address(s.Peer(1)), HTTP: two}
	for claimed, status := range map[string]int{"2": http.StatusOK, "3": http.StatusUnauthorized} {
		peer.Want(status, http.MethodGet, "/pontoon/status", "", "X-Server-From", claimed,
			"X-Etcd-Cluster-ID", strings.TrimLeft(admin.Status().ClusterID, "0"), "X-Server-Version", "3.0.0")
	}
	if end := admin.Metric("pontoon_certificate_end_timestamp_seconds"); int64(end) < time.Now().Unix() {
		t.Errorf("the certificate ends at %v", end)
	}
}

// A token gives exactly its rights, on every member as soon as the response to its creation arrives. When it is
// deleted, it stops working on every member, and its watches end.
func TestProcessTokens(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 3)
	root := s.RootToken(s.NewSecret())
	audit := filepath.Join(s.Dir, "audit.log")
	s.Flags = append(s.Flags, "--audit-log", audit) // all members can use one file, because each line is one write
	s.Start(1, 2, 3)
	one, two, three := s.Procs[1], s.Procs[2], s.Procs[3]
	admin := one.As(root)
	admin.Put("b/secret", "hidden")
	token := admin.CreateToken("app", `{"prefix":"a/","access":"write"}`)
	admin.Want(http.StatusConflict, http.MethodPost, "/v1/tokens", `{"name":"app"}`)
	if !strings.HasPrefix(token, "ptn_app_") {
		t.Fatalf("the token is %q", token)
	}
	app := two.As(token)
	app.Put("a/1", "mine")
	for _, c := range []struct {
		method, target, body string
		app, noToken         int // status with the token app, and without a valid token
	}{
		{"GET", "/a/1", "", 200, 401},
		{"GET", "/b/secret", "", 403, 401},
		{"GET", "/v1/kv/b/secret?history=5", "", 403, 401},
		{"GET", "/v1/kv?prefix=a/", "", 200, 401},
		{"GET", "/v1/kv", "", 403, 401},
		{"GET", "/v1/kv?count=true", "", 403, 401},
		{"GET", "/v1/kv?start=a/", "", 403, 401},
		{"GET", "/v1/watch", "", 403, 401},
		{"GET", "/v1/watch?prefix=a/&prefix=b/&initial=true", "", 403, 401},
		{"GET", "/v1/leases", "", 403, 401},
		{"PUT", "/b/secret", "x", 403, 401},
		{"DELETE", "/v1/kv/b/secret", "", 403, 401},
		{"DELETE", "/v1/kv?all=true", "", 403, 401},
		{"POST", "/v1/txn", `{"then":[{"get":{"all":true}}]}`, 403, 401},
		{"POST", "/v1/kv", `{"key":"b/x","value":""}`, 403, 401},
		{"POST", "/9", "http://127.0.0.1:9", 403, 401},
		{"DELETE", "/3", "", 403, 401},
		{"DELETE", "/v1/members/3", "", 403, 401},
		{"POST", "/v1/leader", `{"to":2}`, 403, 401},
		{"GET", "/v1/tokens", "", 403, 401},
		{"POST", "/v1/tokens", `{"name":"more"}`, 403, 401},
		{"GET", "/v1/whoami", "", 200, 401},
		{"GET", "/metrics", "", 200, 401},
		{"GET", "/v1/status", "", 200, 401},
		{"GET", "/v1/members", "", 200, 401},
		{"GET", "/v1/leader", "", 200, 401},
		{"GET", "/livez", "", 200, 200},
		{"GET", "/readyz", "", 200, 200},
		{"GET", "/v1/openapi.json", "", 200, 200},
		{"OPTIONS", "/b/secret", "", 200, 200},
		{"GET", "/", "", 200, 200},
	} {
		for p, status := range map[*harness.Process]int{app: c.app, two: c.noToken, two.As(token + "0"): c.noToken} {
			if a := p.Want(status, c.method, c.target, c.body); strings.Contains(a.Body, "hidden") {
				t.Errorf("%s %s returns %.200s", c.method, c.target, a.Body)
			}
		}
	}
	admin.Get("b/secret", "hidden")

	authority := harness.WriteFile(t, s.Dir, "ca.pem", s.Output("ca", "--secret-file", "cluster.secret"))
	out := s.Output("bench", "--endpoints", two.URL, "--ca", authority, "--token", token, "--prefix", "a/bench/",
		"--op", "mixed", "--clients", "2", "--keys", "10", "--rate", "50", "--duration", "1s")
	if !strings.Contains(out, " 0 errors") {
		t.Errorf("pontoon bench: %s", out)
	}

	watching, err := three.As(token).Client().Get(three.URL + "/v1/watch?prefix=a/")
	if err != nil || watching.StatusCode != http.StatusOK {
		t.Fatalf("watch: %v, %v", watching, err)
	}
	defer watching.Body.Close()
	admin.Want(http.StatusNoContent, http.MethodDelete, "/v1/tokens/app", "")
	if _, err := io.Copy(io.Discard, watching.Body); err != nil {
		t.Errorf("the watch of a deleted token ends with an error: %v", err)
	}
	one.As(token).Want(http.StatusUnauthorized, http.MethodGet, "/a/1", "")
	containsSecret := func(text string) bool {
		return strings.Contains(text, root[8:]) || strings.Contains(text, token[8:]) || strings.Contains(text, "hidden")
	}
	for _, p := range s.Procs {
		if containsSecret(p.Stderr()) {
			t.Errorf("%s logs a secret", p.Name)
		}
	}
	text := harness.ReadFile(t, audit)
	if info, err := os.Stat(audit); err != nil || info.Mode() != 0o600 {
		t.Fatalf("audit log: %v, %v", err, info)
	}
	type change struct{ Token, Call, Target, Outcome string }
	changes := map[change]bool{}
	for line := range strings.Lines(text) {
		changes[harness.Decode[change](t, line)] = true
	}
	for _, c := range []change{
		{"root", "PUT /{key}", "b/secret", "ok"},
		{"root", "POST /v1/tokens", "app", "ok"},
		{"app", "PUT /{key}", "a/1", "ok"},
		{"app", "PUT /{key}", "b/secret", "forbidden"},
		{"app", "DELETE /v1/members/{id}", "3", "forbidden"},
		{"root", "DELETE /v1/tokens/{name}", "app", "ok"},
	} {
		if !changes[c] {
			t.Errorf("the audit log does not contain %+v", c)
		}
	}
	if containsSecret(text) || strings.Contains(text, "mine") {
		t.Error("the audit log contains a secret or a value")
	}
}
