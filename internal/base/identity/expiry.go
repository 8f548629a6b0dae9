package identity

import (
	"bytes"
	"crypto/x509"
	"errors"
	"fmt"
	"slices"
	"time"
)

// expiryNotice is how long before its expiry a certificate counts as a problem.
const expiryNotice = 5 * 24 * time.Hour

// Ends returns the earliest expiry time of the certificates that these identities depend on, including authorities. At
// least one of the identities must not be nil.
func Ends(ids ...*Identity) time.Time {
	ids = slices.DeleteFunc(ids, func(id *Identity) bool { return id == nil })
	return slices.MinFunc(ids, func(a, b *Identity) int { return a.expiry().Compare(b.expiry()) }).expiry()
}

func (id *Identity) expiry() time.Time { return firstExpiry(id.current.Load().needed) }

// checkExpiry returns an error that names each needed certificate that should have been renewed by now. The notice is
// shorter for a short-lived certificate, which tools renew when half or a third of its lifetime is left.
//
// The notice is shorter still for an authority that does not expire before the member's certificate, because the next
// certificate may come from that authority's successor. SPIRE issues certificates until a sixth of an authority's
// lifetime is left, and the last of these certificates stay in use for up to half of the remaining time.
func (id *Identity) checkExpiry(now time.Time) (err error) {
	current := id.current.Load()
	for _, cert := range current.needed {
		notice := cert.NotAfter.Sub(cert.NotBefore) / 6
		if cert != current.leaf && !cert.NotAfter.Before(current.leaf.NotAfter) {
			notice /= 3
		}
		if cert.NotAfter.Sub(now) >= min(expiryNotice, notice) {
			continue
		}
		kind := "certificate"
		file := id.certFile()
		if cert != current.leaf {
			kind = "authority"
			if current.clientRoots[string(cert.Raw)] {
				file = id.CA
			}
		}
		until := cert.NotAfter.UTC().Format(time.RFC3339)
		err = errors.Join(err, fmt.Errorf("the %s %q in %s is valid until %s", kind, cert.Subject, file, until))
	}
	return err
}

// neededCertificates returns the certificates whose expiry would end connections. They include the member's own
// certificate chain. If that chain contains none of clientRoots, they also include the client root that expires last,
// because no client certificate is valid after that. A member cannot tell whether its clients use the other
// authorities.
func (p *certificates) neededCertificates(clientRoots []*x509.Certificate) []*x509.Certificate {
	intermediates := slices.DeleteFunc(parseCertificates(p.pair), p.leaf.Equal)
	chain := longestLivedChain(p.leaf, intermediates, parseCertificates(p.authorities))
	if slices.ContainsFunc(clientRoots, chain[len(chain)-1].Equal) {
		return chain
	}
	// A public authority's bundle may end with an expired, cross-signed copy of a root that clients trust directly,
	// and with the expired roots that signed that copy.
	for len(chain) > 2 && time.Now().After(chain[len(chain)-1].NotAfter) {
		chain = chain[:len(chain)-1]
	}
	if len(clientRoots) == 0 {
		return chain
	}
	return append(chain, slices.MaxFunc(clientRoots, compareExpiry))
}

// longestLivedChain returns cert and its issuers, up to a trusted authority or to the last known issuer. If
// there are several such chains, it returns the one that stays valid longest. x509's Verify would return none after a
// certificate has expired, or if only the clients know the root.
func longestLivedChain(cert *x509.Certificate, intermediates, trusted []*x509.Certificate) []*x509.Certificate {
	if slices.ContainsFunc(trusted, cert.Equal) {
		return []*x509.Certificate{cert}
	}
	var best []*x509.Certificate
	for _, issuer := range slices.Concat(trusted, intermediates) {
		if !bytes.Equal(issuer.RawSubject, cert.RawIssuer) || cert.CheckSignatureFrom(issuer) != nil {
			continue
		}
		others := slices.DeleteFunc(slices.Clone(intermediates), issuer.Equal) // a root is its own issuer
		chain := longestLivedChain(issuer, others, trusted)
		if best == nil || firstExpiry(chain).After(firstExpiry(best)) {
			best = chain
		}
	}
	return append([]*x509.Certificate{cert}, best...)
}

func compareExpiry(a, b *x509.Certificate) int { return a.NotAfter.Compare(b.NotAfter) }

// firstExpiry returns the earliest expiry time of certs. certs must not be empty.
func firstExpiry(certs []*x509.Certificate) time.Time {
	return slices.MinFunc(certs, compareExpiry).NotAfter
}
