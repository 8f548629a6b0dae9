package cli

import (
	"encoding/base64"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pontoon/internal/testing/clitest"
)

func TestApplyInWorkTree(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	repo := t.TempDir()
	if out, err := exec.Command("git", "init", repo).CombinedOutput(); err != nil {
		t.Fatalf("git init: %v\n%s", err, out)
	}
	writeFiles(t, repo, map[string]string{".gitignore": "*.key", "c/a": "1", "c/x.key": "1", "c/d/y.key": "1"})
	source := " " + clitest.OneWord(filepath.Join(repo, "c")) + " --prefix p/ --delete"

	u.Succeed("put p/x.key 1 --ttl 1h", "put p/obsolete 1")
	u.Run("diff"+source, "^left out 2 files that Git ignores")
	u.Run("apply"+source+" --yes", "^left out 2 files .*Changed 2 keys")
	u.Succeed("put p/d/y.key generated")
	u.Run("diff"+source, `"p/d/y.key" exists`)
	u.Run("apply"+source+" --yes", `"p/d/y.key" exists`)
	u.Run("get p/d/y.key", "^generated")
	u.Run("diff"+source+" --no-git --names-only", "overwrite  p/d/y.key")

	u.Succeed("del p/d/y.key")
	writeFiles(t, repo, map[string]string{".gitattributes": "* text=auto", "c/a": "1\r\n2\r\n"})
	u.Run("diff"+source, `replaced CRLF with LF, as git add would, in 1 uncommitted file, such as "p/a".*\n\+1\n\+2\n`)
}

// As in a shell, .. after a link is the parent of the link's target.
func TestSourceBesideLinkTarget(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	dir := t.TempDir()
	writeFiles(t, dir, map[string]string{"releases/1/x": "", "releases/c/a": "right", "c/a": "wrong"})
	if err := os.Symlink("releases/1", filepath.Join(dir, "current")); err != nil {
		t.Fatal(err)
	}
	u.Succeed("apply " + clitest.OneWord(dir+"/current/../c") + " --prefix p/ --yes")
	u.Run("get p/a", "^right")
}

func TestFromPrefix(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	dir := t.TempDir()
	link := filepath.Join(dir, "link")
	if err := os.Symlink("backup", link); err != nil {
		t.Fatal(err)
	}
	u.Succeed("put staging/db on", "put staging/db/host 2", "put prod/old 1", "backup "+clitest.OneWord(filepath.Join(dir, "backup")))

	apply := "apply " + clitest.OneWord(link) + " --delete --yes --prefix "
	u.Run(apply+"new/", "name it with --from-prefix")
	u.Run(apply+"prod/ --from-prefix staging", "must end in a slash")
	u.Run(apply+"prod/ --from-prefix typo/", `no key without a lease under "typo/"`)
	u.Run("diff "+clitest.OneWord(dir)+" --prefix prod/ --from-prefix staging/", "selects keys in a file")
	u.Run(apply+"prod/ --from-prefix staging/", "Changed 3 keys")
	u.Run("ls --values", "^prod/db\ton\nprod/db/host\t2\nstaging/db\ton\nstaging/db/host\t2\n <nil>")
}

// The error for a large source names restore only if that command can load it.
func TestLargeImport(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	dir := t.TempDir()
	value := strings.Repeat("v", 900_000)
	var pairs []string
	for i := 5; i > 0; i-- {
		pairs = append(pairs, fmt.Sprintf(`{"key":"p/%d","flags":0,"value":%q}`, i, base64.StdEncoding.EncodeToString([]byte(value))))
		writeFiles(t, dir, map[string]string{fmt.Sprint(i): value})
	}
	consul := "[" + strings.Join(pairs, ",") + "]"

	u.RunWith(strings.NewReader(consul), "restore - --prefix p/ --yes", "5 keys are back")
	u.RunWith(strings.NewReader(consul), "diff - --prefix p/ --delete", "No keys differ")
	u.Succeed("del --prefix p/")
	for args, want := range map[string]bool{"-": true, "- --from-prefix p/": false, clitest.OneWord(dir): false} {
		var out strings.Builder
		root := Root("", &out)
		root.SetArgs(clitest.Words("apply --yes --prefix p/ --endpoints " + u.Endpoint + " " + args))
		root.SetIn(strings.NewReader(consul))
		got := fmt.Sprint(root.ExecuteContext(t.Context()))
		if !strings.Contains(got, "too large") || strings.Contains(got, "pontoon restore") != want {
			t.Errorf("apply %s: got %q, want an error that names restore: %t", args, got, want)
		}
	}
}

