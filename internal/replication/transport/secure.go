package transport

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"strings"

	"go.uber.org/zap"

	"pontoon/internal/base/config"
	"pontoon/internal/base/identity"
	"pontoon/internal/base/membership"
)

// PeerClient sends requests to other members. The zero PeerClient does not use TLS.
type PeerClient struct {
	Identity *identity.Identity
	// Plain allows requests without TLS to members that do not use it yet, while a cluster changes
	// from one to the other.
	Plain bool

	behavior config.Behavior
	resolver *resolver   // only tests set it
	log      *zap.Logger // if set, failed DNS lookups are logged here
}

// NewPeerClient returns the client for a member's configuration. id is the member's peer identity, or nil without TLS.
func NewPeerClient(cfg *config.Config, id *identity.Identity) PeerClient {
	return PeerClient{Identity: id, Plain: cfg.Insecure, behavior: cfg.Behavior}
}

// withScheme returns url with the scheme that this member uses to call it.
func (c PeerClient) withScheme(url string) string {
	switch {
	case c.behavior.TLSByScheme:
		return url
	case c.Identity == nil:
		return membership.WithScheme("http", url)
	}
	return membership.WithScheme("https", url)
}

// tlsError says why two members cannot communicate because of TLS, and what to do.
type tlsError string

func (e tlsError) Error() string { return string(e) }

const (
	errPeerIsPlain tlsError = "the peer does not use TLS: start it with the --secret-file of this member, " +
		"or start this one with --insecure as well until all others have one"
	errPeerRequiresTLS tlsError = "the peer requires TLS, but this member does not use it: " +
		"start it with the --secret-file of the others, or with --cert, --key and --ca"
	errUnknownAuthority tlsError = "the peer has a different secret; compare --secret-file of both"
	errNoCertificate    tlsError = "the peer has an https URL, but this member has no certificate for peers: " +
		"start it with --peer-cert, --peer-key and --peer-ca"
)

// reword adapts the advice in e to this member's flags. The log does that itself, but e also reaches clients.
func (c PeerClient) reword(e tlsError) tlsError { return tlsError(c.behavior.Reword(string(e))) }

// explainTLSError converts an error of a connection to a tlsError if TLS is the cause.
func (c PeerClient) explainTLSError(err error) error {
	const compare = "; compare the secret files or certificates, and the clocks, of both"
	var unknown x509.UnknownAuthorityError
	var invalid *tls.CertificateVerificationError
	switch {
	case errors.Is(err, http.ErrSchemeMismatch):
		return c.reword(errPeerIsPlain)
	case errors.As(err, &unknown):
		return c.reword(errUnknownAuthority)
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
