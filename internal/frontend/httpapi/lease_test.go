package httpapi

import (
	"encoding/json"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"pontoon/api"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
	"pontoon/internal/testing/rawhttp"
)

func TestLeaseScenarios(t *testing.T) {
	h, ref := newReferenceAPI(t, testLimits())
	addr := serveTest(t, h)
	lease := func(id, ttl, remaining, keys, count string) string {
		return `{"id":"` + id + `","ttl":"` + ttl + `","remaining":"` + remaining + `","keys":[` + keys + `],"key_count":` + count + `}`
	}
	runStory(t, addr, []httpStep{
		{call: "POST /v1/leases", body: `{"ttl":"30s"}`, status: 201, text: lease("1", "30s", "30s", "", "0"),
			want: []string{"Location: /v1/leases/1", "Content-Type: application/json", "Kv-Idempotency-Window:"}},
		{
			call: "POST /v1/leases", headers: "Idempotency-Key: a", body: `{"ttl":"1m30s"}`, status: 201,
			want: []string{"Location: /v1/leases/2", "Kv-Idempotency-Window: 10m0s"},
		},
		{call: "POST /v1/leases", headers: "Idempotency-Key: a", body: `{"ttl":"1m30s"}`, status: 201,
			text: lease("2", "1m30s", "1m30s", "", "0"),
			want: []string{"Location: /v1/leases/2", "Kv-Idempotent-Replay: true"}},
		{
			call: "POST /v1/leases", headers: "Idempotency-Key: a", body: `{"ttl":"31s"}`, status: 422,
			code: api.CodeIdempotencyMismatch,
		},
		{call: "PUT /v1/kv/b?lease=1", body: "v", status: 201},
		{call: "PUT /v1/kv/a?lease=1", body: "v", status: 201},
		{call: "PUT /v1/kv/%FF?lease=1", body: "v", status: 201},
		{call: "GET /v1/leases/1", status: 200, want: []string{"Content-Type: application/json"},
			text: `{"id":"1","ttl":"30s","remaining":"30s","keys":["a","b"],"key_count":3,"keys_b64":["/w=="]}`},
		{call: "HEAD /v1/leases/1", status: 200},
		{call: "GET /v1/leases/1?consistency=stale&min_revision=3", status: 200},
		{call: "DELETE /v1/kv/%FF", status: 204},
	})
	ref.AdvanceClock(0)
	ref.AdvanceClock(10500 * time.Millisecond)
	runStory(t, addr, []httpStep{
		{call: "GET /v1/leases/1", status: 200, text: lease("1", "30s", "19.5s", `"a","b"`, "2")},
		{call: "PUT /v1/leases/1", status: 200, text: lease("1", "30s", "30s", `"a","b"`, "2")},
		{call: "PUT /v1/leases/1", body: "{}", status: 200, text: lease("1", "30s", "30s", `"a","b"`, "2")},
		{
			call: "PUT /v1/leases/1", headers: "Idempotency-Key: b", body: `{"ttl":"1h"}`, status: 200,
			text: lease("1", "1h0m0s", "1h0m0s", `"a","b"`, "2"), want: []string{"Kv-Idempotency-Window: 10m0s"},
		},
		{
			call: "PUT /v1/leases/1", headers: "Idempotency-Key: b", body: `{"ttl":"1h"}`, status: 200,
			text: lease("1", "1h0m0s", "1h0m0s", `"a","b"`, "2"), want: []string{"Kv-Idempotent-Replay: true"},
		},
	})
	ref.AdvanceClock(0)
	ref.AdvanceClock(59 * time.Minute)
	runStory(t, addr, []httpStep{
		{call: "GET /v1/leases/1", status: 200, text: `~"remaining":"1m0s"`},
		{call: "GET /v1/leases/2", status: 404, code: api.CodeLeaseNotFound},
		{
			call: "DELETE /v1/leases/1", headers: "Idempotency-Key: c", status: 204,
			want: []string{"Kv-Deleted: 2", "Kv-Revision: 5", "Kv-Idempotency-Window: 10m0s"},
		},
		{call: "GET /v1/kv/a", status: 404},
		{
			call: "DELETE /v1/leases/1", headers: "Idempotency-Key: c", status: 204,
			want: []string{"Kv-Deleted: 2", "Kv-Revision: 5", "Kv-Idempotent-Replay: true"},
		},
		{call: "DELETE /v1/leases/1", status: 404, code: api.CodeLeaseNotFound},
		{call: "PUT /v1/leases/1", status: 404, code: api.CodeLeaseNotFound},
		{
			call: "PUT /v1/leases/1", headers: "Idempotency-Key: d", status: 404, code: api.CodeLeaseNotFound,
			want: []string{"Kv-Idempotency-Window: 10m0s"},
		},
		{call: "POST /v1/leases", body: `{"ttl":"1s"}`, status: 201, want: []string{"Location: /v1/leases/3"}},
		{call: "DELETE /v1/leases/3", status: 204, want: []string{"Kv-Deleted: 0", "Kv-Revision: 5"}},
	})
}

