//go:build long

package console

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"

	"pontoon/tests/internal/harness"
)

// The page says "Live" only while its watch works, and shows a new cluster at the same address.
func TestConsoleLive(t *testing.T) {
	t.Parallel()
	s := consoleCluster(t, 1)
	s.Procs[1].Put("color", "crimson")
	b := newTab(t, 1280, 800, `{
		const realFetch = fetch;
		window.fetch = async (url, options) => url.includes('/v1/watch') && !sessionStorage.getItem('accept')
			? memberError(429, {code: 'overloaded'})
			: realFetch(url, options);
	}`)
	b.open(s.Procs[1].URL + "/#keys/color")
	b.waitForText("#content", "crimson")
	b.waitForText("#source", "May be outdated")
	b.eval("sessionStorage.setItem('accept', 'yes')")
	b.waitForText("#source", "Live")

	s.Kill(1)
	s.DeleteData(1)
	s.Start(1)
	s.Procs[1].Put("color", "turquoise") // at the same revision, so that no watch reports it
	b.waitForText("#content", "turquoise")
	b.waitForText("#source", "Live")
}

// A link scrolls to its key, and the browser asks before it discards an edit.
func TestConsoleLinkAndUnsavedEdit(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	for i := range 100 {
		member.Put(fmt.Sprintf("app/key-%02d", i), "v")
	}
	b := newTab(t, 1280, 800)
	b.open(member.URL + "/#keys/app/key-90")
	b.waitForText("#list .row", "key-90")

	const mayLeave = "dispatchEvent(new Event('beforeunload', {cancelable: true}))"
	b.click("#value button", "Edit")
	b.waitFor(mayLeave)
	b.fill("#edit-value", "edited")
	b.waitFor("!" + mayLeave)
	b.click("#editor button", "Save")
	b.waitFor(mayLeave)
}

// The example for browsers in the API guide continues after an error response.
func TestEventSourceExample(t *testing.T) {
	t.Parallel()
	example := harness.Submatches("(?s)```js\n(function follow.*?\n}\n)", harness.ReadFile(t, "../../docs/reference/http-api.md"))[0]
	var watches atomic.Int32
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path != "/v1/watch":
			fmt.Fprintf(w, "<script>%s follow(change => window.revision = change.revision)</script>", example)
		case watches.Add(1) == 1:
			w.WriteHeader(http.StatusServiceUnavailable)
		default:
			w.Header().Set("Content-Type", "text/event-stream")
			fmt.Fprint(w, "event: change\ndata: {\"revision\":7}\n\n")
		}
	}))
	defer server.Close()
	b := newTab(t, 1280, 800)
	b.open(server.URL)
	b.waitFor("window.revision === 7")
}
