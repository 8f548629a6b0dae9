package cli

import (
	"crypto/sha256"
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"pontoon/client"
	"pontoon/internal/testing/clitest"
	"pontoon/pontoontest"
)

// writeFiles writes the files into dir.
func writeFiles(t *testing.T, dir string, files map[string]string) {
	t.Helper()
	for name, value := range files {
		name = filepath.Join(dir, name)
		if err := os.MkdirAll(filepath.Dir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := os.WriteFile(name, []byte(value), 0o600); err != nil {
			t.Fatal(err)
		}
	}
}

func TestDiffAndApply(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	u.Succeed("put prod/host old", "put prod/obsolete x", "put prod/lock me --ttl 1h")
	dir := t.TempDir()
	writeFiles(t, dir, map[string]string{"host": "new\n", "empty": "", "logo": "\x89\x00", "title\x1b": "\x1b[2J\u202e\r\n"})
	source := " " + clitest.OneWord(dir) + " --prefix prod/ --delete --trim-line-break=false"

	code, stdout, stderr := runCommand(t, append(clitest.Words("diff"+source), "--endpoints", u.Endpoint)...)
	want := `--- /dev/null
+++ prod/empty
--- prod/host
+++ prod/host
@@ -1,1 +1,1 @@
-old
\ No newline at end of file
+new
--- /dev/null
+++ prod/logo	(binary)
@@ -0,0 +1,1 @@
+binary value of 2 bytes, SHA-256 SUM
--- prod/obsolete
+++ /dev/null
@@ -1,1 +0,0 @@
-x
\ No newline at end of file
--- /dev/null
+++ "prod/title\x1b"
@@ -0,0 +1,1 @@
+⟨\x1b⟩[2J⟨\u202e⟩⟨\r⟩
5 keys would change. To apply only what you see here, use --if-revision GUARD
`
	want = strings.Replace(want, "SUM", fmt.Sprintf("%x", sha256.Sum256([]byte("\x89\x00"))), 1)
	stdout = regexp.MustCompile(`4-[0-9a-f]{24}`).ReplaceAllString(stdout, "GUARD")
	if code != 4 || stdout != want || stderr != "" {
		t.Errorf("diff: exit code %d, %q and\n%s\nwant 4 and\n%s", code, stderr, stdout, want)
	}

	u.Run("apply "+clitest.OneWord(dir)+" --yes", "--prefix is required")
	u.Run("apply "+clitest.OneWord(dir)+" --prefix prod --yes", "must end in a slash")
	u.Run("apply"+source+" --if-revision 0 --yes", "must be at least 1")
	u.Run("apply"+source+" --if-revision 2 --yes", `"prod/obsolete" was changed at revision 3`)
	u.RunWith(os.Stdin, "apply"+source, "overwrite  prod/host\n.*add --yes")
	u.RunWith(strings.NewReader("n\n"), "apply"+source, "not confirmed")
	u.RunWith(clitest.Answer(func() { u.Succeed("put prod/hotfix x") }, "y"), "apply"+source, `"prod/hotfix" was changed`)

	// The user confirms the files as they were.
	edit := func() { writeFiles(t, dir, map[string]string{"host": "unseen"}) }
	u.RunWith(clitest.Answer(edit, "y"), "apply"+source, "Changed 6 keys at revision 6. .*undo --change 6 .*<nil>")
	u.Run("get prod/host", "^new\n <nil>")
	u.Run("apply"+source+" --yes", `^  overwrite  prod/host\nChanged 1 key at revision 7\.`)
	u.RunWith(os.Stdin, "apply"+source, "^The keys already match at revision 7.\n <nil>")
	u.Run("get prod/lock", "^me <nil>")
	u.Run("export --prefix typo/", "found no key")
}

// Deploys in quick succession have a row each, and the undo of each is one revision, even if it only deleted keys.
func TestHistoryOfDeploys(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	for _, files := range []map[string]string{
		{"a": "1", "b": "1", "c": "1"},
		{"a": "2", "b": "2", "c": "1"},
		{"a": "3", "b": "3", "c": "1"},
		{"a": "3"},
	} {
		dir := t.TempDir()
		writeFiles(t, dir, files)
		u.Succeed("apply " + clitest.OneWord(dir) + " --prefix p/ --delete --yes")
	}
	u.Run("history", "--change 2 .*\n.*--change 3 .*\n.*--change 4 .*\n.*--change 5 ")
	u.Run("undo --change 5 --yes", "2 keys are back.* --change 6 ")

	// The keys of an ordinary delete still come back one by one.
	u.Succeed("del --prefix p/")
	u.Run("undo --change 7 --yes", "3 keys are back.* --change 8-10 ")
}

func TestJSONHasNoControlCharacters(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	dir := t.TempDir()
	value := "x" + strings.Repeat("\u009b\u00a7", 2000) // a long value is encoded in parts, which end within a character
	writeFiles(t, dir, map[string]string{"\u009b": value, "b": "xx" + value})
	for _, line := range []string{"diff --json " + clitest.OneWord(dir), "apply --json --yes " + clitest.OneWord(dir), "export"} {
		_, stdout, stderr := runCommand(t, append(clitest.Words(line), "--prefix=p/", "--endpoints", u.Endpoint)...)
		if strings.Contains(stdout, "\u009b") || !strings.Contains(stdout, `"p/\u009b"`) {
			t.Errorf("%s: got %.200q and %q, want U+009B to be escaped", line, stdout, stderr)
		}
	}

	_, export, _ := runCommand(t, "export", "--prefix=p/", "--endpoints", u.Endpoint)
	u.RunWith(strings.NewReader(export), "diff - --prefix p/ --delete", "No keys differ")
	if _, stored, _ := runCommand(t, "get", "p/\u009b", "--endpoints", u.Endpoint); stored != value {
		t.Errorf("the stored value differs from the file: %.200q", stored)
	}
}

// The limit applies to the differences, not to the source.
func TestApplyLargeSource(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	dir := t.TempDir()
	apply := "apply " + clitest.OneWord(dir) + " --prefix p/ --yes"
	for i := range 9 {
		writeFiles(t, dir, map[string]string{fmt.Sprint(i): strings.Repeat("v", 1<<20)})
		if i%3 == 2 {
			u.Run(apply, "Changed 3 keys")
		}
	}
	u.Run(strings.Replace(apply, "p/ --yes", "q/ --yes", 1), "one transaction is limited to 4.0 MiB")
	if err := os.Symlink("0", filepath.Join(dir, "link")); err != nil {
		t.Fatal(err)
	}
	u.Run(apply, "is a symbolic link")
}

func TestRestoreDoesNotDeleteAllKeys(t *testing.T) {
	t.Parallel()
	u := newUser(t)
	file := clitest.OneWord(filepath.Join(t.TempDir(), "backup"))
	u.Succeed("put staging/a 1", "put prod/lock 1 --ttl 1h", "backup "+file, "put prod/a 1", "put staging/b 1")
	for _, selection := range []string{"--prefix prod/", "--prefix staging/ --prefix prod/", "--match prod/*"} {
		u.Run("restore "+file+" --delete --yes "+selection, `has no key without a lease for "prod/`)
	}
	u.Run("restore "+file+" --delete --yes --prefix staging/", "1 key was deleted")
}

// After an export of random keys, diff finds nothing, and apply recreates the keys.
func TestExportThenDiff(t *testing.T) {
	t.Parallel()
	const seed = 1
	random := rand.New(rand.NewPCG(seed, 0))
	pick := func(parts ...string) string { return parts[random.IntN(len(parts))] }
	cluster := pontoontest.Start(t)
	run := func(args ...string) (int, string) {
		code, stdout, stderr := runCommand(t, append(args, "--endpoints", cluster.Members[0].URL)...)
		return code, stdout + stderr
	}

	directories := 0
	for round := range 40 {
		prefix := fmt.Sprint(round, pick("/", "/*/", "/\xff/", "//"))
		var ops []client.Op
		for i := range 1 + random.IntN(5) {
			key := prefix
			for range random.IntN(3) {
				key += pick("a/", "a b/", "-/", "*/", "\n/", "ü/", `\/`, "%2F/", ".a/", "a-/", pick("../", "/", ".git/", "\xff/"))
			}
			op := client.Op{Put: fmt.Sprint(key, i), Value: []byte(pick("", "v", "v\r\n", "\ufeffv", "\xff\x00", "\xff\xfev\x00"))}
			if i > 0 && random.IntN(4) == 0 {
				op = client.Op{Put: op.Put + "/"} // a folder
			}
			ops = append(ops, op)
		}
		if _, err := cluster.Client.Txn(t.Context(), client.Txn{Then: ops}); err != nil {
			t.Fatal(err)
		}

		temp := t.TempDir()
		_, export := run("export", "--prefix", prefix)
		writeFiles(t, temp, map[string]string{"file": export})
		sources := []string{filepath.Join(temp, "file"), filepath.Join(temp, "dir")}
		switch code, out := run("export", "--prefix", prefix, sources[1]); {
		case code == 0:
			directories++
		case strings.Contains(out, "cannot be a file"):
			sources = sources[:1]
		default:
			t.Fatalf("seed %d, round %d: export failed: %s", seed, round, out)
		}

		for _, step := range []string{"export", "apply"} {
			for _, source := range sources {
				if code, out := run("diff", source, "--prefix", prefix, "--delete"); code != 0 {
					t.Fatalf("seed %d, round %d: after %s, diff %s prints %s", seed, round, step, source, out)
				}
			}
			run("del", "--prefix", prefix)
			run("apply", sources[0], "--prefix", prefix, "--yes")
		}
	}
	if directories < 20 {
		t.Errorf("only %d exports to a directory have succeeded", directories)
	}
}

// endlessExport is an export whose keys never end.
type endlessExport struct {
	keys int
	rest []byte
}

func (e *endlessExport) Read(p []byte) (int, error) {
	if len(e.rest) == 0 {
		e.keys++
		e.rest = fmt.Appendf(nil, `{"key":"p/%d","value":"%030000d"}`+"\n", e.keys, 0)
	}
	n := copy(p, e.rest)
	e.rest = e.rest[n:]
	return n, nil
}

// The refusal must arrive before the member closes the connection, although the client is still sending.
func TestApplyEndlessSource(t *testing.T) {
	t.Parallel()
	c := pontoontest.Start(t).Client
	for range 5 {
		_, err := c.Apply(t.Context(), "p/", &endlessExport{}, nil)
		if err == nil || !strings.Contains(err.Error(), "one transaction is limited") {
			t.Fatalf("Apply returned %v, want the limit of a transaction", err)
		}
	}
}
