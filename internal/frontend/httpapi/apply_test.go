package httpapi

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"go.uber.org/zap/zaptest"

	"pontoon/api"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/access"
)

func TestApply(t *testing.T) {
	h, b := newReferenceAPI(t, testLimits())
	b.do(put("p/same", "1"), put("p/changed", "1"), put("p/gone", "1"), put("p/folder/", ""), put("pq", "1"),
		kv.Command{Op: kv.OpPut, Key: "p/lock", TTL: time.Hour})
	const call = "POST /v1/apply?prefix=p/"
	source := backupOf("p/new=", "p/same=1", "p/changed=2", "p/folder/=", "p/other/=", "q/a=1",
		`{"key":"p/leased","value":"1","ttl":"1h"}`)
	var large []string
	for i := range 5 {
		large = append(large, fmt.Sprintf("p/%d=%s", i, strings.Repeat("v", 1<<20)))
	}

	runSteps(t, serveTest(t, h), b, []httpStep{
		{call: "POST /v1/apply", body: source, status: 400, code: api.CodeBadRequest},
		{call: "POST /v1/apply?prefix=p", body: source, status: 400, code: api.CodeBadRequest},
		{call: call + "&delete", body: backupOf("q/a=1"), status: 400, text: "~has no key"},
		{call: call + "&delete&skip_folders", body: backupOf("p/="), status: 400, text: "~has no key"},
		{call: call, body: backupOf("p/a=1", "p/b=1", "p/a=2"), status: 400, text: "~twice"},
		{call: call, body: backupOf("p/a=1", `{"key":"p/b","delete":true}`), status: 400, text: "~not an export"},
		{call: call, body: backupOf("p/a=1", "p/lock=mine"), status: 400, text: "~has a lease"},
		{call: call, body: backupOf("p/a=1", "p/lock="), status: 400, text: "~has a lease"},
		{call: call + "&dry_run", body: backupOf("p/lock="), status: 200, text: `~"changes":[{"before":{"key":"p/lock"`},
		{call: call, body: `{"key":"p/a","value":"1"}` + "\n", status: 400, code: api.CodeIncomplete},
		{call: call + "&timeout=1m", body: backupOf(large...), status: 413, code: api.CodeTooLarge},
		{call: call + "&timeout=1m", body: backupOf(large[0] + "v"), status: 413, code: api.CodeTooLarge},
		{call: call + "&if_revision=3", body: source, status: 412, code: api.CodePreconditionFailed},
		{call: call + "&if_revision=7", body: source, status: 412, code: api.CodePreconditionFailed},

		{
			call: call + "&skip_folders&dry_run", body: source, status: 200,
			text: `~"version":1},"after":{"key":"p/changed","value":"2","mod_revision":7}},{"after":{"key":"p/new","value":"",`,
		},
		{
			call: call + "&skip_folders&delete&if_revision=4", body: source, status: 200,
			text: `~{"revision":7,"changes":[{"before":{"key":"p/changed","create_revision":2,"mod_revision":2,"version":1},` +
				`"after":{"key":"p/changed","mod_revision":7}},` +
				`{"before":{"key":"p/gone","create_revision":3,"mod_revision":3,"version":1}},` +
				`{"after":{"key":"p/new","mod_revision":7}}]}`,
		},
		{call: call + "&skip_folders&delete", body: source, status: 200, text: `~{"revision":7,"changes":[]}`},
		{call: "POST /v1/undo?change=7", status: 200, text: `~"put":2,"deleted":1,"skipped":0,"revision":8,"first_revision":8`},
		{call: call, body: backupOf("p/other/="), status: 200, text: `~"changes":[{"after":{"key":"p/other/",`},

		// Without the history, a delete could go unnoticed.
		{call: "DELETE /v1/changes?all", status: 204},
		{call: call + "&if_revision=8", body: source, status: 412, code: api.CodePreconditionFailed},
	})
}

