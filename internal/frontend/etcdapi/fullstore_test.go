package etcdapi

import (
	"context"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"net/http"
	"net/http/httptest"
	"runtime"
	"slices"
	"strings"
	"testing"
	"time"

	"pontoon/api"
	"pontoon/internal/base/space"
	"pontoon/internal/data/kv"
	"pontoon/internal/frontend"
	"pontoon/internal/frontend/fairshare"
	"pontoon/internal/testing/effort"
)

// The leases of the full store.
const (
	leaseWithManyKeys = 1
	leaseWithLongKeys = 2
)

// fullStoreRead is a request whose response grows with the store. call is its gRPC method, or its path in the OpenAPI
// document. A request with a body is a POST request.
type fullStoreRead struct {
	call, target, body string
	refused            bool // it exceeds the limit, and is neither streamed nor divided into pages
}

const everyKey = `"key":"AA==","range_end":"AA=="`

var fullStoreReads = []fullStoreRead{
	{"etcdserverpb.KV.Range", "/v3/kv/range", `{` + everyKey + `}`, true},
	{"etcdserverpb.KV.Range", "/v3/kv/range", `{` + everyKey + `,"limit":10,"sort_target":"MOD","sort_order":"ASCEND"}`, false},
	{"etcdserverpb.KV.Txn", "/v3/kv/txn", `{"success":[{"request_range":{` + everyKey + `}}]}`, true},
	{"etcdserverpb.KV.DeleteRange", "/v3/kv/deleterange", `{` + everyKey + `,"prev_kv":true}`, true},
	{"etcdserverpb.Watch.Watch", "/v3/watch", `{"create_request":{` + everyKey + `,"start_revision":2}}`, false},
	{"etcdserverpb.Lease.LeaseTimeToLive", "/v3/lease/timetolive", `{"ID":1,"keys":true}`, true},
	{"etcdserverpb.Lease.LeaseTimeToLive", "/v3/lease/timetolive", `{"ID":2,"keys":true}`, true},
	{"etcdserverpb.Lease.LeaseLeases", "/v3/lease/leases", `{}`, true},
	{"etcdserverpb.Auth.UserList", "/v3/auth/user/list", `{}`, false},
	{"etcdserverpb.Auth.UserGet", "/v3/auth/user/get", `{"name":"user0"}`, false},
	{"etcdserverpb.Auth.RoleList", "/v3/auth/role/list", `{}`, false},
	{"etcdserverpb.Auth.RoleGet", "/v3/auth/role/get", `{"role":"wide"}`, false},
	{"etcdserverpb.Maintenance.Hash", "/v3/maintenance/hash", `{}`, false},
	{"etcdserverpb.Maintenance.HashKV", "/v3/maintenance/hashkv", `{}`, false},
	{"etcdserverpb.Maintenance.Snapshot", "/v3/maintenance/snapshot", `{}`, false},
	{"v3electionpb.Election.Leader", "/v3/election/leader", `{"name":"` + base64.StdEncoding.EncodeToString([]byte("k")) + `"}`, false},

	{"/v1/kv", "/v1/kv?limit=10000", "", false},
	{"/v1/kv", "/v1/kv?limit=10000&prefix=long/", "", false},
	{"/v1/kv", "/v1/kv?tokens=true", "", false}, // an export
	{"/v1/kv/{key}", "/v1/kv/k/0?history=1000", "", false},
	{"/v1/txn", "/v1/txn", `{"then":[{"get":{"prefix":"long/","limit":1000}}]}`, true},
	{"/v1/watch", "/v1/watch?initial=true", "", false},
	{"/v1/watch", "/v1/watch?from=2", "", false},
	{"/v1/changes", "/v1/changes?limit=1000&leased=true", "", false},
	{"/v1/undo", "/v1/undo?match=*&change=2-190&leased=true", "", false},
	{"/v1/leases", "/v1/leases?limit=10000", "", false},
	{"/v1/leases/{id}", "/v1/leases/2", "", false},
	{"/v1/tokens", "/v1/tokens", "", false},
	{"/v1/tokens/{name}", "/v1/tokens/user0", "", false},
	{"/v1/whoami", "/v1/whoami", "", false},
	{"/metrics", "/metrics", "", false},
}

