//go:build long

package docs

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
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
	t       *testing.T
	dir     string            // working directory
	ports   map[string]string // ports on the page, and those that replace them
	where   string            // the current command with its line number, for messages
	goreman *terminal
	member  *terminal // the last member that was started without goreman
}

var readmeAddress = regexp.MustCompile(`(127\.0\.0\.1:|--port )(\d+)`)

// goremanPort is the default port on which goreman accepts commands.
const goremanPort = "8555"

// newReadmeRun returns a run in an empty directory, into which it copies the Procfile and the given repository files.
func newReadmeRun(t *testing.T, dir string, files ...string) *readmeRun {
	harness.Need(t, "curl")
	r := &readmeRun{t: t, dir: dir, ports: map[string]string{goremanPort: harness.FreePort(t)}}
	for _, file := range files {
		r.writeExecutable(file, harness.ReadFile(t, "../../"+file))
	}
	r.writeExecutable("Procfile", r.replacePorts(harness.ReadFile(t, "../../Procfile")))
	return r
}

func (r *readmeRun) writeExecutable(file, text string) {
	path := filepath.Join(r.dir, file)
	harness.Must(r.t, os.MkdirAll(filepath.Dir(path), 0o700))
	harness.Must(r.t, os.WriteFile(path, []byte(text), 0o700))
}

func (r *readmeRun) replacePorts(s string) string {
	return readmeAddress.ReplaceAllStringFunc(s, func(a string) string {
		m := readmeAddress.FindStringSubmatch(a)
		if r.ports[m[2]] == "" {
			r.ports[m[2]] = harness.FreePort(r.t)
		}
		return m[1] + r.ports[m[2]]
	})
}

// command returns a command that runs a script in a shell.
func (r *readmeRun) command(script string) *exec.Cmd {
	env := []string{"GOREMAN_RPC_ADDR=127.0.0.1", "GOREMAN_RPC_PORT=" + r.ports[goremanPort]}
	return harness.Command(r.dir, env, "/bin/sh", "-c", r.replacePorts(script))
}

// client returns a client for the member that has this port on the page.
func (r *readmeRun) client(port string) *harness.Process {
	return &harness.Process{T: r.t, Name: "the member on port " + port, URL: r.replacePorts("http://127.0.0.1:" + port)}
}

// block runs the commands of a block until one fails.
func (r *readmeRun) block(b readmeBlock) {
	r.t.Helper()
	for i, line := range strings.Split(strings.TrimSpace(b.text), "\n") {
		r.where = fmt.Sprintf("README.md:%d: %s", b.line+i, line)
		r.line(line)
		if r.t.Failed() {
			return
		}
	}
}

