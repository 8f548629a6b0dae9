//go:build long

package console

import (
	"fmt"
	"net/http"
	"net/url"
	"strings"
	"testing"

	"github.com/chromedp/chromedp/kb"

	"pontoon/tests/internal/harness"
)

// adminToken creates the first token of a cluster, and returns it.
func adminToken(member *harness.Process) string {
	const all = `{"name":"admin","grants":[{"prefix":"","access":"write"}],"cluster":true,"tokens":true}`
	created := member.Want(http.StatusCreated, "POST", "/v1/tokens", all)
	return harness.Submatches(`(ptn_[^"]+)`, created.Body)[0]
}

// createAdmin creates the first token of a cluster, and returns the member with it.
func createAdmin(member *harness.Process) *harness.Process { return member.As(adminToken(member)) }

// useToken returns a script that logs in with a token, as if a page with that login had just been reloaded.
func useToken(token string) string {
	return "sessionStorage.setItem('token', " + quote(token) + "); sessionStorage.setItem('hiddenAtMs', Date.now())"
}

// undoButton returns an expression for the button in the first row of the recent changes that contains text.
func undoButton(text string) string {
	return fmt.Sprintf("[...document.querySelectorAll('#actions li')]"+
		".find(row => row.innerText.includes(%s))?.querySelector('button')", quote(text))
}

// undoRow opens the undo dialog of a row, with the keyboard.
func (b *tab) undoRow(text string) {
	b.t.Helper()
	b.waitFor("(e => e && (e.focus(), e === document.activeElement))(" + undoButton(text) + ")")
	b.press(kb.Enter)
}

// The list shows what happened before the page was opened, even if no key is left. Each row can be undone, including
// that of an undo.
func TestConsoleRecent(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	admin := createAdmin(member)
	token := admin.CreateToken("cleanup-job", `{"prefix":"","access":"write"}`)
	admin.Put("app/a", "first")
	admin.Put("app/b", "second")
	member.As(token).Want(http.StatusOK, "DELETE", "/v1/kv?prefix=app/", "")
	b := newTab(t, 1280, 800, useToken(token))
	b.open(member.URL)
	b.waitForText("#actions li:first-child", "deleted 2 keys under app/")
	b.waitFor(`/(today|yesterday) \d\d:\d\d:\d\d\sby cleanup-job\srevision \d+\s/
		.test(document.querySelector('#actions li').innerText)`)
	b.waitForText("#recent-note", "The history has no other changes since ")
	b.checkLegible()

	b.undoRow("deleted 2 keys under app/")
	b.waitForText("#undo-plan", "by cleanup-job")
	b.waitForText("#undo-plan", "Create 2 keys")
	b.press(kb.Enter) // a second Enter confirms nothing
	b.press(kb.Tab)
	b.waitFor("document.activeElement.value === 'Undo'")
	admin.Want(http.StatusNotFound, "GET", "/v1/kv/app/a", "")
	b.press(kb.Enter)
	b.waitForText("#undone", "2 keys are back.")
	admin.Get("app/b", "second")
	b.waitForText("#actions li:first-child", "wrote 2 keys under app/")
	b.waitFor("document.activeElement === " + undoButton("deleted 2 keys")) // the row has kept the focus

	b.undoRow("wrote 2 keys under app/")
	b.waitForText("#undo-plan", "Delete 2 keys")
	b.click("#ask button", "Undo")
	b.waitForText("#undone", "2 keys were deleted.")
	admin.Want(http.StatusNotFound, "GET", "/v1/kv/app/a", "")
}

// Writes push a delete out of the list, but not out of the list of deletes. Its Undo reverts only the deletes.
func TestConsoleOnlyDeletes(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("jobs/nightly", "first")
	member.Want(http.StatusOK, "POST", "/v1/txn",
		`{"then":[{"delete":{"key":"jobs/nightly"}},{"put":{"key":"jobs/weekly","value":"stays"}}]}`)
	b := newTab(t, 1280, 800)
	b.open(member.URL)
	b.waitForText("#actions li", "wrote 1 key and deleted 1 key under jobs/")
	for i := range 60 {
		member.Put(fmt.Sprint("folder", i, "/key"), "x")
	}
	b.waitForText("#actions li:first-child", "wrote folder59/key")
	b.waitForText("#older", "Older changes")
	b.waitFor("!" + undoButton("jobs/"))

	b.click("#only-deletes", "")
	b.waitForText("#actions li:only-child", "deleted jobs/nightly")
	b.undoRow("deleted jobs/nightly")
	b.click("#ask button", "Undo")
	b.waitForText("#undone", "1 key is back.")
	member.Get("jobs/weekly", "stays")
	b.click("#actions a", "jobs/nightly")
	b.waitForText("#content", "first")
	b.click("#value button", "Edit")
	b.click("#to-recent", "Recent changes")
	b.waitForText("#actions li", "deleted jobs/nightly")
}

// A token sees only the changes that it may read, and has an Undo button only where it may write.
func TestConsoleRecentRights(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	admin := createAdmin(member)
	for _, key := range []string{"secret/key", "config/key", "flags/key"} {
		admin.Put(key, "x")
	}
	for access, buttons := range map[string]string{"read": "", "write": "Undo: wrote flags/key"} {
		token := admin.CreateToken(access, `{"prefix":"config/","access":"read"},{"prefix":"flags/","access":"`+access+`"}`)
		b := newTab(t, 1280, 800, useToken(token))
		b.open(member.URL)
		b.waitFor("[...document.querySelectorAll('#actions .key')].map(e => e.innerText).join() === 'flags/key,config/key'")
		b.waitFor("[...document.querySelectorAll('#actions button:not([hidden])')].map(e => e.ariaLabel).join() === " +
			quote(buttons))
	}
}

