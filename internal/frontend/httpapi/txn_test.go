package httpapi

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"runtime"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/data/replica"
	"pontoon/internal/frontend"
	"pontoon/internal/testing/rawhttp"
)

func TestTxnTTL(t *testing.T) {
	h, ref := newReferenceAPI(t, testLimits())
	addr := serveTest(t, h)
	before := time.Now().Truncate(time.Millisecond)
	for _, branch := range []string{`"then"`, `"if":[{"key":"k","exists":false}],"else"`} {
		a := rawhttp.Exchange(t, addr, "POST", "/v1/txn", "", `{`+branch+`:[{"put":{"key":"k","value":"v","ttl":"30s"}}]}`)
		var res api.TxnResult
		if err := json.Unmarshal([]byte(a.Body), &res); err != nil || len(res.Results) != 1 {
			t.Fatalf("the transaction returns %d %s (decoding error: %v), want one result", a.Status, a.Body, err)
		}
		expires := res.Results[0].Put.Expires
		if expires.Before(before.Add(30*time.Second)) || expires.After(time.Now().Add(30*time.Second)) {
			t.Errorf("the key put in %s expires at %v, want 30s after the put; the test started at %v",
				branch, expires, before)
		}
	}
	ref.AdvanceClock(0)
	ref.AdvanceClock(30 * time.Second)
	runSteps(t, addr, ref, []httpStep{{call: "GET /k", status: 404}})
}

