//go:build long

package console

import (
	"net/http"
	"strings"
	"testing"

	"pontoon/tests/internal/harness"
)

// selectFolder selects the folder of the key in the undo dialog.
const selectFolder = "(e => (e.selectedIndex = 1, e.dispatchEvent(new Event('change'))))" +
	"(document.querySelector('#undo-what'))"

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
	b.waitFor(selectFolder)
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

// A token for one prefix can undo changes there. The folder above it is not offered.
func TestConsoleUndoWithToken(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("team/web/a", "first")
	member.Put("team/web/b", "second")
	member.Put("team/other", "secret")
	member.Want(http.StatusOK, "POST", "/v1/txn", `{"then":[{"delete":{"prefix":"team/"}}]}`)
	const all = `{"name":"admin","grants":[{"prefix":"","access":"write"}],"cluster":true,"tokens":true}`
	created := member.Want(http.StatusCreated, "POST", "/v1/tokens", all)
	admin := member.As(harness.Submatches(`(ptn_[^"]+)`, created.Body)[0])
	token := admin.CreateToken("web", `{"prefix":"team/web/","access":"write"}`)
	b := newTab(t, 1280, 800, "sessionStorage.setItem('token', "+quote(token)+")")
	b.open(member.URL + "/#keys/team/web/a")
	b.click("#deleted summary", "Recently deleted")
	b.waitForText("#deleted a", "team/web/b")
	b.click("#undo", "Undo changes")
	b.waitFor("[...document.querySelector('#undo-what').options].map(e => e.text).join() === 'team/web/a,team/web/'")
	b.waitFor(selectFolder)
	b.waitForText("#undo-plan", "Create 2 keys")
	b.click("#ask button", "Undo")
	b.waitForText("#content", "first")
	admin.Get("team/web/b", "second")
	admin.Want(http.StatusNotFound, "GET", "/v1/kv/team/other", "")
}

// After a restore, revisions have 16 digits. They fit, and so do long keys in the dialog.
func TestConsoleLongRevisions(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	key := "config/checkout/" + strings.Repeat("long-", 12) + "name"
	member.Put(key, "first")
	backup := member.Want(http.StatusOK, "GET", "/v1/kv", "", "Accept", "application/x-ndjson").Body
	member.Want(http.StatusOK, "POST", "/v1/kv?restore=true", backup)
	member.Put(key, "second")
	member.Put(key, "third")
	member.Want(http.StatusNoContent, "DELETE", "/v1/kv/"+key, "")
	for _, width := range []int64{phoneWidth, 1280} {
		b := newTab(t, width, phoneHeight)
		b.open(member.URL + "/#keys/" + key)
		b.waitFor(`/^\d(,\d{3}){5}/.test(document.querySelector('.revision').innerText)`)
		b.waitFor("[...document.querySelectorAll('.revision')].every(e => e.scrollWidth <= e.clientWidth)")
		b.checkLegible()
		b.click("#undo", "Undo changes")
		b.waitForText("#undo-plan", "Create 1 key")
		b.waitFor("(e => e.scrollWidth <= e.clientWidth)(document.querySelector('#ask'))")
		b.checkLegible()
	}
}

// A member allows only a few reads of the history at a time, but a token can have many prefixes.
func TestConsoleDeletedInManyPrefixes(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("c/key", "x")
	member.Want(http.StatusNoContent, "DELETE", "/v1/kv/c/key", "")
	b := newTab(t, 1280, 800, `const direct = fetch;
		let running = 0, calls = 0;
		window.fetch = async (url, options) => {
			if (url.endsWith('/v1/whoami'))
				return Response.json({grants: ['a/', 'b/', 'c/'].map(prefix => ({prefix, access: 'read'}))});
			if (!url.includes('history=')) return direct(url, options);
			if (!calls++) return Response.json({detail: 'first call'}, {status: 429});
			if (running++) return Response.json({detail: 'too many'}, {status: 429});
			return direct(url, options).finally(() => running--);
		};`)
	b.open(member.URL)
	b.waitForText("#count", "a/, b/, c/")
	b.click("#deleted summary", "Recently deleted")
	b.waitForText("body", "Rejected: first call")
	b.eval("document.querySelector('#deleted').open = false") // opening the list again retries
	b.click("#deleted summary", "Recently deleted")
	b.waitForText("#deleted a", "c/key")
}
