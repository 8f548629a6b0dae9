package keyfiles

import (
	"fmt"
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
	noGit        bool
	want         string // a regular expression for the names of the files, or for the error
}

func (tt directoryTest) run(t *testing.T) {
	root := t.TempDir()
	writeConfig(t, root)
	runScript(t, root, prelude+tt.script)
	t.Chdir(filepath.Join(root, "repo", tt.workDir))
	for _, variable := range tt.env {
		name, value, _ := strings.Cut(strings.ReplaceAll(variable, "ROOT", root), "=")
		t.Setenv(name, value)
	}

	target := Target{Prefix: "p/", Delete: !tt.keep, NoGit: tt.noGit}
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

func runScript(t *testing.T, dir, script string) {
	t.Helper()
	command := exec.Command("sh", "-ec", script)
	command.Dir = dir
	if out, err := command.CombinedOutput(); err != nil {
		t.Fatalf("the script failed: %v\n%s\n%s", err, out, script)
	}
}

// writeConfig replaces the machine's configuration of Git.
func writeConfig(t *testing.T, root string) {
	config := filepath.Join(root, "gitconfig")
	must(t, os.WriteFile(config, []byte("[user]\nname=a\nemail=a@example.com\n[protocol]\nallow=always\n"), 0o600))
	t.Setenv("GIT_CONFIG_GLOBAL", config)
	t.Setenv("GIT_CONFIG_NOSYSTEM", "1")
	t.Setenv("XDG_CONFIG_HOME", root)
}

const addSubmodule = `git init -q ../lib; file ../lib/b; echo secret >../lib/.gitignore; commit ../lib
git submodule -q add ../lib c/lib; commit; `

// brokenGit imitates the placeholder on a Mac without the command line tools.
const brokenGit = `mkdir ../bin; printf '#!/bin/sh\necho xcrun >&2; exit 1' >../bin/git; chmod +x ../bin/git`

const oldGit = `mkdir ../bin; printf '#!/bin/sh\necho git version 2.9.5.windows.1' >../bin/git; chmod +x ../bin/git`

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
		{name: "no work tree", script: "rm -rf .git; " + brokenGit, env: []string{"PATH=ROOT/bin"}, want: ".env a"},
		{name: "rules that are not checked out", script: "git sparse-checkout set --no-cone /c/; file c/.env", want: "a"},
		{name: "leftover", script: "rm -rf .git; file .git/HEAD", want: ".env a"},
		{name: "with --no-git", env: []string{"PATH=ROOT"}, noGit: true, want: ".env a"},
		{name: "above the ceiling", env: []string{"GIT_CEILING_DIRECTORIES=ROOT/repo"}, want: "a"},
		{name: "empty attribute", script: "echo '* x=' >.gitattributes", want: "a"},

		{name: "no git", env: []string{"PATH=ROOT"}, want: "error: could not ask git.*not found.*--no-git"},
		{name: "broken git", script: brokenGit, env: []string{"PATH=ROOT/bin"}, want: "error: .*xcrun.*--no-git"},
		{name: "damaged HEAD", script: "git init -q ..; echo x >.git/HEAD", want: "error: could not ask git.*"},
		{name: "another owner", env: []string{"GIT_TEST_ASSUME_DIFFERENT_OWNER=1"}, want: "error: .*safe.directory.*"},
		{name: "damaged index", script: "echo x >.git/index", want: "error: could not ask git.*index.*"},
		{name: "missing repository", script: "rm -rf .git; echo 'gitdir: gone' >.git", want: "error: could not ask git.*gone.*"},
		{name: "old git", script: oldGit, env: []string{"PATH=ROOT/bin"}, want: "error: git 2.9 is too old; install 2.17 or later.*--no-git"},
		{name: "only ignored files", script: "rm c/a", want: "error: .*no files, or only.*git add --force.*"},
		{name: "deployed before", stored: ".env", keep: true, want: `error: .*"p/.env" exists.*git add --force.*pontoon del`},
		{name: "repository deployed before", script: "git init -q c/build", stored: "build/d/b", want: `error: .*"p/build/d/b" exists.*`},
		{name: "other keys", script: "file c/build/x", stored: ".env* .env2 .env/x build/ build/old", want: "a"},
	} {
		t.Run(tt.name, tt.run)
	}
}