func TestInvalidTxns(t *testing.T) {
	l := testLimits()
	l.MaxKeyBytes, l.MaxValueBytes, l.MaxTxnBytes = 8, 16, 100_000
	h, ref := newReferenceAPI(t, l)
	addr := serveTest(t, h)
	ops := func(n int, op string) string { return strings.TrimSuffix(strings.Repeat(op+",", n), ",") }
	get, exists := `{"get":{"key":"k"}}`, `{"key":"k","exists":true}`
	for body, named := range map[string]string{
		``: "unexpected end of JSON", `[]`: "expected an object", `null`: "expected an object",
		`{"then":null}`: "then: expected an array", `{"then":{}}`: "then: expected an array",
		`{} {}`: "unexpected data after", `{"then":[]}x`: "unexpected data after",
		"{\"then\":[{\"put\":{\"key\":\"\xff\",\"value\":\"\"}}]}": "then[0].put.key: the string is not valid UTF-8",
		`{"than":[]}`: "than: unknown field", `{"then":[],"then":[]}`: "then: duplicate field",
		`{"Then":[]}`: "Then: unknown field",
		`{"then":[` + get + `,` + get + `,{"put":{"key":"k","vaule":"v"}}]}`: "then[2].put.vaule: unknown field",
		`{"then":[{"put":{"key":"k","value":"v","value":"w"}}]}`:             "then[0].put.value: duplicate field",
		`{"else":[{"put":{"key":"k","value":null}}]}`:                        "else[0].put.value: expected a string",
		`{"else":[{"put":{"key":"k","value":17}}]}`:                          "else[0].put.value: expected a string",

		`{"then":[{"put":{"key":"k"}}]}`:                                "then[0].put: expected exactly one of the fields value, value_b64",
		`{"then":[{"put":{"value":"v"}}]}`:                              "then[0].put: expected exactly one of the fields key, key_b64",
		`{"then":[{"put":{"key":"k","key_b64":"aw==","value":"v"}}]}`:   "then[0].put: expected exactly one of the fields key, key_b64",
		`{"then":[{"put":{"key":"k","value":"v","value_b64":"dg=="}}]}`: "then[0].put: expected exactly one of the fields value, value_b64",

		`{"then":[{"put":{"key":"","value":"v"}}]}`:                                   "then[0].put.key: the key is empty",
		`{"then":[{"put":{"key":"k","value_b64":"v"}}]}`:                              "then[0].put.value_b64: expected base64",
		`{"then":[{"put":{"key":"k","value":"v","ttl":"0s"}}]}`:                       "then[0].put.ttl: expected a duration",
		`{"then":[{"put":{"key":"k","value":"v","ttl":"87600h"}}]}`:                   "then[0].put.ttl: expected a duration",
		`{"then":[{"put":{"key":"k","value":"v","lease":7}}]}`:                        "then[0].put.lease: expected a lease ID",
		`{"then":[{"put":{"key":"k","value":"v","lease":"0"}}]}`:                      "then[0].put.lease: expected a lease ID",
		`{"then":[{"put":{"key":"k","value":"v","ttl":"30s","lease":"7"}}]}`:          "then[0].put: ttl and lease cannot be combined",
		`{"then":[{"put":{"key":"k","value":"v","mod_revision":"7"}}]}`:               "then[0].put.mod_revision: expected a whole number",
		`{"then":[{"put":{"key":"k","value":"v","expires":"soon"}}]}`:                 "then[0].put.expires: expected an RFC 3339 time",
		`{"then":[{"put":{"key":"k","value":"v","expires":"2030-01-02T03:04:05Z"}}]}`: "then[0].put: expires requires a lease",
		`{"then":[{}]}`: "then[0]: expected exactly one of the fields put, delete, get",
		`{"then":[{"get":{"key":"k"},"delete":{"key":"k"}}]}`: "then[0]: expected exactly one of the fields put, delete, get",
		`{"then":[[]]}`:                                               "then[0]: expected an object",
		`{"then":[{"get":{}}]}`:                                       "then[0].get: no keys selected",
		`{"then":[{"get":{"limit":1}}]}`:                              "then[0].get: no keys selected",
		`{"then":[{"delete":{}}]}`:                                    "then[0].delete: no keys selected",
		`{"then":[{"delete":{"prefix":""}}]}`:                         "then[0].delete: no keys selected",
		`{"then":[{"delete":{"start":""}}]}`:                          "then[0].delete: no keys selected",
		`{"then":[{"delete":{"all":false}}]}`:                         "then[0].delete: no keys selected",
		`{"then":[{"delete":{"end":""}}]}`:                            "then[0].delete.end: the key is empty",
		`{"then":[{"delete":{"all":true,"prefix":"a"}}]}`:             "then[0].delete: all cannot be combined",
		`{"then":[{"delete":{"all":true,"key":"a"}}]}`:                "then[0].delete: all cannot be combined",
		`{"then":[{"delete":{"key":"a","prefix":"a"}}]}`:              "then[0].delete: expected exactly one of key, prefix, or start and end",
		`{"then":[{"delete":{"key":"a","end":"b"}}]}`:                 "then[0].delete: expected exactly one of key, prefix, or start and end",
		`{"then":[{"get":{"prefix":"a","prefix_b64":"YQ=="}}]}`:       "then[0].get: expected exactly one of key, prefix, or start and end",
		`{"then":[{"get":{"start":"a","start_b64":"YQ=="}}]}`:         "then[0].get: expected exactly one of key, prefix, or start and end",
		`{"then":[{"get":{"start":"a","end":"b","end_b64":"YQ=="}}]}`: "then[0].get: expected exactly one of key, prefix, or start and end",
		`{"then":[{"get":{"start":"b","end":"a"}}]}`:                  "then[0].get: no key can lie between",
		`{"then":[{"get":{"start":"a","end":"a"}}]}`:                  "then[0].get: no key can lie between",
		`{"then":[{"get":{"key":"k","limit":0}}]}`:                    "then[0].get.limit: expected a whole number",
		`{"then":[{"get":{"key":"k","limit":10001}}]}`:                "then[0].get.limit: expected a whole number",
		`{"then":[{"get":{"key":"k","keys":"true"}}]}`:                "then[0].get.keys: expected true or false",
		`{"then":[{"delete":{"key":"k","limit":1}}]}`:                 "then[0].delete.limit: unknown field",
		`{"if":[{"key":"k"}]}`:                                        "if[0]: expected exactly one of the fields mod_revision",
		`{"if":[{"key":"k","version":1,"exists":true}]}`:              "if[0]: expected exactly one of the fields mod_revision",
		`{"if":[{"key":"k","value":"a","value_b64":"YQ=="}]}`:         "if[0]: expected exactly one of the fields mod_revision",
		`{"if":[{"version":1}]}`:                                      "if[0]: expected exactly one of the fields key, key_b64",
		`{"if":[` + exists + `,{"key":"k","op":"<","exists":true}]}`:  `if[1]: exists supports only`,
		`{"if":[{"key":"k","op":"==","version":1}]}`:                  `if[0].op: expected "=", "!=", "<" or ">", not "=="`,
		`{"if":[{"key":"k","op":">=","version":1}]}`:                  `if[0].op: expected`,
		`{"if":[{"key":"k","version":-1}]}`:                           "if[0].version: expected a whole number",
		`{"if":[{"key":"k","version":1.5}]}`:                          "if[0].version: expected a whole number",
		`{"if":[{"key":"k","mod_revision":"7"}]}`:                     "if[0].mod_revision: expected a whole number",
		`{"if":[{"key":"k","lease":"7"}]}`:                            "if[0].lease: unknown field",
		`{"then":[` + ops(maxTxnOps+1, get) + `]}`:                    "then[128]: more than 128 operations",
		`{"then":[` + ops(maxTxnOps, get) + `],"else":[` + get + `]}`: "else[0]: more than 128 operations",
		`{"if":[` + ops(maxTxnCompares+1, exists) + `]}`:              "if[128]: more than 128 comparisons",
		`{"then":[` + get + `,{"put":{"key":"k","value":"a"}},` +
			`{"put":{"key":"k","value":"b"}}]}`: `then[2]: duplicate put of key "k", already in then[1]`,
		`{"else":[{"put":{"key":"ab","value":""}},` +
			`{"delete":{"prefix":"a"}}]}`: `else[1]: delete of key "ab" after its put in else[0]`,
		`{"then":[{"put":{"key":"k","value":""}},` +
			`{"delete":{"key_b64":"aw=="}}]}`: `then[1]: delete of key "k" after its put in then[0]`,
		`{"then":[{"put":{"key":"k","value":""}},` +
			`{"delete":{"all":true}}]}`: `then[1]: delete of key "k" after its put in then[0]`,
	} {
		step := httpStep{call: "POST /v1/txn", body: body, status: 400, code: api.CodeBadRequest, text: "~" + named}
		step.run(t, addr, ref)
	}
	runScenario(t, addr, ref, `
		GET /v1/txn
		405 method_not_allowed
		  Allow: POST

		POST /v1/txn {"then":[{"get":{"key":"123456789"}}]}
		414 key_too_long ~ then[0].get.key

		POST /v1/txn {"then":[{"get":{"prefix":"123456789"}}]}
		414 key_too_long ~ then[0].get.prefix

		POST /v1/txn {"then":[{"put":{"key":"k","value":"12345678901234567"}}]}
		413 too_large ~ then[0].put.value
		  calls none

		POST /v1/txn {"if":[{"key":"k","value":"12345678901234567"}]}
		413 too_large ~ if[0].value
		  calls none

		POST /v1/txn {`+strings.Repeat(" ", 100_000)+`}
		413 too_large
		  calls none
	`)

	// Transactions at the limits and with unusual spelling are valid, and the branches may write the same key.
	for _, body := range []string{
		`{"if":[` + ops(maxTxnCompares, exists) + `],"then":[` + ops(maxTxnOps-1, get) + `],"else":[` + get + `]}`,
		`{"then":[{"put":{"key":"12345678","value":"1234567890123456"}},{"get":{"key":"12345678","limit":10000}}]}`,
		`{"then":[{"put":{"key":"k","value":""}}],"else":[{"put":{"key":"k","value":""}}]}`,
		`{"then":[{"delete":{"key":"k"}},{"put":{"key":"k","value":""}},{"delete":{"start":"l"}},{"get":{"key":"k"}}]}`,
		" {\"\\u0074hen\"\n:\t[ ] } \n",
	} {
		step := httpStep{call: "POST /v1/txn", body: body, status: 200}
		step.run(t, addr, ref)
	}
}

