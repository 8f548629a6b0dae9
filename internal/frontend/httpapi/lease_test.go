package httpapi

import (
	"encoding/json"
	"math"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"pontoon/api"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/kvjson"
	"pontoon/internal/data/replica"
	"pontoon/internal/testing/rawhttp"
)

func TestInvalidLeaseIDs(t *testing.T) {
	_, b, addr := serveReference(t)
	for _, id := range []string{
		"", "0", "07", "-1", "+1", "1.0", "x", "1/keys", "%31", "9223372036854775808", "18446744073709551616",
		"-0", "-07", "-9223372036854775809",
	} {
		for _, method := range []string{"GET", "HEAD", "PUT", "DELETE"} {
			step := httpStep{call: method + " /v1/leases/" + id, status: 400, code: api.CodeBadRequest}
			step.run(t, addr, b)
		}
	}
}

// The maximum TTL in the error and in the API contract is accepted, and a longer one is not.
func TestLongestTTL(t *testing.T) {
	for _, text := range []string{kvjson.WantTTL, string(api.OpenAPI)} {
		named := regexp.MustCompile(`milliseconds between 1s and (\w+) `).FindStringSubmatch(text)
		if named == nil {
			t.Fatalf("no maximum TTL in %.100q", text)
		}
		if _, err := kvjson.NewReader([]byte(`"` + named[1] + `"`)).TTL(); err != nil {
			t.Error(err)
		}
		if _, err := kvjson.NewReader([]byte(`"` + named[1] + `1ms"`)).TTL(); err == nil {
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
	runSteps(t, serveTest(t, h), ref, []httpStep{
		{call: "GET /v1/leases/1?timeout=100ms", status: 429, code: api.CodeOverloaded},
		{call: "GET /v1/leases?timeout=100ms", status: 429, code: api.CodeOverloaded},
		{call: "PUT /v1/leases/1", status: 200, text: `~"keys":[],"key_count":20`},
	})
}

// Clients of etcd's API can choose negative IDs.
func TestNegativeLeaseIDs(t *testing.T) {
	_, ref, addr := serveReference(t)
	for _, id := range []int64{kv.MinLeaseID, -2, math.MaxInt64} {
		ref.do(kv.Command{Op: kv.OpGrant, Lease: id, TTL: time.Minute})
	}
	const lowest, highest = "-9223372036854775808", "9223372036854775807"
	for _, step := range []struct{ method, path, body, want string }{
		{"PUT", "/v1/kv/a?lease=-2", "v", ""},
		{"POST", "/v1/txn", `{"then":[{"put":{"key":"b","value":"v","lease":"-2"}}]}`, ""},
		{"POST", "/v1/kv", `{"key":"c","value":"v","lease":"-2"}`, ""},
		{"GET", "/v1/kv", "", `"lease":"-2"`},
		{"PUT", "/v1/leases/-2", "", `"keys":["a","b","c"]`},
		{"GET", "/v1/leases?limit=1", "", `"next":"` + lowest + `"`},
		{"GET", "/v1/leases?limit=1&after=" + lowest, "", `"next":"-2"`},
		{"GET", "/v1/leases?limit=1&after=-2", "", highest},
		{"GET", "/v1/leases/" + lowest, "", lowest},
		{"DELETE", "/v1/leases/" + lowest, "", ""},
	} {
		got := rawhttp.Exchange(t, addr, step.method, step.path, "", step.body)
		if got.Status >= 300 || !strings.Contains(got.Body, step.want) {
			t.Errorf("%s %s: got %d %s, want %s", step.method, step.path, got.Status, got.Body, step.want)
		}
	}

	wrapsAround := httpStep{call: "GET /v1/leases?after=" + highest, status: 400, code: api.CodeBadRequest}
	wrapsAround.run(t, addr, ref)
}
