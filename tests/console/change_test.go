//go:build long

package console

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"pontoon/tests/internal/harness"
)

// deploy writes values and deletes keys in one revision, and returns that revision.
func deploy(member *harness.Process, values map[string]string, deleted ...string) int64 {
	member.T.Helper()
	var lines strings.Builder
	for key, value := range values {
		fmt.Fprintf(&lines, `{"key":%s,"value":%s}`+"\n", quote(key), quote(value))
	}
	for _, key := range deleted {
		fmt.Fprintf(&lines, `{"key":%s,"delete":true}`+"\n", quote(key))
	}
	var result struct{ Revision int64 }
	reply := member.Want(http.StatusOK, "POST", "/v1/kv?atomic=true", lines.String())
	harness.Must(member.T, json.Unmarshal([]byte(reply.Body), &result))
	return result.Revision
}

// numbered returns n keys, from prefix00000 on. Each value ends with the number of its key.
func numbered(prefix, value string, n int) map[string]string {
	values := map[string]string{}
	for i := range n {
		values[fmt.Sprintf("%s%05d", prefix, i)] = fmt.Sprint(value, i)
	}
	return values
}

// waitForKey scrolls to a key in a change or a preview, and waits until an element in its row contains text.
func (b *tab) waitForKey(key, selector, text string) {
	b.t.Helper()
	b.waitFor(fmt.Sprintf(`(row => row && (row.scrollIntoView({block: 'center'}),
		[...row.querySelectorAll(%s)].some(e => e.textContent.includes(%s))))(
		[...document.querySelectorAll(document.querySelector('#ask').open ? '#ask .group .key' : '#change .key')]
			.find(e => e.textContent === %s)?.parentElement)`, quote(selector), quote(text), quote(key)))
}

// A row opens its change, which shows all keys as they were changed then, and leads to Undo. The keyboard is enough.
func TestConsoleChange(t *testing.T) {
	t.Parallel()
	const (
		checkout = `{"name":"checkout","payments":{"a":1,"b":2,"c":3,"d":4,"enabled":%t},"search":{"enabled":true}}`
		html     = "<img src=x>"
	)
	for _, width := range []int64{1280, phoneWidth} {
		member := consoleCluster(t, 1).Procs[1]
		admin := createAdmin(member)
		token := admin.CreateToken("pipeline", allKeys)
		old := numbered("app/limits/", "old ", 22)
		old["app/checkout"] = fmt.Sprintf(checkout, true)
		old["app/gone"] = "was here"
		old["app/same"] = "same"
		old["app/large"] = strings.Repeat("a", 160_000)
		old["app/logo"] = "\x00first"
		deploy(admin, old)
		values := numbered("app/limits/", "new ", 22)
		values["app/checkout"] = fmt.Sprintf(checkout, false)
		values["app/"+html] = html
		values["app/same"] = "same"
		values["app/large"] = strings.Repeat("b", 160_000)
		values["app/logo"] = "\x00second"
		revision := deploy(member.As(token), values, "app/gone")
		admin.Put("app/limits/00021", "later")

		b := newTab(t, width, 800, useToken(token))
		b.open(member.URL + "/#recent")
		b.focus("#actions li:nth-child(2) a", "Details")
		b.checkLegible()
		b.press(kb.Enter)
		b.waitForText("#change", "by pipeline")
		b.want(fmt.Sprintf("location.hash === '#changes/%d' && document.activeElement.id === 'change'", revision))
		b.waitForText("#change", "Changed 25 keys. Deleted 1 key. Created 1 key.")
		b.waitForKey("app/checkout", "ins", `"enabled": false`)
		b.waitForKey("app/checkout", "div", `"payments": {`)
		b.waitForKey("app/large", "ins", "bbb … 159,800 more characters … bbb")
		b.eval("document.querySelector('#change').scrollTop = 0")
		b.checkLegible()
		b.waitForKey("app/limits/00021", "del", "old 21")
		b.waitForKey("app/limits/00021", "ins", "new 21")
		b.waitForKey("app/logo", "span", "binary, 6 B → binary, 7 B")
		b.waitForKey("app/gone", "del", "was here")
		b.waitForKey("app/"+html, "ins", html)
		b.waitForText("#change", "1 key kept the same value")
		b.want("!document.querySelector('img')")
		b.checkLegible()

		b.press(kb.Escape)
		b.waitFor("document.activeElement.matches('#actions li:nth-child(2) .details')")
		b.mouseClick("#actions li:nth-child(2) span", "wrote", 1)
		b.waitForText("#change", "by pipeline")
		b.eval("window.isOld = true")
		b.do(chromedp.Reload())
		b.waitFor("!window.isOld")
		b.waitForText("#change", "by pipeline")
		b.focus("#change button", "Undo")
		b.press(kb.Enter)
		b.waitForKey("app/checkout", "ins", `"enabled": true`)
		b.checkLegible()
		b.waitForKey("app/limits/00020", "ins", "old 20")
		b.focus("#ask button", "Undo")
		b.press(kb.Enter)
		b.waitForText("#undone", "keys are back")
		admin.Get("app/gone", "was here")
		admin.Get("app/limits/00021", "later")
	}
}

