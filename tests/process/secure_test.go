package tests

import (
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pontoon/client"
	"pontoon/internal/base/secret"
)

// output runs a command until it exits, and returns its output.
func (s *cluster) output(args ...string) string {
	s.t.Helper()
	p := launch(s.t, s.dir, nil, args...)
	if code := p.wait(); code != 0 {
		s.t.Fatalf("%s: exit code %d: %s", p.name, code, p.stderr.String())
	}
	return p.stdout.String()
}

// newSecret creates a secret and returns its file. All members that start later use it, and so do their clients.
func (s *cluster) newSecret() (file string) {
	s.t.Helper()
	return s.useSecret(s.output("secret"))
}

// useSecret is like newSecret, with an existing secret.
func (s *cluster) useSecret(secret string) (file string) {
	s.t.Helper()
	file = filepath.Join(s.dir, "cluster.secret")
	if err := os.WriteFile(file, []byte(secret), 0o600); err != nil {
		s.t.Fatal(err)
	}
	s.flags = append(s.flags, "--secret-file", file)
	s.via = s.httpsClient(file)
	return file
}

// httpsClient returns a client that trusts members whose certificates are derived from the secrets in a file.
func (s *cluster) httpsClient(file string) *http.Client {
	s.t.Helper()
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM([]byte(s.output("ca", "--secret-file", file))) {
		s.t.Fatal("pontoon ca printed no certificate")
	}
	c := tlsClient(&tls.Config{RootCAs: pool})
	c.Transport.(*http.Transport).ForceAttemptHTTP2 = true
	return c
}

// tlsClient returns a client that uses HTTP/1.1 with TLS.
func tlsClient(conf *tls.Config) *http.Client {
	return &http.Client{Timeout: 20 * time.Second, Transport: &http.Transport{TLSClientConfig: conf}}
}

// Unauthenticated clients get no data at any port of a cluster that has a secret.
func TestProcessUnauthenticated(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	s.newSecret()
	health := &process{t: t, name: "health", url: fmt.Sprintf("http://127.0.0.1:%d", freePorts(t, 1)[0])}
	debug := fmt.Sprintf("127.0.0.1:%d", freePorts(t, 1)[0])
	s.spawn(1, "--listen-health", strings.TrimPrefix(health.url, "http://"), "--listen-debug", debug)
	s.spawn(2)
	s.spawn(3)
	for _, p := range s.nodes {
		p.ready()
	}
	for target, status := range map[string]int{
		"/livez": 200, "/readyz?verbose": 200, "/metrics": 200,
		"/v1/status": 404, "/v1/kv": 404, "/a": 404, "/": 404,
	} {
		health.as("ptn_gone_00").want(status, http.MethodGet, target, "")
	}
	health.want(http.StatusNotFound, http.MethodPut, "/metrics", "x")
	// A web page could make its own host name resolve to this address (DNS rebinding).
	for host, status := range map[string]int{debug: 200, "localhost": 200, "page.example": 421} {
		req, err := http.NewRequest(http.MethodGet, "http://"+debug+"/debug/pprof/goroutine", nil)
		if err != nil {
			t.Fatal(err)
		}
		req.Host = host
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			t.Fatal(err)
		}
		if resp.Body.Close(); resp.StatusCode != status {
			t.Errorf("GET profiles with Host: %s: %s, want %d", host, resp.Status, status)
		}
	}
	anonymous := tlsClient(&tls.Config{InsecureSkipVerify: true})
	for _, path := range []string{"/pontoon/cluster", "/raft/stream/message/1", "/raft/probing"} {
		for _, url := range []string{s.peers[0], strings.Replace(s.peers[0], "http:", "https:", 1)} {
			if resp, err := anonymous.Get(url + path); err == nil && resp.StatusCode != http.StatusBadRequest {
				t.Errorf("the peer port accepts an unauthenticated request: %s%s: %s", url, path, resp.Status)
			}
		}
	}
}

