package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http/httptest"
	"slices"
	"strconv"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/kvjson"
	"pontoon/internal/data/record"
	"pontoon/internal/testing/rawhttp"
)

// contents returns a store as one line: "k"="v"@create.version/lease.
func contents(b *referenceBackend) string {
	b.RLock()
	defer b.RUnlock()
	var rows []string
	b.State.Ascend("", func(e record.Entry) bool {
		row := fmt.Sprintf("%q=%q", e.Key, short(e.Value))
		if e.Version != 1 {
			row += fmt.Sprintf(".%d", e.Version)
		}
		if e.Lease != 0 {
			row += fmt.Sprintf("/%d", e.Lease)
		}
		rows = append(rows, row)
		return true
	})
	return strings.Join(rows, " ")
}

func TestImport(t *testing.T) {
	for _, row := range []struct {
		name, query, body, want, state string
	}{
		{"nothing", "", "", `{"put":0,"deleted":0,"skipped":0,"revision":2}`, `"a"="old" "b"="old"`},
		{"empty lines", "", "\n \t\r\n\n", `{"put":0,"deleted":0,"skipped":0,"revision":2}`, `"a"="old" "b"="old"`},
		{"put", "", `{"key":"a","value":"x"}`, `{"put":1,"deleted":0,"skipped":0,"revision":3}`, `"a"="x".2 "b"="old"`},
		{
			"line ends", "", "{\"key\":\"c\",\"value\":\"x\"}\r\n\n{\"key\":\"d\",\"value\":\"\"}\n",
			`{"put":2,"deleted":0,"skipped":0,"revision":4}`, `"a"="old" "b"="old" "c"="x" "d"=""`,
		},
		{
			"base64", "", `{"key_b64":"/w==","value_b64":"AP8="}`, `{"put":1,"deleted":0,"skipped":0,"revision":3}`,
			`"a"="old" "b"="old" "\xff"="\x00\xff"`,
		},
		{
			"mixed", "", `{"key":"ÿ","value_b64":"YQ=="}` + "\n" + `{"key_b64":"Yg==","value":"ü"}`,
			`{"put":2,"deleted":0,"skipped":0,"revision":4}`, `"a"="old" "b"="ü".2 "ÿ"="a"`,
		},
		{
			"escapes", "", `{"\u006bey":"a\u0000\n\ud83d\ude00","value":"\"\\\/"}`,
			`{"put":1,"deleted":0,"skipped":0,"revision":3}`, `"a"="old" "a\x00\n😀"="\"\\/" "b"="old"`,
		},
		{
			"delete", "", `{"key":"a","delete":true}` + "\n" + `{"key":"x","delete":true}`,
			`{"put":0,"deleted":1,"skipped":0,"revision":3}`, `"b"="old"`,
		},
		{"a key again", "", `{"key":"c","value":"1"}` + "\n" + `{"key":"c","value":"2"}` + "\n" +
			`{"key":"c","delete":true}` + "\n" + `{"key":"c","value":"3"}`,
			`{"put":3,"deleted":1,"skipped":0,"revision":6}`, `"a"="old" "b"="old" "c"="3"`},
		{
			"what exports have", "", `{"key":"c","value":"1","create_revision":9,"mod_revision":10,"version":11}`,
			`{"put":1,"deleted":0,"skipped":0,"revision":3}`, `"a"="old" "b"="old" "c"="1"`,
		},
		{
			"upsert", "?mode=upsert", `{"key":"a","value":"x"}`, `{"put":1,"deleted":0,"skipped":0,"revision":3}`,
			`"a"="x".2 "b"="old"`,
		},
		{
			"create", "?mode=create",
			`{"key":"a","value":"x"}` + "\n" + `{"key":"c","value":"x"}` + "\n" + `{"key":"c","value":"y"}`,
			`{"put":1,"deleted":0,"skipped":2,"revision":3}`, `"a"="old" "b"="old" "c"="x"`,
		},
		{
			"atomic", "?atomic=true",
			`{"key":"a","value":"x"}` + "\n" + `{"key":"c","value":"x"}` + "\n" + `{"key":"b","delete":true}`,
			`{"put":2,"deleted":1,"skipped":0,"revision":3}`, `"a"="x".2 "c"="x"`,
		},
		{
			"atomic replacement", "?atomic",
			`{"key":"a","delete":true}` + "\n" + `{"key":"a","delete":true}` + "\n" + `{"key":"a","value":"x"}`,
			`{"put":1,"deleted":1,"skipped":0,"revision":3}`, `"a"="x" "b"="old"`,
		},
		{
			"atomic create", "?atomic&mode=create", `{"key":"a","value":"x"}` + "\n" + `{"key":"c","value":"x"}`,
			`{"put":1,"deleted":0,"skipped":1,"revision":3}`, `"a"="old" "b"="old" "c"="x"`,
		},
		{"atomic nothing", "?atomic", "", `{"put":0,"deleted":0,"skipped":0,"revision":2}`, `"a"="old" "b"="old"`},
		{
			"trailer", "",
			`{"key":"c","value":"x"}` + "\n\n" + `{"key":"x","delete":true}` + "\n" + `{"end":true,"items":2,"revision":99}` + "\n\n \n",
			`{"put":1,"deleted":0,"skipped":0,"revision":3}`, `"a"="old" "b"="old" "c"="x"`,
		},
		{
			"trailer alone", "", `{"revision":0,"items":0,"end":true}`, `{"put":0,"deleted":0,"skipped":0,"revision":2}`,
			`"a"="old" "b"="old"`,
		},
		{
			"ttl", "", `{"key":"c","value":"x","ttl":"30s"}`, `{"put":1,"deleted":0,"skipped":0,"revision":3}`,
			`"a"="old" "b"="old" "c"="x"/9000000000000001`,
		},
		{
			"lease", "", `{"key":"c","value":"x","lease":"1"}`, `{"put":1,"deleted":0,"skipped":0,"revision":3}`,
			`"a"="old" "b"="old" "c"="x"/1`,
		},
		{"expires", "", `{"key":"c","value":"x","lease":"77","expires":"2126-01-02T03:04:05Z"}`, "", ""},
		{
			"expired", "",
			`{"key":"c","value":"x","lease":"77","expires":"2016-01-02T03:04:05.678+02:00"}` + "\n" + `{"key":"d","value":"x"}`,
			`{"put":1,"deleted":0,"skipped":1,"revision":3}`, `"a"="old" "b"="old" "d"="x"`,
		},
		{
			"all expired", "", `{"key":"a","value":"x","expires":"2016-01-02T03:04:05Z"}`,
			`{"put":0,"deleted":0,"skipped":1,"revision":2}`, `"a"="old" "b"="old"`,
		},
		{
			"all expired, atomic", "?atomic", `{"key":"a","value":"x","expires":"2016-01-02T03:04:05Z"}`,
			`{"put":0,"deleted":0,"skipped":1,"revision":2}`, `"a"="old" "b"="old"`,
		},
	} {
		t.Run(row.name, func(t *testing.T) {
			h, b := newReferenceAPI(t, testLimits())
			b.do(kv.Command{Op: kv.OpGrant, TTL: time.Minute},
				kv.Command{Op: kv.OpPut, Key: "a", Value: []byte("old")},
				kv.Command{Op: kv.OpPut, Key: "b", Value: []byte("old")})
			b.fixLeaseIDs()
			// The media type is ignored, because curl -d sends that of forms.
			a := ask(t, h, "POST", "/v1/kv"+row.query, row.body, "Content-Type: application/x-www-form-urlencoded")
			if row.want == "" {
				if a.Status != 400 || !strings.Contains(a.Body, "must be within 8760h") {
					t.Fatalf("the import returns %d %s, want 400 for an expiry beyond 8760h", a.Status, a.Body)
				}
				return
			}
			if a.Status != 200 || a.Body != row.want+"\n" {
				t.Errorf("the import returns %d %s, want 200 %s", a.Status, a.Body, row.want)
			}
			if got := contents(b); got != row.state {
				t.Errorf("store %s, want %s", got, row.state)
			}
			if want := strconv.FormatInt(b.Changes().Revision(), 10); a.Header.Get("Kv-Revision") != want {
				t.Errorf("Kv-Revision %q, want %s", a.Header.Get("Kv-Revision"), want)
			}
			if n := h.inFlight.Load(); n != 0 {
				t.Errorf("%d slots are in use", n)
			}
		})
	}
}

