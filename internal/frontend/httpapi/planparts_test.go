package httpapi

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/data/kv"
)

// With start, a plan lists its later keys and their values, but still counts and applies all keys.
func TestPlanStart(t *testing.T) {
	h, b := newSecured(t, zap.NewNop())
	for i := range 50 {
		b.do(put(fmt.Sprintf("a/k%02d", i), "v")) // revisions 4 to 53
	}
	const call = "/v1/undo?change=4-53&prefix=a/&start=a/k25"
	var plan api.Plan
	if err := json.Unmarshal([]byte(ask(t, h, "GET", call, "", strings.TrimSpace(asApp)).Body), &plan); err != nil {
		t.Fatal(err)
	}
	if plan.Delete.Count != 50 || len(plan.Delete.Items) != 25 || len(plan.Values) != 20 || plan.Values[0].Key != "a/k25" {
		t.Errorf("the plan is %+v, want a count of 50, and 25 keys and 20 values from a/k25 on", plan)
	}
	runSteps(t, serveTest(t, h), b.referenceBackend, []httpStep{
		{call: "POST " + call, headers: asApp, status: 200, text: `~"deleted":50,`},
	})
}

// With if_unchanged, overwrite replaces only the values that the plan has shown.
func TestUndoIfUnchanged(t *testing.T) {
	h, b := newSecured(t, zap.NewNop())
	b.do(put("a/1", "bad"), put("a/1", "shown"), put("a/1", "not shown")) // revisions 4 to 6
	const undo = "POST /v1/undo?change=4&overwrite&if_unchanged"
	runSteps(t, serveTest(t, h), b.referenceBackend, []httpStep{
		{call: undo, headers: asApp, status: 400, text: "~if_unchanged requires base"},
		{call: undo + "&base=5", headers: asApp, status: 412},
		{call: "GET /a/1", headers: asApp, status: 200, text: "not shown"},
		{call: undo + "&base=6", headers: asApp, status: 200, text: `~"put":1,`},
		{call: "GET /a/1", headers: asApp, status: 200, text: "mine"},
	})
}

// With if_unchanged, a restore does not report success if a key that equaled the file no longer does.
func TestRestoreIfUnchangedChecksEqualKeys(t *testing.T) {
	h, b := newSecured(t, zap.NewNop())
	b.do(put("a/1", "same"), put("a/1", "same"), put("a/other", "v")) // revisions 4 to 6
	const file = `{"key":"a/1","value":"same"}` + "\n" + `{"key":"a/2","value":"new"}` + "\n" +
		`{"end":true,"items":2,"revision":1}`
	const restore = "POST /v1/undo?restore&match=*&overwrite&if_unchanged"
	runSteps(t, serveTest(t, h), b.referenceBackend, []httpStep{
		{call: restore + "&base=4", body: file, headers: asApp, status: 200, text: `~"put":1,`}, // a/1 is still equal
		{call: "DELETE /v1/kv/a/2", headers: asApp, status: 204},
		{call: "PUT /a/1", body: "theirs", headers: asApp, status: 204},
		{call: restore + "&base=8", body: file, headers: asApp, status: 412, text: "~nothing was applied"},
		{call: "GET /a/2", headers: asApp, status: 404},
		{call: restore + "&base=9", body: file, headers: asApp, status: 200, text: `~"put":2,`},
		{call: "PUT /a/1?ttl=1h", body: "expires", headers: asApp, status: 204},
		{call: restore + "&base=11", body: file, headers: asApp, status: 412},
		{call: restore + "&base=12", body: file, headers: asApp, status: 200, text: `~"skipped":1,`},
	})
}

// A repeated undo gets its first result, even if a key that it left alone has changed in the meantime.
func TestUndoIfUnchangedIsIdempotent(t *testing.T) {
	h, b := newSecured(t, zap.NewNop())
	b.do(put("a/1", "bad"), put("a/2", "bad"), put("a/1", "mine")) // revisions 4 to 6
	const undo = "POST /v1/undo?change=4-5&prefix=a/&overwrite&if_unchanged&base=6"
	runSteps(t, serveTest(t, h), b.referenceBackend, []httpStep{
		{call: undo, headers: asApp + "Idempotency-Key: first\n", status: 200, text: `~"deleted":1,`},
		{call: "PUT /a/1", body: "theirs", headers: asApp, status: 204},
		{call: undo, headers: asApp + "Idempotency-Key: first\n", status: 200, text: `~"deleted":1,`},
	})
}

// With leased, a plan shows the values of keys with leases, but it can be neither applied nor saved.
func TestPlanWithLeasedKeys(t *testing.T) {
	h, b := newSecured(t, zap.NewNop())
	b.do(kv.Command{Op: kv.OpPut, Key: "a/1", Value: []byte("leased"), Lease: 1}) // revision 4
	const call = "/v1/undo?change=4&leased"
	runSteps(t, serveTest(t, h), b.referenceBackend, []httpStep{
		{call: "GET " + call, headers: asApp, status: 200, text: `~{"key":"a/1","current":"leased","restored":"mine","current_leased":true}`},
		{call: "GET " + call, headers: asApp + "Accept: application/x-ndjson\n", status: 400, text: "~cannot be used to save"},
		{call: "POST " + call, headers: asApp, status: 400},
		{call: "GET /v1/undo?key=a/1&leased", headers: asApp, status: 400, text: "~requires change"},
	})
}
