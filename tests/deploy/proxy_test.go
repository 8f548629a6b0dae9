//go:build long

package deploy

import (
	"bufio"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"sync"
	"testing"

	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// proxies has each proxy's configuration file in deploy/, and its arguments to run in dir with a copy of this file.
var proxies = map[string]struct {
	file string
	args func(dir, file string) []string
}{
	"nginx": {"nginx.conf", func(dir, file string) []string {
		return []string{"-p", dir, "-c", file, "-g", "daemon off; master_process off; error_log stderr; pid " + dir + "/pid;"}
	}},
	"haproxy": {"haproxy.cfg", func(_, file string) []string { return []string{"-db", "-f", file} }},
}

// newProxy starts a proxy for three members. Their certificates are for host, and signed by ca.
func newProxy(t *testing.T, name string, members []string, ca, host string) *harness.Process {
	t.Helper()
	harness.Need(t, name)
	x, dir := proxies[name], t.TempDir()
	addr := pontoontest.FreeAddress(t)
	replacements := []string{
		"127.0.0.1:8080", addr,
		"/etc/pontoon/", dir + "/",
		"proxy_ssl_name localhost", "proxy_ssl_name " + host,
		"verifyhost localhost", "verifyhost " + host,
	}
	for i, m := range members {
		replacements = append(replacements, fmt.Sprintf("10.0.0.%d:9121", i+1), harness.Address(m))
	}
	text := strings.NewReplacer(replacements...).Replace(harness.ReadFile(t, "../../deploy/"+x.file))
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} { // their default paths need root
		text = strings.Replace(text, "http {\n", fmt.Sprintf("http {\n  %s_temp_path %s/%s;\n", kind, dir, kind), 1)
	}
	text = strings.Replace(text, "http {\n", "http {\n  access_log off;\n", 1)
	harness.WriteFile(t, dir, "ca.pem", ca)
	p := harness.Run(t, harness.Command(dir, nil, name, x.args(dir, harness.WriteFile(t, dir, x.file, text))...))
	p.URL = "http://" + addr
	p.WaitReady()
	return p
}

// A proxy does not change what clients see. Keys are unchanged, watches deliver changes immediately, and when a member
// fails, requests that can be repeated still succeed.
func TestProxies(t *testing.T) {
	t.Parallel()
	for name := range proxies {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := harness.NewCluster(t, 3)
			file := s.NewSecret()
			root, ca := s.RootToken(file), s.Output("ca", "--secret-file", file)
			s.Start(1, 2, 3)
			p := newProxy(t, name, s.ClientURLs(), ca, "localhost").As(root)
			p.Want(http.StatusCreated, http.MethodPut, "/v1/kv/a//b%2Fc/./d%20e", "hello")
			a := s.Procs[1].As(root).Want(http.StatusOK, http.MethodGet, "/v1/kv?keys=true", "")
			if !strings.Contains(a.Body, `"a//b/c/./d e"`) {
				t.Errorf("the proxy changed the key to %s", a.Body)
			}
			p.Want(http.StatusOK, http.MethodPost, "/v1/kv", `{"key":"w/0","value":"1"}`)

			resp, err := p.Client().Get(p.URL + "/v1/watch?prefix=w/&initial=true")
			harness.Must(t, err)
			defer resp.Body.Close()
			changes := bufio.NewScanner(resp.Body)
			for i := range 3 {
				if !changes.Scan() || !strings.Contains(changes.Text(), fmt.Sprintf(`"w/%d"`, i)) {
					t.Fatalf("the watch returned %q, %v; want the change of w/%d", changes.Text(), changes.Err(), i)
				}
				p.Put(fmt.Sprintf("w/%d", i+1), "1")
			}

			s.Procs[2].Kill()
			for i := range 30 {
				p.Get("w/1", "1")
				a, err := p.Try(http.MethodPut, fmt.Sprint("/v1/kv/once-", i), "1", "Idempotency-Key", fmt.Sprint(i))
				if err != nil || a.Status != http.StatusCreated {
					t.Fatalf("a write that can be repeated: %v %v", a, err)
				}
			}
		})
	}
}

// A proxy sends a request to a second member only if it can be repeated.
func TestProxyRetries(t *testing.T) {
	t.Parallel()
	for name := range proxies {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var mu sync.Mutex
			seen := map[string]int{}
			member := func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/readyz" {
					return
				}
				mu.Lock()
				seen[r.Method+" "+r.URL.Path]++
				mu.Unlock()
				if strings.HasSuffix(r.URL.Path, "503") || r.Method == http.MethodPost {
					w.WriteHeader(http.StatusServiceUnavailable)
					return
				}
				panic(http.ErrAbortHandler) // closes the connection, so the outcome is unknown
			}
			var urls []string
			ca := ""
			for range 3 {
				srv := httptest.NewTLSServer(http.HandlerFunc(member))
				t.Cleanup(srv.Close)
				urls = append(urls, srv.URL)
				ca = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: srv.Certificate().Raw}))
			}
			p := newProxy(t, name, urls, ca, "example.com")
			for _, x := range []struct {
				target string
				retry  bool
			}{{"PUT /v1/kv/broken", false}, {"POST /v1/kv", false}, {"PUT /v1/kv/503", true}} {
				method, path, _ := strings.Cut(x.target, " ")
				a, err := p.Try(method, path, "x")
				mu.Lock()
				if n := seen[x.target]; n == 0 || (n > 1) != x.retry || err == nil && a.Status < 500 {
					t.Errorf("%s reached %d members and returned %d, %v", x.target, n, a.Status, err)
				}
				mu.Unlock()
			}
		})
	}
}