func TestImportBadLines(t *testing.T) {
	l := testLimits()
	l.MaxKeyBytes, l.MaxValueBytes = 10, 20
	for _, row := range []struct{ line, detail string }{
		{`x`, "line 3: invalid character 'x'"},
		{`[]`, "line 3: expected an object"},
		{`{}`, "line 3: expected exactly one of the fields key, key_b64"},
		{`null`, "line 3: expected an object"},
		{`{"key":"k"}`, "line 3: expected exactly one of the fields value, value_b64"},
		{`{"value":"v"}`, "line 3: expected exactly one of the fields key, key_b64"},
		{`{"key":"k","key_b64":"aw==","value":"v"}`, "line 3: expected exactly one of the fields key, key_b64"},
		{`{"key":"k","value":"v","value_b64":"dg=="}`, "line 3: expected exactly one of the fields value, value_b64"},
		{`{"key":"k","vaule":"v"}`, "line 3: vaule: unknown field"},
		{`{"Key":"k","value":"v"}`, "line 3: Key: unknown field"},
		{`{"key":"k","value":"v","deleted":true}`, "line 3: deleted: unknown field"},
		{`{"key":"k","key":"k","value":"v"}`, "line 3: key: duplicate field"},
		{`{"key":null,"value":"v"}`, "line 3: key: expected a string"},
		{`{"key":"k","value":null}`, "line 3: value: expected a string"},
		{`{"key":"k","value":5}`, "line 3: value: expected a string"},
		{`{"key":"","value":"v"}`, "line 3: key: the key is empty"},
		{`{"key":"12345678901","value":"v"}`, "line 3: key: the key has 11 bytes"},
		{`{"key":"k","value":"123456789012345678901"}`, "line 3: value: the value has 21 bytes"},
		{`{"key":"k","value_b64":"v"}`, "line 3: value_b64: expected base64"},
		{`{"key":"k","value_b64":"dg"}`, "line 3: value_b64: expected base64"},
		{`{"key":"k","value":"\ud800"}`, "line 3: value: invalid surrogate pair"},
		{"{\"key\":\"k\",\"value\":\"\xff\"}", "line 3: value: the string is not valid UTF-8"},
		{"{\"key\":\"k\",\"value\":\"\t\"}", `line 3: value: invalid character '\t' in string`},
		{`{"key":"k","value":"v"`, "line 3: unexpected end of JSON"},
		{`{"key":"k","value":"v"} x`, "line 3: unexpected data after the JSON value"},
		{`{"key":"k","value":"v"}{"key":"k","value":"v"}`, "line 3: unexpected data after the JSON value"},
		{`{"key":"k","value":"v","version":-1}`, "line 3: version: expected a whole number"},
		{`{"key":"k","value":"v","mod_revision":"1"}`, "line 3: mod_revision: expected a whole number"},
		{`{"key":"k","value":"v","create_revision":1.5}`, "line 3: create_revision: expected a whole number"},
		{`{"key":"k","value":"v","ttl":"0s"}`, "line 3: ttl: expected a duration"},
		{`{"key":"k","value":"v","ttl":"999ms"}`, "line 3: ttl: expected a duration"},
		{`{"key":"k","value":"v","ttl":"87600h"}`, "line 3: ttl: expected a duration"},
		{`{"key":"k","value":"v","ttl":30}`, "line 3: ttl: expected a string"},
		{`{"key":"k","value":"v","lease":1}`, "line 3: lease: expected a lease ID"},
		{`{"key":"k","value":"v","lease":"0"}`, "line 3: lease: expected a lease ID"},
		{`{"key":"k","value":"v","lease":"1","ttl":"5s"}`, "line 3: ttl cannot be combined"},
		{`{"key":"k","value":"v","expires":"2126-01-02T03:04:05Z","ttl":"5s"}`, "line 3: ttl cannot be combined"},
		{`{"key":"k","value":"v","expires":"2126-01-02T03:04:05Z"}`, "line 3: expires must be within 8760h"},
		{`{"key":"k","value":"v","expires":"tomorrow"}`, "line 3: expires: expected an RFC 3339 time"},
		{`{"key":"k","value":"v","expires":"2026-01-02 03:04:05"}`, "line 3: expires: expected an RFC 3339 time"},
		{`{"key":"k","value":"v","expires":5}`, "line 3: expires: expected a string"},
		{`{"key":"k","delete":false}`, "line 3: delete: must be true"},
		{`{"key":"k","delete":1}`, "line 3: delete: must be true"},
		{`{"key":"k","delete":true,"value":"v"}`, "line 3: a delete cannot have"},
		{`{"key":"k","delete":true,"value_b64":""}`, "line 3: a delete cannot have"},
		{`{"key":"k","delete":true,"ttl":"5s"}`, "line 3: a delete cannot have"},
		{`{"key":"k","delete":true,"lease":"1"}`, "line 3: a delete cannot have"},
		{`{"key":"k","delete":true,"expires":"2026-01-02T03:04:05Z"}`, "line 3: a delete cannot have"},
		{`{"delete":true}`, "line 3: expected exactly one of the fields key, key_b64"},
		{`{"end":true,"items":1,"revision":2}`, "line 3: the last line says 1 items, but there are 2"},
		{`{"end":true,"items":3,"revision":2}`, "line 3: the last line says 3 items, but there are 2"},
		{`{"end":false,"items":2,"revision":2}`, "line 3: end: must be true"},
		{`{"end":true,"items":2}`, "line 3: the last line of an export has exactly the fields"},
		{`{"items":2,"revision":2}`, "line 3: the last line of an export has exactly the fields"},
		{`{"end":true,"items":2,"revision":2,"key":"k"}`, "line 3: the last line of an export has exactly the fields"},
		{`{"key":"k","value":"v","revision":5}`, "line 3: the last line of an export has exactly the fields"},
		{`{"end":true,"items":2,"revision":2}` + "\n\n" + `{"key":"k","value":"v"}`, "line 5: unexpected line after the end"},
		{
			`{"end":true,"items":2,"revision":2}` + "\n" + `{"end":true,"items":2,"revision":2}`,
			"line 4: unexpected line after the end",
		},
		{`{"key":"k","value":"` + strings.Repeat(" ", 5000), "line 3 exceeds the limit of 4276 bytes"},
	} {
		before := `{"key":"a","value":"1"}` + "\n" + `{"key":"b","value":"2"}` + "\n"
		after := "\n" + `{"key":"never","value":""}` + "\n"
		status, code := 400, api.CodeBadRequest
		switch {
		case strings.Contains(row.detail, "key has"):
			status, code = 414, api.CodeKeyTooLong
		case strings.Contains(row.detail, "value has"), strings.Contains(row.detail, "exceeds the limit"):
			status, code = 413, api.CodeTooLarge
		}
		var line int
		if _, err := fmt.Sscanf(row.detail, "line %d", &line); err != nil {
			t.Fatal(err)
		}
		for _, query := range []string{"", "?atomic=true"} {
			h, b := newReferenceAPI(t, l)
			a := askJSON(t, h, "POST", "/v1/kv"+query, before+row.line+after, status, nil)
			p := problemOf(t, a)
			if !strings.HasPrefix(p.Detail, row.detail) || p.Code != code || p.Line != line {
				t.Errorf("%s%s:\n%s, want %q", row.line, query, a.Body, row.detail)
			}
			state, outcome, applied := `"a"="1" "b"="2"`, api.OutcomeApplied, &api.Imported{Put: 2, Revision: 2}
			if query != "" {
				state, outcome, applied = "", api.OutcomeNotApplied, nil
			}
			if got := contents(b); got != state || p.Outcome != outcome || fmt.Sprint(p.Applied) != fmt.Sprint(applied) {
				t.Errorf("%s%s: store %s, %s", row.line, query, got, a.Body)
			}
		}
		// With an idempotency key, the import is one command, and the key remains unused.
		h, b := newReferenceAPI(t, l)
		for _, body := range []string{before + row.line + after, before} {
			a := ask(t, h, "POST", "/v1/kv", body, "Idempotency-Key: one")
			if bad := body != before; bad != (a.Status == status) || bad != (contents(b) == "") {
				t.Errorf("%s with a key: %d %s, store %s", row.line, a.Status, a.Body, contents(b))
			}
		}
	}
}

