//go:build long

package console

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

const undoIsDisabled = "document.querySelector('#ask button[value=Undo]').disabled"

// choose selects an option of a select element.
func (b *tab) choose(selector string, index int) {
	b.t.Helper()
	b.waitFor(fmt.Sprintf("(e => e.length > %[2]d && (e.selectedIndex = %[2]d, "+
		"e.dispatchEvent(new Event('change', {bubbles: true}))))(document.querySelector(%[1]s))", quote(selector), index))
}

// undoFolder opens the undo dialog from the menu of a folder.
func (b *tab) undoFolder(name string) {
	b.t.Helper()
	b.waitFor(fmt.Sprintf(`(row => row && (row.querySelector('.menu').click(), true))(
		[...document.querySelectorAll('#list .folder')].find(row => row.innerText.startsWith(%s)))`, quote(name)))
	b.click("#ask button", "Undo changes")
}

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
	b.choose("#undo-what", 1)
	b.waitForText("#undo-plan", "Create 2 keys")
	b.checkLegible()

	member.Put("logs/b", "written in the meantime")
	b.click("#ask button", "Undo")
	b.waitForText("#undo-failure", "a key has changed since the plan was made; nothing was applied")
	b.waitForText("#undo-plan", "Keep 1 key that changed again since")
	member.Want(http.StatusNotFound, "GET", "/v1/kv/logs/a", "")
	b.click("#undo-overwrite", "")
	b.waitForText("#undo-plan", "Overwrite 1 key")
	b.click("#ask button", "Undo")
	b.waitForText("#content", "first")
	member.Get("logs/b", "second")

	member.Put("logs/a", "a good value")
	member.Put("logs/a", "a mistake")
	b.waitForText("#content", "a mistake")
	b.click("#undo", "Undo changes")
	b.waitForText("#undo-plan", "Overwrite 1 key") // only the latest version, although the writes are one action
	b.click("#ask button", "Undo")
	b.waitForText("#content", "a good value")
}

// A token for one prefix can undo changes there. The folder above it is not offered.
func TestConsoleUndoWithToken(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("team/web/a", "first")
	member.Put("team/web/b", "second")
	member.Put("team/other", "secret")
	member.Want(http.StatusOK, "POST", "/v1/txn", `{"then":[{"delete":{"prefix":"team/"}}]}`)
	admin := createAdmin(member)
	token := admin.CreateToken("web", `{"prefix":"team/web/","access":"write"}`)
	b := newTab(t, 1280, 800, useToken(token))
	b.open(member.URL + "/#keys/team/web/a")
	b.click("#undo", "Undo changes")
	b.waitFor("[...document.querySelector('#undo-what').options].map(e => e.text).join() === 'team/web/a,team/web/'")
	b.choose("#undo-what", 1)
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

// A folder's undo offers its latest delete, even if there were writes since. Other changes can be selected.
func TestConsoleUndoFolder(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("logs/a", "first")
	member.Put("logs/b", "second")
	b := newTab(t, 1280, 800)
	b.open(member.URL)
	b.undoFolder("logs/")
	b.waitForText("#undo-plan", "Neither the history nor this member's backups show a delete")
	b.waitFor(undoIsDisabled)
	b.choose("#undo-when", 1)
	b.waitForText("#undo-plan", "Delete ")
	b.click("#ask button", "Cancel")

	member.Want(http.StatusOK, "DELETE", "/v1/kv?prefix=logs/", "")
	member.Put("logs/c", "later")
	b.waitForText("#list .folder", "1 key")
	b.undoFolder("logs/")
	b.waitForText("#undo-plan", "Create 2 keys")
	member.Want(http.StatusNoContent, "DELETE", "/v1/kv/logs/c", "") // is now the latest delete, but not in the plan
	b.click("#ask button", "Undo")
	b.waitForText("#notice", "2 keys are back.")
	member.Get("logs/a", "first")
	member.Want(http.StatusNotFound, "GET", "/v1/kv/logs/c", "")
}

// If the history is too short, the plan names the backup, and says what cannot be recovered.
func TestConsoleUndoFromBackup(t *testing.T) {
	t.Parallel()
	needChromium(t)
	member := harness.NewCluster(t, 1).Spawn(1, "--backup-every", "1s", "--backup-keep", "1000")
	member.WaitReady()
	member.Put("app/stays", "x")
	member.Put("app/gone", "in the backup")
	poll.Until(t, "a backup with both keys", func() bool {
		return strings.Contains(member.Want(http.StatusOK, "GET", "/v1/backups", "").Body, `"keys":2`)
	})
	member.Want(http.StatusNoContent, "DELETE", "/v1/kv/app/gone", "")
	member.Put("app/later", "x")
	member.Want(http.StatusNoContent, "DELETE", "/v1/changes?all=true", "")

	b := newTab(t, phoneWidth, phoneHeight)
	b.open(member.URL)
	b.undoFolder("app/")
	b.waitForText("#undo-plan .warning", "Using the backup of ")
	b.waitForText("#undo-plan .warning", "cannot be recovered.")
	b.waitForText("#undo-plan", "Create 1 key")
	b.checkLegible()
	b.click("#ask button", "Undo")
	b.waitForText("#notice", "1 key is back.")
	member.Get("app/gone", "in the backup")
}

// A plan that needs several transactions says so. Its requests have no timeout, and if the response to the undo is
// lost, the page shows a new plan instead of repeating the request.
func TestConsoleUndoLarge(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	value := strings.Repeat("x", 500<<10)
	for i := range 10 {
		member.Put(fmt.Sprint("large/", i), value)
	}
	member.Want(http.StatusOK, "DELETE", "/v1/kv?prefix=large/", "")
	b := newTab(t, 1280, 800, `const direct = fetch, timeout = AbortSignal.timeout;
		AbortSignal.timeout = ms => Object.assign(timeout.call(AbortSignal, ms), {isTimeout: true});
		let plans = 0;
		window.posts = 0;
		window.fetch = async (url, options) => {
			if (!/v1.(undo|changes)/.test(url)) return direct(url, options);
			if (options.signal?.isTimeout) return Response.json({detail: 'has a timeout'}, {status: 400});
			if (url.includes('/v1/undo') && !plans++) return Response.json({detail: 'busy', hint: 'wait'}, {status: 429});
			if (options.method !== 'POST') return direct(url, options);
			posts++;
			await direct(url, options);
			await new Promise(done => window.loseResponse = done);
			throw new TypeError('Failed to fetch');
		};`)
	b.open(member.URL)
	b.undoRow("deleted 10 keys under large/")
	b.waitForText("#undo-plan", "Could not make a plan: busy; wait.")
	b.waitFor(undoIsDisabled)
	b.click("#undo-plan button", "Retry")
	b.waitForText("#undo-plan", "Create 10 keys")
	b.waitForText("#undo-plan .warning", "too large for one transaction")
	b.click("#ask button", "Undo")
	b.waitForText("#ask", "Applying the plan")
	b.waitFor("window.loseResponse && !loseResponse()")
	b.waitForText("#undo-failure", "may or may not have been applied")
	b.waitForText("#undo-plan", "Nothing to undo")
	b.waitFor(undoIsDisabled)
	b.waitFor("posts === 1")
	member.Get("large/9", value)
}
