package transport

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"strings"

	"go.uber.org/zap"

	"pontoon/internal/base/identity"
)

// PeerClient sends requests to other members. The zero PeerClient does not use TLS.
type PeerClient struct {
	Identity *identity.Identity
	// Plain allows requests without TLS to members that do not use it yet, while a cluster changes
	// from one to the other. The scheme of a URL in the member table is ignored.
	Plain bool

	resolver *resolver   // only tests set it
	log      *zap.Logger // if set, failed DNS lookups are logged here
}

// withScheme returns url with the scheme that this member uses for its peers.
func (c PeerClient) withScheme(url string) string {
	if c.Identity == nil {
		return url
	}
	return "https://" + strings.TrimPrefix(url, "http://")
}

// tlsError says why two members cannot communicate because of TLS, and what to do.
type tlsError string

func (e tlsError) Error() string { return string(e) }

// explainTLSError converts an error of a connection to a tlsError if TLS is the cause.
func explainTLSError(err error) error {
	const compare = "; compare the secret files or certificates, and the clocks, of both"
	var unknown x509.UnknownAuthorityError
	var invalid *tls.CertificateVerificationError
	switch {
	case errors.Is(err, http.ErrSchemeMismatch):
		return tlsError("the peer does not use TLS: start it with the --secret-file of this member, " +
			"or start this one with --insecure as well until all others have one")
	case errors.As(err, &unknown):
		return tlsError("the peer has a different secret; compare --secret-file of both")
	case errors.As(err, &invalid):
		return tlsError("invalid peer certificate: " + invalid.Err.Error() + compare)
	case strings.Contains(err.Error(), "remote error: tls:"): // crypto/tls has no type for it
		return tlsError("the peer rejected this member's certificate: " + err.Error() + compare)
	}
	return err
}

// urlsOf returns the URLs for connections to p.
func (t *Transport) urlsOf(p *peer) []string {
	if p.urls == nil {
		return unreachableURL
	}
	var urls []string
	for _, u := range p.urls {
		urls = append(urls, t.Call.withScheme(u))
	}
	return urls
}
