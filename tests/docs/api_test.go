package tests

import (
	"bufio"
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"pontoon/internal/testing/openapitest"
)

// These tests run all shell blocks of docs/api.md in one shell, with a cluster of three, and compare output, status and
// headers with the page. A proxy between curl and the members records the requests and responses, so that they can also
// be checked against api/openapi.json.

// docPage returns the text of a file.
func docPage(t *testing.T, file string) string {
	t.Helper()
	b, err := os.ReadFile(file)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// docStep is a command, and the result that the page shows for it.
type docStep struct {
	line    int    // of the page
	command string // one or more lines
	status  string // such as `201, ETag: "1"`; empty: not checked
	output  []string
}

// docExpected matches a line that ends in, or consists of, an expected output or status.
var docExpected = regexp.MustCompile(`^(.*?)\s*# (→ .*|[1-5]\d\d(?:, .*)?)$`)

// docSteps splits the shell blocks of a page into steps. A step ends at an empty line, and before a command that
// follows an expected result.
func docSteps(t *testing.T, text string) (steps []docStep) {
	t.Helper()
	inBlock, inShellBlock := false, false
	complete := false // the next command starts a new step
	for i, line := range strings.Split(text, "\n") {
		if strings.HasPrefix(line, "```") {
			inShellBlock, inBlock = !inBlock && line == "```sh", !inBlock
			complete = true
			continue
		}
		if !inShellBlock || line == "" {
			complete = true
			continue
		}
		expected := ""
		if m := docExpected.FindStringSubmatch(line); m != nil {
			line, expected = m[1], m[2]
		}
		if line != "" {
			if complete {
				steps = append(steps, docStep{line: i + 1})
			}
			steps[len(steps)-1].command += line + "\n"
			complete = false
		}
		if expected == "" {
			continue
		}
		complete = true
		step := &steps[len(steps)-1]
		if output, ok := strings.CutPrefix(expected, "→ "); ok {
			step.output = append(step.output, output)
		} else {
			step.status = expected
		}
	}
	if inBlock || len(steps) < 20 {
		t.Fatalf("found %d steps, want at least 20; the last block is not closed: %v", len(steps), inBlock)
	}
	return steps
}

// docExchange is a request and its response, as the proxy has recorded them.
type docExchange struct {
	method, path string
	requestBody  []byte
	status       int
	header       http.Header
	responseBody []byte
	truncated    bool // the response body is incomplete
}

// docProxy forwards requests to the members, and records them.
type docProxy struct {
	mu struct {
		sync.Mutex
		exchanges []*docExchange
		inFlight  int
		lines     int // of output that the page shows for the current step
	}
}

// serve starts a proxy to one member, and returns its URL.
func (p *docProxy) serve(t *testing.T, target string) string {
	t.Helper()
	forward := &httputil.ReverseProxy{
		Rewrite: func(r *httputil.ProxyRequest) {
			r.Out.URL.Scheme, r.Out.URL.Host = "http", strings.TrimPrefix(target, "http://")
			r.Out.Host = r.In.Host
		},
		FlushInterval: -1,
		ErrorLog:      log.New(io.Discard, "", 0), // it reports clients that close a watch
	}
	srv := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		p.mu.Lock()
		p.mu.inFlight++
		lines := p.mu.lines
		p.mu.Unlock()
		x := &docExchange{method: r.Method, path: r.URL.EscapedPath()}
		ctx, cancel := context.WithCancel(r.Context())
		defer cancel()
		r = r.WithContext(ctx)
		rec := docRecorder{ResponseWriter: w, x: x}
		if x.path == "/v1/watch" {
			rec.disconnect, rec.lines = cancel, lines
		}
		var body bytes.Buffer
		r.Body = struct {
			io.Reader
			io.Closer
		}{io.TeeReader(r.Body, &body), r.Body}
		defer func() {
			x.truncated = recover() != nil || r.Context().Err() != nil // ReverseProxy panics if a response is incomplete
			x.requestBody = body.Bytes()
			p.mu.Lock()
			defer p.mu.Unlock()
			p.mu.inFlight--
			p.mu.exchanges = append(p.mu.exchanges, x)
		}()
		forward.ServeHTTP(&rec, r)
	}))
	t.Cleanup(srv.Close)
	return srv.URL
}

