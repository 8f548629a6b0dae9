package keyfiles

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"pontoon/api"
	"pontoon/internal/testing/effort"
)

var (
	knownRules = []string{
		"text=auto", "text", "-text", "eol=crlf", "eol=lf", "text eol=lf", "text=auto eol=crlf", "-text eol=crlf", "binary", "-crlf",
		"crlf=input",
	}
	// Git ignores values that it does not know.
	unknownRules = []string{"text=false", "text=true", "text=", "eol=native", "eol=CRLF", "eol", "crlf=true", "text=no eol=lf"}

	cloneOptions = []string{"", "-c core.autocrlf=true", "-c core.autocrlf=input", "-c core.eol=crlf"}
)

// workTreeScript returns a script that builds a random work tree in repo, whose source is c.
func workTreeScript(random *rand.Rand) string {
	pick := func(choices ...string) string { return choices[random.IntN(len(choices))] }
	name := func() string {
		return "'c/" + pick("", "", "d/", "d/e/", "build/") + pick("a", "b.txt", "c.bat", "d", ".env", "ü \t*") + "'"
	}
	write := func() string {
		content := pick("", "v", `v\n`, `w\n`, `v\r\n`, `w\r\n`, `v\r\nw\n`, `v\rw\r\n`, `\0\r\n`, `\0\n`, `\001\r\n`, `v\f\r\n`)
		return fmt.Sprintf("write %s '%s'", name(), content)
	}
	attributes := func() string {
		rule := pick(pick(knownRules...), pick(knownRules...), pick(unknownRules...))
		return fmt.Sprintf("echo '%s %s' >>%s.gitattributes", pick("*", "*.txt", "*.bat"), rule, pick("", "c/"))
	}
	ignore := func() string {
		return fmt.Sprintf("echo '%s' >>%s", pick(".env", "build/", "d/*", "*.txt", "!b.txt"), pick(".gitignore", "c/.gitignore"))
	}
	edit := func() string {
		return pick(write(), write(), write(), write(), write(), "rm -rf "+name(), ignore(), attributes(), "git add -f "+name())
	}

	// A step may be impossible, such as a file below another. It then has no effect.
	steps := []string{
		`write() { rm -rf "$1"; mkdir -p "${1%/*}" && printf "$2" >"$1"; }`,
		"git init -q first; cd first; write c/kept v",
	}
	for range 12 {
		steps = append(steps, edit())
	}
	steps = append(steps, "git add -A; git commit -qm first")
	for range random.IntN(3) { // attributes that come after the files
		steps = append(steps, attributes(), "git add '*.gitattributes'; git commit -qm attributes")
	}
	steps = append(steps, "cd ..; git clone -q first repo "+pick("-c core.autocrlf=true", pick(cloneOptions...)), "cd repo")
	for range random.IntN(8) {
		steps = append(steps, edit())
	}
	if random.IntN(6) == 0 {
		steps = append(steps, pick("ln -s kept "+name(), "git update-index --skip-worktree "+name(), "git rm -q --cached "+name(),
			"git add -N c", "mkdir c/empty", "git sparse-checkout set c/d"))
	}
	return "set +e\n" + strings.Join(steps, "\n") + "\ntrue"
}

// versions are the contents of the files in c, as Git itself produces them.
type versions struct {
	disk      map[string]string
	committed map[string]string // in the index
	fresh     map[string]string // in a new checkout of the index, with the same configuration
	added     map[string]string // in the index, after git add
	cloned    map[string]string // in a clone on Linux, after git add
}

// askGit commits everything in root/repo, and returns the versions of its files.
func askGit(t *testing.T, root string) versions {
	// Without the new timestamps, git add would only apply new attributes to the files that happen to look changed.
	runScript(t, root, `cd repo; mkdir -p ../committed/c ../fresh/c .git/info
index() { echo '* -text' >.git/info/attributes; git checkout-index -a --prefix="../$1/"; rm .git/info/attributes; }
index committed; git checkout-index -a --prefix=../fresh/
find c -type f -exec touch -t 200101010000 {} +
git add -A; index added; git commit -qm all --allow-empty; git clone -q . ../cloned`)
	read := func(name string) map[string]string {
		files, err := filesOf(t, filepath.Join(root, name, "c"), true)
		if name != "committed" && name != "fresh" { // those may have no files
			must(t, err)
		}
		return files
	}
	return versions{
		disk:      read("repo"),
		committed: read("committed"),
		fresh:     read("fresh"),
		added:     read("added"),
		cloned:    read("cloned"),
	}
}

// filesOf returns the values of a directory by their names.
func filesOf(t *testing.T, dir string, noGit bool) (map[string]string, error) {
	files := map[string]string{}
	target := Target{Delete: !noGit, NoGit: noGit, List: func() ([]api.Entry, error) { return nil, nil }}
	_, err := FromDirectory(t.Context(), dir, target).under("", func(e *api.Entry) error {
		files[e.Key] = string(e.Value)
		return nil
	})
	return files, err
}

// binaryContent matches those contents of these tests that Git takes for binary.
var binaryContent = regexp.MustCompile(`[\x00\x01]|\r[^\n]`)

