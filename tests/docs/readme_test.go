//go:build long

package docs

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// These tests run the commands in README.md for the local cluster, and compare their output with the text after →.
// They replace ports with free ones, and run servers in the background.

// readmeBlock is a block of shell commands (```sh).
type readmeBlock struct {
	line   int    // line number of its first command on the page
	text   string // the commands
	notRun string // REASON in the comment above the block: <!-- not run: REASON -->
}

var notRun = regexp.MustCompile(`^<!-- not run: (.+) -->$`)

// readmeBlocks returns the shell blocks of a page.
func readmeBlocks(t *testing.T, text string) (blocks []readmeBlock) {
	t.Helper()
	fenced, shell := false, false
	above := ""
	for i, line := range strings.Split(text, "\n") {
		switch {
		case strings.HasPrefix(line, "```"):
			fenced, shell = !fenced, !fenced && line == "```sh"
			if shell {
				b := readmeBlock{line: i + 2}
				if m := notRun.FindStringSubmatch(above); m != nil {
					b.notRun = m[1]
				}
				blocks = append(blocks, b)
			}
		case shell:
			blocks[len(blocks)-1].text += line + "\n"
		}
		above = line
	}
	if fenced || len(blocks) == 0 {
		t.Fatalf("found %d shell blocks; missing end of a block: %v", len(blocks), fenced)
	}
	return blocks
}

// readmeRun runs the commands on a page.
type readmeRun struct {
	t     *testing.T
	dir   string                      // working directory
	ports map[string]string           // ports on the page, and those that replace them
	procs map[string]*harness.Process // by name in the Procfile, or by command line
	where string                      // the current command with its line number, for messages
}

var readmeAddress = regexp.MustCompile(`(127\.0\.0\.1:|--port )(\d+)`)

func newReadmeRun(t *testing.T, text string) *readmeRun {
	harness.Need(t, "curl")
	r := &readmeRun{t: t, dir: t.TempDir(), procs: map[string]*harness.Process{}, ports: map[string]string{}}
	for _, args := range procfile(t) {
		text += strings.Join(args, " ") + "\n"
	}
	for _, m := range readmeAddress.FindAllStringSubmatch(text, -1) {
		r.ports[m[2]] = harness.FreePort(t)
	}
	return r
}

func (r *readmeRun) replacePorts(s string) string {
	return readmeAddress.ReplaceAllStringFunc(s, func(a string) string {
		m := readmeAddress.FindStringSubmatch(a)
		return m[1] + r.ports[m[2]]
	})
}

// launch starts a member with a command of the page.
func (r *readmeRun) launch(name string, args []string) {
	r.t.Helper()
	if old := r.procs[name]; old != nil && old.Running() {
		r.t.Fatalf("%s is already running", name)
	}
	args = strings.Fields(r.replacePorts(strings.Join(args, " ")))
	port := args[slices.Index(args, "--port")+1]
	p := harness.Launch(r.t, r.dir, nil, args...)
	p.URL = "http://127.0.0.1:" + port
	r.procs[name] = p
}

// block runs the commands of a block until one fails.
func (r *readmeRun) block(b readmeBlock) {
	r.t.Helper()
	for i, line := range strings.Split(strings.TrimSpace(b.text), "\n") {
		r.where = fmt.Sprintf("README.md:%d: %s", b.line+i, line)
		if r.line(line); r.t.Failed() {
			return
		}
	}
}

// line runs a command. If it starts a member, line waits until the member is ready.
func (r *readmeRun) line(line string) {
	r.t.Helper()
	words := strings.Fields(line)
	switch {
	case line == "go tool goreman -exit-on-stop=false start":
		for name, args := range procfile(r.t) {
			r.launch(name, args)
		}
		for _, p := range r.procs {
			p.WaitReady()
		}
		harness.Must(r.t, os.Symlink(pontoontest.Binary(r.t), filepath.Join(r.dir, "pontoon"))) // start.sh builds it
	case words[0] == "./pontoon":
		if _, err := os.Stat(filepath.Join(r.dir, "pontoon")); err != nil {
			r.t.Fatalf("%s\nthe page has not built the program before: %v", r.where, err)
		}
		r.launch(line, words[1:])
		r.procs[line].WaitReady()
	case words[0] == "curl":
		command, want, _ := strings.Cut(line, "# → ")
		if got := r.shell(command); !readmeMatches(got, want) {
			r.t.Errorf("%s\nreturned %q", r.where, got)
		}
	default:
		r.t.Fatalf("%s\nunknown command: add it to readmeRun.line, or write <!-- not run: REASON --> above it", r.where)
	}
}

// shell runs a command in a shell, and returns its output.
func (r *readmeRun) shell(command string) string {
	r.t.Helper()
	script := fmt.Sprintf("curl() { command curl -sS --max-time 20 \"$@\"; }\n%s\n", r.replacePorts(command))
	cmd := exec.Command("/bin/sh", "-c", script)
	cmd.Dir = r.dir
	out, err := cmd.CombinedOutput()
	if err != nil {
		r.t.Errorf("%s\n%v: %s", r.where, err, out)
	}
	return strings.TrimSpace(string(out))
}

// readmeMatches reports whether an output matches the text on the page, in which … stands for any text.
func readmeMatches(got, want string) bool {
	parts := strings.Split(strings.TrimSpace(want), "…")
	for i, p := range parts {
		parts[i] = regexp.QuoteMeta(strings.TrimSpace(p))
	}
	return regexp.MustCompile(`(?s)^` + strings.Join(parts, ".*") + `$`).MatchString(got)
}

// readmeKey matches the maximum length of a key in docs/limits.gen.md.
var readmeKey = regexp.MustCompile(`\| key \| ([\d,]+) bytes`)

func TestReadmeCommands(t *testing.T) {
	t.Parallel()
	page := harness.ReadFile(t, "../../README.md")
	r := newReadmeRun(t, page)
	for _, b := range readmeBlocks(t, page) {
		if b.notRun != "" {
			t.Logf("README.md:%d is not run: %s", b.line, b.notRun)
			continue
		}
		r.block(b)
		if t.Failed() {
			return // the rest would only fail, too
		}
	}
	r.procs["pontoon3"].WantExit(0)
	r.procs["pontoon3"].WantLog("removed from the cluster")

	limit := readmeKey.FindStringSubmatch(harness.ReadFile(t, "../../docs/limits.gen.md"))[1]
	longest, err := strconv.Atoi(strings.ReplaceAll(limit, ",", ""))
	harness.Must(t, err)
	r.procs["pontoon1"].Put(strings.Repeat("k", longest), "hello")
	r.procs["pontoon1"].Want(http.StatusRequestURITooLong, http.MethodPut, "/"+strings.Repeat("k", longest+1), "hello")

	for _, p := range r.procs {
		if p.Running() {
			p.Signal(syscall.SIGINT)
			p.WantExit(0)
		}
	}
}
