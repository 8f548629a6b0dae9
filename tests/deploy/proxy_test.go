//go:build long

package deploy

import (
	"bufio"
	"encoding/pem"
	"fmt"
	"net/http"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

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

// newProxy starts a proxy for three members. Their certificates are for host, and signed by ca. The proxy runs in
// the hub of network, unless that is nil.
func newProxy(t *testing.T, network *harness.NetCluster, name string, members []string, ca, host string) *harness.Process {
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
	cmd := harness.Command(dir, nil, name, x.args(dir, harness.WriteFile(t, dir, x.file, text))...)
	transport := &http.Transport{DisableKeepAlives: true} // on a reused connection, Go repeats requests itself
	var p *harness.Process
	if network == nil {
		p = harness.Run(t, cmd)
	} else {
		network.Hub.Do(func() { p = harness.Run(t, cmd) })
		transport.DialContext = network.Dial
	}
	p.HTTP = &http.Client{Timeout: 20 * time.Second, Transport: transport}
	p.URL = "http://" + addr
	p.WaitReady()
	return p
}

// A proxy does not change what clients see. Keys are unchanged, and 2,000 watches deliver changes immediately.
//
// This test and TestProxyFailover do not run in parallel, because handshakes time out on an overloaded machine.
func TestProxies(t *testing.T) {
	for name := range proxies {
		t.Run(name, func(t *testing.T) {
			s := harness.NewCluster(t, 3)
			file := s.NewSecret()
			root, ca := s.RootToken(file), s.Output("ca", "--secret-file", file)
			s.Start(1, 2, 3)
			p := newProxy(t, nil, name, s.ClientURLs(), ca, "localhost").As(root)
			p.Want(http.StatusCreated, http.MethodPut, "/v1/kv/a//b%2Fc/./d%20e", "hello")
			a := s.Procs[1].As(root).Want(http.StatusOK, http.MethodGet, "/v1/kv?keys=true", "")
			if !strings.Contains(a.Body, `"a//b/c/./d e"`) {
				t.Errorf("the proxy changed the key to %s", a.Body)
			}
			p.Want(http.StatusOK, http.MethodPost, "/v1/kv", `{"key":"w/0","value":"1"}`)

			watches := openWatches(t, p, 2000)
			for i := range 3 {
				for _, changes := range watches {
					if !changes.Scan() || !strings.Contains(changes.Text(), fmt.Sprintf(`"w/%d"`, i)) {
						t.Fatalf("a watch returned %q, %v; want the change of w/%d", changes.Text(), changes.Err(), i)
					}
				}
				p.Put(fmt.Sprintf("w/%d", i+1), "1")
			}
		})
	}
}

// openWatches opens n watches of the prefix w/, a few at a time, each on its own connection.
func openWatches(t *testing.T, p *harness.Process, n int) []*bufio.Scanner {
	const workers = 16
	watcher := &http.Client{Timeout: 3 * time.Minute, Transport: p.Client().Transport}
	watches := make([]*bufio.Scanner, n)
	var wg sync.WaitGroup
	for first := range workers {
		wg.Go(func() {
			for i := first; i < n; i += workers {
				resp, err := watcher.Get(p.URL + "/v1/watch?prefix=w/&initial=true")
				if err != nil {
					t.Errorf("could not open watch %d: %v", i, err)
					return
				}
				t.Cleanup(func() { resp.Body.Close() })
				if resp.StatusCode != http.StatusOK {
					t.Errorf("watch %d has status %d, want 200", i, resp.StatusCode)
					return
				}
				watches[i] = bufio.NewScanner(resp.Body)
			}
		})
	}
	wg.Wait()
	if t.Failed() {
		t.FailNow()
	}
	return watches
}

// From the moment that the leader fails, all requests that can be repeated still succeed.
func TestProxyFailover(t *testing.T) {
	faults := map[string]func(s *harness.NetCluster, id int){
		"killed":  func(s *harness.NetCluster, id int) { s.Kill(id) },
		"frozen":  func(s *harness.NetCluster, id int) { s.Procs[id].Signal(syscall.SIGSTOP) },
		"cut off": func(s *harness.NetCluster, id int) { s.Hub.IP("link set peers%d nomaster", id) },
		"powered off": func(s *harness.NetCluster, id int) {
			s.Hub.IP("link set peers%d nomaster\nlink set clients%[1]d nomaster", id)
		},
	}
	for name := range proxies {
		for fault, inject := range faults {
			t.Run(name+"/"+fault, func(t *testing.T) {
				s := harness.NewNetCluster(t, 3)
				s.Flags = slices.DeleteFunc(s.Flags, func(flag string) bool { return flag == "--insecure" })
				file := s.NewSecret()
				root := s.RootToken(file)
				s.HTTP.Transport.(*http.Transport).DialContext = s.Dial
				s.SetClient(harness.WithToken(s.HTTP, root))
				s.Start(1, 2, 3)
				p := newProxy(t, s, name, s.ClientURLs(), s.Output("ca", "--secret-file", file), "localhost").As(root)
				p.Put("color", "blue")
				sendRepeatable(t, p, "before")
				inject(s, s.Leader())
				for round := range 5 {
					sendRepeatable(t, p, fmt.Sprint("after-", round))
				}
			})
		}
	}
}

// sendRepeatable sends reads, and writes with idempotency keys that start with round, and checks that they succeed. It
// sends them all at once, so that some reach a failed member before the proxy has noticed the failure.
func sendRepeatable(t *testing.T, p *harness.Process, round string) {
	requests := []struct{ method, target, body string }{
		{http.MethodGet, "/v1/kv/color", ""},
		{http.MethodGet, "/v1/kv?prefix=color", ""},
		{http.MethodPut, "/v1/kv/color", "red"},
		{http.MethodPost, "/v1/kv", `{"key":"old/1","value":"1"}`},
		{http.MethodDelete, "/v1/kv?prefix=old/", ""},
	}
	var wg sync.WaitGroup
	for i, r := range slices.Repeat(requests, 3) {
		wg.Go(func() {
			var headers []string
			if r.method != http.MethodGet {
				headers = []string{"Idempotency-Key", fmt.Sprint(round, "-", i)}
			}
			a, err := p.Try(r.method, r.target, r.body, headers...)
			if err != nil || a.Status >= 300 {
				t.Errorf("%s: %s %s returned %d %q, %v; want success", round, r.method, r.target, a.Status, a.Body, err)
			}
		})
	}
	wg.Wait()
}

// A proxy sends a request to a second member only if it can be repeated. It keeps trying members after all of
// them have failed.
func TestProxyRetries(t *testing.T) {
	t.Parallel()
	for name := range proxies {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			var attempts atomic.Int32
			member := func(w http.ResponseWriter, r *http.Request) {
				if r.URL.Path == "/readyz" {
					return
				}
				attempts.Add(1)
				status, err := strconv.Atoi(r.Header.Get("Failure"))
				if err != nil {
					panic(http.ErrAbortHandler) // closes the connection, so the outcome is unknown
				}
				w.WriteHeader(status)
			}
			var urls []string
			ca := ""
			for range 3 {
				srv := httptest.NewTLSServer(http.HandlerFunc(member))
				t.Cleanup(srv.Close)
				urls = append(urls, srv.URL)
				ca = string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: srv.Certificate().Raw}))
			}
			p := newProxy(t, nil, name, urls, ca, "example.com")
			for _, x := range []struct {
				target, key, failure string
				attempts             int32
			}{
				{"GET /v1/kv", "", "disconnect", 3},
				{"GET /v1/kv/a", "", "504", 3},
				{"PUT /v1/kv/a", "", "disconnect", 1},
				{"PUT /v1/kv/a", "", "504", 1},
				{"PUT /v1/kv/a", "", "503", 3},
				{"PUT /v1/kv/a", "k", "disconnect", 3},
				{"DELETE /v1/kv", "", "disconnect", 1},
				{"DELETE /v1/kv", "k", "504", 3},
				{"POST /v1/txn", "", "disconnect", 1},
				{"POST /v1/txn", "k", "disconnect", 3},
				{"POST /v1/kv", "", "503", 1},
				{"POST /v1/kv", "", "disconnect", 1},
				{"POST /v1/kv", "k", "503", 3},
				{"POST /v1/undo", "k", "503", 1},
				{"POST /v1/tokens", "k", "disconnect", 1},
			} {
				method, path, _ := strings.Cut(x.target, " ")
				headers := []string{"Failure", x.failure}
				if x.key != "" {
					headers = append(headers, "Idempotency-Key", x.key)
				}
				a, err := p.Try(method, path, "x", headers...)
				if err == nil && a.Status < 500 {
					t.Errorf("%+v: status %d, want a failure", x, a.Status)
				}
				got := attempts.Swap(0)
				if got != x.attempts {
					t.Errorf("%+v: the request reached %d members, want %d", x, got, x.attempts)
				}
			}
		})
	}
}
