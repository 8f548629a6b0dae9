package tests

import (
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"testing"

	"pontoon/client"
)

var upgradeFrom = flag.String("upgrade.from", "",
	"TestLongUpgrade, TestSoak: the `commit` of the old version; empty: the current source")

// A cluster is upgraded to the next version member by member, downgraded, and upgraded again, and no write fails. The
// next version is the current source with one more command. Its members write this command once all members support it.
func TestLongUpgrade(t *testing.T) {
	t.Parallel()
	before, next := oldProgram(t), editedProgram(t, nextEdits...)
	s := newCluster(t, 3, 0)
	secret := s.newSecret() // members of both versions must accept each other's certificates
	s.via.Transport = bearer{strings.TrimSpace(s.output("token", "--secret-file", secret)), s.via.Transport}
	s.binary = before
	s.start(1, 2, 3)
	st, err := s.nodes[1].status()
	if err != nil {
		t.Fatal(err)
	}
	l := s.load(1, 2, 3)
	l.addLibraryWriters(client.Options{
		Endpoints: []string{s.nodes[1].url, s.nodes[2].url, s.nodes[3].url}, SecretFile: secret,
	})
	move := func(binary string, flags ...string) {
		s.binary = binary
		for id := 1; id <= 3; id++ {
			s.nodes[id].stop()
			s.spawn(id, flags...).ready()
			l.waitForWrites(20)
		}
	}
	unchanged := func() {
		for id, p := range s.nodes {
			now, err := p.status()
			if err != nil || now.Level != st.Level || strings.Contains(p.stderr.String(), nextWrites) {
				t.Fatalf("member %d: level %d, want %d; %v; its log:\n%s", id, now.Level, st.Level, err, p.stderr.String())
			}
		}
	}
	move(next, "--max-level", strconv.Itoa(st.Level))
	unchanged()
	move(before)
	unchanged()
	move(next)
	waitFor(t, "the next level on all members, and a write with the new command", func() bool {
		writes := false
		for _, p := range s.nodes {
			if now, err := p.status(); err != nil || now.Level == st.Level {
				return false
			}
			writes = writes || strings.Contains(p.stderr.String(), nextWrites)
		}
		return writes
	})
	l.waitForWrites(100)

	// From now on, the old version cannot start with this data, and reports this before it changes anything.
	s.nodes[1].stop()
	s.binary = before
	badStart{1, fmt.Sprintf(" level %d; ", st.Level)}.check(t, s.spawn(1)) // the rest differs between releases
	s.binary = next
	s.start(1)
	l.checkNoFailures("upgrades")
	l.verify()
}

// oldProgram builds the version that members are upgraded from, and returns its path.
func oldProgram(t *testing.T) string {
	t.Helper()
	if *upgradeFrom == "" {
		return program(t)
	}
	dir := t.TempDir()
	archive := exec.Command("sh", "-c", `git archive "${0}" | tar -x -C "$1"`, *upgradeFrom, dir)
	archive.Dir = ".."
	if out, err := archive.CombinedOutput(); err != nil {
		t.Fatalf("could not read the source of %s: %v\n%s", *upgradeFrom, err, out)
	}
	return build(t, dir)
}

// nextWrites is logged by a member that writes the new command.
const nextWrites = "writes the new command"

// edit replaces the only match of a regular expression in a source file.
type edit struct{ file, before, after string }

// nextEdits turn the current source into the next version, which has another number for puts.
var nextEdits = []edit{
	{"../internal/base/membership/table.go", `(?m)^(const Level = \d+)$`, `$1 + 1`},
	{"../internal/data/kv/command.go", `(?m)^(var newestOps = .*)\}$`, `$1, 99}`},
	{"../internal/data/kv/codec.go", `(?m)^func \(m \*Command\) code\(c \*coder\) \{\n\tnumber\(c, &m.Op\)$`, `${0}
	if m.Op == 99 {
		m.Op = OpPut
	}`},
	{"../kvstore.go", `(?m)^\tp := proposal.New\(c\)$`, `
	if c.Op == kv.OpPut && s.node.Table().Level() >= (&kv.Command{Op: 99}).Level() {
		c.Op = 99
		s.node.limited.Error("` + nextWrites + `")
	}
${0}`},
}

// editedProgram builds the program with edits, and returns its path. It does not change the source files: the compiler
// reads the edited ones through an overlay.
func editedProgram(t *testing.T, edits ...edit) string {
	t.Helper()
	dir, replace := t.TempDir(), map[string]string{}
	for i, e := range edits {
		file, err := filepath.Abs(e.file)
		if err != nil {
			t.Fatal(err)
		}
		source, err := os.ReadFile(file)
		if err != nil {
			t.Fatal(err)
		}
		before := regexp.MustCompile(e.before)
		if n := len(before.FindAll(source, -1)); n != 1 {
			t.Fatalf("%s has %d matches for %s, want 1: update the edit", e.file, n, e.before)
		}
		replace[file] = filepath.Join(dir, fmt.Sprint(i, ".go"))
		if err := os.WriteFile(replace[file], before.ReplaceAll(source, []byte(e.after)), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	overlay, err := json.Marshal(map[string]any{"Replace": replace})
	if err == nil {
		err = os.WriteFile(filepath.Join(dir, "overlay.json"), overlay, 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	return build(t, "..", "-overlay", filepath.Join(dir, "overlay.json"))
}

// build builds the program from its source in dir, and returns its path.
func build(t *testing.T, dir string, flags ...string) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "pontoon")
	cmd := exec.Command("go", append(append([]string{"build", "-o", path}, flags...), ".")...)
	cmd.Dir = dir
	if out, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("go build: %v\n%s", err, out)
	}
	return path
}

// The server and pontoon recover refuse a data directory without a format number, and say how to keep its data.
func TestOlderDataDirectory(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 1, 0)
	s.start(1)
	s.nodes[1].stop()
	if err := os.Remove(filepath.Join(s.data(1), "format")); err != nil {
		t.Fatal(err)
	}
	badStart{1, "pontoon restore"}.check(t, s.spawn(1))
	out, err := exec.Command(program(t), "recover", "--data-dir", s.data(1)).CombinedOutput()
	if err == nil || !strings.Contains(string(out), "pontoon restore") {
		t.Errorf("pontoon recover: %v, %s", err, out)
	}
}

// Backups are the way from one format of the data directory to the next, so those of all earlier versions stay readable.
// Never change the files in testdata/backups; add one when the format of backups changes.
func TestOlderBackups(t *testing.T) {
	t.Parallel()
	files, err := filepath.Glob("testdata/backups/*.ndjson")
	if err != nil || len(files) == 0 {
		t.Fatalf("found no backups: %v", err)
	}
	for _, file := range files {
		file, err := filepath.Abs(file)
		if err != nil {
			t.Fatal(err)
		}
		s := newCluster(t, 1, 0)
		s.start(1)
		s.output("verify", file)
		s.output("restore", file, "--endpoints", s.nodes[1].url)
		for key, want := range map[string]string{"text": "two", "binary": "\x00\xff", "empty": ""} {
			a, err := s.nodes[1].try(http.MethodGet, "/"+key, "")
			if err != nil || a.status != http.StatusOK || a.body != want {
				t.Errorf("%s: key %s: %+v, %v; want %q", file, key, a, err, want)
			}
		}
	}
}
