package httpapi

import (
	"context"
	"crypto/sha256"
	"encoding/json"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/record"
	"pontoon/internal/frontend/fairshare"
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
		at(10, kv.Command{Op: kv.OpDeleteRange, Span: record.Span{Start: "a/g"}}),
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
		410 ~ revision 1, and its timestamps to 2026-01-02T14:00:01Z

		GET /v1/kv?at=2999-01-02T14:00:00Z
		400 future_revision

		GET /v1/kv/a/gone?history=1
		200 ~ "deleted":true,"time":"2026-01-02T14:00:10Z"}]
	`)
	b.do(kv.Command{Op: kv.OpDropHistory, Revision: 6})
	runScenario(t, addr, b, `
		GET /v1/undo?match=*&revision=5
		410 ~ back to revision 6, and its timestamps to 2026-01-02T14:00:11Z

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
		  ... {"key":"a/changed","mod_revision":2}]},"leased":{"count":1,"items":[{"key":"a/lock","mod_revision":5}]},
		  ... "values":[{"key":"a/gone","restored":"1"}]}

		GET /v1/undo?revision=5
		400

		POST /v1/undo?revision=5&prefix=
		400

		POST /v1/undo
		400

		POST /v1/undo?key=b&events=delete
		400

		POST /v1/undo?change=6&revision=5
		400

		POST /v1/undo?change=6&base=5
		400

		POST /v1/undo?change=99
		400 future_revision

		POST /v1/undo?prefix=a/&match=*gone&revision=5&base=99
		400 future_revision

		# A change made after planning aborts the whole undo, unless the plan does not touch that key.
		PUT /a/changed 3
		204

		POST /v1/undo?prefix=a/&change=6-7&base=9
		412 precondition_failed

		GET /a/gone
		404

		DELETE /v1/kv/a/same
		204

		POST /v1/undo?prefix=a/&match=*gone&revision=5&base=9
		  Idempotency-Key: k
		200 = {"put":1,"deleted":0,"skipped":1,"revision":12,"kept":1,"first_revision":12}

		POST /v1/undo?prefix=a/&match=*gone&revision=5&base=9
		  Idempotency-Key: k
		200
		  Kv-Idempotent-Replay: true

		POST /v1/undo?prefix=a/&match=*gone&revision=5&base=9
		412

		GET /a/same
		404

		POST /v1/undo?prefix=a/&match=*gone&revision=5&overwrite&delete
		200 = {"put":2,"deleted":1,"skipped":1,"revision":15,"first_revision":13}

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

func deletePrefix(prefix string) kv.Command {
	return kv.Command{Op: kv.OpDeleteRange, Span: record.Prefix(prefix)}
}

// A compaction through etcd's API does not limit undo.
func TestUndoAfterCompaction(t *testing.T) {
	addr, b := newMistake(t)
	b.do(kv.Command{Op: kv.OpCompact, Revision: 9})
	runScenario(t, addr, b, `
		GET /v1/undo?key=a/gone&revision=5
		200 ~ "create":{"count":1,

		POST /v1/undo?key=a/gone
		200 ~ "put":1,
	`)
}

