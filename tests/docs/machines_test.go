//go:build long && linux

package docs

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// TestThreeMachines runs the commands in docs/three-machines.md. Each machine is a network namespace with an address
// from the page, and a directory for its files. The operator uses the hub's namespace. Shell functions replace the
// commands that need ssh or another user, and this test starts and stops the unit, as systemd would.
func TestThreeMachines(t *testing.T) {
	t.Parallel()
	s, operator := newMachines(t, 4)
	page := harness.ReadFile(t, "../../docs/three-machines.md")
	began := time.Now()
	var install, copyFiles string
	for _, b := range readmeBlocks(t, page) {
		switch {
		case strings.HasPrefix(b.text, "id=1 "): // step 2
			install = b.text
			s.install(install)
		case strings.Contains(b.text, "ssh-keygen"): // machine 3 is lost, and replaced
			copyFiles = b.text
			s.Procs[3].Kill()
			s.resetDisk(3)
			s.runBlock(operator, b.line, copyFiles)
			s.runOn(3, strings.Replace(install, "id=1 ", "id=3 ", 1))
			s.WaitReady(3)
		case strings.Contains(b.text, "pontoon recover"): // machines 2 and 3 are lost
			s.Kill(2, 3)
			s.runOn(1, b.text)
		case strings.HasPrefix(b.text, "systemctl stop"): // machine 3 comes back, and machine 2 is replaced
			s.runOn(3, b.text)
			s.resetDisk(2)
			s.runBlock(operator, b.line, strings.ReplaceAll(copyFiles, "10.0.0.3", "10.0.0.2"))
			s.runOn(2, strings.Replace(install, "id=1 ", "id=2 ", 1))
			s.WaitReady(2)
		case strings.Contains(b.text, "backup.env"): // see TestThreeMachinesDisaster
		case strings.Contains(b.text, "members add"):
			s.runBlock(operator, b.line, strings.ReplaceAll(copyFiles, "10.0.0.3", "10.0.0.4"))
			s.runBlock(operator, b.line, b.text) // add it first, or it would add itself because ID 4 was removed
			s.runOn(4, strings.NewReplacer("id=1 ", "id=4 ", "10.0.0.3:12379", "10.0.0.3:12379,https://10.0.0.4:12379").Replace(install))
			s.WaitReady(4)
		default:
			s.runBlock(operator, b.line, b.text)
		}
	}
	s.runBlock(operator, 0, "./pontoon get web/greeting # → hello")
	t.Logf("all commands took %v", time.Since(began).Round(time.Millisecond))

	for _, m := range regexp.MustCompile(`'(10\.0\.0\.\d:\d+)'`).FindAllStringSubmatch(page, -1) {
		target := &harness.Process{T: t, Name: m[1], URL: "http://" + m[1], HTTP: s.Web}
		target.Want(http.StatusOK, http.MethodGet, "/metrics", "")
	}
	open := harness.Submatches(`(?m)^\| (\d+) \|`, page) // in the page's table
	slices.Sort(open)
	for id, p := range s.Procs {
		if got := listeningPorts(t, p); !slices.Equal(got, open) {
			t.Errorf("machine %d listens on ports %v, but the page opens %v in the firewall", id, got, open)
		}
		s.awaitBackup(id, "web/greeting")
	}
}

