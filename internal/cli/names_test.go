package cli

import (
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"testing"

	"pontoon/api"
	"pontoon/internal/testing/fakemember"
)

// serveNames returns the URL of a cluster whose three voters have these names. The learner 4 has a generated name.
func serveNames(t *testing.T, names ...string) string {
	var list api.MemberList
	for i, name := range append(names, "pontoon-4") {
		url := fmt.Sprintf("http://10.0.0.%d:1", i+1)
		m := api.Member{ID: uint64(i + 1), Name: name, Role: api.RoleVoter, PeerURLs: []string{url}}
		list.Members = append(list.Members, m)
	}
	list.Members[3].Role = api.RoleLearner
	member := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, _ *http.Request) {
		_ = json.NewEncoder(w).Encode(list) // if it fails, the client reports it
	}))
	t.Cleanup(member.Close)
	return member.URL
}

func TestMembersShowsNames(t *testing.T) {
	const want = `^1 +etcd-a +voter.*\n.*\n.*\n4 +- +learner`
	_, stdout, stderr := runCommand(t, "members", "--endpoints", serveNames(t, "etcd-a", "etcd-b", "etcd-c"))
	if !regexp.MustCompile(want).MatchString(stdout) {
		t.Errorf("members printed:\n%s%s\nwant a match for %s", stdout, stderr, want)
	}
}

func TestLeaderWithoutClientURL(t *testing.T) {
	server := httptest.NewServer(fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path == "/v1/leader" {
			fmt.Fprint(w, `{"id":2}`)
			return
		}
		fmt.Fprint(w, `{"members":[{"id":2,"name":"etcd-b"}]}`)
	}))
	defer server.Close()

	_, stdout, stderr := runCommand(t, "leader", "--endpoints", server.URL)
	if want := "2 - etcd-b\n"; stdout != want {
		t.Errorf("leader printed %q, want %q\n%s", stdout, want, stderr)
	}
}

func TestCommandsAcceptNames(t *testing.T) {
	for _, row := range []struct {
		names    []string
		argument string
		wantCode int
	}{
		{[]string{"a", "b", "c"}, "b", 0},
		{[]string{"a", "b", "c"}, "pontoon-4", 4}, // a generated name
		{[]string{"a", "b", "b"}, "b", 2},
		{[]string{"a", "3", "c"}, "3", 2},               // also an ID
		{[]string{"10.0.0.2", "b", "c"}, "10.0.0.2", 2}, // also another member's host
	} {
		endpoint := serveNames(t, row.names...)
		code, _, stderr := runCommand(t, "leader", row.argument, "--endpoints", endpoint)
		if code != row.wantCode {
			t.Errorf("leader %s with the names %q: exit code %d, want %d\n%s", row.argument, row.names, code, row.wantCode, stderr)
		}
	}
}
