//go:build long

package console

import (
	"fmt"
	"net/http"
	"os/exec"
	"strings"
	"testing"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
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
	b.waitForText("#undo-plan", "Create 1 key. Keep 1 key that changed again since")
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
	b.waitForText("#undo-plan del", "a mistake")
	b.waitForText("#undo-plan ins", "a good value")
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

// After a restore, revisions are long. They fit, and so do long keys in the dialog.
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
		b.waitFor(`/^\d+(,\d{3}){4}/.test(document.querySelector('.revision').innerText)`)
		b.waitFor("[...document.querySelectorAll('.revision')].every(e => e.scrollWidth <= e.clientWidth)")
		b.checkLegible()
		b.click("#undo", "Undo changes")
		b.waitForText("#undo-plan", "Create 1 key")
		b.waitFor("(e => e.scrollWidth <= e.clientWidth)(document.querySelector('#ask'))")
		b.checkLegible()
	}
}

// A folder's undo offers its only delete, but the user must select it if there were writes since. Other changes can be
// selected, too.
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
	b.waitForText("#undo-plan", "To revert overwritten values")
	b.waitFor(undoIsDisabled)
	b.click("#undo-plan .candidate", "deleted 2 keys under logs/")
	b.waitForText("#undo-plan", "Create 2 keys")
	member.Want(http.StatusNoContent, "DELETE", "/v1/kv/logs/c", "") // is now the latest delete, but not in the plan
	b.click("#ask button", "Undo")
	b.waitForText("#undone", "2 keys are back.")
	member.Get("logs/a", "first")
	member.Want(http.StatusNotFound, "GET", "/v1/kv/logs/c", "")
}

// If the history is too short, the page suggests a backup, and makes a plan once the user has selected it.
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
	b.waitForText("#undo-plan", "a backup has keys that are now missing")
	b.waitFor(undoIsDisabled)
	b.checkLegible()
	member.Want(http.StatusNoContent, "DELETE", "/v1/kv/app/later", "")
	b.click("#undo-plan .candidate", "Use the backup of ")
	b.waitForText("#undo-plan .warning", "The history has later values")
	b.waitForText("#undo-plan .warning + .warning", "Using the backup of ")
	b.waitForText("#undo-plan", "Create 1 key")
	b.checkLegible()

	b.click("#undo-overwrite", "") // a backup that the member chooses only recreates keys
	b.waitForText("#undo-command", "pontoon restore ")
	b.waitForText("#undo-command", ".ndjson")
	b.waitForText("#undo-command", " --prefix app/ --overwrite --endpoints "+member.URL)
	b.waitFor(undoIsDisabled)
	b.checkLegible()
	b.click("#undo-overwrite", "")
	b.waitForText("#undo-plan", "Create 1 key")
	b.click("#ask button", "Undo")
	b.waitForText("#undone", "1 key is back.")
	member.Get("app/gone", "in the backup")
}

// For a plan that needs several transactions, the page shows a command that a shell can run as it is.
func TestConsoleUndoLarge(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	value := strings.Repeat("x", 500<<10)
	b := newTab(t, 1280, 800)
	for _, folder := range []string{"it%27s%20%2B%24x%C3%A4/", "it%27s%20%5C%ff/"} {
		for i := range 10 {
			member.Put(fmt.Sprint(folder, i), value)
		}
		for i := range 10 {
			member.Want(http.StatusNoContent, "DELETE", fmt.Sprint("/v1/kv/", folder, i), "")
		}
		b.open(member.URL)
		b.undoRow("deleted 10 keys")
		b.waitForText("#undo-plan .warning", "too large for one transaction")
		b.waitFor(undoIsDisabled)
		b.checkLegible()
		arguments := strings.TrimPrefix(b.eval("document.querySelector('#undo-command').innerText"), "pontoon")
		out, err := exec.Command("bash", "-c", pontoontest.Binary(t)+arguments+" --yes").CombinedOutput()
		if err != nil {
			t.Fatalf("pontoon%s: %v\n%s", arguments, err, out)
		}
		member.Get(folder+"9", value)
	}
}

// The requests of an undo have no timeout. If the response is lost, the page shows a new plan instead of repeating the
// request.
func TestConsoleUndoLostResponse(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("logs/a", "first")
	member.Want(http.StatusNoContent, "DELETE", "/v1/kv/logs/a", "")
	b := newTab(t, 1280, 800, `const direct = fetch, timeout = AbortSignal.timeout;
		AbortSignal.timeout = ms => Object.assign(timeout.call(AbortSignal, ms), {isTimeout: true});
		let plans = 0;
		window.posts = 0;
		window.fetch = async (url, options) => {
			if (!/v1.(undo|changes)/.test(url)) return direct(url, options);
			if (options.signal?.isTimeout) return memberError(400, {detail: 'has a timeout'});
			if (url.includes('/v1/undo') && !plans++) return memberError(429, {detail: 'busy', hint: 'wait'});
			if (options.method !== 'POST') return direct(url, options);
			posts++;
			await direct(url, options);
			await new Promise(done => window.loseResponse = done);
			throw new TypeError('Failed to fetch');
		};`)
	b.open(member.URL)
	b.undoRow("deleted logs/a")
	b.waitForText("#undo-plan", "Could not make a plan: busy; wait.")
	b.waitFor(undoIsDisabled)
	b.click("#undo-plan button", "Retry")
	b.waitForText("#undo-plan", "Create 1 key")
	b.click("#ask button", "Undo")
	b.waitForText("#ask", "Applying the plan")
	b.waitFor("window.loseResponse && !loseResponse()")
	b.waitForText("#undo-failure", "may or may not have been applied")
	b.waitForText("#undo-plan", "Nothing to undo")
	b.waitFor(undoIsDisabled)
	b.waitFor("posts === 1")
	member.Get("logs/a", "first")
}

