package cli

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// A restore tells why it has restored fewer keys than the backup contains.
func TestRestoreCountsExpiredKeys(t *testing.T) {
	member := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte(`{"put":2,"skipped":1,"revision":9}`)) // if it fails, the client reports it
	}))
	defer member.Close()
	file := filepath.Join(t.TempDir(), "backup")
	if err := os.WriteFile(file, []byte(`{"key":"k","value":"v"}
{"end":true,"items":1,"revision":1}
`), 0o600); err != nil {
		t.Fatal(err)
	}
	code, stdout, stderr := runCommand(t, "restore", file, "--endpoints", member.URL)
	if code != 0 || stdout != "2 keys restored, 1 had expired; the store is at revision 9\n" {
		t.Errorf("exit code %d, %q, %q", code, stdout, stderr)
	}
}

// A backup is linearizable unless --stale is set.
func TestStaleBackup(t *testing.T) {
	member := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		revision := map[string]int{"": 9, "stale": 7}[r.URL.Query().Get("consistency")]
		if r.URL.Path == "/v1/kv" {
			fmt.Fprintln(w, `{"key":"k","value":"v"}`)
		}
		fmt.Fprintf(w, `{"end":true,"items":1,"revision":%d}`+"\n", revision)
	}))
	defer member.Close()
	for _, file := range []string{"-", filepath.Join(t.TempDir(), "backup")} {
		for flag, want := range map[string]string{"--json": `"revision":9`, "--stale": `"revision":7`} {
			_, stdout, stderr := runCommand(t, "backup", file, flag, "--json", "--endpoints", member.URL)
			if !strings.Contains(stdout, want) {
				t.Errorf("backup %s %s: %q, %q", file, flag, stdout, stderr)
			}
		}
	}
}
