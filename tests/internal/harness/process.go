package harness

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pontoon/api"
	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
)

// Process is a process, and a client for its HTTP port. Without the embedded process, it is only a client.
type Process struct {
	*pontoontest.Process
	T    *testing.T
	Name string       // for messages
	URL  string       // where requests are sent
	HTTP *http.Client // sends the requests; nil means Web
}

// Launch starts the pontoon binary in dir, with additional environment variables.
func Launch(t *testing.T, dir string, env []string, args ...string) *Process {
	t.Helper()
	return Run(t, Command(dir, env, pontoontest.Binary(t), args...))
}

// Command returns a command that runs in dir. It gets env, and the test's environment without PONTOON_ variables.
func Command(dir string, env []string, program string, args ...string) *exec.Cmd {
	cmd := exec.Command(program, args...)
	isFlag := func(variable string) bool { return strings.HasPrefix(variable, "PONTOON_") }
	cmd.Dir = dir
	cmd.Env = append(slices.DeleteFunc(os.Environ(), isFlag), env...)
	return cmd
}

// Run starts a command with [pontoontest.Run].
func Run(t *testing.T, cmd *exec.Cmd) *Process {
	t.Helper()
	// No member may use this proxy. Go ignores it for localhost, so only members with other addresses could.
	cmd.Env = append(cmd.Environ(), "HTTP_PROXY=http://127.0.0.1:1")
	name := filepath.Base(cmd.Path) + " " + strings.Join(cmd.Args[1:], " ")
	return &Process{Process: pontoontest.Run(t, cmd), T: t, Name: name}
}

// WantExit waits until the process has exited, and checks its exit code.
func (p *Process) WantExit(code int) {
	p.T.Helper()
	if got := p.Wait(); got != code {
		p.T.Errorf("%s: exit code %d, want %d", p.Name, got, code)
	}
}

// WantFailure checks that the process exits with this code, and without a stack trace. Apart from its log, it must
// print one line for the operator, which contains message.
func (p *Process) WantFailure(code int, message string) {
	t := p.T
	t.Helper()
	p.WantExit(code)
	messages := 0
	for line := range strings.Lines(p.Stderr()) {
		text, ok := strings.CutPrefix(line, "pontoon: ")
		switch {
		case ok:
			messages++
			if !strings.Contains(text, message) || strings.HasPrefix(text, "usage:") {
				t.Errorf("%s: the error is %q, want %q in it", p.Name, text, message)
			}
		case code == 2 || !json.Valid([]byte(line)): // the log is JSON here
			t.Errorf("%s: unexpected line %q", p.Name, line)
		case strings.Contains(line, "stacktrace") || strings.Contains(line, "goroutine "):
			t.Errorf("%s: logs a stack trace: %.300s", p.Name, line)
		}
	}
	if messages != 1 {
		t.Errorf("%s: %d lines for the operator, want 1:\n%s", p.Name, messages, p.Stderr())
	}
	if out := p.Stdout(); out != "" {
		t.Errorf("%s: writes %q to its standard output", p.Name, out)
	}
}

// Logged reports whether the standard error contains a text.
func (p *Process) Logged(text string) bool { return strings.Contains(p.Stderr(), text) }

// WantLog checks that the standard error already contains a text.
func (p *Process) WantLog(text string) {
	p.T.Helper()
	if !p.Logged(text) {
		p.T.Errorf("%s has not logged %q", p.Name, text)
	}
}

// WaitForLog waits until the standard error contains a text.
func (p *Process) WaitForLog(text string) {
	p.T.Helper()
	poll.Until(p.T, fmt.Sprintf("%s to log %q", p.Name, text), func() bool { return p.Logged(text) })
}

// WaitReady waits until the member serves clients.
func (p *Process) WaitReady() {
	p.T.Helper()
	poll.Until(p.T, p.Name+" to be ready", func() bool {
		if !p.Running() {
			p.T.Fatalf("%s: exited with code %d before it was ready", p.Name, p.Wait())
		}
		return p.Returns(http.StatusOK, http.MethodGet, "/readyz", "")
	})
}

// Web is the default HTTP client.
var Web = &http.Client{Timeout: poll.Timeout, Transport: &http.Transport{MaxIdleConnsPerHost: 64}}

// Client returns the HTTP client that sends the requests.
func (p *Process) Client() *http.Client { return cmp.Or(p.HTTP, Web) }