// limitedReads are the other calls of both APIs, apart from the HTTP API's writes. Their responses do not grow with the
// store, or they are built from the calls above.
var limitedReads = strings.Fields(`
	/ /ui/{file} /{key} /livez /readyz /v1/openapi.json /v1/status /v1/members /v1/leader /v1/backups
	Put RangeStream Compact LeaseGrant LeaseRevoke LeaseKeepAlive Lock Unlock Campaign Proclaim Resign Observe
	MemberAdd MemberRemove MemberUpdate MemberList MemberPromote Alarm Status Defragment MoveLeader Downgrade
	AuthEnable AuthDisable AuthStatus Authenticate UserAdd UserDelete UserChangePassword UserGrantRole UserRevokeRole
	RoleAdd RoleDelete RoleGrantPermission RoleRevokePermission Check List grpc.health.v1.Health.Watch`)

// A new call must be added to one of the two lists.
func TestFullStoreCoversAllReads(t *testing.T) {
	var calls []string
	for _, method := range Methods() {
		calls = append(calls, method)
	}
	var document struct{ Paths map[string]map[string]any }
	if err := json.Unmarshal(api.OpenAPI, &document); err != nil {
		t.Fatal(err)
	}
	for path, operations := range document.Paths {
		if operations["get"] != nil {
			calls = append(calls, path)
		}
	}

	for _, call := range calls {
		isMeasured := slices.ContainsFunc(fullStoreReads, func(r fullStoreRead) bool { return r.call == call })
		name := call[strings.LastIndex(call, ".")+1:]
		if !isMeasured && !slices.Contains(limitedReads, call) && !slices.Contains(limitedReads, name) {
			t.Errorf("%s is neither in fullStoreReads nor in limitedReads", call)
		}
	}
}

// However large the store is, no read of either API holds more memory than Limits.MaxResult, or much more than it has
// reserved.
func TestReadsOfFullStore(t *testing.T) {
	const unreserved = 3 << 20 // buffers, and the copy of one key
	n := newTestNode()
	memory := fairshare.NewMemory(space.MinBuffer)
	n.startAs(t, n, func(l *frontend.Limits) { l.Memory = memory })
	admin := n.fillWithEverything(t)
	httpAPI := n.httpAPI(n.server.core.access, memory)
	limit := n.server.core.limits.MaxResult()

	for _, read := range fullStoreReads {
		ctx, cancel := context.WithCancel(t.Context())
		r := httptest.NewRequestWithContext(ctx, http.MethodGet, read.target, strings.NewReader(read.body))
		r.Host = "127.0.0.1"
		r.Header.Set("Authorization", "Bearer "+admin)
		if read.body != "" {
			r.Method = http.MethodPost
		}
		if strings.Contains(read.target, "tokens=true") {
			r.Header.Set("Accept", "application/x-ndjson")
		}
		handler := httpAPI
		if strings.HasPrefix(read.target, "/v3/") {
			handler = n.server
		}

		w := &measuringWriter{ResponseRecorder: httptest.NewRecorder(), memory: memory, before: heapSize()}
		w.Body = nil
		if strings.Contains(read.target, "watch") {
			w.idle = time.AfterFunc(10*time.Second, cancel)
		}
		allocatedBefore := allocatedBytes()
		handler.ServeHTTP(w, r)
		allocated := allocatedBytes() - allocatedBefore
		cancel()

		what := read.target + " " + read.body
		t.Logf("%s: %d bytes, held %d, unreserved %d", what, w.written, w.held, w.unreserved)
		switch {
		case read.refused && w.Code != http.StatusBadRequest && w.Code != http.StatusRequestEntityTooLarge:
			t.Errorf("%s returned the status %d, want it to be refused as too large", what, w.Code)
		case read.refused && allocated > 2*limit:
			t.Errorf("%s allocated %d bytes before it was refused, want at most %d", what, allocated, 2*limit)
		case !read.refused && w.Code != http.StatusOK:
			t.Errorf("%s returned the status %d, want 200", what, w.Code)
		case w.held > limit || w.unreserved > unreserved:
			t.Errorf("%s held %d bytes, %d of them without a reservation; want at most %d and %d",
				what, w.held, w.unreserved, limit, unreserved)
		}
	}
}

