package tests

import (
	"bufio"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"testing"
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
func newProxy(t *testing.T, name string, members []string, ca, host string) *process {
	t.Helper()
	if _, err := exec.LookPath(name); err != nil {
		t.Skipf("needs %s, which is not installed", name)
	}
	x, dir := proxies[name], t.TempDir()
	b, err := os.ReadFile("../deploy/" + x.file)
	if err != nil {
		t.Fatal(err)
	}
	addr := fmt.Sprintf("127.0.0.1:%d", freePorts(t, 1)[0])
	replacements := []string{
		"127.0.0.1:8080", addr,
		"/etc/pontoon/", dir + "/",
		"proxy_ssl_name localhost", "proxy_ssl_name " + host,
		"verifyhost localhost", "verifyhost " + host,
	}
	for i, m := range members {
		replacements = append(replacements, fmt.Sprintf("10.0.0.%d:9121", i+1), strings.TrimPrefix(m, "https://"))
	}
	text := strings.NewReplacer(replacements...).Replace(string(b))
	for _, kind := range []string{"client_body", "proxy", "fastcgi", "uwsgi", "scgi"} { // their default paths need root
		text = strings.Replace(text, "http {\n", fmt.Sprintf("http {\n  %s_temp_path %s/%s;\n", kind, dir, kind), 1)
	}
	text = strings.Replace(text, "http {\n", "http {\n  access_log off;\n", 1)
	file := filepath.Join(dir, x.file)
	for path, content := range map[string]string{file: text, filepath.Join(dir, "ca.pem"): ca} {
		if err := os.WriteFile(path, []byte(content), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	p := launchCommand(t, dir, nil, exec.Command(name, x.args(dir, file)...), []string{"behind", name})
	p.url = "http://" + addr
	p.ready()
	return p
}

// A proxy does not change what clients see. Keys are unchanged, watches deliver changes immediately, and when a member
// fails, requests that can be repeated still succeed.
func TestLongProxies(t *testing.T) {
	t.Parallel()
	for name := range proxies {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newCluster(t, 3, 0)
			file := s.newSecret()
			root, ca := strings.TrimSpace(s.output("token", "--secret-file", file)), s.output("ca", "--secret-file", file)
			s.start(1, 2, 3)
			p := newProxy(t, name, []string{s.nodes[1].url, s.nodes[2].url, s.nodes[3].url}, ca, "localhost").as(root)
			p.want(http.StatusCreated, http.MethodPut, "/v1/kv/a//b%2Fc/./d%20e", "hello")
			a := s.nodes[1].as(root).want(http.StatusOK, http.MethodGet, "/v1/kv?keys=true", "")
			if !strings.Contains(a.body, `"a//b/c/./d e"`) {
				t.Errorf("the proxy changed the key to %s", a.body)
			}
			p.want(http.StatusOK, http.MethodPost, "/v1/kv", `{"key":"w/0","value":"1"}`)

			resp, err := p.client().Get(p.url + "/v1/watch?prefix=w/&initial=true")
			if err != nil {
				t.Fatal(err)
			}
			defer resp.Body.Close()
			changes := bufio.NewScanner(resp.Body)
			for i := range 3 {
				if !changes.Scan() || !strings.Contains(changes.Text(), fmt.Sprintf(`"w/%d"`, i)) {
					t.Fatalf("the watch returned %q, %v; want the change of w/%d", changes.Text(), changes.Err(), i)
				}
				p.put(fmt.Sprintf("w/%d", i+1), "1")
			}

			s.nodes[2].crash()
			for i := range 30 {
				p.get("w/1", "1")
				req, err := http.NewRequest(http.MethodPut, fmt.Sprintf("%s/v1/kv/once-%d", p.url, i), strings.NewReader("1"))
				if err != nil {
					t.Fatal(err)
				}
				req.Header.Set("Idempotency-Key", fmt.Sprint(i))
				resp, err := p.client().Do(req)
				if err != nil || resp.StatusCode != http.StatusCreated {
					t.Fatalf("a write that can be repeated: %v %v", resp, err)
				}
				resp.Body.Close()
			}
		})
	}
}

// A proxy sends a request to a second member only if it can be repeated.
func TestLongProxyRetries(t *testing.T) {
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
				a, err := p.try(method, path, "x")
				mu.Lock()
				if n := seen[x.target]; n == 0 || (n > 1) != x.retry || err == nil && a.status < 500 {
					t.Errorf("%s reached %d members and returned %d, %v", x.target, n, a.status, err)
				}
				mu.Unlock()
			}
		})
	}
}