func TestIncompleteDirectory(t *testing.T) {
	const pointer = `version https://git-lfs.github.com/spec/v1\noid sha256:4d7a\nsize 12345\n`
	const (
		sparse   = "file c/d/b c/e/b; commit; git sparse-checkout set --cone c/e"
		clone    = addSubmodule + "git clone -q . ../clone; "
		missing  = `error: the submodule ".*lib" is not checked out; run git submodule update.*`
		moved    = `error: the submodule ".*lib" is not at the recorded commit.*`
		skipped  = `error: ".*/%s" is outside the sparse checkout, or .*git sparse-checkout add.*`
		conflict = "git checkout -qb x; echo 1 >c/a; commit; git checkout -q -; echo 2 >c/a; commit; ! git merge x; "
		// It stops at a conflict outside the source, before the commit that adds c/b.
		rebase   = "git branch x; echo 1 >n; commit; git checkout -q x; echo 2 >n; commit; file c/b; commit; "
		rebasing = `error: ".*repo" is in the middle of a rebase.*git rebase --continue.*`
	)
	for _, tt := range []directoryTest{
		{name: "missing submodule", script: clone, dir: "../clone/c", keep: true, want: missing},
		{name: "stray file in a missing submodule", script: clone + "file ../clone/c/lib/x", dir: "../clone/c", want: missing},
		{name: "source is a missing submodule", script: clone + "file ../clone/c/lib/x", dir: "../clone/c/lib", want: missing},
		{name: "source in a missing submodule", script: clone + "file ../clone/c/lib/d/x", dir: "../clone/c/lib/d", want: "error: .*"},
		{name: "emptied submodule", script: addSubmodule + "git -C c/lib rm -qr .", stored: "lib/b", want: "error: .*is empty.*"},
		{name: "moved submodule", script: addSubmodule + "file c/lib/x; commit c/lib", want: moved},
		{name: "source in a moved submodule", script: addSubmodule + "file c/lib/d/x; commit c/lib", dir: "c/lib/d", want: moved},
		{
			name:   "moved submodule that git status omits",
			script: addSubmodule + "git config submodule.c/lib.ignore all; file c/lib/x; commit c/lib",
			want:   moved,
		},
		{name: "added submodule", script: addSubmodule + "git -C c/lib rm -q .gitignore; commit c/lib; git add .", want: "a lib/b"},
		{
			name:   "submodule that a pull has removed",
			script: addSubmodule + "git clone -q --recursive \"$PWD\" ../clone; git rm -q c/lib; commit; git -C ../clone pull -q",
			dir:    "../clone/c",
			want:   `error: ".*lib" is left over from a submodule.*remove.*`,
		},
		{name: "work tree in the source", script: "git worktree add -q c/modules; rm c/modules/.gitignore", want: "a modules/c/a"},
		{name: "conflict", script: conflict, want: `error: ".*c/a" has a conflict.*git add.*`},
		{name: "rebase", script: rebase + "! git rebase -", want: rebasing},
		{name: "rebase with patches", script: rebase + "! git rebase --apply -", want: rebasing},
		{name: "rebase around a submodule", script: addSubmodule + rebase + "! git rebase -", dir: "c/lib", want: rebasing},
		{name: "aborted rebase", script: rebase + "git rebase - || git rebase --abort", want: "a b"},
		{name: "conflict elsewhere", script: conflict + "file d/b", dir: "d", want: "b"},
		{name: "empty", script: "rm -rf .git c/.env; mkdir c/e", stored: "e/b", want: "error: .*is empty.*"},
		{name: "empty, in a checkout", script: "mkdir c/e", stored: "e/b", want: `error: .*"e/" is empty.*`},
		{name: "empty, among new files", script: "file c/d/b; mkdir c/d/e", stored: "d/e/b", want: `error: .*"d/e/" is empty.*`},
		{name: "empty and ignored", script: "mkdir c/build", stored: "build/b", want: `error: .*"build/" is empty.*`},
		{name: "submodule without its files", script: addSubmodule + "rm c/lib/b c/lib/.gitignore", stored: "lib/b", want: "error: .*is empty.*"},
		{name: "empty, without --delete", script: "rm -rf .git c/.env; mkdir c/e", stored: "e/b", keep: true, want: "a"},
		{name: "empty, with keys that stay", script: "rm -rf .git c/.env; mkdir c/e", stored: "e/ e/lock* else removed/b", want: "a"},
		{name: "emptied on purpose", script: "rm -rf .git c/.env; file c/e/.gitkeep", stored: "e/b", want: "a e/.gitkeep"},
		{name: "sparse", script: sparse, keep: true, want: fmt.Sprintf(skipped, "d/b")},
		{name: "sparse index", script: sparse + " --sparse-index", want: fmt.Sprintf(skipped, "d/b")},
		{
			name:   "sparse, without a submodule",
			script: addSubmodule + "git clone -q --sparse . ../clone; git -C ../clone sparse-checkout set --no-cone /c/a",
			dir:    "../clone/c",
			want:   fmt.Sprintf(skipped, "lib"),
		},
		{name: "sparse, around the source", script: sparse, dir: "c/e", stored: "b d/b", want: "b"},
		{name: "skip-worktree", script: "git update-index --skip-worktree c/a", want: fmt.Sprintf(skipped, "a")},
		{name: "assume-unchanged", script: "git update-index --assume-unchanged c/a", want: fmt.Sprintf(skipped, "a")},
		{name: "one file for two names", script: "ln -f c/a c/A || :; git update-index --add --cacheinfo 100644,$(git rev-parse :c/a),c/A",
			want: `error: "a" is also in Git in another letter case.*`},
		{name: "file becomes a directory", script: "rm c/a; file c/a/b", want: "a/b"},
		{name: "directory becomes a file", script: "file c/d/b; commit; rm -r c/d; file c/d", want: "a d"},
		{name: "deleted but not staged", script: "file c/b; commit; rm c/b", stored: "b", want: "a"},
		{name: "only .gitkeep", script: "file e/.gitkeep e/d/.gitkeep", dir: "e", want: "error: the directory has no files.*"},
		{name: "LFS pointer", script: "printf '" + pointer + "' >c/b", want: `error: "b" is a Git LFS pointer.*`},
		{name: "git-crypt", script: `printf '\0GITCRYPT\0x' >c/b`, noGit: true, want: `error: "b" is .*git-crypt unlock`},
		{name: "text about LFS", script: "printf 'like " + pointer + "' >c/b", want: "a b=like .*"},
		{name: "pipe", script: "rm -rf .git; mkfifo c/b", want: `error: "b" is not a regular file.*`},
	} {
		t.Run(tt.name, tt.run)
	}
}

