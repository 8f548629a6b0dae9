//go:build long

package console

import (
	"fmt"
	"net/http"
	"net/url"
	"testing"

	"github.com/chromedp/chromedp/kb"

	"pontoon/api"
	"pontoon/internal/testing/proxytest"
	"pontoon/tests/internal/harness"
)

// The page reads and writes the key that it shows, although a proxy cleans paths.
func TestConsoleKeysThroughProxy(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("shop/database", "unrelated")
	b := newTab(t, 1280, 800)
	proxy := proxytest.New(t, member.URL)
	for i, key := range []string{"/shop/database", "shop//database", "shop/./database", "..", "shop/a b"} {
		value := fmt.Sprint("value-", i)
		member.Want(http.StatusCreated, "PUT", api.KeyTarget(key, nil), value)
		b.open(proxy.URL + "/#keys/" + url.PathEscape(key))
		b.waitForText("#content", value)
		b.click("#value button", "Edit")
		b.fill("#edit-value", "edited")
		b.click("#editor button", "Save")
		b.waitForText("#content", "edited")
		b.waitForText(".history", value)
		if got := member.Want(http.StatusOK, "GET", api.KeyTarget(key, nil), "").Body; got != "edited" {
			t.Errorf("the key %q has the value %q, want the edited one", key, got)
		}
	}
	member.Get("shop/database", "unrelated")
}

// A proxy's own response is neither a success nor a member's refusal.
func TestConsoleIgnoresProxyResponses(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("k", "old")
	proxy := proxytest.New(t, member.URL)
	b := newTab(t, 1280, 800)
	b.open(proxy.URL + "/#keys/k")
	b.waitForText("#content", "old")

	for _, page := range proxytest.Pages {
		proxy.Respond(&page)
		b.eval(`window.errors = null; import('/ui/lib.js').then(async ({sendRequest}) => {
			const describe = request => request.then(() => 'success', error => error.silent && error.message);
			window.errors = await Promise.all([
				describe(sendRequest('/v1/kv/k', {url: '', method: 'PUT', body: 'new'})),
				describe(sendRequest('/v1/watch', {url: ''})),
			]);
		})`)
		b.waitFor("window.errors")
		b.want(fmt.Sprintf("errors.every(text => /status %d; check the proxy/.test(text))", page.Status))
	}

	proxy.Respond(nil)
	member.Put("k", "new")
	b.waitForText("#content", "new")
}

// A list or a watch from another cluster is not applied to the page's data, even if the status has not revealed it.
func TestConsoleListsAgainInOtherCluster(t *testing.T) {
	t.Parallel()
	first := consoleCluster(t, 1).Procs[1]
	second := harness.StartCluster(t, 1).Procs[1]
	first.Put("old-key", "")
	for range 5 { // so that a watch could resume
		second.Put("new-key", "")
	}
	const keepFirstStatus = `const direct = fetch;
		const answers = new Map();
		window.fetch = async (url, options) => {
			if (!/v1\/(status|members)/.test(url)) return direct(url, options);
			if (!answers.has(url)) answers.set(url, await direct(url, options));
			return answers.get(url).clone();
		};`
	proxy := proxytest.New(t, first.URL)
	b := newTab(t, 1280, 800, keepFirstStatus)
	b.open(proxy.URL)
	b.waitForText("#list .row", "old-key")
	b.waitForText("#source", "Live")

	proxy.Forward(second.URL)
	b.waitForText("#list .row", "new-key")
	b.wantNoText("old-key")
}

// Browsers resolve dots in a path, so this name needs the query even without a proxy.
func TestConsoleRevokesTokenNamedLikeDirectory(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	token := adminToken(member)
	admin := member.As(token)
	admin.CreateToken("..", allKeys)
	b := newTab(t, 1280, 800)
	b.open(member.URL + "/#cluster")
	b.logIn(token)
	b.click("#changes button", "Tokens")
	b.focus("#tokens li:first-child button", "Revoke")
	b.press(kb.Enter)
	b.click("#ask button", "Revoke")
	admin.WaitForStatus(http.StatusNotFound, "GET", api.TokenTarget(".."), "")
}