func TestImportErrors(t *testing.T) {
	h, _ := newReferenceAPI(t, testLimits())
	for query, detail := range map[string]string{
		"mode=replace": "must be upsert or create", "atomic=1": "must be true, false or empty",
		"prefix=a": `unknown query option "prefix"`,
		"limit=1":  `unknown query option "limit"`, "ttl=5s": `unknown query option "ttl"`, "timeout=0": "must be a duration",
	} {
		if a := ask(t, h, "POST", "/v1/kv?"+query, "{}"); a.Status != 400 || !strings.Contains(a.Body, detail) {
			t.Errorf("an import with %s returns %d %s, want 400 with %q", query, a.Status, a.Body, detail)
		}
	}
	if a := ask(t, h, "POST", "/v1/kv", "{}", "If-Match: *"); a.Status != 400 || !strings.Contains(a.Body, "If-Match") {
		t.Errorf("an import with If-Match returns %d %s, want a 400 that names the header", a.Status, a.Body)
	}
	if a := ask(t, h, "POST", "/v1/kv", "{}", "Origin: http://evil.example"); a.Status != 403 {
		t.Errorf("a request from a page of another origin: %d %s", a.Status, a.Body)
	}
	l := testLimits()
	l.MaxTxnBytes = 30
	h, b := newReferenceAPI(t, l)
	body := `{"key":"a","value":"123456789"}`
	for _, header := range []string{"Idempotency-Key: one", "X: y"} {
		a := askJSON(t, h, "POST", "/v1/kv?atomic", body, 413, nil, header)
		const hint = "its length is not limited"
		if p := problemOf(t, a); p.Code != api.CodeTooLarge || !strings.Contains(p.Hint, hint) {
			t.Errorf("the error for a long atomic import with %q is %s, want %s with the hint %q",
				header, a.Body, api.CodeTooLarge, hint)
		}
		if got := contents(b); got != "" {
			t.Errorf("the store has %s after a rejected import with %q, want nothing", got, header)
		}
	}
	askJSON(t, h, "POST", "/v1/kv?atomic", body[:len(body)-5]+`"}`, 200, nil)
	if a := ask(t, h, "POST", "/v1/kv", strings.Repeat(body+"\n", 10)); a.Status != 200 {
		t.Errorf("a streamed import above the transaction limit returns %d %s, want 200", a.Status, a.Body)
	}
}

