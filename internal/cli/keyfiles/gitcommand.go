package keyfiles

import (
	"cmp"
	"crypto/rand"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

// A checkout can arrive with its .git, whose configuration can name programs. Git must start none of them:
//
//   - Filters, text converters and hooks belong to commands that convert files or write the index, such as status, diff
//     and hash-object. This package must not use those commands.
//   - Pagers need a terminal.
//   - safeOptions turns off the file system monitor.
//   - A partial clone fetches missing objects with whatever program its remote names, so no protocol is allowed.

// safeOptions override the configuration, also in the commands that Git itself runs. A fetch downloads bundles without
// checking their protocol.
var safeOptions = []string{"-c", "safe.bareRepository=explicit", "-c", "core.fsmonitor=", "-c", "fetch.bundleURI="}

// oldestGit is the major and minor version of the oldest Git that works.
var oldestGit = []int{2, 17}

// callerVariables would make git apply the wrong rules in the source. Git sets most of them for hooks and aliases, to
// describe the caller's repository. With GIT_NO_LAZY_FETCH, Git would skip missing rules instead of failing to fetch them.
var callerVariables = regexp.MustCompile(`^GIT_(DIR|WORK_TREE|COMMON_DIR|INDEX_FILE|CONFIG|LITERAL_PATHSPECS|NO_LAZY_FETCH)=`)

// git runs git in c.dir, and returns the items of its output. NULs separate the items of both input and output.
func (c *checkout) git(input []string, args ...string) []string {
	// Git searches for the repository only at the top, where it also checks the owner. A search from below could end at
	// committed files that look like a repository.
	top := findTop(c.dir)
	if c.repository == "" {
		c.checkVersion()
		c.repository = strings.TrimSuffix(c.run(top, nil, nil, "rev-parse", "--absolute-git-dir"), "\n")
	}

	out := c.run(c.dir, []string{"--git-dir=" + c.repository, "--work-tree=" + top}, input, args...)
	if out == "" {
		return nil
	}
	return strings.Split(strings.TrimSuffix(out, "\x00"), "\x00")
}

// line is like git, for a command that prints one line.
func (c *checkout) line(args ...string) string {
	return strings.TrimSuffix(strings.Join(c.git(nil, args...), ""), "\n")
}

// checkVersion fails if Git is older than oldestGit.
func (c *checkout) checkVersion() {
	out := c.run(findTop(c.dir), nil, nil, "--version")
	var major, minor int
	if _, err := fmt.Sscanf(out, "git version %d.%d", &major, &minor); err != nil {
		c.fail(fmt.Sprintf("git --version prints %q", out))
	} else if slices.Compare([]int{major, minor}, oldestGit) < 0 {
		c.err = fmt.Errorf("git %d.%d is too old; install %d.%d or later\n"+
			"or read all files as they are, including ignored ones, with --no-git", major, minor, oldestGit[0], oldestGit[1])
	}
}

// run returns the output of a command of Git, or "" if it or an earlier one has failed.
func (c *checkout) run(dir string, options, input []string, args ...string) string {
	if c.err != nil {
		return ""
	}
	command := exec.CommandContext(c.ctx, "git", slices.Concat(safeOptions, options, args)...)
	command.Dir = dir
	command.Env = append(slices.DeleteFunc(os.Environ(), callerVariables.MatchString),
		"LC_ALL=C",
		"GIT_FLUSH=0",
		"GIT_DISCOVERY_ACROSS_FILESYSTEM=1",
		"GIT_CEILING_DIRECTORIES="+filepath.Dir(findTop(dir)),
		"GIT_ALLOW_PROTOCOL="+rand.Text(), // the configuration could define a protocol with any fixed name, even ""
	)
	command.Stdin = strings.NewReader(strings.Join(input, "\x00"))
	var message strings.Builder
	command.Stderr = &message

	out, err := command.Output()
	// Git only warns if it cannot read a directory, or cannot fetch the rules for one.
	reason := strings.Join(strings.Fields(message.String()), " ")
	isIncomplete := strings.Contains(reason, "could not open directory") || strings.Contains(reason, "fatal: ")
	foundNothing := args[0] == "check-ignore" && command.ProcessState.ExitCode() == 1
	failed := err != nil && !foundNothing
	if isIncomplete || failed {
		c.fail(cmp.Or(reason, fmt.Sprint(err)))
		return ""
	}
	return string(out)
}

// fail records that Git has not answered, unless there is an earlier error.
func (c *checkout) fail(reason string) {
	if c.err == nil {
		c.err = fmt.Errorf("could not ask git which files belong to the source: %s\n"+
			"fix this, or read all files as they are, including ignored ones, with --no-git", reason)
	}
}