// line runs a command. If the command starts members, line waits until they are ready, as the README instructs.
func (r *readmeRun) line(line string) {
	r.t.Helper()
	const ready = "ready to serve client requests"
	switch {
	case line == "go tool goreman start":
		r.goreman = openTerminal(r.t, r.command("exec "+line))
		r.goreman.waitFor(ready, 3)
	case strings.HasPrefix(line, "go tool goreman run start "):
		before := strings.Count(r.goreman.output(), ready)
		r.shell(line)
		r.goreman.waitFor(ready, before+1)
	case strings.HasPrefix(line, "./pontoon "):
		r.member = openTerminal(r.t, r.command("exec "+line))
		r.member.waitFor(ready, 1)
	case strings.HasPrefix(line, "curl "), strings.HasPrefix(line, "go tool goreman run stop "):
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
	const curl = `curl() { command curl -sS --max-time 20 "$@"; }`
	out, err := r.command(curl + "\n" + command).CombinedOutput()
	if err != nil {
		r.t.Errorf("%s\nthe command failed: %v: %s", r.where, err, out)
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

// readmeKey matches the maximum length of a key in docs/reference/limits.gen.md.
var readmeKey = regexp.MustCompile(`\| key \| ([\d,]+) bytes`)

// This test uses the prebuilt binary. TestRaftexampleHabits covers the build in tools/start.sh.
func TestBasicsReadmeCommands(t *testing.T) {
	t.Parallel()
	r := newReadmeRun(t, t.TempDir(), "go.mod", "go.sum")
	harness.Must(t, os.Mkdir(filepath.Join(r.dir, "tools"), 0o700))
	for _, name := range []string{"tools/start.sh", "pontoon"} {
		harness.Must(t, os.Symlink(pontoontest.Binary(t), filepath.Join(r.dir, name)))
	}
	for _, b := range readmeBlocks(t, harness.ReadFile(t, "../../README.md")) {
		if b.notRun != "" {
			t.Logf("README.md:%d is not run: %s", b.line, b.notRun)
			continue
		}
		r.block(b)
		if t.Failed() {
			return // the rest would only fail, too
		}
	}
	r.goreman.waitFor("removed from the cluster", 1)
	r.goreman.waitFor("Terminating pontoon3", 1)

	limit := readmeKey.FindStringSubmatch(harness.ReadFile(t, "../../docs/reference/limits.gen.md"))[1]
	longest, err := strconv.Atoi(strings.ReplaceAll(limit, ",", ""))
	harness.Must(t, err)
	r.client("12380").Put(strings.Repeat("k", longest), "hello")
	r.client("12380").Want(http.StatusRequestURITooLong, http.MethodPut, "/"+strings.Repeat("k", longest+1), "hello")

	r.member.pressCtrlC()
	r.goreman.pressCtrlC()
}

// alarming matches a log line that a new user would take for a problem.
var alarming = regexp.MustCompile(`(?i).*(error|warn|fail|refused|could not|cannot).*`)

// stableDir returns an empty directory that has the same path in each run, because Go compiles a package again if its
// path changes. It waits while another run uses the directory.
func stableDir(t *testing.T) string {
	cache, err := os.UserCacheDir()
	harness.Must(t, err)
	parent := filepath.Join(cache, "pontoon-tests")
	harness.Must(t, os.MkdirAll(parent, 0o700))
	lock, err := os.Open(parent)
	harness.Must(t, err)
	t.Cleanup(func() { harness.Must(t, lock.Close()) })
	harness.Must(t, syscall.Flock(int(lock.Fd()), syscall.LOCK_EX))

	dir := filepath.Join(parent, "copy")
	harness.Must(t, os.RemoveAll(dir)) // left by a run that was killed
	harness.Must(t, os.Mkdir(dir, 0o700))
	t.Cleanup(func() { harness.Must(t, os.RemoveAll(dir)) })
	return dir
}

// The steps familiar to raftexample users work in a fresh copy of the repository. This test is not parallel, because
// it compiles the server.
func TestRaftexampleHabits(t *testing.T) {
	r := newReadmeRun(t, stableDir(t), strings.Fields(harness.RunTool(t, "git", "-C", "../..", "ls-files"))...)
	r.shell("go build -o pontoon .")
	r.line("./pontoon --id 1 --cluster http://127.0.0.1:12379 --port 12380")
	r.client("12380").Put("my-key", "alone")
	r.member.pressCtrlC()

	r.shell("rm pontoon") // goreman needs no separate build
	r.line("go tool goreman start")
	r.client("12380").Want(http.StatusNotFound, http.MethodGet, "/my-key", "")
	for _, line := range alarming.FindAllString(r.member.output()+r.goreman.output(), -1) {
		t.Errorf("a healthy first start logs: %s", line)
	}

	ports := []string{"12380", "22380", "32380"}
	for i, port := range ports {
		name := fmt.Sprint("pontoon", i+1)
		r.line("go tool goreman run stop " + name)
		if _, err := r.client(port).TryStatus(); err == nil {
			t.Fatalf("%s is still running", name)
		}
		r.client(ports[(i+1)%3]).Put("my-key", "without "+name)
		r.line("go tool goreman run start " + name)
		r.client(port).Get("my-key", "without "+name)
	}

	r.line("curl -L http://127.0.0.1:12380/4 -XPOST -d http://127.0.0.1:42379")
	r.line("./pontoon --id 4 --port 42380 --join " +
		"--cluster http://127.0.0.1:12379,http://127.0.0.1:22379,http://127.0.0.1:32379,http://127.0.0.1:42379")
	r.line("curl -L http://127.0.0.1:12380/3 -XDELETE")
	r.goreman.waitFor("Terminating pontoon3", 2)
	r.client("12380").Put("my-key", "with member 4")
	r.client("42380").Get("my-key", "with member 4")

	r.goreman.pressCtrlC()
	r.member.pressCtrlC()
}