// With certificates of the user's own CA, a client whose certificate names a token has the rights of this token, on
// every member and as soon as the token exists. It is not accepted at the peer port, although it is valid for the host
// of the members.
func TestProcessOwnCertificates(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	company, err := secret.New().CA()
	if err != nil {
		t.Fatal(err)
	}
	issue := func(host, uri string) []byte {
		u, err := url.Parse(uri)
		if err != nil {
			t.Fatal(err)
		}
		pair, err := company.Issue(u, []string{host}, time.Now())
		if err != nil {
			t.Fatal(err)
		}
		return pair
	}
	authority := filepath.Join(s.dir, "ca.pem")
	err = os.WriteFile(authority, company.PEM(), 0o600)
	for id := 1; id <= 3; id++ {
		member := filepath.Join(s.dir, fmt.Sprint("member", id))
		err = errors.Join(err, os.WriteFile(member, issue("127.0.0.1", fmt.Sprint("pontoon://pontoon/member/", id)), 0o600))
	}
	if err != nil {
		t.Fatal(err)
	}
	withCertificate := func(uri string) *http.Client {
		both := issue("127.0.0.1", uri)
		pair, err := tls.X509KeyPair(both, both)
		if err != nil {
			t.Fatal(err)
		}
		pool := x509.NewCertPool()
		pool.AddCert(company.Cert)
		return tlsClient(&tls.Config{RootCAs: pool, Certificates: []tls.Certificate{pair}})
	}
	s.via = withCertificate("pontoon://pontoon/token/root")
	for id := 1; id <= 3; id++ {
		member := filepath.Join(s.dir, fmt.Sprint("member", id))
		s.spawn(id, "--cert", member, "--key", member, "--ca", authority)
	}
	for _, p := range s.nodes {
		p.ready()
	}
	admin := s.nodes[1]
	admin.put("b/secret", "hidden")
	admin.want(http.StatusCreated, http.MethodPost, "/v1/tokens",
		`{"name":"all","grants":[{"prefix":"","access":"write"}],"cluster":true,"tokens":true}`)
	admin.want(http.StatusCreated, http.MethodPost, "/v1/tokens",
		`{"name":"app","grants":[{"prefix":"a/","access":"write"}]}`)
	for uri, status := range map[string]int{
		"pontoon://pontoon/token/app":    http.StatusForbidden,
		"pontoon://pontoon/token/nobody": http.StatusUnauthorized,
		"pontoon://other/token/root":     http.StatusUnauthorized,
		"pontoon://pontoon/member/1":     http.StatusUnauthorized,
	} {
		via := withCertificate(uri)
		for _, p := range s.nodes {
			(&process{t: t, name: uri, url: p.url, via: via}).want(status, http.MethodGet, "/b/secret", "")
		}
		resp, err := via.Get(strings.Replace(s.peers[0], "http:", "https:", 1) + "/raft/probing")
		if err == nil {
			resp.Body.Close()
		}
		if isMember := uri == "pontoon://pontoon/member/1"; (err == nil) != isMember {
			t.Errorf("%s at the peer port: %v", uri, err)
		}
	}
}

// bearer adds a token to each request.
type bearer struct {
	token string
	http.RoundTripper
}

func (b bearer) RoundTrip(r *http.Request) (*http.Response, error) {
	r = r.Clone(r.Context())
	r.Header.Set("Authorization", "Bearer "+b.token)
	return b.RoundTripper.RoundTrip(r)
}

// as returns a copy of p whose requests use the token; empty: no token.
func (p *process) as(token string) *process {
	other := &process{t: p.t, name: p.name, url: p.url}
	via := *p.client()
	if b, ok := via.Transport.(bearer); ok {
		via.Transport = b.RoundTripper
	}
	if token != "" {
		via.Transport = bearer{token, via.Transport}
	}
	other.via = &via
	return other
}

