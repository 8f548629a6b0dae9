//go:build linux

package tests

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
	"testing"
	"time"
)

// TestThreeMachines runs the commands in docs/three-machines.md. Each machine is a network namespace with an address
// from the page, and a directory for its files. The operator uses the hub's namespace. Shell functions replace the
// commands that need ssh or another user, and this test starts and stops the unit, as systemd would.
func TestThreeMachines(t *testing.T) {
	t.Parallel()
	runTool(t, "curl", "--version")
	s := &machines{netCluster: newNetCluster(t, 4)}
	s.web.Timeout = waitTimeout // this test does not disconnect members
	page := docPage(t, "../docs/three-machines.md")
	operator := s.newOperator(program(t))
	for id := range s.members {
		s.resetDisk(id + 1)
		sh := s.shell(s.members[id], id+1, s.path(id+1, "root"))
		sh.run(t, "PATH=$PATH:"+s.path(id+1, "usr/local/bin"))
		s.shells = append(s.shells, sh)
	}

	began := time.Now()
	var install, copyFiles string
	for _, b := range readmeBlocks(t, page) {
		switch {
		case strings.HasPrefix(b.text, "id=1 "): // step 2
			install = b.text
			for id := 1; id <= 3; id++ {
				s.runOn(id, strings.Replace(install, "id=1 ", fmt.Sprintf("id=%d ", id), 1))
			}
			s.ready(1, 2, 3)
		case strings.Contains(b.text, "ssh-keygen"): // machine 3 is lost, and replaced
			copyFiles = b.text
			s.nodes[3].crash()
			s.resetDisk(3)
			s.runBlock(operator, b.line, copyFiles)
			s.runOn(3, strings.Replace(install, "id=1 ", "id=3 ", 1))
			s.ready(3)
		case strings.Contains(b.text, "pontoon recover"): // machines 2 and 3 are lost
			s.nodes[2].crash()
			s.nodes[3].crash()
			s.runOn(1, b.text)
		case strings.HasPrefix(b.text, "systemctl stop"): // machine 3 comes back, and machine 2 is replaced
			s.runOn(3, b.text)
			s.resetDisk(2)
			s.runBlock(operator, b.line, strings.ReplaceAll(copyFiles, "10.0.0.3", "10.0.0.2"))
			s.runOn(2, strings.Replace(install, "id=1 ", "id=2 ", 1))
			s.ready(2)
		case strings.Contains(b.text, "pontoon restore"):
			s.awaitBackups(1, 2) // the second one is from the recovered cluster
			operator.run(t, "./pontoon del web/greeting")
			s.runBlock(operator, b.line, b.text)
		case strings.Contains(b.text, "members add"):
			s.runBlock(operator, b.line, strings.ReplaceAll(copyFiles, "10.0.0.3", "10.0.0.4"))
			s.runBlock(operator, b.line, b.text) // add it first, or it would add itself because ID 4 was removed
			s.runOn(4, strings.NewReplacer("id=1 ", "id=4 ", "10.0.0.3:12379", "10.0.0.3:12379,https://10.0.0.4:12379").Replace(install))
			s.ready(4)
		default:
			s.runBlock(operator, b.line, b.text)
		}
	}
	s.runBlock(operator, 0, "./pontoon get web/greeting # → hello")
	t.Logf("all commands took %v", time.Since(began).Round(time.Millisecond))

	for _, m := range regexp.MustCompile(`'(10\.0\.0\.\d:\d+)'`).FindAllStringSubmatch(page, -1) {
		target := &process{t: t, name: m[1], url: "http://" + m[1], via: s.web}
		target.want(http.StatusOK, http.MethodGet, "/metrics", "")
	}
	var open []string // in the page's table
	for _, m := range regexp.MustCompile(`(?m)^\| (\d+) \|`).FindAllStringSubmatch(page, -1) {
		open = append(open, m[1])
	}
	slices.Sort(open)
	for id, p := range s.nodes {
		if got := listeningPorts(t, p); !slices.Equal(got, open) {
			t.Errorf("machine %d listens on ports %v, but the page opens %v in the firewall", id, got, open)
		}
		s.awaitBackups(id, 1)
	}
}

