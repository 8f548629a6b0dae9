package httpapi

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http/httptest"
	"runtime"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"pontoon/api"
	"pontoon/internal/base/errs"
	"pontoon/internal/frontend"
	"pontoon/internal/testing/effort"
	"pontoon/internal/testing/rawhttp"
)

// The client contract, row by row, then what a table cannot say.

// contractRow is one line of docs/api.md. Rows with a code are requested twice: as curl does, and with an Accept that
// allows JSON.
type contractRow struct {
	method, target string
	headers        string // "Name: value\r\n" each
	body           string
	backend        *fakeBackend // the default is the zero value
	status         int
	want           []string // "Name: value" of the response; "Name:" means that it is absent
	text           string   // the whole body; with a leading ~, a part of it
	call           string   // the backend call, if any
	code           api.Code
	outcome        api.Outcome // empty with a code: not_applied
}

func contractRows() []contractRow {
	value := []string{`Etag: "7"`, "Kv-Revision: 9", "Kv-Create-Revision: 3", "Kv-Version: 2", "Content-Length: 5",
		"Content-Type: application/octet-stream", "X-Content-Type-Options: nosniff", "Content-Security-Policy: sandbox",
		"Cache-Control: no-store", "Location:"}
	written := []string{`Etag: "9"`, "Kv-Revision: 9", "Kv-Notice:"}
	missing := &fakeBackend{err: errs.KeyNotFound}
	form := "Content-Type: application/x-www-form-urlencoded\r\n"
	long := strings.Repeat("k", 4096)
	rows := []contractRow{
		// raftexample's calls.
		{method: "GET", target: "/my-key", status: 200, want: value, text: "value", call: `get "my-key"`},
		{
			method: "GET", target: "/my-key", headers: "Accept: application/json\r\n", status: 200, want: value, text: "value",
			call: `get "my-key"`,
		},
		{method: "HEAD", target: "/my-key", status: 200, want: value, text: "", call: `get "my-key"`},
		{
			method: "GET", target: "/my-key", headers: "If-Modified-Since: Thu, 01 Jan 2026 00:00:00 GMT\r\n", status: 200,
			want: value, text: "value", call: `get "my-key"`,
		},
		{
			method: "GET", target: "/my-key", headers: "Range: bytes=2-\r\nIf-Range: \"7\"\r\n", status: 200, want: value,
			text: "value", call: `get "my-key"`,
		},
		{
			method: "GET", target: "/my-key", backend: missing, status: 404, code: api.CodeKeyNotFound,
			text: "Failed to GET\nhint: the key does not exist; GET /v1/kv lists all keys\n",
			call: `get "my-key"`,
		},
		{
			method: "PUT", target: "/my-key", body: "hello", headers: form, status: 204, want: written,
			call: `put "my-key"="hello"`,
		},
		{
			method: "PUT", target: "/my-key", body: "a=1&b=%20", headers: form, backend: &fakeBackend{existed: true},
			status: 204, want: written, call: `put "my-key"="a=1&b=%20"`,
		},
		{method: "PUT", target: "/my-key", status: 204, want: written, call: `put "my-key"=""`},
		{
			method: "PUT", target: "/3", body: "x", status: 204,
			want: []string{"Kv-Notice: numeric key; delete it with DELETE /v1/kv/3"}, call: `put "3"="x"`,
		},
		{method: "PUT", target: "/03", body: "x", status: 204, want: written, call: `put "03"="x"`},
		{method: "PUT", target: "/v1/kv/3", body: "x", status: 201, want: written, call: `put "3"="x"`},
		{
			method: "POST", target: "/4", body: "http://127.0.0.1:42379\n", headers: form, status: 204,
			call: "add {ID:4 PeerURL:http://127.0.0.1:42379 Learner:false}",
		},
		{
			method: "POST", target: "/4", body: "http://127.0.0.1:42379", backend: &fakeBackend{there: true}, status: 204,
			call: "add {ID:4 PeerURL:http://127.0.0.1:42379 Learner:false}",
		},
		{
			method: "POST", target: "/4", body: "http://127.0.0.1:42379", backend: &fakeBackend{err: errs.MemberExists},
			status: 409, code: api.CodeMemberExists, call: "add {ID:4 PeerURL:http://127.0.0.1:42379 Learner:false}",
		},
		{
			method: "POST", target: "/4", body: "nonsense", status: 400, code: api.CodeBadRequest,
			text: "~must have the form http://HOST:PORT, not \"nonsense\"\nhint: write a key with PUT /v1/kv/4; add a member with",
		},
		{
			method: "POST", target: "/4", body: "http://nowhere", status: 400, code: api.CodeBadRequest,
			text: "~must have the form",
		},
		{method: "POST", target: "/4", body: strings.Repeat("u", 3000), status: 413, code: api.CodeTooLarge},
		{method: "DELETE", target: "/3", status: 204, call: "remove 3 false"},
		// If the number is also a key, the client may have meant that.
		{
			method: "DELETE", target: "/3", backend: &fakeBackend{numbers: true}, status: 409, code: api.CodeAmbiguousPath,
			text: "~hint: delete a key with DELETE /v1/kv/3; remove a member with DELETE /v1/members/3\n", call: `get "3"`,
		},
		{
			method: "DELETE", target: "/%33?force=true", backend: &fakeBackend{numbers: true}, status: 409,
			code: api.CodeAmbiguousPath, call: `get "3"`,
		},
		{
			method: "DELETE", target: "/3", backend: &fakeBackend{numbers: true, err: errs.ReadTimeout}, status: 504,
			code: api.CodeCommitTimeout, outcome: api.OutcomeNotApplied, call: `get "3"`,
		},
		{
			method: "POST", target: "/4", body: "http://h:4", backend: &fakeBackend{numbers: true}, status: 409,
			code: api.CodeAmbiguousPath, text: "~hint: write a key with PUT /v1/kv/4; add a member with", call: `get "4"`,
		},
		{method: "DELETE", target: "/v1/members/3", backend: &fakeBackend{numbers: true}, status: 204, call: "remove 3 false"},
		{method: "DELETE", target: "/99999999999999999999", status: 204, call: "remove 18446744073709551615 false"},
		// an ID that no member can have
		{method: "DELETE", target: "/3?force=true", status: 204, call: "remove 3 true"},
		{method: "DELETE", target: "/3?force=false", status: 204, call: "remove 3 false"},
		{method: "DELETE", target: "/18446744073709551615", status: 204, call: "remove 18446744073709551615 false"},
		{
			method: "DELETE", target: "/3", backend: &fakeBackend{err: errs.QuorumAtRisk}, status: 409,
			code: api.CodeQuorumAtRisk, text: "~force=true", call: "remove 3 false",
		},
		{
			method: "POST", target: "/my-key", body: "x", status: 400, code: api.CodeBadRequest,
			text: "Failed on POST\nhint: write a key with PUT /v1/kv/my-key; add a member with POST /v1/members\n",
		},
		{
			method: "DELETE", target: "/my-key", status: 400, code: api.CodeBadRequest,
			text: "Failed on DELETE\nhint: delete a key with DELETE /v1/kv/my-key; remove a member with DELETE /v1/members/{id}\n",
		},
		{
			method: "PATCH", target: "/my-key", status: 405, want: []string{"Allow: GET, HEAD, PUT, POST, DELETE"},
			code: api.CodeMethodNotAllowed,
		},
		{method: "OPTIONS", target: "/my-key", status: 200, want: []string{"Allow: GET, HEAD, PUT, POST, DELETE"}},
		{method: "PUT", target: "/", body: "x", status: 400, code: api.CodeBadRequest, text: "~Empty key"},
		{method: "PUT", target: "/v1/kv/", body: "x", status: 400, code: api.CodeBadRequest, text: "~Empty key"},
		{method: "GET", target: "/" + long, status: 200, text: "value", call: `get "` + long + `"`},
		{method: "GET", target: "/" + long + "k", status: 414, code: api.CodeKeyTooLong},
		{method: "GET", target: "/" + strings.Repeat("%6B", 4096), status: 200, text: "value", call: `get "` + long + `"`},
		{method: "PUT", target: "/v1/kv/" + long + "k", body: "x", status: 414, code: api.CodeKeyTooLong},

		// /v1/kv.
		{method: "GET", target: "/v1/kv/my-key", status: 200, want: value, text: "value", call: `get "my-key"`},
		{method: "HEAD", target: "/v1/kv/my-key", status: 200, want: value, call: `get "my-key"`},
		{
			method: "GET", target: "/v1/kv/my-key", backend: missing, status: 404, code: api.CodeKeyNotFound,
			text: "Key not found: the key does not exist\nhint: create it with PUT\n", call: `get "my-key"`,
		},
		{
			method: "GET", target: "/v1/kv/k?consistency=stale&min_revision=12", status: 200, text: "value",
			call: `get "k" stale min 12`,
		},
		{method: "GET", target: "/k?consistency=linearizable", status: 200, text: "value", call: `get "k"`},
		{method: "GET", target: "/v1/kv/k", headers: "Accept: application/json\r\n", status: 200,
			want: []string{`Etag: "7"`, "Kv-Revision: 9", "Kv-Create-Revision: 3", "Kv-Version: 2",
				"Content-Type: application/json", "Vary: Accept", "X-Content-Type-Options: nosniff",
				"Content-Security-Policy: sandbox"},
			text: `{"key":"k","value":"value","create_revision":3,"mod_revision":7,"version":2}` + "\n", call: `get "k"`},
		{
			method: "GET", target: "/v1/kv/k", headers: "Accept: application/json;q=0.1, */*\r\n", status: 200,
			want: append(value, "Vary: Accept"), text: "value", call: `get "k"`,
		},
		{
			method: "PUT", target: "/v1/kv/k", headers: "Content-Encoding: identity\r\n", body: "x", status: 201,
			want: append(written, "Content-Length: 0"), call: `put "k"="x"`,
		},
		{
			method: "PUT", target: "/v1/kv/k", body: "x", status: 201, want: append(written, "Content-Length: 0"),
			call: `put "k"="x"`,
		},
		{
			method: "PUT", target: "/v1/kv/k", body: "x", backend: &fakeBackend{existed: true}, status: 204, want: written,
			call: `put "k"="x"`,
		},
		{method: "PUT", target: "/v1/kv/k", body: strings.Repeat("v", 1<<20), status: 201, call: `put "k"="1048576 bytes"`},
		{
			method: "PUT", target: "/k", headers: "Content-Range: bytes 0-1/5\r\n", body: "he", status: 400,
			code: api.CodeBadRequest, text: "~Content-Range",
		},
		{
			method: "DELETE", target: "/v1/kv/k", backend: &fakeBackend{existed: true}, status: 204,
			want: []string{"Kv-Deleted: 1", "Kv-Revision: 9"}, call: `delete "k"`,
		},
		{
			method: "DELETE", target: "/v1/kv/k", status: 204, want: []string{"Kv-Deleted: 0", "Kv-Revision: 9"},
			call: `delete "k"`,
		},
		{method: "DELETE", target: "/v1/kv/3", status: 204, want: []string{"Kv-Deleted: 0"}, call: `delete "3"`},
		{
			method: "POST", target: "/v1/kv/k", body: "x", status: 405, want: []string{"Allow: GET, HEAD, PUT, DELETE"},
			code: api.CodeMethodNotAllowed,
		},

		// Reads and writes that did not succeed.
		{
			method: "PUT", target: "/k", body: "x", backend: &fakeBackend{err: errs.NoLeader}, status: 503,
			want: []string{"Retry-After: 1"}, code: api.CodeNoLeader, call: `put "k"="x"`,
		},
		{
			method: "PUT", target: "/k", body: "x", backend: &fakeBackend{err: errs.CommitTimeout}, status: 504,
			code: api.CodeCommitTimeout, outcome: api.OutcomeUnknown, call: `put "k"="x"`,
		},
		{
			method: "PUT", target: "/k", body: "x", backend: &fakeBackend{err: errs.DiskLow}, status: 507, code: api.CodeDiskLow,
			call: `put "k"="x"`,
		},
		{
			method: "PUT", target: "/k", body: "x", backend: &fakeBackend{err: errors.New("secret /var/lib")}, status: 500,
			code: api.CodeInternal, outcome: api.OutcomeUnknown,
			text: "Request failed: internal error; see this member's log\nhint: a write may have taken effect: read the key before you retry\n",
			call: `put "k"="x"`,
		},
		{
			method: "GET", target: "/k", backend: &fakeBackend{err: errors.New("secret")}, status: 500, code: api.CodeInternal,
			call: `get "k"`,
		},
		{
			method: "GET", target: "/k", backend: &fakeBackend{err: errs.NoLeader}, status: 503,
			want: []string{"Retry-After: 1"}, code: api.CodeNoLeader, text: "~No leader: ", call: `get "k"`,
		},

		// The cluster.
		{
			method: "GET", target: "/v1/members", status: 200, want: []string{"Content-Type: application/json"},
			text: `{"members":[{"id":1,"peer_urls":["http://h:1"],"client_url":"http://h:2","role":"voter","leader":true}]}` + "\n",
		},
		{method: "HEAD", target: "/v1/members", status: 200},
		{method: "POST", target: "/v1/members", body: `{"peer_url":"http://h:5"}`, status: 201,
			want: []string{"Location: /v1/members/77", "Content-Type: application/json"},
			text: `{"id":77,"peer_urls":["http://h:5"],"role":"learner","leader":false}` + "\n",
			call: "add {ID:0 PeerURL:http://h:5 Learner:false}"},
		{
			method: "POST", target: "/v1/members", body: ` {"id":18446744073709551615,"peer_url":"http://h:5","learner":true} `,
			status: 201, want: []string{"Location: /v1/members/18446744073709551615"},
			call: "add {ID:18446744073709551615 PeerURL:http://h:5 Learner:true}",
		},
		{
			method: "POST", target: "/v1/members", body: `{"id":5,"peer_url":"http://h:5"}`, backend: &fakeBackend{there: true},
			status: 409, code: api.CodeMemberExists, text: "~already exists at",
			call: "add {ID:5 PeerURL:http://h:5 Learner:false}",
		},
		{
			method: "POST", target: "/v1/members", body: `{"peer_url":"http://h:5"}`,
			backend: &fakeBackend{err: errs.MembershipInProgress}, status: 409, want: []string{"Location:"},
			code: api.CodeMembershipInProgress, call: "add {ID:0 PeerURL:http://h:5 Learner:false}",
		},
		{method: "DELETE", target: "/v1/members/3?force=true", status: 204, call: "remove 3 true"},
		{method: "DELETE", target: "/v1/members/03", status: 400, code: api.CodeBadRequest},
		{
			method: "GET", target: "/v1/members/3", status: 405, want: []string{"Allow: PUT, DELETE"},
			code: api.CodeMethodNotAllowed,
		},
		{
			method: "PUT", target: "/v1/members/3", body: `{"peer_url":"https://h:6"}`, status: 204,
			call: "update 3 https://h:6",
		},
		{
			method: "PUT", target: "/v1/members/3", body: `{"peer_url":"http://h:6"}`,
			backend: &fakeBackend{err: errs.MemberNotFound}, status: 404, code: api.CodeMemberNotFound,
			call: "update 3 http://h:6",
		},
		{method: "PUT", target: "/v1/members/3", body: `{"peer_url":"http://h:6/x"}`, status: 400, code: api.CodeBadRequest},
		{method: "POST", target: "/v1/members/3/promote", status: 204, call: "promote 3"},
		{method: "POST", target: "/v1/members/3/promote", body: "{}", status: 400, code: api.CodeBadRequest},
		{
			method: "POST", target: "/v1/members/3/promote", backend: &fakeBackend{err: errs.LearnerBehind}, status: 412,
			code: api.CodePreconditionFailed, call: "promote 3",
		},
		{
			method: "PUT", target: "/v1/members/3/promote", status: 405, want: []string{"Allow: POST"},
			code: api.CodeMethodNotAllowed,
		},
		{method: "POST", target: "/v1/leader", body: `{"to":2}`, status: 204, call: "lead 2"},
		{
			method: "POST", target: "/v1/leader", body: `{"to":2}`, backend: &fakeBackend{err: errs.TransferRefused},
			status: 409, code: api.CodeTransferRefused, call: "lead 2",
		},
		{
			method: "POST", target: "/v1/leader", body: `{"to":2}`, backend: &fakeBackend{err: errs.TransferTimeout},
			status: 504, code: api.CodeTransferTimeout, outcome: api.OutcomeUnknown, call: "lead 2",
		},
		{method: "POST", target: "/v1/leader", body: `{}`, status: 400, code: api.CodeBadRequest, text: "~missing field to"},
		{
			method: "PUT", target: "/v1/leader", body: `{"to":2}`, status: 405, want: []string{"Allow: GET, HEAD, POST"},
			code: api.CodeMethodNotAllowed,
		},
		{
			method: "GET", target: "/v1/leader", status: 200, want: []string{"Content-Type: application/json"},
			text: `{"id":1,"peer_urls":["http://h:1"],"client_url":"http://h:2"}` + "\n",
		},
		{
			method: "GET", target: "/v1/leader", backend: &fakeBackend{leaderless: true}, status: 503,
			want: []string{"Retry-After: 1"}, code: api.CodeNoLeader,
		},
		{
			method: "GET", target: "/v1/status", status: 200, want: []string{"Content-Type: application/json"},
			text: `~{"id":1,"cluster_id":"c0ffee","role":"follower","leader":2,"term":0`,
		},
		{method: "GET", target: "/v1/status?timeout=1s", status: 200, text: `~"peers":[]`},
		{method: "GET", target: "/v1/status?member=2", status: 200, text: `~{"id":2,`, call: "status 2"},
		{
			method: "GET", target: "/v1/status?member=2", backend: &fakeBackend{err: errs.MemberUnreachable}, status: 504,
			code: api.CodeMemberSilent, outcome: api.OutcomeUnknown, call: "status 2",
		},
		{method: "GET", target: "/v1/status?member=0", status: 400, code: api.CodeBadRequest, text: "~a member ID"},
		{
			method: "DELETE", target: "/v1/status", status: 405, want: []string{"Allow: GET, HEAD"},
			code: api.CodeMethodNotAllowed,
		},

		// Health.
		{
			method: "GET", target: "/", status: 200, want: []string{"Content-Type: text/plain; charset=utf-8", "Vary: Accept"},
			text: "~Pontoon: ",
		},
		{
			method: "GET", target: "/", headers: "Accept: text/html,*/*;q=0.8\r\n", status: 200,
			want: []string{"Content-Type: text/html; charset=utf-8", "Vary: Accept"}, text: "~/ui/app.js",
		},
		{method: "HEAD", target: "/", status: 200, text: ""},
		{
			method: "GET", target: "/ui/app.js", status: 200, want: []string{"Content-Type: text/javascript; charset=utf-8"},
			text: "~import",
		},
		{method: "GET", target: "/ui/nothing", status: 404, text: "~not found"},
		{method: "GET", target: "/livez", status: 200, text: "ok\n"},
		{method: "GET", target: "/livez?verbose", status: 200, text: "[+]raft ok\n"},
		{method: "HEAD", target: "/readyz", status: 200},
		{method: "GET", target: "/readyz?verbose", status: 200, text: "[+]leader ok\n[+]disk ok\n"},
		{
			method: "GET", target: "/readyz",
			backend: &fakeBackend{sick: []frontend.Check{{Name: "wal", Err: errors.New("slow"), Hint: "wait"}}}, status: 503,
			text: "[-]wal failed: slow: wait\n",
		},
		{
			method: "GET", target: "/readyz",
			backend: &fakeBackend{sick: []frontend.Check{{Name: "room", Err: errors.New("none"), NonFatal: true}}}, status: 200,
			text: "ok\n",
		},
		{
			method: "GET", target: "/readyz?verbose",
			backend: &fakeBackend{sick: []frontend.Check{{Name: "room", Err: errors.New("none"), NonFatal: true}}}, status: 200,
			text: "[+]leader ok\n[+]disk ok\n[!]room: none\n",
		},
		{
			method: "GET", target: "/readyz?verbose=true",
			backend: &fakeBackend{sick: []frontend.Check{{Name: "wal", Err: errors.New("slow")}}}, status: 503,
			text: "[+]leader ok\n[+]disk ok\n[-]wal failed: slow\n",
		},
		{method: "GET", target: "/metrics", status: 200, text: "~pontoon_http_requests_in_flight 0"},
		{method: "PATCH", target: "/livez", status: 405, want: []string{"Allow: GET, HEAD"}, code: api.CodeMethodNotAllowed},
	}
	for target, meant := range map[string]string{"/v1/health": "/readyz", "/health": "/readyz", "/version": "/v1/status",
		"/v1/livez": "/livez", "/v1/lease": "/v1/leases",
		"/v1/member": "/v1/members", "/v1/watches": "/v1/watch", "/v1/keys/app": "/v1/kv", "/v1/transaction": "/v1/txn",
		"/ui": "/ui/", "/v1/ui": "/ui/"} {
		rows = append(rows, contractRow{method: "GET", target: target, status: 404, code: api.CodePathNotFound,
			text: "~did you mean " + meant + "? Otherwise, a key with this name is at /v1/kv/"})
	}
	rows = append(rows, originRows()...)
	rows = append(rows,
		contractRow{
			method: "POST", target: "/v1/kv/k", body: "x", status: 405, code: api.CodeMethodNotAllowed,
			text: "~/v1/kv/{key} accepts GET, HEAD, PUT, DELETE, not \"POST\"\nhint: write a key with PUT: curl -X PUT",
		},
		contractRow{
			method: "GET", target: "/v1/kv/k?recurse", status: 400, code: api.CodeBadRequest,
			text: "~; this call accepts at, consistency, history, min_revision, revision, timeout\n",
		},
	)
	return slices.Concat(rows, reservedRows(), refusedOptionRows(), badBodyRows())
}