// A token gives exactly its rights, on every member as soon as the response to its creation arrives. When it is
// deleted, it stops working on every member, and its watches end.
func TestProcessTokens(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	root := strings.TrimSpace(s.output("token", "--secret-file", s.newSecret()))
	audit := filepath.Join(s.dir, "audit.log")
	s.flags = append(s.flags, "--audit-log", audit) // all members can use one file, because each line is one write
	s.start(1, 2, 3)
	one, two, three := s.nodes[1], s.nodes[2], s.nodes[3]
	admin := one.as(root)
	admin.put("b/secret", "hidden")
	created := admin.want(http.StatusCreated, http.MethodPost, "/v1/tokens",
		`{"name":"app","grants":[{"prefix":"a/","access":"write"}]}`)
	admin.want(http.StatusConflict, http.MethodPost, "/v1/tokens", `{"name":"app"}`)
	var token struct{ Token string }
	if err := json.Unmarshal([]byte(created.body), &token); err != nil || !strings.HasPrefix(token.Token, "ptn_app_") {
		t.Fatalf("%s: %v", created.body, err)
	}
	app := two.as(token.Token)
	app.put("a/1", "mine")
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
		a, err := app.retry(c.method, c.target, c.body)
		if err != nil || a.status != c.app || strings.Contains(a.body, "hidden") {
			t.Errorf("%s %s with a token for a/: %d %.200s %v, want %d", c.method, c.target, a.status, a.body, err, c.app)
		}
		for what, other := range map[string]*process{
			"without a token": two, "with a wrong token": two.as(token.Token + "0"),
		} {
			a, err := other.retry(c.method, c.target, c.body)
			if err != nil || a.status != c.noToken || strings.Contains(a.body, "hidden") {
				t.Errorf("%s %s %s: %d %.200s %v, want %d", c.method, c.target, what, a.status, a.body, err, c.noToken)
			}
		}
	}
	admin.get("b/secret", "hidden")

	authority := filepath.Join(s.dir, "ca.pem")
	pem := s.output("ca", "--secret-file", filepath.Join(s.dir, "cluster.secret"))
	if err := os.WriteFile(authority, []byte(pem), 0o600); err != nil {
		t.Fatal(err)
	}
	out := s.output("bench", "--endpoints", two.url, "--ca", authority, "--token", token.Token, "--prefix", "a/bench/",
		"--op", "mixed", "--clients", "2", "--keys", "10", "--rate", "50", "--duration", "3s")
	if !strings.Contains(out, " 0 errors") {
		t.Errorf("pontoon bench: %s", out)
	}

	watching, err := three.as(token.Token).client().Get(three.url + "/v1/watch?prefix=a/")
	if err != nil || watching.StatusCode != http.StatusOK {
		t.Fatalf("watch: %v, %v", watching, err)
	}
	defer watching.Body.Close()
	admin.want(http.StatusNoContent, http.MethodDelete, "/v1/tokens/app", "")
	start := time.Now()
	if _, err := io.Copy(io.Discard, watching.Body); err != nil {
		t.Errorf("the watch of a deleted token ends with an error: %v", err)
	}
	t.Logf("its watch ended after %v", time.Since(start))
	one.as(token.Token).want(http.StatusUnauthorized, http.MethodGet, "/a/1", "")
	containsSecret := func(text string) bool {
		return strings.Contains(text, root[8:]) || strings.Contains(text, token.Token[8:]) || strings.Contains(text, "hidden")
	}
	for _, p := range s.nodes {
		if containsSecret(p.stderr.String()) {
			t.Errorf("%s logs a secret", p.name)
		}
	}
	text, err := os.ReadFile(audit)
	if info, serr := os.Stat(audit); err != nil || serr != nil || info.Mode() != 0o600 {
		t.Fatalf("audit log: %v, %v, %v", err, serr, info)
	}
	type change struct{ Token, Call, Target, Outcome string }
	changes := map[change]bool{}
	for line := range strings.Lines(string(text)) {
		var c change
		if err := json.Unmarshal([]byte(line), &c); err != nil {
			t.Errorf("%s: %v", line, err)
		}
		changes[c] = true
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
	if all := string(text); containsSecret(all) || strings.Contains(all, "mine") {
		t.Error("the audit log contains a secret or a value")
	}
}

