package transport

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.uber.org/zap"

	"pontoon/internal/base/identity"
)

// PeerClient sends requests to other members. The zero PeerClient does not use TLS.
type PeerClient struct {
	Identity *identity.Identity
	// Plain allows requests without TLS to members that do not use it yet, while a cluster changes
	// from one to the other. The scheme of a URL in the member table is ignored.
	Plain bool
}

// currentURL returns url with the scheme that the member currently uses.
func (c PeerClient) currentURL(ctx context.Context, url string) string {
	if c.Identity == nil || c.Plain && c.isPlainText(ctx, url) {
		return url
	}
	return httpsURL(url)
}

func httpsURL(url string) string { return "https://" + strings.TrimPrefix(url, "http://") }

// isPlainText reports whether the member at a URL responds, but without TLS.
func (c PeerClient) isPlainText(ctx context.Context, at string) bool {
	u, err := url.Parse(at)
	if err != nil {
		return false
	}
	conn, err := (&tls.Dialer{Config: c.Identity.PeerDialTLS()}).DialContext(ctx, "tcp", u.Host)
	if err == nil {
		_ = conn.Close() // it was only a test
	}
	var other tls.RecordHeaderError
	return errors.As(err, &other)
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

// logUnreachable logs why a peer that is running cannot be reached.
func (t *Transport) logUnreachable(url string) {
	_, err := t.Call.Query(context.Background(), url)
	if cause, ok := errors.AsType[tlsError](err); ok {
		t.Log.Error("cannot connect to a peer", zap.String("url", url), zap.Error(cause))
	}
}

// urlsOf returns the URLs for connections to p.
func (t *Transport) urlsOf(p *peer) []string {
	switch {
	case p.urls == nil:
		return unreachableURL
	case t.Call.Identity == nil || p.plain:
		return p.urls
	}
	var urls []string
	for _, u := range p.urls {
		urls = append(urls, httpsURL(u))
	}
	return urls
}

// updateSchemes checks which peers use TLS now, and uses it for new connections to them.
func (t *Transport) updateSchemes() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Second)
	defer cancel()
	var checks sync.WaitGroup
	t.mu.RLock()
	for id, p := range t.mu.peers {
		if p.urls != nil {
			url := p.urls[0] // read it under the lock, because it may change
			checks.Go(func() { t.setPlain(id, t.Call.isPlainText(ctx, url)) })
		}
	}
	t.mu.RUnlock()
	checks.Wait()
}

func (t *Transport) setPlain(id types.ID, plain bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	if p := t.mu.peers[id]; p != nil && p.plain != plain {
		p.plain = plain
		p.link.UpdatePeer(id, t.urlsOf(p))
	}
}