// docRecorder records a response. It disconnects from a watch shortly after as many lines as the page shows. curl's
// --max-time would be later than necessary on an idle machine, and too early on a busy one.
type docRecorder struct {
	http.ResponseWriter
	x          *docExchange
	disconnect context.CancelFunc // of a watch
	lines      int
}

func (r *docRecorder) WriteHeader(status int) {
	r.x.status, r.x.header = status, r.Header().Clone()
	r.ResponseWriter.WriteHeader(status)
}

func (r *docRecorder) Write(b []byte) (int, error) {
	r.x.responseBody = append(r.x.responseBody, b...)
	if r.disconnect != nil && bytes.Count(r.x.responseBody, []byte("\n")) >= r.lines {
		time.AfterFunc(100*time.Millisecond, r.disconnect) // so that unexpected lines are noticed
		r.disconnect = nil
	}
	return r.ResponseWriter.Write(b)
}

func (r *docRecorder) Unwrap() http.ResponseWriter { return r.ResponseWriter }

// takeExchanges waits until no request is in flight, and returns the exchanges since the last call.
func (p *docProxy) takeExchanges(t *testing.T) []*docExchange {
	t.Helper()
	waitFor(t, "the proxy to be idle", func() bool {
		p.mu.Lock()
		defer p.mu.Unlock()
		return p.mu.inFlight == 0
	})
	p.mu.Lock()
	defer p.mu.Unlock()
	exchanges := p.mu.exchanges
	p.mu.exchanges = nil
	return exchanges
}

// docShell is a shell that runs all commands of a page.
type docShell struct {
	in   io.Writer
	out  *bufio.Reader
	kill func() // kills the shell and all processes that it has started
}

const endOfStep = "-- end of step --"

func newDocShell(t *testing.T, dir string) *docShell {
	t.Helper()
	cmd := exec.Command("/bin/sh")
	cmd.Dir = dir
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	in, err := cmd.StdinPipe()
	if err != nil {
		t.Fatal(err)
	}
	out, err := cmd.StdoutPipe()
	if err != nil {
		t.Fatal(err)
	}
	cmd.Stderr = cmd.Stdout
	if err := cmd.Start(); err != nil {
		t.Fatal(err)
	}
	kill := killGroupLater(t, cmd.Process.Pid)
	t.Cleanup(func() {
		in.Close()
		if err := cmd.Wait(); err != nil {
			t.Errorf("the shell failed: %v", err)
		}
	})
	s := &docShell{in, bufio.NewReader(out), kill}
	// Without a terminal, curl prints a progress meter, unless it is silent.
	s.run(t, `curl() { command curl -s --max-time 20 "$@"; }`)
	return s
}

// killGroupLater returns a function that kills a process group. The group is also killed when the test ends, or when
// this process ends for any reason. Otherwise, background processes of a page would run forever.
func killGroupLater(t *testing.T, group int) (kill func()) {
	t.Helper()
	guard := exec.Command("/bin/sh", "-c", "read end; kill -s KILL -- -$0", strconv.Itoa(group))
	guard.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	in, err := guard.StdinPipe()
	if err == nil {
		err = guard.Start()
	}
	if err != nil {
		t.Fatal(err)
	}
	kill = func() { in.Close() }
	t.Cleanup(func() {
		kill()
		_ = guard.Wait() // an error: all processes had exited
	})
	return kill
}

// run runs a command and returns its output.
func (s *docShell) run(t *testing.T, command string) string {
	t.Helper()
	timeout := time.AfterFunc(2*waitTimeout, s.kill)
	defer timeout.Stop()
	if _, err := io.WriteString(s.in, command+"\necho; echo '"+endOfStep+"'\n"); err != nil {
		t.Fatal(err)
	}
	var all strings.Builder
	for {
		line, err := s.out.ReadString('\n')
		if err != nil {
			t.Fatalf("the shell exited: %v after %s", err, all.String())
		}
		if line == endOfStep+"\n" {
			return strings.TrimSpace(all.String())
		}
		all.WriteString(line)
	}
}

