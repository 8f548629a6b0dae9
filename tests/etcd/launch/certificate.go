package launch

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"net"
	"testing"
	"time"

	"pontoon/tests/internal/harness"
)

// Certificate is its own CA. Members and their clients share it.
type Certificate struct {
	CA     string      // a file with only the certificate
	Pair   string      // a file with the certificate and its key
	Config *tls.Config // for clients
}

// NewCertificate writes a certificate for 127.0.0.1 into a directory. The template can have further names.
func NewCertificate(t *testing.T, dir string, template x509.Certificate) *Certificate {
	t.Helper()
	template.NotBefore = time.Now().Add(-time.Hour)
	template.NotAfter = time.Now().Add(24 * time.Hour)
	template.IPAddresses = append(template.IPAddresses, net.IPv4(127, 0, 0, 1))
	template.KeyUsage = x509.KeyUsageDigitalSignature | x509.KeyUsageCertSign
	template.ExtKeyUsage = []x509.ExtKeyUsage{x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth}
	template.BasicConstraintsValid = true
	template.IsCA = true

	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	harness.Must(t, err)
	public, err := x509.CreateCertificate(rand.Reader, &template, &template, key.Public(), key)
	harness.Must(t, err)
	private, err := x509.MarshalECPrivateKey(key)
	harness.Must(t, err)
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: public})
	both := string(certificate) + string(pem.EncodeToMemory(&pem.Block{Type: "EC PRIVATE KEY", Bytes: private}))

	pair, err := tls.X509KeyPair([]byte(both), []byte(both))
	harness.Must(t, err)
	roots := x509.NewCertPool()
	roots.AddCert(pair.Leaf)
	return &Certificate{
		CA:     harness.WriteFile(t, dir, "ca.pem", string(certificate)),
		Pair:   harness.WriteFile(t, dir, "pair.pem", both),
		Config: &tls.Config{RootCAs: roots, Certificates: []tls.Certificate{pair}},
	}
}

// url returns the URL of a port that has this certificate, which may be nil.
func (c *Certificate) url(address string) string {
	if c == nil {
		return "http://" + address
	}
	return "https://" + address
}

// flags returns etcd's flags for a port that has this certificate, which may be nil.
func (c *Certificate) flags(prefix string) []string {
	if c == nil {
		return nil
	}
	return []string{
		prefix + "cert-file=" + c.Pair, prefix + "key-file=" + c.Pair,
		prefix + "trusted-ca-file=" + c.CA, prefix + "client-cert-auth",
	}
}
