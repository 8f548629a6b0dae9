//go:build long

package console

import (
	"net/http"
	"testing"

	"github.com/chromedp/chromedp/kb"
)

// A key with the name of a folder needs confirmation, and neither changes the folder's row nor takes it along.
func TestConsoleKeyNamedLikeFolder(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("mail/host", "x")
	b := newTab(t, 1280, 800)
	b.open(member.URL)
	b.clickRow("mail/")
	b.waitForText("#list .row", "host")
	b.click("button", "New key")
	b.fill("#edit-value", "no name")
	b.click("#editor button", "Save")
	b.waitForText("#ask", "mail/ is the name of a folder")
	b.click("#ask button", "Save anyway")
	b.waitForText("#list .folder", "2 keys")
	b.waitForText("#list .row", "no name")

	member.Want(http.StatusNoContent, "DELETE", "/v1/kv/mail/", "")
	b.waitForText("#list .folder", "1 key")
	b.waitForText("#list .row", "host")
}

// A count that could not be loaded is loaded again, even if nothing else changes.
func TestConsoleCountAfterFailure(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("mail/host", "x")
	b := newTab(t, 1280, 800, `const direct = fetch;
		window.fetch = async (url, options) => {
			if (!window.fails || !/count=true/.test(url)) return direct(url, options);
			window.hasFailed = true;
			return memberError(429, {code: 'busy', detail: 'too busy'});
		};`)
	b.open(member.URL)
	b.waitForText("#list .folder", "1 key")
	b.waitFor("window.fails = true")
	member.Put("mail/port", "x")
	b.waitFor("window.hasFailed")
	b.waitFor("!(window.fails = false)")
	b.waitForText("#list .folder", "2 keys")
}

// A search finds the keys that are written while the store is too busy to be watched as a whole.
func TestConsoleSearchDuringBurst(t *testing.T) {
	t.Parallel()
	b := fakeConsole(t, "small", 1280, 800)
	b.waitFor("fake.put('a/needle', 'x')")
	b.fill("#search", "needle")
	b.waitForText("#list .row", "a/needle")
	b.waitFor("!fake.busy(1000)")
	b.waitFor("fake.calls.findLast(call => call.includes('/v1/watch')).includes('key=a%2Fneedle')")
	b.waitFor("fake.put('b/needle', 'x')")
	b.waitForText("#count", "updating")
	b.waitFor("!fake.busy(0)")
	b.waitForText("#list .row", "b/needle")
	b.waitFor(`/^2 of [\d,]+ keys$/.test(document.querySelector('#count').innerText)`)
}

// The tree shows spaces and unsaved edits, and Export proposes the open folder, under its name.
func TestConsoleTreeDetails(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("日本/%20a%20b%20%20c%20", "x")
	b := newTab(t, 1280, 800, keepDownloads)
	b.open(member.URL)
	b.clickRow("日本/")
	b.clickRow("␣a b␣␣c␣")
	b.click("#value button", "Edit")
	b.fill("#edit-value", "typed")
	b.press(kb.Escape)
	b.waitForText("#list .row:not(.folder)", "(unsaved)")
	b.checkLegible()

	b.eval("HTMLAnchorElement.prototype.click = function () { window.fileName = this.download; }, true")
	b.click("#export", "Export")
	b.click("#ask button", "Export")
	b.waitFor("window.fileName === '日本-export.ndjson'")
}
