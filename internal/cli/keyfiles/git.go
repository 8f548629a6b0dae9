package keyfiles

import (
	"bytes"
	"cmp"
	"context"
	"crypto/sha1"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// callerVariables are set by Git for hooks and aliases. They describe the caller's repository and working directory, so
// they would make git apply the wrong rules in the source.
var callerVariables = regexp.MustCompile(`^GIT_(DIR|WORK_TREE|COMMON_DIR|INDEX_FILE|LITERAL_PATHSPECS)=`)

// isTop reports whether dir is the top of a checkout. It may be damaged, but a .git with a single file is a leftover.
func isTop(dir string) bool {
	_, statErr := os.Lstat(filepath.Join(dir, gitDir)) // on Windows, os.ReadDir takes a file for missing
	entries, err := os.ReadDir(filepath.Join(dir, gitDir))
	return !errors.Is(statErr, os.ErrNotExist) && (err != nil || len(entries) > 1)
}

// findTop returns the top of the checkout that contains a real path, or "". Without one, git is never run.
func findTop(dir string) string {
	for ; !isTop(dir); dir = filepath.Dir(dir) {
		if dir == filepath.Dir(dir) {
			return ""
		}
	}
	return dir
}

// submoduleLink matches the file .git of a submodule, whose repository is inside that of its parent.
var submoduleLink = regexp.MustCompile(`^gitdir: (.*/)?\.git/(worktrees/[^/]+/)?modules/`)

// wasSubmodule reports whether an untracked repository was a submodule. git pull leaves a removed or renamed one behind.
func wasSubmodule(dir string) bool {
	link, err := os.ReadFile(filepath.Join(dir, gitDir)) // fails for a repository of its own
	return err == nil && submoduleLink.Match(link)
}

// checkout asks Git about a directory in a work tree.
type checkout struct {
	ctx context.Context
	dir string // a real path
	err error  // the first failure, or a refusal

	hasOthers  bool                 // set by isIgnored
	attributes map[[2]string]string // by the names of the file and of the attribute
	autoCRLF   bool
}

// git runs git in c.dir, and returns the items of its output. NULs separate the items of both input and output.
func (c *checkout) git(input []string, args ...string) []string {
	// A commit can contain files that look like a bare repository, whose configuration could name a program to run.
	safety := []string{"-c", "safe.bareRepository=explicit", "-c", "core.fsmonitor="}
	command := exec.CommandContext(c.ctx, "git", slices.Concat(safety, args)...)
	command.Dir = c.dir
	// Git must use the repository that findTop has found, and a partial clone must not fetch anything.
	command.Env = append(slices.DeleteFunc(os.Environ(), callerVariables.MatchString), "LC_ALL=C", "GIT_FLUSH=0",
		"GIT_DISCOVERY_ACROSS_FILESYSTEM=1", "GIT_CEILING_DIRECTORIES="+filepath.Dir(findTop(c.dir)), "GIT_ALLOW_PROTOCOL=none")
	command.Stdin = strings.NewReader(strings.Join(input, "\x00"))
	var message strings.Builder
	command.Stderr = &message

	out, err := command.Output()
	// Git only warns if it cannot read a directory, or cannot fetch the rules for one.
	reason := strings.Join(strings.Fields(message.String()), " ")
	isIncomplete := strings.Contains(reason, "could not open directory") || strings.Contains(reason, "fatal: ")
	foundNothing := args[0] == "check-ignore" && command.ProcessState.ExitCode() == 1
	failed := err != nil && !foundNothing
	if c.err == nil && (isIncomplete || failed) {
		c.err = fmt.Errorf("could not ask git which files belong to the source: %s\n"+
			"fix this, or read all files as they are, including ignored ones, with --no-git", cmp.Or(reason, fmt.Sprint(err)))
	}
	if c.err != nil || len(out) == 0 {
		return nil
	}
	return strings.Split(strings.TrimSuffix(string(out), "\x00"), "\x00")
}

// others returns the untracked files, and repositories with a final slash. Git reads the rules for ignoring them only if
// a flag asks for it; a sparse, partial clone may lack these rules.
func (c *checkout) others(flags ...string) []string {
	return c.git(nil, append([]string{"ls-files", "-z", "--others"}, flags...)...)
}

// isIgnored reports whether c.dir is itself ignored, like a build's output. The pattern * would match the top too, and
// config/* would match "." instead of the whole path.
func (c *checkout) isIgnored() bool {
	c.hasOthers = len(c.others()) > 0
	return c.hasOthers && !isTop(c.dir) && len(c.git(nil, "check-ignore", c.dir)) > 0
}

// list returns what Git would commit, and what it ignores. It fails unless each tracked file is merged, and Git
// notices its changes.
func (c *checkout) list() (entries []entry, ignored []string) {
	var names []string
	if c.hasOthers {
		// The second path matches nothing. Without it, Git overlooks a .gitignore above c.dir that is not checked out.
		names = c.others("--exclude-standard", ".", ":/.git")
		ignored = c.others("--exclude-standard", "--ignored", ".", ":/.git")
	}
	for _, name := range names {
		entries = append(entries, entry{name: strings.TrimSuffix(name, "/"), git: c})
	}
	for _, item := range c.git(nil, "ls-files", "-z", "-v", "--stage") {
		state, name, _ := strings.Cut(item, "\t")
		entries = append(entries, entry{name: name, git: c, state: state})
		names = append(names, name)
		if !strings.HasSuffix(state, " 0") {
			c.err = fmt.Errorf("%q has a conflict; resolve it and run git add, or abort the merge", filepath.Join(c.dir, name))
		} else if !strings.HasPrefix(state, "H ") {
			c.err = fmt.Errorf("%q is outside the sparse checkout, or Git is told to overlook its changes\nrun git sparse-checkout add, "+
				"or git update-index with --no-skip-worktree or --no-assume-unchanged", filepath.Join(c.dir, name))
		}
	}

	for item := range slices.Chunk(c.git(names, "check-attr", "-z", "--stdin", "--all"), 3) {
		c.attributes[[2]string(item)] = item[2]
	}
	autoCRLF := strings.Join(c.git(nil, "config", "-z", "--default=false", "core.autocrlf"), "")
	c.autoCRLF = !slices.Contains([]string{"", "0", "false", "no", "off"}, strings.ToLower(autoCRLF))
	if c.err == nil {
		c.err = checkCommit(c.ctx, findTop(c.dir))
	}
	return entries, ignored
}

// checkCommit fails if a work tree, or one around it, lacks commits that a rebase has yet to replay, or is a submodule at
// another commit than the recorded one.
func checkCommit(ctx context.Context, top string) error {
	c := checkout{ctx: ctx, dir: top}
	repository := strings.TrimSuffix(strings.Join(c.git(nil, "rev-parse", "--absolute-git-dir"), ""), "\n")
	for _, state := range []string{"rebase-merge", "rebase-apply/rebasing"} {
		if _, err := os.Stat(filepath.Join(repository, state)); err == nil && c.err == nil {
			return fmt.Errorf("%q is in the middle of a rebase, so it may lack commits; run git rebase --continue, or --abort", top)
		}
	}
	parent := c.git(nil, "rev-parse", "--show-superproject-working-tree")
	if len(parent) == 0 {
		return c.err
	}
	c.dir = filepath.Clean(strings.TrimSuffix(parent[0], "\n"))
	if len(c.git(nil, "diff-files", "--name-only", "--ignore-submodules=dirty", "--", ":(literal)"+top)) > 0 {
		return fmt.Errorf("the submodule %q is not at the recorded commit; run git submodule update --recursive, or git add it", top)
	}
	if c.err != nil {
		return c.err
	}
	return checkCommit(ctx, c.dir)
}

// encodedCRLF matches CRLF, also in UTF-16 and UTF-32.
var encodedCRLF = regexp.MustCompile(`\r\x00*\n`)

// isControl reports whether a character may make Git take a file for binary.
func isControl(c rune) bool { return (c < ' ' && c != '\t' && c != '\n') || c == 0x7f }

// asCloned returns a file's content with the line endings that it would have after git add, in a new clone on Linux.
//
// The rules are those of gitattributes(5). Git stores a file with LF if it has the attribute text or eol, and checks it
// out with CRLF everywhere if eol says so. With text=auto, or with core.autocrlf and no attribute, it does the same,
// except for binary files and those with CRLF in the index. git ls-files --eol reports these two facts, but for all files
// it would double the command's CPU time. So it only gets the few that their content and object ID do not settle.
func (e *entry) asCloned(value []byte) ([]byte, error) {
	attribute := func(name string) string { return e.git.attributes[[2]string{e.name, name}] }
	stored := bytes.ReplaceAll(value, []byte("\r\n"), []byte("\n"))
	cloned := stored
	if attribute("eol") == "crlf" {
		cloned = bytes.ReplaceAll(stored, []byte("\n"), []byte("\r\n"))
	}
	text := cmp.Or(attribute("text"), attribute("crlf"))
	hasNoRule := text == "" && attribute("eol") == ""
	isOff := hasNoRule && !e.git.autoCRLF
	isAuto := hasNoRule || text == "auto"
	hasFilter := attribute("filter") != ""
	hasEncoding := attribute("working-tree-encoding") != ""
	switch {
	case hasEncoding && !isOff && text != "unset" && attribute("eol") == "" && encodedCRLF.Match(value):
		return nil, errors.New("it has an encoding, and its line endings depend on the system; set eol=lf or eol=crlf in .gitattributes")
	case bytes.Equal(cloned, value), text == "unset", hasEncoding, isAuto && slices.Contains(value, 0):
		return value, nil
	case isOff && e.hasInIndex(stored): // as in a checkout from Windows that is read in WSL or in a container
		return nil, errors.New("only its line endings differ from Git's; run git config core.autocrlf true, or git add to keep them")
	case isOff:
		return value, nil
	case !isAuto, !hasFilter && !bytes.ContainsFunc(stored, isControl) && (e.state == "" || e.hasInIndex(stored)):
		return cloned, nil
	case len(stored) < len(value) && e.hasInIndex(value):
		return value, nil
	}

	// Git converts a filter's output. Unless that is binary, as with git-crypt, the effect on the file is unknown.
	facts := strings.Join(e.git.others("--cached", "--eol", "--", ":(literal)"+e.name), "")
	isKept := strings.HasPrefix(facts, "i/crlf") || strings.HasPrefix(facts, "i/mixed") || strings.Contains(facts, " w/-text ")
	switch {
	case isKept, hasFilter && strings.HasPrefix(facts, "i/-text"):
		return value, nil
	case hasFilter && !e.hasInIndex(stored):
		return nil, errors.New("its line endings depend on a filter; mark it as -text in .gitattributes")
	}
	return cloned, e.git.err
}

// hasInIndex reports whether Git's index has this content for the file, with either of its hash functions.
func (e *entry) hasInIndex(content []byte) bool {
	blob := fmt.Appendf(nil, "blob %d\x00%s", len(content), content)
	return strings.Contains(e.state, fmt.Sprintf("%x", sha1.Sum(blob))) ||
		strings.Contains(e.state, fmt.Sprintf("%x", sha256.Sum256(blob)))
}

// resolve returns the real path of a directory, and checks the symbolic links in it. Most are part of the machine's
// setup. But a pull request can replace the source with a link, so that the preview prints the pipeline's credentials.
func resolve(ctx context.Context, dir string, noGit bool) (string, error) {
	volume := filepath.VolumeName(dir)
	names := strings.Split(filepath.ToSlash(dir[len(volume):]), "/")
	start := volume + "." // of the path: the working directory, one of its parents, or the root
	if names[0] == "" {
		start = volume + "/"
	}
	start, err := filepath.Abs(start)
	if err != nil {
		return "", err
	}
	start, err = filepath.EvalSymlinks(start)
	if err != nil {
		return "", err
	}

	realDir := start
	for _, name := range names { // cleaning dir would drop a link that is followed by ..
		next := filepath.Join(realDir, name)
		target, err := filepath.EvalSymlinks(next)
		if text, notLink := os.Readlink(next); err == nil && notLink == nil {
			if !filepath.IsAbs(text) {
				text = realDir + "/" + text
			}
			if err := checkLink(ctx, next, target, start, noGit); err != nil {
				return "", err
			}
			_, err = resolve(ctx, text, noGit) // a trusted link can lead through a committed one
		}
		if err != nil {
			return "", err
		}
		realDir = target
		if name == ".." && isBelow(realDir, start) {
			start = realDir
		}
	}
	return realDir, nil
}

// checkLink accepts a link that Git lists as untracked, or that leads to committed files. If Git is not asked, the origin
// of a link is unknown, so it must stay below the start of the path, and inside its checkout.
func checkLink(ctx context.Context, link, target, start string, noGit bool) error {
	c := checkout{ctx: ctx, dir: filepath.Dir(link)}
	top := findTop(c.dir)
	isSafe := isBelow(start, target) && (top == "" || isBelow(top, target))
	if top != "" && !noGit {
		isSafe = len(c.others("--", ":(literal)"+filepath.Base(link))) > 0 || c.isCommitted(target)
	}
	if c.err == nil && !isSafe {
		return fmt.Errorf("%q is a symbolic link that a commit could have pointed at private files; "+
			"if you trust it, name its target, %q", link, target)
	}
	return c.err
}

// isBelow reports whether a real path is strictly below another, and not in a .git in any letter case.
func isBelow(dir, name string) bool {
	below, err := filepath.Rel(dir, name)
	inGitDir := slices.Contains(strings.Split(strings.ToLower(filepath.ToSlash(below)), "/"), gitDir)
	return err == nil && filepath.IsLocal(below) && below != "." && !inGitDir
}

// isCommitted reports whether the work tree, or one of its submodules, tracks files below target, and ignores all others
// there. The first command fails for a target outside the work tree.
func (c checkout) isCommitted(target string) bool {
	tracked := c.git(nil, "ls-files", "--recurse-submodules", "--", ":(literal)"+target)
	c.dir = target
	return len(tracked) > 0 && len(c.others("--exclude-standard")) == 0 && c.err == nil
}