// reservedRows check that raftexample's calls return 404 for a reserved name, with any method, and say where the key
// is.
func reservedRows() []contractRow {
	var rows []contractRow
	for _, name := range []string{"v1", "v1/", "v1/foo", "v3", "v3/kv/range", "version", "version/x", "health", "ui",
		"debug", "debug/pprof/"} {
		rows = append(rows, contractRow{method: "OPTIONS", target: "/" + name, status: 200, want: []string{"Allow: OPTIONS"}})
		for _, method := range []string{"GET", "HEAD", "PUT", "POST", "DELETE", "PATCH"} {
			text := "~a key with this name is at /v1/kv/" + name + "\n"
			if method == "HEAD" {
				text = ""
			}
			rows = append(rows, contractRow{method: method, target: "/" + name, status: 404, code: api.CodePathNotFound, text: text})
		}
		rows = append(rows, contractRow{method: "PUT", target: "/v1/kv/" + name, body: "x", status: 201,
			call: fmt.Sprintf(`put %q="x"`, name)})
	}
	for _, name := range []string{"livez", "readyz", "metrics"} {
		for _, method := range []string{"PUT", "POST", "DELETE"} {
			rows = append(rows, contractRow{method: method, target: "/" + name, status: 404, code: api.CodePathNotFound,
				text: "~is at /v1/kv/" + name + "\n"})
		}
		rows = append(rows, contractRow{method: "GET", target: "/" + name + "/x", status: 404, code: api.CodePathNotFound,
			text: "~is at /v1/kv/" + name + "/x\n"})
	}
	// The encoding of a reserved name does not matter, and longer names are not reserved.
	rows = append(rows, contractRow{method: "GET", target: "/%761/kv/k", status: 404, code: api.CodePathNotFound},
		contractRow{method: "PUT", target: "/v1%2Fkv%2Fk", body: "x", status: 404, code: api.CodePathNotFound},
		contractRow{method: "DELETE", target: "/%6Cive%7A", status: 404, code: api.CodePathNotFound})
	for _, name := range []string{"v2", "v10", "V1", "healthz", "versions", "livez2", "metric"} {
		rows = append(rows, contractRow{method: "PUT", target: "/" + name, body: "x", status: 204,
			call: fmt.Sprintf(`put %q="x"`, name)})
	}
	rows = append(rows, contractRow{method: "GET", target: "/v1/snapshot", status: 404, code: api.CodePathNotFound,
		text: "~did you mean /v1/kv?"}, contractRow{method: "POST", target: "/v3/kv/range", status: 404,
		code: api.CodePathNotFound, text: "~etcd's API is on another port"})
	return rows
}

