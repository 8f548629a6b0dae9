package cli

import (
	"fmt"
	"net/http"
	"net/http/httptest"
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
	u := userAt(t, server.URL)
	u.Run("token list", `^web +no rights\n'web ' +role 'admin '\n\$'w\\320\\265b' .*\n\$'web\\342\\200\\213' `)
	u.Run("history", ` 'web ' `)
}
