package cli

import (
	"encoding/base64"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
)

func TestApplyInWorkTree(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	repo := t.TempDir()
	if out, err := exec.Command("git", "init", repo).CombinedOutput(); err != nil {
		t.Fatalf("git init: %v\n%s", err, out)
	}
	writeFiles(t, repo, map[string]string{".gitignore": "*.key", "c/a": "1", "c/x.key": "1", "c/d/y.key": "1"})
	source := " " + oneWord(filepath.Join(repo, "c")) + " --prefix p/ --delete"

	u.succeed("put p/x.key 1 --ttl 1h", "put p/obsolete 1")
	u.run("diff"+source, "^left out 2 files that Git ignores")
	u.run("apply"+source+" --yes", "^left out 2 files .*Changed 2 keys")
	u.succeed("put p/d/y.key generated")
	u.run("diff"+source, `"p/d/y.key" exists`)
	u.run("apply"+source+" --yes", `"p/d/y.key" exists`)
	u.run("get p/d/y.key", "^generated")
	u.run("diff"+source+" --no-git --names-only", "overwrite  p/d/y.key")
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
	u.succeed("apply " + oneWord(dir+"/current/../c") + " --prefix p/ --yes")
	u.run("get p/a", "^right")
}

func TestFromPrefix(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	dir := t.TempDir()
	link := filepath.Join(dir, "link")
	if err := os.Symlink("backup", link); err != nil {
		t.Fatal(err)
	}
	u.succeed("put staging/db on", "put staging/db/host 2", "put prod/old 1", "backup "+oneWord(filepath.Join(dir, "backup")))

	apply := "apply " + oneWord(link) + " --delete --yes --prefix "
	u.run(apply+"new/", "name it with --from-prefix")
	u.run(apply+"prod/ --from-prefix staging", "must end in a slash")
	u.run(apply+"prod/ --from-prefix typo/", `no key without a lease under "typo/"`)
	u.run("diff "+oneWord(dir)+" --prefix prod/ --from-prefix staging/", "selects keys in a file")
	u.run(apply+"prod/ --from-prefix staging/", "Changed 3 keys")
	u.run("ls --values", "^prod/db\ton\nprod/db/host\t2\nstaging/db\ton\nstaging/db/host\t2\n <nil>")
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

	u.runWith(strings.NewReader(consul), "restore - --prefix p/ --yes", "5 keys are back")
	u.runWith(strings.NewReader(consul), "diff - --prefix p/ --delete", "No keys differ")
	u.succeed("del --prefix p/")
	for args, want := range map[string]bool{"-": true, "- --from-prefix p/": false, oneWord(dir): false} {
		var out strings.Builder
		root := commands("", &out)
		root.SetArgs(words("apply --yes --prefix p/ --endpoints " + u.endpoint + " " + args))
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
	etcd := oneWord(filepath.Join(dir, "etcd.json"))

	u.runWith(strings.NewReader(consul[:len(consul)-1]), "restore -", "incomplete")
	const twice = `[{"key":"a","flags":0,"value":""},{"key":"a","flags":0,"value":"","namespace":"b"}]`
	u.runWith(strings.NewReader(twice), "restore -", `"a" twice`)
	u.runWith(strings.NewReader(consul), "restore -", "flags of 1 key.*1 folder.*1 key with a lease.*2 keys restored")
	u.run("ls --values", "^app/a\t1\ntop\t1\n <nil>")

	// In a store that is in use, the import needs a confirmation, and can be undone.
	u.runWith(strings.NewReader("n\n"), "restore "+etcd, "overwrite +1 key +top.*not confirmed")
	u.succeed("restore " + etcd + " --yes")
	u.run("restore "+etcd+" --yes", "already match.*<nil>")
	u.run("ls --values", "^app/a\t1\ntop\t2\n <nil>")
	u.succeed("undo top --yes")
	u.run("get top", "^1 <nil>")
}
