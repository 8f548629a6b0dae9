//go:build long

package console

import (
	"fmt"
	"net/http"
	"testing"

	"github.com/chromedp/cdproto/security"
	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"pontoon/tests/internal/harness"
)

// Tokens can be listed and revoked with the keyboard. Revoking the page's own token ends its login.
func TestConsoleTokens(t *testing.T) {
	t.Parallel()
	const name = "web/<b>1</b>?"
	for _, width := range []int64{1280, phoneWidth} {
		member := consoleCluster(t, 1).Procs[1]
		token := adminToken(member)
		admin := member.As(token)
		admin.Put("k", "a stored value")
		web := member.As(admin.CreateToken(name, `{"prefix":"web/","access":"write"},{"prefix":"","access":"read"}`))
		admin.Want(http.StatusCreated, "POST", "/v1/tokens", `{"name":"guest","ttl":"720h","max_keys":5}`)
		b := newTab(t, width, 700)
		b.open(member.URL + "/#cluster")
		b.logIn(token)
		b.focus("#changes button", "Tokens")
		b.press(kb.Enter)
		for _, text := range []string{"admin (this login)", "manage tokens", "never expires", "expires in 30 days",
			"at most 5 keys", name, "read and write keys that start with web/", "read all keys"} {
			b.waitForText("#tokens", text)
		}
		b.checkLegible()
		revoke := func(row string) {
			b.focus("#tokens li:"+row+" button", "Revoke")
			b.press(kb.Enter)
			b.waitForText("#ask", "Revoke this token?")
		}
		confirm := func() {
			b.press(kb.Tab)
			b.press(kb.Enter)
		}

		revoke("last-child")
		b.wantNoText("ends your login")
		b.press(kb.Escape)
		revoke("last-child")
		web.Get("k", "a stored value")
		confirm()
		b.waitFor("document.querySelectorAll('#tokens li').length === 2")
		web.Want(http.StatusUnauthorized, "GET", "/v1/kv/k", "")

		revoke("first-child")
		b.waitForText("#ask .warning", "ends your login")
		b.checkLegible()
		confirm()
		b.waitForText("#ask [role=alert]", "Not applied") // it is the last token with all rights
		admin.Want(http.StatusCreated, "POST", "/v1/tokens",
			`{"name":"second","grants":[`+allKeys+`],"cluster":true,"tokens":true}`)
		b.click("#ask button", "Revoke")
		b.waitForText("#locked", "Token")
		b.waitFor("sessionStorage.length === 0")
		b.wantNoData("a stored value")
		admin.Want(http.StatusUnauthorized, "GET", "/v1/kv/k", "")
	}
}

// A cluster without tokens accepts any text as a token. The page does not pretend that this is a login.
func TestConsoleLoginWithoutTokens(t *testing.T) {
	t.Parallel()
	b := newTab(t, 1280, 800, "if (sessionStorage.getItem('token')) "+stopClock) // the message after the login stays
	b.open(consoleCluster(t, 1).Procs[1].URL + "/#login")
	b.logIn("anything")
	b.waitForText("#notice", "the same rights as a client without a token")
	b.click("#to-cluster", "")
	b.click("#changes button", "Tokens")
	b.waitForText("#ask", "pontoon token create")
	b.want("!" + find("button", "Create a token") + " && !" + find("button", "Log out"))
}

// wantNoData checks once that text is nowhere in the document, not even hidden.
func (b *tab) wantNoData(text string) {
	b.t.Helper()
	b.want("!document.documentElement.outerHTML.includes(" + quote(text) + ")")
}

// A link to another member's console ends the login, and both consoles say so. Back finds no token and no values.
func TestConsoleLinkEndsLogin(t *testing.T) {
	t.Parallel()
	s := consoleCluster(t, 3)
	token := adminToken(s.Procs[1])
	s.Procs[1].As(token).Put("k", "a stored value")
	b := newTab(t, 1280, 800, `const direct = fetch;
		window.fetch = async (url, options) => /v1.watch|readyz/.test(url)
			? memberError(503, {code: 'unavailable', detail: 'its disk is full'}) : direct(url, options);`)
	b.open(s.Procs[1].URL + "/#keys/k")
	b.logIn(token)
	b.waitForText("#content", "a stored value")
	b.click("#notice a", "member 2")
	b.waitFor("location.origin === " + quote(s.Procs[2].URL))
	b.wantLoggedOut("a login applies to only one member")
	b.want("location.hash === '#keys/k'")
	b.eval("history.back()")
	b.waitFor("location.origin === " + quote(s.Procs[1].URL))
	b.wantLoggedOut("Your login has ended")
}