func TestInvalidLeaseCalls(t *testing.T) {
	h, ref := newReferenceAPI(t, testLimits())
	addr := serveTest(t, h)
	steps := []httpStep{
		{call: "GET /v1/leases?after=x", status: 400, code: api.CodeBadRequest, text: "~after"},
		{call: "DELETE /v1/leases", status: 405, code: api.CodeMethodNotAllowed, want: []string{"Allow: GET, HEAD, POST"}},
		{
			call: "POST /v1/leases/7", status: 405, code: api.CodeMethodNotAllowed,
			want: []string{"Allow: GET, HEAD, PUT, DELETE"},
		},
		{call: "PATCH /v1/leases/x", status: 405, code: api.CodeMethodNotAllowed},
		{call: "GET /v1/leases/7", status: 404, code: api.CodeLeaseNotFound},
		{call: "GET /v1/leases/9223372036854775807", status: 404, code: api.CodeLeaseNotFound},
		{call: "GET /v1/leases/7?revision=1", status: 400, code: api.CodeBadRequest, text: "~revision"},
		{call: "PUT /v1/leases/7?ttl=30s", status: 400, code: api.CodeBadRequest, text: "~ttl"},
		{
			call: "POST /v1/leases?consistency=stale", body: `{"ttl":"30s"}`, status: 400, code: api.CodeBadRequest,
			text: "~consistency",
		},
		{call: "POST /v1/leases", body: ``, status: 400, code: api.CodeBadRequest, text: "~unexpected end of JSON"},
		{call: "POST /v1/leases", body: `{}`, status: 400, code: api.CodeBadRequest, text: "~missing field ttl"},
		{call: "POST /v1/leases", body: `{"ttl":"0s"}`, status: 400, code: api.CodeBadRequest, text: "~ttl"},
		{call: "POST /v1/leases", body: `{"ttl":"87600h"}`, status: 400, code: api.CodeBadRequest, text: "~ttl"},
		{call: "POST /v1/leases", body: `{"ttl":30}`, status: 400, code: api.CodeBadRequest, text: "~ttl"},
		{call: "POST /v1/leases", body: `{"ttl":null}`, status: 400, code: api.CodeBadRequest, text: "~ttl"},
		{call: "POST /v1/leases", body: `{"TTL":"30s"}`, status: 400, code: api.CodeBadRequest, text: "~TTL: unknown field"},
		{
			call: "POST /v1/leases", body: `{"ttl":"30s","id":"7"}`, status: 400, code: api.CodeBadRequest,
			text: "~id: unknown field",
		},
		{
			call: "POST /v1/leases", body: `{"ttl":"30s"} {}`, status: 400, code: api.CodeBadRequest,
			text: "~unexpected data after",
		},
		{call: "POST /v1/leases", body: string(make([]byte, maxJSONBytes+1)), status: 413, code: api.CodeTooLarge},
		{call: "PUT /v1/leases/1", body: "[]", status: 400, code: api.CodeBadRequest},
		{call: "PUT /v1/leases/1", body: `{"ttl":"1ms"}`, status: 400, code: api.CodeBadRequest, text: "~ttl"},
	}
	for _, id := range []string{"", "0", "07", "-1", "+1", "1.0", "x", "1/keys", "%31", "9223372036854775808",
		"18446744073709551616"} {
		for _, method := range []string{"GET", "HEAD", "PUT", "DELETE"} {
			steps = append(steps, httpStep{call: method + " /v1/leases/" + id, status: 400, code: api.CodeBadRequest})
		}
	}
	runStory(t, addr, steps)
	for _, call := range ref.fake.takeCalls() {
		if call != "leases 7 1" && call != "leases 9223372036854775807 1" {
			t.Errorf("a rejected call reached the store: %s", call)
		}
	}
}