// refusedOptionRows check that no option or header is ignored.
func refusedOptionRows() []contractRow {
	var rows []contractRow
	refused := func(method, target, headers, name string) {
		rows = append(rows, contractRow{method: method, target: target, headers: headers, status: 400,
			code: api.CodeBadRequest, text: "~" + name})
	}
	for header, calls := range map[string][]string{
		`If-Match: "17"`: {
			"GET /k", "HEAD /v1/kv/k", "DELETE /3", "POST /v1/members", "GET /v1/status", "POST /v1/txn", "POST /v1/leases",
		},
		`If-None-Match: "7"`: {
			"DELETE /3", "POST /4", "POST /v1/members", "GET /v1/members", "POST /v1/txn", "GET /v1/leases/7",
		},
		"Idempotency-Key: a": {"GET /k", "GET /v1/kv/k", "DELETE /3", "POST /v1/members", "GET /v1/leases/7"},
		"Prefer: wait=30": {
			"PUT /k", "DELETE /v1/kv/k", "POST /v1/txn", "POST /v1/leases", "GET /v1/leases/7",
		},
		"Prefer: return=none":           {"PUT /k"},
		"Prefer: return=representation": {"GET /k", "GET /v1/kv/k", "DELETE /v1/kv/k", "POST /v1/txn", "POST /v1/leases"},
		"Prefer: respond-async":         {"PUT /k", "GET /v1/kv/k"},
		"Last-Event-ID: 7":              {"GET /k", "PUT /v1/kv/k", "POST /v1/txn", "GET /v1/leases/7"},
		"If-Unmodified-Since: x":        {"PUT /k", "GET /k"},
		"Content-Encoding: gzip": {
			"PUT /k", "PUT /v1/kv/k", "POST /v1/txn", "POST /v1/kv", "POST /v1/leases", "POST /v1/members", "POST /4",
		},
		"Content-Encoding: identity, br": {"PUT /k"},
	} {
		name, _, _ := strings.Cut(header, ":")
		for _, call := range calls {
			method, target, _ := strings.Cut(call, " ")
			if method == "HEAD" {
				continue // the response has no body
			}
			refused(method, target, header+"\r\n", name)
		}
	}
	for option, calls := range map[string][]string{
		"revision=3": {"PUT /k", "PUT /v1/kv/k", "DELETE /v1/kv/k", "POST /v1/txn", "GET /v1/leases/7"},
		"history=20": {"GET /k", "PUT /v1/kv/k", "DELETE /v1/kv/k"},
		"ttl=30s":    {"GET /k", "GET /v1/kv/k", "DELETE /v1/kv/k", "POST /v1/txn", "POST /v1/leases"},
		"lease=7":    {"GET /k", "DELETE /v1/kv/k", "POST /v1/txn"},
		"prefix=a":   {"GET /k", "PUT /k", "GET /v1/kv/k", "DELETE /v1/kv/k", "POST /v1/txn"},
		"limit=5":    {"GET /v1/kv/k", "PUT /k"},
		"count=true": {"GET /v1/kv/k"},
		"all=true":   {"DELETE /v1/kv/k", "GET /k"},
	} {
		name, _, _ := strings.Cut(option, "=")
		for _, call := range calls {
			method, target, _ := strings.Cut(call, " ")
			refused(method, target+"?"+option, "", name)
		}
	}
	for _, call := range []string{
		"GET /k?timeout=0s", "GET /k?timeout=-1s", "GET /k?timeout=61s", "GET /k?timeout=5", "GET /k?timeout=",
		"GET /k?timeout",
		"GET /k?consistency=eventual", "GET /k?consistency", "GET /k?min_revision=-1", "GET /k?min_revision=x",
		"GET /k?min_revision=9223372036854775808",
		"GET /k?timeout=1s&timeout=2s", "GET /k?consistency=stale&consistency=stale", "GET /k?timeout=1s;consistency=stale",
		"GET /k?nonsense", "GET /k?nonsense=1", "GET /k?Timeout=1s", "GET /k?nonsense%zz", "GET /k?timeout=%zz",
		"PUT /k?consistency=stale", "PUT /k?min_revision=1", "PUT /k?force=true", "GET /k?verbose",
		"DELETE /v1/kv/k?force=true",
		"DELETE /3?force", "DELETE /3?force=yes", "DELETE /3?prefix=a", "DELETE /3?consistency=stale", "POST /4?force=true",
		"GET /v1/members?x=1", "GET /v1/status?verbose", "GET /metrics?x=1", "GET /metrics?name[]=up",
		"GET /livez?verbose=maybe", "GET /readyz?exclude=disk", "POST /v1/leader?force=true",
	} {
		method, target, _ := strings.Cut(call, " ")
		_, query, _ := strings.Cut(target, "?")
		named := strings.FieldsFunc(query, func(r rune) bool { return strings.ContainsRune("=&;%", r) })[0]
		rows = append(rows, contractRow{method: method, target: target, status: 400, code: api.CodeBadRequest, text: "~" + named})
	}
	return append(rows, contractRow{method: "GET", target: "/k?=1", status: 400, code: api.CodeBadRequest, text: `~query option ""`})
}

