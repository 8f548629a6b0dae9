// Package console serves the web console of a member, which shows keys with their values and history, and the state of
// the cluster. The console is plain HTML, CSS and JavaScript without a build step. It loads nothing from other servers,
// and uses the public HTTP API of the member that serves it, or of another one while that member is down.
//
// The modules in the ui directory have no import cycles. Start reading at app.js, which has the views and the update
// loop; lib.js sends the requests, and dialog.js ties them to dialogs.
//
// [Handler] handles GET and HEAD requests for `/` and for paths below `/ui/`.
package console

import (
	"bytes"
	"embed"
	"encoding/json"
	"io"
	"net/http"
	"path"
	"strings"
	"time"

	"pontoon/examples"
)

//go:embed ui
var embedded embed.FS

//go:embed ui/index.html
var indexPage []byte

// policy allows only scripts and styles that this member serves as files, and forbids embedding the page in others. The
// page may connect to all members, whose addresses must not be known before the user has logged in.
const policy = "default-src 'self'; connect-src 'self' http: https:; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'"

// line is the response to requests for `/` that do not accept HTML, for example from load balancers.
const line = "Pontoon: see /v1/openapi.json for the API, or open this address in a browser for the console\n"

// Handler returns the handler for the console.
func Handler() http.Handler {
	// The examples are a client program for each of several languages, and the addresses in their text, which the page
	// replaces with those of the members.
	programs := map[string]any{"endpoints": examples.Endpoints, "programs": examples.Programs()}
	files := http.FileServerFS(embedded)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		r.Header.Del("Range") // the files are small, and Go 1.26.8 does not limit the number of ranges
		h := w.Header()
		setHeaders(h)
		if r.URL.Path == "/ui/examples.json" {
			h.Set("Content-Type", "application/json")
			_ = json.NewEncoder(w).Encode(programs) // fails if the client has disconnected
			return
		}
		if strings.HasPrefix(r.URL.Path, "/ui/") {
			files.ServeHTTP(w, r)
			return
		}
		h.Set("Vary", "Accept")
		if acceptsHTML(r) {
			http.ServeFileFS(w, r, embedded, path.Join("ui", r.URL.Path))
			return
		}
		h.Set("Content-Type", "text/plain; charset=utf-8")
		_, _ = io.WriteString(w, line) // fails if the client has disconnected
	})
}

// Before returns a handler for a member that is not ready yet. It serves the console to browsers, and passes all other
// requests to notReady. The console shows notReady's error, and continues once the member is ready.
func Before(notReady http.Handler) http.Handler {
	console := Handler()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		isPage := r.URL.Path == "/" && acceptsHTML(r)
		isFile := strings.HasPrefix(r.URL.Path, "/ui/")
		if r.Method == http.MethodGet && (isPage || isFile) {
			console.ServeHTTP(w, r)
			return
		}
		notReady.ServeHTTP(w, r)
	})
}

func acceptsHTML(r *http.Request) bool { return strings.Contains(r.Header.Get("Accept"), "text/html") }

// demoHead is added to the page by DemoHandler. Its script has to run before the others.
const demoHead = `<link rel="stylesheet" href="/ui/demo.css">
  <script src="/ui/demo.js" type="module"></script>
  <script src="/ui/app.js"`

// DemoHandler is like Handler, but the page also has the controls of pontoon demo.
func DemoHandler() http.Handler {
	page := bytes.Replace(indexPage, []byte(`<script src="/ui/app.js"`), []byte(demoHead), 1)
	files := Handler()
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.URL.Path != "/" {
			files.ServeHTTP(w, r)
			return
		}
		setHeaders(w.Header())
		http.ServeContent(w, r, "index.html", time.Time{}, bytes.NewReader(page))
	})
}

func setHeaders(h http.Header) {
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("Cache-Control", "no-cache") // the files change when the member is upgraded
	h.Set("Content-Security-Policy", policy)
	h.Set("Referrer-Policy", "no-referrer")
}