func TestListLeases(t *testing.T) {
	h, _ := newReferenceAPI(t, testLimits())
	addr := serveTest(t, h)
	lease := func(id, keys, count string) string {
		return `{"id":"` + id + `","ttl":"30s","remaining":"30s","keys":[` + keys + `],"key_count":` + count + `}`
	}
	runStory(t, addr, []httpStep{
		{call: "GET /v1/leases", status: 200, text: `{"leases":[]}`},
		{call: "PUT /v1/kv/a?ttl=30s", body: "v", status: 201, want: []string{"Kv-Lease: 1"}},
		{call: "PUT /a?ttl=30s", body: "v", status: 204, want: []string{"Kv-Lease: 2"}}, // the first lease ended with its key
		{call: "POST /v1/leases", body: `{"ttl":"30s"}`, status: 201},
		{call: "PUT /v1/kv/b?lease=3", body: "v", status: 201, want: []string{"Kv-Lease: 3"}},
		{call: "PUT /v1/kv/c", body: "v", status: 201, want: []string{"Kv-Lease:"}},
		{call: "PUT /v1/leases/2", status: 200, want: []string{"Etag:"}}, // renews the lease of a without a new revision
		{
			call: "GET /v1/leases", status: 200,
			text: `{"leases":[` + lease("2", `"a"`, "1") + "," + lease("3", `"b"`, "1") + `]}`,
		},
		{call: "GET /v1/leases?limit=1", status: 200, text: `{"leases":[` + lease("2", `"a"`, "1") + `],"next":"2"}`},
		{call: "GET /v1/leases?limit=1&after=2", status: 200, text: `{"leases":[` + lease("3", `"b"`, "1") + `]}`},
		{call: "GET /v1/leases/1", status: 404, code: api.CodeLeaseNotFound}, // not the next lease that exists
		{call: "GET /v1/leases?after=3", status: 200, text: `{"leases":[]}`},
		{call: "GET /v1/kv?count=true", status: 200, text: `~{"revision":4,`},
	})
}

// The maximum TTL in the error and in the API contract is accepted, and a longer one is not.
func TestLongestTTL(t *testing.T) {
	for _, text := range []string{wantTTL, string(api.OpenAPI)} {
		named := regexp.MustCompile(`milliseconds between 1s and (\w+) `).FindStringSubmatch(text)
		if named == nil {
			t.Fatalf("no maximum TTL in %.100q", text)
		}
		if _, err := newJSONReader([]byte(`"` + named[1] + `"`)).ttl(); err != nil {
			t.Error(err)
		}
		if _, err := newJSONReader([]byte(`"` + named[1] + `1ms"`)).ttl(); err == nil {
			t.Errorf("a TTL above %s was accepted", named[1])
		}
	}
}

// The response has only the first keys of the lease, however many there are.
func TestLeaseWithManyKeys(t *testing.T) {
	h, ref := newReferenceAPI(t, testLimits())
	ref.do(kv.Command{Op: kv.OpGrant, TTL: time.Minute})
	for i := range replica.MaxLeaseKeys + 5 {
		ref.do(kv.Command{Op: kv.OpPut, Key: strconv.Itoa(10_000 + i), Lease: 1})
	}
	addr := serveTest(t, h)
	for _, method := range []string{"GET", "PUT"} {
		a := rawhttp.Exchange(t, addr, method, "/v1/leases/1", "", "")
		var l api.Lease
		if err := json.Unmarshal([]byte(a.Body), &l); err != nil {
			t.Fatal(err)
		}
		if len(l.Keys) != replica.MaxLeaseKeys || l.Keys[0] != "10000" || l.KeyCount != replica.MaxLeaseKeys+5 {
			t.Errorf("%s: %d keys from %q, count %d", method, len(l.Keys), l.Keys[0], l.KeyCount)
		}
	}
}

// A lease's keys count against the memory for responses. If no memory is free, a renewal succeeds but omits the keys.
func TestLeaseKeysAreBudgeted(t *testing.T) {
	l := testLimits()
	h, ref := newReferenceAPI(t, l)
	ref.do(kv.Command{Op: kv.OpGrant, TTL: time.Minute})
	for i := range 20 {
		ref.do(kv.Command{Op: kv.OpPut, Key: strconv.Itoa(i) + strings.Repeat("k", 4000), Lease: 1})
	}
	l.Memory.Responses.Force("", l.Memory.Responses.Limit)
	runStory(t, serveTest(t, h), []httpStep{
		{call: "GET /v1/leases/1", status: 429, code: api.CodeOverloaded},
		{call: "GET /v1/leases", status: 429, code: api.CodeOverloaded},
		{call: "PUT /v1/leases/1", status: 200, text: `~"keys":[],"key_count":20`},
	})
}
