package cli

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"regexp"
	"testing"

	"pontoon/api"
	"pontoon/internal/testing/fakemember"
)

// namedSurvey returns a cluster in which member 3 is down, and member 4 has a generated name.
func namedSurvey(names ...string) survey {
	s := healthySurvey()
	for i, name := range append(names, "pontoon-4") {
		s[i].Name = name
	}
	s.stop(3)
	return s
}

func TestCommandsShowNames(t *testing.T) {
	s := namedSurvey("etcd-a", "etcd-b", "etcd-c")
	s.change(func(status *api.Status) { status.Problems = []string{"slow"} }, 1)
	s.change(func(status *api.Status) { status.Flags = map[string]string{"heartbeat": "100ms"} }, 2, 4)
	s.change(func(status *api.Status) { status.Flags = map[string]string{"heartbeat": "1s"} }, 1)
	endpoint := serveFixedSurvey(t, s, true)

	for _, row := range []struct{ command, want string }{
		{"status", `member etcd-b is the leader; member etcd-a has a problem`},
		{"status", `\nID +NAME +ROLE +PEER URL .*\n1 +etcd-a +follower.*\n.*\n3 +etcd-c +voter.*\n4 +- +learner`},
		{"status", `member etcd-a: --heartbeat-interval is 1s, but 100ms on member etcd-b`},
		{"members", `^1 +etcd-a +voter.*\n.*\n.*\n4 +- +learner`},
	} {
		_, stdout, stderr := runCommand(t, row.command, "--endpoints", endpoint)
		if !regexp.MustCompile(row.want).MatchString(stdout) {
			t.Errorf("%s printed:\n%s%s\nwant a match for %s", row.command, stdout, stderr, row.want)
		}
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
		endpoint := serveFixedSurvey(t, namedSurvey(row.names...), true)
		code, _, stderr := runCommand(t, "leader", row.argument, "--endpoints", endpoint)
		if code != row.wantCode {
			t.Errorf("leader %s with the names %q: exit code %d, want %d\n%s", row.argument, row.names, code, row.wantCode, stderr)
		}
	}
}
