package keyfiles

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"

	"pontoon/internal/testing/effort"
)

func TestLineEndings(t *testing.T) {
	const (
		files   = `printf 'v\n' >c/a; printf 'v\r\n' >c/dos; commit; `
		windows = files + "git clone -qc core.autocrlf=true . ../w; cd ../w; "
		again   = "; commit; rm c/x; git checkout c/x"
		filter  = windows + `echo 'x filter=f' >.gitattributes; printf 'v\r\n' >c/x; git config filter.f.clean `
		utf16   = windows + `echo 'x working-tree-encoding=UTF-16LE' >.gitattributes; printf 'v\0\n\0' >c/x`
		latin1  = windows + `echo 'x working-tree-encoding=ISO-8859-1' >.gitattributes; printf '\374\n' >c/x`
		ident   = windows + `echo '* ident' >.gitattributes; echo '$Id$' >c/x`
		damaged = `echo 'x text' >.gitattributes; printf '\r\n\0' >c/x; commit; cp -R . ../w; cd ../w`
		// The attribute comes after a binary file.
		later   = `printf '\r\n\n\0' >c/x; commit; echo '* %s' >.gitattributes; git add .gitattributes; git commit -qm later; `
		unknown = `error: "x": its right line endings are unknown.*-text.*`
		cloneAs = "git clone -qc core.autocrlf=true . ../w"
	)
	for _, tt := range []directoryTest{
		{name: "from Windows", script: windows, want: "a\n dos"},
		{name: "edited on Windows", script: windows + `printf 'e\r\n' | tee c/a c/dos c/new`, want: "a=e\n dos=e\r\n new=e"},
		{name: "new binary file", script: windows + `echo '* text' >.gitattributes; printf '\r\n\0' >c/x`, want: "a\n dos\r\n x=\r\n\x00"},
		{name: "damaged by git add", script: damaged, want: unknown},
		{name: "added as advised", script: damaged + "; echo 'x -text' >.gitattributes; git add --renormalize c/x", want: "a x=\r\n\x00"},
		{name: "odd name", script: windows + `printf 'e\r\n' >'c/ x` + "\t\n" + `y'`, want: "x\t\ny=e\n a\n dos"},
		{name: "setting without a value", script: windows + `printf '[core]\nautocrlf\n' >>.git/config`, want: "a\n dos"},
		{name: "read on another system", script: windows + "git config core.autocrlf false", want: `error: "a": .*core.autocrlf.*`},
		{name: "requested", script: windows + `echo 'x eol=crlf' >.gitattributes; printf 'e\nf' >c/x` + again, want: "a\n dos\r\n x=e\r\nf"},
		{name: "second work tree", script: files + "git config core.autocrlf true; git worktree add -q ../w", want: "a\n dos"},
		{
			name:   "submodule with its own configuration",
			script: windows + "git remote remove origin; " + addSubmodule + `git -C c/lib config core.autocrlf false; printf 'e\r\nf' | tee c/a c/lib/b`,
			want:   "a=e\nf dos\r\n lib/.gitignore=secret\n lib/b=e\r\nf",
		},
		{name: "later attribute", script: fmt.Sprintf(later, "text eol=lf") + cloneAs, want: "a x=\r\n\n\x00"},
		{name: "unknown attribute", script: fmt.Sprintf(later, "text=false") + cloneAs, want: "a x=\r\n\n\x00"},
		{name: "damaged by the checkout", script: fmt.Sprintf(later, "text") + cloneAs, want: unknown},
		{name: "damaged on all systems", script: fmt.Sprintf(later, "text eol=crlf") + cloneAs, want: unknown},
		{name: "encoding", script: utf16 + again, want: unknown},
		{name: "encoding with a rule", script: utf16 + "; echo 'x eol=lf' >>.gitattributes" + again, want: "a\n dos\r\n x\x00\n\x00"},
		{name: "encoding with CRLF", script: utf16 + "; echo 'x eol=crlf' >>.gitattributes" + again, want: ".* x\x00\r\x00\n\x00"},
		{name: "encoding as advised", script: utf16 + "; commit; echo 'x -text' >>.gitattributes" + again, want: "a\n dos\r\n x\x00\n\x00"},
		{name: "encoding with single bytes", script: latin1 + again, want: unknown},
		{name: "ident", script: ident + again, want: unknown},
		{name: "ident with a rule", script: ident + "; echo 'x eol=lf' >>.gitattributes" + again, want: "a\n dos\r\n x=.Id: \\w+ ."},
		{name: "ident without an ID", script: ident + `; printf 'e\r\nf' >c/x`, want: "a\n dos\r\n x=e\nf"},
		{name: "binary filter", script: filter + "gzip; commit", want: "a\n dos\r\n x"},
		{name: "text filter", script: filter + "'tr v w'; commit", want: unknown},
	} {
		tt.dir = "../w/c"
		t.Run(tt.name, tt.run)
	}
}