// A cluster can change from plain text to TLS and back by restarting one member at a time, and no write fails. This
// holds for package client, and for clients that try the next member if a connection is closed or there is no leader.
// The clients change to TLS halfway, while the members accept both.
func TestLongToTLSAndBack(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	file := s.newSecret()
	secure := []string{"--secret-file", file}
	tokens := s.via
	tokens.Transport = bearer{strings.TrimSpace(s.output("token", "--secret-file", file)), tokens.Transport}
	s.via, s.flags = nil, nil
	s.start(1, 2, 3)
	for _, step := range []struct {
		flags []string
		via   *http.Client
	}{
		{append(secure, "--insecure"), nil},
		{secure, tokens},
		{append(secure, "--insecure"), tokens},
		{nil, nil},
	} {
		s.flags = step.flags
		s.setClient(step.via)
		l := s.load(1, 2, 3)
		o := client.Options{}
		if step.via != nil {
			o.SecretFile = file
		}
		for id := 1; id <= 3; id++ {
			o.Endpoints = append(o.Endpoints, s.clientURL(id))
		}
		l.addLibraryWriters(o)
		l.waitForWrites(20)
		start := time.Now()
		for id := 1; id <= 3; id++ {
			s.nodes[id].stop()
			s.spawn(id).ready()
			l.waitForWrites(20)
		}
		gap := l.longestGap(start)
		t.Logf("%v: three restarts in %v, longest gap between writes %v", step.flags, time.Since(start), gap)
		if gap > maxWriteGap {
			t.Errorf("%v: no write for %v", step.flags, gap)
		}
		l.checkNoFailures(fmt.Sprint(step.flags))
		l.verify()
	}
}

// All members can change to a new secret in three steps, without a restart, and no write fails. This holds for clients
// that trust both secrets and have their own token, and for clients that use the secret file.
func TestLongSecretRotation(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	file := s.newSecret()
	before, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	after := s.output("secret")
	write := func(name string, secrets ...string) {
		t.Helper()
		err := os.WriteFile(name+".new", []byte(strings.Join(secrets, "")), 0o600)
		if err = errors.Join(err, os.Rename(name+".new", name)); err != nil {
			t.Fatal(err)
		}
	}
	both, next := filepath.Join(s.dir, "both"), filepath.Join(s.dir, "next")
	write(both, string(before), after)
	write(next, after)
	s.via = s.httpsClient(both)
	s.start(1, 2, 3)
	admin := s.nodes[1].as(strings.TrimSpace(s.output("token", "--secret-file", file)))
	created := admin.want(http.StatusCreated, http.MethodPost, "/v1/tokens",
		`{"name":"app","grants":[{"prefix":"","access":"write"}]}`)
	var app struct{ Token string }
	if err := json.Unmarshal([]byte(created.body), &app); err != nil {
		t.Fatal(err)
	}
	for _, p := range s.nodes {
		p.via = p.as(app.Token).via
	}
	l := s.load(1, 2, 3)
	endpoints := []string{s.clientURL(1), s.clientURL(2), s.clientURL(3)}
	l.addLibraryWriters(client.Options{Endpoints: endpoints, SecretFile: file})
	l.waitForWrites(20)
	start := time.Now()
	for i, secrets := range [][]string{{string(before), after}, {after, string(before)}, {after}} {
		write(file, secrets...)
		for _, p := range s.nodes {
			waitFor(t, "new certificates", func() bool {
				return strings.Count(p.stderr.String(), "new certificates are in use") > i
			})
		}
		l.waitForWrites(50)
	}
	gap := l.longestGap(start)
	t.Logf("changed the secret in %v, longest gap between writes %v", time.Since(start), gap)
	if gap > maxWriteGap {
		t.Errorf("no write for %v", gap)
	}
	l.checkNoFailures("change of the secret")
	l.verify()
	s.via = s.httpsClient(next)
	root := strings.TrimSpace(s.output("token", "--secret-file", next))
	for _, p := range s.nodes {
		p.via = s.via
		p.as(root).want(http.StatusOK, http.MethodGet, "/v1/tokens", "")
	}
	admin.want(http.StatusUnauthorized, http.MethodGet, "/v1/tokens", "")
}