func TestUndoLatestDelete(t *testing.T) {
	_, b, addr := serveReference(t)
	b.do(at(0, put("a/1", "one")), at(0, put("a/2", "two")), at(0, put("a/old", "")), at(0, put("b", "")),
		at(10, del("a/old")),
		at(20, deletePrefix("a/")), // revision 6
		at(30, put("a/2", "newer")),
		at(40, del("b")),
		at(50, kv.Command{Op: kv.OpPut, Key: "a/released", TTL: time.Hour}), at(50, del("a/released")),
		at(60, kv.Command{Op: kv.OpPut, Key: "a/expired", TTL: time.Second}))
	runScenario(t, addr, b, `
		clock 1m
		clock 1m
		GET /a/expired
		404

		# The member does not choose between two deletes.
		GET /v1/undo?prefix=a/
		200 ~ "candidate_count":2,"create":{"count":0},

		POST /v1/undo?prefix=a/
		400 bad_request ~ cannot tell which change to undo
		  calls read whole=true

		GET /v1/undo?prefix=a/released
		200 ~ "leased":{"count":1,"items":[{"key":"a/released"}]}

		# Nor does it choose the only delete if a selected key has been written since.
		GET /v1/undo?prefix=a/1&prefix=a/2
		200 ~ "candidate_count":1,"create":{"count":0},

		POST /v1/undo?prefix=a/1&prefix=a/2
		400 bad_request ~ cannot tell which change to undo
		  calls read whole=true

		# Later changes of keys with leases do not count.
		GET /v1/undo?prefix=a/1&prefix=a/released
		200 = {"revision":5,"time":"2026-01-02T14:00:10Z","base":12,"change":{"first_revision":6,"last_revision":6,
		  ... "time":"2026-01-02T14:00:20Z","last_time":"2026-01-02T14:00:20Z","by":"root","written":0,"deleted":1,
		  ... "key":"a/1","undo":"change=6\u0026events=delete\u0026key=a%2F1"},
		  ... "create":{"count":1,"items":[{"key":"a/1","mod_revision":1}]},"overwrite":{"count":0},
		  ... "delete":{"count":0},"keep":{"count":0},"leased":{"count":0},
		  ... "values":[{"key":"a/1","restored":"one"}]}

		GET /v1/undo?prefix=c/
		200 ~ {"revision":12,"base":12,"create":{"count":0},

		# A delete after the plan does not take the place of the one in the plan.
		PUT /v1/kv/a/10
		201

		DELETE /v1/kv/a/10
		204

		POST /v1/undo?prefix=a/1&base=12
		200 = {"put":1,"deleted":0,"skipped":0,"revision":15,"first_revision":15}

		GET /a/1
		200 = one

		GET /a/10
		404

		GET /a/old
		404
	`)
}

// A single key goes back to its previous value, but is deleted only on request.
func TestUndoKey(t *testing.T) {
	_, b, addr := serveReference(t)
	b.do(put("old", "good"), put("old", "better"), put("old", "wrong"), put("new", "v"))
	runScenario(t, addr, b, `
		POST /v1/undo?key=old
		200 ~ "put":1,

		GET /old
		200 = better

		POST /v1/undo?key=new&overwrite
		200 ~ "put":0,"deleted":0,

		POST /v1/undo?key=new&delete
		200 ~ "put":0,"deleted":1,
	`)

	replaceAll := []kv.TxnOp{{Op: kv.OpDeleteRange}, {Op: kv.OpPut, Key: "old", Value: []byte("wrong")}}
	b.do(kv.Command{Op: kv.OpTxn, Txn: &kv.Txn{Then: replaceAll}})
	runScenario(t, addr, b, `
		POST /v1/undo?key=old
		200 ~ "put":1,

		GET /old
		200 = better
	`)
}

func TestUndoChange(t *testing.T) {
	_, b, addr := serveReference(t)
	b.do(at(0, put("a/1", "good")), at(0, put("a/2", "good")),
		at(10, put("a/1", "bad")), at(10, put("b/1", "other")), at(11, put("a/2", "bad")), at(11, put("a/3", "bad")),
		at(20, put("a/2", "fixed")))
	runScenario(t, addr, b, `
		POST /v1/undo?change=3-6&prefix=a/&dry_run
		200 ~ "overwrite":{"count":1,"items":[{"key":"a/1","mod_revision":1}]},"delete":{"count":1,"items":[
		  ... {"key":"a/3","mod_revision":6}]},"keep":{"count":1,"items":[{"key":"a/2","mod_revision":2}]},

		POST /v1/undo?change=3-6
		400 bad_request ~ select keys

		GET /v1/undo?change=3-6&key=a/3
		200 ~ "overwrite":{"count":0},"delete":{"count":1,

		GET /v1/undo?change=3-6&prefix=a/&events=delete
		200 ~ "base":7,"create":{"count":0},"overwrite":{"count":0},"delete":{"count":0},

		POST /v1/undo?change=3-6&prefix=a/&base=7
		200 = {"put":1,"deleted":1,"skipped":0,"revision":9,"kept":1,"first_revision":8}

		GET /a/1
		200 = good

		GET /a/2
		200 = fixed

		GET /b/1
		200 = other

		# An undo can be undone.
		POST /v1/undo?change=8-9&match=*
		200 ~ "put":2,"deleted":0

		GET /a/3
		200 = bad
	`)
}