func badBodyRows() []contractRow {
	var rows []contractRow
	for body, named := range map[string]string{
		``: "unexpected end of JSON", `[]`: "expected an object", `"x"`: "expected an object", `null`: "expected an object",
		"{\"peer_url\":\"\xff\"}":                             "peer_url: the string is not valid UTF-8",
		`{"peer_url":"http://h:1","extra":1}`:                 "extra: unknown field",
		`{"Peer_URL":"http://h:1"}`:                           "Peer_URL: unknown field",
		`{"peer_url":"http://h:1","peer_url":"http://h:2"}`:   "peer_url: duplicate field",
		`{"peer_url":"http://h:1"} {}`:                        "unexpected data after",
		`{"peer_url":"http://h:1"}x`:                          "unexpected data after",
		`{"peer_url":"http://h:1"`:                            "unexpected end of JSON",
		`{"peer_url":"http://h:1",}`:                          "invalid character ','",
		`{"peer_url":7}`:                                      "peer_url: expected a string",
		`{"peer_url":null}`:                                   "peer_url: expected a string",
		`{"id":0,"peer_url":"http://h:1"}`:                    "id: expected a member ID",
		`{"id":-1,"peer_url":"http://h:1"}`:                   "id: expected a member ID",
		`{"id":"5","peer_url":"http://h:1"}`:                  "id: expected a member ID",
		`{"id":1.5,"peer_url":"http://h:1"}`:                  "id: expected a member ID",
		`{"id":18446744073709551616,"peer_url":"http://h:1"}`: "id: expected a member ID",
		`{"learner":"yes","peer_url":"http://h:1"}`:           "learner: expected true or false",
		`{"id":5}`:                              "missing field peer_url",
		`{"peer_url":"ftp://h:1"}`:              "must have the form",
		`{"peer_url":"http://user:secret@h:1"}`: "must have the form",
		`{"peer_url":"http://h:1?x"}`:           "must have the form",
	} {
		rows = append(rows, contractRow{method: "POST", target: "/v1/members", body: body, status: 400,
			code: api.CodeBadRequest, text: "~" + named})
	}
	return append(rows, contractRow{method: "POST", target: "/v1/members", body: `{"peer_url":"` +
		strings.Repeat("x", 20<<10) + `"}`, status: 413, code: api.CodeTooLarge})
}

