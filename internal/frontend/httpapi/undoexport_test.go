package httpapi

import (
	"net/http"
	"strings"
	"testing"

	"go.uber.org/zap"

	"pontoon/internal/data/kv"
)

func exportPlan(t *testing.T, h http.Handler, query string) string {
	t.Helper()
	a := ask(t, h, "GET", "/v1/undo?"+query, "", strings.TrimSpace(asApp), "Accept: application/x-ndjson")
	if a.Status != http.StatusOK {
		t.Fatalf("the export of the undo plan %s returns %d %s, want 200", query, a.Status, a.Body)
	}
	return a.Body
}

// A saved plan needs neither the history nor rights for other keys, and keeps the keys that have changed since.
func TestSavedPlan(t *testing.T) {
	h, b := newSecured(t, zap.NewNop())
	b.do(put("a/empty", ""), put("a/same", "1"), put("a/\xff", "\xfe")) // revisions 4 to 6
	b.do(put("a/1", "bad"), del("a/empty"), put("a/new", "bad"), put("a/\xff", "bad"), del("b/secret"))
	const saved = `{"key":"a/1","value":"mine","mod_revision":1,"replaces":7}
{"key":"a/empty","value":"","mod_revision":4,"replaces":0}
{"key":"a/new","delete":true,"replaces":9}
{"key_b64":"YS//","value_b64":"/g==","mod_revision":6,"replaces":10}
{"end":true,"items":4,"revision":6}
`
	for _, query := range []string{"change=7-11&match=*", "revision=6&prefix=a/&overwrite&delete"} {
		if got := exportPlan(t, h, query); got != saved {
			t.Errorf("%s:\n%swant:\n%s", query, got, saved)
		}
	}

	b.do(put("a/\xff", "newer"), kv.Command{Op: kv.OpDropHistory, Revision: 12})
	const finish = "POST /v1/undo?restore=true&match=*"
	runSteps(t, serveTest(t, h), b.referenceBackend, []httpStep{
		{call: finish + "&delete&dry_run", headers: asApp, body: saved, status: 403},
		{call: finish, headers: asApp, body: saved, status: 200, text: `~"put":2,"deleted":1,`},
		{call: finish, headers: asApp, body: saved, status: 200, text: `~"put":0,"deleted":0,`},
		{call: "GET /a/1", headers: asApp, status: 200, text: "mine"},
		{call: finish + "&overwrite", headers: asApp, body: saved, status: 200, text: `~"put":1,"deleted":0,`},
	})
}

func TestSavedPlanFromBackup(t *testing.T) {
	h, _, _ := newOldMistake(t)
	const want = `{"key":"a/1","value":"second","replaces":0}` + "\n" + `{"end":true,"items":1,"revision":4}` + "\n"
	if got := exportPlan(t, h, "prefix=a/&revision=4&base=8"); got != want {
		t.Errorf("got:\n%swant:\n%s", got, want)
	}
}
