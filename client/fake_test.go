package client

import (
	"cmp"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net/http"
	"net/http/httptrace"
	"os"
	"strings"
	"sync"
	"testing"
	"time"

	"pontoon/api"
)

// TestMain skips the examples, which would write to the cluster in PONTOON_ENDPOINTS. TestClientExamples runs them with
// its own cluster.
func TestMain(m *testing.M) {
	flag.Parse()
	_ = flag.Set("test.skip", "^Example") // this flag exists, so there is no error
	os.Exit(m.Run())
}

// member simulates the responses of one member, in a synctest bubble.
type member func(req *http.Request) (*http.Response, error)

// fake simulates members without a network, and records the requests.
type fake struct {
	members map[string]member
	mu      struct {
		sync.Mutex
		asked []string // for each request: member, method, path and query
		keys  []string // for each request: Idempotency-Key
	}
}

func (f *fake) RoundTrip(req *http.Request) (*http.Response, error) {
	f.mu.Lock()
	f.mu.asked = append(f.mu.asked, req.URL.Host+" "+req.Method+" "+req.URL.RequestURI())
	f.mu.keys = append(f.mu.keys, req.Header.Get("Idempotency-Key"))
	f.mu.Unlock()
	if req.Body != nil {
		defer req.Body.Close()
		if _, err := io.Copy(io.Discard, req.Body); err != nil {
			return nil, err
		}
	}
	return f.members[req.URL.Host](req)
}

func (*fake) CloseIdleConnections() {}

func (f *fake) asked() []string {
	f.mu.Lock()
	defer f.mu.Unlock()
	return append([]string(nil), f.mu.asked...)
}

// newFake returns a client for members named a, b and so on, with the given responses.
func newFake(t *testing.T, answers ...member) (*Client, *fake) {
	t.Helper()
	f := &fake{members: map[string]member{}}
	var endpoints []string
	for i, m := range answers {
		name := string(rune('a' + i))
		f.members[name] = m
		endpoints = append(endpoints, "http://"+name)
	}
	c, err := New(Options{Endpoints: endpoints})
	if err != nil {
		t.Fatal(err)
	}
	c.credentials.Store(&credentials{transport: f, uploads: f})
	return c, f
}

func down(*http.Request) (*http.Response, error) { return nil, errors.New("connection refused") }

// downFor is down from now on for the given time, and then responds as m.
func downFor(d time.Duration, m member) member {
	began := time.Now()
	return func(req *http.Request) (*http.Response, error) {
		if time.Since(began) < d {
			return down(req)
		}
		return m(req)
	}
}

// frozen accepts a request but does not respond.
func frozen(req *http.Request) (*http.Response, error) {
	connect(req)
	<-req.Context().Done()
	return nil, context.Cause(req.Context())
}

func connect(req *http.Request) {
	httptrace.ContextClientTrace(req.Context()).GotConn(httptrace.GotConnInfo{})
}

// confirms sends 100 Continue if the request asks for it, and then responds as m.
func confirms(m member) member {
	return func(req *http.Request) (*http.Response, error) {
		if req.Header.Get("Expect") == "100-continue" {
			httptrace.ContextClientTrace(req.Context()).Got100Continue()
		}
		return m(req)
	}
}

// responds returns a member that responds with a status and a body.
func responds(status int, body string) member {
	return func(req *http.Request) (*http.Response, error) {
		connect(req)
		return &http.Response{
			StatusCode: status, Status: http.StatusText(status), Body: io.NopCloser(strings.NewReader(body)),
			Header: http.Header{"Etag": {`"7"`}, "Kv-Revision": {"7"}},
		}, nil
	}
}

// failsWith returns a member that responds with an error. The default outcome is api.OutcomeNotApplied.
func failsWith(code api.Code, outcome api.Outcome) member {
	outcome = cmp.Or(outcome, api.OutcomeNotApplied)
	body := fmt.Sprintf(`{"title":"No","status":%d,"code":%q,"outcome":%q}`, code.Status(), code, outcome)
	return responds(code.Status(), body)
}

// slow responds as m, after the time that a member waits for a leader.
func slow(m member) member { return after(1200*time.Millisecond, m) }

// after responds as m, after a delay.
func after(d time.Duration, m member) member {
	return func(req *http.Request) (*http.Response, error) {
		connect(req)
		select {
		case <-time.After(d):
			return m(req)
		case <-req.Context().Done():
			return nil, context.Cause(req.Context())
		}
	}
}

// then uses each of the responses once, and the last one for all further requests.
func then(answers ...member) member {
	var mu sync.Mutex
	return func(req *http.Request) (*http.Response, error) {
		mu.Lock()
		next := answers[0]
		if len(answers) > 1 {
			answers = answers[1:]
		}
		mu.Unlock()
		return next(req)
	}
}

// streamsAndEnds responds with lines, and then ends the stream.
func streamsAndEnds(lines ...string) member { return streams(true, lines) }

// streamsAndWaits responds with lines, and then waits until the request ends.
func streamsAndWaits(lines ...string) member { return streams(false, lines) }

func streams(ends bool, lines []string) member {
	return func(req *http.Request) (*http.Response, error) {
		connect(req)
		r, w := io.Pipe()
		go func() {
			for _, line := range lines {
				if _, err := io.WriteString(w, line+"\n"); err != nil {
					return // the client has closed the stream
				}
			}
			if !ends {
				<-req.Context().Done()
			}
			w.CloseWithError(context.Cause(req.Context()))
		}()
		return success(r), nil
	}
}

// success returns a member's response to a request for keys.
func success(body io.ReadCloser) *http.Response {
	return &http.Response{StatusCode: 200, Body: body, Header: http.Header{"Kv-Revision": {"7"}}}
}