// All machines are lost with their disks. The commands on the page restore an encrypted backup from a bucket, and a
// client continues with its old token.
func TestThreeMachinesDisaster(t *testing.T) {
	t.Parallel()
	harness.Need(t, "minio", "age-keygen")
	s, operator := newMachines(t, 3)
	const endpoint = "10.0.0.254:9000"
	var bucket *harness.Process
	s.Hub.Do(func() { bucket = harness.SpawnMinio(t, endpoint) })
	bucket.HTTP = s.Web
	bucket.WaitForStatus(http.StatusOK, http.MethodGet, harness.MinioReady, "")
	blocks := readmeBlocks(t, strings.NewReplacer("https://s3.example.com", bucket.URL+"\nNO_PROXY=10.0.0.0/8",
		"systemctl restart pontoon", "systemctl stop pontoon\nsystemctl start pontoon",
	).Replace(harness.ReadFile(t, "../../docs/three-machines.md")))
	block := func(text string) string {
		return blocks[slices.IndexFunc(blocks, func(b readmeBlock) bool { return strings.Contains(b.text, text) })].text
	}
	run := func(texts ...string) {
		for _, text := range texts {
			s.runBlock(operator, 0, block(text))
		}
	}
	enableBackups := func() {
		for id := 1; id <= 3; id++ {
			operator.run(fmt.Sprintf("scp backup.env root@10.0.0.%d:", id))
			s.runOn(id, block("cat backup.env"))
		}
		poll.Within(t, 2*time.Minute+poll.Timeout, "an upload", func() bool { return s.Procs[3].Logged("backup written") })
	}
	run("go build")
	s.install(block("id=1 "))
	run("pontoon status", "token create web", "age-keygen -o")
	enableBackups()
	run("pontoon verify")

	s.KillAll()
	for id := 1; id <= 3; id++ {
		s.resetDisk(id)
	}
	operator.run("rm pontoon; unset PONTOON_BACKUP_DIR AWS_ENDPOINT_URL AWS_ACCESS_KEY_ID AWS_SECRET_ACCESS_KEY")
	s.runBlock(operator, 0, regexp.MustCompile(`.*pontoon secret.*\n`).ReplaceAllString(block("go build"), ""))
	s.install(block("id=1 "))
	run("pontoon status", "pontoon restore")
	s.runBlock(operator, 0, "./pontoon get web/greeting # → hello")
	run("10.0.0.2:9121/web/greeting")

	enableBackups() // the new cluster has the same flags as the old one, but leaves its backups alone
	if got := operator.run("./pontoon verify $PONTOON_BACKUP_DIR 2>&1 || true"); strings.Count(got, "backups: ") != 2 {
		t.Errorf("verify does not list both clusters: %s", got)
	}
}

// Prometheus accepts the configuration on the page.
func TestThreeMachinesAlerts(t *testing.T) {
	t.Parallel()
	_, config, _ := strings.Cut(harness.ReadFile(t, "../../docs/three-machines.md"), "```yaml\n")
	config, _, _ = strings.Cut(config, "```")
	dir := t.TempDir()
	file := harness.WriteFile(t, dir, "prometheus.yml", config)
	harness.WriteFile(t, dir, "alerts.yml", harness.ReadFile(t, "../../deploy/alerts.yml"))
	if out := harness.RunTool(t, "promtool", "check", "config", file); !strings.Contains(out, "1 rule files found") {
		t.Error(out)
	}
}

// machines are the machines on the page: 10.0.0.1 and so on.
type machines struct {
	*harness.NetCluster
	shells []*docShell // one for each machine
}

// newMachines creates n empty machines, and returns them with the operator's shell.
func newMachines(t *testing.T, n int) (*machines, *docShell) {
	s := &machines{NetCluster: harness.NewNetCluster(t, n)}
	s.Web.Timeout = poll.Timeout // these tests do not disconnect members
	operator := s.newOperator(pontoontest.Binary(t))
	for id := range s.Namespaces {
		s.resetDisk(id + 1)
		sh := s.shell(s.Namespaces[id], id+1, s.path(id+1, "root"))
		sh.run("PATH=$PATH:" + s.path(id+1, "usr/local/bin"))
		s.shells = append(s.shells, sh)
	}
	return s, operator
}

// install runs step 2 of the page on the first three machines.
func (s *machines) install(text string) {
	s.T.Helper()
	for id := 1; id <= 3; id++ {
		s.runOn(id, strings.Replace(text, "id=1 ", fmt.Sprintf("id=%d ", id), 1))
	}
	s.WaitReady(1, 2, 3)
}

// newOperator starts the operator's shell, in a directory that looks like a clone of the repository.
func (s *machines) newOperator(binary string) *docShell {
	s.T.Helper()
	source, err := filepath.Abs("../..")
	harness.Must(s.T, err)
	sh := s.shell(s.Hub, 254, s.Dir)
	sh.run(fmt.Sprintf(`ln -s %s/deploy deploy
		go() { ln -s %s pontoon; }
		path() { echo "$1" | sed 's|^root@\([^:]*\):$|\1/root|; s|^root@\([^:]*\):|\1|'; }
		scp() { # FILE... DIRECTORY
			for to; do :; done
			while [ $# -gt 1 ]; do cp $(path "$1") "$(path "$to")"; shift; done
		}`, source, binary))
	sh.run(`alias ssh-keygen=:`)
	// An operator would repeat a command that fails during an election, and a busy machine can have one at any time.
	sh.run(`export PONTOON_TIMEOUT=1m; curl() { command curl -s --fail --retry 60 --retry-delay 1 "$@"; }`)
	return sh
}

