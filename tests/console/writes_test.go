//go:build long

package console

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"
	"unicode/utf8"

	"github.com/chromedp/chromedp/kb"

	"pontoon/api"
	"pontoon/tests/internal/harness"
)

// openFolder opens the dialog of a folder.
func (b *tab) openFolder(prefix string) {
	b.t.Helper()
	b.waitFor(`(row => row && (row.querySelector('.menu').click(), true))([...document.querySelectorAll('#list .row')]` +
		`.find(row => row.innerText.includes(` + quote(prefix) + `)))`)
}

// chooseLast selects the last option of the menu in a dialog.
func (b *tab) chooseLast() {
	b.t.Helper()
	b.waitFor(`(menu => menu && (menu.selectedIndex = menu.length - 1))(document.querySelector('#ask[open] select'))`)
}

// Pasting a value, saving it again and restoring it as a version all keep its bytes. The console declines to edit a
// value that a text field would change.
//
// This test is not parallel, because laying out the large value keeps a CPU busy.
func TestConsoleKeepsValues(t *testing.T) {
	member := consoleCluster(t, 1).Procs[1]
	b := newTab(t, 1280, 800)
	b.open(member.URL)
	for _, v := range harness.AwkwardValues {
		key := "app/" + v.Name
		editable := utf8.ValidString(v.Bytes) && !strings.ContainsAny(v.Bytes, "\r\x00")
		member.Put(key, v.Bytes)
		b.eval("location.hash = " + quote("keys/"+key))
		b.waitForText("#value", v.Name)
		if !editable {
			b.waitForText("#value", "Not plain text")
			continue
		}
		save := func() {
			b.click("#editor button", "Save")
			b.waitFor("!document.querySelector('#editor')")
			member.WantValue("app/", v)
		}
		replace := func() {
			other := "replaced"
			if json.Valid([]byte(v.Bytes)) {
				other = `{"replaced":true}`
			}
			member.Put(key, other)
			b.waitForText("#content", "replaced")
		}

		b.click("#value button", "Edit")
		save()
		replace()
		b.click(".history button", "Restore")
		save()
		replace()
		b.click("#value button", "Edit")
		b.eval("void (document.querySelector('#edit-value').value = " + quote(v.Bytes) + ")")
		save()
	}
}

// failWrites makes each write fail as specified by window.failure: with that outcome, or without a response.
const failWrites = `{
	const realFetch = fetch;
	window.fetch = async (url, options) => {
		if (!options?.method || url.includes('dry_run')) return realFetch(url, options);
		if (window.failure === 'silent') throw new TypeError('failed');
		return Response.json({code: 'test', detail: window.detail, outcome: window.failure}, {status: 503});
	};
}`

// Each failed write says whether it may have taken effect.
func TestConsoleOutcomes(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 3).Procs[1]
	member.Put("app/k", "old")
	const admin = `{"name":"admin","grants":[{"prefix":"","access":"write"}],"cluster":true,"tokens":true}`
	token := harness.Decode[api.Token](t, member.Want(http.StatusCreated, http.MethodPost, "/v1/tokens", admin).Body)
	b := newTab(t, 1280, 800, failWrites, useToken(token.Token))
	b.open(member.URL + "/#keys/app/k")
	change := func(button, action string, fill func()) func() {
		return func() {
			b.click("#to-cluster", "")
			b.waitFor("/healthy/i.test(document.body.innerText)")
			b.click("#changes button", button)
			fill()
			b.click("#ask button", action)
		}
	}
	actions := []func(){
		func() {
			b.click("#value button", "Edit")
			b.click("#editor button", "Save")
		},
		func() {
			b.click("#value button", "Delete")
			b.click("#ask button", "Delete")
		},
		func() {
			b.openFolder("app/")
			b.click("#ask button", "Delete")
			b.click("#ask button", "Delete 1 key")
		},
		func() {
			b.preview(exportOf(`{"key":"new","value":""}`))
			b.click("#ask button", "Import")
		},
		change("Add a member", "Add", func() { b.fill("#peer", "http://127.0.0.1:1") }),
		change("Create a token", "Create", func() { b.fill("#ask input", "web") }),
		change("Transfer leadership", "Transfer", b.chooseLast),
		change("Remove a member", "Remove", b.chooseLast),
	}
	for i, act := range actions {
		for _, x := range []struct{ failure, want string }{ // each message replaces the previous one
			{"silent", "may or may not have been (applied|saved): the member is not responding"},
			{"not_applied", fmt.Sprint("Not (applied|saved): action ", i)},
			{"unknown", fmt.Sprint("may or may not have been (applied|saved): action ", i)},
		} {
			b.eval(fmt.Sprintf("window.failure = %q; window.detail = 'action %d'", x.failure, i))
			act()
			b.waitFor("/" + x.want + "/.test(document.body.innerText)")
			b.press(kb.Escape)
			b.waitFor("!document.querySelector('#editor, #ask[open]')")
		}
	}
}

// If a key changes before its folder is deleted, the user can delete the folder anyway.
func TestConsoleDeletesChangedFolder(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("app/old", "")
	member.Put("apple", "stays")
	b := newTab(t, 1280, 800)
	b.open(member.URL)
	b.openFolder("app/")
	b.click("#ask button", "Delete")
	b.waitForText("#ask button", "Delete 1 key")
	member.Put("app/new", "")
	b.click("#ask button", "Delete 1 key")
	b.click("#ask button", "Delete all")
	member.WaitForStatus(http.StatusNotFound, http.MethodGet, "/app/new", "")
	member.Get("apple", "stays")
}
