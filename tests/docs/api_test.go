//go:build long

package docs

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"pontoon/internal/testing/openapitest"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// These tests run all shell blocks of docs/reference/http-api.md in one shell, with a cluster of three, and compare
// output, status and headers with the page. A proxy between curl and the members records the requests and responses, so
// that they can also be checked against api/openapi.json.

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
			r.Out.URL.Scheme, r.Out.URL.Host = "http", harness.Address(target)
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
		if x.path == "/v1/kv/" { // api/openapi.json describes this form under the path with the key
			x.path += r.URL.Query().Get("key")
		}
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
	poll.Until(t, "the proxy to be idle", func() bool {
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
	*harness.Process
	in      io.Writer
	read    int           // how much of its output run has returned
	timeout time.Duration // for each call of run
}

const endOfStep = "-- end of step --\n"

func newDocShell(t *testing.T, dir string) *docShell {
	harness.Need(t, "curl")
	cmd := harness.Command(dir, []string{"NO_PROXY=*"}, "/bin/sh")
	in, err := cmd.StdinPipe()
	harness.Must(t, err)
	s := &docShell{Process: harness.Run(t, cmd), in: in, timeout: 2 * poll.Timeout}
	// Without a terminal, curl prints a progress meter, unless it is silent.
	s.run(`exec 2>&1; curl() { command curl -s --max-time 20 "$@"; }`)
	return s
}

// run runs a command and returns its output.
func (s *docShell) run(command string) (output string) {
	s.T.Helper()
	_, err := fmt.Fprintf(s.in, "%s\necho; printf %%s '%s'\n", command, endOfStep)
	harness.Must(s.T, err)
	poll.Within(s.T, s.timeout, command, func() (done bool) {
		output, _, done = strings.Cut(s.Stdout()[s.read:], endOfStep)
		if !s.Running() {
			s.T.Fatalf("the shell exited during %s\n%s", command, s.Stdout()[s.read:])
		}
		return done
	})
	s.read += len(output) + len(endOfStep)
	return strings.TrimSpace(output)
}

// Every command in docs/reference/http-api.md has the output, status and headers that the page shows, and conforms to
// api/openapi.json. The page has an example of every operation.
func TestBasicsDocsCommands(t *testing.T) {
	t.Parallel()
	steps := docSteps(t, harness.ReadFile(t, "../../docs/reference/http-api.md"), 20)
	s := harness.StartCluster(t, 3, "--listen-etcd=")
	proxy := &docProxy{}
	var ports []string // those of the page, each followed by the one that this test uses
	for id := 1; id <= 3; id++ {
		ports = append(ports, fmt.Sprintf("%d2380", id), harness.Port(proxy.serve(t, s.Procs[id].URL)))
	}
	for _, m := range s.Members { // the page also adds members that never start
		ports = append(ports, fmt.Sprintf("%d2379", m.ID), harness.Port(m.PeerURL))
	}
	// The page transfers leadership to member 2, and shows responses of followers.
	s.Procs[1].Want(http.StatusNoContent, http.MethodPost, "/v1/leader", `{"to":1}`)
	replace := strings.NewReplacer(append(ports, " --max-time 1 ", " ")...) // see docRecorder
	sh := newDocShell(t, t.TempDir())
	d := openapitest.Load(t)
	operations := map[string]bool{}
	for _, step := range steps {
		where := fmt.Sprintf("docs/reference/http-api.md:%d: %s", step.line, strings.TrimSpace(step.command))
		proxy.mu.Lock()
		proxy.mu.lines = len(step.output)
		proxy.mu.Unlock()
		output := sh.run(replace.Replace(step.command))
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
			t.Errorf("docs/reference/http-api.md has no example of %s %s", op.Method, op.Path)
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

// validate checks an exchange against api/openapi.json, and returns its operation, or nil if there is none.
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
	successWithContent := x.status < 300 && x.status != http.StatusNoContent
	if successWithContent || x.status >= 400 {
		media, _, _ := strings.Cut(x.header.Get("Content-Type"), ";")
		content, ok := response.Content[media]
		if x.header.Get("Preference-Applied") == "return=representation" {
			// Only status 200 declares this body, because generated clients would always expect it with 201.
			content, ok = op.Response(http.StatusOK).Content[media]
		}
		createdWithoutBody := x.status == http.StatusCreated && len(x.responseBody) == 0
		if !ok && x.method != http.MethodHead && !createdWithoutBody {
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
			t.Errorf("%s: the body does not match its schema: %v\n%s", what, err, text)
		}
	}
}
