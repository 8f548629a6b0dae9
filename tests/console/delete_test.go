//go:build long

package console

import (
	"fmt"
	"net/http"
	"strings"
	"testing"

	"github.com/chromedp/chromedp/kb"
)

// A delete says what undo cannot bring back, is not confirmed by a repeated press, and offers to undo the rest.
func TestConsoleDeleteAndUndo(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("app/a", "first")
	member.Put("app/b", "second")
	member.Want(http.StatusCreated, "PUT", "/v1/kv/app/lock?ttl=1h", "")
	for i := range 5 {
		member.Put(fmt.Sprint("large/", i), strings.Repeat("v", 900_000))
	}
	b := newTab(t, 1280, 800, slowLink)
	b.open(member.URL)
	b.openFolder("large/")
	b.click("#ask button", "Delete")
	b.waitForText("#ask .warning", "too large to undo in the console")
	b.click("#ask button", "Cancel")

	b.openFolder("app/")
	b.click("#ask button", "Delete")
	b.waitForText("#ask .warning", "Undo cannot bring back 1 key that expires")
	b.press(kb.Enter)
	b.mouseClick("#ask button", "Delete 3 keys", 2)
	b.waitForUpdates()
	member.Get("app/a", "first")
	b.mouseClick("#ask button", "Delete 3 keys", 1)
	b.waitForText("#undone", "Deleted 3 keys under app/")
	b.click("#undone button", "Undo this delete")
	b.click("#ask button[value=Undo]", "")
	b.waitForText("#undone", "2 keys are back")

	b.eval("location.hash = 'keys/app/a'")
	b.focus("#value button", "Delete")
	b.press(kb.Enter)
	b.waitForText("#ask", "You can undo this")
	b.press(kb.Tab)
	b.press(kb.Enter)
	b.waitForText(".facts", "Deleted at revision")
	b.waitForText("#undone", "Deleted app/a")
	b.waitFor("document.activeElement.id === 'value'")
	b.click("#undone button", "Undo this delete")
	b.click("#ask button[value=Undo]", "")
	b.waitForText("#content", "first")

	b.click("#value button", "Delete")
	member.Want(http.StatusNoContent, "PUT", "/v1/kv/app/a?ttl=1h", "theirs")
	b.click("#ask button", "Delete")
	b.waitForText("#ask", "Nothing was deleted, because the key has changed")
	b.click("#ask button", "Cancel")
	b.waitForText("#content", "theirs")
	b.click("#value button", "Delete")
	b.waitForText("#ask .warning", "This key expires, so undo cannot bring it back")
}