// allows reports whether a value is right for a file.
func (v versions) allows(name, value string) bool {
	isKept := value == v.disk[name]
	isCommitted := value == v.committed[name]
	isAsCloned := value == v.cloned[name]
	switch {
	case v.disk[name] == v.committed[name]:
		return isKept
	case v.disk[name] == v.fresh[name]:
		return isCommitted || (isKept && isAsCloned)
	case binaryContent.MatchString(v.disk[name]):
		return isKept
	case v.cloned[name] != v.added[name]: // with eol=crlf
		return isKept
	}
	return isAsCloned
}

func (v versions) describe(name string) string {
	return fmt.Sprintf("%q on the disk, %q committed, %q in a new checkout, %q after git add, and then %q in a clone",
		v.disk[name], v.committed[name], v.fresh[name], v.added[name], v.cloned[name])
}

// A work tree has the keys of a new clone after git add -A, with values that Git allows, unless it is refused.
func TestKeysEqualAClone(t *testing.T) {
	seeds := effort.Pick(20, 60)
	refused := 0
	for seed := range seeds {
		root := t.TempDir()
		writeConfig(t, root)
		script := workTreeScript(rand.New(rand.NewPCG(uint64(seed), 0)))
		runScript(t, root, script)
		files, err := filesOf(t, filepath.Join(root, "repo", "c"), false)
		if err != nil {
			refused++
			continue
		}

		git := askGit(t, root)
		if got, want := slices.Sorted(maps.Keys(files)), slices.Sorted(maps.Keys(git.cloned)); !slices.Equal(got, want) {
			t.Fatalf("seed %d: the keys are %q, but a clone has %q, after:\n%s", seed, got, want, script)
		}
		for name, value := range files {
			if !git.allows(name, value) {
				t.Fatalf("seed %d: the value of %q is %q, but it has %s, after:\n%s", seed, name, value, git.describe(name), script)
			}
		}
	}
	if refused > seeds/4 {
		t.Errorf("%d of %d work trees were refused", refused, seeds)
	}
}

// combine creates root/repo with a file for each combination of a rule, the time at which it was added, a committed
// content and an edit. It returns the rules by the names of the files.
func combine(t *testing.T, root, cloneOption string) map[string]string {
	contents := []string{"v\n", "v\r\n", "v\r\nw\n", "\x00\n", "\x00\r\n\n", "v\rw\n"}
	edits := []string{"", "v\r\n", "e\r\nf\n", "\x00\r\n"} // the first is none
	rules := map[string]string{}
	edited := map[string]string{}
	var early, late string
	must(t, os.MkdirAll(filepath.Join(root, "first", "c"), 0o700))
	for i, rule := range slices.Concat([]string{"other"}, knownRules, unknownRules) {
		early += fmt.Sprintf("early-%d-* %s\n", i, rule)
		late += fmt.Sprintf("late-%d-* %s\n", i, rule)
		for _, time := range []string{"early", "late"} {
			for j := range len(contents) * len(edits) {
				name := fmt.Sprintf("%s-%d-%d", time, i, j)
				rules[name] = rule
				edited[name] = edits[j%len(edits)]
				must(t, os.WriteFile(filepath.Join(root, "first", "c", name), []byte(contents[j/len(edits)]), 0o600))
			}
		}
	}

	runScript(t, root, fmt.Sprintf(`cd first; git init -q; printf '%s' >.gitattributes; git add .; git commit -qm files
printf '%s' >>.gitattributes; git add .gitattributes; git commit -qm attributes; git clone -q %s . ../repo`, early, late, cloneOption))
	for name, edit := range edited {
		if edit != "" {
			must(t, os.WriteFile(filepath.Join(root, "repo", "c", name), []byte(edit), 0o600))
		}
	}
	return rules
}

// Each file is tested by itself, because one refusal would hide the others.
func TestValuesAgreeWithGit(t *testing.T) {
	for _, option := range cloneOptions[:effort.Pick(2, len(cloneOptions))] {
		root := t.TempDir()
		writeConfig(t, root)
		rules := combine(t, root, option)
		c := &checkout{ctx: t.Context(), dir: filepath.Join(root, "repo", "c")}
		entries, _ := c.list()
		if c.err != nil || len(entries) != len(rules) {
			t.Fatalf("Git lists %d of %d files: %v", len(entries), len(rules), c.err)
		}
		values := map[string]string{}
		refusals := map[string]error{}
		for _, e := range entries {
			content, err := os.ReadFile(filepath.Join(c.dir, e.name))
			must(t, err)
			value, err := e.value(content, func() {})
			values[e.name] = string(value)
			refusals[e.name] = err
		}

		git := askGit(t, root)
		for name, err := range refusals {
			isRight := err == nil && git.allows(name, values[name])
			if errors.Is(err, errNotPlainText) { // git add would change the file, although the committed one is not plain text
				isPlain := git.committed[name] == "v\n" || git.committed[name] == "v\r\n"
				isRight = !isPlain && git.added[name] != git.disk[name] && git.disk[name] != git.committed[name]
			} else if errors.Is(err, errOnlyLineEndings) {
				isRight = git.added[name] == git.disk[name] && git.disk[name] != git.fresh[name]
			}
			if !isRight {
				t.Errorf("clone %s: %s with %s: got %q and %v, but it has %s", option, name, rules[name], values[name], err, git.describe(name))
			}
		}
	}
}
