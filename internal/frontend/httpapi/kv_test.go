package httpapi

import (
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/http/httptest"
	"strconv"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/testing/rawhttp"
)

// This file tests the calls for single keys, as far as the scenarios in testdata cannot.

func TestInvalidKeyOptions(t *testing.T) {
	h, ref := newReferenceAPI(t, testLimits())
	addr := serveTest(t, h)
	long := strings.Repeat("x", 256)
	tags := `"1"` + strings.Repeat(`, "1"`, kv.MaxRevisions)
	for _, row := range []struct{ call, headers, named string }{
		{"PUT /k?ttl=0s", "", "ttl"}, {"PUT /k?ttl=-1s", "", "ttl"}, {"PUT /k?ttl=999ms", "", "ttl"},
		{"PUT /k?ttl=87600h", "", "ttl"},
		{"PUT /k?ttl=30", "", "ttl"}, {"PUT /k?ttl=1.0000001s", "", "ttl"}, {"PUT /k?ttl=", "", "ttl"},
		{"PUT /k?ttl=10y", "", "ttl"},
		{"PUT /k?lease=0", "", "lease"}, {"PUT /k?lease=-1", "", "lease"}, {"PUT /k?lease=x", "", "lease"},
		{"PUT /k?lease=07", "", "lease"}, {"PUT /k?lease=9223372036854775808", "", "lease"},
		{"PUT /k?ttl=1s&lease=7", "", "ttl and lease"}, {"PUT /k?ttl=1s&ttl=1s", "", "ttl"},
		{"PUT /k", "If-Match: 17", "If-Match"}, {"PUT /k", `If-Match: W/"17"`, "weak"},
		{"PUT /k", `If-Match: "x"`, "If-Match"},
		{"PUT /k", `If-Match: "0"`, "If-Match"}, {"PUT /k", `If-Match: "-1"`, "If-Match"},
		{"PUT /k", `If-Match: ""`, "If-Match"}, {"PUT /k", `If-Match: "017"`, `"\"017\""`},
		{"PUT /k", `If-None-Match: ,`, "empty"}, {"PUT /k", `If-Match:`, "If-Match"},
		{"PUT /k", `If-Match: *, "17"`, "If-Match"},
		{"PUT /k", "If-Match: *\nIf-Match: *", "If-Match"}, {"PUT /k", "If-Match: " + tags, "16 tags"},
		{"PUT /k", `If-Match: "9223372036854775808"`, "If-Match"}, {"PUT /k", `If-None-Match: "+1"`, "If-None-Match"},
		{"PUT /k", "If-Match: *\nIf-None-Match: *", "cannot be combined"},
		{"DELETE /v1/kv/k", "If-Match: \"1\"\nIf-None-Match: \"2\"", "cannot be combined"},
		{"PUT /k", "Idempotency-Key:", "Idempotency-Key"}, {"PUT /k", "Idempotency-Key: a b", "Idempotency-Key"},
		{"PUT /k", "Idempotency-Key: é", "Idempotency-Key"},
		{"PUT /k", "Idempotency-Key: " + long, "Idempotency-Key"},
		{"PUT /k", "Idempotency-Key: a\nIdempotency-Key: a", "duplicate header"},
		{"PUT /k", "Prefer: return", "return"}, {"PUT /k", "Prefer: return=all", "return"},
		{"GET /v1/kv/k?history=1", `If-Match: "1"`, "cannot be combined"},
		{"GET /k", "Prefer: wait=30", "If-None-Match"}, {"GET /k", "If-None-Match: \"1\"\nPrefer: wait=x", "wait"},
		{"GET /k", "If-None-Match: \"1\"\nPrefer: wait=61", "wait"},
		{"GET /k?revision=1", "If-None-Match: \"1\"\nPrefer: wait=1", "never changes"},
		{"GET /k", `If-None-Match: x`, "If-None-Match"},
		{"GET /k", `If-None-Match: "00"`, "If-None-Match"}, {"GET /k?min_revision=01", "", "min_revision"},
	} {
		method, target, _ := strings.Cut(row.call, " ")
		headers := "Accept: application/json\r\n"
		for line := range strings.Lines(row.headers) {
			headers += strings.TrimSuffix(line, "\n") + "\r\n"
		}
		a := rawhttp.Exchange(t, addr, method, target, headers, "")
		if p := problemOf(t, a); a.Status != 400 || !strings.Contains(p.Detail, row.named) {
			t.Errorf("%s %.80s: %d %s; want a 400 that names %s", row.call, row.headers, a.Status, a.Body, row.named)
		}
	}
	if n := ref.Changes().Revision(); n != 0 {
		t.Errorf("something was written: revision %d", n)
	}
}

