package httpapi

import (
	"fmt"
	"net/http"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/data/kv"
)

// changesText returns the response to GET /v1/changes as one line.
func changesText(t *testing.T, h http.Handler, query, header string) string {
	t.Helper()
	var list api.Actions
	askJSON(t, h, "GET", "/v1/changes?"+query, "", http.StatusOK, &list, strings.TrimSpace(header))
	var rows []string
	for _, a := range list.Items {
		if a.Expired {
			a.By += "expiry"
		}
		rows = append(rows, fmt.Sprintf("%s %s +%d -%d %s", a.Change(), a.By, a.Written, a.Deleted, a.Key+a.Prefix))
	}
	return strings.Join(rows, "; ")
}

// newChanged adds to newSecured: app writes two keys and deletes them, and the lease of b/leased expires.
func newChanged(t *testing.T) (http.Handler, *securedReference) {
	h, b := newSecured(t, zap.NewNop())
	app, _ := b.Token("app")
	for _, c := range []kv.Command{at(0, put("a/x/1", "")), at(1, put("a/x/2", "")), at(10, deletePrefix("a/x/"))} {
		c.By = app.Principal
		b.do(c)
	}
	b.AdvanceClock(2 * time.Hour)
	b.AdvanceClock(2 * time.Hour)
	return h, b
}

func TestListChanges(t *testing.T) {
	h, _ := newChanged(t)
	const expiry, deleted, written = "7 expiry +0 -1 b/leased", "6 app +0 -2 a/x/", "4-5 app +2 -0 a/x/"
	for query, want := range map[string]string{
		"limit=4&leased":          expiry + "; " + deleted + "; " + written + "; 3 root +1 -0 b/leased",
		"limit=1":                 deleted,
		"limit=1&key=b/leased":    expiry,
		"limit=1&revision=5":      written,
		"events=delete&leased":    expiry + "; " + deleted,
		"events=delete":           deleted,
		"prefix=a/x/":             deleted + "; " + written,
		"key=a/x/2&match=*secret": "6 app +0 -1 a/x/2; 5 app +1 -0 a/x/2; 2 root +1 -0 b/secret",
		"prefix=none":             "",
	} {
		if got := changesText(t, h, query, asRoot); got != want {
			t.Errorf("%s:\ngot  %s\nwant %s", query, got, want)
		}
	}
}

func TestChangesOptions(t *testing.T) {
	addr, b := newMistake(t)
	runScenario(t, addr, b, `
		GET /v1/changes?limit=1&at=2026-01-02T14:00:11Z
		200 = {"revision":9,"since":"2026-01-02T14:00:00Z","items":[{"first_revision":6,"last_revision":6,
		  ... "time":"2026-01-02T14:00:10Z","last_time":"2026-01-02T14:00:10Z","by":"root","written":0,"deleted":3,"undo":"change=6"}]}
		  Kv-Revision: 9

		GET /v1/changes?prefix=none
		200 ~ "items":[]

		GET /v1/changes?limit=1001
		400 bad_request ~ between 1 and 1000

		GET /v1/changes?key=a`+strings.Repeat("&key=a", maxTerms)+`
		400 bad_request ~ at most 16

		PUT /new 1
		204

		GET /v1/changes?limit=1
		200 ~ "by":"anonymous"
	`)
}

func TestChangesShowOnlyReadableKeys(t *testing.T) {
	h, b := newChanged(t)
	b.do(at(20, deletePrefix("")))
	for query, want := range map[string]string{
		"":                   "8 root +0 -1 a/1; 6 app +0 -2 a/x/; 4-5 app +2 -0 a/x/; 1 root +1 -0 a/1",
		"limit=1&revision=7": "6 app +0 -2 a/x/",
		"prefix=b/":          "",
		"match=*secret":      "",
	} {
		if got := changesText(t, h, query, asApp); got != want {
			t.Errorf("%s:\ngot  %s\nwant %s", query, got, want)
		}
	}
}

func TestEraseHistory(t *testing.T) {
	h, b := newChanged(t)
	runSteps(t, serveTest(t, h), b.referenceBackend, []httpStep{
		{call: "DELETE /v1/changes", headers: asRoot, status: 400, code: api.CodeBadRequest, text: "~all=true"},
		{call: "DELETE /v1/changes?all=false", headers: asRoot, status: 400, code: api.CodeBadRequest},
		{call: "DELETE /v1/changes?all=true&prefix=a/", headers: asRoot, status: 400, code: api.CodeBadRequest},
		{call: "DELETE /v1/changes?all=true", headers: asApp, status: 403, code: api.CodeForbidden},
		{call: "GET /v1/undo?change=6", headers: asRoot, status: 200, text: `~"create":{"count":2,`},

		{call: "DELETE /v1/changes?all=true", headers: asRoot, status: 204, want: []string{"Kv-Revision: 7"}},
		{call: "GET /v1/changes", headers: asRoot, status: 200, text: `~"items":[]`},
		{call: "GET /v1/changes?revision=6", headers: asRoot, status: 410, code: api.CodeRevisionCompacted},
		{call: "GET /v1/undo?change=7", headers: asRoot, status: 410, code: api.CodeRevisionCompacted},
		{call: "GET /v1/kv/b/leased?revision=6", headers: asRoot, status: 410, code: api.CodeRevisionCompacted},
		{call: "GET /v1/kv/a/1", headers: asRoot, status: 200, text: "mine"},
		{call: "DELETE /v1/changes?all=true", headers: asRoot, status: 204},
	})
}
