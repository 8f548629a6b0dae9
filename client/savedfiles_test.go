package client

import (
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
