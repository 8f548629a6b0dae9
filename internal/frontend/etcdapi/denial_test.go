package etcdapi

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/internal/data/kv"
)

// The log names the token and the first right that a denied call lacks. The client gets etcd's error.
func TestDeniedCallsAreLogged(t *testing.T) {
	n := serve(t)
	core, logs := observer.New(zap.WarnLevel)
	n.server.core.access.Log = zap.New(core)
	n.Apply(kv.Command{Op: kv.OpGrant, Lease: 1, TTL: time.Hour})
	n.token(t, "admin", kv.AllRights)
	token := n.token(t, "app", kv.Rights{Grants: []kv.Grant{{Prefix: "a", Write: true}}})
	wantLine := func(what, want string) {
		t.Helper()
		var got []string
		for _, line := range logs.TakeAll() {
			fields := line.ContextMap()
			delete(fields, "from")
			delete(fields, "call")
			got = append(got, fmt.Sprint(fields))
		}
		if strings.Join(got, "\n") != want {
			t.Errorf("%s: the log has %q, want %q", what, got, want)
		}
	}

	// In base64, YQ== is a, Yg== is b, and Yw== is c.
	for _, tt := range []struct{ path, body, want string }{
		{"kv/put", `{"key":"Yg==","value":"c2VjcmV0"}`, "map[key:b lacks:write token:app]"},
		{"kv/put", `{"key":"Yg=="}`, ""}, // the same line again
		{"kv/range", `{"key":"YQ==","range_end":"Yw=="}`, "map[lacks:read omitted:1 range:[a c] token:app]"},
		{"kv/deleterange", `{"key":"Yg==","range_end":"AA=="}`, "map[lacks:write range:[b ] token:app]"},
		{
			"kv/txn",
			`{"compare":[{"key":"YQ=="}],"success":[{"request_put":{"key":"YQ=="}}],
				"failure":[{"request_txn":{"success":[{"request_put":{"key":"Yw=="}}]}}]}`,
			"map[key:c lacks:write token:app]",
		},
		{
			"lease/revoke", `{"ID":1}`,
			"map[lacks:the right to read or write all of these keys, or the lease belongs to another token token:app]",
		},
		{"auth/user/add", `{"name":"x"}`, "map[lacks:the right to manage tokens token:app]"},
		{"auth/user/list", `{}`, "map[token:app]"},
	} {
		r := httptest.NewRequest(http.MethodPost, "/v3/"+tt.path, strings.NewReader(tt.body))
		r.Header.Set("Authorization", token)
		w := httptest.NewRecorder()
		n.server.ServeHTTP(w, r)
		if !strings.Contains(w.Body.String(), `"message":"etcdserver: permission denied"`) {
			t.Errorf("%s returned %s, want etcd's error", tt.path, w.Body)
		}
		wantLine(tt.path, tt.want)
	}

	ctx := directCall(t)
	callOf(ctx).Authorization = []string{"Bearer " + token}
	n.steppedWatch(ctx, t).open(`key: "/w"`)
	wantLine("a watch", "map[key:/w lacks:read token:app]")

	for i := range 100 {
		_, err := n.server.services.kv.Range(ctx, &pb.RangeRequest{Key: fmt.Append(nil, "other", i)})
		_ = n.server.core.fail(ctx, err)
	}
	if logs.Len() > 10 {
		t.Errorf("100 denied calls have written %d lines, want at most 10", logs.Len())
	}
}
