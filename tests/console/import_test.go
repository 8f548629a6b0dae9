//go:build long

package console

import (
	"fmt"
	"net/http"
	"os"
	"strings"
	"testing"

	"github.com/chromedp/chromedp"

	"pontoon/tests/internal/harness"
)

// keepDownloads makes the page keep its latest download in window.download, instead of saving it.
const keepDownloads = `URL.createObjectURL = blob => { window.download = blob; return ''; };
	document.createElement = new Proxy(document.createElement, {apply(create, self, args) {
		const node = create.apply(self, args);
		if (args[0] === 'a') node.addEventListener('click', event => node.download && event.preventDefault());
		return node;
	}});`

// preview selects a file for an import. content is an expression for a string or a Blob.
func (b *tab) preview(content string) {
	b.t.Helper()
	b.previewFile("export.ndjson", content)
}

func (b *tab) previewFile(name, content string) {
	b.t.Helper()
	b.click("#import", "Import")
	b.waitForText("#ask", "Tokens and keys with leases are skipped")
	b.waitFor(`(files => {
		files.items.add(new File([` + content + `], ` + quote(name) + `));
		return document.querySelector('#ask input').files = files.files;
	})(new DataTransfer())`)
	b.click("#ask button", "Preview")
}

// exportOf returns an expression for a complete export with these lines.
func exportOf(lines ...string) string {
	return quote(fmt.Sprintf("%s\n"+`{"end":true,"items":%d,"revision":1}`, strings.Join(lines, "\n"), len(lines)))
}

// The console imports what it has exported, keeps the history, and can undo the import.
func TestConsoleImport(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	for _, v := range harness.AwkwardValues {
		member.Put("app/"+v.Name, v.Bytes)
	}
	member.Want(http.StatusCreated, http.MethodPut, "/v1/kv/app/lock?ttl=1h", "")
	b := newTab(t, 1280, 800, keepDownloads)
	b.open(member.URL)
	b.openFolder("app/")
	b.click("#ask button", "Export")
	b.waitFor("window.download")
	b.eval("window.download = null")
	b.click("#export", "Export")
	b.selectOption("#ask select", "All keys")
	b.click("#ask button", "Export")
	b.waitFor("window.download")
	member.Want(http.StatusOK, http.MethodDelete, "/v1/kv?prefix=app/", "")
	member.Put("app/empty", "newer")

	b.preview("window.download")
	b.waitForText("#undo-plan", "Overwrite 1 key. Create")
	b.waitForText("#undo-plan", "Skip 1 key with a lease")
	b.checkLegible()
	member.Get("app/empty", "newer")
	b.click("#ask button", "Import")
	b.waitForText("#undone", fmt.Sprintf("Imported %d keys", len(harness.AwkwardValues)))
	for _, v := range harness.AwkwardValues {
		member.WantValue("app/", v)
	}
	member.Want(http.StatusOK, http.MethodGet, "/v1/kv/app/empty?revision=2", "")

	b.click("#undone button", "Undo this import")
	b.click("#ask button[value=Undo]", "")
	b.waitForText("#undone", "were deleted")
	member.Get("app/empty", "newer")
	if left := len(member.Export("")); left != 1 {
		t.Errorf("%d keys are left after the undo, want 1", left)
	}
}

// An import writes nothing unless the file is complete, and the plan is atomic, deletes nothing and touches no lease.
func TestConsoleImportRefusals(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	member.Put("k", "old")
	const line = `{"key":"k","value":"new"}`
	var large []string
	for i := range 6 {
		large = append(large, fmt.Sprintf(`{"key":"large/%d","value":%q}`, i, strings.Repeat("v", 900_000)))
	}
	b := newTab(t, 1280, 800)
	b.open(member.URL)
	for want, content := range map[string]string{
		"Nothing was imported":                 quote(line + "\n"),
		"Nothing to import":                    exportOf(`{"key":"k","value":"old"}`),
		"never does. Use pontoon restore":      exportOf(`{"key":"k","delete":true}`),
		"one transaction. Use pontoon restore": exportOf(large...),
	} {
		b.preview(content)
		b.waitForText("#ask", want)
		b.waitFor(`document.querySelector('#ask').contains(document.activeElement)`)
		b.click("#ask .bar button:only-child", "Close")
	}
	member.Get("k", "old")

	b.preview(exportOf(line))
	b.waitForText("#undo-plan", "Overwrite 1 key")
	member.Want(http.StatusNoContent, http.MethodPut, "/v1/kv/k?ttl=1h", "theirs")
	b.click("#ask button", "Import")
	b.waitForText("#ask", "Not applied")
	member.Get("k", "theirs")
}