func TestFilterMustBeSetUp(t *testing.T) {
	const (
		marked  = "echo 'a filter=My.crypt' >.gitattributes; "
		refused = `error: "a": its Git filter "My.crypt" is not set up.*check the file out again.*`
	)
	for _, tt := range []directoryTest{
		{name: "missing", script: marked, want: refused},
		{name: "only required", script: marked + "git config filter.My.crypt.required true", want: refused},
		{name: "empty", script: marked + "git config filter.My.crypt.smudge ''", want: refused},
		{name: "another one", script: marked + "git config filter.my.crypt.smudge cat", want: refused},
		{name: "smudge", script: marked + "git config filter.My.crypt.smudge cat", want: "a"},
		{name: "process", script: marked + "git config --global filter.My.crypt.process false", want: "a"},
		{name: "not needed", script: marked + "echo 'a -filter' >.git/info/attributes", want: "a"},
		{name: "for other files", script: "file b; echo 'b filter=f' >.gitattributes; echo '.env filter=f' >>.gitattributes", want: "a"},
		{name: "with --no-git", script: marked, noGit: true, want: ".env a"},
		{name: "git-crypt", script: marked + `printf '\0GITCRYPT\0x' >c/a`, want: "error: .*git-crypt unlock"},
	} {
		t.Run(tt.name, tt.run)
	}
}

// Each program in the configuration creates the file $STARTED.
func TestCheckoutStartsNoProgram(t *testing.T) {
	// The clone lacks the rules for ignoring files, and files with CRLF that are not checked out.
	const partial = `printf 'v\r\n' >c/dos; echo other >elsewhere; commit; git config uploadpack.allowFilter true
git clone -q --no-checkout --filter=blob:none "file://$PWD" ../p; cd ../p; git sparse-checkout set --no-cone /c/; git checkout -q
git config remote.origin.uploadpack "touch '$STARTED'; git upload-pack"; `
	const helper = partial + `file c/.env; git config remote.origin.url %[1]s::x
printf '[alias]\nremote-%[1]s = !touch "$STARTED"\n' >>.git/config`
	const programs = `printf '#!/bin/sh\ntouch "$STARTED"\n' >../program; chmod +x ../program; program=$PWD/../program
echo '* filter=f diff=f text=auto eol=lf' >.gitattributes
configure() {
	for name in core.fsmonitor core.pager filter.f.clean filter.f.smudge filter.f.process diff.f.textconv diff.external; do
		git "$@" config $name "$program"
	done
	git "$@" config core.hooksPath "$PWD/../hooks"
}
mkdir ../hooks; cp ../program ../hooks/post-index-change; `
	const unknownRules = "error: could not ask git.*"
	for _, tt := range []directoryTest{
		{name: "complete source", script: partial, dir: "../p/c", want: "a dos"},
		{name: "edit in a partial clone", script: partial + `printf 'e\r\n' >c/a`, dir: "../p/c", want: "a=e\r\n dos"},
		{name: "incomplete source", script: partial, dir: "../p", want: "error: .*outside the sparse checkout.*"},
		{name: "unknown rules", script: partial + "file c/.env", dir: "../p/c", want: unknownRules},
		{name: "no lazy fetch", script: partial + "file c/.env", env: []string{"GIT_NO_LAZY_FETCH=1"}, dir: "../p/c", want: unknownRules},
		{name: "protocol none", script: fmt.Sprintf(helper, "none"), dir: "../p/c", want: unknownRules},
		{name: "protocol without a name", script: fmt.Sprintf(helper, ""), dir: "../p/c", want: unknownRules},
		{name: "filters and hooks", script: programs + `configure; printf 'e\r\n' | tee c/a c/b`, want: "a=e\r\n b=e"},
		{name: "around a submodule", script: addSubmodule + programs + "configure; configure -C c/lib", dir: "c/lib", want: ".* b"},
		{
			name:   "files that look like a repository",
			script: programs + "rm .gitattributes; git init -q --bare --template= c/b; configure --git-dir=c/b",
			dir:    "c/b",
			want:   "HEAD=.* config=.*",
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			started := filepath.Join(t.TempDir(), "started")
			t.Setenv("STARTED", started)
			tt.run(t)
			if _, err := os.Stat(started); err == nil {
				t.Error("git has started a program from the checkout's configuration")
			}
		})
	}
}

func TestNumberOfProcesses(t *testing.T) {
	root := t.TempDir()
	writeConfig(t, root)
	files := effort.Pick(300, 10_000)
	runScript(t, root, fmt.Sprintf(`git init -q repo; cd repo; mkdir c; git config core.autocrlf true
for i in $(seq %d); do echo v >c/$i; done; git add .; git commit -qm files`, files))

	git, err := exec.LookPath("git")
	must(t, err)
	calls := filepath.Join(root, "calls")
	must(t, os.WriteFile(filepath.Join(root, "git"), fmt.Appendf(nil, "#!/bin/sh\necho >>'%s'\nexec '%s' \"$@\"\n", calls, git), 0o700))
	t.Setenv("PATH", root+string(filepath.ListSeparator)+os.Getenv("PATH"))

	processes := func(edited int) int {
		for i := range edited {
			must(t, os.WriteFile(filepath.Join(root, "repo", "c", fmt.Sprint(i+1)), []byte("e\r\n"), 0o600))
		}
		must(t, os.WriteFile(calls, nil, 0o600))
		keys := keysOf(FromDirectory(t.Context(), filepath.Join(root, "repo", "c"), Target{Prefix: "p/"}), nil)
		if got := strings.Count(keys, "=e\n"); got != edited {
			t.Fatalf("%d of %d edited files were converted: %.200q", got, edited, keys)
		}
		lines, err := os.ReadFile(calls)
		must(t, err)
		return len(lines)
	}
	one := processes(1)
	if many := processes(files / 10); one == 0 || many > one {
		t.Errorf("git runs %d times for one edited file, and %d times for %d", one, many, files/10)
	}
}