func TestPrefersJSON(t *testing.T) {
	for accept, want := range map[string]bool{
		"": false, "*/*": false, "text/html": false, "application/*": false, "application/problem+json": false,
		"application/octet-stream": false,
		"application/json":         true, "Application/JSON; charset=utf-8": true, "application/json, */*": false,
		"application/json, text/plain, */*": false,
		"application/json, */*;q=0.1":       true, "application/json;q=0.5, */*;q=0.5": false,
		"application/json;q=0.5, */*": false, "application/json;q=0.5, application/octet-stream": false,
		"application/json;q=0": false,
		"application/json;q=0.5, */*, application/octet-stream;q=0.1": true,
		"application/json;q=0.5, application/*;q=0.6, */*;q=0.1":      false,
		"application/json;q=x": false, "application/json;q=2": false, "application/json;q=NaN": false,
		"application/json;q=-1":         false,
		"*/*\nAccept: application/json": false, "*/*;q=0.9\nAccept: application/json;q=0.5": false,
		"text/event-stream, application/json;q=0.9": true,
	} {
		r := httptest.NewRequest("GET", "/v1/kv/k", nil)
		for i, line := range strings.Split(accept, "\nAccept: ") {
			if i > 0 || line != "" {
				r.Header.Add("Accept", line)
			}
		}
		if got := (&options{r: r}).accept().prefersJSON(); got != want {
			t.Errorf("Accept %q: JSON %v, want %v", accept, got, want)
		}
	}
}

// Scripts search the output of curl -i for header names as they are written in their standards.
func TestSpellingOfHeaders(t *testing.T) {
	h, _ := newSecured(t, zap.NewNop())
	addr := serveTest(t, h)
	for _, path := range []string{"", "X-Other: so that net/http answers\r\n"} {
		for headers, want := range map[string]string{asApp: "\nETag: \"", "": "\nWWW-Authenticate: Bearer\r\n"} {
			c := rawhttp.Dial(t, addr)
			c.Send("GET /a/1 HTTP/1.1\r\nHost: h\r\n" + headers + path + "\r\n")
			head := ""
			for !strings.HasSuffix(head, "\r\n\r\n") {
				line, err := c.Reader.ReadString('\n')
				if err != nil {
					t.Fatal(err)
				}
				head += line
			}
			if !strings.Contains(head, want) {
				t.Errorf("%q does not contain %q", head, want)
			}
		}
	}
}

// A missing key has mod revision 0, which matches "0" but not `*`.
func TestMatchesTag(t *testing.T) {
	for tag, want := range map[string][2]bool{ // against revision 0, and 7
		`*`: {false, true}, `"0"`: {true, false}, `"7"`: {false, true}, `W/"7"`: {false, true}, `"6", "8"`: {false, false},
		`"0", "7"`: {true, true},
	} {
		p, err := parseETags(http.MethodGet, "If-None-Match", []string{tag})
		if got := [2]bool{matchesTag(&p, 0), matchesTag(&p, 7)}; err != nil || got != want {
			t.Errorf("%s: %v, %v; want %v", tag, got, err, want)
		}
	}
}

// Until its lease has started, the expiry time of a key is an estimate from the member's clock.
func TestPutEstimatesExpiry(t *testing.T) {
	_, _, addr := serveReference(t)
	before := time.Now().Truncate(time.Millisecond)
	a := rawhttp.Exchange(t, addr, "PUT", "/k?ttl=30s", "", "v")
	if a.Status != 204 {
		t.Errorf("the put returns %d %s, want 204", a.Status, a.Body)
	}
	header := a.Header.Get("Kv-Expires")
	expires, err := time.Parse(time.RFC3339, header)
	if err != nil {
		t.Fatalf("could not parse Kv-Expires: %v", err)
	}
	if expires.Before(before.Add(30*time.Second)) || expires.After(time.Now().Add(30*time.Second)) {
		t.Errorf("Kv-Expires is %s, want 30s after the put, which started at %v", header, before.UTC())
	}
	if !strings.HasSuffix(header, "Z") {
		t.Errorf("Kv-Expires is %s, want a time in UTC that ends with Z", header)
	}
}

