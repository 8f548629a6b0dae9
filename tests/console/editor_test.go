//go:build long

package console

import (
	"net/http"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

// A conflict belongs to the key that was entered, and ends when the user enters another one.
func TestConsoleRenamesNewKey(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Want(http.StatusOK, "POST", "/v1/txn",
		`{"then":[{"put":{"key":"a","value":"first"}},{"put":{"key":"b","value":"second"}}]}`)
	b := newTab(t, 1280, 800, slowLink)
	b.open(member.URL)
	b.click("button", "New key")
	b.fill("#edit-key", "a")
	b.fill("#edit-value", "mine")
	b.click("#editor button", "Save")
	b.waitForText("#conflict", "a already exists")

	b.fill("#edit-key", "b")
	b.wantNoText("Overwrite theirs")
	b.click("#editor button", "Save")
	b.waitForText("#conflict", "b already exists")
	b.waitForText("#conflict ins", "second")
	b.fill("#edit-key", "c")
	b.click("#editor button", "Save")
	b.waitForText("#content", "mine")
	member.Get("a", "first")
	member.Get("b", "second")
}

// Typed text survives every way of leaving the editor, except Cancel, which discards only its own draft.
func TestConsoleKeepsDrafts(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("a", "old")
	member.Put("a", "stored")
	member.Put("b", "other")
	b := newTab(t, 1280, 800, slowLink)
	b.open(member.URL + "/#keys/a")
	b.click("#value button", "Edit")
	b.fill("#edit-value", "edited")
	b.click("button", "New key")
	b.fill("#edit-key", "new")
	b.fill("#edit-value", "typed")
	b.selectOption("#edit-ttl", "1 hour")

	for _, leave := range []func(){
		func() { b.press(kb.Escape) },
		func() { b.clickRow("other") },
		func() { b.eval("history.back()") },
	} {
		leave()
		b.waitFor("!document.querySelector('#editor')")
		b.click("#new-key", "unsaved")
		b.focus("#editor button", "Save")
		b.shortcut("n")
		b.want("[...document.querySelectorAll('#editor :is(input, textarea, select)')].map(e => e.value).join() === 'new,typed,1h'")
	}
	b.click("#editor button", "Cancel")
	b.wantNoText("New key (unsaved)")
	b.waitForText("#list .row", "(unsaved) stored")

	b.click(".history button", "Restore")
	b.click("#ask button", "Keep it")
	member.Want(http.StatusNoContent, "DELETE", "/v1/kv/a", "")
	b.waitForText(".facts", "Deleted")
	b.click("#value button", "Continue editing")
	b.waitFor("document.querySelector('#edit-value').value === 'edited'")
}

// A conflict shows the expiry, and overwriting makes a key permanent only if the user chooses that.
func TestConsoleConflictExpiry(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("k", "v")
	b := newTab(t, phoneWidth, phoneHeight, slowLink)
	b.open(member.URL + "/#keys/k")
	b.click("#value button", "Edit")
	b.fill("#edit-value", "mine")
	member.Want(http.StatusNoContent, "PUT", "/v1/kv/k?ttl=1h", "v")
	lease := member.Export("")["k"].Lease
	b.waitForText("#conflict", "The key expires in ")
	b.waitForText("#conflict", "The key keeps their expiry")
	b.checkLegible()
	b.click("#conflict button", "Overwrite theirs")
	b.waitForText("#content", "mine")
	if got := member.Export("")["k"].Lease; got != lease {
		t.Errorf("the key has the lease %d, want %d", got, lease)
	}

	b.click("#value button", "Edit")
	b.selectOption("#edit-ttl", "1 day")
	member.Put("k", "permanent")
	b.waitForText("#conflict", "The key never expires")
	b.waitForText("#conflict", "The key expires after 1 day")
	b.click("#conflict button", "Overwrite theirs")
	b.waitForText(".facts", "expires in 24 h")

	b.click("#value button", "Edit")
	b.fill("#edit-value", "late")
	member.Want(http.StatusNoContent, "PUT", "/v1/kv/k?ttl=1s", "brief")
	b.waitForText("#conflict", "Expired or deleted")
	b.click("#conflict button", "Overwrite theirs")
	b.waitFor("document.activeElement.id === 'edit-ttl'") // the user has to choose
	b.selectOption("#edit-ttl", "never")
	b.click("#conflict button", "Overwrite theirs")
	b.waitForText("#content", "late")
}

// A save is sent once, and its response affects only its own editor.
func TestConsoleSlowSave(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("a", "first")
	member.Put("b", "second")
	b := newTab(t, 1280, 800, slowLink)
	b.open(member.URL + "/#keys/a")
	b.click("#value button", "Edit")
	b.fill("#edit-value", "saved")
	b.hold("^PUT")
	b.click("#editor button", "Save")
	b.eval("document.querySelector('#editor .main').click()")
	b.press(kb.Enter, chromedp.ModifierCtrl)
	b.press("X")
	b.waitForUpdates()
	b.want("held.length === 1 && document.querySelector('#edit-value').value === 'saved'")

	b.hold("start=b")
	b.clickRow("second")
	b.waitForText(".facts", "Loading") // nothing of the previous key can be clicked
	b.eval("window.holds = null, held.splice(1).forEach(release => release())")
	b.click("#value button", "Edit")
	b.fill("#edit-value", "typed")
	b.release()
	b.waitForText("#notice", "a was saved")
	b.want("location.hash === '#keys/b' && document.querySelector('#edit-value').value === 'typed'")
	member.Get("a", "saved")
}

// An editor that is opened again during its save does not conflict with that save.
func TestConsoleReopensEditorDuringSave(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	b := newTab(t, 1280, 800, slowLink)
	b.open(member.URL)
	b.click("button", "New key")
	b.fill("#edit-key", "k")
	b.fill("#edit-value", "mine")
	b.hold("^PUT")
	b.click("#editor button", "Save")
	b.press(kb.Escape)
	b.click("#new-key", "unsaved")
	b.want("document.querySelector('#editor .main').matches(':disabled')")
	b.waitFor("held.length")
	b.release()
	b.waitForText("#content", "mine")
}

// A token cannot keep a key on another token's lease. The editor says how to save the text anyway.
func TestConsoleForeignLease(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	admin := createAdmin(member)
	admin.Want(http.StatusCreated, "PUT", "/v1/kv/app/k?ttl=1h", "theirs")
	b := newTab(t, 1280, 800, useToken(admin.CreateToken("web", `{"prefix":"app/","access":"write"}`)))
	b.open(member.URL + "/#keys/app/k")
	b.click("#value button", "Edit")
	b.fill("#edit-value", "mine")
	b.click("#editor button", "Save")
	b.waitForText("#conflict", "select another expiry")
	b.selectOption("#edit-ttl", "1 day")
	b.click("#editor button", "Save")
	b.waitForText("#content", "mine")
}

// On a phone, going back from a new key shows the previous page, and a save leaves the focus in the visible pane.
func TestConsolePhoneEditor(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("a", "first")
	b := newTab(t, phoneWidth, phoneHeight, slowLink)
	b.open(member.URL + "/#recent")
	b.click(".back", "All keys")
	b.click("button", "New key")
	b.eval("history.back()")
	b.waitForText("#actions li", "wrote a")

	b.click(".back", "All keys")
	b.click("button", "New key")
	b.fill("#edit-key", "b")
	b.fill("#edit-value", "second")
	b.press(kb.Enter, chromedp.ModifierCtrl)
	b.waitForText("#content", "second")
	b.waitFor("document.activeElement.id === 'value'")
}