func TestContract(t *testing.T) {
	effort.SkipIfShort(t)
	for _, row := range contractRows() {
		t.Run(row.method+" "+short([]byte(row.target)), func(t *testing.T) {
			f := row.backend
			if f == nil {
				f = &fakeBackend{}
			}
			h := newTestAPI(f, testLimits())
			addr := serveTest(t, h)
			a := rawhttp.Exchange(t, addr, row.method, row.target, row.headers, row.body)
			row.check(t, a, h.takeCalls())
			if row.code == "" || row.method == "HEAD" {
				return
			}
			headers := row.headers
			if !strings.Contains(headers, "Accept") {
				headers += "Accept: application/json\r\n"
			}
			a = rawhttp.Exchange(t, addr, row.method, row.target, headers, row.body)
			h.takeCalls()
			p := problemOf(t, a)
			want := row.outcome
			if want == "" {
				want = api.OutcomeNotApplied
			}
			if p.Code != row.code || p.Outcome != want || a.Status != row.status {
				t.Errorf("status %d, code %s, outcome %s; want %d, %s, %s", a.Status, p.Code, p.Outcome, row.status, row.code, want)
			}
		})
	}
}

func (row *contractRow) check(t *testing.T, a rawhttp.Response, calls []string) {
	t.Helper()
	if a.Status != row.status {
		t.Errorf("status %d, want %d; body %s", a.Status, row.status, a.Body)
	}
	for _, line := range row.want {
		name, value, _ := strings.Cut(line, ":")
		if got := a.Header.Get(name); got != strings.TrimSpace(value) {
			t.Errorf("header %s: %q, want %q", name, got, value)
		}
	}
	part, isPart := strings.CutPrefix(row.text, "~")
	if isPart && !strings.Contains(a.Body, part) || !isPart && (row.text != "" || a.Status == 204) && a.Body != row.text {
		t.Errorf("body %q, want %q", a.Body, row.text)
	}
	if a.Status >= 400 && a.Body != "" && !strings.Contains(row.headers, "json") {
		if got := a.Header.Get("Content-Type"); got != "text/plain; charset=utf-8" {
			t.Errorf("error Content-Type %q", got)
		}
	}
	if row.code != "" && a.Header.Get("Cache-Control") != "no-store" {
		t.Error("a cache may store the error")
	}
	if row.code != "" && !slices.Equal(a.Header.Values("Vary"), []string{"Accept"}) {
		t.Errorf("Vary %q: the form of an error depends on Accept", a.Header.Values("Vary"))
	}
	if got := strings.Join(calls, "; "); got != row.call {
		t.Errorf("backend calls %q, want %q", short([]byte(got)), short([]byte(row.call)))
	}
}