// Every command in docs/api.md has the output, status and headers that the page shows, and conforms to
// api/openapi.json. The page has an example of every operation.
func TestDocsCommands(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("curl"); err != nil {
		t.Skipf("needs curl, to run the commands in docs/api.md: %v", err)
	}
	steps := docSteps(t, docPage(t, "../docs/api.md"))
	s := newCluster(t, 3, 0)
	s.start(1, 2, 3)
	proxy := &docProxy{}
	var ports []string // those of the page, each followed by the one that this test uses
	for id := 1; id <= 3; id++ {
		ports = append(ports,
			fmt.Sprintf("%d2380", id), strings.TrimPrefix(proxy.serve(t, s.nodes[id].url), "http://127.0.0.1:"),
			fmt.Sprintf("%d2379", id), strings.TrimPrefix(s.peers[id-1], "http://127.0.0.1:"),
		)
	}
	for i, port := range freePorts(t, 3) { // addresses of members that never start
		ports = append(ports, fmt.Sprintf("%d2379", i+4), strconv.Itoa(port))
	}
	// The page transfers leadership to member 2, and shows responses of followers.
	s.nodes[1].want(http.StatusNoContent, http.MethodPost, "/v1/leader", `{"to":1}`)
	replace := strings.NewReplacer(append(ports, " --max-time 1 ", " ")...) // see docRecorder
	sh := newDocShell(t, t.TempDir())
	d := openapitest.Load(t)
	operations := map[string]bool{}
	for _, step := range steps {
		where := fmt.Sprintf("docs/api.md:%d: %s", step.line, strings.TrimSpace(step.command))
		proxy.mu.Lock()
		proxy.mu.lines = len(step.output)
		proxy.mu.Unlock()
		output := sh.run(t, replace.Replace(step.command))
		exchanges := proxy.takeExchanges(t)
		if want := replace.Replace(strings.Join(step.output, "\n")); !readmeMatches(output, want) {
			t.Errorf("%s\nprints %q\nwant   %q", where, output, want)
		}
		checkDocStatus(t, where, &step, exchanges)
		for _, x := range exchanges {
			if op := x.validate(t, d, where); op != nil {
				operations[op.OperationID] = true
			}
		}
	}
	for _, op := range d.Operations {
		if !operations[op.OperationID] && op.Method != http.MethodHead {
			t.Errorf("docs/api.md has no example of %s %s", op.Method, op.Path)
		}
	}
}

// checkDocStatus compares the status and headers of the last response in a step with those that the page shows.
func checkDocStatus(t *testing.T, where string, step *docStep, exchanges []*docExchange) {
	t.Helper()
	if step.status == "" {
		return
	}
	if len(exchanges) == 0 {
		t.Errorf("%s\nsends no request", where)
		return
	}
	x := exchanges[len(exchanges)-1]
	status, headers, _ := strings.Cut(step.status, ", ")
	if strconv.Itoa(x.status) != status {
		t.Errorf("%s\nreturns %d %q, want %s", where, x.status, x.responseBody, status)
	}
	for name, value := range docHeaders(headers) {
		if got := strings.Join(x.header.Values(name), ", "); !readmeMatches(got, value) {
			t.Errorf("%s\nreturns header %s: %s, want %s", where, name, got, value)
		}
	}
}

var docHeader = regexp.MustCompile(`(?:^|, )([A-Z][A-Za-z-]+): `)

// docHeaders parses headers such as `ETag: "1", Kv-Revision: 1`.
func docHeaders(text string) map[string]string {
	headers := map[string]string{}
	at := docHeader.FindAllStringSubmatchIndex(text, -1)
	for i, m := range at {
		end := len(text)
		if i+1 < len(at) {
			end = at[i+1][0]
		}
		headers[text[m[2]:m[3]]] = text[m[1]:end]
	}
	return headers
}

// documentedHeaders must be in api/openapi.json if a response has them, like all headers that start with Kv-.
var documentedHeaders = []string{
	"Allow", "Etag", "Link", "Location", "Preference-Applied", "Retry-After", "Vary", "Www-Authenticate",
}