// A smaller request would delete even more keys, so the hint names the steps that help.
func TestApplyThatIsTooLarge(t *testing.T) {
	const (
		call   = "POST /v1/apply?prefix=p/&delete&timeout=1m"
		inPart = "~apply the subfolders one at a time"
		remove = inPart + ", or first delete the unwanted keys with pontoon del --prefix"
	)
	var many []string
	var puts []kv.Command
	for i := range 8000 {
		many = append(many, fmt.Sprintf("p/old/%d=1", i))
		puts = append(puts, put(fmt.Sprint("p/old/", i), "1"))
	}
	for name, limit := range map[string]func(*frontend.Limits){
		"memory":      func(l *frontend.Limits) { l.Memory.Requests.Limit = 1 << 20 },
		"transaction": func(l *frontend.Limits) { l.MaxTxnBytes = 64 << 10 },
	} {
		t.Run(name, func(t *testing.T) {
			l := testLimits()
			limit(&l)
			h, b := newReferenceAPI(t, l)
			b.do(puts...)
			runSteps(t, serveTest(t, h), b, []httpStep{
				{call: call, body: backupOf("p/a=1"), status: 413, code: api.CodeTooLarge, text: remove},
				{call: call + "&dry_run", body: backupOf("p/a=1"), status: 413, code: api.CodeTooLarge, text: remove},
				{call: "DELETE /v1/kv?prefix=p/old/", status: 200},
				{call: call, body: backupOf("p/a=1"), status: 200},
				{call: call, body: backupOf(many...), status: 413, text: inPart},
			})
		})
	}
}

// interferingBackend executes a command of another client before each proposal.
type interferingBackend struct {
	*referenceBackend
	other     func(n int) kv.Command
	proposals int
}

func (b *interferingBackend) Propose(ctx context.Context, c *kv.Command) (kv.Result, error) {
	b.proposals++
	b.do(b.other(b.proposals))
	return b.referenceBackend.Propose(ctx, c)
}

func TestApplyWithOtherClients(t *testing.T) {
	rewrite := func(key string) func(int) kv.Command {
		return func(n int) kv.Command { return put(key, fmt.Sprint("other", n)) }
	}
	create := func(n int) kv.Command { return put(fmt.Sprint("p/queue/", n), "") }
	for _, test := range []struct {
		name, options string
		other         func(int) kv.Command
		status        int
	}{
		{"a busy key that matched", "&delete", rewrite("p/same"), 200},
		{"a busy key that is deleted", "&delete", rewrite("p/old"), 200},
		{"a busy key that stays", "", rewrite("p/old"), 200},
		{"new keys that stay", "", create, 200},
		{"new keys that would have to be deleted", "&delete", create, 412},
		{"a write elsewhere after the review", "&if_revision=2", rewrite("q"), 200},
		{"a write after the review", "&if_revision=2", rewrite("p/new"), 412},
		{"a lease", "", func(int) kv.Command { return kv.Command{Op: kv.OpPut, Key: "p/new", TTL: time.Hour} }, 400},
	} {
		t.Run(test.name, func(t *testing.T) {
			t.Parallel()
			b := &interferingBackend{referenceBackend: newReference(t), other: test.other}
			b.do(put("p/old", "1"), put("p/same", "1"))
			steps := []httpStep{
				{call: "POST /v1/apply?prefix=p/" + test.options, body: backupOf("p/new=2", "p/same=1", "p/z=2"), status: test.status},
				{call: "GET /p/z", status: 404},
			}
			if test.status == 200 {
				query := strings.TrimPrefix(test.options, "&if_revision=2")
				steps[1] = httpStep{call: "POST /v1/apply?dry_run&prefix=p/" + query, body: steps[0].body, status: 200, text: `~"changes":[]`}
			}
			runSteps(t, serveTest(t, newTestAPIOver(b, b.fake, testLimits())), b.referenceBackend, steps)
		})
	}
}

