package etcdapi

import (
	"bufio"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"
	"testing"

	clientv3 "go.etcd.io/etcd/client/v3"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"pontoon/internal/data/kv"
)

// b64 replaces text in backquotes by its base64 in double quotes.
func b64(s string) string {
	return regexp.MustCompile("`[^`]*`").ReplaceAllStringFunc(s, func(m string) string {
		return `"` + base64.StdEncoding.EncodeToString([]byte(strings.Trim(m, "`"))) + `"`
	})
}

func (n *testNode) post(t *testing.T, path, body string, header ...string) (int, string) {
	t.Helper()
	r, err := http.NewRequestWithContext(t.Context(), http.MethodPost, n.url+path, strings.NewReader(b64(body)))
	if err != nil {
		t.Fatal(err)
	}
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	if err != nil {
		t.Fatal(err)
	}
	return resp.StatusCode, strings.ReplaceAll(strings.TrimSpace(string(text)), " ", "") // protojson inserts spaces at random
}

// These are requests of Patroni, APISIX and curl.
func TestJSON(t *testing.T) {
	n := serve(t)
	header := func(revision string) string {
		return `"header":{"cluster_id":"7","member_id":"1","revision":"` + revision + `","raft_term":"3"}`
	}
	entry := "{\"key\":`a`,\"create_revision\":\"2\",\"mod_revision\":\"2\",\"version\":\"1\",\"value\":`1`}"
	failure := func(code int, text string) string {
		return fmt.Sprintf(`{"code":%d,"error":"%s","message":"%s"}`, code, text, text)
	}
	for _, tt := range []struct {
		path, body string
		status     int
		want       string
	}{
		{"/v3/kv/put", "{\"key\":`a`,\"value\":`1`}", 200, `{` + header("2") + `}`},
		{"/v3/kv/range", "{\"key\":`a`,\"serializable\":true,\"nobody_knows\":1}", 200,
			`{` + header("2") + `,"kvs":[` + entry + `],"count":"1"}`},
		{"/v3/lease/grant", `{"TTL":"30","ID":"1"}`, 200, `{` + header("2") + `,"ID":"1","TTL":"30"}`},
		{"/v3/kv/txn", "{\"compare\":[{\"key\":`leader`,\"target\":\"CREATE\",\"createRevision\":0}]," +
			"\"success\":[{\"requestPut\":{\"key\":`leader`,\"value\":`me`,\"lease\":1}}]}", 200,
			`{` + header("3") + `,"succeeded":true,"responses":[{"response_put":{"header":{"revision":"3"}}}]}`},
		{"/v3/kv/txn", "{\"compare\":[{\"key\":`leader`,\"target\":\"VALUE\",\"value\":`me`}],\"success\":[{\"request_txn\":{" +
			"\"compare\":[{\"key\":`leader`,\"target\":\"LEASE\",\"lease\":\"1\",\"result\":\"NOT_EQUAL\"}]," +
			"\"failure\":[{\"request_range\":{\"key\":`leader`,\"count_only\":true}}]}}]}", 200,
			`{` + header("3") + `,"succeeded":true,"responses":[{"response_txn":{"header":{},` +
				`"responses":[{"response_range":{"header":{"revision":"3"},"count":"1"}}]}}]}`},
		{"/v3/lease/keepalive", `{"ID":"1"}`, 200, `{"result":{` + header("3") + `,"ID":"1","TTL":"30"}}`},
		{"/v3/lease/keepalive", `{"ID":5}`, 200, `{"result":{` + header("3") + `,"ID":"5"}}`},
		{"/v3/kv/lease/revoke", `{"ID":"1"}`, 200, `{` + header("4") + `}`},
		{"/v3/kv/lease/revoke", `{"ID":"1"}`, 404, failure(5, "etcdserver:requestedleasenotfound")},
		{"/v3/kv/deleterange", "{\"key\":`a`,\"prev_kv\":true}", 200,
			`{` + header("5") + `,"deleted":"1","prev_kvs":[` + entry + `]}`},
		{"/v3/kv/range", `{}`, 400, failure(3, "etcdserver:keyisnotprovided")},
		{"/v3/kv/range", ``, 400, failure(3, "etcdserver:keyisnotprovided")},
		{"/v3/kv/rangestream", `{}`, 404, failure(5, "NotFound")},
		{"/v3/cluster/member/list", `{}`, 200, `{"header":{"cluster_id":"7","member_id":"1","raft_term":"3"},"members":[` +
			`{"ID":"1","name":"pontoon-1","peerURLs":["http://127.0.0.1:9021"],"clientURLs":["` + n.url + `"]}]}`},
		{"/v3/auth/authenticate", `{"name":"a","password":"b"}`, 400, failure(9, "etcdserver:authenticationisnotenabled")},
		{"/v3beta/maintenance/downgrade", `{}`, 501, failure(12, "methodDowngradenotimplemented")},
	} {
		if status, got := n.post(t, tt.path, tt.body); status != tt.status || got != b64(tt.want) {
			t.Errorf("%s %s: %d\n got %s\nwant %s", tt.path, tt.body, status, got, b64(tt.want))
		}
	}
	if status, _ := n.post(t, "/v3/kv/range", `{"key"`); status != 400 {
		t.Errorf("half a body: %d", status)
	}
	large := `{"key":"YQ==","value":"` + strings.Repeat("YWFh", 1<<20) + `"}`
	if status, got := n.post(t, "/v3/kv/put", large); status != 400 || !strings.Contains(got, "requestistoolarge") {
		t.Errorf("3 MiB: %d", status)
	}
	if status, _ := n.post(t, "/v3/kv/put", "{\"key\":`a`}", "Origin", "http://evil.example"); status != 403 {
		t.Errorf("from another web page: %d", status)
	}
}

