//go:build long

package console

import (
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"

	"pontoon/tests/internal/harness"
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

// countCacheHits counts in window.name how often a page has come from the back/forward cache.
const countCacheHits = "addEventListener('pageshow', event => { if (event.persisted) window.name += 'x'; })"

// disableCache keeps a page out of the back/forward cache, which takes none that has asked to lock the keyboard.
const disableCache = "navigator.keyboard.lock().catch(() => {})"

// otherSite returns the address of a page that is not a console.
func otherSite(t *testing.T) string {
	server := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		_, _ = io.WriteString(w, "<!doctype html><p>Another site")
	}))
	t.Cleanup(server.Close)
	return "http://localhost:" + harness.Port(server.URL)
}

// wantLoggedOut waits for the login form with an explanation, and checks that the page has no token and no value.
func (b *tab) wantLoggedOut(explanation string) {
	b.t.Helper()
	b.waitFor("document.querySelector('#token-error')?.innerText.includes(" + quote(explanation) + ") && " +
		"document.body.classList.contains('locked')")
	b.want("sessionStorage.length === 0 && !document.querySelector('#token').value && !" + find("button", "Log out"))
	b.wantNoData("a stored value")
}

// Back does not undo Log out, whether the earlier page comes from the cache or is loaded again.
func TestConsoleBackAfterLogout(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		logoutHost string // localhost has its own storage, like another member
		isCached   bool
	}{
		"same address":             {"127.0.0.1", true},
		"another address":          {"localhost", true},
		"another address no cache": {"localhost", false},
	} {
		t.Run(name, func(t *testing.T) {
			member := consoleCluster(t, 1).Procs[1]
			token := adminToken(member)
			member.As(token).Put("k", "a stored value")
			site := otherSite(t)
			b := newTab(t, 1280, 800, countCacheHits)
			b.open(member.URL + "/#keys/k")
			b.logIn(token)
			b.waitForText("#content", "a stored value")
			if !c.isCached {
				b.waitFor(disableCache)
			}
			b.open(site)
			b.open("http://" + c.logoutHost + ":" + harness.Port(member.URL) + "/#keys/k")
			b.logIn(token)
			b.waitForText("#content", "a stored value")
			b.click("#log-out", "Log out")
			b.waitForText("#locked", "requires a token")

			b.eval("history.go(-2)")
			b.wantLoggedOut("Your login has ended")
			b.want(fmt.Sprint("window.name.includes('x') === ", c.isCached))

			b.open(site)
			b.open(member.URL + "/#keys/k")
			b.wantLoggedOut("")
			b.logIn(token)
			b.waitForText("#content", "a stored value")
		})
	}
}

// After Log out at one address, typing another one does not continue an earlier login there.
func TestConsoleAddressAfterLogout(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	token := adminToken(member)
	member.As(token).Put("k", "a stored value")
	b := newTab(t, 1280, 800)
	for _, url := range []string{member.URL, "http://localhost:" + harness.Port(member.URL)} {
		b.open(url + "/#keys/k")
		b.logIn(token)
		b.waitForText("#content", "a stored value")
		b.open(url + "/?from=a-link#keys/k") // the tab has not left, so the login continues
		b.waitForText("#content", "a stored value")
	}
	b.click("#log-out", "Log out")
	b.waitForText("#locked", "requires a token")
	b.open(member.URL + "/#keys/k")
	b.wantLoggedOut("Your login has ended")
}

// A login survives a reload of its live page, but neither the browser's error page nor a crash. In the meantime, the
// user may have logged out at another address.
func TestConsoleLoginSurvivesOnlyLiveReload(t *testing.T) {
	t.Parallel()
	s := consoleCluster(t, 1)
	token := adminToken(s.Procs[1])
	s.Procs[1].As(token).Put("k", "a stored value")
	b := newTab(t, 1280, 800, `if (location.protocol === 'http:' && sessionStorage.getItem('likeFirefox')) {
		sessionStorage.removeItem('likeFirefox');
		const now = performance.now.bind(performance);
		performance.now = () => now() + 60_000;
		performance.getEntriesByType = () => [{fetchStart: 60_000}];
	}`)
	b.open(s.Procs[1].URL + "/#keys/k")
	b.logIn(token)
	b.waitForText("#content", "a stored value")
	b.do(chromedp.Reload())
	b.waitForText("#content", "a stored value")

	s.Kill(1)
	b.eval("location.reload()")
	b.waitFor("location.protocol === 'chrome-error:'")
	s.Start(1)
	b.do(chromedp.Reload())
	b.wantLoggedOut("Your login has ended")
	b.checkLegible()

	// After its error page, Firefox counts the time from the start of the failed attempt.
	b.logIn(token)
	b.waitForText("#content", "a stored value")
	b.eval(`addEventListener('pagehide', () => {
		sessionStorage.setItem('hiddenAtMs', Date.now() - 30_000);
		sessionStorage.setItem('likeFirefox', 'true');
	})`)
	b.do(chromedp.Reload())
	b.wantLoggedOut("Your login has ended")

	// A page that crashes gets no pagehide event.
	b.logIn(token)
	b.waitForText("#content", "a stored value")
	b.eval("void (Storage.prototype.setItem = () => {})")
	b.do(chromedp.Reload())
	b.wantLoggedOut("Your login has ended")

	b.logIn(token)
	b.click("#log-out", "Log out")
	b.waitForText("#locked", "requires a token")
	b.wantLoggedOut("You have logged out.")
	b.want("location.hash === '#keys/k'")
}