// All keys of a large change can be seen with their values, also in the preview of its undo.
func TestConsoleLargeChange(t *testing.T) { // not in parallel, because it keeps the shared browser busy
	member := consoleCluster(t, 1).Procs[1]
	deploy(member, numbered("k/", "old ", 10_000))
	revision := deploy(member, numbered("k/", "new ", 10_000))
	b := newTab(t, 1280, 800)
	b.open(fmt.Sprint(member.URL, "/#changes/", revision))
	b.focus("#change button", "Show 9,950 more keys")
	b.press(kb.Enter)
	b.waitForText("#change .folders", "At least")
	b.waitForKey("k/09999", "ins", "new 9999")
	b.waitForKey("k/05000", "del", "old 5000")
	b.want("document.querySelectorAll('#change .key').length === 10000")
	b.want("document.activeElement.textContent.startsWith('k/00050')")

	b.click("#change button", "Undo")
	b.click("#ask button", "Show 9,950 more keys")
	b.waitForKey("k/09999", "ins", "old 9999")
}

// A change has only the keys that the token may read, and only those of its own row. Its address adds no options.
func TestConsoleChangeSelection(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	admin := createAdmin(member)
	first := deploy(admin, map[string]string{"web/a": "public", "db/password": "secret"})
	hidden := deploy(admin, map[string]string{"db/password": "secret too"})
	admin.Put("web/%ff%20%2B%26/k", "x")
	b := newTab(t, 1280, 800, useToken(admin.CreateToken("reader", `{"prefix":"web/","access":"read"}`)))
	b.open(fmt.Sprint(member.URL, "/#changes/", first))
	b.waitForKey("web/a", "ins", "public")
	b.wantNoData("db/password")
	b.want("!" + find("#change button", "Undo"))

	open := func(address string) { b.waitFor("location.hash = " + quote(address)) }
	open(fmt.Sprint("changes/", hidden))
	b.waitForText("#change", "no keys that you may read")
	open(fmt.Sprintf("changes/%d-%d?prefix=web%%2F%%FF+%%2B%%26%%2F&restore=true", first, hidden+1))
	b.waitForKey(`web/\xff +&/k`, "p", "The name is binary")
	b.want("document.querySelectorAll('#change .key').length === 1")

	admin.Want(http.StatusNoContent, "DELETE", "/v1/changes?all=true", "")
	open(fmt.Sprint("changes/", first))
	b.waitForText("#change", "no longer in the history")
}

// A change hides nothing behind a TTL, an invisible character, or a later write of the old value.
func TestConsoleChangeHidesNothing(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	first := deploy(member, map[string]string{"app/x": "good", "app/flag": "on", "app/y": "same"})
	member.Want(http.StatusNoContent, "PUT", "/v1/kv/app/y?ttl=1h", "same")
	member.Want(http.StatusNoContent, "PUT", "/v1/kv/app/x?ttl=1h", "bad")
	member.Want(http.StatusCreated, "PUT", "/v1/kv/app/new?ttl=1h", "fresh")
	member.Put("app/flag", "off")
	last := deploy(member, map[string]string{"app/flag": "on", "\ufeffapp/x": "twin", "app/\u202egnp.exe": "reversed"})
	b := newTab(t, 1280, 800)
	b.open(fmt.Sprintf("%s/#changes/%d-%d?match=*", member.URL, first+1, last))
	b.waitForText("#change", "Changed 2 keys. Created 3 keys.")
	b.waitForKey("app/y", "p", "Written with a lease or TTL")
	b.waitForKey("app/x", "del", "good")
	b.waitForKey("app/x", "ins", "bad")
	b.waitForKey("app/new", "ins", "fresh")
	b.waitForKey(`\u{feff}app/x`, "ins", "twin")
	b.waitForKey(`app/\u{202e}gnp.exe`, "ins", "reversed")
	b.waitForText("#change", "1 key had the same value before and after these revisions")
}

