//go:build long

package console

import (
	"context"
	_ "embed"
	"encoding/json"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"sync"
	"testing"

	"github.com/chromedp/cdproto/emulation"
	"github.com/chromedp/cdproto/input"
	"github.com/chromedp/cdproto/page"
	"github.com/chromedp/chromedp"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

func TestMain(m *testing.M) {
	harness.Main(m)
	if chromium.stop != nil {
		chromium.stop()
	}
}

// chromium is one headless browser for all tests. The first test that needs it starts it.
var chromium struct {
	once sync.Once
	ctx  context.Context
	stop func()
	err  error
}

func startChromium() (context.Context, error) {
	c := &chromium
	c.once.Do(func() {
		path := ""
		for _, name := range []string{"chromium", "chromium-browser", "google-chrome", "google-chrome-stable"} {
			if path == "" {
				path, _ = exec.LookPath(name)
			}
		}
		if path == "" {
			c.err = errors.New("needs Chromium on the PATH, to test the console; Debian's package is chromium")
			return
		}
		options := append(chromedp.DefaultExecAllocatorOptions[:],
			chromedp.ExecPath(path),
			chromedp.DisableGPU,
			// Users' browsers have this cache, but most test drivers turn it off.
			chromedp.Flag("disable-back-forward-cache", false),
			// Each window would render parts of the browser's own interface, which takes more CPU time than the console.
			// Each test would also start a spare renderer.
			chromedp.Flag("disable-features", "SpareRendererForSitePerProcess,Translate,InitialWebUI,PreloadTopChromeWebUI,"+
				"WebUIOmniboxPopup,WebUIOmniboxAimPopup,WebUIOmniboxFullPopup,WebUIReloadButton"),
			// The browser must not access the internet in the background.
			chromedp.Flag("disable-quic", true),
			chromedp.Flag("disable-component-update", true),
		)
		if os.Geteuid() == 0 {
			options = append(options, chromedp.NoSandbox) // Chromium cannot use its sandbox as root
		}
		allocator, stopAllocator := chromedp.NewExecAllocator(context.Background(), options...)
		ctx, stop := chromedp.NewContext(allocator)
		c.ctx, c.stop = ctx, func() { stop(); stopAllocator() }
		if err := chromedp.Do(ctx); err != nil {
			c.err = fmt.Errorf("start %s: %w", path, err)
		}
	})
	return c.ctx, c.err
}

// tab is a page in its own window. Its methods wait until a busy machine has finished. An exception in a script of the
// page fails the test.
type tab struct {
	t   *testing.T
	ctx context.Context
}

// needChromium skips the test if no browser is installed. If pictures were requested, the test fails instead.
func needChromium(t *testing.T) {
	t.Helper()
	if _, err := startChromium(); err != nil && chromium.ctx == nil && *pictureDir == "" {
		t.Skip(err)
	} else if err != nil {
		t.Fatal(err)
	}
}

// defineMemberError lets scripts fake a member's error. Without these fields, the page would take it for a proxy's.
const defineMemberError = `window.memberError = (status, fields) =>
	Response.json({code: 'test', outcome: 'not_applied', ...fields}, {status})`

// newTab opens an empty window. On each page that it opens, scripts run before the page's own.
func newTab(t *testing.T, width, height int64, scripts ...string) *tab {
	t.Helper()
	needChromium(t)
	ctx, cancel := chromedp.NewContext(chromium.ctx, chromedp.WithNewBrowserContext())
	b := &tab{t: t, ctx: ctx}
	messages := chromedp.Console(ctx)
	var log strings.Builder
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		for m, err := range messages {
			if err != nil {
				return
			}
			fmt.Fprintln(&log, m)
			if m.IsException() || strings.Contains(m.Text, "Content Security Policy") {
				t.Errorf("error in the page: %v", m)
			}
		}
	}()
	t.Cleanup(func() {
		text := b.eval("document.body.innerText")
		cancel()
		<-ended
		if t.Failed() {
			t.Logf("text of the page:\n%s\nits console:\n%s", text, harness.Tail(log.String(), 20))
		}
	})
	b.do(chromedp.EmulateViewport(width, height))
	for _, s := range append([]string{defineMemberError}, scripts...) {
		params := page.AddScriptToEvaluateOnNewDocumentParams{Source: s}
		_, err := chromedp.Call(ctx, page.AddScriptToEvaluateOnNewDocument, params)
		harness.Must(t, err)
	}
	return b
}