func TestAtomicImportOfOneKeyTwice(t *testing.T) {
	h, b := newReferenceAPI(t, testLimits())
	put, del := `{"key":"a","value":"x"}`, `{"key_b64":"YQ==","delete":true}`
	for _, row := range []struct {
		lines []string
		bad   int
	}{
		{[]string{put, put}, 2}, {[]string{put, "", del}, 3}, {[]string{del, put, del}, 3}, {[]string{del, put, put}, 3},
		{[]string{del, del, put}, 0},
	} {
		a := ask(t, h, "POST", "/v1/kv?atomic", strings.Join(row.lines, "\n"), "Accept: application/json")
		if row.bad == 0 {
			if a.Status != 200 {
				t.Errorf("the import of %q returns %d %s, want 200", row.lines, a.Status, a.Body)
			}
			continue
		}
		p := problemOf(t, a)
		if a.Status != 400 || p.Outcome != api.OutcomeNotApplied {
			t.Errorf("the import of %q returns %d %s, want 400 and not_applied", row.lines, a.Status, a.Body)
		}
		if want := "the key is already in line"; p.Line != row.bad || !strings.Contains(p.Detail, want) {
			t.Errorf("the error for %q is %q in line %d, want %q in line %d",
				row.lines, p.Detail, p.Line, want, row.bad)
		}
		if got := contents(b); got != "" {
			t.Errorf("the store has %s after the rejected import of %q, want nothing", got, row.lines)
		}
	}
}

// importLines returns n puts, of the keys 0 to n-1.
func importLines(n int) string {
	var s strings.Builder
	for i := range n {
		fmt.Fprintf(&s, `{"key":"k%07d","value":"%d"}`+"\n", i, i)
	}
	return s.String()
}

