//go:build long

package console

import (
	"net/http"
	"testing"

	"github.com/chromedp/chromedp/kb"
)

const allKeys = `{"prefix":"","access":"write"}`

// logIn submits the login form.
func (b *tab) logIn(token string) {
	b.t.Helper()
	b.waitForText("#locked", "Token")
	b.fill("#token", token)
	b.press(kb.Enter)
}

// The console does not make keys public. If some are public, users can still log in and out.
func TestConsoleAnonymous(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	token := adminToken(member)
	admin := member.As(token)
	admin.Put("private", "secret")
	b := newTab(t, phoneWidth, phoneHeight, slowLink)
	b.open(member.URL + "/#cluster")
	b.logIn(token)
	b.click("#changes button", "Create a token")
	b.fill("#ask input", "anonymous")
	b.click("#ask button", "Create")
	b.waitForText("#ask", "gives its rights to everyone")
	member.Want(http.StatusUnauthorized, "GET", "/v1/kv/private", "")

	// A refusal keeps the form.
	b.fill("#ask input", "root")
	b.click("#ask button", "Create")
	b.waitForText("#ask", "Not applied: root")
	b.want("document.activeElement.value === 'root'")
	b.click("#ask button", "Cancel")

	admin.CreateToken("anonymous", `{"prefix":"public/","access":"read"}`)
	b.click("#to-keys", "")
	b.click("header button", "Log out")
	b.waitForText("#count", "can read public/")
	b.checkLegible()
	b.click("header button", "Log in")
	b.logIn(token)
	b.waitForText("#list .row", "secret")
}

// When a token is revoked, only the login form is left. Unsaved text is back after the next login.
func TestConsoleRevokedToken(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	admin := createAdmin(member)
	admin.Put("k", "old secret")
	admin.Put("k", "new secret")
	b := newTab(t, 1280, 800, slowLink)
	b.open(member.URL + "/#keys/k")
	b.logIn(admin.CreateToken("first", allKeys))
	b.click("#value button", "Edit")
	b.fill("#edit-value", "typed")
	b.press(kb.Escape)
	b.click("#undo", "Undo changes")
	b.waitForText("#undo-plan", "old secret")

	admin.Want(http.StatusNoContent, "DELETE", "/v1/tokens/first", "")
	b.waitForText("#token-error", "This token does not work")
	b.wantNoData("old secret")
	b.wantNoData("new secret")
	b.logIn(admin.CreateToken("second", allKeys))
	b.click("#value button", "Continue editing")
	b.waitFor("document.querySelector('#edit-value').value === 'typed' && sessionStorage.length === 1")
	b.click("#editor button", "Cancel")
}

// Logging out works after a failover, and logging in works without a majority.
func TestConsoleLoginWithFailedMembers(t *testing.T) {
	t.Parallel()
	s := consoleCluster(t, 3)
	token := adminToken(s.Procs[1])
	s.Procs[1].As(token).Put("k", "secret")
	b := newTab(t, 1280, 800)
	b.open(s.Procs[1].URL)
	b.logIn(token)
	b.waitForText("#list .row", "secret")
	s.Kill(1)
	b.waitForText("#notice", "This page now uses member")
	b.click("header button", "Log out")
	b.waitFor("location.hash === '#login'")

	other := 3
	if b.eval("location.origin") == s.Procs[3].URL {
		other = 2
	}
	s.Kill(other)
	b.logIn("ptn_wrong_0")
	b.waitForText("#token-error", "This token could not be checked")
	b.logIn(token)
	b.waitForText("#list .row", "secret")
}