func TestRestoreFromOtherStores(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	const consul = `[{"key":"top","flags":7,"value":"MQ=="},{"key":"app/","flags":0,"value":""},` +
		`{"key":"app/a","flags":0,"value":"MQ=="},{"key":"app/lock","flags":3304740253564472344,"value":""}]`
	dir := t.TempDir()
	writeFiles(t, dir, map[string]string{"etcd.json": `{"header":{},"kvs":[{"key":"dG9w","value":"Mg=="}],"count":1}`})
	etcd := clitest.OneWord(filepath.Join(dir, "etcd.json"))

	u.RunWith(strings.NewReader(consul[:len(consul)-1]), "restore -", "incomplete")
	const twice = `[{"key":"a","flags":0,"value":""},{"key":"a","flags":0,"value":"","namespace":"b"}]`
	u.RunWith(strings.NewReader(twice), "restore -", `"a" twice`)
	u.RunWith(strings.NewReader(consul), "restore -", "flags of 1 key.*1 folder.*1 key with a lease.*2 keys restored")
	u.Run("ls --values", "^app/a\t1\ntop\t1\n <nil>")

	// In a store that is in use, the import needs a confirmation, and can be undone.
	u.RunWith(strings.NewReader("n\n"), "restore "+etcd, "overwrite +1 key +top.*not confirmed")
	u.Succeed("restore " + etcd + " --yes")
	u.Run("restore "+etcd+" --yes", "already match.*<nil>")
	u.Run("ls --values", "^app/a\t1\ntop\t2\n <nil>")
	u.Succeed("undo top --yes")
	u.Run("get top", "^1 <nil>")
}

func TestFinalLineBreak(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	u.Succeed("put p/url old")
	source := directory(t, map[string]string{"url": "new\n", "a": "1\n", "b": "2\r\n", "text": "1\n2\n"})
	for _, command := range []string{"diff", "diff --names-only", "apply", "apply --yes", "apply --yes --if-revision 2"} {
		got := exits(u, 1, command+source)
		if !strings.Contains(got, `"p/url"`) || !strings.Contains(got, "--trim-line-break;") || !strings.Contains(got, "-break=false") {
			t.Errorf("%s does not name the key and both choices:\n%s", command, got)
		}
	}

	guard := review(u, source+" --trim-line-break")
	exits(u, 4, "apply --yes"+source+guard)
	exits(u, 0, "apply --yes --trim-line-break"+source+guard)
	u.Run("ls --values", `^p/a\t1\np/b\t2\np/text\t"1\\n2\\n"\np/url\tnew\n <nil>`)

	// The guard shows that the reviewer has chosen. Afterward, there is nothing to choose.
	exits(u, 0, "apply --yes"+source+review(u, source+" --trim-line-break=false"))
	u.Run("get p/url", "^new\n <nil>")
	u.Run("diff"+source, "^No keys differ")
}

func TestNewKeysWithLineBreaks(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	source := directory(t, map[string]string{"a": "1\n", "b": "2\r\n", "c": "3", "text": "1\n2\n"})
	const remark = `2 new one-line values end in a line break, such as "p/a"`
	for flags, want := range map[string]int{"": 1, " --names-only": 1, " --json": 1, " --trim-line-break": 0, " --trim-line-break=false": 0} {
		if got := exits(u, 4, "diff"+source+flags); strings.Count(got, remark) != want {
			t.Errorf("diff%s prints this, want the remark %d times:\n%s", flags, want, got)
		}
	}
	exits(u, 0, "apply --yes"+source)
	u.Run("get p/b", "^2\r\n <nil>")

	// An export is copied as it is.
	u.Succeed("put q/a 1")
	u.RunWith(strings.NewReader(exits(u, 0, "export --prefix p/")), "apply - --from-prefix p/ --prefix q/ --yes", "Changed 4 keys")
	u.Run("get q/a", "^1\n <nil>")
}

func TestFinalLineBreakOnALaterPage(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	var export strings.Builder
	for i := range storedPageKeys {
		fmt.Fprintf(&export, `{"key":"p/%d","value":""}`+"\n", i)
	}
	fmt.Fprintf(&export, `{"end":true,"items":%d,"revision":1}`+"\n", storedPageKeys)
	u.RunWith(strings.NewReader(export.String()), "apply - --prefix p/ --yes", "Changed.*<nil>")
	u.Succeed("put p/url old")
	u.Run("diff"+directory(t, map[string]string{"url": "new\n"}), "would gain a final line break")
}
