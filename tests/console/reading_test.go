//go:build long

package console

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

// atBothSizes runs a test at the width of a desktop, and at that of a phone.
func atBothSizes(t *testing.T, test func(t *testing.T, width int64)) {
	t.Parallel()
	for _, width := range []int64{1280, phoneWidth} {
		t.Run(fmt.Sprint(width), func(t *testing.T) { test(t, width) })
	}
}

// Neither an image nor a large value buries the changed line, in a change or in the previews.
func TestConsoleLargeAndBinaryDifferences(t *testing.T) {
	atBothSizes(t, func(t *testing.T, width int64) {
		member := consoleCluster(t, 1).Procs[1]
		version := func(word string, imageLines int) map[string]string {
			return map[string]string{
				"app/image": strings.Repeat("\x00"+word, imageLines),
				"app/line":  strings.Repeat("x", 100_000) + word + strings.Repeat("y", 100_000),
				"app/lines": strings.Repeat("a long line of the settings\n", 30_000) + "mode: " + word,
			}
		}
		deploy(member, version("safe", 400))
		revision := deploy(member, version("risky", 500))
		b := newTab(t, width, 800)
		check := func(sizes, word string) {
			t.Helper()
			b.waitForKey("app/line", "ins mark", word)
			b.waitForKey("app/lines", "ins", "mode: "+word)
			b.waitForKey("app/image", "span", sizes)
			b.want("(e => e.offsetHeight < 50)([...document.querySelectorAll('.group .diff')].find(e => e.checkVisibility()))")
			b.want("[...document.querySelectorAll('.group')].every(e => e.innerText.length < 2000)")
			b.checkLegible()
		}
		b.open(fmt.Sprint(member.URL, "/#changes/", revision))
		check("binary, 2.0 kB → binary, 3.0 kB", "risky")
		b.click("#change button", "Undo")
		check("binary, 3.0 kB → binary, 2.0 kB", "safe")
		b.click("#ask ins button", "99,800 more characters")
		b.waitFor("document.querySelector('#ask ins').textContent.startsWith('x'.repeat(1e5) + 'safe')")
		b.click("#ask button", "Cancel")

		b.click("#to-keys", "")
		b.preview(exportOf(`{"key":"app/lines","value":` + quote(version("imported", 0)["app/lines"]) + `}`))
		b.waitForKey("app/lines", "ins", "mode: imported")
	})
}

// The warnings say how many keys they do not cover, and cover all on request.
func TestConsoleWarningsCoverAllKeys(t *testing.T) {
	atBothSizes(t, func(t *testing.T, width int64) {
		member := consoleCluster(t, 1).Procs[1]
		before := map[string]string{}
		after := map[string]string{}
		for key := range numbered("k/", "", 150) {
			before[key] = `{"a":1}`
			after[key] = `{"a":2}`
		}
		for _, key := range []string{"k/00001", "k/00030", "k/00149"} {
			after[key] = `{"a":`
		}
		deploy(member, before)
		b := newTab(t, width, 800)
		b.open(fmt.Sprint(member.URL, "/#changes/", deploy(member, after)))
		b.waitForText("#change .warnings", "k/00001 became invalid JSON")
		b.waitForText("#change .warnings", "k/00030 became invalid JSON")
		b.waitForText("#change", "Not checked for invalid JSON: 90 keys")
		b.checkLegible()
		b.click("#change button", "Check all")
		b.waitForText("#change .warnings", "k/00149 became invalid JSON")
		b.wantNoText("Not checked")
		b.want("document.querySelector('#change .warnings').children.length === 3")
	})
}

// The results of an undo and of an import name the keys that they have left as they were.
func TestConsolePartialResults(t *testing.T) {
	atBothSizes(t, func(t *testing.T, width int64) {
		const kept = "Kept because of a later change: app/harmful."
		member := consoleCluster(t, 1).Procs[1]
		deploy(member, map[string]string{"app/a": "old", "app/harmful": "old", "app/lock": "old"})
		revision := deploy(member, map[string]string{"app/a": "new", "app/harmful": "new", "app/lock": "new"})
		member.Put("app/harmful", "newer")
		member.Want(http.StatusNoContent, "PUT", "/v1/kv/app/lock?ttl=1h", "held")
		b := newTab(t, width, 800)
		b.open(fmt.Sprint(member.URL, "/#changes/", revision))
		b.click("#change button", "Undo")
		b.waitForText("#undo-plan > .warning", kept)
		b.checkLegible()
		b.click("#ask button[value=Undo]", "")
		b.waitForText("#undone .warning", kept+" Skipped because of a lease or TTL: app/lock.")
		b.checkLegible()

		b.click("#to-keys", "")
		b.preview(exportOf(`{"key":"app/a","value":"file"}`, `{"key":"app/lock","value":"file"}`))
		b.click("#ask button", "Import")
		b.waitForText("#undone", "Imported 1 key")
		b.waitForText("#undone .warning", "Skipped because of a lease or TTL: app/lock.")
	})
}