func TestImportChunks(t *testing.T) {
	t.Parallel()
	_, b := newReferenceAPI(t, testLimits())
	var chunks []int
	h := newTestAPIOver(&hooked{Backend: b, onPropose: func(ctx context.Context, c *kv.Command) (kv.Result, error) {
		if !c.Txn.SeparateRevisions || !c.Txn.CountsOnly {
			t.Errorf("a chunk has SeparateRevisions %v and CountsOnly %v, want both true",
				c.Txn.SeparateRevisions, c.Txn.CountsOnly)
		}
		if c.IdempotencyKey != nil {
			t.Errorf("a chunk has the idempotency key %v, want none", c.IdempotencyKey)
		}
		if c.Wall == 0 {
			t.Error("a chunk has the wall time 0, want the member's time")
		}
		chunks = append(chunks, len(c.Txn.Then))
		return b.Propose(ctx, c)
	}}, b.fake, testLimits())
	for _, row := range []struct {
		body string
		want []int
	}{
		{importLines(2500), []int{1000, 1000, 500}},
		{importLines(1000), []int{1000}},
		{importLines(1001), []int{1000, 1}},
		{strings.Repeat(`{"key":"k","value":"`+strings.Repeat("x", 100_000)+`"}`+"\n", 5), []int{2, 2, 1}},
		{`{"key":"k","value":"` + strings.Repeat("x", 1<<20) + `"}` + "\n" + importLines(3), []int{1, 3}},
		{`{"key":"k","value":"` + strings.Repeat(`\u0001`, 1<<20) + `"}`, []int{1}}, // the longest possible line
	} {
		chunks = nil
		if a := ask(t, h, "POST", "/v1/kv?timeout=1m", row.body); a.Status != 200 || !slices.Equal(chunks, row.want) {
			t.Errorf("the import returns %d %s after chunks of %v lines, want 200 after %v",
				a.Status, a.Body, chunks, row.want)
		}
	}
}

// A failure in the middle reports the first line that may not have been applied, and what was applied before it.
func TestImportFailsInTheMiddle(t *testing.T) {
	for _, row := range []struct {
		err     error
		chunk   int // index of the chunk that fails
		status  int
		outcome api.Outcome
		detail  string
	}{
		{errs.NoLeader, 0, 503, api.OutcomeNotApplied, "lines 1 to 1000: "},
		{errs.NoLeader, 1, 503, api.OutcomeApplied, "lines 1001 to 2000: "},
		{errs.NoLeader, 2, 503, api.OutcomeApplied, "lines 2001 to 2001: "},
		{errs.Stopping, 1, 503, api.OutcomeApplied, "lines 1001 to 2000: "},
		{errs.DiskLow, 1, 507, api.OutcomeApplied, "lines 1001 to 2000: "},
		{errs.NotProposed, 1, 429, api.OutcomeApplied, "lines 1001 to 2000: "},
		{errs.CommitTimeout, 0, 504, api.OutcomeUnknown, "lines 1 to 1000: "},
		{errs.CommitTimeout, 1, 504, api.OutcomeUnknown, "lines 1001 to 2000: "},
		{errors.New("whatever"), 1, 500, api.OutcomeUnknown, ""},
	} {
		_, b := newReferenceAPI(t, testLimits())
		n := 0
		h := newTestAPIOver(&hooked{Backend: b, onPropose: func(ctx context.Context, c *kv.Command) (kv.Result, error) {
			if n++; n > row.chunk {
				return kv.Result{}, row.err
			}
			return b.Propose(ctx, c)
		}}, b.fake, testLimits())
		a := askJSON(t, h, "POST", "/v1/kv", importLines(2001), row.status, nil)
		p := problemOf(t, a)
		detail := strings.Replace(row.detail, "lines 2001 to 2001", "line 2001", 1)
		failure := fmt.Sprintf("%q in chunk %d", row.err, row.chunk)
		if want := 1000*row.chunk + 1; p.Line != want {
			t.Errorf("%s: the error names line %d, want %d", failure, p.Line, want)
		}
		if !strings.HasPrefix(p.Detail, detail) {
			t.Errorf("%s: the detail is %q, want the prefix %q", failure, p.Detail, detail)
		}
		if p.Outcome != row.outcome {
			t.Errorf("%s: the outcome is %q, want %q", failure, p.Outcome, row.outcome)
		}
		applied := api.Imported{Put: int64(1000 * row.chunk), Revision: int64(1000 * row.chunk)}
		if p.Applied == nil || *p.Applied != applied {
			t.Errorf("%s: the applied part is %+v, want %+v", failure, p.Applied, applied)
		}
		if want := fmt.Sprintf("continue from line %d: ", p.Line); !strings.HasPrefix(p.Hint, want) {
			t.Errorf("%s: the hint is %q, want the prefix %q", failure, p.Hint, want)
		}
		if n := h.inFlight.Load(); n != 0 {
			t.Errorf("%d slots are in use", n)
		}
		// An import in one piece fails as a whole.
		n = 1000
		a = askJSON(t, h, "POST", "/v1/kv?atomic", importLines(5), row.status, nil)
		if p := problemOf(t, a); p.Line != 0 || p.Applied != nil || p.Outcome == api.OutcomeApplied {
			t.Errorf("the error for %q in an atomic import is %s, want no line and nothing applied", row.err, a.Body)
		}
	}
}

// If a chunk fails, the response is not about an invalid line after it.
func TestImportFailureBeforeBadLine(t *testing.T) {
	_, b := newReferenceAPI(t, testLimits())
	h := newTestAPIOver(&hooked{Backend: b, onPropose: func(context.Context, *kv.Command) (kv.Result, error) {
		return kv.Result{}, errs.CommitTimeout
	}}, b.fake, testLimits())
	a := askJSON(t, h, "POST", "/v1/kv", importLines(5)+"x\n", 504, nil)
	if p := problemOf(t, a); p.Line != 1 || p.Outcome != api.OutcomeUnknown {
		t.Error(a.Body)
	}
}