// validate checks an exchange against api/openapi.json, and returns its operation; nil: there is none.
func (x *docExchange) validate(t *testing.T, d *openapitest.Document, where string) *openapitest.Operation {
	t.Helper()
	what := fmt.Sprintf("%s\n%s %s: %d", where, x.method, x.path, x.status)
	op := d.Find(x.method, x.path)
	if op == nil {
		t.Errorf("%s: no such operation in api/openapi.json", what)
		return nil
	}
	response := op.Response(x.status)
	if response == nil {
		t.Errorf("%s: %s does not have this status; %s", what, op.OperationID, x.responseBody)
		return op
	}
	for name, h := range response.Headers {
		if h.Required && x.header.Get(name) == "" {
			t.Errorf("%s: the response has no header %s", what, name)
		}
	}
	for name := range x.header {
		relevant := strings.HasPrefix(name, "Kv-") || slices.Contains(documentedHeaders, name)
		if relevant && response.Headers[name] == nil {
			t.Errorf("%s: the header %s: %s is not documented", what, name, x.header.Get(name))
		}
	}
	if x.status < 300 && x.status != http.StatusNoContent || x.status >= 400 {
		media, _, _ := strings.Cut(x.header.Get("Content-Type"), ";")
		content, ok := response.Content[media]
		if !ok && (x.method != http.MethodHead && (len(x.responseBody) > 0 || x.status != http.StatusCreated)) {
			t.Errorf("%s: the media type %q is not documented", what, media)
		}
		if len(x.responseBody) > 0 && (!x.truncated || op.Path == "/v1/watch") {
			checkDocBody(t, d, what, media, content.Schema, x.responseBody, x.truncated)
		}
	}
	for media, content := range op.RequestBody.Content {
		if strings.Contains(media, "json") && x.status < 300 && len(x.requestBody) > 0 {
			checkDocBody(t, d, what+" (request)", media, content.Schema, x.requestBody, false)
		}
	}
	return op
}

// checkDocBody validates each JSON value in a body. If the body is truncated, it ignores an incomplete last line.
func checkDocBody(t *testing.T, d *openapitest.Document, what, media string, schema json.RawMessage,
	body []byte, truncated bool) {
	t.Helper()
	texts := [][]byte{body}
	switch {
	case media == "application/x-ndjson":
		texts = bytes.Split(bytes.TrimSuffix(body, []byte("\n")), []byte("\n"))
		if truncated && !bytes.HasSuffix(body, []byte("\n")) {
			texts = texts[:len(texts)-1]
		}
	case media == "text/event-stream":
		schema, texts = json.RawMessage(`{"$ref":"#/components/schemas/Change"}`), nil
		for line := range bytes.Lines(body) {
			if data, ok := bytes.CutPrefix(line, []byte("data: ")); ok {
				texts = append(texts, data)
			}
		}
	case !strings.Contains(media, "json"):
		return
	}
	for _, text := range texts {
		if err := d.Validate(schema, text); err != nil {
			t.Errorf("%s: %v\n%s", what, err, text)
		}
	}
}

