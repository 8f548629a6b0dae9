package harness

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"strings"

	"pontoon/api"
	"pontoon/internal/testing/poll"
)

// NewSecret creates a secret and returns its file. All members that start later use it, and their clients use TLS.
func (s *Cluster) NewSecret() (file string) { return s.UseSecret(s.Output("secret")) }

// UseSecret is like NewSecret, with an existing secret.
func (s *Cluster) UseSecret(secret string) (file string) {
	file = WriteFile(s.T, s.Dir, "cluster.secret", secret)
	s.Flags = append(s.Flags, "--secret-file", file)
	s.SetClient(s.HTTPSClient(file))
	return file
}

// RootToken returns the root token of the secret in a file.
func (s *Cluster) RootToken(file string) string {
	return strings.TrimSpace(s.Output("token", "--secret-file", file))
}

// SetClient sets the client for all further requests, which use TLS. If it is nil, they use Web without TLS.
func (s *Cluster) SetClient(c *http.Client) {
	s.HTTP = c
	s.TLS = c != nil
	for id, p := range s.Procs {
		p.URL = s.ClientURL(id)
		p.HTTP = c
	}
}

// HTTPSClient returns a client that trusts members whose certificates are derived from the secrets in a file.
func (s *Cluster) HTTPSClient(file string) *http.Client {
	s.T.Helper()
	pool := x509.NewCertPool()
	if !pool.AppendCertsFromPEM([]byte(s.Output("ca", "--secret-file", file))) {
		s.T.Fatal("pontoon ca printed no certificate")
	}
	c := TLSClient(&tls.Config{RootCAs: pool})
	c.Transport.(*http.Transport).ForceAttemptHTTP2 = true
	return c
}

// TLSClient returns a client that uses HTTP/1.1 with TLS.
func TLSClient(conf *tls.Config) *http.Client {
	return &http.Client{Timeout: poll.Timeout, Transport: &http.Transport{TLSClientConfig: conf}}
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

// WithToken returns a copy of a client that sends this token, instead of any previous one.
func WithToken(c *http.Client, token string) *http.Client {
	transport := c.Transport
	if b, ok := transport.(bearer); ok {
		transport = b.RoundTripper
	}
	return &http.Client{Timeout: c.Timeout, Transport: bearer{token, transport}}
}

// As returns a copy of p whose requests use the token.
func (p *Process) As(token string) *Process {
	other := *p
	other.HTTP = WithToken(p.Client(), token)
	return &other
}

// CreateToken creates a token with grants, which are JSON objects separated by commas, and returns it.
func (p *Process) CreateToken(name, grants string) string {
	p.T.Helper()
	a := p.Want(http.StatusCreated, http.MethodPost, "/v1/tokens", fmt.Sprintf(`{"name":%q,"grants":[%s]}`, name, grants))
	return Decode[api.Token](p.T, a.Body).Token
}