// The other features must not make the most frequent calls more expensive.
func TestPlainCallsAllocateLittle(t *testing.T) {
	h := benchHandlers()["api"]
	// Four allocations are for the deadline. With the race detector, a pool loses some of its items.
	for method, limit := range map[string]float64{"GET": 10, "PUT": 11} {
		body := strings.NewReader(strings.Repeat("v", 256))
		r := httptest.NewRequest(method, "/bench-key", io.NopCloser(body))
		r.ContentLength = 256
		if method == "GET" {
			r.Body, r.ContentLength = http.NoBody, 0
		}
		w := &nullWriter{http.Header{}}
		allocs := testing.AllocsPerRun(100, func() {
			clear(w.h)
			body.Seek(0, io.SeekStart)
			h.ServeHTTP(w, r)
		})
		if allocs > limit {
			t.Errorf("%s: %v allocations, want at most %v", method, allocs, limit)
		}
	}
}

// Every rejection by the state machine has a declared error, and never becomes an internal one.
func TestRejectedCommands(t *testing.T) {
	for refused, want := range map[kv.Refusal]string{
		kv.RefusedCondition: "412 precondition_failed", kv.RefusedNoLease: "404 lease_not_found",
		kv.RefusedTooLarge: "413 too_large",
		kv.RefusedMismatch: "422 idempotency_mismatch", kv.RefusedExpired: "409 idempotency_expired",
		kv.RefusedTooManyResults: "429 overloaded",
		kv.RefusedQuota:          "507 quota_exceeded",
		200:                      "500 internal",
	} {
		f := &fakeBackend{result: &kv.Result{Refused: refused, Revision: 9, Entry: record.Entry{ModRevision: 7},
			Window: 90500 * time.Millisecond}}
		a := rawhttp.Exchange(t, serveTest(t, newTestAPI(f, testLimits())), "PUT", "/v1/kv/k",
			"Accept: application/json\r\nIdempotency-Key: a\r\n", "v")
		p := problemOf(t, a)
		if got := strconv.Itoa(a.Status) + " " + string(p.Code); got != want || a.Header.Get("Kv-Idempotency-Window") != "1m30s" {
			t.Errorf("refusal %d: %s, window %q; want %s", refused, got, a.Header.Get("Kv-Idempotency-Window"), want)
		}
		if isCondition := refused == kv.RefusedCondition; (a.Header.Get("Etag") == `"7"`) != isCondition ||
			(p.CurrentRevision == 7) != isCondition {
			t.Errorf("refusal %d: ETag %q, current_revision %d", refused, a.Header.Get("Etag"), p.CurrentRevision)
		}
	}
	// A window of less than a second is not announced, because it is useless to clients.
	f := &fakeBackend{result: &kv.Result{Revision: 9, Window: 999 * time.Millisecond}}
	a := rawhttp.Exchange(t, serveTest(t, newTestAPI(f, testLimits())), "PUT", "/v1/kv/k", "Idempotency-Key: a\r\n", "v")
	if got, ok := a.Header["Kv-Idempotency-Window"]; ok {
		t.Errorf("window %q", got)
	}
}

// The response says why a revision cannot be read.
func TestUnreadableRevisions(t *testing.T) {
	for _, row := range []struct {
		err  error
		want string
		gone int64
	}{
		{&errs.CompactedError{Compact: 41}, "410 revision_compacted", 41},
		{errs.FutureRevision, "400 future_revision", 0},
		{errs.KeyNotFound, "404 key_not_found", 0},
	} {
		h := newTestAPI(&fakeBackend{err: row.err}, testLimits())
		a := rawhttp.Exchange(t, serveTest(t, h), "GET", "/v1/kv/k?revision=7", "Accept: application/json\r\n", "")
		p := problemOf(t, a)
		if got := strconv.Itoa(a.Status) + " " + string(p.Code); got != row.want || p.CompactRevision != row.gone {
			t.Errorf("%v: %s, compact_revision %d; want %s, %d", row.err, got, p.CompactRevision, row.want, row.gone)
		}
		if calls := h.takeCalls(); len(calls) != 1 || calls[0] != `get "k" at 7` {
			t.Errorf("calls %q", calls)
		}
	}
}

