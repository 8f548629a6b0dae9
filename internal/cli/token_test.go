package cli

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestWildcardInPrefix(t *testing.T) {
	member := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, "{}") }))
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