func TestAcceptHeader(t *testing.T) {
	for accept, want := range map[string]bool{
		"": false, "*/*": false, "text/plain": false, "text/html, */*;q=0.8": false,
		"application/json": true, "Application/JSON": true, "application/problem+json": true, "application/*": true,
		"text/plain, application/json;q=0.5": true, "application/json;q=0": false, "application/json; q=0.000, */*": false,
		"text/plain\r\nAccept: application/json": true,
	} {
		h := newTestAPI(&fakeBackend{err: errs.KeyNotFound}, testLimits())
		headers := ""
		if accept != "" {
			headers = "Accept: " + accept + "\r\n"
		}
		a := rawhttp.Exchange(t, serveTest(t, h), "GET", "/v1/kv/k", headers, "")
		if got := a.Header.Get("Content-Type") == api.ProblemType; got != want || a.Status != 404 {
			t.Errorf("Accept %q: status %d, JSON %v, want %v", accept, a.Status, got, want)
		}
	}
}

// A key is exactly the percent-decoded path after the first slash.
var keysAsTheyStand = map[string]string{
	"/a": "a", "//": "/", "///": "//", "/.": ".", "/..": "..", "/a/../b": "a/../b", "/a//b/": "a//b/", "/./a": "./a",
	"//host/path": "/host/path", "//host:80/path": "/host:80/path", "/%2F": "/", "/%2e%2E": "..", "/a%2fb": "a/b",
	"/%00": "\x00", "/%FF%fe": "\xff\xfe", "/%C3%A9": "é", "/a%20b": "a b", "/a+b": "a+b", "/%25": "%", "/%2541": "%41",
	"/a%3Fb": "a?b", "/a?timeout=1s": "a", "/a%23b": "a#b", "/a;b=c": "a;b=c", "/a:b@c": "a:b@c",
	"/http://x/y": "http://x/y", "/*": "*",
	"/%0d%0aX": "\r\nX", "/~'()!$&,=": "~'()!$&,=",
}

