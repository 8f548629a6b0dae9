//go:build long

package console

import "testing"

// A vote is counted even if the voter's status arrives after the page has shown the winner.
func TestConsoleLateVote(t *testing.T) {
	t.Parallel()
	b := fakeConsole(t, "small", 1280, 800)
	b.waitForText("#source", "Live from")
	b.click("nav a", "Cluster")
	b.waitForText("#election", "member 2 became the leader in term 7")

	b.eval(`window.direct = fetch, window.dropped = 0, window.fetch = (url, options) =>
		url.endsWith('/v1/status?member=3') ? (dropped++, Promise.reject(new TypeError())) : direct(url, options), true`)
	b.waitFor("dropped > 0") // no earlier request for this status is still pending
	b.eval(`fetch('/v1/leader', {method: 'POST', body: '{"to":1}'}), true`)
	b.waitForText("#election", "Member 1 is the leader in term 8")
	b.waitForText("#election li:first-child", "Member 2 was the leader in term 7")
	b.waitFor(`document.querySelector('#election .boxes').ariaLabel === 'votes of 1, 2'`)

	b.eval("window.fetch = direct, true")
	b.waitForText("#election", "Member 3 votes for member 1 in term 8")
	b.waitFor(`document.querySelector('#election .boxes').ariaLabel === 'votes of 1, 2, 3'`)
}