// newLargeMistake returns a store whose keys a to e were deleted at revision 6. A transaction holds two of them.
func newLargeMistake(t *testing.T) (string, *referenceBackend) {
	l := testLimits()
	l.MaxTxnBytes = 250
	h, b := newReferenceAPI(t, l)
	for _, key := range []string{"a", "b", "c", "d", "e"} {
		b.do(put(key, strings.Repeat(key, 80)))
	}
	b.do(deletePrefix(""))
	t.Cleanup(func() {
		if used := l.Memory.Requests.Used(); used != 0 {
			t.Errorf("%d bytes are still reserved", used)
		}
	})
	return serveTest(t, h), b
}

func TestUndoInSeveralTransactions(t *testing.T) {
	addr, b := newLargeMistake(t)
	runScenario(t, addr, b, `
		GET /v1/undo?change=6
		200 ~ "not_atomic":true

		POST /v1/undo?change=6&base=6
		  Idempotency-Key: k
		200 = {"put":5,"deleted":0,"skipped":0,"revision":11,"first_revision":7}

		GET /v1/kv/e
		200 ~ eeee

		POST /v1/undo?change=6&base=6
		  Idempotency-Key: k
		412 precondition_failed ~ nothing was applied
	`)
}

// A large undo stops at the transaction with a key that has changed since the plan. A new plan completes it.
func TestUndoStopsAtChangedKey(t *testing.T) {
	addr, b := newLargeMistake(t)
	runScenario(t, addr, b, `
		PUT /d newer
		204

		POST /v1/undo?change=6&base=6
		  Accept: application/json
		412 ~ only the first 2 keys were applied","code":"precondition_failed","outcome":"applied"

		GET /c
		404

		POST /v1/undo?change=6
		200 ~ "put":2,

		GET /d
		200 = newer
	`)
}

// An undo needs memory for only one transaction at a time, and a single value may exceed all limits of the HTTP API.
func TestUndoNeedsLittleMemory(t *testing.T) {
	l := testLimits()
	l.Memory = fairshare.NewMemory(1 << 20)
	l.DefaultTimeout = time.Minute // the reference backend is slow with a value of this size
	h, b := newReferenceAPI(t, l)
	fillMany(b, 5_000)
	longKey := strings.Repeat("l", record.MaxKeySize)
	b.do(put(longKey, strings.Repeat("v", 5<<20)), deletePrefix(""))

	var done api.Imported
	askJSON(t, h, "POST", "/v1/undo?match=*", "", http.StatusOK, &done)
	if e, _ := b.State.Get(longKey); done.Put != 5_001 || len(e.Value) != 5<<20 || l.Memory.Requests.Used() != 0 {
		t.Errorf("%+v; the value has %d bytes; %d bytes are still reserved", done, len(e.Value), l.Memory.Requests.Used())
	}
}

func TestUndoNeedsOnlyTheKeys(t *testing.T) {
	h, b := newSecured(t, zap.NewNop())
	b.do(deletePrefix(""))
	for query, want := range map[string]int{"match=a/*1": 200, "key=a/1": 200, "match=*1": 403, "prefix=a/&key=b/secret": 403} {
		for _, source := range []string{"", "&revision=2"} {
			for _, method := range []string{"GET", "POST"} {
				a := ask(t, h, method, "/v1/undo?"+query+source, "", "Authorization: Bearer ptn_app_s")
				if a.Status != want {
					t.Errorf("%s /v1/undo?%s%s returns %d %s, want %d", method, query, source, a.Status, a.Body, want)
				}
				if want == 200 && !json.Valid([]byte(a.Body)) {
					t.Errorf("%s /v1/undo?%s%s returns %s, want valid JSON", method, query, source, a.Body)
				}
			}
		}
	}
}

// asReader is valid after addReader. It may read the keys that start with a/.
const asReader = "Authorization: Bearer ptn_reader_s\r\n"

