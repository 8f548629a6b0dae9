//go:build long

package process

import (
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pontoon/tests/internal/harness"
)

// With a cluster secret, the only token with all rights can revoke itself through both APIs, because the root token can
// create another one. The audit log names that token, not root.
func TestProcessLastTokenRevokesItself(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 1)
	rootToken := s.RootToken(s.NewSecret())
	audit := filepath.Join(s.Dir, "audit.log")
	s.Flags = append(s.Flags, "--audit-log", audit)
	s.Start(1)
	member := s.Procs[1]
	create := func(name string) string {
		body := `{"name":"` + name + `","grants":[{"prefix":"","access":"write"}],"cluster":true,"tokens":true}`
		created := member.As(rootToken).Want(http.StatusCreated, "POST", "/v1/tokens", body)
		return harness.Submatches(`(ptn_[^"]+)`, created.Body)[0]
	}

	first := member.As(create("first"))
	first.Want(http.StatusBadRequest, "POST", "/v1/tokens/first", `{"max_keys":1,"new_secret":true}`)
	first.Want(http.StatusNoContent, "DELETE", "/v1/tokens/first", "")
	first.Want(http.StatusUnauthorized, "GET", "/v1/whoami", "")

	second := create("second")
	harness.Must(t, errorOf(newEtcdClientFor(t, s, "second", second).UserDelete(t.Context(), "second")))
	member.As(second).Want(http.StatusUnauthorized, "GET", "/v1/whoami", "")

	var changes []string
	for line := range strings.Lines(harness.ReadFile(t, audit)) {
		c := harness.Decode[struct{ Token, Target, Outcome string }](t, line)
		changes = append(changes, c.Token+" "+c.Target+" "+c.Outcome)
	}
	want := []string{"root first ok", "first first bad_request", "first first ok", "root second ok", "second second ok"}
	if !slices.Equal(changes, want) {
		t.Errorf("the audit log has %q, want %q", changes, want)
	}
}