// If keys are missing after several deletes, the user selects one. The page says that the history is incomplete.
func TestConsoleUndoCandidates(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	for _, key := range []string{"shop/config/a", "shop/config/b", "shop/name"} {
		member.Put(key, "x")
	}
	member.Want(http.StatusNoContent, "DELETE", "/v1/changes?all=true", "")
	member.Want(http.StatusOK, "DELETE", "/v1/kv?prefix=shop/config/", "")
	member.Put("shop/jobs/1", "x")
	member.Want(http.StatusNoContent, "DELETE", "/v1/kv/shop/jobs/1", "")
	b := newTab(t, phoneWidth, phoneHeight)
	b.open(member.URL)
	b.undoFolder("shop/")
	b.waitForText("#undo-plan .candidate", "deleted shop/jobs/1")
	b.waitForText("#undo-plan .warning", "history")
	b.waitFor(undoIsDisabled)
	b.eval("document.querySelector('#ask').scrollTop = 1e6") // so that no text is behind the buttons
	b.checkLegible()
	b.click("#undo-plan .candidate", "deleted 2 keys under shop/config/")
	b.waitForText("#undo-plan", "Create 2 keys")
	b.click("#ask button", "Undo")
	b.waitForText("#undone", "2 keys are back.")
	b.waitForText("#list .folder", "3 keys")
	member.Get("shop/config/a", "x")
	member.Want(http.StatusNotFound, "GET", "/v1/kv/shop/jobs/1", "")
}

// The first keys of a plan do not hide that it also brings back the keys of other folders.
func TestConsolePlanCountsFolders(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	for i := range 6 {
		member.Put(fmt.Sprint("shop/jobs/", i), "x")
	}
	for _, key := range []string{"shop/name", "shop/routes/a", "shop/routes/b"} {
		member.Put(key, "x")
	}
	member.Want(http.StatusOK, "DELETE", "/v1/kv?prefix=shop/", "")
	b := newTab(t, 1280, 800)
	b.open(member.URL)
	b.undoRow("deleted 9 keys")
	for _, want := range []string{"6 keys under shop/jobs/", "1 key directly in shop/", "2 keys under shop/routes/"} {
		b.waitForText("#undo-plan .folders", want)
	}
}

// Undo deletes a new key only if the user selects its creation.
func TestConsoleUndoCreation(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("new", "only value")
	b := newTab(t, 1280, 800)
	b.open(member.URL + "/#keys/new")
	b.click("#undo", "Undo changes")
	b.waitForText("#undo-plan", "The latest change created this key")
	b.click("#undo-overwrite", "")
	b.waitForText("#undo-plan", "The latest change created this key")
	b.waitFor(undoIsDisabled)
	b.choose("#undo-when", 1)
	b.waitForText("#undo-plan del", "only value")
	b.click("#ask button", "Undo")
	b.waitForText("#undone", "1 key was deleted.")
}

// The undo of a row, and its reversal, change no other keys, even if the row's folder is not text.
func TestConsoleUndoExactRow(t *testing.T) {
	t.Parallel()
	const folder = "shop/%ff%20%2B%26/"
	member := consoleCluster(t, 1).Procs[1]
	admin := createAdmin(member)
	token := admin.CreateToken("deploy", `{"prefix":"shop/","access":"write"}`)
	member.As(token).Put(folder+"a", "x")
	admin.Put("shop/orders/1", "stays")
	member.As(token).Put(folder+"b", "x")
	admin.Want(http.StatusCreated, "PUT", "/v1/kv/shop/lock?ttl=1h", "held")
	b := newTab(t, 1280, 800, useToken(token))
	b.open(member.URL)
	b.undoRow("wrote 2 keys")
	b.waitFor("!" + undoButton("shop/lock"))
	b.waitForText("#undo-plan", "Delete 2 keys")
	b.click("#ask button", "Undo")
	b.waitForText("#undone", "2 keys were deleted.")
	admin.Get("shop/orders/1", "stays")
	b.checkLegible()

	admin.Put("shop/orders/2", "stays")
	b.click("#undone button", "Reverse")
	b.waitForText("#undo-plan", "Create 2 keys")
	b.click("#ask button", "Undo")
	b.waitForText("#undone", "2 keys are back.")
	admin.Get(folder+"a", "x")
	admin.Get("shop/orders/2", "stays")
	b.click("#undone button", "Dismiss")
	b.waitFor("!document.querySelector('#undone').checkVisibility()")
}

// If a key has been given an expiry by mistake, Undo says how to remove it.
func TestConsoleUndoExpiry(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("k", "v")
	member.Want(http.StatusNoContent, "PUT", "/v1/kv/k?ttl=1h", "v")
	b := newTab(t, 1280, 800)
	b.open(member.URL + "/#keys/k")
	b.click("#undo", "Undo changes")
	b.waitForText("#undo-plan", "remove its expiry, open the key and edit it")
	b.wantNoText("owner")
}
