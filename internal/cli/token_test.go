package cli

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"

	"pontoon/internal/testing/fakemember"
)

func TestWildcardInPrefix(t *testing.T) {
	member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "{}") }))
	defer member.Close()
	for command, want := range map[string]bool{
		"create web --write web/*": true,
		"update web --read web/*":  true,
		"create web --write web/":  false,
	} {
		code, _, stderr := runCommand(t, strings.Fields("token "+command+" --endpoints "+member.URL)...)
		if code != 0 || strings.Contains(stderr, "not a wildcard") != want {
			t.Errorf("%s: exit code %d and %q, want 0 and a warning: %t", command, code, stderr, want)
		}
	}
}

func TestNamesLookDifferent(t *testing.T) {
	t.Parallel()
	server := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, _ *http.Request) {
		fmt.Fprint(w, `{
			"tokens":[{"name":"web"},{"name":"web ","roles":["admin "]},{"name":"w\u0435b"},{"name":"web\u200b"}],
			"items":[{"by":"web "}]}`)
	}))
	defer server.Close()
	u := user{t, server.URL}
	u.run("token list", `^web +no rights\n'web ' +role 'admin '\n\$'w\\320\\265b' .*\n\$'web\\342\\200\\213' `)
	u.run("history", ` 'web ' `)
}

func TestRestoreNamesSkippedTokens(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	file := oneWord(filepath.Join(t.TempDir(), "backup"))
	u.succeed("put k v", "token create anonymous --write= --cluster --tokens", "token create web", "backup "+file)
	u.succeed("token delete web")
	u.run("restore --yes "+file, "not restored: anonymous: the name is in use\n"+
		"tokens NOT restored: web\n.*makes their old secrets valid again; if none has leaked, add --tokens")
}