// A client that reads its response slowly does not block others.
func TestSlotIsFreeWhileResponsesAreWritten(t *testing.T) {
	h, _ := newReferenceAPI(t, testLimits())
	for _, row := range []struct{ call, headers, body string }{
		{"PUT /v1/kv/k", "Prefer: return=representation", "v"}, {"GET /v1/kv/k", "Accept: application/json", ""},
		{"POST /v1/txn", "", `{"then":[{"get":{"key":"k"}}]}`}, {"POST /v1/leases", "", `{"ttl":"30s"}`},
		{"GET /v1/leases/1", "", ""}, {"PUT /v1/leases/1", "", ""},
	} {
		method, target, _ := strings.Cut(row.call, " ")
		r := httptest.NewRequest(method, target, strings.NewReader(row.body))
		if name, value, ok := strings.Cut(row.headers, ": "); ok {
			r.Header.Set(name, value)
		}
		w := &slotWatcher{ResponseWriter: httptest.NewRecorder(), inFlight: h.inFlight, during: -1}
		h.ServeHTTP(w, r)
		if w.during != 0 {
			t.Errorf("%s: %d slots held while writing", row.call, w.during)
		}
	}
}

func TestSlotsBoundDataCalls(t *testing.T) {
	l := testLimits()
	l.MaxInFlight = 0
	h, ref := newReferenceAPI(t, l)
	addr := serveTest(t, h)
	for _, call := range []string{"GET /k", "PUT /k", "DELETE /v1/kv/k", "POST /v1/txn", "POST /v1/leases",
		"GET /v1/leases/1", "PUT /v1/leases/1", "DELETE /v1/leases/1"} {
		body := ""
		switch call {
		case "POST /v1/leases":
			body = `{"ttl":"30s"}`
		case "POST /v1/txn": // the slot is taken after the body was read and parsed
			body = `{"then":[{"get":{"key":"k"}}]}`
		}
		step := httpStep{call: call, body: body, status: 429, code: api.CodeOverloaded, calls: "none"}
		step.want = []string{"Retry-After: 1"}
		step.run(t, addr, ref)
	}
	if n := h.inFlight.Load(); n != 0 {
		t.Errorf("%d in flight", n)
	}
}

// A write with an unknown outcome gets the same advice from all calls.
func TestOpenWrites(t *testing.T) {
	for _, call := range []string{"PUT /k", "DELETE /v1/kv/k", "POST /v1/txn", "POST /v1/leases", "PUT /v1/leases/1",
		"DELETE /v1/leases/1"} {
		for _, row := range []struct {
			err     error
			status  int
			outcome api.Outcome
		}{{errs.CommitTimeout, 504, api.OutcomeUnknown}, {errs.NoLeader, 503, api.OutcomeNotApplied},
			{errs.DiskLow, 507, api.OutcomeNotApplied}, {errors.New("x"), 500, api.OutcomeUnknown}} {
			body := ""
			if strings.HasPrefix(call, "POST") {
				body = `{"ttl":"30s"}`
			}
			if call == "POST /v1/txn" {
				body = `{}`
			}
			method, target, _ := strings.Cut(call, " ")
			a := rawhttp.Exchange(t, serveTest(t, newTestAPI(&fakeBackend{err: row.err}, testLimits())), method, target,
				"Accept: application/json\r\n", body)
			if p := problemOf(t, a); a.Status != row.status || p.Outcome != row.outcome {
				t.Errorf("%s with the store error %q returns %d %s, want %d with outcome %q",
					call, row.err, a.Status, a.Body, row.status, row.outcome)
			}
		}
	}
}

// The types of package api can decode the JSON entry.
func TestEntryJSONRoundTrip(t *testing.T) {
	h, ref := newReferenceAPI(t, testLimits())
	addr := serveTest(t, h)
	ref.do(kv.Command{Op: kv.OpPut, Key: "k\xff", Value: []byte("\x00<&>\u2028"), TTL: time.Minute, Wall: 1})
	a := rawhttp.Exchange(t, addr, "GET", "/v1/kv/k%FF", "Accept: application/json\r\n", "")
	var e api.Entry
	if err := json.Unmarshal([]byte(a.Body), &e); err != nil {
		t.Fatalf("could not decode the entry %s: %v", a.Body, err)
	}
	if e.Key != "k\xff" || string(e.Value) != "\x00<&>\u2028" {
		t.Errorf("the decoded entry is %q=%q, want %q=%q", e.Key, e.Value, "k\xff", "\x00<&>\u2028")
	}
	if e.CreateRevision != 1 || e.ModRevision != 1 || e.Version != 1 {
		t.Errorf("the decoded entry has create revision %d, mod revision %d and version %d, want 1 for each",
			e.CreateRevision, e.ModRevision, e.Version)
	}
	if want := time.UnixMilli(1 + 60_000); e.Lease != 1001 || !e.Expires.Equal(want) {
		t.Errorf("the decoded entry has lease %d until %v, want 1001 until %v", e.Lease, e.Expires, want)
	}
}

