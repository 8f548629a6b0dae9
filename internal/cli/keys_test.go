package cli

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"

	"pontoon/internal/testing/fakemember"
)

func TestPutOfDash(t *testing.T) {
	stored := make(chan string, 1)
	member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
		value, err := io.ReadAll(r.Body)
		if err != nil {
			t.Error(err)
		}
		stored <- string(value)
		w.Header().Set("ETag", `"2"`)
	}))
	defer member.Close()

	for args, want := range map[string]string{
		"-- key -":       "-",
		"key -- -":       "-",
		"key -":          "input",
		"key - --":       "input",
		"key - --create": "input",
		"-- key":         "input",
	} {
		put := putCommand()
		put.SetArgs(append([]string{"--endpoints", member.URL}, strings.Fields(args)...))
		put.SetIn(strings.NewReader("input"))
		if err := put.ExecuteContext(t.Context()); err != nil {
			t.Fatalf("put %s: %v", args, err)
		}
		if got := <-stored; got != want {
			t.Errorf("put %s stored %q, want %q", args, got, want)
		}
	}
}

func TestPutUnderWithTTL(t *testing.T) {
	requests := make(chan string, 1)
	member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body) // an incomplete body fails the test
		requests <- string(body)
		fmt.Fprint(w, `{"succeeded":true}`)
	}))
	defer member.Close()
	t.Setenv("PONTOON_FENCE", "7")
	code, _, stderr := runCommand(t, "put", "--endpoints", member.URL, "--under", "l", "--ttl", "90s", "k", "v")
	if code != 0 {
		t.Fatalf("put --under: exit code %d, %q; want 0", code, stderr)
	}
	if got, want := <-requests, `"ttl":"1m30s"`; !strings.Contains(got, want) {
		t.Errorf("the transaction is %s, want it to contain %s", got, want)
	}
}

func TestPutUnderRefusesLockKey(t *testing.T) {
	t.Setenv("PONTOON_FENCE", "1")
	code, _, stderr := runCommand(t, "put", "--endpoints=127.0.0.1:1", "--timeout=1s", "--under", "l", "l", "value")
	if code != 2 || !strings.Contains(stderr, "use another key") {
		t.Errorf("put --under l l: exit code %d, %q; want 2 and the advice to use another key", code, stderr)
	}
}

func TestValueForTerminal(t *testing.T) {
	for value, want := range map[string]string{
		"":                "\n",
		"blå":             "blå\n",
		"a\n\n\tb\n":      "a\n\n\tb\n",
		"\x1b[2J\r\u009b": `\x1b[2J\r\u009b` + "\n",
		"\x9b\n":          `"\x9b\n"` + "\n",
	} {
		if got := forTerminal(value); got != want {
			t.Errorf("%q is shown as %q, want %q", value, got, want)
		}
	}
}

func TestReferenceToFileWithoutExtension(t *testing.T) {
	t.Chdir(t.TempDir())
	if err := os.WriteFile("config", nil, 0o600); err != nil {
		t.Fatal(err)
	}
	for value, want := range map[string]bool{"@config": true, "config": false, "@daily": false} {
		if got := isFileReference(value); got != want {
			t.Errorf("isFileReference(%q) is %t, want %t", value, got, want)
		}
	}
}
