package tests

import (
	"fmt"
	"maps"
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
)

// These tests run the commands in README.md, docs/tutorial.md and docs/operations.md, and compare their output with the
// text after →. They replace ports with free ones, and run servers in the background.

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

// procfile returns the arguments of the processes in the Procfile, by name.
func procfile(t *testing.T) map[string][]string {
	t.Helper()
	procs := map[string][]string{}
	for line := range strings.Lines(docPage(t, "../Procfile")) {
		if line = strings.TrimSpace(line); line == "" || line[0] == '#' {
			continue
		}
		name, command, ok := strings.Cut(line, ": exec ./start.sh ")
		if !ok || procs[name] != nil {
			t.Fatalf("Procfile: unexpected line %q", line)
		}
		procs[name] = strings.Fields(command)
	}
	return procs
}

// readmeRun runs the commands on a page.
type readmeRun struct {
	t     *testing.T
	page  string              // file name, for messages
	dir   string              // working directory
	ports map[string]string   // ports on the page, and those that replace them
	procs map[string]*process // by name in the Procfile, or by command line
	env   []string            // variables that the page has set
	where string              // the current command with its line number, for messages
}

var readmeAddress = regexp.MustCompile(`(127\.0\.0\.1:|--port )(\d+)`)

func newReadmeRun(t *testing.T, text string) *readmeRun {
	r := &readmeRun{
		t: t, page: "the page", dir: t.TempDir(), procs: map[string]*process{},
		ports: map[string]string{"9021": "", "9121": ""}, // the defaults
	}
	for _, args := range procfile(t) {
		text += strings.Join(args, " ") + "\n"
	}
	for _, m := range readmeAddress.FindAllStringSubmatch(text, -1) {
		r.ports[m[2]] = ""
	}
	free := freePorts(t, len(r.ports))
	for i, old := range slices.Sorted(maps.Keys(r.ports)) {
		r.ports[old] = fmt.Sprint(free[i])
	}
	return r
}

func (r *readmeRun) replacePorts(s string) string {
	return readmeAddress.ReplaceAllStringFunc(s, func(a string) string {
		m := readmeAddress.FindStringSubmatch(a)
		return m[1] + r.ports[m[2]]
	})
}

