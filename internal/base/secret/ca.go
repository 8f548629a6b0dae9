package secret

import (
	"crypto"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/hex"
	"encoding/pem"
	"fmt"
	"io"
	"math/big"
	"net"
	"net/url"
	"strconv"
	"time"
)

// Lifetime is how long a member's certificate is valid. The validity starts clockSkew before the
// certificate is issued, because clocks may differ.
const (
	Lifetime  = 30 * 24 * time.Hour
	clockSkew = 48 * time.Hour
)

// CA is a certificate authority of a cluster.
type CA struct {
	Cert *x509.Certificate
	key  *ecdsa.PrivateKey
}

// CA derives the certificate authority for members from the secret. The result is always the same,
// byte for byte, with any version of Go. It does not expire, because the secret does not. It can
// issue certificates for any host, because members may have any.
func (s Secret) CA() (*CA, error) { return s.authority("authority", "Pontoon cluster ") }

// ClientCA is like CA, for clients. Only the ports for clients trust it, so that no member, whatever
// its release, accepts a client as another member.
func (s Secret) ClientCA() (*CA, error) {
	return s.authority("client authority", "Pontoon clients ", x509.ExtKeyUsageClientAuth)
}

// authority derives an authority. Without usages, it can issue certificates for all purposes.
func (s Secret) authority(purpose, name string, usages ...x509.ExtKeyUsage) (*CA, error) {
	key, err := s.key(purpose)
	if err != nil {
		return nil, err
	}
	id := s.derive(purpose+" id", 20)
	template := &x509.Certificate{
		SerialNumber:          big.NewInt(1),
		Subject:               pkix.Name{CommonName: name + hex.EncodeToString(id[:4])},
		NotBefore:             time.Date(2000, 1, 1, 0, 0, 0, 0, time.UTC),
		NotAfter:              time.Date(9999, 12, 31, 23, 59, 59, 0, time.UTC), // no expiration (RFC 5280, 4.1.2.5)
		KeyUsage:              x509.KeyUsageCertSign | x509.KeyUsageCRLSign,
		ExtKeyUsage:           usages,
		BasicConstraintsValid: true,
		IsCA:                  true,
		MaxPathLenZero:        true,
		SubjectKeyId:          id,
		SignatureAlgorithm:    x509.ECDSAWithSHA256,
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, key.Public(), deterministicKey{key})
	if err != nil {
		return nil, fmt.Errorf("certificate authority: %w", err)
	}
	cert, err := x509.ParseCertificate(der)
	if err != nil {
		return nil, fmt.Errorf("certificate authority: %w", err)
	}
	return &CA{cert, key}, nil
}

// key derives the private key: the first derived number that is a valid key. One in four billion is
// invalid.
func (s Secret) key(purpose string) (*ecdsa.PrivateKey, error) {
	for i := 0; ; i++ {
		key, err := ecdsa.ParseRawPrivateKey(elliptic.P256(), s.derive(purpose+" "+strconv.Itoa(i), 32))
		if err == nil || i == 8 {
			return key, err
		}
	}
}

// deterministicKey always creates the same signature for the same data (RFC 6979).
type deterministicKey struct{ *ecdsa.PrivateKey }

func (k deterministicKey) Sign(_ io.Reader, digest []byte, opts crypto.SignerOpts) ([]byte, error) {
	return k.PrivateKey.Sign(nil, digest, opts)
}

// PEM returns the certificate that clients need to trust the cluster.
func (ca *CA) PEM() []byte {
	return pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: ca.Cert.Raw})
}

// MemberURI returns the URI that identifies a member in its certificate:
// pontoon://CLUSTER/member/ID. cluster is the value of --cluster-token.
func MemberURI(cluster string, id uint64) *url.URL {
	return &url.URL{Scheme: "pontoon", Host: cluster, Path: "/member/" + strconv.FormatUint(id, 10)}
}

// TokenURI returns the URI by which a client certificate names a token: pontoon://CLUSTER/token/NAME.
func TokenURI(cluster, name string) *url.URL {
	return &url.URL{Scheme: "pontoon", Host: cluster, Path: "/token/" + name}
}

// Issue returns a member's certificate and its private key, both in PEM. hosts are the names and IP
// addresses of the member. The certificate is valid for servers and clients.
func (ca *CA) Issue(uri *url.URL, hosts []string, now time.Time) ([]byte, error) {
	return ca.issue(uri, hosts, now, now.Add(Lifetime), x509.ExtKeyUsageServerAuth, x509.ExtKeyUsageClientAuth)
}

// IssueClient is like Issue, for a client with the rights of a token.
func (ca *CA) IssueClient(token *url.URL, now, until time.Time) ([]byte, error) {
	return ca.issue(token, nil, now, until, x509.ExtKeyUsageClientAuth)
}

// serialRandomBytes is the length of the random part of a serial number.
const serialRandomBytes = 12

// serialNumber returns a serial number that consists of the time in Unix milliseconds, and of random bytes.
func serialNumber(now time.Time) *big.Int {
	random := make([]byte, serialRandomBytes)
	rand.Read(random) // never fails (crypto/rand)
	return new(big.Int).SetBytes(append(big.NewInt(now.UnixMilli()).Bytes(), random...))
}

// IssuedAt returns when a certificate was issued. X.509 has no field for this time, so for a certificate that does not
// have it in its serial number, IssuedAt returns the start of the validity, which may be earlier.
func IssuedAt(cert *x509.Certificate) time.Time {
	issued := time.UnixMilli(new(big.Int).Rsh(cert.SerialNumber, 8*serialRandomBytes).Int64())
	if issued.Add(-clockSkew).Unix() != cert.NotBefore.Unix() {
		return cert.NotBefore
	}
	return issued
}

func (ca *CA) issue(uri *url.URL, hosts []string, now, until time.Time, usages ...x509.ExtKeyUsage) ([]byte, error) {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	if err != nil {
		return nil, err
	}
	template := &x509.Certificate{
		SerialNumber: serialNumber(now),
		Subject:      pkix.Name{CommonName: uri.String()},
		URIs:         []*url.URL{uri},
		NotBefore:    now.Add(-clockSkew),
		NotAfter:     until,
		KeyUsage:     x509.KeyUsageDigitalSignature,
		ExtKeyUsage:  usages,
	}
	for _, host := range hosts {
		if ip := net.ParseIP(host); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else {
			template.DNSNames = append(template.DNSNames, host)
		}
	}
	der, err := x509.CreateCertificate(rand.Reader, template, ca.Cert, key.Public(), ca.key)
	if err != nil {
		return nil, fmt.Errorf("certificate of %v: %w", uri, err)
	}
	if _, err := x509.ParseCertificate(der); err != nil { // CreateCertificate does not check the host of a URI
		// own flags: a member with etcd's settings has no secret
		return nil, fmt.Errorf("%w; with a secret, --cluster-token must have the form of an ASCII host name", err)
	}
	private, err := x509.MarshalPKCS8PrivateKey(key)
	if err != nil {
		return nil, err
	}
	return append(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: private})...), nil
}
