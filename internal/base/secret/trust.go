package secret

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
)

// ErrEmptyCA is the error for a CA file without a certificate.
var ErrEmptyCA = errors.New("the CA file contains no certificate in PEM format; convert it if it is in DER")

// Trust returns a TLS configuration for connections to members whose certificates are derived from
// one of the secrets, or issued by an authority in pem, which may be empty. Other settings are
// copied from base, if it is not nil.
func Trust(base *tls.Config, pem []byte, secrets []Secret) (*tls.Config, error) {
	config := &tls.Config{}
	if base != nil {
		config = base.Clone()
	}
	config.RootCAs = x509.NewCertPool()
	if len(pem) > 0 && !config.RootCAs.AppendCertsFromPEM(pem) {
		return nil, ErrEmptyCA
	}
	for _, s := range secrets {
		ca, err := s.CA()
		if err != nil {
			return nil, err
		}
		config.RootCAs.AddCert(ca.Cert)
	}
	return config, nil
}