// launch starts a node with a command of the page. If the command uses the default ports, environment variables replace
// them.
func (r *readmeRun) launch(name string, args []string) {
	r.t.Helper()
	if old := r.procs[name]; old != nil && old.running() {
		r.t.Fatalf("%s is already running", name)
	}
	args = strings.Fields(r.replacePorts(strings.Join(args, " ")))
	port := r.ports["9121"]
	if i := slices.Index(args, "--port"); i >= 0 {
		port = args[i+1]
	}
	env := []string{"PONTOON_PORT=" + r.ports["9121"], "PONTOON_CLUSTER=http://127.0.0.1:" + r.ports["9021"]}
	p := launch(r.t, r.dir, env, args...)
	p.url = "http://127.0.0.1:" + port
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

// line runs a command. If it starts a node, line waits until the node is ready.
func (r *readmeRun) line(line string) {
	r.t.Helper()
	words := strings.Fields(line)
	switch {
	case line == "go tool goreman -exit-on-stop=false start":
		for name, args := range procfile(r.t) {
			r.launch(name, args)
		}
		for _, p := range r.procs {
			p.ready()
		}
	case strings.HasPrefix(line, "go tool goreman run stop ") && len(words) == 6:
		p := r.procs[words[5]]
		if p == nil {
			r.t.Fatalf("%s\nno such process in the Procfile", r.where)
		}
		p.stop()
	case strings.HasPrefix(line, "go tool goreman run start ") && len(words) == 6:
		args := procfile(r.t)[words[5]]
		if args == nil {
			r.t.Fatalf("%s\nno such process in the Procfile", r.where)
		}
		r.launch(words[5], args)
		r.procs[words[5]].ready()
	case line == "go build -o pontoon .":
		if err := os.Symlink(program(r.t), filepath.Join(r.dir, "pontoon")); err != nil {
			r.t.Fatal(err)
		}
	case strings.HasPrefix(line, "go run . bench "):
		args := strings.Fields(r.replacePorts(line))[3:]
		args = append(args, "--rate", "50", "--duration", "3s") // override earlier flags
		p := launch(r.t, r.dir, nil, args...)
		if code := p.wait(); code != 0 || !strings.Contains(p.stdout.String(), "puts/s") {
			r.t.Errorf("%s\nexit code %d: %s%s", r.where, code, p.stdout.String(), p.stderr.String())
		}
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
		r.procs[line].ready()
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

// readmeKey matches the maximum length of a key in docs/api.md.
var readmeKey = regexp.MustCompile(`\| key \| ([\d,]+) bytes`)

func TestReadmeCommands(t *testing.T) {
	t.Parallel()
	runTool(t, "curl", "--version")
	pages := []string{"../README.md", "../docs/tutorial.md"}
	r := newReadmeRun(t, docPage(t, pages[0])+docPage(t, pages[1]))
	for _, page := range pages {
		r.page = page
		for _, b := range readmeBlocks(t, docPage(t, page)) {
			if b.notRun != "" {
				t.Logf("%s:%d is not run: %s", page, b.line, b.notRun)
				continue
			}
			if r.block(b); t.Failed() {
				return // the rest would only fail, too
			}
		}
	}
	removed := r.procs["pontoon3"]
	if code := removed.wait(); code != 0 || !strings.Contains(removed.stderr.String(), "removed from the cluster") {
		t.Errorf("the removed member: exit code %d\n%s", code, removed.stderr.String())
	}

	limit := readmeKey.FindStringSubmatch(docPage(t, "../docs/api.md"))[1]
	longest, err := strconv.Atoi(strings.ReplaceAll(limit, ",", ""))
	if err != nil {
		t.Fatal(err)
	}
	r.procs["pontoon1"].put(strings.Repeat("k", longest), "hello")
	r.procs["pontoon1"].want(http.StatusRequestURITooLong, http.MethodPut, "/"+strings.Repeat("k", longest+1), "hello")

	for name, p := range r.procs {
		if !p.running() {
			continue
		}
		p.signal(syscall.SIGINT)
		if code := p.wait(); code != 0 {
			t.Errorf("%s: exit code %d after Ctrl-C", name, code)
		}
	}
}

// clusterWithKey starts a cluster and writes a key.
var clusterWithKey = readmeBlock{text: "go build -o pontoon .\n" +
	"go tool goreman -exit-on-stop=false start\n" +
	"curl -X PUT -d hello http://127.0.0.1:12380/my-key"}

// programWithClient is in a module of its own, and uses package client.
const programWithClient = `package main

import (
	"context"
	"fmt"
	"os"

	"pontoon/client"
)

func main() {
	c, err := client.New(client.Options{Endpoints: os.Args[1:]})
	if err == nil {
		_, err = c.Put(context.Background(), "my-key", []byte("hello"), nil)
	}
	fmt.Println(err)
}
`

// TestReadmeGoClient runs the command in README.md that makes package client available to other modules.
func TestReadmeGoClient(t *testing.T) {
	t.Parallel()
	root, err := filepath.Abs("..")
	if err != nil {
		t.Fatal(err)
	}
	s := newCluster(t, 1, 0)
	s.start(1)
	r := &readmeRun{t: t, dir: t.TempDir(), env: []string{"MEMBER=" + s.nodes[1].url}}
	if err := os.WriteFile(filepath.Join(r.dir, "main.go"), []byte(programWithClient), 0o600); err != nil {
		t.Fatal(err)
	}
	r.shell("go mod init example")
	for _, b := range blocksFor(t, docPage(t, "../README.md")) {
		r.shell(strings.ReplaceAll(b.text, "$HOME/pontoon", root))
	}
	if got := r.shell("go run . $MEMBER"); got != "<nil>" {
		t.Errorf("the program printed %q", got)
	}
}

// TestReadmeReplace runs the commands in docs/operations.md that replace a lost member, each block on a new cluster.
func TestReadmeReplace(t *testing.T) {
	t.Parallel()
	text := docPage(t, "../docs/operations.md")
	for _, b := range blocksFor(t, text) {
		t.Run(fmt.Sprint("line ", b.line), func(t *testing.T) {
			t.Parallel()
			r := newReadmeRun(t, text)
			r.block(clusterWithKey)
			r.procs["pontoon3"].crash()
			r.shell("rm -r pontoon-3")
			r.block(b)
		})
	}
}

// TestReadmeRecover runs the commands in docs/operations.md for recovering from the loss of a majority.
func TestReadmeRecover(t *testing.T) {
	t.Parallel()
	text := docPage(t, "../docs/operations.md")
	r := newReadmeRun(t, text)
	r.block(clusterWithKey)
	r.crashAndRun(text)
}

// TestReadmeRestore runs the commands in docs/operations.md for restoring a backup after the loss of all members.
func TestReadmeRestore(t *testing.T) {
	t.Parallel()
	text := docPage(t, "../docs/operations.md")
	r := newReadmeRun(t, text)
	r.block(readmeBlock{text: "go build -o pontoon .\n" +
		"./pontoon --port 12380 --cluster http://127.0.0.1:12379 --backup-dir backups --backup-every 1s\n" +
		"curl -X PUT -d hello http://127.0.0.1:12380/my-key"})
	waitFor(t, "a backup of the key", func() bool {
		return r.shell("grep -l my-key backups/*.ndjson 2>/dev/null || true") != ""
	})
	r.crashAndRun(text)
}

// crashAndRun kills all members, and runs the blocks of the page that are for this test.
func (r *readmeRun) crashAndRun(page string) {
	r.t.Helper()
	for _, p := range r.procs {
		p.crash()
	}
	for _, b := range blocksFor(r.t, page) {
		r.block(b)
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

// otherPrograms matches commands of other programs, which have their own flags.
var otherPrograms = regexp.MustCompile("(?m)" +
	"^(?:curl|docker|etcdctl|consul|kubectl|redis-cli|systemctl|useradd) .*$|`(?:etcdctl|consul) [^`]*`")

// TestReadmeNames checks that the flags and environment variables in the documents exist, and that their defaults are
// correct.
func TestReadmeNames(t *testing.T) {
	t.Parallel()
	text := docPage(t, "../README.md")
	for _, page := range []string{"guarantees", "migration", "operations", "tutorial"} {
		text += docPage(t, "../docs/"+page+".md")
	}
	flags := flagsOf(t)
	known := slices.Concat(slices.Collect(maps.Keys(flags)), slices.Collect(maps.Keys(flagsOf(t, "bench"))))
	name := regexp.MustCompile(`--([a-z][a-z-]*)`)
	for _, command := range []string{"demo", "ls", "put", "recover", "watch"} {
		help, err := exec.Command(program(t), "help", command).Output()
		if err != nil {
			t.Error(err)
		}
		for _, m := range name.FindAllStringSubmatch(string(help), -1) {
			known = append(known, m[1])
		}
	}
	for _, m := range name.FindAllStringSubmatch(otherPrograms.ReplaceAllString(text, ""), -1) {
		if !slices.Contains(known, m[1]) {
			t.Errorf("the documents mention the flag --%s, which does not exist", m[1])
		}
	}
	for _, m := range regexp.MustCompile(`PONTOON_([A-Z_]+)`).FindAllStringSubmatch(text, -1) {
		if name := strings.ToLower(strings.ReplaceAll(m[1], "_", "-")); !slices.Contains(known, name) {
			t.Errorf("the documents mention the variable PONTOON_%s, but there is no flag --%s", m[1], name)
		}
	}
	if reserve := fmt.Sprintf("`--disk-reserve` (%s)", flags["disk-reserve"]); !strings.Contains(text, reserve) {
		t.Errorf("the documents do not contain %q", reserve)
	}
	for name, value := range map[string]string{
		"max-request-timeout": "1m0s",
		"max-value-bytes":     "1MiB",
		"catch-up-bytes":      "16MiB",
		"max-data-bytes":      "half of the container's or machine's memory",
		"keep-snapshots":      "2",
	} {
		if flags[name] != value {
			t.Errorf("the default of --%s is %s, but the documents describe it as %s", name, flags[name], value)
		}
	}
}

// The Procfile has three members of one cluster, with the ports in README.md.
func TestProcfile(t *testing.T) {
	procs := procfile(t)
	if len(procs) != 3 {
		t.Fatalf("the Procfile has %d processes, want 3", len(procs))
	}
	for i, port := range []int{12380, 22380, 32380} {
		name := fmt.Sprintf("pontoon%d", i+1)
		want := fmt.Sprintf("--id %d --cluster http://127.0.0.1:12379,http://127.0.0.1:22379,http://127.0.0.1:32379 "+
			"--port %d --listen-etcd 127.0.0.1:%d", i+1, port, port+1)
		if got := strings.Join(procs[name], " "); got != want {
			t.Errorf("Procfile: %s has the arguments %s\nwant %s", name, got, want)
		}
		if !strings.Contains(docPage(t, "../README.md"), fmt.Sprint(port)) {
			t.Errorf("README.md does not mention port %d", port)
		}
	}
	info, err := os.Stat("../start.sh")
	if err != nil || info.Mode()&0o111 == 0 {
		t.Errorf("start.sh, which the Procfile uses, is not executable: %v, %v", info, err)
	}
}
