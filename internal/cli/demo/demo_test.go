package demo

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"pontoon/client"
	"pontoon/internal/testing/fakemember"
)

// A counter that is older than the last acknowledged write means that this write was lost. Changes by other users are
// no loss.
func TestCounter(t *testing.T) {
	var list string
	var written []string
	h := fakemember.Handler(func(w http.ResponseWriter, r *http.Request) {
		if r.Method == http.MethodGet {
			fmt.Fprint(w, list)
			return
		}
		body := make([]byte, 10)
		n, _ := r.Body.Read(body)
		written = append(written, r.Header.Get("If-Match")+r.Header.Get("If-None-Match")+" "+string(body[:n]))
		w.Header().Set("ETag", `"20"`)
		w.WriteHeader(http.StatusNoContent)
	})
	server := httptest.NewServer(h)
	defer server.Close()
	api, err := client.New(client.Options{Endpoints: []string{server.URL}})
	if err != nil {
		t.Fatal(err)
	}
	item := func(revision int, value string) string {
		return fmt.Sprintf(`{"revision":30,"items":[{"key":%q,"value":%q,"mod_revision":%d}]}`, counterKey, value, revision)
	}
	for _, x := range []struct {
		name, list, want string // want: the condition and the value of the write; empty if a write was lost
	}{
		{"first start", `{"revision":1,"items":[]}`, "* 6"},
		{"unchanged", item(10, "5"), `"10" 6`},
		{"set by another user", item(12, "100"), `"12" 101`},
		{"not a number", item(12, "x"), `"12" 6`},
		{"deleted", `{"revision":12,"items":[]}`, "* 6"},
		{"lost", item(9, "4"), ""},
		{"all data lost", `{"revision":9,"items":[]}`, ""},
	} {
		c := counter{client: api, value: 5, revision: 10}
		if x.name == "first start" {
			c.revision = 0
		}
		list, written = x.list, nil
		err := c.increment(t.Context())
		switch {
		case x.want == "" && (!errors.Is(err, errLost) || written != nil):
			t.Errorf("%s: %v, wrote %q", x.name, err, written)
		case x.want != "" && (err != nil || len(written) != 1 || written[0] != x.want || c.revision != 20):
			t.Errorf("%s: %v, wrote %q, want %q", x.name, err, written, x.want)
		}
	}
}

// When writes wait because two members are stopped, the terminal shows this.
func TestMajorityStopped(t *testing.T) {
	var out strings.Builder
	s := supervisor{ready: true, out: &out, wakeCounter: make(chan struct{}, 1)}
	for _, id := range memberIDs {
		s.members = append(s.members, &member{id: id, running: true})
	}
	s.memberEnded(s.members[0], -1)
	if out.String() != "" {
		t.Errorf("with two of three members: %q", out.String())
	}
	s.memberEnded(s.members[1], -1)
	if !strings.Contains(out.String(), "Member 2 was stopped. Writes wait") {
		t.Errorf("with one of three members: %q", out.String())
	}

	s.endOutage(s.outage.since, s.outage.since.Add(24*time.Second))
	if !strings.Contains(out.String(), "A majority is running again. Writes waited for 24.0 s") {
		t.Errorf("after the outage: %q", out.String())
	}
}

// Other users may see the code in the command line of the browser, so it works only once.
func TestCodeWorksOnce(t *testing.T) {
	s := server{token: "token"}
	code := s.newCode()
	for i, x := range []struct {
		given     string
		login, ok bool
	}{
		{"token", false, true}, {"token", true, true}, {"", true, false}, {"", false, false}, {"x", true, false},
		{code, false, false}, {code, true, true}, {code, true, false}, {"", true, false}, {"token", true, true},
	} {
		if got := s.allows(x.given, x.login); got != x.ok {
			t.Errorf("%d: %q was allowed: %v, want %v", i, x.given, got, x.ok)
		}
	}
}

// The console's address serves only the page itself. Every other request gets the response of a member.
func TestServerForwardsOtherRequests(t *testing.T) {
	member := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusTeapot)
	}))
	defer member.Close()
	s := newServer(nil)
	s.proxy.Transport = &http.Transport{
		DialContext: func(_ context.Context, network, _ string) (net.Conn, error) {
			return net.Dial(network, member.Listener.Addr().String())
		},
	}

	for request, want := range map[string]int{
		"GET /":            http.StatusOK,
		"HEAD /":           http.StatusOK,
		"GET /ui/demo.js":  http.StatusOK,
		"GET /demo/state":  http.StatusForbidden,
		"GET /v1/status":   http.StatusTeapot,
		"GET /my-key":      http.StatusTeapot,
		"GET /readyz":      http.StatusTeapot,
		"PUT /my-key":      http.StatusTeapot,
		"PUT /":            http.StatusTeapot,
		"PUT /ui/demo.js":  http.StatusTeapot,
		"DELETE /3":        http.StatusTeapot,
		"PUT /demo/my-key": http.StatusNotFound,
	} {
		method, path, _ := strings.Cut(request, " ")
		response := httptest.NewRecorder()
		s.ServeHTTP(response, httptest.NewRequest(method, path, nil))
		if response.Code != want {
			t.Errorf("%s returns %d, want %d", request, response.Code, want)
		}
	}
}
