package httpapi

import (
	"encoding/json"
	"net/http"
	"strings"
	"testing"

	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/frontend/access"
	"pontoon/internal/testing/rawhttp"
)

// A key or a name in the query is the same as in the path, also for rights, idempotency keys and the audit log.
func TestTargetInQuery(t *testing.T) {
	file := &failing{}
	h, _ := newSecured(t, zap.NewNop(), func(a *access.Access) { a.Audit = file })
	addr := serveTest(t, h)
	const once = asApp + "Idempotency-Key: 1\r\n"
	for _, tt := range []struct {
		method, target, headers, body string
		status                        int
		contains                      string
	}{
		{"PUT", "/v1/kv/a%2F%2Fx%20y?ttl=1h", once, "v", http.StatusCreated, ""},
		{"PUT", "/v1/kv/?ttl=1h&key=a//x+y", once, "v", http.StatusCreated, ""}, // the stored result
		{"PUT", "/v1/kv/?ttl=1h&key=a//other", once, "v", http.StatusUnprocessableEntity, ""},
		{"GET", "/v1/kv/?key=a%2F%2Fx%20y", asApp, "", http.StatusOK, "v"},
		{"GET", "/v1/kv/?key=a//x+y&history=1", asApp, "", http.StatusOK, `"key":"a//x y"`},
		{"GET", "/v1/kv/?key=b/1", asApp, "", http.StatusForbidden, ""},
		{"DELETE", "/v1/kv/?key=/a/1", asApp, "", http.StatusForbidden, ""},
		{"GET", "/v1/kv/a/1?key=b/1", asApp, "", http.StatusBadRequest, "unknown query option"},
		{"GET", "/v1/kv/?key=a/1&key=b/1", asApp, "", http.StatusBadRequest, "unknown query option"},
		{"GET", "/v1/kv/?key=", asApp, "", http.StatusBadRequest, "empty"},
		{"GET", "/v1/kv/?key=%zz", asApp, "", http.StatusBadRequest, "percent-encoding"},
		{"DELETE", "/v1/kv?key=a/1", asApp, "", http.StatusBadRequest, "unknown query option"}, // a proxy has removed the slash
		{"POST", "/v1/tokens", asRoot, `{"name":"/.."}`, http.StatusCreated, ""},
		{"GET", api.TokenTarget("/.."), asRoot, "", http.StatusOK, `"name":"/.."`},
		{"DELETE", api.TokenTarget("/.."), asRoot, "", http.StatusNoContent, ""},
		{"GET", "/v1/tokens/%2F..", asRoot, "", http.StatusNotFound, ""},
	} {
		a := rawhttp.Exchange(t, addr, tt.method, tt.target, tt.headers, tt.body)
		if a.Status != tt.status || !strings.Contains(a.Body, tt.contains) {
			t.Errorf("%s %s returned %d %q, want %d and %q", tt.method, tt.target, a.Status, a.Body, tt.status, tt.contains)
		}
	}

	for _, text := range strings.Split(string(file.text), "\n")[:2] {
		var line struct{ Call, Target string }
		if err := json.Unmarshal([]byte(text), &line); err != nil || line.Call != "PUT /v1/kv/{key}" || line.Target != "a//x%20y" {
			t.Errorf("the audit log has %s, want the same call and target for both forms", text)
		}
	}
}