// A page that Chromium has loaded in advance does not continue the login that it finds in the tab when it is shown.
// Chromium never does that in a tab that a test controls, so the test replays the moment when the page is shown.
func TestConsolePrerenderedPageEndsLogin(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	token := adminToken(member)
	member.As(token).Put("k", "a stored value")
	b := newTab(t, 1280, 800)
	b.open(member.URL + "/#keys/k")
	b.waitForText("#locked", "requires a token")
	b.waitFor("sessionStorage.setItem('token', " + quote(token) + "), document.dispatchEvent(new Event('prerenderingchange'))")
	b.want("!sessionStorage.getItem('token')")
	b.do(chromedp.Reload())
	b.wantLoggedOut("")
}

// A login after a failover stays at the page's own member if that has recovered. Otherwise, the next form says why.
func TestConsoleLoginAfterFailover(t *testing.T) {
	t.Parallel()
	s := consoleCluster(t, 3)
	token := adminToken(s.Procs[1])
	admin := s.Procs[1].As(token)
	admin.Put("k", "a stored value")
	admin.CreateToken("anonymous", `{"prefix":"public/","access":"read"}`)
	b := newTab(t, 1280, 800)
	failOver := func() {
		b.waitForLinks(2)
		s.Kill(1)
		b.waitForText("#notice", "This page now uses member")
	}
	b.open(s.Procs[1].URL + "/#login")
	failOver()
	s.Start(1)
	s.Procs[1].WaitForStatus(http.StatusOK, "GET", "/readyz", "")
	b.logIn(token)
	b.waitForText("#list .row", "a stored value")
	b.want("location.origin === " + quote(s.Procs[1].URL))

	b.waitFor("location.hash = 'login'")
	failOver()
	b.logIn(token)
	b.wantLoggedOut("Enter your token again")
	b.checkLegible()
	b.logIn("ptn_wrong_0")
	b.wantLoggedOut("This token does not work")
	b.logIn(token)
	b.waitForText("#list .row", "a stored value")
}

// If the browser stays on the page instead of opening another member's console, the next login is not lost.
func TestConsoleLoginAfterStaying(t *testing.T) {
	t.Parallel()
	s := consoleCluster(t, 3)
	token := adminToken(s.Procs[1])
	admin := s.Procs[1].As(token)
	admin.Put("k", "a stored value")
	admin.CreateToken("anonymous", `{"prefix":"public/","access":"read"}`)
	b := newTab(t, 1280, 800, `navigation.addEventListener('navigate', event => {
		if (event.destination.url.startsWith(location.origin)) return;
		event.preventDefault();
		window.hasStayed = true;
	})`)
	b.open(s.Procs[1].URL)
	b.waitForLinks(2)
	s.Kill(1)
	b.waitForText("#notice", "This page now uses member")
	b.click("#log-in", "Log in")
	b.waitFor("window.hasStayed")

	s.Start(1)
	s.Procs[1].WaitForStatus(http.StatusOK, "GET", "/readyz", "")
	b.eval("import('/ui/lib.js').then(lib => Object.assign(lib.currentMember, {id: 1, url: ''})), true")
	b.waitForText("#source", "member 1")
	b.click("#log-in", "Log in")
	b.logIn(token)
	b.waitForText("#list .row", "a stored value")
}

// The response to a request from before the login does not end it, even if it arrives while the page is reloading.
func TestConsoleLoginWithLateResponse(t *testing.T) {
	t.Parallel()
	const releaseOnReload = `const direct = fetch;
		const leaving = new Promise(resolve => addEventListener('beforeunload', resolve));
		window.fetch = async (url, options) => {
			const response = await direct(url, options);
			if (!url.endsWith('/v1/whoami') || options.headers.Authorization) return response;
			const text = await response.text();
			window.isHeld = true;
			await leaving;
			return Object.assign(response, {text: async () => text, json: async () => JSON.parse(text)});
		};`
	for _, name := range []string{"private", "public"} {
		t.Run(name, func(t *testing.T) {
			member := consoleCluster(t, 1).Procs[1]
			token := adminToken(member)
			member.As(token).Put("k", "a stored value")
			if name == "public" {
				member.As(token).CreateToken("anonymous", `{"prefix":"public/","access":"read"}`)
			}
			b := newTab(t, 1280, 800, releaseOnReload)
			b.open(member.URL + "/#login")
			b.waitFor("window.isHeld")
			b.logIn(token)
			b.waitFor("performance.getEntriesByType('navigation')[0].type === 'reload'")
			b.want("!!sessionStorage.getItem('token')")
			b.waitForText("#list .row", "a stored value")
		})
	}
}
