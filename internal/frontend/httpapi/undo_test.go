package httpapi

import (
	"encoding/json"
	"fmt"
	"regexp"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"
	"pgregory.net/rapid"

	"pontoon/api"
	"pontoon/internal/data/kv"
)

// at gives a command the time 2026-01-02T14:00:00Z plus some seconds.
func at(seconds int, c kv.Command) kv.Command {
	c.Wall = time.Date(2026, 1, 2, 14, 0, seconds, 5e8, time.UTC).UnixMilli()
	return c
}

// newMistake returns the address of a store in which the keys below a/ were damaged after revision 5.
func newMistake(t *testing.T) (string, *referenceBackend) {
	h, b := newReferenceAPI(t, testLimits())
	b.do(at(0, put("a/gone", "1")), at(0, put("a/changed", "1")), at(1, put("a/same", "1")), at(1, put("b", "1")),
		at(2, kv.Command{Op: kv.OpPut, Key: "a/lock", TTL: time.Hour}),
		at(10, kv.Command{Op: kv.OpDeleteRange, Span: kv.Span{Start: "a/g"}}),
		at(11, put("a/changed", "2")), at(11, put("a/same", "1")), at(12, put("a/new", "2")))
	return serveTest(t, h), b
}

func TestRevisionTimes(t *testing.T) {
	addr, b := newMistake(t)
	runScenario(t, addr, b, `
		GET /v1/kv/a/changed?at=2026-01-02T14:00:11Z
		200 = 1
		  Kv-Revision: 6

		GET /a/changed?at=2026-01-02T15:00:12%2B01:00
		200 = 2

		GET /v1/kv?count&at=2026-01-02T14:00:09Z
		200 ~ "revision":5,"count":5

		GET /v1/kv?at=2026-01-02T14:00:00Z
		410 ~ revision 1, and its times to 2026-01-02T14:00:01Z

		GET /v1/kv?at=2999-01-02T14:00:00Z
		400 future_revision

		GET /v1/kv/a/gone?history=1
		200 ~ "deleted":true,"time":"2026-01-02T14:00:10Z"}]

		GET /v1/kv?prefix=a/&history=2
		200 ~ [{"key":"a/new","mod_revision":9,"time":"2026-01-02T14:00:12Z"},
		  ... {"key":"a/same","mod_revision":8,"time":"2026-01-02T14:00:11Z"}]

		GET /v1/kv?prefix=a/s&history=9&events=delete
		200 ~ [{"key":"a/same","mod_revision":6,"deleted":true,"time":"2026-01-02T14:00:10Z"}]

		GET /v1/kv?history=1&revision=6&events=put
		200 ~ [{"key":"a/lock","mod_revision":5,

		GET /v1/kv?events=put
		400
	`)
	b.do(kv.Command{Op: kv.OpCompact, Revision: 7})
	runScenario(t, addr, b, `
		GET /v1/undo?match=*&revision=5
		410 ~ back to revision 6, and its times to 2026-01-02T14:00:11Z

		GET /v1/undo?match=*&at=2026-01-02T14:00:09Z
		410 ~ pontoon restore

		GET /v1/undo?match=*&at=2026-01-02T14:00:11Z
		200 ~ {"revision":6,
	`)
}

func TestUndo(t *testing.T) {
	addr, b := newMistake(t)
	runScenario(t, addr, b, `
		GET /v1/undo?prefix=a/&match=*gone&revision=5
		200 = {"revision":5,"time":"2026-01-02T14:00:02Z","base":9,"create":{"count":1,"items":[
		  ... {"key":"a/gone","mod_revision":1}]},"overwrite":{"count":0},"delete":{"count":0},"keep":{"count":1,"items":[
		  ... {"key":"a/changed","mod_revision":2}]},"leased":{"count":1,"items":[{"key":"a/lock","mod_revision":5}]}}

		GET /v1/undo?revision=5
		400

		POST /v1/undo?revision=5&prefix=
		400

		POST /v1/undo?key=b
		400

		POST /v1/undo?prefix=a/&match=*gone&revision=5&base=99
		400 future_revision

		# A change made after planning aborts the whole undo, unless the plan does not touch that key.
		PUT /a/changed 3
		204

		POST /v1/undo?prefix=a/&match=*gone&revision=5&base=9&overwrite
		412 precondition_failed

		GET /a/gone
		404

		DELETE /v1/kv/a/same
		204

		POST /v1/undo?prefix=a/&match=*gone&revision=5&base=9
		  Idempotency-Key: k
		200 = {"put":1,"deleted":0,"skipped":1,"revision":12}

		POST /v1/undo?prefix=a/&match=*gone&revision=5&base=9
		  Idempotency-Key: k
		200
		  Kv-Idempotent-Replay: true

		POST /v1/undo?prefix=a/&match=*gone&revision=5&base=9
		412

		GET /a/same
		404

		POST /v1/undo?prefix=a/&match=*gone&revision=5&overwrite&delete
		200 = {"put":2,"deleted":1,"skipped":1,"revision":13}

		GET /a/changed
		200 = 1

		GET /b
		404

		POST /v1/undo?prefix=a/&revision=12&overwrite&delete
		200 ~ "put":2,"deleted":1

		GET /a/changed
		200 = 3

		# The current holder of a lease keeps its key.
		PUT /a/changed?ttl=1h 4
		204

		POST /v1/undo?key=a/changed&revision=5&overwrite
		200 ~ "put":0,"deleted":0,"skipped":1
	`)
}

func TestUndoInParts(t *testing.T) {
	l := testLimits()
	l.MaxTxnBytes = 250
	h, b := newReferenceAPI(t, l)
	value := strings.Repeat("x", 80)
	b.do(put("a", value), put("b", value), put("c", value+value+value), kv.Command{Op: kv.OpDeleteRange})
	runSteps(t, serveTest(t, h), b, []httpStep{
		{call: "POST /v1/undo?match=*&revision=3", status: 413, code: api.CodeTooLarge},
		{call: "GET /v1/undo?match=*&revision=3&partial", status: 200, text: `~"more":true`},
		{call: "POST /v1/undo?match=*&revision=3&partial", status: 200, text: `~"put":2,`},
		{call: "POST /v1/undo?match=*&revision=3", status: 200, text: `~"put":1,`},
	})
}

func TestUndoNeedsOnlyTheKeys(t *testing.T) {
	h, b := newSecured(t, zap.NewNop())
	b.do(kv.Command{Op: kv.OpDeleteRange})
	for query, want := range map[string]int{"match=a/*1": 200, "key=a/1": 200, "match=*1": 403, "prefix=a/&key=b/secret": 403} {
		for _, method := range []string{"GET", "POST"} {
			a := ask(t, h, method, "/v1/undo?revision=2&"+query, "", "Authorization: Bearer ptn_app_s")
			if a.Status != want || !json.Valid([]byte(a.Body)) && want == 200 {
				t.Errorf("%s %s: %d %s", method, query, a.Status, a.Body)
			}
		}
	}
}

func TestPatterns(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		pattern, key := rapid.StringMatching(`[ab*]{1,6}`).Draw(t, "pattern"), rapid.StringMatching(`[ab/]{1,6}`).Draw(t, "key")
		want := regexp.MustCompile(fmt.Sprintf("^%s$", strings.ReplaceAll(pattern, "*", ".*"))).MatchString(key)
		if s := Select(nil, nil, []string{pattern}); s.Has(key) != want || want && !s.Spans()[0].Contains(key) {
			t.Fatalf("want %v", want)
		}
	})
}
