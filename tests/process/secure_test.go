package process

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"net/url"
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

// A secrets manager passes the secret through a pipe. The member needs it repeatedly, but can read it only once.
func TestProcessSecretFromPipe(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 1)
	file := s.NewSecret()
	cmd := s.Command(1, "--secret-file", "/dev/stdin")
	cmd.Stdin = strings.NewReader(harness.ReadFile(t, file))
	p := s.Run(1, cmd)
	p.WaitReady()
	p.As(s.RootToken(file)).Put("key", "value")
}