// A missing lease causes the whole chunk to be rejected.
func TestImportLeases(t *testing.T) {
	const body = `{"key":"a","value":"x","lease":"1"}` + "\n" + `{"key":"b","value":"x","lease":"7"}`
	h, b := newReferenceAPI(t, testLimits())
	b.do(kv.Command{Op: kv.OpGrant, TTL: time.Minute})
	for target, line := range map[string]int{"/v1/kv": 1, "/v1/kv?atomic": 0} {
		p := problemOf(t, askJSON(t, h, "POST", target, body, 404, nil))
		if p.Code != api.CodeLeaseNotFound || p.Outcome != api.OutcomeNotApplied {
			t.Errorf("POST %s fails with code %q and outcome %q, want %q and %q",
				target, p.Code, p.Outcome, api.CodeLeaseNotFound, api.OutcomeNotApplied)
		}
		if p.Line != line {
			t.Errorf("the error of POST %s names line %d, want %d", target, p.Line, line)
		}
		if got := contents(b); got != "" {
			t.Errorf("the store has %s after POST %s, want nothing", got, target)
		}
	}

	// A stored error is the same for every retry.
	first := ask(t, h, "POST", "/v1/kv", body, "Idempotency-Key: one")
	b.do(kv.Command{Op: kv.OpRevoke, Lease: 1})
	again := ask(t, h, "POST", "/v1/kv", body, "Idempotency-Key: one")
	if first.Status != 404 {
		t.Errorf("the import with an idempotency key returns %d %s, want 404", first.Status, first.Body)
	}
	if again.Status != 404 || again.Body != first.Body {
		t.Errorf("the retry returns %d %s, want 404 %s", again.Status, again.Body, first.Body)
	}
	if got := again.Header.Get("Kv-Idempotent-Replay"); got != "true" {
		t.Errorf("Kv-Idempotent-Replay of the retry is %q, want true", got)
	}
	if got := contents(b); got != "" {
		t.Errorf("the store has %s after the retry, want nothing", got)
	}
}

// The error names the lines of the rejected chunk, and the chunks before it are applied.
func TestImportLeaseInSecondChunk(t *testing.T) {
	h, b := newReferenceAPI(t, testLimits())
	lines := strings.Split(importLines(1500), "\n")
	lines[1300] = `{"key":"b","value":"x","lease":"7"}`
	a := askJSON(t, h, "POST", "/v1/kv", strings.Join(lines, "\n"), 404, nil)
	p := problemOf(t, a)
	if !strings.HasPrefix(p.Detail, "lines 1001 to 1500: ") || p.Outcome != api.OutcomeApplied {
		t.Error(a.Body)
	}
	if p.Line != 1001 || *p.Applied != (api.Imported{Put: 1000, Revision: 1000}) || b.Changes().Revision() != 1000 {
		t.Errorf("%s, revision %d", a.Body, b.Changes().Revision())
	}
}

// The remaining time until `expires` becomes the TTL.
func TestImportExpires(t *testing.T) {
	for left, want := range map[time.Duration]time.Duration{
		time.Hour: time.Hour, 1500 * time.Millisecond: 1500 * time.Millisecond, 10 * time.Millisecond: time.Second,
		kvjson.MaxTTL + time.Hour: kvjson.MaxTTL,
	} {
		synctest.Test(t, func(t *testing.T) {
			h, b := newReferenceAPI(t, testLimits())
			at := time.Now().Add(left).UTC()
			a := ask(t, h, "POST", "/v1/kv", fmt.Sprintf(`{"key":"k","value":"v","lease":"55","expires":%q}`, at.Format(time.RFC3339Nano)))
			if a.Status != 200 {
				t.Fatalf("the import of a key that expires in %v returns %d %s, want 200", left, a.Status, a.Body)
			}
			b.RLock()
			defer b.RUnlock()
			e, _ := b.State.Get("k")
			lease, ok := b.State.Lease(e.Lease)
			if !ok || lease.TTL != want || lease.Expires != time.Now().Add(want).UnixMilli() {
				t.Errorf("%v left: lease %+v, want %v", left, lease, want)
			}
		})
	}
}

func TestImportIdempotent(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h, b := newReferenceAPI(t, testLimits())
		soon := time.Now().Add(time.Second).UTC().Format(time.RFC3339Nano)
		body := importLines(3) + `{"key":"k0000000","value":"again"}` + "\n" + `{"key":"s","value":"x","expires":"` + soon +
			`"}` + "\n" +
			`{"key":"p","value":"x","expires":"1999-01-02T03:04:05Z"}` // the bubble's clock starts in 2000
		first := ask(t, h, "POST", "/v1/kv", body, "Idempotency-Key: one")
		const result = `{"put":5,"deleted":0,"skipped":1,"revision":5}` + "\n"
		if first.Status != 200 || first.Body != result {
			t.Fatalf("the first import returns %d %s, want 200 %s", first.Status, first.Body, result)
		}
		if first.Header.Get("Kv-Idempotency-Window") == "" {
			t.Fatalf("the first response has the headers %v, want Kv-Idempotency-Window among them", first.Header)
		}
		b.do(kv.Command{Op: kv.OpDeleteRange})
		time.Sleep(time.Minute)
		again := ask(t, h, "POST", "/v1/kv?timeout=9s", body, "Idempotency-Key: one")
		if again.Status != 200 || again.Body != first.Body {
			t.Errorf("the retry returns %d %s, want 200 %s", again.Status, again.Body, first.Body)
		}
		if got := again.Header.Get("Kv-Revision"); got != "5" {
			t.Errorf("Kv-Revision of the retry is %q, want 5", got)
		}
		if got := again.Header.Get("Kv-Idempotent-Replay"); got != "true" {
			t.Errorf("Kv-Idempotent-Replay of the retry is %q, want true", got)
		}
		if got := contents(b); got != "" {
			t.Errorf("the store has %s after the retry, want nothing", got)
		}
		for query, other := range map[string]string{"": body + "\n", "?mode=create": body, "?atomic": importLines(3)} {
			if a := ask(t, h, "POST", "/v1/kv"+query, other, "Idempotency-Key: one"); a.Status != 422 {
				t.Errorf("another import%s with the same key returns %d %s, want 422", query, a.Status, a.Body)
			}
		}
		// An empty import has a result, too.
		const emptyResult = `{"put":0,"deleted":0,"skipped":0,"revision":6}` + "\n"
		for range 2 {
			if a := ask(t, h, "POST", "/v1/kv", "", "Idempotency-Key: two"); a.Status != 200 || a.Body != emptyResult {
				t.Errorf("an empty import returns %d %s, want 200 %s", a.Status, a.Body, emptyResult)
			}
			fill(b, "x")
		}
	})
}

