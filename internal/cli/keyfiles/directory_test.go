package keyfiles

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"pontoon/api"
)

// prelude creates a repository whose directory c has one committed and one ignored file.
const prelude = `
file() { for f; do mkdir -p -- "$(dirname -- "$f")"; printf v >"./$f"; done; }
commit() { git -C "${1:-.}" add . && git -C "${1:-.}" commit -qm change; }
git init -q repo; cd repo; printf '.env\n*.pem\nbuild/\n' >.gitignore; file c/a c/.env; commit
`

// directoryTest reads a directory after a script has run in the repository of the prelude.
type directoryTest struct {
	name, script string
	workDir, dir string   // relative to the repository; the default for dir is c
	env          []string // ROOT stands for the repository's parent, here and in dir
	stored       string   // the names of the existing keys; those that end in * have a lease
	keep         bool     // without --delete
	want         string   // a regular expression for the names of the files, or for the error
}

func (tt directoryTest) run(t *testing.T) {
	root := t.TempDir()
	writeConfig(t, root)
	script := exec.Command("sh", "-ec", prelude+tt.script)
	script.Dir = root
	if out, err := script.CombinedOutput(); err != nil {
		t.Fatalf("the script failed: %v\n%s", err, out)
	}
	t.Chdir(filepath.Join(root, "repo", tt.workDir))
	for _, variable := range tt.env {
		name, value, _ := strings.Cut(strings.ReplaceAll(variable, "ROOT", root), "=")
		t.Setenv(name, value)
	}

	target := Target{Prefix: "p/", Delete: !tt.keep}
	target.List = func() (stored []api.Entry, _ error) {
		for name := range strings.FieldsSeq(tt.stored) {
			e := api.Entry{Key: "p/" + strings.TrimSuffix(name, "*")}
			if strings.HasSuffix(name, "*") {
				e.Lease = 1
			}
			stored = append(stored, e)
		}
		return stored, nil
	}
	dir := "c"
	if tt.dir != "" {
		dir = strings.ReplaceAll(tt.dir, "ROOT", root)
	}
	got := keysOf(FromDirectory(t.Context(), dir, target), nil)
	if !strings.HasPrefix(got, "error: ") {
		got = regexp.MustCompile(`p/(\S*/)?=( |$)`).ReplaceAllString(got, "") // the folders
		got = strings.TrimSpace(strings.NewReplacer("p/", "", "=v", "").Replace(got))
	}
	if !regexp.MustCompile("(?s)^(" + tt.want + ")$").MatchString(got) {
		t.Errorf("got %q, want %q", got, tt.want)
	}
}

// writeConfig replaces the machine's configuration of Git.
func writeConfig(t *testing.T, root string) {
	config := filepath.Join(root, "gitconfig")
	must(t, os.WriteFile(config, []byte("[user]\nname=a\nemail=a@example.com\n[protocol]\nallow=always\n"), 0o600))
	t.Setenv("GIT_CONFIG_GLOBAL", config)
	t.Setenv("GIT_CONFIG_NOSYSTEM", "1")
	t.Setenv("XDG_CONFIG_HOME", root)
	t.Setenv("GIT_CEILING_DIRECTORIES", filepath.Dir(root))
}

const addSubmodule = `git init -q ../lib; file ../lib/b; echo secret >../lib/.gitignore; commit ../lib
git submodule -q add ../lib c/lib; commit; `