func addReader(b *securedReference) {
	rights := kv.Rights{Grants: []kv.Grant{{Prefix: "a/"}}}
	b.do(kv.Command{Op: kv.OpCreateToken, Token: &kv.Token{Name: "reader", Hash: sha256.Sum256([]byte("s")), Rights: rights}})
}

// The undo of a change includes only the keys that the client may read.
func TestUndoChangeWithFewRights(t *testing.T) {
	h, b := newSecured(t, zap.NewNop())
	addReader(b)
	b.do(deletePrefix(""))
	const onlyA1 = `~"deleted":1,"key":"a/1","undo":"change=4"},"create":{"count":1,"items":[{"key":"a/1","mod_revision":1}]},` +
		`"overwrite":{"count":0},"delete":{"count":0},"keep":{"count":0},"leased":{"count":0},` +
		`"values":[{"key":"a/1","restored":"mine"}]}`
	runSteps(t, serveTest(t, h), b.referenceBackend, []httpStep{
		{call: "GET /v1/undo?change=2", headers: asReader, status: 200, text: `~"base":4,"create":{"count":0},"overwrite":{"count":0}`},
		{call: "GET /v1/undo?change=4", headers: asReader, status: 200, text: onlyA1},
		{call: "POST /v1/undo?change=4", headers: asReader, status: 403, code: api.CodeForbidden},
		{call: "POST /v1/undo?change=4", headers: asApp, status: 200, text: `{"put":1,"deleted":0,"skipped":0,"revision":5,"first_revision":5}`},
		{call: "POST /v1/undo?change=3-4&match=*&events=delete", headers: asApp, status: 200, text: `~"put":0,"deleted":0,"skipped":0`},
		{call: "GET /b/secret", headers: asRoot, status: 404},
	})
}

// shortBackend rejects commands with err until a certain time.
type shortBackend struct {
	*referenceBackend
	err   error
	until time.Time
}

func (b *shortBackend) Propose(ctx context.Context, c *kv.Command) (kv.Result, error) {
	if time.Now().Before(b.until) {
		return kv.Result{}, b.err
	}
	return b.referenceBackend.Propose(ctx, c)
}

func TestUndoWaitsForHeap(t *testing.T) {
	for _, row := range []struct {
		err          error
		lasts, waits time.Duration
		status       int
	}{
		{errs.HeapLow, 30 * time.Second, 30 * time.Second, http.StatusOK},
		{errs.MemberFull, time.Second, time.Second, http.StatusOK},
		{errs.HeapLow, time.Hour, maxHeapWait, http.StatusInsufficientStorage},
		{errs.MemoryLow, time.Second, 0, http.StatusInsufficientStorage},
	} {
		synctest.Test(t, func(t *testing.T) {
			start := time.Now()
			b := &shortBackend{newReference(t), row.err, start.Add(row.lasts)}
			b.do(put("a", "1"), del("a"))
			a := ask(t, newTestAPIOver(b, b.fake, testLimits()), "POST", "/v1/undo?change=2", "")
			if waited := time.Since(start); a.Status != row.status || waited != row.waits {
				t.Errorf("%v for %v: %d after %v", row.err, row.lasts, a.Status, waited)
			}
		})
	}
}

// With overwrite, a key of the plan may get a newer value, but not a lease.
func TestUndoOverwritesNewerValue(t *testing.T) {
	_, b, addr := serveReference(t)
	b.do(put("a", "old"), put("b", "old"), put("unlisted", "old"), put("a", "bad"), del("b"), put("unlisted", "new"))
	runScenario(t, addr, b, `
		PUT /b?ttl=1h leased
		204

		POST /v1/undo?match=*&revision=3&base=5&overwrite
		412 ~ nothing was applied

		PUT /b newer
		204

		POST /v1/undo?match=*&revision=3&base=5&overwrite
		200 = {"put":2,"deleted":0,"skipped":0,"revision":10,"first_revision":9}

		GET /unlisted
		200 = new

		POST /v1/undo?match=*&change=9-10
		200 ~ "put":2,

		GET /b
		200 = newer
	`)
}
