//go:build long

package console

import (
	"fmt"
	"testing"
)

// checkDialogButtons checks that the user can click the buttons at the end of the open dialog without scrolling.
func (b *tab) checkDialogButtons(want string) {
	b.t.Helper()
	got := b.eval(`[...document.querySelectorAll('dialog[open] .bar:last-child button')].filter(button => {
		const {left, width, top, bottom} = button.getBoundingClientRect();
		return [top + 1, bottom - 1].every(y => document.elementFromPoint(left + width / 2, y) === button);
	}).map(button => button.innerText).join(', ')`)
	if got != want {
		b.t.Errorf("the visible buttons are %q, want %q", got, want)
	}
}

// The buttons of a dialog are visible on a laptop and on a phone, however long its content is.
func TestConsoleLongDialogs(t *testing.T) {
	t.Parallel()
	for _, screen := range []struct{ width, height int64 }{{1366, 768}, {390, 844}, {phoneWidth, phoneHeight}} {
		t.Run(fmt.Sprint(screen.width, "x", screen.height), func(t *testing.T) {
			t.Parallel()
			b := fakeConsole(t, "small", screen.width, screen.height)
			b.waitForText("#source", "Live from")
			b.click("#help-open", "?")
			b.waitForText("#languages", "Python")
			b.checkDialogButtons("Close")
			b.click("#languages button", "Python")
			b.waitForText("#run", "pontoon.py")
			b.checkDialogButtons("Close")
			b.click("#help button", "Close")

			// All other dialogs are created by ask. Long keys or a large undo plan can make them taller than any screen.
			b.eval(`import('/ui/dialog.js').then(({ask}) => ask('A long plan', ['key '.repeat(2000)], 'Undo')), true`)
			b.waitForText("#ask", "A long plan")
			b.eval("document.querySelector('#ask').scrollTop = 0")
			b.checkDialogButtons("Undo, Cancel")
			b.checkLegible()
		})
	}
}

// Browsers fire a dialog's close event asynchronously. A late event must not dismiss a dialog that has opened since.
func TestConsoleReopensDialog(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("k", "good")
	member.Put("k", "a mistake")
	b := newTab(t, 1280, 800)
	b.open(member.URL + "/#keys/k")
	b.click("#undo", "Undo changes")
	b.waitForText("#undo-plan", "Overwrite 1 key")
	b.waitFor(`(dialog => {
		dialog.addEventListener('close', () => { window.closeWasReported = true; });
		dialog.close();
		document.querySelector('#undo').click();
		return true;
	})(document.querySelector('#ask'))`)
	b.waitFor("window.closeWasReported")
	b.click("#ask button", "Undo")
	b.waitForText("#content", "good")
}