func TestKeysAreNotNormalized(t *testing.T) {
	h := newTestAPI(&fakeBackend{}, testLimits())
	addr := serveTest(t, h)
	targets := map[string]string{"http://other/abs": "abs", "http://other//x": "/x", "HTTPS://other:1/y?timeout=1s": "y",
		"/é": "é", "/\xff": "\xff", "/a#b": "a#b"}
	for target, key := range keysAsTheyStand {
		targets[target] = key
		targets["/v1/kv"+target] = key
	}
	for target, key := range targets {
		rawhttp.Exchange(t, addr, "PUT", target, "", "v")
		rawhttp.Exchange(t, addr, "GET", target, "", "")
		want := []string{fmt.Sprintf(`put %q="v"`, key), fmt.Sprintf("get %q", key)}
		if got := h.takeCalls(); !slices.Equal(got, want) {
			t.Errorf("%s: calls %q, want %q", target, got, want)
		}
	}
}

// The same targets select the same keys over HTTP/2.
func TestKeysAreNotNormalizedHTTP2(t *testing.T) {
	h := newTestAPI(&fakeBackend{}, testLimits())
	addr := serveTest(t, h)
	client := rawhttp.HTTP2Client(t)
	for target, key := range keysAsTheyStand {
		for _, target := range []string{target, "/v1/kv" + target} {
			resp, err := client.Do(requestTo(t, "PUT", addr, target, strings.NewReader("v")))
			if err != nil {
				t.Fatalf("%s: %v", target, err)
			}
			resp.Body.Close()
			want := []string{fmt.Sprintf(`put %q="v"`, key)}
			if got := h.takeCalls(); !slices.Equal(got, want) || resp.ProtoMajor != 2 {
				t.Errorf("%s: HTTP/%d calls %q, want %q", target, resp.ProtoMajor, got, want)
			}
		}
	}
}