// However many keys an undo or an import has left as they were, its result leads to each of them.
func TestConsoleResultsListAllOmissions(t *testing.T) {
	atBothSizes(t, func(t *testing.T, width int64) {
		member := consoleCluster(t, 1).Procs[1]
		deploy(member, numbered("app/", "old", 1200))
		revision := deploy(member, numbered("app/", "new", 1200))
		deploy(member, numbered("app/", "newer", 1100))
		var lines []string
		for i := range 60 {
			key := fmt.Sprintf("lock/%05d", i)
			member.Want(http.StatusCreated, "PUT", "/v1/kv/"+key+"?ttl=1h", "held")
			lines = append(lines, `{"key":`+quote(key)+`,"value":"file"}`)
		}
		b := newTab(t, width, 800)
		b.open(fmt.Sprint(member.URL, "/#changes/", revision))
		b.click("#change button", "Undo")
		b.click("#ask button[value=Undo]", "")
		b.waitForText("#undone .warning", "app/00009, 1,090 more keys")
		b.checkLegible()
		b.click("#undone button", "Show all 1,100 keys")
		b.waitForText("#ask h3", "Kept 1,100 keys because of a later change")
		b.checkLegible()
		b.click("#ask button", "Show 1,050 more keys")
		b.waitForKey("app/01099", "p", "app/01099")
		b.want("document.querySelectorAll('#ask .key').length === 1100")
		b.click("#ask button", "Close")

		b.click("#to-keys", "")
		b.preview(exportOf(append(lines, `{"key":"other","value":"file"}`)...))
		b.click("#ask button[value=Import]", "")
		b.click("#undone button", "Show all 60 keys")
		b.click("#ask button", "Show 10 more keys")
		b.waitForKey("lock/00059", "p", "lock/00059")
	})
}

// The deletes of a deploy are not presented as the whole deploy.
func TestConsoleFilteredChange(t *testing.T) {
	atBothSizes(t, func(t *testing.T, width int64) {
		member := consoleCluster(t, 1).Procs[1]
		deploy(member, map[string]string{"app/old/a": "v", "app/old/b": "v"})
		deploy(member, numbered("app/new/", "v", 79), "app/old/a", "app/old/b")
		b := newTab(t, width, 800)
		b.open(member.URL + "/#recent")
		b.click("#only-deletes", "")
		b.waitForText("#recent", "Writes are hidden")
		b.waitForText("#actions li:only-child", "deleted 2 keys")
		b.checkLegible()
		b.click("#actions a", "Details")
		b.waitForText("#change .warning", "A filter hides 79 keys: in all, this revision wrote 79 keys and deleted 2 keys.")
		b.checkLegible()
		b.click("#change button", "Undo")
		b.waitForText("#undo-plan", "covers only deletes")
		b.click("#ask button[value=Undo]", "")
		b.waitForText("#undone", "covers only deletes")
		b.click("#change a", "Show all keys")
		b.waitForText("#change", "Created 79 keys")
		b.wantNoText("A filter")
	})
}

// The pages of the recent changes have each action once, even one that began before the end of a newer page.
func TestConsoleOlderChanges(t *testing.T) {
	atBothSizes(t, func(t *testing.T, width int64) {
		member := consoleCluster(t, 1).Procs[1]
		deploy(member, numbered("app/", "v", 3))
		for i := range 60 {
			member.Put(fmt.Sprint("folder", i, "/key"), "x")
			member.Put("heartbeat/key", fmt.Sprint(i))
		}
		b := newTab(t, width, 800)
		b.open(member.URL + "/#recent")
		const rows = "[...document.querySelectorAll('#actions li')].map(row => row.innerText)"
		b.waitForText("#older", "Older changes")
		b.checkLegible()
		b.eval("window.newest = " + rows)
		b.click("#older", "")
		b.waitForText("#actions li:last-child", "wrote 3 keys under app/")
		b.waitForText("#recent-note", "The history has no other changes")
		b.want("[...newest, ..." + rows + "].filter(text => text.includes('folder')).length === 60")
		const starts = ".map(text => text.match(/revision (\\d+)/)[1])"
		b.want("(all => new Set(all).size === all.length)([...newest, ..." + rows + "]" + starts + ")")
		b.checkLegible()
		b.click("#newer", "")
		b.waitForText("#actions li", "wrote folder59/key")
	})
}