func TestLinks(t *testing.T) {
	const (
		refused = `error: ".*/l" is a symbolic link that a commit .*`
		volume  = "file ../v/..2026/b; ln -s ..2026 ../v/..data; ln -s ..data/b ../v/b"
	)
	for _, tt := range []directoryTest{
		{name: "inside", script: "ln -s a c/b", want: `error: "b" is a symbolic link, .*itself.*`},
		{
			name:   "checked out as a file",
			script: "ln -s a c/b; commit; git clone -qc core.symlinks=false . ../clone",
			dir:    "../clone/c",
			want:   `error: "b" is a symbolic link.*`,
		},
		{
			name:   "ignored, in place of a directory",
			script: "file c/d/b ../x/b; commit; rm -r c/d; ln -s ../../x c/d; echo d >.gitignore",
			want:   `error: "d/" is a symbolic link.*`,
		},
		{name: "in place of a directory", script: "file c/d/a; commit; rm -r c/d; ln -s . c/d", want: `error: "d" is a symbolic link.*`},
		{name: "volume", script: volume, dir: "../v/..data", want: "b"},
		{name: "volume from inside", script: volume, workDir: "../v", dir: "..data", want: "b"},
		{name: "top of a volume", script: volume, dir: "../v", want: `error: .* subdirectory \.\.data`},
		{name: "into a work tree", script: "ln -s repo ../current", workDir: "..", dir: "current/c", want: "a"},
		{name: "absolute", script: "mkdir ../w; ln -s ../repo/c ../w/l", workDir: "../w", dir: "ROOT/w/l", want: "a"},
		{name: "untracked", script: "file ../out/b; ln -s ../out l", dir: "l", want: "b"},
		{name: "chain", script: "ln -s c l; commit; ln -s repo ../r; ln -s ../r/l m", dir: "m", want: "a"},
		{name: "parent of a link", script: "file d/e/x d/c/b d/c/x.pem; ln -s d/e l", dir: "l/../c/", want: "b"},
		{name: "tracked", script: "ln -s c l; commit", dir: "l", want: "a"},
		{name: "tracked, into a submodule", script: "file ../lib/d/e; " + addSubmodule + "ln -s c/lib/d l; commit", dir: "l", want: "e"},

		{name: "tracked, out of the work tree", script: "file ../x/d/b; ln -s ../x l; commit", dir: "l/d", want: refused},
		{name: "tracked, with a slash", script: "file ../x/b; ln -s ../x l; commit", dir: "l/./", want: refused},
		{name: "tracked, before ..", script: "file ../x/d/b ../x/c/b; ln -s ../x/d l; commit", dir: "l/../c", want: refused},
		{name: "tracked, absolute", script: "file ../x/b; ln -s ../x l; commit", dir: "ROOT/repo/l", want: "error: .* a commit .*"},
		{name: "tracked, behind an untracked one", script: "file ../x/b; ln -s ../x l; commit; ln -s l m", dir: "m", want: refused},
		{
			name:    "tracked, behind one of the machine",
			script:  "file ../x/b; ln -s ../x l; commit; ln -s repo/l ../current",
			workDir: "..",
			dir:     "current",
			want:    refused,
		},
		{name: "tracked, to .git", script: "ln -s .git l; commit", dir: "l", want: refused},
		{name: "tracked, to ignored files", script: "file build/token; ln -s build l; commit", dir: "l", want: refused},
		{name: "tracked, to untracked files", script: "ln -s c l; commit; file c/token", dir: "l", want: refused},
		{name: "untracked files in a submodule", script: addSubmodule + "ln -s c/lib l; commit; file l/x", dir: "l", want: refused},
		{name: "tracked, to another repository", script: addSubmodule + "ln -s ../lib l; commit", dir: "l", want: refused},
		{
			name:   "tracked in another letter case",
			script: "file ../x/b; ln -s ../x L; commit; git config core.ignorecase true; mv L l",
			dir:    "l",
			want:   refused,
		},
		{name: "no git, out of the checkout", script: "file ../x/b; ln -s ../x l", noGit: true, dir: "ROOT/repo/l", want: refused},
		{name: "no git, outward", script: "file ../x/b; ln -s ../x l", noGit: true, dir: "l", want: refused},
		{name: "no git, to the working directory", script: "ln -s . l", noGit: true, dir: "l", want: refused},
		{name: "no git, behind another", script: "file ../x/b; ln -s ../x l; ln -s repo/l ../m", noGit: true, dir: "ROOT/m", want: refused},
		{name: "no git, to .GIT", script: "mkdir -p .GIT; file .GIT/b; ln -s .GIT l", noGit: true, dir: "l", want: refused},
		{name: "no git, to .git", script: "ln -s .git l", noGit: true, dir: "l", want: refused},
	} {
		t.Run(tt.name, tt.run)
	}
}