func TestIgnoredFiles(t *testing.T) {
	for _, tt := range []directoryTest{
		{name: "committed", want: "a"},
		{name: "from inside", workDir: "c", dir: ".", want: "a"},
		{name: "not yet added", script: "file c/new c/d/new c/d/x.pem c/build/x", want: "a d/new new"},
		{name: "tracked although it matches", script: "file c/ca.pem c/key.pem; git add -f c/ca.pem", want: "a ca.pem"},
		{name: "other rules", script: "file c/x c/y; echo x >.git/info/exclude; file ../git/ignore; echo y >../git/ignore", want: "a"},
		{name: "odd names", script: "file 'c/ü \"\n.pem' 'c/:!*.pem' c/-ü; mv c ':[c]*'", dir: ":[c]*", want: "-ü a"},
		{name: "links and pipes", script: "ln -s /etc c/x.pem; rm c/.env; mkfifo c/.env", want: "a"},
		{name: "ignored source", script: "file build/out/.env build/out/b", dir: "build/out", want: ".env b"},
		{name: "only listed files", script: `file d/a d/.env; printf 'd/*\n!d/a' >.gitignore`, dir: "d", want: "a"},
		{
			name:   "only listed files at the top",
			script: `rm -rf .git c; git init -q; file a b; printf '*\n!a' >.gitignore`,
			dir:    ".",
			want:   "a",
		},
		{name: "submodule", script: addSubmodule + "file c/lib/secret", want: "a lib/.gitignore=secret\n lib/b"},
		{name: "nested repository", script: "git init -q c/n; file c/n/b c/n/x; echo x >c/n/.git/info/exclude", want: "a n/b"},
		{name: "ignored repository", script: "git init -q c/build; file c/build/b", want: "a"},
		{name: "repository in the source", script: "mv .gitignore .git/info/exclude", dir: "..", want: "gitconfig=.* repo/c/a"},
		{name: "second work tree", script: "git worktree add -q ../w; file ../w/c/.env", dir: "../w/c", want: "a"},
		{name: "in a hook", env: []string{"GIT_DIR=ROOT/repo/.git", "GIT_INDEX_FILE=.git/index"}, want: "a"},
		{name: "program in the configuration", script: "git config core.fsmonitor 'printf ran >>c/a; false'", want: "a"},
		{name: "no work tree", script: "rm -rf .git", env: []string{"LANGUAGE=de", "LC_ALL=C.UTF-8"}, want: ".env a"},
		{name: "no git", env: []string{"PATH=ROOT"}, want: ".env a"},

		{name: "another owner", env: []string{"GIT_TEST_ASSUME_DIFFERENT_OWNER=1"}, want: "error: .*safe.directory.*"},
		{name: "damaged index", script: "echo x >.git/index", want: "error: could not ask git.*index.*"},
		{name: "missing repository", script: "rm -rf .git; echo 'gitdir: gone' >.git", want: "error: could not ask git.*gone.*"},
		{name: "committed repository", script: "git init -q --bare c/b", dir: "c/b", want: "error: could not ask git.*"},
		{name: "only ignored files", script: "rm c/a", want: "error: .*no files, except.*git add --force.*"},
		{name: "deployed before", stored: ".env", keep: true, want: `error: .*"p/.env" exists.*git add --force.*pontoon del`},
		{name: "repository deployed before", script: "git init -q c/build", stored: "build/d/b", want: `error: .*"p/build/d/b" exists.*`},
		{name: "other keys", script: "file c/build/x", stored: ".env* .env2 .env/x build/ build/old", want: "a"},
	} {
		t.Run(tt.name, tt.run)
	}
}

func TestIncompleteDirectory(t *testing.T) {
	const pointer = `version https://git-lfs.github.com/spec/v1\noid sha256:4d7a\nsize 12345\n`
	const sparse = "file c/d/b c/e/b; commit; git sparse-checkout set --cone c/e"
	for _, tt := range []directoryTest{
		{
			name:   "missing submodule",
			script: addSubmodule + "git clone -q . ../clone",
			dir:    "../clone/c",
			stored: "lib/d/b",
			want:   `error: the directory "lib/" is empty.*git submodule update.*`,
		},
		{name: "empty, without git", script: "mkdir c/e", env: []string{"PATH=ROOT"}, stored: "e/b", want: "error: .*is empty.*"},
		{name: "empty, without --delete", script: "mkdir c/e", stored: "e/b", keep: true, want: "a"},
		{name: "empty, with keys that stay", script: "mkdir c/e", stored: "e/ e/lock* else removed/b", want: "a"},
		{name: "emptied on purpose", script: "file c/e/.gitkeep", stored: "e/b", want: "a e/.gitkeep"},
		{name: "sparse", script: sparse, stored: "a d/b", want: `error: the file "d/b" is not checked out.*git sparse-checkout add.*`},
		{name: "sparse index", script: sparse + " --sparse-index", stored: "d/b", want: "error: .*not checked out.*"},
		{
			name:   "sparse, without a submodule",
			script: addSubmodule + "git clone -q --sparse . ../clone; git -C ../clone sparse-checkout set --no-cone /c/a",
			dir:    "../clone/c",
			stored: "lib/b",
			want:   "error: .*not checked out.*",
		},
		{name: "sparse, without --delete", script: sparse, stored: "d/b", keep: true, want: "a e/b"},
		{name: "sparse, with other keys", script: sparse, stored: "d/b* d/removed", want: "a e/b"},
		{name: "sparse, around the source", script: sparse, dir: "c/e", stored: "b d/b", want: "b"},
		{name: "skipped but present", script: "git update-index --skip-worktree c/a", stored: "a", want: "a"},
		{name: "deleted but not staged", script: "file c/b; commit; rm c/b", stored: "b", want: "a"},
		{name: "only .gitkeep", script: "file e/.gitkeep e/d/.gitkeep", dir: "e", want: "error: the directory has no files"},
		{name: "LFS pointer", script: "printf '" + pointer + "' >c/b", want: `error: "b" is a Git LFS pointer.*`},
		{name: "text about LFS", script: "printf 'like " + pointer + "' >c/b", want: "a b=like .*"},
		{name: "pipe", script: "rm -rf .git; mkfifo c/b", want: `error: "b" is not a regular file`},
	} {
		t.Run(tt.name, tt.run)
	}
}

