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

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// These tests run the commands in README.md and docs/tutorial.md, and compare their output with the text after →.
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
	page  string                      // file name, for messages
	dir   string                      // working directory
	ports map[string]string           // ports on the page, and those that replace them
	procs map[string]*harness.Process // by name in the Procfile, or by command line
	env   []string                    // variables that the page has set
	where string                      // the current command with its line number, for messages
}

var readmeAddress = regexp.MustCompile(`(127\.0\.0\.1:|--port )(\d+)`)

func newReadmeRun(t *testing.T, text string) *readmeRun {
	harness.Need(t, "curl")
	r := &readmeRun{
		t: t, page: "the page", dir: t.TempDir(), procs: map[string]*harness.Process{},
		ports: map[string]string{"9021": harness.FreePort(t), "9121": harness.FreePort(t)}, // the defaults
	}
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

// launch starts a member with a command of the page. If the command uses the default ports, environment variables
// replace them.
func (r *readmeRun) launch(name string, args []string) {
	r.t.Helper()
	if old := r.procs[name]; old != nil && old.Running() {
		r.t.Fatalf("%s is already running", name)
	}
	args = strings.Fields(r.replacePorts(strings.Join(args, " ")))
	port := r.ports["9121"]
	if i := slices.Index(args, "--port"); i >= 0 {
		port = args[i+1]
	}
	env := []string{"PONTOON_PORT=" + r.ports["9121"], "PONTOON_CLUSTER=http://127.0.0.1:" + r.ports["9021"]}
	p := harness.Launch(r.t, r.dir, env, args...)
	p.URL = "http://127.0.0.1:" + port
	r.procs[name] = p
}

// block runs the commands of a block until one fails.
func (r *readmeRun) block(b readmeBlock) {
	r.t.Helper()
	for i, line := range strings.Split(strings.TrimSpace(b.text), "\n") {
		r.where = fmt.Sprintf("%s:%d: %s", r.page, b.line+i, line)
		if r.line(line); r.t.Failed() {
			return
		}
	}
}

var readmeAssignment = regexp.MustCompile(`^(?:export )?([A-Z_]+=\S+)$`)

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
	case strings.HasPrefix(line, "go tool goreman run stop ") && len(words) == 6:
		p := r.procs[words[5]]
		if p == nil {
			r.t.Fatalf("%s\nno such process in the Procfile", r.where)
		}
		p.Stop()
	case strings.HasPrefix(line, "go tool goreman run start ") && len(words) == 6:
		args := procfile(r.t)[words[5]]
		if args == nil {
			r.t.Fatalf("%s\nno such process in the Procfile", r.where)
		}
		r.launch(words[5], args)
		r.procs[words[5]].WaitReady()
	case line == "go build -o pontoon .":
		harness.Must(r.t, os.Symlink(pontoontest.Binary(r.t), filepath.Join(r.dir, "pontoon")))
	case strings.HasPrefix(line, "go run . bench "):
		args := strings.Fields(r.replacePorts(line))[3:]
		args = append(args, "--rate", "50", "--duration", "3s") // override earlier flags
		p := harness.Launch(r.t, r.dir, nil, args...)
		if code := p.Wait(); code != 0 || !strings.Contains(p.Stdout(), "puts/s") {
			r.t.Errorf("%s\nexit code %d: %s%s", r.where, code, p.Stdout(), p.Stderr())
		}
	case strings.HasPrefix(line, "./pontoon status"): // on a busy machine, a slow disk impairs the cluster for a moment
		command, want, _ := strings.Cut(line, "# → ")
		poll.Until(r.t, r.where, func() bool { return readmeMatches(r.shell(command+"|| true"), want) })
	case words[0] == "cp", words[0] == "printf", words[0] == "./pontoon" && !strings.HasPrefix(words[1], "-"):
		command, want, shown := strings.Cut(line, "# → ")
		if got := r.shell(command); shown && !readmeMatches(got, want) {
			r.t.Errorf("%s\nprinted %q", r.where, got)
		}
	case words[0] == "./pontoon":
		if _, err := os.Stat(filepath.Join(r.dir, "pontoon")); err != nil {
			r.t.Fatalf("%s\nthe page has not built the program before: %v", r.where, err)
		}
		r.launch(line, words[1:])
		r.procs[line].WaitReady()
	case readmeAssignment.MatchString(line):
		r.env = append(r.env, r.replacePorts(readmeAssignment.FindStringSubmatch(line)[1]))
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
	cmd.Env = append(os.Environ(), r.env...)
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
	pages := []string{"../../README.md", "../../docs/tutorial.md"}
	r := newReadmeRun(t, harness.ReadFile(t, pages[0])+harness.ReadFile(t, pages[1]))
	for _, page := range pages {
		r.page = page
		for _, b := range readmeBlocks(t, harness.ReadFile(t, page)) {
			if b.notRun != "" {
				t.Logf("%s:%d is not run: %s", page, b.line, b.notRun)
				continue
			}
			if r.block(b); t.Failed() {
				return // the rest would only fail, too
			}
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

// TestReadmeGoClient runs the command in README.md that makes Pontoon's packages available to another module. That
// module has the example of package pontoontest as its test, which also uses package client.
func TestReadmeGoClient(t *testing.T) {
	t.Parallel()
	harness.Need(t, "go")
	root, err := filepath.Abs("../..")
	harness.Must(t, err)
	r := &readmeRun{t: t, dir: t.TempDir()}
	asTest := strings.NewReplacer("Example()", "TestExample(t *testing.T)", "var t *testing.T", "")
	harness.WriteFile(t, r.dir, "example_test.go", asTest.Replace(harness.ReadFile(t, root+"/pontoontest/example_test.go")))
	r.shell("go mod init example")
	for _, b := range blocksFor(t, harness.ReadFile(t, "../../README.md")) {
		r.shell(strings.ReplaceAll(b.text, "$HOME/pontoon", root))
	}
	if got := r.shell("go test -v"); !strings.Contains(got, "--- PASS: TestExample") {
		t.Errorf("go test printed %s", got)
	}
}

// blocksFor returns the blocks of a page whose comment names this test.
func blocksFor(t *testing.T, page string) []readmeBlock {
	t.Helper()
	isOther := func(b readmeBlock) bool { return !strings.Contains(b.notRun, t.Name()) }
	all := slices.DeleteFunc(readmeBlocks(t, page), isOther)
	if len(all) == 0 {
		t.Fatal("the page has no block for this test")
	}
	return all
}