// Gets that could return more than a member can hold are rejected.
func TestTxnReadsTooMuch(t *testing.T) {
	h, ref := newReferenceAPI(t, testLimits())
	addr := serveTest(t, h)
	for i := range 5 {
		ref.do(kv.Command{Op: kv.OpPut, Key: fmt.Sprint("k", i), Value: make([]byte, 1<<20)})
	}
	runSteps(t, addr, ref, []httpStep{
		{
			call: "POST /v1/txn", body: `{"then":[{"put":{"key":"a","value":""}},{"get":{"prefix":"k"}}]}`, status: 413,
			code: api.CodeTooLarge,
		},
		{call: "GET /v1/kv/a", status: 404},
		{call: "POST /v1/txn", body: `{"then":[{"get":{"prefix":"k","limit":3}}]}`, status: 200, text: `~"count":5`},
		{call: "POST /v1/txn", body: `{"then":[{"get":{"prefix":"k","keys":true}}]}`, status: 200, text: `~"key":"k4"`},
		{
			call: "POST /v1/txn", headers: "Idempotency-Key: a", body: `{"then":[{"get":{"key":"k1"}}]}`, status: 413,
			code: api.CodeTooLarge,
		},
	})
	for i := range kv.MaxTxnItems + 1 {
		ref.do(kv.Command{Op: kv.OpPut, Key: fmt.Sprint("n", i)})
	}
	runSteps(t, addr, ref, []httpStep{ // never a partial result that looks complete
		{call: "POST /v1/txn", body: `{"then":[{"get":{"prefix":"n"}}]}`, status: 413, code: api.CodeTooLarge},
		{call: "POST /v1/txn", body: `{"then":[{"get":{"prefix":"n","limit":10000}}]}`, status: 200, text: `~"count":10001`},
	})
}