// docs/api.md has an example of every feature of the API.
func TestDocsCoverAPI(t *testing.T) {
	var commands strings.Builder
	for _, step := range docSteps(t, docPage(t, "../docs/api.md")) {
		commands.WriteString(strings.ReplaceAll(strings.TrimSpace(step.command), "\n", " ") + "\n")
	}
	text := commands.String()
	for _, feature := range []struct{ name, pattern string }{
		{"PUT /{key}", `-X PUT -d \S+ \$P/[a-z-]+$`},
		{"GET /{key}", `^curl \$P/my-key$`},
		{"HEAD /{key}", `-I \$P/my-key`},
		{"POST /{id}", `-X POST -d http\S+ \$P/4$`},
		{"DELETE /{id}", `-X DELETE \$P/4$`},
		{"DELETE on no id", `-X DELETE \$P/my-key`},
		{"GET /v1/kv/{key}", `^curl \$Q/v1/kv/\S+$`},
		{"HEAD /v1/kv/{key}", `-I \$P/v1/kv/`},
		{"consistency", `consistency=stale`},
		{"min_revision", `min_revision=`},
		{"revision", `v1/kv/\S+\?revision=`},
		{"304", `If-None-Match: "\d+"' \$P/v1/kv`},
		{"long poll", `Prefer: wait=`},
		{"the entry as JSON", `Accept: application/json' \$P/v1/kv/`},
		{"PUT /v1/kv/{key}", `-X PUT -d \S+ \$P/v1/kv/`},
		{"If-Match", `-X PUT -H 'If-Match: "`},
		{"update only", `If-Match: \*`},
		{"create only", `If-None-Match: \*`},
		{"ttl", `-X PUT .*\?ttl=`},
		{"lease", `-X PUT .*\?lease=`},
		{"Idempotency-Key", `-X PUT -H 'Idempotency-Key: `},
		{"representation", `Prefer: return=representation`},
		{"DELETE /v1/kv/{key}", `-X DELETE \$P/v1/kv/`},
		{"DELETE if", `-X DELETE -H 'If-Match`},
		{"list by prefix", `^curl "\$P/v1/kv\?prefix=`},
		{"list by range", `^curl "\$P/v1/kv\?start=\S+&end=`},
		{"limit", `limit=2`}, {"after", `after=`}, {"reverse", `reverse=true`},
		{"keys", `keys=true`}, {"count", `count=true`}, {"delimiter", `delimiter=/`},
		{"list at a revision", `v1/kv\?prefix=\S+&revision=`},
		{"export", `Accept: application/x-ndjson`},
		{"range delete", `-X DELETE "\$P/v1/kv\?`},
		{"history", `\?history=`},
		{"import", `--data-binary @\S+ "?\$[PQ]/v1/kv`}, {"atomic", `atomic=true`}, {"mode", `mode=create`},
		{"txn", `\$P/v1/txn`}, {"txn if", `"if":`}, {"txn else", `"else":`},
		{"watch key", `/v1/watch\?key=`}, {"watch prefix", `/v1/watch\?prefix=`},
		{"watch range", `/v1/watch\?start=\S+&end=`}, {"watch from", `watch\S+from=`},
		{"Last-Event-ID", `Last-Event-ID: `}, {"initial", `initial=true`}, {"prev", `prev=true`},
		{"events", `events=`}, {"progress", `progress=`}, {"SSE", `text/event-stream`},
		{"POST /v1/leases", `\$P/v1/leases$`}, {"GET /v1/leases/{id}", `^curl \$[PQ]/v1/leases/\$`},
		{"PUT /v1/leases/{id}", `-X PUT \$P/v1/leases/\$`}, {"DELETE /v1/leases/{id}", `-X DELETE \$P/v1/leases/\$`},
		{"GET /v1/members", `^curl \$P/v1/members$`}, {"POST /v1/members", `-d .*\$P/v1/members$`},
		{"PUT /v1/members/{id}", `-X PUT .*/v1/members/`}, {"DELETE /v1/members/{id}", `-X DELETE \$P/v1/members/`},
		{"promote", `/promote`}, {"leader", `\$P/v1/leader`},
		{"status", `/v1/status`}, {"livez", `/livez`}, {"readyz", `/readyz\?verbose`}, {"metrics", `/metrics`},
		{"root", `^curl \$P/$`}, {"openapi", `/v1/openapi.json`},
	} {
		if !regexp.MustCompile(`(?m)` + feature.pattern).MatchString(text) {
			t.Errorf("docs/api.md has no command for %s (%s)", feature.name, feature.pattern)
		}
	}
}

// Links in the documents lead to files and headings that exist.
func TestDocsLinks(t *testing.T) {
	var pages []string
	for _, pattern := range []string{"../*.md", "../docs/*.md", "../docs/*/*.md"} {
		found, err := filepath.Glob(pattern)
		if err != nil || len(found) < 3 {
			t.Fatal(pattern, found, err)
		}
		pages = append(pages, found...)
	}
	for _, page := range pages {
		for _, m := range regexp.MustCompile(`\]\(([^)]+)\)`).FindAllStringSubmatch(docPage(t, page), -1) {
			file, anchor, _ := strings.Cut(m[1], "#")
			target := page
			if file != "" {
				target = filepath.Join(filepath.Dir(page), file)
			}
			if strings.HasPrefix(file, "https://") {
				continue
			}
			if _, err := os.Stat(target); err != nil {
				t.Errorf("%s links to %s: %v", page, m[1], err)
			} else if anchor != "" && !hasHeading(docPage(t, target), anchor) {
				t.Errorf("%s links to %s, but there is no such heading", page, m[1])
			}
		}
	}
}

// hasHeading reports whether a page has a heading with this anchor on GitHub.
func hasHeading(page, anchor string) bool {
	for _, m := range regexp.MustCompile(`(?m)^#+ (.+)$`).FindAllStringSubmatch(page, -1) {
		words := regexp.MustCompile(`[^\w -]`).ReplaceAllString(strings.ToLower(m[1]), "")
		if strings.ReplaceAll(words, " ", "-") == anchor {
			return true
		}
	}
	return false
}