// The keyboard stays at a key when the button that shows more of its lines disappears.
func TestConsoleMoreLinesKeepFocus(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	revision := deploy(member, map[string]string{"long": strings.Repeat("line\n", 40) + "last"})
	b := newTab(t, 1280, 800)
	b.open(fmt.Sprint(member.URL, "/#changes/", revision))
	b.focus("#change .diff button", "more lines")
	b.press(kb.Enter)
	b.waitForKey("long", "ins", "last")
	b.want("document.activeElement.matches('#change .diff')")
}

// If the token may not write all keys of a change, the dialog does not suggest that another attempt would help.
func TestConsoleUndoWithoutRights(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	admin := createAdmin(member)
	revision := deploy(admin, map[string]string{"app/a": "v", "other/b": "v"})
	token := admin.CreateToken("web", `{"prefix":"","access":"read"},{"prefix":"app/","access":"write"}`)
	b := newTab(t, 1280, 800, useToken(token))
	b.open(fmt.Sprint(member.URL, "/#changes/", revision))
	b.click("#change button", "Undo")
	b.click("#ask button[value=Undo]", "")
	b.waitForText("#undo-failure", "lacks the right")
	b.wantNoText("what is left to do")
	admin.Get("app/a", "v")
}

// If values cannot be loaded, their key says so, and the user can try again.
func TestConsoleChangeRetry(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	revision := deploy(member, numbered("k/", "v", 21))
	b := newTab(t, 1280, 800, `const direct = fetch;
		window.fetch = async (url, options) => !window.works && /undo.*start=k/.test(url)
			? memberError(429, {code: 'busy', detail: 'too busy'}) : direct(url, options);`)
	b.open(fmt.Sprint(member.URL, "/#changes/", revision))
	b.waitForKey("k/00020", ".warning", "Could not load the values: too busy")
	b.waitFor("(e => e && (window.works = true, e.click(), true))(" + find("#change button", "Retry") + ")")
	b.waitForKey("k/00020", "ins", "v20")
}

// Import and Undo replace no value that their preview has not shown, even if they may overwrite keys.
func TestConsoleOverwritesNothingUnseen(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	var lines []string
	for i := range 60 {
		lines = append(lines, fmt.Sprintf(`{"key":"ex/%02d","value":"file %[1]d"}`, i))
	}
	b := newTab(t, 1280, 800)
	b.open(member.URL)
	b.preview(exportOf(lines...))
	b.click("#ask button", "Show 10 more keys")
	b.waitForKey("ex/59", "ins", "file 59")
	member.Put("ex/59", "theirs")
	b.click("#ask button", "Import")
	b.waitForText("#ask", "This is the new preview")
	b.checkLegible()
	b.waitForKey("ex/59", "del", "theirs")
	member.Get("ex/59", "theirs")
	member.Want(http.StatusNotFound, "GET", "/v1/kv/ex/00", "")
	b.click("#ask button", "Import")
	b.waitForText("#undone", "Imported 60 keys")

	member.Put("ex/59", "shown")
	b.click("#undone button", "Undo this import")
	b.click("#undo-overwrite", "")
	b.waitForKey("ex/59", "del", "shown")
	member.Put("ex/59", "unseen")
	b.click("#ask button", "Undo")
	b.waitForText("#undo-failure", "nothing was applied")
	b.waitForKey("ex/59", "del", "unseen")
	member.Get("ex/59", "unseen")
	b.click("#ask button", "Undo")
	b.waitForText("#undone", "59 keys were deleted")
	member.Get("ex/59", "theirs")

	// A key that equals the file is not in the preview, but the import stops if it changes too.
	b.preview(exportOf(lines[0], `{"key":"ex/59","value":"theirs"}`))
	b.waitForKey("ex/00", "ins", "file 0")
	member.Put("ex/59", "later")
	b.click("#ask button", "Import")
	b.waitForKey("ex/59", "del", "later")
	member.Want(http.StatusNotFound, "GET", "/v1/kv/ex/00", "")
}
