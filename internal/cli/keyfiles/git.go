package keyfiles

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
)

// errNoWorkTree means that Git has no say about a directory: it is outside of all work trees, or git is not installed.
var errNoWorkTree = errors.New("not in a work tree")

// callerVariables are set by Git for hooks and aliases. They describe the caller's repository and working directory, so
// they would make git apply the wrong rules in the source.
var callerVariables = []string{"GIT_DIR", "GIT_WORK_TREE", "GIT_COMMON_DIR", "GIT_INDEX_FILE", "GIT_LITERAL_PATHSPECS"}

// git runs git in dir, and returns the items of its output, each of which ends in a NUL.
func git(ctx context.Context, dir string, args ...string) ([]string, error) {
	// A commit can contain files that look like a bare repository, whose configuration could name a program to run.
	safety := []string{"-c", "safe.bareRepository=explicit", "-c", "core.fsmonitor="}
	command := exec.CommandContext(ctx, "git", slices.Concat(safety, args)...)
	command.Dir = dir
	command.Env = slices.DeleteFunc(os.Environ(), func(variable string) bool {
		name, _, _ := strings.Cut(variable, "=")
		return slices.Contains(callerVariables, name)
	})
	command.Env = append(command.Env, "LC_ALL=C", "GIT_DISCOVERY_ACROSS_FILESYSTEM=1")
	var message strings.Builder
	command.Stderr = &message

	out, err := command.Output()
	// Only the message tells that the search found no repository, rather than one that is damaged or refused.
	if errors.Is(err, exec.ErrNotFound) || strings.Contains(message.String(), "fatal: not a git repository (or any") {
		return nil, errNoWorkTree
	}
	if err != nil {
		reason := strings.Join(strings.Fields(message.String()), " ")
		return nil, fmt.Errorf("could not ask git which files belong to the source: %w\n%s\n"+
			"fix this, or use a copy of the files outside the work tree", err, reason)
	}
	return strings.FieldsFunc(string(out), func(c rune) bool { return c == 0 }), nil
}

// ignoredFiles returns the untracked files below dir that Git ignores. A nested repository is one name that ends in a
// slash. A directory that is itself ignored, like a build's output, does not count as part of the work tree. isTop is
// set if dir contains .git.
func ignoredFiles(ctx context.Context, dir string, isTop bool) (names []string, inWorkTree bool, err error) {
	names, err = git(ctx, dir, "ls-files", "-z", "--others", "--ignored", "--exclude-standard")
	if errors.Is(err, errNoWorkTree) {
		return nil, false, nil
	}
	if err != nil || len(names) == 0 || isTop { // the pattern * would match the top too
		return names, true, err
	}

	itself, err := realPath(dir) // "." would also match a pattern for the directory's files, such as config/*
	if err != nil {
		return nil, false, err
	}
	_, err = git(ctx, dir, "check-ignore", "--quiet", itself)
	if exit, is := errors.AsType[*exec.ExitError](err); is && exit.ExitCode() == 1 { // it is not ignored
		return names, true, nil
	}
	return nil, false, err
}

// sparseFiles returns the files and submodules below dir that Git would commit even if they are not in the work tree,
// as in a sparse checkout.
func sparseFiles(ctx context.Context, dir string) (names []string, err error) {
	tracked, err := git(ctx, dir, "ls-files", "-z", "-t")
	for _, item := range tracked {
		if name, isSkipped := strings.CutPrefix(item, "S "); isSkipped {
			names = append(names, name)
		}
	}
	return names, err
}

// checkLinks checks the symbolic links in the path of a directory. Most are part of the machine's setup. But a pull
// request can replace the source with a link, so that the preview prints the pipeline's credentials.
func checkLinks(ctx context.Context, dir string) error {
	start := filepath.Clean(dir) // becomes the root, the working directory, or one of its parents
	for start != filepath.Dir(start) && filepath.Base(start) != ".." {
		start = filepath.Dir(start)
	}
	for { // dir is not cleaned, because that would drop a link that is followed by ..
		dir = strings.TrimRight(filepath.ToSlash(dir), "/")
		parent, name := filepath.Split(dir)
		if name == "" {
			return nil
		}
		info, err := os.Lstat(dir)
		if err == nil && info.Mode()&fs.ModeSymlink != 0 {
			err = checkLink(ctx, dir, start)
		}
		if err != nil {
			return err
		}
		dir = parent
	}
}

// checkLink accepts a tracked link only if it leads to tracked files. Without a work tree, the origin of a link is
// unknown, so it must stay below the start of the path.
func checkLink(ctx context.Context, link, start string) error {
	target, err := realPath(link)
	if err != nil {
		return err
	}
	parent, name := filepath.Split(link)
	tracked, err := git(ctx, parent, "ls-files", "-z", "--", ":(literal)"+name)
	isSafe := false
	switch {
	case errors.Is(err, errNoWorkTree):
		start, err = realPath(start)
		if err != nil {
			return err
		}
		below, err := filepath.Rel(start, target)
		inGitDir := slices.Contains(strings.Split(filepath.ToSlash(below), "/"), gitDir)
		isSafe = err == nil && filepath.IsLocal(below) && below != "." && !inGitDir
	case err != nil:
		return err
	case len(tracked) == 0:
		isSafe = true
	default:
		isSafe = isCommitted(ctx, parent, target)
	}
	if !isSafe {
		return fmt.Errorf("%q is a symbolic link that a commit could have pointed at private files; "+
			"if you trust it, name its target, %q", link, target)
	}
	return nil
}

// isCommitted reports whether the work tree of dir, or one of its submodules, tracks files below target, and ignores all
// others there. The first command fails for a target outside the work tree.
func isCommitted(ctx context.Context, dir, target string) bool {
	tracked, err := git(ctx, dir, "ls-files", "-z", "--recurse-submodules", "--", ":(literal)"+target)
	if err != nil || len(tracked) == 0 {
		return false
	}
	untracked, err := git(ctx, target, "ls-files", "-z", "--others", "--exclude-standard")
	return err == nil && len(untracked) == 0
}

// realPath returns the absolute path of a file, without symbolic links.
func realPath(name string) (string, error) {
	if !filepath.IsAbs(name) {
		workDir, err := os.Getwd()
		if err != nil {
			return "", err
		}
		name = workDir + separator + name // filepath.Abs would resolve .. before the links in workDir
	}
	return filepath.EvalSymlinks(name)
}