// Before a transaction is proposed, it reserves memory for the entries that it may return, because it cannot be
// rejected afterward. It waits for this memory until its deadline, without holding a slot.
func TestTxnReservesResult(t *testing.T) {
	const (
		keys, entryBytes = 300, 384 // see kv.TxnCost
		write            = `{"put":{"key":"a","value":""}}`
		readAll          = `{"then":[` + write + `,{"get":{"prefix":"k"}}]}`
		plenty, little   = 1 << 20, 100 << 10
		timeout          = 2 * time.Second
	)
	for _, row := range []struct {
		name, body string
		free       int64         // of the budget for responses
		freedAfter time.Duration // when the rest becomes free, or 0 if it never does
		readErr    error         // of the read for the estimate
		status     int
		took       time.Duration
		reserves   bool
	}{
		{name: "enough memory", body: readAll, free: plenty, status: 200, reserves: true},
		{name: "too little memory", body: readAll, free: little, status: 429, took: timeout},
		{
			name: "memory becomes free", body: readAll, free: little, freedAfter: time.Second,
			status: 200, took: time.Second, reserves: true,
		},
		{
			name: "get in else", body: `{"then":[` + write + `],"else":[{"get":{"prefix":"k"}}]}`, free: little,
			status: 429, took: timeout,
		},
		{name: "low limit", body: `{"then":[` + write + `,{"get":{"prefix":"k","limit":9}}]}`, status: 200},
		{name: "no estimate", body: readAll, free: plenty, readErr: errs.Stopping, status: 503},
		{
			name: "one key needs no estimate", body: `{"then":[` + write + `,{"get":{"key":"k1"}}]}`,
			readErr: errs.Stopping, status: 200,
		},
		{name: "budget exceeded", body: readAll, free: -1, status: 429},
		{name: "budget exceeded, no get", body: `{"then":[` + write + `]}`, free: -1, status: 200},
	} {
		t.Run(row.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				l, b := testLimits(), newReference(t)
				for i := range keys {
					b.do(put(fmt.Sprint("k", i), ""))
				}
				budget := &l.Memory.Responses
				others, reserved := budget.Limit-row.free, int64(0)
				budget.Force("", others)
				store := &hooked{Backend: b}
				store.onPropose = func(ctx context.Context, c *kv.Command) (kv.Result, error) {
					reserved = budget.Used() - others
					return b.Propose(ctx, c)
				}
				b.Unconfirmed = errs.NoLeader // the estimate uses local data
				if row.readErr != nil {
					store.Backend = newFaultyReference(&fakeBackend{err: row.readErr})
				}
				h := newTestAPIOver(store, b.fake, l)
				start, done := time.Now(), make(chan rawhttp.Response, 1)
				go func() { done <- ask(t, h, "POST", "/v1/txn?timeout="+timeout.String(), row.body) }()
				synctest.Wait()
				if n := h.inFlight.Load(); n != 0 {
					t.Errorf("%d slots are held during the wait", n)
				}
				if row.freedAfter > 0 {
					time.Sleep(row.freedAfter) // the transaction is waiting for memory
					others = 0
					budget.Release("", budget.Limit-row.free) // Used may include a concurrent attempt to reserve
				}
				a := <-done
				if took := time.Since(start); a.Status != row.status || took != row.took {
					t.Errorf("%d after %v, want %d after %v: %.200s", a.Status, took, row.status, row.took, a.Body)
				}
				if applied := b.Changes().Revision() > keys; applied != (row.status == 200) {
					t.Errorf("the transaction was applied: %v, want %v", applied, row.status == 200)
				}
				if row.reserves && reserved < keys*entryBytes {
					t.Errorf("%d bytes were reserved at the proposal, want at least %d", reserved, keys*entryBytes)
				}
				if !row.reserves && reserved != 0 {
					t.Errorf("%d bytes were reserved at the proposal, want 0", reserved)
				}
				if n := budget.Used() - others; n != 0 {
					t.Errorf("%d bytes are still reserved", n)
				}
			})
		})
	}
}

