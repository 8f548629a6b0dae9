package keyfiles

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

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

	repository string // set by the first call of git
	hasOthers  bool   // set by isIgnored

	// These are set by list.
	attributes map[[2]string]string // by the names of the file and of the attribute
	config     map[string]string

	reports map[string]eolReport // by the file's name; set by the first call of report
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

	c.readSettings(names)
	if c.err == nil {
		c.err = checkCommit(c.ctx, findTop(c.dir))
	}
	return entries, ignored
}

// readSettings reads Git's configuration, and the attributes of the named files.
func (c *checkout) readSettings(names []string) {
	c.attributes = map[[2]string]string{}
	for item := range slices.Chunk(c.git(names, "check-attr", "-z", "--stdin", "--all"), 3) {
		c.attributes[[2]string(item)] = item[2]
	}

	c.config = map[string]string{}
	for _, item := range c.git(nil, "config", "-z", "--list") {
		name, value, hasValue := strings.Cut(item, "\n")
		if !hasValue {
			value = "true"
		}
		c.config[name] = value
	}
}

// checkCommit fails if a work tree, or one around it, lacks commits that a rebase has yet to replay, or is a submodule at
// another commit than the recorded one.
func checkCommit(ctx context.Context, top string) error {
	c := checkout{ctx: ctx, dir: top}
	parent := c.line("rev-parse", "--show-superproject-working-tree")
	if c.err != nil {
		return c.err
	}
	for _, state := range []string{"rebase-merge", "rebase-apply/rebasing"} {
		if _, err := os.Stat(filepath.Join(c.repository, state)); err == nil {
			return fmt.Errorf("%q is in the middle of a rebase, so it may lack commits; run git rebase --continue, or --abort", top)
		}
	}
	if parent == "" {
		return nil
	}

	// git diff-files would compare the commits too, but it can start filters.
	head := c.line("rev-parse", "HEAD")
	if c.err != nil {
		return c.err
	}
	c = checkout{ctx: ctx, dir: filepath.Clean(parent)}
	recorded := c.line("ls-files", "--stage", "--", ":(literal)"+top)
	if c.err == nil && !strings.HasPrefix(recorded, "160000 "+head+" 0\t") {
		return fmt.Errorf("the submodule %q is not at the recorded commit; run git submodule update --recursive, or git add it", top)
	}
	if c.err != nil {
		return c.err
	}
	return checkCommit(ctx, c.dir)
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
	inside := checkout{ctx: c.ctx, dir: target}
	return len(tracked) > 0 && len(inside.others("--exclude-standard")) == 0 && inside.err == nil
}
