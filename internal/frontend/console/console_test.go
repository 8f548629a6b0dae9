package console

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
)

func TestHandler(t *testing.T) {
	h := Handler()
	for _, row := range []struct {
		path, accept, kind, part string
		status                   int
	}{
		{"/", "", "text/plain; charset=utf-8", line, 200},
		{"/", "*/*", "text/plain; charset=utf-8", line, 200},
		{"/", "text/html,application/xhtml+xml,*/*;q=0.8", "text/html; charset=utf-8", "<title>Pontoon</title>", 200},
		{"/ui/", "", "text/html; charset=utf-8", "<title>Pontoon</title>", 200},
		{"/ui/app.js", "", "text/javascript; charset=utf-8", "import", 200},
		{"/ui/style.css", "", "text/css; charset=utf-8", ":root", 200},
		{"/ui/icon.svg", "", "image/svg+xml", "<svg", 200},
		{"/ui/examples.json", "", "application/json", `"run":"python3 pontoon.py"`, 200},
		{"/ui/../console.go", "", "text/plain; charset=utf-8", "", 404},
		{"/ui/nothing", "", "text/plain; charset=utf-8", "", 404},
	} {
		r := httptest.NewRequest(http.MethodGet, row.path, nil)
		r.Header.Set("Accept", row.accept)
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		name := fmt.Sprintf("GET %s with Accept %q", row.path, row.accept)
		if w.Code != row.status {
			t.Errorf("%s returns status %d, want %d", name, w.Code, row.status)
		}
		if got := w.Header().Get("Content-Type"); got != row.kind {
			t.Errorf("%s returns the content type %q, want %q", name, got, row.kind)
		}
		if !strings.Contains(w.Body.String(), row.part) {
			t.Errorf("%s returns the body %.80q, want it to contain %q", name, w.Body, row.part)
		}
		csp := w.Header().Get("Content-Security-Policy")
		if !strings.HasPrefix(csp, "default-src 'self';") || strings.Contains(csp, "unsafe") ||
			!strings.Contains(csp, "frame-ancestors 'none'") {
			t.Errorf("%s returns the policy %q, want default-src 'self' first, frame-ancestors 'none' and nothing unsafe",
				name, csp)
		}
	}
}

// A member that is not ready serves the console, but programs and load balancers still get its error.
func TestBefore(t *testing.T) {
	h := Before(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusServiceUnavailable)
	}))
	for _, row := range []struct {
		method, path, accept string
		status               int
	}{
		{"GET", "/", "text/html,*/*;q=0.8", 200},
		{"GET", "/ui/app.js", "*/*", 200},
		{"GET", "/", "*/*", 503},
		{"GET", "/readyz", "text/html", 503},
		{"GET", "/v1/kv/a", "text/html", 503},
		{"PUT", "/ui/app.js", "*/*", 503},
	} {
		r := httptest.NewRequest(row.method, row.path, nil)
		r.Header.Set("Accept", row.accept)
		w := httptest.NewRecorder()
		h.ServeHTTP(w, r)
		if w.Code != row.status {
			t.Errorf("%s %s with Accept %q returns status %d, want %d", row.method, row.path, row.accept, w.Code, row.status)
		}
	}
}