// Other clients write between each plan and its transaction, and reach a reviewed key only after the strict attempts.
func TestGuardWithOtherClients(t *testing.T) {
	for late, status := range map[string]int{"p/busy": 200, "p/changed": 412, "p/new": 412} {
		t.Run(late, func(t *testing.T) {
			t.Parallel()
			b := &interferingBackend{referenceBackend: newReference(t), other: func(n int) kv.Command {
				if n <= strictApplyAttempts {
					return put("p/busy", "")
				}
				return put(late, "unseen")
			}}
			b.do(put("p/changed", "1"))
			h := newTestAPIOver(b, b.fake, testLimits())
			source := backupOf("p/changed=2", "p/new=2")

			preview := httptest.NewRecorder()
			h.ServeHTTP(preview, httptest.NewRequest("POST", "http://localhost/v1/apply?prefix=p/&dry_run", strings.NewReader(source)))
			var plan api.Applied
			if err := json.Unmarshal(preview.Body.Bytes(), &plan); err != nil || plan.Guard == "" {
				t.Fatalf("the dry run has no guard: %v: %s", err, preview.Body)
			}
			runSteps(t, serveTest(t, h), b.referenceBackend, []httpStep{
				{call: "POST /v1/apply?prefix=p/&guard=" + plan.Guard, body: source, status: status},
				{call: "GET /" + late, status: 200, text: "unseen"},
			})
		})
	}
}

// A compaction does not invalidate a review, but it hides the earlier changes from restricted clients.
func TestApplyAfterCompaction(t *testing.T) {
	h, b := newSecured(t, zap.NewNop(), func(*access.Access) {})
	reviewed := b.do(put("a/kept", "1"))[0].Revision
	b.do(put("a/hidden", "1"))
	latest := b.do(put("elsewhere", "1"))[0].Revision
	b.do(kv.Command{Op: kv.OpCompact, Revision: latest})

	const call = "POST /v1/apply?prefix=a/&if_revision="
	source := backupOf("a/kept=2")
	runSteps(t, serveTest(t, h), b.referenceBackend, []httpStep{
		{call: fmt.Sprint(call, reviewed), headers: asApp, body: source, status: 412, text: "~a key under"},
		{call: fmt.Sprint(call, reviewed+1), headers: asApp, body: source, status: 200},
		{call: fmt.Sprint(call, latest), headers: asApp, body: source, status: 412, text: "~a/kept"},
	})
}

func TestApplyChecksRightsAndIsAudited(t *testing.T) {
	var audit zaptest.Buffer
	h, b := newSecured(t, zap.NewNop(), func(a *access.Access) { a.Audit = &audit })
	addReader(b)
	source := backupOf("a/2=new", "b/secret=guess")
	runSteps(t, serveTest(t, h), b.referenceBackend, []httpStep{
		{call: "POST /v1/apply?prefix=b/&dry_run", headers: asApp, body: source, status: 403, code: api.CodeForbidden},
		{call: "POST /v1/apply?prefix=a/", headers: asReader, body: source, status: 403, code: api.CodeForbidden},
		{call: "POST /v1/apply?prefix=a/&dry_run", headers: asReader, body: source, status: 200, text: `~"value":"new"`},
		{call: "POST /v1/apply?prefix=a/&delete", headers: asApp, body: source, status: 200, text: `~"key":"a/1"`},
		{call: "POST /v1/undo?key=a/1", headers: asApp, status: 200},
		{call: "POST /v1/undo?prefix=a/&restore&dry_run", headers: asReader, body: source, status: 200},
		{call: "POST /v1/undo?prefix=a/&restore", headers: asApp, body: backupOf("a/3=old"), status: 200},
	})

	var calls []string
	for _, m := range regexp.MustCompile(`"call":"POST /v1/([^"]*)".*"outcome":"ok"`).FindAllStringSubmatch(audit.String(), -1) {
		calls = append(calls, m[1])
	}
	const want = "apply?dry_run=true apply undo undo?dry_run=true undo?restore=true"
	if got := strings.Join(calls, " "); got != want {
		t.Errorf("the audit log has the successful calls %q, want %q", got, want)
	}
}