// The buttons for paging stay under the pointer, and keep the focus. The page and the filter survive a reload.
func TestConsolePaging(t *testing.T) {
	atBothSizes(t, func(t *testing.T, width int64) {
		member := consoleCluster(t, 1).Procs[1]
		for i := range 102 {
			member.Put(fmt.Sprint("folder", i, "/key"), "x")
		}
		b := newTab(t, width, 800)
		b.open(member.URL + "/#recent")
		waitForPage := func(first int) {
			t.Helper()
			b.waitForText("#actions li:first-child", fmt.Sprint("wrote folder", first, "/key"))
		}
		waitForPage(101)
		b.checkLegible()
		older := b.middleOf("#older", "")
		newer := b.middleOf("#newer", "")
		b.clickAt(older, 1)
		waitForPage(51)
		b.clickAt(older, 2)
		waitForPage(1)
		b.clickAt(older, 1) // there is no older page
		b.want("document.activeElement.id === 'older' && document.activeElement.ariaDisabled === 'true'")
		b.checkLegible()

		b.do(chromedp.Reload())
		waitForPage(1)
		b.clickAt(newer, 1)
		waitForPage(51)
		b.press(kb.Enter)
		waitForPage(101)

		b.focus("#only-deletes", "")
		b.press(kb.Tab + kb.Tab + kb.Enter)
		waitForPage(51)
		b.click("#actions a", "Details")
		b.click("#change a", "Recent changes")
		waitForPage(51)
		b.do(chromedp.Reload())
		waitForPage(51)

		b.click("#only-deletes", "")
		b.do(chromedp.Reload())
		b.waitForText("#recent-note", "The history has no deletes")
	})
}

// An address that selects nothing gets an explanation in the console's own terms.
func TestConsoleMissingChange(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	revision := deploy(member, numbered("app/", "v", 2))
	b := newTab(t, 1280, 800)
	b.open(member.URL + "/#changes/999999")
	b.waitForText("#change", "This cluster has not reached that revision.")
	b.open(fmt.Sprint(member.URL, "/#changes/", revision, "?prefix=other"))
	b.waitForText("#change", "The filter matches no keys in this change.")
}

// The history of a long value is on the first screen, and leads to the oldest version.
func TestConsoleHistoryWithinReach(t *testing.T) {
	atBothSizes(t, func(t *testing.T, width int64) {
		member := consoleCluster(t, 1).Procs[1]
		for i := range 30 {
			member.Put("k", fmt.Sprintf(`{"version":%d,"list":[%s0]}`, i, strings.Repeat("0,", 2000)))
		}
		b := newTab(t, width, 800)
		b.open(member.URL + "/?from=a-link#keys/k")
		b.waitForText(".history ins", `"version": 29`)
		b.want("document.querySelector('#history h2').getBoundingClientRect().bottom < innerHeight")
		b.checkLegible()
		b.waitForText(".history li:nth-child(20)", "The previous version is not shown")
		b.want("!document.querySelector('.history li:nth-child(20) ins')")
		b.click("#history button", "Show older versions")
		b.waitForText(".history li:nth-child(30)", `{"version":0,`)
		b.wantNoText("older versions")
	})
}

// Back from a key returns to the same place in a change.
func TestConsoleChangeKeepsPlace(t *testing.T) {
	atBothSizes(t, func(t *testing.T, width int64) {
		member := consoleCluster(t, 1).Procs[1]
		b := newTab(t, width, 800)
		b.open(fmt.Sprint(member.URL, "/#changes/", deploy(member, numbered("k/", "v", 80))))
		b.click("#change button", "Show 30 more keys")
		b.waitForKey("k/00070", "ins", "v70")
		b.click("#change a", "k/00070")
		b.waitForText("#content", "v70")
		b.eval("history.back()")
		box := find("#change a", "k/00070") + ".getBoundingClientRect()"
		b.waitFor("(box => box.top > 0 && box.bottom < innerHeight)(" + box + ")")

		b.waitFor("location.hash = 'changes/0'")
		b.waitForText("#actions li", "wrote 80 keys")
	})
}

// A save whose response was lost does not conflict with itself.
func TestConsoleSaveLostResponse(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("k", "old")
	b := newTab(t, 1280, 800, stopClock, `const direct = fetch;
		window.fetch = async (url, options) => {
			const response = await direct(url, options);
			if (options?.method === 'PUT' && response.ok) throw new TypeError('Failed to fetch');
			return response;
		};`)
	b.open(member.URL + "/#keys/k")
	b.click("#value button", "Edit")
	b.fill("#edit-value", "new")
	b.click("#editor button", "Save")
	// Depending on when the watch reports the write, the user has to save again.
	b.waitFor(find("#editor button", "Save") + "?.click(), document.querySelector('#content')?.innerText === 'new'")
	b.waitForText("#notice", "k was saved")
	b.waitForText(".facts", "written 2 times")
}