// A body may take longer than the default timeout as long as it keeps arriving, but ends if nothing arrives. The
// default timeout applies to each wait for raft, and timeout= to the whole import.
func TestSlowImport(t *testing.T) {
	for _, proto := range []string{"HTTP/1.1", "stands still", "slow raft", "timeout=50s"} {
		t.Run(proto, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				_, b := newReferenceAPI(t, testLimits())
				var waits []time.Duration
				start, query := time.Now(), ""
				if strings.HasPrefix(proto, "timeout") {
					query = "?" + proto
				}
				h := newTestAPIOver(&hooked{Backend: b, onPropose: func(ctx context.Context, c *kv.Command) (kv.Result, error) {
					until, _ := ctx.Deadline()
					wait := time.Until(until)
					if query != "" {
						wait = until.Sub(start) - 45*time.Second
					}
					waits = append(waits, wait)
					if proto == "slow raft" {
						// This is longer than a read deadline.
						time.Sleep(15 * time.Second)
						ctx = context.WithoutCancel(ctx)
					}
					return b.Propose(ctx, c)
				}}, b.fake, testLimits())
				c := pipeServer(t, h)
				c.SetDeadline(time.Now().Add(time.Hour))
				body := importLines(1500)
				c.Send("POST /v1/kv" + query + " HTTP/1.1\r\nHost: pontoon\r\nAccept: application/json\r\nContent-Length: " +
					strconv.Itoa(len(body)) + "\r\n\r\n")
				const piece = 20_000
				for i := 0; i < len(body); i += piece {
					if proto == "stands still" && i >= 40_000 {
						time.Sleep(11 * time.Second)
						break
					}
					c.Send(body[i:min(i+piece, len(body))])
					time.Sleep(8 * time.Second)
				}
				a := c.Response("POST")
				if proto == "stands still" {
					whole := strings.Count(body[:40_000], "\n")
					p := problemOf(t, a)
					detail := fmt.Sprintf("line %d: the body ended early: received nothing for 10s; nothing was applied from line 1001 on", whole+1)
					if a.Status != 400 || p.Outcome != api.OutcomeApplied {
						t.Errorf("the stalled import returns %d with outcome %q, want 400 with %q",
							a.Status, p.Outcome, api.OutcomeApplied)
					}
					if p.Line != 1001 || p.Applied == nil || p.Applied.Put != 1000 {
						t.Errorf("the error is %s, want line 1001 and 1000 applied puts", a.Body)
					}
					if p.Detail != detail {
						t.Errorf("the detail is %q, want %q", p.Detail, detail)
					}
				} else if a.Status != 200 || a.Body != `{"put":1500,"deleted":0,"skipped":0,"revision":1500}`+"\n" || len(waits) != 2 {
					t.Errorf("the import returns %d %s after %d chunks, want 200 with 1500 puts after 2",
						a.Status, a.Body, len(waits))
				}
				for _, w := range waits {
					if w != 5*time.Second {
						t.Errorf("a wait for raft of %v, want 5s", w)
					}
				}
				if n := h.inFlight.Load(); n != 0 {
					t.Errorf("%d slots are in use", n)
				}
			})
		})
	}
}

// deadlineWriter records the current read deadline.
type deadlineWriter struct {
	*httptest.ResponseRecorder
	until time.Time
}

func (w *deadlineWriter) SetReadDeadline(t time.Time) error {
	w.until = t
	return nil
}

// If a read deadline passed during the wait for raft, it would abort the body of an HTTP/2 request. So there must be
// none.
func TestImportReadDeadline(t *testing.T) {
	_, b := newReferenceAPI(t, testLimits())
	w := &deadlineWriter{ResponseRecorder: httptest.NewRecorder()}
	chunks := 0
	h := newTestAPIOver(&hooked{Backend: b, onPropose: func(ctx context.Context, c *kv.Command) (kv.Result, error) {
		// The last chunk is proposed after the end of the body.
		if chunks++; chunks < 3 && !w.until.IsZero() {
			t.Errorf("chunk %d: the read deadline is %v", chunks, w.until)
		}
		w.until = time.Unix(1, 0)
		return b.Propose(ctx, c)
	}}, b.fake, testLimits())
	h.ServeHTTP(w, httptest.NewRequest("POST", "/v1/kv", &repeatReader{n: 2500}))
	if w.Code != 200 || chunks != 3 {
		t.Errorf("%d %s in %d chunks", w.Code, w.Body, chunks)
	}
	w.until = time.Time{}
	h.ServeHTTP(w, httptest.NewRequest("POST", "/v1/kv", nil))
	if !w.until.IsZero() {
		t.Errorf("without a body the read deadline is %v", w.until)
	}
}