// Closing the dialog cancels the check, so its plan cannot replace that of another file.
func TestConsoleImportCanceled(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	b := newTab(t, 1280, 800, slowLink)
	b.open(member.URL)
	b.hold("dry_run")
	b.previewFile("a.ndjson", exportOf(`{"key":"from-a","value":""}`))
	b.waitFor("held.length === 1")
	b.click("#ask button", "Close")
	b.eval("window.holds = null")
	b.previewFile("b.ndjson", exportOf(`{"key":"from-b","value":""}`))
	b.waitForText("#undo-plan", "from-b")
	b.release()
	b.waitForUpdates()
	b.wantNoText("from-a")
	b.waitForText("#ask-title", "b.ndjson")
	b.click("#ask button", "Import")
	b.waitForText("#undone", "Imported 1 key from b.ndjson")
	b.want("!document.querySelector('#ask').open")
	member.Want(http.StatusNotFound, http.MethodGet, "/v1/kv/from-a", "")
}

// A file of another kind is not mistaken for a damaged export.
func TestConsoleImportOtherFile(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	b := newTab(t, 1280, 800)
	b.open(member.URL)
	for _, content := range []string{"{\n  \"color\": \"blue\"\n}\n", `{"color":"blue"}`, "color: blue", "a,b\n1,2\n"} {
		b.preview(quote(content))
		b.waitForText("#ask", "not an export")
		b.waitForText("#ask", "pontoon put")
		b.wantNoText("truncated")
		b.click("#ask button", "Close")
	}
}

// An import that fails for another reason does not blame the file.
func TestConsoleImportWithoutRights(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	token := createAdmin(member).CreateToken("web", `{"prefix":"app/","access":"write"}`)
	b := newTab(t, 1280, 800, useToken(token))
	b.open(member.URL)
	b.preview(exportOf(`{"key":"other","value":"v"}`))
	b.waitForText("#ask", "Nothing was imported: the token web lacks the right")
	b.wantNoText("must be a complete export")
}

// An import sends the file as it was previewed. A file that is empty or cannot be read is not blamed on the member.
func TestConsoleImportFromDisk(t *testing.T) {
	t.Parallel()
	member := consoleCluster(t, 1).Procs[1]
	dir := t.TempDir()
	b := newTab(t, 1280, 800)
	b.open(member.URL)
	selectFile := func(content string) string {
		path := harness.WriteFile(t, dir, "keys.ndjson", content)
		b.click("#import", "Import")
		b.waitForText("#ask", "Select an export")
		b.do(chromedp.SetUploadFiles("#ask input", []string{path}))
		return path
	}
	const export = `{"key":"k","value":"previewed"}` + "\n" + `{"end":true,"items":1,"revision":1}`

	selectFile("")
	b.click("#ask button", "Preview")
	b.waitForText("#ask", "the file is empty")
	b.click("#ask button", "Close")

	path := selectFile(export)
	b.waitFor("document.querySelector('#ask input').files[0].size")
	harness.Must(t, os.Remove(path))
	b.click("#ask button", "Preview")
	b.waitForText("#ask", "could not read the file")
	b.click("#ask button", "Close")

	selectFile(export)
	b.click("#ask button", "Preview")
	b.waitForText("#undo-plan", "previewed")
	harness.Must(t, os.Remove(path))
	b.click("#ask button", "Import")
	b.waitForText("#undone", "Imported 1 key")
	member.Get("k", "previewed")
}
