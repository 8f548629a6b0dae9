//go:build long

package console

import (
	"net/url"
	"strings"
	"testing"
)

// The search ignores case and surrounding spaces, and shows where long results differ.
func TestConsoleSearch(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("menu/"+url.PathEscape("café"), "")
	long := strings.Repeat("deep/", 30)
	member.Put(long+"left/"+long+"key", "")
	member.Put(long+"right/"+long+"key", "")
	b := newTab(t, phoneWidth, phoneHeight)
	b.open(member.URL)
	b.fill("#search", "CAFÉ ")
	b.waitForText("#list .row", "menu/café")
	b.fill("#search", "deep")
	b.waitFor(`['left', 'right'].every((word, i) => document.querySelector('#row-' + i).innerText.slice(0, 30).includes(word))`)
}

// A folder that cannot be loaded says so, and can be opened later.
func TestConsoleFolderFailsToLoad(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("app/key", "value")
	b := newTab(t, 1280, 800, `const direct = fetch;
		window.fetch = async (url, options) => !window.works && /prefix=app.*delimiter/.test(url)
			? memberError(429, {code: 'busy', detail: 'too busy'}) : direct(url, options);`)
	b.open(member.URL)
	b.clickRow("app/")
	b.waitForText("#notice", "Could not open app/: too busy")
	b.eval("window.works = true")
	b.clickRow("app/")
	b.waitForText("#list .row", "value")
	b.wantNoText("Could not open")
}
