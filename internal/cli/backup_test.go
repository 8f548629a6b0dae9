package cli

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pontoon/internal/testing/fakemember"
)

// A restore tells why it has restored fewer keys than the backup contains.
func TestRestoreCountsExpiredKeys(t *testing.T) {
	member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = w.Write([]byte(`{"put":2,"skipped":1,"revision":9}`)) // if it fails, the client reports it
	}))
	defer member.Close()
	file := filepath.Join(t.TempDir(), "backup")
	if err := os.WriteFile(file, []byte(`{"key":"k","value":"v"}
{"end":true,"items":1,"revision":1}
`), 0o600); err != nil {
		t.Fatal(err)
	}
	code, stdout, stderr := runCommand(t, "restore", file, "--yes", "--endpoints", member.URL)
	if code != 0 || stdout != "2 keys restored, 1 had expired; the store is at revision 9\n" {
		t.Errorf("exit code %d, %q, %q", code, stdout, stderr)
	}
}

// A backup is linearizable unless --stale is set.
func TestStaleBackup(t *testing.T) {
	member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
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

// scheduledBackups returns a directory with two backups, from 01:00 and 02:00.
func scheduledBackups(t *testing.T) string {
	dir := t.TempDir()
	for i := 1; i <= 2; i++ {
		name := fmt.Sprintf("pontoon-backup-0000000%d-20000101T0%[1]d0000Z-revision-%[1]d0-keys-1-0000000000000abc-3.ndjson", i)
		content := fmt.Sprintf(`{"key":"k","value":"v"}`+"\n"+`{"end":true,"items":1,"revision":%d0}`+"\n", i)
		if err := os.WriteFile(filepath.Join(dir, name), []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return dir
}

func TestBackupList(t *testing.T) {
	member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprintln(w, `{"backups":[{"name":"/f","time":"2000-01-01T00:00:00Z","revision":880950,"keys":51204,"bytes":58000000}]}`)
	}))
	defer member.Close()
	t.Setenv("PONTOON_ENDPOINTS", member.URL)
	t.Chdir(scheduledBackups(t))
	for args, want := range map[string]string{
		"backup list":          "880950 51,204 58 MB /f",
		"backup ls":            "880950 51,204 58 MB /f",
		"backup --json list":   `"keys":51204`,
		"backup list .":        "20 1 61 B ./pontoon-backup-00000002-",
		"backup list . --json": `"time":"2000-01-01T01:00:00Z","revision":10,"keys":1,"bytes":61`,
		"backup list missing":  "no such file",
		"backup":               "usage: pontoon backup FILE",
	} {
		_, stdout, stderr := runCommand(t, strings.Fields(args)...)
		if got := strings.Join(strings.Fields(stdout+stderr), " "); !strings.Contains(got, want) {
			t.Errorf("%s: %q, want %q", args, got, want)
		}
	}
	if files, err := os.ReadDir("."); err != nil || len(files) != 2 {
		t.Errorf("the files are %v; %v", files, err)
	}
}

func TestBackupUpToTime(t *testing.T) {
	dir := scheduledBackups(t)
	code, stdout, stderr := runCommand(t, "verify", dir, "--to", "2000-01-01T01:30:00Z")
	saysWhatIsLost := strings.Contains(stderr, "backup-00000001-") && strings.Contains(stderr, "are not in that backup")
	if code != 0 || stdout != "complete: 1 key at revision 10\n" || !saysWhatIsLost {
		t.Errorf("exit code %d, %q, %q", code, stdout, stderr)
	}
	code, _, stderr = runCommand(t, "restore", "nightly.ndjson", "--to", "1h")
	if code != 1 || !strings.Contains(stderr, "not a directory") {
		t.Errorf("a file with --to: exit code %d, %q", code, stderr)
	}
}

func TestUnsignedBackups(t *testing.T) {
	dir := scheduledBackups(t)
	if code, _, stderr := runCommand(t, "verify", dir); code != 0 || !strings.Contains(stderr, "is not authenticated") {
		t.Errorf("without a secret: exit code %d, %q", code, stderr)
	}

	secretFile := filepath.Join(t.TempDir(), "secret")
	if err := os.WriteFile(secretFile, []byte(strings.Repeat("s", 32)), 0o600); err != nil {
		t.Fatal(err)
	}
	t.Setenv("PONTOON_SECRET_FILE", secretFile)
	for _, command := range []string{"verify", "restore"} {
		code, _, stderr := runCommand(t, command, dir)
		if code != 1 || strings.Count(stderr, "skipped a backup: "+dir) != 2 || !strings.Contains(stderr, "know is genuine") {
			t.Errorf("%s: exit code %d, %q", command, code, stderr)
		}
	}
	code, _, stderr := runCommand(t, "verify", dir, "--ignore-signature")
	if code != 0 || !strings.Contains(stderr, "is not authenticated") {
		t.Errorf("with --ignore-signature: exit code %d, %q", code, stderr)
	}
}

// The shell completes file names unless the last line of the completions forbids that.
func TestBackupCompletesPaths(t *testing.T) {
	if _, stdout, _ := runCommand(t, "__complete", "backup", "night"); stdout != ":0\n" {
		t.Errorf("the completions are %q, want only the default directive :0", stdout)
	}
}
