package httpapi

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"

	"go.uber.org/zap"

	"pontoon/api"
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
