//go:build long

package console

import (
	"fmt"

	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/chromedp"

	"pontoon/tests/internal/harness"
)

// slowLink delays each response by 250 ms. It holds back the responses to the requests that match window.holds, as
// "METHOD URL", and counts the requests for the status.
const slowLink = `{
	const direct = fetch;
	window.held = [];
	window.updates = 0;
	window.fetch = async (url, options) => {
		let response = await direct(url, options);
		if (url.endsWith('/v1/status')) updates++;
		if (window.holds?.test((options?.method ?? 'GET') + ' ' + url)) {
			const released = new Promise(release => held.push(release));
			// Read the body now. On a busy machine, the request's timeout would end it before it is released.
			response = new Response(response.status === 204 ? null : await response.blob(), response);
			await released;
		}
		await new Promise(resolve => setTimeout(resolve, 250));
		return response;
	};
}`

// hold holds back the responses to the requests that match a regular expression. The page needs slowLink.
func (b *tab) hold(pattern string) {
	b.t.Helper()
	b.waitFor("window.holds = new RegExp(" + quote(pattern) + ")")
}

// release delivers the responses that were held back, and holds no more.
func (b *tab) release() {
	b.t.Helper()
	b.waitFor("window.holds = null, held.splice(0).forEach(release => release()), true")
}

// waitForUpdates waits until the page has had time to handle all responses so far. The page needs slowLink.
func (b *tab) waitForUpdates() {
	b.t.Helper()
	b.eval("updates = 0")
	b.waitFor("updates > 2")
}

// want checks once that an expression is true.
func (b *tab) want(js string) {
	b.t.Helper()
	if got := b.eval("!!(" + js + ")"); got != "true" {
		b.t.Errorf("%s is %s, want true", js, got)
	}
}

// wantNoText checks once that the page does not show text.
func (b *tab) wantNoText(text string) {
	b.t.Helper()
	b.want("!document.body.innerText.includes(" + quote(text) + ")")
}

// find returns an expression for the first visible, enabled element that matches and contains text.
func find(selector, text string) string {
	return fmt.Sprintf("[...document.querySelectorAll(%s)]"+
		".find(e => e.checkVisibility() && !e.disabled && e.innerText.includes(%s))", quote(selector), quote(text))
}

// focus focuses the element that find returns.
func (b *tab) focus(selector, text string) {
	b.t.Helper()
	b.waitFor("(e => e && (e.focus(), e === document.activeElement))(" + find(selector, text) + ")")
}

// selectOption selects the option of a menu that contains text.
func (b *tab) selectOption(selector, text string) {
	b.t.Helper()
	b.waitFor(fmt.Sprintf(`(option => option && (option.selected = true) &&
		option.parentElement.dispatchEvent(new Event('change', {bubbles: true})))(
		[...document.querySelector(%s).options].find(option => option.text.includes(%s)))`, quote(selector), quote(text)))
}

// mouseClick clicks in the middle of an element with the mouse. count is 2 for the second click of a double click.
func (b *tab) mouseClick(selector, text string, count int64) {
	b.t.Helper()
	b.clickAt(b.middleOf(selector, text), count)
}

// middleOf returns the coordinates of the middle of the element that find returns.
func (b *tab) middleOf(selector, text string) []float64 {
	b.t.Helper()
	b.waitFor("window.box = " + find(selector, text) + "?.getBoundingClientRect()")
	point, err := chromedp.Run(b.ctx, chromedp.Evaluate[[]float64]("[box.x + box.width / 2, box.y + box.height / 2]"))
	harness.Must(b.t, err)
	return point
}

// clickAt is like mouseClick, but clicks whatever is at a point.
func (b *tab) clickAt(point []float64, count int64) {
	b.t.Helper()
	for _, event := range []input.DispatchMouseEventParams{
		{Type: input.DispatchMouseEventTypeMousePressed},
		{Type: input.DispatchMouseEventTypeMouseReleased},
	} {
		event.X, event.Y = point[0], point[1]
		event.Button = input.MouseButtonLeft
		event.ClickCount = count
		_, err := chromedp.Call(b.ctx, input.DispatchMouseEvent, event)
		harness.Must(b.t, err)
	}
}
