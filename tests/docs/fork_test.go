//go:build long

package docs

import (
	"fmt"
	"net/http"
	"regexp"
	"strings"
	"testing"

	"pontoon/internal/base/membership"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// The diffs in docs/contributing/build-on-raft.md add a command that is replicated, checks rights and quotas, and
// survives a restart.
func TestBuildOnRaft(t *testing.T) {
	t.Parallel()
	var edits []harness.Edit
	page := harness.ReadFile(t, "../../docs/contributing/build-on-raft.md")
	for _, diff := range regexp.MustCompile(`(?m)^--- (\S+)\n((?:(?:[ +].*|-[^-].*)\n)+)`).FindAllStringSubmatch(page, -1) {
		side := func(signs string) string {
			return strings.Join(harness.Submatches(`(?m)^[`+signs+`](.*\n)`, diff[2]), "")
		}
		edits = append(edits, harness.Edit{File: "../../" + diff[1], Before: regexp.QuoteMeta(side(" -")), After: side(" +")})
	}
	s := harness.NewCluster(t, 3)
	s.Binary = harness.EditedBinary(t, edits...)
	root := s.RootToken(s.NewSecret())
	s.HTTP = harness.WithToken(s.HTTP, root)
	s.Start(1, 2, 3)
	for id, p := range s.Procs {
		poll.Until(t, fmt.Sprint("the new level on member ", id), func() bool { return p.Status().Level == membership.Level+1 })
	}
	for i, want := range []string{"on", "off", "on"} {
		if got := s.Procs[i+1].Want(http.StatusOK, http.MethodPost, "/v1/toggle/light", "").Body; got != want {
			t.Errorf("member %d returned %q, want %q", i+1, got, want)
		}
	}
	reader := s.Procs[1].CreateToken("reader", `{"prefix":"","access":"read"}`)
	s.Procs[1].As(reader).Want(http.StatusForbidden, http.MethodPost, "/v1/toggle/light", "")
	limited := s.Procs[1].As(s.Procs[1].CreateToken("limited", `{"prefix":"a/","access":"write"}`))
	s.Procs[1].Want(http.StatusOK, http.MethodPost, "/v1/tokens/limited", `{"max_keys":1}`)
	limited.Want(http.StatusOK, http.MethodPost, "/v1/toggle/a/1", "")
	if got := limited.Want(http.StatusOK, http.MethodGet, "/v1/changes", "").Body; !strings.Contains(got, `"by":"limited"`) {
		t.Errorf("the history does not name the author of the toggle: %s", got)
	}
	if got := limited.Want(http.StatusInsufficientStorage, http.MethodPost, "/v1/toggle/a/2", "").Body; !strings.Contains(got, "quota") {
		t.Errorf("a toggle beyond the quota returned %q", got)
	}
	s.KillAll()
	s.Start(1, 2, 3)
	s.Procs[2].Get("light", "on")
}