func TestImportHTTP2(t *testing.T) {
	h, _ := newReferenceAPI(t, testLimits())
	client := rawhttp.HTTP2Client(t)
	addr := serveTest(t, h)
	post := func(body io.Reader) (int, string) {
		r := requestTo(t, "POST", addr, "/v1/kv", body)
		r.Header.Set("Accept", "application/json")
		resp, err := client.Do(r)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		return resp.StatusCode, string(text)
	}
	const result = `{"put":20000,"deleted":0,"skipped":0,"revision":20000}` + "\n"
	if status, text := post(strings.NewReader(importLines(20_000))); status != 200 || text != result {
		t.Errorf("a valid import returns %d %s, want 200 %s", status, text, result)
	}
	status, text := post(strings.NewReader(importLines(1000) + "x\n" + importLines(100_000)))
	var p api.Error
	if err := json.Unmarshal([]byte(text), &p); err != nil {
		t.Fatalf("could not decode the response %d %s to an invalid line: %v", status, text, err)
	}
	if status != 400 || p.Line != 1001 {
		t.Errorf("an import with an invalid line returns %d %s, want 400 for line 1001", status, text)
	}
	if p.Applied == nil || p.Applied.Put != 1000 {
		t.Errorf("the part applied before the invalid line is %+v, want 1000 puts", p.Applied)
	}
}

// A client that is still sending gets the response about an invalid line.
func TestImportRespondsWhileClientSends(t *testing.T) {
	h, _ := newReferenceAPI(t, testLimits())
	addr := serveTest(t, h)
	body := importLines(1500) + "x\n" + importLines(50_000)
	a := rawhttp.Exchange(t, addr, "POST", "/v1/kv", "Accept: application/json\r\n", body)
	if p := problemOf(t, a); a.Status != 400 || p.Line != 1501 || p.Applied.Put != 1500 {
		t.Errorf("the import returns %d %s, want 400 for line 1501 after 1500 puts", a.Status, a.Body)
	}
}

// A truncated body is not a regular end: the current chunk is not applied.
func TestImportTruncatedBody(t *testing.T) {
	h, b := newReferenceAPI(t, testLimits())
	r := httptest.NewRequest("POST", "/v1/kv",
		io.MultiReader(strings.NewReader(importLines(2)+`{"key":"never","value":""}`), errReader{}))
	r.Header.Set("Accept", "application/json")
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	p := problemOf(t, rawhttp.Response{Status: w.Code, Header: w.Header(), Body: w.Body.String()})
	if want := "line 3: the body ended early"; w.Code != 400 || !strings.HasPrefix(p.Detail, want) {
		t.Errorf("the truncated import returns %d with the detail %q, want 400 with %q", w.Code, p.Detail, want)
	}
	if p.Line != 1 || p.Applied == nil || p.Applied.Put != 0 {
		t.Errorf("the error is %s, want line 1 and 0 applied puts", w.Body)
	}
	if got := contents(b); got != "" {
		t.Errorf("the store has %s after the truncated import, want nothing", got)
	}
}

type errReader struct{}

func (errReader) Read([]byte) (int, error) { return 0, io.ErrUnexpectedEOF }

func TestImportBound(t *testing.T) {
	l := testLimits()
	l.MaxInFlight = 5
	_, b := newReferenceAPI(t, l)
	gate, begun := make(chan struct{}), make(chan struct{})
	h := newTestAPIOver(&hooked{Backend: b, onPropose: func(ctx context.Context, c *kv.Command) (kv.Result, error) {
		begun <- struct{}{}
		<-gate
		return b.Propose(ctx, c)
	}}, b.fake, l)
	done := make(chan rawhttp.Response)
	for range 2 {
		go func() { done <- ask(t, h, "POST", "/v1/kv", importLines(1)) }()
		<-begun
	}
	if n := h.inFlight.Load(); n != 2 {
		t.Errorf("2 imports use %d slots", n)
	}
	a := ask(t, h, "POST", "/v1/kv", importLines(1), "Accept: application/json")
	p := problemOf(t, a)
	if a.Status != 429 || p.Code != api.CodeOverloaded || p.Outcome != api.OutcomeNotApplied {
		t.Errorf("an import above the limit returns %d %s, want 429, overloaded and not_applied", a.Status, a.Body)
	}
	if want := "2 concurrent imports"; !strings.Contains(p.Detail, want) {
		t.Errorf("the detail of the rejection is %q, want it to contain %q", p.Detail, want)
	}
	close(gate)
	for range 2 {
		if a := <-done; a.Status != 200 {
			t.Errorf("an import within the limit returns %d %s, want 200", a.Status, a.Body)
		}
	}
	go func() { <-begun }()
	if a := ask(t, h, "POST", "/v1/kv", importLines(1)); a.Status != 200 {
		t.Errorf("an import after the others have ended returns %d, want 200", a.Status)
	}
}