// The response matches the type in package api, whatever bytes it contains.
func TestTxnResultRoundTrip(t *testing.T) {
	put := record.Entry{Key: "k\xff", CreateRevision: 1, ModRevision: 7, Version: 3, Lease: 9, Expires: 1_700_000_000_123,
		Value: []byte("not shown")}
	res := kv.Result{Revision: 7, Txn: &kv.TxnResult{Ops: []kv.OpResult{
		{Op: kv.OpPut, Entry: put}, {Op: kv.OpDeleteRange, Deleted: 2},
		{
			Op: kv.OpGet, Count: 5,
			Items: []record.Entry{{Key: "a\"\x00", Value: []byte("\xfe"), ModRevision: 4}, {Key: "b", ModRevision: 5}},
		},
		{Op: kv.OpGet, Count: 1, Items: []record.Entry{{Key: "b", ModRevision: 5}}},
	}}}
	txn := &kv.Txn{Else: []kv.TxnOp{{Op: kv.OpPut}, {Op: kv.OpDeleteRange}, {Op: kv.OpGet}, {Op: kv.OpGet, KeysOnly: true}}}
	var got api.TxnResult
	p := pieces{}
	p.txnResult(txn, &res)
	text := p.buf
	if err := json.Unmarshal(text, &got); err != nil {
		t.Fatalf("%v in %s", err, text)
	}
	want := api.TxnResult{Revision: 7, Results: []api.OpResult{
		{
			Put: &api.Entry{
				Key: "k\xff", CreateRevision: 1, ModRevision: 7, Version: 3, Lease: 9,
				Expires: time.UnixMilli(1_700_000_000_123).UTC(),
			},
		},
		{Delete: &api.DeleteOp{Deleted: 2}},
		{
			Get: &api.GetResult{
				Count: 5,
				Items: []api.Entry{
					{Key: "a\"\x00", Value: []byte("\xfe"), ModRevision: 4}, {Key: "b", Value: []byte{}, ModRevision: 5},
				},
			},
		},
		{Get: &api.GetResult{Count: 1, Items: []api.Entry{{Key: "b", ModRevision: 5}}}},
	}}
	if a, b := jsonText(got), jsonText(want); a != b {
		t.Errorf("%s\nwant\n%s", a, b)
	}
}