func FuzzETags(f *testing.F) {
	for _, s := range []string{`*`, `"17"`, `W/"17"`, `"1", "2"`, `"0"`, `"017"`, `""`, `,`, `"1`,
		`"9223372036854775807"`, "\"1\"\n\"2\""} {
		f.Add(s, false)
		f.Add(s, true)
	}
	f.Fuzz(func(t *testing.T, text string, write bool) {
		for _, header := range []string{"If-Match", "If-None-Match"} {
			method := http.MethodGet
			if write {
				method = http.MethodPut
			}
			p, err := parseETags(method, header, strings.Split(text, "\n"))
			if err != nil {
				if !errors.Is(err, errs.BadRequest) || p.Kind != kv.CheckNothing || p.Revisions != nil {
					t.Fatalf("parsing %s: %q returns %+v, %v; want no condition and a bad request",
						header, text, p, err)
				}
				continue
			}
			var batch kv.Batch
			c := kv.Command{Op: kv.OpDelete, Key: "k", If: p}
			if err := kv.DecodeBatch(kv.AppendBatch(nil, 0, 0, 0, kv.AppendCommand(nil, &c)), &batch); write && err != nil {
				t.Fatalf("%q: cannot decode %+v: %v", text, p, err)
			}
			for _, revision := range p.Revisions { // tags are opaque, so there must be only one spelling
				if !strings.Contains(text, `"`+strconv.FormatInt(revision, 10)+`"`) {
					t.Fatalf("%q does not contain revision %d", text, revision)
				}
			}
			if quoted := strings.Count(text, `"`) / 2; len(p.Revisions) > quoted {
				t.Fatalf("%s: %q is parsed as the revisions %v, want at most %d", header, text, p.Revisions, quoted)
			}
			checksExistence := p.Kind == kv.CheckExists || p.Kind == kv.CheckAbsent
			if checksExistence != (strings.Trim(text, ", \t\n") == "*") {
				t.Fatalf("%s: %q is parsed as %+v, want an existence check if and only if it is *", header, text, p)
			}
		}
	})
}

// A member that cannot confirm that it is up to date answers no read, unless the client accepts stale data.
func TestReadsAreLinearizable(t *testing.T) {
	h, b := newReferenceAPI(t, testLimits())
	b.do(put("a", "1"))
	b.Unconfirmed = errs.NoLeader
	runSteps(t, serveTest(t, h), b, []httpStep{
		{call: "GET /v1/kv/a?consistency=stale", status: 200},
		{call: "GET /a", status: 503},
		{call: "GET /v1/kv/a", status: 503},
		{call: "GET /v1/kv/a?history=1", status: 503},
		{call: "GET /v1/kv/a", headers: "Prefer: wait=1\nIf-None-Match: \"7\"", status: 503},
		{call: "GET /v1/kv", status: 503},
		{call: "GET /v1/kv", headers: "Accept: application/x-ndjson", status: 503},
		{call: "POST /v1/txn", body: `{"then":[{"get":{"key":"a"}}]}`, status: 503},
		{call: "GET /v1/leases", status: 503},
		{call: "GET /v1/leases/1", status: 503},
		{call: "GET /v1/watch?from=9", status: 503},
	})
}

// A large entry is sent in pieces, with the same status as a small one. A 304 needs no memory for the value.
func TestLargeEntryResponses(t *testing.T) {
	l := testLimits()
	h, _ := newReferenceAPI(t, l)
	a := ask(t, h, "PUT", "/v1/kv/k", strings.Repeat("v", smallResponse+1), "Prefer: return=representation")
	if a.Status != 201 || !strings.HasSuffix(a.Body, `"version":1}`+"\n") {
		t.Errorf("%d with %d bytes", a.Status, len(a.Body))
	}
	l.Memory.Responses.Force("", l.Memory.Responses.Limit)
	if a := ask(t, h, "GET", "/v1/kv/k", "", `If-None-Match: "1"`); a.Status != 304 {
		t.Errorf("without free memory: %d %s", a.Status, a.Body)
	}
}
