package client

import (
	"crypto/x509"
	"os"
	"path/filepath"
	"testing"
	"time"

	"golang.org/x/text/encoding/unicode"

	"pontoon/internal/base/secret"
)

func TestCertificatesInUTF16(t *testing.T) {
	ca, err := secret.New().CA()
	if err != nil {
		t.Fatal(err)
	}
	both, err := ca.IssueClient(secret.TokenURI("test", "app"), time.Now(), time.Now().Add(time.Hour))
	if err != nil {
		t.Fatal(err)
	}
	save := func(text []byte) string {
		encoded, err := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder().Bytes(text)
		if err != nil {
			t.Fatal(err)
		}
		file := filepath.Join(t.TempDir(), "file.pem")
		if err := os.WriteFile(file, encoded, 0o600); err != nil {
			t.Fatal(err)
		}
		return file
	}

	o := Options{CAFile: save(ca.PEM()), CertFile: save(both), KeyFile: save(both)}
	c, err := o.readCredentials()
	if err != nil {
		t.Fatal(err)
	}
	if _, err := o.tlsConfig(c); err != nil {
		t.Errorf("could not use the files: %v", err)
	}
}

// During a rotation, a CA file consists of two files, and each can have a byte order mark.
func TestConcatenatedAuthorities(t *testing.T) {
	var saved []byte
	want := x509.NewCertPool()
	for range 2 {
		ca, err := secret.New().CA()
		if err != nil {
			t.Fatal(err)
		}
		saved = append(saved, "\ufeff"+string(ca.PEM())...)
		want.AddCert(ca.Cert)
	}
	o := Options{CAFile: filepath.Join(t.TempDir(), "ca.pem")}
	if err := os.WriteFile(o.CAFile, saved, 0o600); err != nil {
		t.Fatal(err)
	}

	c, err := o.readCredentials()
	if err != nil {
		t.Fatal(err)
	}
	config, err := o.tlsConfig(c)
	if err != nil {
		t.Fatal(err)
	}
	if !config.RootCAs.Equal(want) {
		t.Error("the client does not trust both authorities")
	}
}
