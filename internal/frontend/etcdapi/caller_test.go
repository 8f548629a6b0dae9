package etcdapi

import (
	"net/http"
	"net/http/httptest"
	"testing"
)

// Any HTTP proxy can forward a JSON call, so its certificate must not count as the client's.
func TestJSONCallIsRelayed(t *testing.T) {
	if !callOf(withJSONCall(httptest.NewRequest(http.MethodPost, "/v3/kv/range", nil))).Relayed {
		t.Error("a JSON call is not marked as relayed")
	}
}