// fillWithEverything adds so many keys, leases and users that a copy of any of these would exceed the limit for a read.
// It returns a token with all rights.
func (n *testNode) fillWithEverything(t *testing.T) (admin string) {
	count := effort.Pick(40_000, 400_000)
	for id := range int64(count) {
		n.Apply(kv.Command{Op: kv.OpGrant, Lease: id + 1, TTL: time.Hour})
	}
	var puts []kv.TxnOp
	for i := range count {
		puts = append(puts, kv.TxnOp{Op: kv.OpPut, Key: fmt.Sprint("k/", i), Lease: leaseWithManyKeys})
	}
	for batch := range slices.Chunk(puts, 1000) {
		n.Apply(txnCommand(batch...))
	}
	for i := range 150 {
		key := fmt.Sprint("long/", i, strings.Repeat("k", 100_000))
		n.Apply(kv.Command{Op: kv.OpPut, Key: key, Lease: leaseWithLongKeys})
	}

	admin = n.token(t, "admin", kv.AllRights)
	changes := []kv.AuthChange{{Op: kv.AddRole, Role: "wide"}}
	for i := range 100 {
		grant := kv.Grant{Prefix: fmt.Sprint(i, strings.Repeat("p", 1000))}
		changes = append(changes, kv.AuthChange{Op: kv.GrantPermission, Role: "wide", Grant: grant})
	}
	for i := range 200 {
		user := fmt.Sprint("user", i)
		changes = append(changes, kv.AuthChange{Op: kv.AddUser, User: user}, kv.AuthChange{Op: kv.GrantRole, User: user, Role: "wide"})
	}
	for _, c := range changes {
		if res := n.Apply(kv.Command{Op: kv.OpAuth, Auth: &c})[0]; res.Refused != kv.NotRefused {
			t.Fatalf("a change of the users was refused for the reason %d", res.Refused)
		}
	}
	return admin
}

// measuringWriter drops a response. From time to time, it measures the memory that a client would keep in use by not
// reading.
type measuringWriter struct {
	*httptest.ResponseRecorder
	memory *fairshare.Memory
	before int64       // the size of the heap before the request
	idle   *time.Timer // ends a stream that has sent everything; nil for other responses

	written, nextMeasurement int64
	held, unreserved         int64 // the highest values
}

func (w *measuringWriter) Write(p []byte) (int, error) {
	w.written += int64(len(p))
	if w.idle != nil {
		w.idle.Stop()
		defer w.idle.Reset(500 * time.Millisecond)
	}
	if w.written >= w.nextMeasurement {
		w.nextMeasurement = 4 * w.written
		held := heapSize() - w.before
		m := w.memory
		reserved := m.Results.Used() + m.Results.Huge.Used() + m.Responses.Used() + m.Responses.Huge.Used()
		w.held = max(w.held, held)
		w.unreserved = max(w.unreserved, held-reserved)
	}
	return w.ResponseRecorder.Write(p)
}

func (w *measuringWriter) WriteString(s string) (int, error) { return w.Write([]byte(s)) }

func allocatedBytes() int64 {
	var m runtime.MemStats
	runtime.ReadMemStats(&m)
	return int64(m.TotalAlloc)
}