// Reply is a complete HTTP response.
type Reply struct {
	Status int
	Header http.Header
	Body   string
}

// Send sends one request. The target starts with a slash and is sent unchanged. headers are pairs of names and values.
func (p *Process) Send(ctx context.Context, method, target, body string, headers ...string) (Reply, error) {
	req, err := http.NewRequestWithContext(ctx, method, p.URL+target, strings.NewReader(body))
	if err != nil {
		return Reply{}, err
	}
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	req.Host = cmp.Or(req.Header.Get("Host"), req.Host)
	resp, err := p.Client().Do(req)
	if err != nil {
		return Reply{}, err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	return Reply{resp.StatusCode, resp.Header, string(b)}, err
}

// Try is like Send, without a context.
func (p *Process) Try(method, target, body string, headers ...string) (Reply, error) {
	return p.Send(context.Background(), method, target, body, headers...)
}

// Returns sends one request, and reports whether there is a response with this status.
func (p *Process) Returns(status int, method, target, body string) bool {
	a, err := p.Try(method, target, body)
	return err == nil && a.Status == status
}

// WaitForStatus repeats a request until the response has this status.
func (p *Process) WaitForStatus(status int, method, target, body string) {
	p.T.Helper()
	what := fmt.Sprintf("%s %s to return %d on %s", method, target, status, p.Name)
	poll.Until(p.T, what, func() bool { return p.Returns(status, method, target, body) })
}

// Want sends a request and checks the status of the response. It repeats the request while the member is temporarily
// unavailable, because an election can happen at any time on a busy machine.
func (p *Process) Want(status int, method, target, body string, headers ...string) (a Reply) {
	p.T.Helper()
	poll.Until(p.T, p.Name+" to be available for "+method+" "+target, func() bool {
		var err error
		if a, err = p.Try(method, target, body, headers...); err != nil {
			p.T.Fatalf("%s %s: %v", method, target, err)
		}
		temporary := a.Header.Get("Retry-After") != "" || strings.HasPrefix(target, "/readyz")
		return a.Status == status || a.Status != http.StatusServiceUnavailable || !temporary
	})
	if a.Status != status {
		p.T.Fatalf("%s %s: %d %q, want %d", method, target, a.Status, a.Body, status)
	}
	return a
}

// Put writes a key with raftexample's API.
func (p *Process) Put(key, value string) {
	p.T.Helper()
	p.Want(http.StatusNoContent, http.MethodPut, "/"+key, value)
}

// Get checks that a key has the value, with raftexample's API.
func (p *Process) Get(key, value string) {
	p.T.Helper()
	if a := p.Want(http.StatusOK, http.MethodGet, "/"+key, ""); a.Body != value {
		p.T.Fatalf("%s: GET /%s: %q, want %q", p.Name, key, a.Body, value)
	}
}

// TryStatus returns the member's status, or an error if the member does not respond.
func (p *Process) TryStatus() (st api.Status, err error) {
	a, err := p.Try(http.MethodGet, "/v1/status", "")
	if err == nil {
		err = json.Unmarshal([]byte(a.Body), &st)
	}
	return st, err
}

// Status returns the member's status.
func (p *Process) Status() api.Status {
	p.T.Helper()
	return Decode[api.Status](p.T, p.Want(http.StatusOK, http.MethodGet, "/v1/status", "").Body)
}

// Metric returns the value of a metric that has no labels.
func (p *Process) Metric(name string) float64 {
	p.T.Helper()
	values := Submatches(`(?m)^`+name+` (.+)$`, p.Want(http.StatusOK, http.MethodGet, "/metrics", "").Body)
	if len(values) != 1 {
		p.T.Fatalf("%s: /metrics has the values %q for %s, want one", p.Name, values, name)
	}
	return Decode[float64](p.T, values[0])
}

// Export returns all entries with a prefix, by key.
func (p *Process) Export(prefix string) map[string]api.Entry {
	p.T.Helper()
	a := p.Want(http.StatusOK, http.MethodGet, "/v1/kv?prefix="+url.QueryEscape(prefix), "",
		"Accept", "application/x-ndjson")
	all := map[string]api.Entry{}
	for line := range strings.Lines(a.Body) {
		if strings.HasPrefix(line, `{"end":true`) {
			return all
		}
		e := Decode[api.Entry](p.T, line)
		all[e.Key] = e
	}
	p.T.Fatalf("%s: the export is incomplete after %d keys", p.Name, len(all))
	return nil
}
