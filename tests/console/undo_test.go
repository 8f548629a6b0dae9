//go:build long

package console

import (
	"net/http"
	"testing"
)

// Undo applies only the plan that the user has seen, for a key or for a folder that no longer exists.
func TestConsoleUndo(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("logs/a", "first")
	member.Put("logs/b", "second")
	member.Want(http.StatusOK, "POST", "/v1/txn", `{"then":[{"delete":{"prefix":"logs/"}}]}`)
	b := newTab(t, phoneWidth, phoneHeight)
	b.open(member.URL + "/#keys/logs/a")
	b.waitForText(".history", " ago") // the changes are older than the page
	b.click("#undo", "Undo changes")
	b.waitForText("#undo-plan", "Create 1 key")
	b.waitFor("(e => (e.selectedIndex = 1, e.dispatchEvent(new Event('change'))))(document.querySelector('#undo-what'))")
	b.waitForText("#undo-plan", "Create 2 keys")
	b.checkLegible()

	member.Put("logs/b", "written in the meantime")
	b.click("#ask button", "Undo")
	b.waitForText("#undo-plan", "Keep the newer value of 1 key")
	member.Want(http.StatusNotFound, "GET", "/v1/kv/logs/a", "")
	b.click("#undo-overwrite", "")
	b.waitForText("#undo-plan", "Overwrite 1 key")
	b.click("#ask button", "Undo")
	b.waitForText("#content", "first")
	member.Get("logs/b", "second")

	member.Put("logs/a", "a mistake")
	b.waitForText("#content", "a mistake")
	b.click("#undo", "Undo changes")
	b.waitForText("#undo-plan", "Keep the newer value of 1 key")
	b.click("#undo-overwrite", "")
	b.click("#ask button", "Undo")
	b.waitForText("#content", "first")
}

// After a restore, revisions have 16 digits.
func TestConsoleLongRevisions(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("a", "first")
	for _, width := range []int64{phoneWidth, 1280} {
		b := newTab(t, width, phoneHeight, `{
			const parse = JSON.parse, long = (name, n) => (/^(mod_)?revision$/.test(name) ? n + 1798324925000000 : n);
			Response.prototype.json = async function () { return parse(await this.text(), long); };
		}`)
		b.open(member.URL + "/#keys/a")
		b.waitForText(".revision", "1,798,324,925,000,")
		b.waitFor("[...document.querySelectorAll('.revision')].every(e => e.scrollWidth <= e.clientWidth)")
		b.checkLegible()
	}
}