func TestJSONWatch(t *testing.T) {
	n := serve(t)
	create := b64("{\"create_request\":{\"key\":`a`,\"range_end\":`b`}}")
	resp, err := http.Post(n.url+"/v3/watch", "application/json", strings.NewReader(create))
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	lines := bufio.NewScanner(resp.Body)
	for _, want := range []string{
		`"created":true`,
		`"events":[{"kv":{"key":"YWE=","create_revision":"2","mod_revision":"2","version":"1","value":"MQ=="}}]`,
	} {
		if !lines.Scan() || !strings.Contains(strings.ReplaceAll(lines.Text(), " ", ""), want) {
			t.Errorf("%s, want %s in it; %v", lines.Text(), want, lines.Err())
		}
		n.put(t, "aa", "1")
	}
}

func TestVersionAndHealth(t *testing.T) {
	n := serve(t)
	get := func(path string) string {
		resp, err := http.Get(n.url + path)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		text, err := io.ReadAll(resp.Body)
		if err != nil {
			t.Fatal(err)
		}
		return resp.Status + " " + strings.TrimSpace(string(text))
	}
	if got := get("/version"); !strings.HasPrefix(got, `200 OK {"etcdserver":"3.`) {
		t.Error(got)
	}
	if got := get("/health"); got != `200 OK {"health":"true","reason":""}` {
		t.Error(got)
	}
	if got := get("/livez") + get("/readyz"); got != "200 OK ok200 OK ok" {
		t.Error(got)
	}
	conn := n.dial(t, clientv3.Config{}).ActiveConnection()
	if r, err := healthpb.NewHealthClient(conn).Check(t.Context(), nil); err != nil || r.Status != healthpb.HealthCheckResponse_SERVING {
		t.Error(r, err)
	}
	n.setLeader(0)
	if got := get("/readyz"); got != "503 Service Unavailable [-]leader failed: none" {
		t.Error(got)
	}
	if got := get("/health"); got != `503 Service Unavailable {"health":"false","reason":"leader failed: none"}` {
		t.Error(got)
	}
}

// A client is identified before its body is read, and the memory for bodies is limited.
func TestJSONBodiesAreBounded(t *testing.T) {
	t.Parallel()
	n := serve(t)
	bodies := &n.server.core.limits.Memory.Requests
	bodies.Force("", bodies.Limit)
	large := `{"key":"YQ==","value":"` + strings.Repeat("YWFh", 64<<10) + `"}`
	if status, _ := n.post(t, "/v3/kv/put", large); status != http.StatusTooManyRequests {
		t.Errorf("without memory for a large body, the status is %d, want 429", status)
	}
	if status, _ := n.post(t, "/v3/kv/put", `{"key":"YQ=="}`); status != http.StatusOK {
		t.Errorf("the status for a small body is %d, want 200", status)
	}
	bodies.Release("", bodies.Limit)
	n.post(t, "/v3/kv/put", large)
	if bodies.Used() != 0 {
		t.Errorf("%d bytes remain reserved", bodies.Used())
	}
	n.token(t, "admin", kv.AllRights)
	body, unfinished := io.Pipe()
	defer unfinished.Close()
	r, err := http.NewRequest(http.MethodPost, n.url+"/v3/kv/put", body)
	if err != nil {
		t.Fatal(err)
	}
	r.Header.Set("Authorization", "wrong")
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	resp.Body.Close()
	if resp.StatusCode != http.StatusUnauthorized {
		t.Errorf("with a wrong token, the status is %s, want 401", resp.Status)
	}
}

// The error must arrive even if the request never ends, as with a watch.
func TestGRPCOverHTTP1(t *testing.T) {
	n := serve(t)
	requests, _ := io.Pipe()
	defer requests.Close()
	resp, err := http.Post(n.url+"/etcdserverpb.Watch/Watch", "application/grpc+proto", requests)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK || resp.ContentLength != 0 {
		t.Errorf("got %s with %d bytes, want an empty gRPC response", resp.Status, resp.ContentLength)
	}
	if h := resp.Header; h.Get("Grpc-Status") != "12" || !strings.Contains(h.Get("Grpc-Message"), "proxy") {
		t.Errorf("got %v, want Unimplemented with advice", h)
	}
}

func TestEmptyStoreHasSizeAndHash(t *testing.T) {
	n := serve(t)
	for field, call := range map[string]string{"dbSize": "status", "dbSizeInUse": "status", "hash": "hash"} {
		if _, got := n.post(t, "/v3/maintenance/"+call, "{}"); !strings.Contains(got, `"`+field+`":`) {
			t.Errorf("%s is missing in %s", field, got)
		}
	}
}

// Some clients send their token with the prefix that etcd's gateway removes.
func TestMetadataPrefix(t *testing.T) {
	n := serve(t)
	token := n.token(t, "admin", kv.AllRights)
	for _, header := range []string{"Grpc-Metadata-Token", "Grpc-Metadata-Authorization"} {
		for value, want := range map[string]int{token: http.StatusOK, "x" + token: http.StatusUnauthorized} {
			if got, text := n.post(t, "/v3/kv/range", `{"key":"aw=="}`, header, value); got != want {
				t.Errorf("with %s, the status is %d, want %d: %s", header, got, want, text)
			}
		}
	}
}

// HAProxy's "option httpchk" sends OPTIONS / by default.
func TestOptions(t *testing.T) {
	r, err := http.NewRequestWithContext(t.Context(), http.MethodOptions, serve(t).url+"/", nil)
	if err != nil {
		t.Fatal(err)
	}
	resp, err := http.DefaultClient.Do(r)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		t.Errorf("OPTIONS / returns %s, want 200", resp.Status)
	}
}
