package keyfiles

import (
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"strings"
	"testing"

	"pontoon/api"
	"pontoon/internal/testing/effort"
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
		rule := pick("text=auto", "text=auto", "text", "-text", "eol=crlf", "eol=lf", "text=auto eol=crlf", "binary", "-crlf")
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
	steps = append(steps, "git add -A; git commit -qm first; cd ..",
		"git clone -q first repo "+pick("", "-c core.autocrlf=true", "-c core.autocrlf=true", "-c core.autocrlf=input", "-c core.eol=crlf"),
		"cd repo")
	for range random.IntN(8) {
		steps = append(steps, edit())
	}
	if random.IntN(6) == 0 {
		steps = append(steps, pick("ln -s kept "+name(), "git update-index --skip-worktree "+name(), "git rm -q --cached "+name(),
			"git add -N c", "mkdir c/empty", "git sparse-checkout set c/d"))
	}
	return "set +e\n" + strings.Join(steps, "\n") + "\ntrue"
}

// The keys of a work tree are those of a new clone after git add -A, unless the work tree is refused.
func TestKeysEqualAClone(t *testing.T) {
	// Without the new timestamps, git add would only apply new attributes to the files that happen to look changed.
	const clone = `cd repo; find c -type f -exec touch -t 200101010000 {} +
git add -A; git commit -qm all --allow-empty; git clone -q . ../clone`
	seeds := effort.Pick(20, 60)
	refused := 0
	for seed := range seeds {
		root := t.TempDir()
		writeConfig(t, root)
		script := workTreeScript(rand.New(rand.NewPCG(uint64(seed), 0)))
		runScript(t, root, script)
		target := Target{Prefix: "p/", Delete: true, List: func() ([]api.Entry, error) { return nil, nil }}
		got := keysOf(FromDirectory(t.Context(), filepath.Join(root, "repo", "c"), target), nil)
		if strings.HasPrefix(got, "error: ") {
			refused++
			continue
		}

		runScript(t, root, clone)
		target.NoGit = true
		if want := keysOf(FromDirectory(t.Context(), filepath.Join(root, "clone", "c"), target), nil); got != want {
			t.Fatalf("seed %d: the keys are\n%q, but a clone has\n%q, after:\n%s", seed, got, want, script)
		}
	}
	if refused > seeds/4 {
		t.Errorf("%d of %d work trees were refused", refused, seeds)
	}
}