// If the page's member is gone, logging out leads to another member. Without any, the page stays, without its data.
func TestConsoleLogoutWithoutMember(t *testing.T) {
	t.Parallel()
	s := consoleCluster(t, 3)
	token := adminToken(s.Procs[1])
	admin := s.Procs[2].As(token)
	s.Procs[1].As(token).Put("k", "a stored value")
	b := newTab(t, 1280, 800)
	b.open(s.Procs[1].URL)
	b.logIn(token)
	b.waitForText("#list .row", "a stored value")
	b.waitForLinks(2)
	admin.Want(http.StatusNoContent, "DELETE", "/v1/members/1", "")
	b.waitForText("#notice", "Member 1 was removed")
	b.click("#log-out", "Log out")
	b.waitFor("location.hash === '#login' && document.readyState === 'complete'")
	b.waitForText("#token-error", "You have logged out.")

	b.logIn(token)
	b.waitForText("#list .row", "a stored value")
	s.Kill(2, 3)
	b.click("#log-out", "Log out")
	b.waitForText("#token-error", "no member is responding")
	b.want("sessionStorage.length === 0")
	b.wantNoData("a stored value")
}

// waitForLinks waits until the page knows the client URLs of n other members.
func (b *tab) waitForLinks(n int) {
	b.t.Helper()
	b.eval("import('/ui/members.js').then(module => window.otherMembers = module.otherMembers), true")
	b.waitFor(fmt.Sprint("otherMembers().length === ", n))
}

// Until the page knows its token, the list of tokens could not mark it, so the page offers no changes.
func TestConsoleChangesWaitForRights(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	b := newTab(t, 1280, 800, useToken(adminToken(member)), slowLink, "window.holds = /whoami/")
	b.open(member.URL + "/#cluster")
	b.waitFor("held.length === 1")
	b.want("!" + find("#changes button", ""))
	b.release()
	b.click("#changes button", "Tokens")
	b.waitForText("#tokens", "admin (this login)")
}

// With a cluster secret, the only token with all rights can revoke itself.
func TestConsoleRevokeLastToken(t *testing.T) {
	t.Parallel()
	needChromium(t)
	s := harness.NewCluster(t, 1)
	rootToken := s.RootToken(s.NewSecret())
	s.Start(1)
	token := adminToken(s.Procs[1].As(rootToken))
	b := newTab(t, 1280, 800)
	ignore := security.SetIgnoreCertificateErrorsParams{Ignore: true}
	_, err := chromedp.Call(b.ctx, security.SetIgnoreCertificateErrors, ignore)
	harness.Must(t, err)
	b.open(s.Procs[1].URL + "/#cluster")
	b.logIn(token)
	b.click("#changes button", "Tokens")
	b.click("#tokens button", "Revoke")
	b.waitForText("#ask .warning", "ends your login")
	b.click("#ask button", "Revoke")
	b.wantLoggedOut("")
	s.Procs[1].As(token).Want(http.StatusUnauthorized, "GET", "/v1/whoami", "")
}

// A new token can expire, and a long list of tokens keeps its place after a revocation.
func TestConsoleTokenDialogs(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	token := adminToken(member)
	for i := range 30 {
		member.As(token).CreateToken(fmt.Sprint("job", 10+i), allKeys)
	}
	b := newTab(t, phoneWidth, phoneHeight, useToken(token))
	b.open(member.URL + "/#cluster")
	b.click("#changes button", "Create a token")
	b.waitFor("document.activeElement.placeholder === 'web'")
	b.press("zeta")
	b.selectOption("#ask label:last-of-type select", "after 30 days")
	b.checkLegible()
	b.click("#ask button", "Create")
	b.waitForText("#ask .key", "ptn_zeta")
	b.click("#ask button", "Close")

	b.click("#changes button", "Tokens")
	b.waitForText("#tokens li:last-child", "expires in 30 days")
	b.click("#tokens li:nth-child(25) button", "Revoke")
	b.waitForText("#ask", "Revoke this token?")
	b.click("#ask button", "Revoke")
	b.waitFor("document.activeElement.matches('#tokens li:nth-child(25)') && document.querySelector('#ask').scrollTop > 0")
}
