//go:build long

package console

import (
	"fmt"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"
	"github.com/chromedp/chromedp/kb"
)

func TestConsoleBrokenJSON(t *testing.T) {
	t.Parallel()
	const valid, broken = `{"a":1,"b":2}`, `{"a": 1, "b": 2,}`
	member := consoleCluster(t, 1).Procs[1]
	member.Put("config", valid)
	b := newTab(t, 1280, 800)
	b.open(member.URL + "/#keys/config")
	answer := func(button string) {
		t.Helper()
		b.waitForText("#ask .warning", "position 16")
		b.checkDialogButtons("Keep editing, Save anyway")
		member.Get("config", valid)
		b.click("#ask button", button)
	}

	b.click("#value button", "Edit")
	b.fill("#edit-value", broken)
	b.press(kb.Enter, chromedp.ModifierCtrl)
	answer("Keep editing")
	b.waitFor("document.activeElement.value === " + quote(broken))
	b.click("#editor button", "Save")
	answer("Save anyway")
	b.waitForText("#content", broken)
	member.Get("config", broken)

	// An undo or a restored version can also break the value.
	member.Put("config", valid)
	b.waitForText(".facts", "written 3 times")
	b.click("#undo", "Undo changes")
	b.waitForText("#undo-plan .warning", "config will no longer be valid JSON")
	b.click("#ask button", "Cancel")
	b.click(".history button", "Restore")
	b.click("#editor button", "Save")
	answer("Keep editing")
	b.click("#editor button", "Cancel")

	// After a conflict, the value that is overwritten counts, not the one that was edited.
	b.click("button", "New key")
	b.fill("#edit-key", "config")
	b.fill("#edit-value", broken)
	b.click("#editor button", "Save")
	b.click("#conflict button", "Overwrite theirs")
	answer("Save anyway")
	b.waitForText("#content", broken)
}

func TestConsoleBinaryValues(t *testing.T) {
	t.Parallel()
	const html = "<img src=x>"
	const pod = "k8s\x00\n\t\n\x02v1\x12\x03Pod\x12\x0b" + html + "\x1a\x07Zürich\x12\n"
	member := consoleCluster(t, 1).Procs[1]
	member.Put("pod", "text")
	b := newTab(t, 1280, 800)
	b.open(member.URL + "/#keys/pod")
	b.waitForText("#value button", "Edit")

	member.Put("pod", pod+"nginx:1.26") // binary, although it is valid UTF-8
	b.waitForText("#content", "k8s\nPod\n"+html+"\nZürich\nnginx:1.26")
	b.waitForText("#value", "Not plain text")
	b.shortcut("e")
	if b.eval("!document.querySelector('#editor, main img') && !"+find(".history button", "Restore")) != "true" {
		t.Error("a binary value can be edited, or was interpreted as HTML")
	}

	member.Put("pod", pod+"nginx:1.26\xff")
	member.Put("pod", pod+"nginx:1.27\xff")
	b.waitForText(".facts", "written 4 times")
	b.click(".history li:nth-child(1) button", "Show strings")
	b.click(".history li:nth-child(2) button", "Show strings")
	b.waitForText(".history", "only unreadable bytes differ")
	b.waitForText(".history ins", "nginx:1.27")
	b.click(".formats label", "Hex")
	b.waitForText("#content", "6b 38 73 00")

	b.click("#undo", "Undo changes")
	b.click("#undo-plan button", "Show strings")
	b.waitForText("#undo-plan del", "nginx:1.27")
	b.waitForText("#undo-plan ins", "nginx:1.26")
	b.click("#ask button", "Undo")
	b.waitForText(".facts", "written 5 times")
	member.Get("pod", pod+"nginx:1.26\xff")
}

func TestConsoleDifferences(t *testing.T) {
	t.Parallel()
	b := fakeConsole(t, "small", 1280, 800)
	b.eval(`import('/ui/formats.js').then(formats => window.diff = (before, after) => {
		const view = document.createElement('div');
		view.append(...formats.diff(before, after));
		if (view.lastChild.textContent !== 'Show strings') return [...view.children];
		view.lastChild.click();
		return [...view.children].slice(1);
	}), true`)
	b.waitFor("window.diff")
	for _, row := range []struct{ before, after, want string }{ // the values are JavaScript expressions
		{`'{"a":1}'`, `'{ "a" : 1 }'`, "Only the formatting differs"},
		{`'{"a":1}'`, `'{"a":1,"b":2}'`, `{|  "a": 1|+  "b": 2|}`},
		{`'{"a":1,"b":2}'`, `'{\n  "a": 1\n  "b": 2\n}'`, `{|-"a": 1,|+"a": 1|"b": 2|}`},
		{`'{"a":"x","b":2}'`, `'{\n  "a": "x,\n  "b": 2\n}'`, `{|-"a": "x",|+"a": "x,|"b": 2|}`},
		{`'{"a":1}'`, `'one, two'`, `-{"a":1}|+one, two`},
		{`'a\n' + 'x\n'.repeat(5e4) + 'b'`, `'c\n' + 'x\n'.repeat(5e4) + 'd'`, "-a|+c|x|x|x|⋯|x|x|x|-b|+d"},
		{`'a:\n 0\nb:\n 1\n 2\n 3\n 4\n on'`, `'a:\n 0\nb:\n 1\n 2\n 3\n 4\n off'`, "⋯|b:|⋯| 2| 3| 4|- on|+ off"},
		{`'a b\r'`, `'a\u00a0b'`, `-a b\u{d}|+a\u{a0}b`},
		{`'\0abc'`, `'\0abc'`, "Written again with the same value"},
		{`'abc\0'.repeat(1e3) + 'old'`, `'abc\0'.repeat(1e3) + 'new'`,
			"⋯|abc|abc|abc|-old|+new|Binary: only the readable strings are shown"},
		{`'abc\0'.repeat(1e5)`, `'abc\0'.repeat(2e5)`, "Binary: only the strings in the first 64 KiB are compared"},
	} {
		js := fmt.Sprintf("diff({value: %s}, {value: %s})"+
			".map(e => ({DEL: '-', INS: '+'}[e.tagName] ?? '') + e.textContent).join('|')", row.before, row.after)
		if got := b.eval(js); got != row.want {
			t.Errorf("%s to %s: got %q, want %q", row.before, row.after, got, row.want)
		}
	}
	b.want(`diff(null, {value: '\0'})[0].textContent === 'binary, 1 B'`)
	b.want(`diff(...['old', 'new'].map(word => ({value: 'x'.repeat(999) + word + 'x'.repeat(999)})))
		.map(e => e.querySelector('mark').textContent + e.textContent.length).join() === 'old2001,new2001'`)
}

// A long list of differences shows both kinds of lines, and can be expanded. The JSON tab copies the stored text.
func TestConsoleLongDifferences(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("k", strings.Repeat("old\n", 15))
	member.Put("k", strings.Repeat("new\n", 15))
	member.Put("json", `{"a":1}`)
	b := newTab(t, 1280, 800, "navigator.clipboard.writeText = async text => { window.copied = text; }")
	b.open(member.URL + "/#keys/k")
	const counts = "['del', 'ins'].map(tag => document.querySelectorAll('.history li:first-child ' + tag).length).join()"
	b.waitFor(counts + " === '6,6'")
	b.click(".history button", "Show 18 more lines")
	b.waitFor(counts + " === '15,15'")

	b.clickRow("json")
	b.waitForText("#content", `"a": 1`)
	b.click("#value button", "Copy")
	b.waitFor(`window.copied === '{"a":1}'`)
}
