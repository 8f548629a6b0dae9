package identity

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"golang.org/x/text/encoding/unicode"

	"pontoon/internal/base/config"
	"pontoon/internal/base/secret"
)

// However the PEM files were saved, the member has the same certificate and knows the same authorities.
func TestFilesAsSaved(t *testing.T) {
	clean, _ := companyFiles(t)
	secretFile := fileWith(t, string(secret.New()))
	want := open(t, Config{SecretFile: secretFile, Certificate: clean}).current.Load()

	utf16 := unicode.UTF16(unicode.LittleEndian, unicode.UseBOM).NewEncoder()
	for name, convert := range map[string]func(string) (string, error){
		"no final line break": func(text string) (string, error) { return strings.TrimSpace(text), nil },
		"a byte order mark":   unicode.UTF8BOM.NewEncoder().String,
		"UTF-16":              func(text string) (string, error) { return utf16.String(strings.ReplaceAll(text, "\n", "\r\n")) },
	} {
		t.Run(name, func(t *testing.T) {
			save := func(file string) string {
				text, err := os.ReadFile(file)
				must(t, err)
				converted, err := convert(string(text))
				must(t, err)
				saved := filepath.Join(t.TempDir(), "saved.pem")
				must(t, os.WriteFile(saved, []byte(converted), 0o600))
				return saved
			}
			files := config.Certificate{Cert: save(clean.Cert), Key: save(clean.Key), CA: save(clean.CA)}
			got := open(t, Config{SecretFile: secretFile, Certificate: files}).current.Load()
			if !got.leaf.Equal(want.leaf) {
				t.Error("the certificate differs from the one in the clean file")
			}
			if len(got.clientRoots) != len(want.clientRoots) {
				t.Errorf("%d authorities for clients, want %d", len(got.clientRoots), len(want.clientRoots))
			}
		})
	}
}
