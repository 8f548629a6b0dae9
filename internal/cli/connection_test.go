package cli

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"

	"pontoon/api"
	"pontoon/internal/testing/fakemember"
)

// The error for a backup or a CA file in UTF-16 names the cause. A CA file with a byte order mark is converted.
func TestWindowsEncodings(t *testing.T) {
	file := filepath.Join(t.TempDir(), "file")
	for content, wantForCA := range map[string]string{
		"\xff\xfe{\x00}\x00": "contains no certificate",
		"\xfe\xff\x00{\x00}": "contains no certificate",
		"{\x00}\x00":         "UTF-16 without a byte order mark",
	} {
		if err := os.WriteFile(file, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
		for want, args := range map[string][]string{"is in UTF-16": {"verify", file}, wantForCA: {"get", "k", "--ca", file}} {
			code, _, stderr := runCommand(t, args...)
			if code == 0 || !strings.Contains(stderr, want) {
				t.Errorf("%s with %q: exit code %d, %q; want an error with %q", args[0], content, code, stderr, want)
			}
		}
	}
}

// A watch logs in again when its token is rejected, and ends once the password is rejected too.
func TestWatchLogsInAgain(t *testing.T) {
	var logins atomic.Int32
	member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path != "/v3/auth/authenticate":
			http.Error(w, `{"status":401,"code":"unauthenticated","outcome":"not_applied"}`, http.StatusUnauthorized)
		case logins.Add(1) == 1:
			fmt.Fprint(w, `{"token":"expires"}`)
		default:
			http.Error(w, `{"code":3,"error":"authentication failed","message":"authentication failed"}`, http.StatusBadRequest)
		}
	}))
	defer member.Close()

	code, _, stderr := runCommand(t, "watch", "--user", "name:password", "--endpoints", member.URL)
	if code != 1 || logins.Load() != 2 || !strings.Contains(stderr, "wrong user name or password") {
		t.Errorf("exit code %d after %d logins, want 1 after the second has failed:\n%s", code, logins.Load(), stderr)
	}
}

func TestPlainRequestToTLSPort(t *testing.T) {
	member := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		http.Error(w, api.OnlyTLS, http.StatusBadRequest)
	}))
	defer member.Close()
	const want = "pontoon: the members require TLS; use the --secret-file"
	if _, _, stderr := runCommand(t, "get", "k", "--endpoints", member.URL); !strings.HasPrefix(stderr, want) {
		t.Errorf("stderr is %q, want the prefix %q", stderr, want)
	}
}