func TestInvalidTargets(t *testing.T) {
	h := newTestAPI(&fakeBackend{}, testLimits())
	addr := serveTest(t, h)
	for _, row := range []struct {
		method, target string
		status         int
	}{
		{"GET", "*", 400}, {"PUT", "*", 400}, {"OPTIONS", "*", 200}, {"CONNECT", "host:1", 405},
		{"GET", "ftp://host/x", 400}, {"GET", "mailto:x", 400}, {"GET", "http://host", 200},
		{"GET", "http://host?timeout=1s", 200},
		{"GET", "/%zz", 400}, {"GET", "/%", 400}, {"GET", "/%4", 400}, {"GET", "/a b", 400}, {"GET", "", 400},
	} {
		if a := rawhttp.Exchange(t, addr, row.method, row.target, "", ""); a.Status != row.status {
			t.Errorf("%s %s: status %d, want %d", row.method, row.target, a.Status, row.status)
		}
	}
	// net/http rejects a stray percent sign in a path, but the handler does not rely on that.
	r := httptest.NewRequest("GET", "/x", nil)
	r.RequestURI = "/100%"
	w := httptest.NewRecorder()
	h.ServeHTTP(w, r)
	if w.Code != 400 || !strings.Contains(w.Body.String(), "write a percent sign as %25") {
		t.Errorf("broken encoding: %d %s", w.Code, w.Body)
	}
	if calls := h.takeCalls(); len(calls) != 0 {
		t.Errorf("calls %q", calls)
	}
	// Without a server there is no request line, only a URL.
	r = requestTo(t, "GET", "h", "/a%2Fb%25", nil)
	h.ServeHTTP(httptest.NewRecorder(), r)
	if calls := h.takeCalls(); len(calls) != 1 || !strings.HasPrefix(calls[0], `get "a/b%"`) {
		t.Errorf("calls %q", calls)
	}
}

func TestMetricsNeverNameKeys(t *testing.T) {
	h := newTestAPI(&fakeBackend{}, testLimits())
	addr := serveTest(t, h)
	for _, call := range []string{"GET /secret", "PUT /secret", "GET /v1/kv/secret", "POST /secret", "GET /v1/secret",
		"SECRET /secret", "GET /v1/members/secret"} {
		method, target, _ := strings.Cut(call, " ")
		rawhttp.Exchange(t, addr, method, target, "", "")
	}
	text := metricsText(t, h)
	for _, line := range []string{
		`pontoon_http_requests_total{code="200",route="/{key}"} 1`,
		`pontoon_http_requests_total{code="204",route="/{key}"} 1`,
		`pontoon_http_requests_total{code="200",route="/v1/kv/{key}"} 1`,
		`pontoon_http_requests_total{code="400",route="/{id}"} 1`,
		`pontoon_http_requests_total{code="404",route="other"} 1`, `pontoon_http_requests_total{code="405",route="/{key}"} 1`,
		`pontoon_http_request_duration_seconds_count{method="GET",route="/{key}"} 1`,
		`pontoon_http_request_duration_seconds_count{method="other",route="/{key}"} 1`,
	} {
		if !strings.Contains(text, line+"\n") {
			t.Errorf("no line %s", line)
		}
	}
	if strings.Contains(strings.ToLower(text), "secret") {
		t.Errorf("a key or method of the client is a label:\n%s", text)
	}
}

// Requests share a pool of body buffers. No value may appear under another key.
func TestValuesDoNotMix(t *testing.T) {
	l := testLimits()
	l.MaxInFlight = 1000
	f := &fakeBackend{onPut: func(_ context.Context, key string, value []byte) {
		for range 3 {
			if n, _ := strconv.Atoi(key); len(value) != n || bytes.Count(value, []byte{byte(n)}) != n {
				t.Errorf("key %s has a value of %d bytes, some of another", key, len(value))
			}
			runtime.Gosched()
		}
	}}
	addr := serveTest(t, newTestAPI(f, l))
	var wg sync.WaitGroup
	for worker := range 8 {
		wg.Go(func() {
			c := rawhttp.Dial(t, addr)
			for i := range 50 {
				n := (worker*7919 + i*104729) % 9000
				value := string(bytes.Repeat([]byte{byte(n)}, n))
				c.Send(fmt.Sprintf("PUT /v1/kv/%d HTTP/1.1\r\nHost: h\r\nContent-Length: %d\r\n\r\n%s", n, n, value[:n/2]))
				runtime.Gosched()
				c.Send(value[n/2:])
				if a := c.Response("PUT"); a.Status != 201 {
					t.Errorf("status %d", a.Status)
				}
			}
		})
	}
	wg.Wait()
}

func TestValuesAreReturnedUnchanged(t *testing.T) {
	for _, n := range []int{0, 1, 2047, 2048, 2049, 1 << 20} {
		value := bytes.Repeat([]byte("<html>"), n/6+1)[:n]
		addr := serveTest(t, newTestAPI(&fakeBackend{value: value}, testLimits()))
		a := rawhttp.Exchange(t, addr, "GET", "/k", "", "")
		if a.Body != string(value) || a.Header.Get("Content-Length") != strconv.Itoa(n) {
			t.Errorf("%d bytes: got %d, Content-Length %q", n, len(a.Body), a.Header.Get("Content-Length"))
		}
		resp, err := rawhttp.HTTP2Client(t).Get("http://" + addr + "/k")
		if err != nil {
			t.Fatal(err)
		}
		body, err := io.ReadAll(resp.Body)
		resp.Body.Close()
		if err != nil || !bytes.Equal(body, value) || resp.ContentLength != int64(n) || resp.Header.Get("Etag") != `"7"` {
			t.Errorf("HTTP/2, %d bytes: got %d, %v", n, len(body), err)
		}
	}
}
