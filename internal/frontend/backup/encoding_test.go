package backup

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age"
	"filippo.io/age/armor"
	"golang.org/x/text/encoding/unicode"

	"pontoon/api"
	"pontoon/internal/base/secret"
	"pontoon/internal/frontend"
)

// exported returns a backup with one key, encrypted for the recipients, if any.
func exported(t *testing.T, recipients ...string) string {
	t.Helper()
	var b strings.Builder
	_, err := Content{Write: export, Recipients: recipients}.Copy(t.Context(), &b)
	must(t, err)
	return b.String()
}

func armored(t *testing.T, encrypted string) string {
	t.Helper()
	var b strings.Builder
	w := armor.NewWriter(&b)
	_, err := io.WriteString(w, encrypted)
	must(t, errors.Join(err, w.Close()))
	return b.String()
}

func inUTF16(t *testing.T, text string, order unicode.Endianness, mark unicode.BOMPolicy) string {
	t.Helper()
	encoded, err := unicode.UTF16(order, mark).NewEncoder().String(text)
	must(t, err)
	return encoded
}

func TestStoredForms(t *testing.T) {
	id, recipient := newIdentity(t)
	plain := exported(t)
	text := armored(t, exported(t, recipient))
	crlf := strings.ReplaceAll(text, "\n", "\r\n")
	for _, c := range []struct{ name, stored, wantError string }{
		{"byte order mark", "\ufeff" + plain, ""},
		{"armor", text, ""},
		{"armor between empty lines", "\n\n" + text + "\n", ""},
		{"armor without a final line break", strings.TrimSpace(text), ""},
		{"armor from Notepad", "\ufeff" + crlf, ""},
		{"armor from PowerShell", inUTF16(t, crlf, unicode.LittleEndian, unicode.UseBOM), ""},
		{"truncated armor", text[:len(text)-50], "armor"},
		{"UTF-16LE", inUTF16(t, plain, unicode.LittleEndian, unicode.UseBOM), "UTF-16"},
		{"UTF-16BE", inUTF16(t, plain, unicode.BigEndian, unicode.UseBOM), "UTF-16"},
		{"UTF-16 without a mark", inUTF16(t, plain, unicode.LittleEndian, unicode.IgnoreBOM), "UTF-16"},
		{"invalid UTF-8 after a mark", "\ufeff" + strings.Replace(plain, `"v"`, "\"\xfc\"", 1), "UTF-8"},
		{"carriage returns", strings.ReplaceAll(plain, "\n", "\r"), "backup: line 1: the lines end with a carriage return"},
		{"one byte", "{", "not an export or a backup"},
	} {
		t.Run(c.name, func(t *testing.T) {
			s, err := Opener{Identities: []age.Identity{id}}.Stream(t.Context(), "backup", func(w io.Writer) error {
				_, err := io.WriteString(w, c.stored)
				return err
			})
			if c.wantError != "" {
				if !strings.Contains(fmt.Sprint(err), c.wantError) {
					t.Errorf("the error is %v, want it to contain %q", err, c.wantError)
				}
				return
			}
			must(t, err)
			defer s.Close()
			in, err := s.Reader()
			must(t, err)
			if got, err := io.ReadAll(in); err != nil || string(got) != plain {
				t.Errorf("read %q, %v; want %q", got, err, plain)
			}
		})
	}
}

// Without the private key, an armored backup counts as encrypted, not as damaged.
func TestArmorWithoutKey(t *testing.T) {
	_, recipient := newIdentity(t)
	s := schedule(t.TempDir())
	path := filepath.Join(s.Dir, named(1, "000000"))
	must(t, os.WriteFile(path, []byte(armored(t, exported(t, recipient))), 0o600))
	if _, err := (Opener{}).File(t.Context(), path); !errors.Is(err, errIdentity) {
		t.Errorf("File returned %v, want %v", err, errIdentity)
	}
	if _, err := s.Open(t.Context(), api.Backup{Name: path}); !errors.Is(err, frontend.ErrEncrypted) {
		t.Errorf("Open returned %v, want %v", err, frontend.ErrEncrypted)
	}
}

func TestSignatureCoversByteOrderMark(t *testing.T) {
	s := schedule(t.TempDir())
	s.Secrets = func() []secret.Secret { return []secret.Secret{"ours"} }
	must(t, s.runOnce(t.Context()))
	f := s.verified.file
	stored, err := os.ReadFile(f.Name)
	must(t, err)
	must(t, os.WriteFile(f.Name, append([]byte("\ufeff"), stored...), 0o600))

	if _, err := (Opener{Secrets: s.Secrets()}).scheduled(t.Context(), f); !errors.Is(err, frontend.ErrNotAuthenticated) {
		t.Errorf("opening it for a restore returned %v, want %v", err, frontend.ErrNotAuthenticated)
	}
	if _, err := s.Open(t.Context(), f.Backup); !errors.Is(err, frontend.ErrNotAuthenticated) {
		t.Errorf("opening it for an undo returned %v, want %v", err, frontend.ErrNotAuthenticated)
	}
}