// Keys and authors are only text, in the list and in the dialog. The names of etcd's users can have any characters.
func TestConsoleRecentHostileNames(t *testing.T) {
	t.Parallel()
	const html = `<img src=x onerror="window.injected=1">`
	member := consoleCluster(t, 1).Procs[1]
	member.Put("a/"+url.PathEscape(html+"\n"), "x")
	member.Put("b/%ff", "x")
	b := newTab(t, phoneWidth, phoneHeight, `const direct = fetch;
		window.fetch = async (url, options) => {
			const answer = await direct(url, options);
			if (!/v1.(undo|changes)/.test(url)) return answer;
			return new Response((await answer.text()).replaceAll('"anonymous"', JSON.stringify(`+quote(html)+`)), answer);
		};`)
	b.open(member.URL + "/#recent")
	b.waitForText("#actions li", "by "+html)
	b.waitForText("#actions a[href]", "a/"+html+`\x0a`)
	b.waitForText("#actions a:not([href])", "b/") // a link would lead to another key
	b.checkLegible()
	b.undoRow("wrote a/")
	b.waitForText("#undo-plan", "by "+html)
	b.waitForText("#undo-plan .key", "a/"+html+`\x0a`)
	b.checkLegible()
	b.waitFor("!window.injected && !document.querySelector('img')")
}

// The page requests the list one at a time, with pauses, and only while it is visible. It retries after an error.
func TestConsoleRecentRequests(t *testing.T) {
	t.Parallel()
	b := fakeConsole(t, "small", 1280, 800) // changes all the time
	b.waitForText("#actions li", "wrote sessions/")
	b.eval(`const direct = fetch;
		window.held = []; // requests for the list, which wait for the test
		window.ticks = 0;
		window.fetch = (url, options) => {
			if (url.endsWith('/v1/status')) ticks++;
			if (!url.includes('/v1/changes')) return direct(url, options);
			return new Promise(done => held.push({at: performance.now(), answer: r => done(r ?? direct(url, options))}));
		};`)
	wantRequests := func(n int) {
		t.Helper()
		b.waitFor(fmt.Sprint("held.length >= ", n))
		b.eval("ticks = 0")
		b.waitFor("ticks > 3") // longer than the shortest pause
		if got := b.eval("held.length"); got != fmt.Sprint(n) {
			t.Fatalf("%s requests, want %d", got, n)
		}
	}
	b.waitFor("held.length")
	b.click("#only-deletes", "")
	b.click("#only-deletes", "")
	wantRequests(1)

	b.eval("window.failedAt = performance.now(), held[0].answer(memberError(429, {detail: 'busy'}))")
	b.waitForText("#recent-error", "Could not load the changes: busy.")
	b.waitFor("held.length === 2 && held[1].at - failedAt >= 2000")

	b.clickRow("release")
	b.waitForText("#content", "v214")
	b.eval("held[1].answer(memberError(429, {detail: 'busy'}))")
	wantRequests(2) // the list is hidden

	b.click("#to-recent", "Recent changes")
	wantRequests(3)
	b.eval("held[2].answer()")
	b.waitFor("!document.querySelector('#recent-error').checkVisibility()")
	wantRequests(3) // a slow request is followed by a long pause
}

// A row shows when it ended, and has no button if the member offers no undo.
func TestConsoleRecentRow(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("a", "x")
	b := newTab(t, 1280, 800, `const direct = fetch;
		const items = [{first_revision: 2, last_revision: 9, written: 2, prefix: 'locks/', undo: '',
			time: '2020-01-02T10:00:00', last_time: '2020-01-02T10:05:00'}];
		window.fetch = async (url, options) =>
			url.includes('/v1/changes') ? Response.json({items}, {headers: {'Kv-Revision': 9}}) : direct(url, options);`)
	b.open(member.URL)
	b.waitForText("#actions li", "from 2020-01-02 10:00:00 until 2020-01-02 10:05:00")
	b.waitFor("!" + undoButton("locks/") + ".checkVisibility()")
}

// An undo is one row, in the console and in the command, however many folders it changes.
func TestConsoleUndoIsOneRow(t *testing.T) {
	t.Parallel()
	s := consoleCluster(t, 1)
	member := s.Procs[1]
	for i := range 60 {
		member.Put(fmt.Sprint("app/", i, "/key"), "x")
	}
	member.Want(http.StatusOK, "DELETE", "/v1/kv?prefix=app/", "")
	b := newTab(t, 1280, 800)
	b.open(member.URL)
	b.undoRow("deleted 60 keys under app/")
	b.click("#ask button", "Undo")
	b.waitForText("#actions li:first-child", "wrote 60 keys under app/")
	b.waitForText("#actions li:nth-child(2)", "deleted 60 keys under app/")

	got := s.Output("history", "--limit", "1", "--endpoints", member.URL)
	if !strings.Contains(got, "wrote 60 keys under app/") {
		t.Errorf("pontoon history printed:\n%s", got)
	}
}