// Members must be able to decode every transaction that decodeTxn accepts. Otherwise all of them would exit when they
// find the command in their logs.
func FuzzTxn(f *testing.F) {
	for _, s := range []string{
		`{}`,
		`{"if":[{"key":"k","op":"<","mod_revision":7},{"key_b64":"aw==","exists":false},{"key":"k","value":"v"}],` +
			`"then":[{"put":{"key":"k","value":"v","ttl":"30s"}}],"else":[{"get":{"prefix":"k","limit":3,"keys":true}}]}`,
		`{"then":[{"delete":{"start":"a","end":"b"}},{"put":{"key_b64":"/w==","value_b64":"/w==","lease":"1"}},{"get":{"all":true}}]}`,
		`{"then":[{"put":{"key":"k","value":"v"}},{"put":{"key":"k","value":"v"}}]}`,
		`{"then":[{"put":{"key":"k","value":"v"}},{"delete":{"prefix":"k"}}]}`,
		`{"then":[{"delete":{"prefix_b64":"/w=="}},{"delete":{"prefix_b64":"//8="}}]}`,
		`{"then":[{"put":{"key":"k","vaule":"v"}}]}`,
	} {
		f.Add([]byte(s))
	}
	l := testLimits()
	f.Fuzz(func(t *testing.T, body []byte) {
		txn, err := decodeTxn(slices.Clone(body), &l)
		if err != nil {
			if !errors.Is(err, errs.BadRequest) && !errors.Is(err, errs.KeyTooLong) && !errors.Is(err, errs.TooLarge) {
				t.Fatalf("%q: %v", body, err)
			}
			return
		}
		if !json.Valid(body) {
			t.Fatalf("%q was accepted, but is not JSON", body)
		}
		var batch kv.Batch
		command := kv.Command{Op: kv.OpTxn, Txn: txn}
		if err := kv.DecodeBatch(kv.AppendBatch(nil, 0, 0, 0, kv.AppendCommand(nil, &command)), &batch); err != nil {
			t.Fatalf("%q: cannot decode %+v: %v", body, txn, err)
		}
		s := kv.NewState()
		s.Apply(1, &kv.Batch{Commands: []kv.Command{{Op: kv.OpGrant, TTL: time.Minute},
			{Op: kv.OpPut, Key: "k", Value: []byte("v")}}}, nil)
		res := s.Apply(2, &batch, nil)[0]
		if err := s.Check(); err != nil {
			t.Fatalf("%q: %v", body, err)
		}
		if res.Refused != kv.NotRefused {
			return
		}
		var shape api.TxnResult
		p := pieces{}
		p.txnResult(txn, &res)
		text := p.buf
		if err := json.Unmarshal(text, &shape); err != nil || shape.Results == nil {
			t.Fatalf("%q: response %s: %v", body, text, err)
		}
	})
}

// changingBackend changes the keys a and b together before each read.
type changingBackend struct {
	*referenceBackend
	reads int
}

func (b *changingBackend) Read(
	ctx context.Context, o frontend.ReadOptions, kind replica.ReadKind, f func(*kv.View) error,
) error {
	b.reads++
	value := []byte(fmt.Sprint(b.reads))
	b.do(kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{Then: []kv.TxnOp{
		{Op: kv.OpPut, Key: "a", Value: value}, {Op: kv.OpPut, Key: "b", Value: value},
	}}})
	return b.referenceBackend.Read(ctx, o, kind, f)
}

// A transaction that only reads is not in the log, but sees all keys at the same revision.
func TestTxnReadsOneRevision(t *testing.T) {
	b := &changingBackend{referenceBackend: newReference(t)}
	addr := serveTest(t, newTestAPIOver(b, b.fake, testLimits()))
	a := rawhttp.Exchange(t, addr, "POST", "/v1/txn", "", `{"then":[{"get":{"key":"a"}},{"get":{"key":"b"}}]}`)
	if a.Status != 200 || strings.Count(a.Body, `"value":"1"`) != 2 {
		t.Errorf("the transaction returns %d %s, want 200 with the value 1 for both keys", a.Status, a.Body)
	}
}

func jsonText(v any) string {
	b, _ := json.Marshal(v)
	return string(b)
}

// Only the body counts toward the memory limit, so rejecting it must not take much more memory.
func TestHostileJSONNeedsLittleMemory(t *testing.T) {
	const size = 1 << 20
	limits := testLimits()
	limits.MaxValueBytes = 100
	long := strings.Repeat("7", size)
	for name, body := range map[string]string{
		"nested arrays":       `{"then":` + strings.Repeat("[", size),
		"nested objects":      `{"then":[{"put":{"value":` + strings.Repeat(`{"a":`, size/5),
		"duplicate fields":    `{` + strings.Repeat(`"then":[],`, size/10),
		"a long name":         `{"` + long + `":1}`,
		"a long value":        `{"then":[{"put":{"value":"` + long + `"}}]}`,
		"a long number":       `{"if":[{"version":` + long + `}]}`,
		"a misplaced string":  `{"then":"` + long + `"}`,
		"an unclosed string":  `{"then":[{"put":{"value":"` + long,
		"white space":         `{"then"` + strings.Repeat(" ", size),
		"data after the text": `{}"` + long + `"`,
	} {
		data := []byte(body)
		var before, after runtime.MemStats
		runtime.ReadMemStats(&before)
		_, err := decodeTxn(data, &limits)
		runtime.ReadMemStats(&after)
		if allocated := after.TotalAlloc - before.TotalAlloc; err == nil || allocated > size/4 {
			t.Errorf("%s: %d bytes allocated for a body of %d; error %v", name, allocated, len(data), err)
		}
	}
}
