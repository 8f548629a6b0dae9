package cli

import (
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"filippo.io/age"

	"pontoon/internal/testing/fakemember"
)

const oneKeyBackup = `{"key":"k","value":"v"}` + "\n" + `{"end":true,"items":1,"revision":7}` + "\n"

// memberWithOneKey returns the URL of a member that exports oneKeyBackup.
func memberWithOneKey(t *testing.T) string {
	member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/whoami" {
			io.WriteString(w, "{}")
			return
		}
		io.WriteString(w, oneKeyBackup)
	}))
	t.Cleanup(member.Close)
	return member.URL
}

func TestBackupToSymbolicLink(t *testing.T) {
	link := filepath.Join(t.TempDir(), "latest")
	target := filepath.Join(t.TempDir(), "backup")
	if err := errors.Join(os.WriteFile(target, []byte("old"), 0o600), os.Symlink(target, link)); err != nil {
		t.Fatal(err)
	}
	if code, _, stderr := runCommand(t, "backup", link, "--endpoints", memberWithOneKey(t)); code != 0 {
		t.Fatalf("backup exited with %d: %s", code, stderr)
	}
	if got, err := os.ReadFile(target); err != nil || string(got) != oneKeyBackup {
		t.Errorf("the target contains %q, %v; want %q", got, err, oneKeyBackup)
	}
	if got, err := os.Readlink(link); err != nil || got != target {
		t.Errorf("the link points to %q, %v; want %q", got, err, target)
	}
}

func TestIdentityFromWindows(t *testing.T) {
	//lint:ignore SA1019 Most users have such keys.
	id, err := age.GenerateX25519Identity()
	if err != nil {
		t.Fatal(err)
	}
	key := filepath.Join(t.TempDir(), "backup.key")
	if err := os.WriteFile(key, []byte("\ufeff"+id.String()+"\r\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	file := filepath.Join(t.TempDir(), "backup")
	runCommand(t, "backup", file, "--recipient", id.Recipient().String(), "--endpoints", memberWithOneKey(t))
	if _, stdout, stderr := runCommand(t, "verify", file, "--identity", key); !strings.Contains(stdout, "complete: 1 key") {
		t.Errorf("verify printed %q and %q, want a complete backup", stdout, stderr)
	}
}