// Prometheus accepts the configuration on the page.
func TestThreeMachinesAlerts(t *testing.T) {
	t.Parallel()
	_, config, _ := strings.Cut(docPage(t, "../docs/three-machines.md"), "```yaml\n")
	config, _, _ = strings.Cut(config, "```")
	file := filepath.Join(t.TempDir(), "prometheus.yml")
	for name, text := range map[string]string{
		file: config,
		filepath.Join(filepath.Dir(file), "alerts.yml"): docPage(t, "../deploy/alerts.yml"),
	} {
		if err := os.WriteFile(name, []byte(text), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	if out := runTool(t, "promtool", "check", "config", file); !strings.Contains(out, "1 rule files found") {
		t.Error(out)
	}
}

// machines are the machines on the page: 10.0.0.1 and so on.
type machines struct {
	*netCluster
	shells []*docShell // one for each machine
}

// newOperator starts the operator's shell, in a directory that looks like a clone of the repository.
func (s *machines) newOperator(binary string) *docShell {
	s.t.Helper()
	source, err := filepath.Abs("..")
	if err != nil {
		s.t.Fatal(err)
	}
	sh := s.shell(s.hub, 254, s.dir)
	sh.run(s.t, fmt.Sprintf(`ln -s %s/deploy deploy
		go() { ln -s %s pontoon; }
		path() { echo "$1" | sed 's|^root@\([^:]*\):$|\1/root|; s|^root@\([^:]*\):|\1|'; }
		scp() { # FILE... DIRECTORY
			for to; do :; done
			while [ $# -gt 1 ]; do cp $(path "$1") "$(path "$to")"; shift; done
		}`, source, binary))
	sh.run(s.t, `alias ssh-keygen=:`)
	return sh
}

// resetDisk deletes the files of a machine, except those in root's home directory.
func (s *machines) resetDisk(id int) {
	s.t.Helper()
	for _, dir := range []string{"usr/local/bin", "etc/systemd/system", "var/lib", "root"} {
		top, _, deleted := strings.Cut(dir, "/")
		if deleted {
			if err := os.RemoveAll(s.path(id, top)); err != nil {
				s.t.Fatal(err)
			}
		}
		if err := os.MkdirAll(s.path(id, dir), 0o700); err != nil {
			s.t.Fatal(err)
		}
	}
}

func (s *machines) ready(ids ...int) {
	s.t.Helper()
	for _, id := range ids {
		s.nodes[id].ready()
	}
}

// awaitBackups waits until a machine has n backups.
func (s *machines) awaitBackups(id, n int) {
	s.t.Helper()
	waitFor(s.t, "a backup", func() bool {
		files, err := filepath.Glob(s.path(id, "var/backups/pontoon/*.ndjson"))
		return err == nil && len(files) >= n
	})
}

// path returns the path of a machine's file.
func (s *machines) path(id int, file string) string {
	return filepath.Join(s.dir, fmt.Sprintf("10.0.0.%d", id), file)
}

// localPaths replaces absolute paths in a text with those of a machine's files, and removes the user pontoon.
func (s *machines) localPaths(id int, text string) string {
	text = regexp.MustCompile(`(^|[\s=])(/(?:usr|etc|var)/)`).ReplaceAllString(text, "${1}"+s.path(id, "")+"${2}")
	return strings.ReplaceAll(text, " -o pontoon ", " ")
}

// shell starts a shell on a machine.
func (s *machines) shell(ns netns, id int, dir string) (sh *docShell) {
	s.t.Helper()
	err := ns.ip(fmt.Sprintf("addr add 10.0.0.%d/24 dev peers", id))
	if err == nil {
		err = ns.do(func() error { sh = newDocShell(s.t, dir); return nil })
	}
	if err != nil {
		s.t.Fatal(err)
	}
	sh.run(s.t, `set -e; useradd() { :; }; systemctl() { :; }`)
	return sh
}

// runBlock runs a code block of the page, and checks its output. If a command fails, the shell and the test end.
func (s *machines) runBlock(sh *docShell, line int, text string) {
	s.t.Helper()
	var want []string
	for _, m := range regexp.MustCompile(`(?m)# → (.*)$`).FindAllStringSubmatch(text, -1) {
		want = append(want, m[1])
	}
	if got := sh.run(s.t, text); want != nil && !readmeMatches(got, strings.Join(want, "\n")) {
		s.t.Errorf("docs/three-machines.md:%d prints %q, want %q", line, got, want)
	}
}

// runOn runs a code block of the page on a machine.
func (s *machines) runOn(id int, text string) {
	s.t.Helper()
	commands := ""
	for line := range strings.Lines(s.localPaths(id, text)) {
		start := strings.HasPrefix(line, "systemctl start ")
		if !start && !strings.HasPrefix(line, "systemctl stop ") {
			commands += line
			continue
		}
		s.shells[id-1].run(s.t, commands)
		commands = ""
		switch {
		case start:
			s.boot(id)
			if !strings.Contains(line, "--no-block") {
				s.ready(id)
			}
		case s.nodes[id].running():
			s.nodes[id].stop()
		}
	}
	s.shells[id-1].run(s.t, commands)
}

// boot starts the unit that the page has installed, as systemd would.
func (s *machines) boot(id int) {
	s.t.Helper()
	unit := s.localPaths(id, docPage(s.t, s.path(id, "etc/systemd/system/pontoon.service")))
	setting := func(name string) string {
		return regexp.MustCompile(`(?m)^` + name + `=(.*)$`).FindStringSubmatch(unit)[1]
	}
	env := strings.Fields(docPage(s.t, setting("EnvironmentFile")))
	args := strings.Fields(setting("ExecStart"))
	err := s.members[id-1].do(func() error {
		s.nodes[id] = launchCommand(s.t, "/", env, exec.Command(args[0], args[1:]...), args[1:])
		return nil
	})
	if err != nil {
		s.t.Fatal(err)
	}
	s.nodes[id].url, s.nodes[id].via = fmt.Sprintf("http://10.0.0.%d:9122", id), s.web
}

// listeningPorts returns the TCP ports on which a process listens. No other process may use its network namespace.
func listeningPorts(t *testing.T, p *process) (ports []string) {
	t.Helper()
	listening := regexp.MustCompile(`(?m)^ *\d+: \w+:(\w{4}) \w+:\w{4} 0A `)
	for _, protocol := range []string{"tcp", "tcp6"} {
		sockets := docPage(t, fmt.Sprintf("/proc/%d/net/%s", p.cmd.Process.Pid, protocol))
		for _, m := range listening.FindAllStringSubmatch(sockets, -1) {
			port, err := strconv.ParseUint(m[1], 16, 16)
			if err != nil {
				t.Fatal(err)
			}
			ports = append(ports, fmt.Sprint(port))
		}
	}
	slices.Sort(ports)
	return ports
}