func (b *tab) do(steps ...chromedp.Action[chromedp.Void]) {
	b.t.Helper()
	harness.Must(b.t, chromedp.Do(b.ctx, steps...))
}

func (b *tab) open(url string) {
	b.t.Helper()
	b.do(chromedp.Navigate(url))
}

// scheme sets the system's color scheme: light or dark.
func (b *tab) scheme(name string) {
	b.t.Helper()
	params := emulation.SetEmulatedMediaParams{
		Features: []*emulation.MediaFeature{{Name: "prefers-color-scheme", Value: name}},
	}
	_, err := chromedp.Call(b.ctx, emulation.SetEmulatedMedia, params)
	harness.Must(b.t, err)
}

// The screen of a small phone, in CSS pixels.
const phoneWidth, phoneHeight = 360, 640

//go:embed testdata/legible.js
var legibleScript string

// checkLegible checks that the page fits the width of its window, that no texts run together, and that they have
// enough contrast in both color schemes. It leaves the page in the light one.
func (b *tab) checkLegible() {
	b.t.Helper()
	for _, scheme := range []string{"dark", "light"} {
		b.scheme(scheme)
		if problems := b.eval(legibleScript); problems != "" {
			b.t.Errorf("in the %s color scheme:\n%s", scheme, problems)
		}
	}
}

// eval returns the value of an expression as text.
func (b *tab) eval(js string) string {
	value, err := chromedp.Run(b.ctx, chromedp.Evaluate[any](js))
	if err != nil {
		return err.Error()
	}
	return fmt.Sprint(value)
}

// waitFor waits until an expression is true.
func (b *tab) waitFor(js string) {
	b.t.Helper()
	poll.Until(b.t, js, func() bool { return b.eval("!!("+js+")") == "true" })
}

// waitForText waits until the text of a visible element that matches contains text.
func (b *tab) waitForText(selector, text string) {
	b.t.Helper()
	b.waitFor(fmt.Sprintf("[...document.querySelectorAll(%s)]"+
		".some(e => e.checkVisibility() && e.innerText.includes(%s))", quote(selector), quote(text)))
}

// shortcut presses and releases a key like a user. Unlike press, it types no letter if the page handles the key.
func (b *tab) shortcut(key string) {
	b.t.Helper()
	for _, event := range []input.DispatchKeyEventParams{
		{Type: input.DispatchKeyEventTypeKeyDown, Key: key, Text: key},
		{Type: input.DispatchKeyEventTypeKeyUp, Key: key},
	} {
		_, err := chromedp.Call(b.ctx, input.DispatchKeyEvent, event)
		harness.Must(b.t, err)
	}
}

// press types keys into the focused element.
func (b *tab) press(keys string, modifiers ...chromedp.Modifier) {
	b.t.Helper()
	b.do(chromedp.KeyEvent(keys, chromedp.KeyModifiers(modifiers...)))
}

// click clicks the first visible element that matches and contains text.
func (b *tab) click(selector, text string) {
	b.t.Helper()
	b.waitFor(fmt.Sprintf("(e => e && (e.click(), true))([...document.querySelectorAll(%s)]"+
		".find(e => e.checkVisibility() && !e.disabled && e.innerText.includes(%s)))", quote(selector), quote(text)))
}

// fill replaces the text of a field.
func (b *tab) fill(selector, text string) {
	b.t.Helper()
	b.waitFor(fmt.Sprintf("(e => e && (e.focus(), e.select(), true))(document.querySelector(%s))", quote(selector)))
	b.do(chromedp.KeyEvent(text))
}

// quote returns s as a JavaScript string.
func quote(s string) string {
	text, _ := json.Marshal(s) // never fails for a string
	return string(text)
}