// resetDisk deletes the files of a machine, except those in root's home directory.
func (s *machines) resetDisk(id int) {
	s.T.Helper()
	for _, dir := range []string{"usr/local/bin", "etc/systemd/system", "var/lib", "root"} {
		top, _, deleted := strings.Cut(dir, "/")
		if deleted {
			harness.Must(s.T, os.RemoveAll(s.path(id, top)))
		}
		harness.Must(s.T, os.MkdirAll(s.path(id, dir), 0o700))
	}
}

// awaitBackup waits until a machine has a backup that contains a text. A member writes one when it starts. If there is
// no leader at that moment, which happens on a busy machine, it tries again a minute later, unless it is stopped first.
func (s *machines) awaitBackup(id int, text string) {
	s.T.Helper()
	poll.Within(s.T, 2*time.Minute+poll.Timeout, "a backup", func() bool {
		files, err := filepath.Glob(s.path(id, "var/backups/pontoon/*.ndjson"))
		harness.Must(s.T, err)
		return slices.ContainsFunc(files, func(f string) bool { return strings.Contains(harness.ReadFile(s.T, f), text) })
	})
}

// path returns the path of a machine's file.
func (s *machines) path(id int, file string) string {
	return filepath.Join(s.Dir, fmt.Sprintf("10.0.0.%d", id), file)
}

// localPaths replaces absolute paths in a text with those of a machine's files, and removes the user pontoon.
func (s *machines) localPaths(id int, text string) string {
	text = regexp.MustCompile(`(^|[\s=])(/(?:usr|etc|var)/)`).ReplaceAllString(text, "${1}"+s.path(id, "")+"${2}")
	return strings.ReplaceAll(text, " -o pontoon ", " ")
}

// shell starts a shell on a machine.
func (s *machines) shell(ns harness.Netns, id int, dir string) (sh *docShell) {
	s.T.Helper()
	ns.IP("addr add 10.0.0.%d/24 dev peers", id)
	ns.Do(func() { sh = newDocShell(s.T, dir) })
	sh.run(`set -e; useradd() { :; }; systemctl() { :; }`)
	return sh
}

// runBlock runs a code block of the page, and checks its output. If a command fails, the shell and the test end.
func (s *machines) runBlock(sh *docShell, line int, text string) {
	s.T.Helper()
	want := harness.Submatches(`(?m)# → (.*)$`, text)
	if got := sh.run(text); want != nil && !readmeMatches(got, strings.Join(want, "\n")) {
		s.T.Errorf("docs/three-machines.md:%d prints %q, want %q", line, got, want)
	}
}

// runOn runs a code block of the page on a machine.
func (s *machines) runOn(id int, text string) {
	s.T.Helper()
	commands := ""
	for line := range strings.Lines(s.localPaths(id, text)) {
		start := strings.HasPrefix(line, "systemctl start ")
		if !start && !strings.HasPrefix(line, "systemctl stop ") {
			commands += line
			continue
		}
		s.shells[id-1].run(commands)
		commands = ""
		switch {
		case start:
			s.boot(id)
			if !strings.Contains(line, "--no-block") {
				s.WaitReady(id)
			}
		case s.Procs[id].Running():
			s.Procs[id].Stop()
		}
	}
	s.shells[id-1].run(commands)
}

// boot starts the unit that the page has installed, as systemd would.
func (s *machines) boot(id int) {
	s.T.Helper()
	unit := s.localPaths(id, harness.ReadFile(s.T, s.path(id, "etc/systemd/system/pontoon.service")))
	setting := func(name string) string {
		return regexp.MustCompile(`(?m)^` + name + `=(.*)$`).FindStringSubmatch(unit)[1]
	}
	env := strings.Fields(harness.ReadFile(s.T, setting("EnvironmentFile")))
	args := strings.Fields(setting("ExecStart"))
	s.Run(id, harness.Command("/", env, args[0], args[1:]...)).URL = fmt.Sprintf("http://10.0.0.%d:9122", id)
}

// listeningPorts returns the TCP ports on which a process listens. No other process may use its network namespace.
func listeningPorts(t *testing.T, p *harness.Process) (ports []string) {
	t.Helper()
	listening := regexp.MustCompile(`(?m)^ *\d+: \w+:(\w{4}) \w+:\w{4} 0A `)
	for _, protocol := range []string{"tcp", "tcp6"} {
		sockets := harness.ReadFile(t, fmt.Sprintf("/proc/%d/net/%s", p.PID(), protocol))
		for _, m := range listening.FindAllStringSubmatch(sockets, -1) {
			port, err := strconv.ParseUint(m[1], 16, 16)
			harness.Must(t, err)
			ports = append(ports, fmt.Sprint(port))
		}
	}
	slices.Sort(ports)
	return ports
}