func TestLinks(t *testing.T) {
	const (
		refused = `error: "l" is a symbolic link that a commit .*`
		volume  = "file ../v/..2026/b; ln -s ..2026 ../v/..data; ln -s ..data/b ../v/b"
	)
	noGit := []string{"PATH=ROOT"}
	for _, tt := range []directoryTest{
		{name: "inside", script: "ln -s a c/b", want: `error: "b" is a symbolic link, .*itself`},
		{name: "volume", script: volume, dir: "../v/..data", want: "b"},
		{name: "volume from inside", script: volume, workDir: "../v", dir: "..data", want: "b"},
		{name: "top of a volume", script: volume, dir: "../v", want: `error: .* use \.\./v/\.\.data`},
		{name: "into a work tree", script: "ln -s repo ../current", workDir: "..", dir: "current/c", want: "a"},
		{name: "absolute", script: "mkdir ../w; ln -s ../repo/c ../w/l", workDir: "../w", dir: "ROOT/w/l", want: "a"},
		{name: "untracked", script: "file ../out/b; ln -s ../out l", dir: "l", want: "b"},
		{name: "parent of a link", script: "file d/e/x d/c/b d/c/x.pem; ln -s d/e l", dir: "l/../c/", want: "b"},
		{name: "tracked", script: "ln -s c l; commit", dir: "l", want: "a"},
		{name: "tracked, into a submodule", script: "file ../lib/d/e; " + addSubmodule + "ln -s c/lib/d l; commit", dir: "l", want: "e"},

		{name: "tracked, out of the work tree", script: "file ../x/d/b; ln -s ../x l; commit", dir: "l/d", want: refused},
		{name: "tracked, with a slash", script: "file ../x/b; ln -s ../x l; commit", dir: "l/./", want: refused},
		{name: "tracked, before ..", script: "file ../x/d/b ../x/c/b; ln -s ../x/d l; commit", dir: "l/../c", want: refused},
		{name: "tracked, absolute", script: "file ../x/b; ln -s ../x l; commit", dir: "ROOT/repo/l", want: "error: .* a commit .*"},
		{name: "tracked, to .git", script: "ln -s .git l; commit", dir: "l", want: refused},
		{name: "tracked, to ignored files", script: "file build/token; ln -s build l; commit", dir: "l", want: refused},
		{name: "tracked, to untracked files", script: "ln -s c l; commit; file c/token", dir: "l", want: refused},
		{name: "untracked files in a submodule", script: addSubmodule + "ln -s c/lib l; commit; file l/x", dir: "l", want: refused},
		{name: "tracked, to another repository", script: addSubmodule + "ln -s ../lib l; commit", dir: "l", want: refused},
		{name: "no git, outward", script: "file ../x/b; ln -s ../x l", env: noGit, dir: "l", want: refused},
		{name: "no git, to the working directory", script: "ln -s . l", env: noGit, dir: "l", want: refused},
		{name: "no git, to .git", script: "ln -s .git l", env: noGit, dir: "l", want: refused},
	} {
		t.Run(tt.name, tt.run)
	}
}
