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

// These tests run the procedures for the deployment, for backups and for emergencies. Each machine is a network
// namespace with an address from the pages, and a directory for its files. The operator uses the hub's namespace. Shell
// functions replace the commands that need ssh or another user, and the tests start and stop the units, as systemd
// would.

// TestRunbook follows the procedures one after another on the same data, as an operator would over the years.
func TestRunbook(t *testing.T) {
	t.Parallel()
	for name, lost := range map[string][]int{"one member replaced": {3}, "all members replaced": {1, 2, 3}} {
		t.Run(name, func(t *testing.T) { followRunbook(t, lost) })
	}
}

// followRunbook begins by replacing the lost machines, whose members get new IDs.
func followRunbook(t *testing.T, lost []int) {
	t.Parallel()
	harness.Need(t, "minio", "age-keygen", "etcd", "etcdctl")
	s := newMachines(t, 4)
	s.migrateFromEtcd()
	s.awaitHealthy(s.block("pontoon status"))
	s.run("token create web")

	for _, id := range lost {
		s.Procs[id].Kill()
		s.replace(id)
	}

	s.do("sed -i '/^PONTOON_CLUSTER=/s|$|,4=https://10.0.0.4:12379|' pontoon.env")
	s.install(4)
	s.start(4)
	s.Procs[4].WaitForLog("pontoon members add")
	s.run("pontoon members add https")
	s.WaitReady(4)
	open := harness.Submatches(`(?m)^\| (\d+) \|`, harness.ReadFile(t, "../../docs/deploy.md"))
	slices.Sort(open)
	for id, p := range s.Procs {
		if got := listeningPorts(t, p); !slices.Equal(got, open) {
			t.Errorf("machine %d listens on ports %v, but docs/deploy.md lists %v", id, got, open)
		}
		s.awaitBackup(id, "from/etcd")
	}

	s.do(`pontoon put web/last 1
		pontoon del --prefix web/ # → Deleted 2 keys…
		pontoon undo --prefix web/ --yes # → …2 keys are back…`)

	s.run("pontoon members remove")
	s.Procs[4].WantExit(0)
	s.do("sed -i 's|,4=https://10.0.0.4:12379||' pontoon.env")

	s.Kill(2, 3)
	s.runOn(1, s.block("pontoon recover --data-dir"))
	s.runOn(3, s.block("/var/lib/pontoon.old")) // it returns with its data
	s.replace(2)

	s.storeBackupsOffSite()
	s.useBackups()
	s.Kill(1, 2, 3)
	s.replace(1, 2, 3)
	const read = `command curl -s --cacert ca.pem -H "Authorization: Bearer $(cat web.token)" https://10.0.0.2:9121/web/greeting`
	s.do(read + " # → Awaiting a restore…")
	s.follow("emergencies", "Restore from a backup")
	s.do(`curl --cacert ca.pem -H "Authorization: Bearer $(cat web.token)" https://10.0.0.2:9121/web/greeting # → hello`)
	s.do(`etcdctl --endpoints https://10.0.0.3:2379 --cacert ca.pem --user root:$(pontoon token) get --prefix from/ ` +
		`--print-value-only # → snapshot`)
}

// migrateFromEtcd follows docs/reference/etcd-moves.md. The etcd has no TLS.
func (s *machines) migrateFromEtcd() {
	const url = "http://10.0.0.254:2379"
	s.Hub.Do(func() {
		harness.Run(s.T, harness.Command(s.Dir, nil, "etcd", "--listen-client-urls", url, "--advertise-client-urls", url))
	})
	certificates := regexp.MustCompile(`https://10.0.1.1:2379( --\S+ \S+){3}`)
	s.do("etcdctl --endpoints " + url + " --dial-timeout 1m put from/etcd snapshot")
	s.run("go build", "cat > pontoon.env", "PONTOON_INITIAL_DATA")
	s.install(1, 2, 3)
	s.do(certificates.ReplaceAllString(s.block("snapshot save etcd.db"), url))
	s.start(1, 2, 3)
	s.WaitReady(1, 2, 3)
	s.do("sed -i /^PONTOON_INITIAL_DATA=/d pontoon.env")
	s.changeSettings()
}

func (s *machines) storeBackupsOffSite() {
	var bucket *harness.Process
	s.Hub.Do(func() { bucket = harness.SpawnMinio(s.T, "10.0.0.254:9000") })
	bucket.HTTP = s.Web
	bucket.WaitForStatus(http.StatusOK, http.MethodGet, harness.MinioReady, "")
	s.follow("reference/backups", "Change the schedule or the location")
	s.follow("backups", "Create an encryption key")
	for _, step := range s.section("backups", "In a bucket") {
		s.do(strings.Replace(step, "https://s3.example.com", bucket.URL+"\nNO_PROXY=10.0.0.0/8", 1))
	}
	steps := s.section("backups", "Apply the backup settings")
	s.doWithSSH(steps[0])
	for id := 1; id <= 3; id++ { // a late first backup could miss the keys that useBackups deletes temporarily
		poll.Within(s.T, 2*time.Minute+poll.Timeout, "an upload", func() bool { return s.Procs[id].Logged("backup written") })
	}
	s.do(steps[1])
	s.follow("reference/backups", "Archive old backups")
}

// useBackups follows the sections about backups that need a running cluster with off-site backups.
func (s *machines) useBackups() {
	s.follow("backups", "List the backups", "Write a backup now", "Run a restore drill")
	s.follow("reference/backups", "Check a backup's signature")
	s.follow("reference/helm", "Back up from a pod")
	now := time.Now().UTC().Format(time.RFC3339Nano)
	s.do("pontoon del web/greeting")
	s.do(strings.ReplaceAll(s.section("backups", "Get keys from an off-site backup")[0], "--to 3d", "--to "+now))
	s.do("pontoon del from/etcd")
	s.follow("reference/restores", "Restore an etcd snapshot")
	s.do("pontoon get from/etcd # → snapshot")
}

// A learner at another site takes over with its keys, leases and tokens, but without the writes that it has missed.
func TestStandby(t *testing.T) {
	t.Parallel()
	s := newMachines(t, 4)
	s.run("go build", "cat > pontoon.env")
	s.replace(1, 2, 3)
	s.awaitHealthy(s.block("pontoon status"))
	s.run("token create web")
	s.join(4, s.operator.run(s.block("members add --learner")))
	s.do("pontoon put --ttl 1h leased 1; pontoon get leased --endpoints 10.0.0.4:9121 # → 1")
	if status := s.awaitHealthy("pontoon status"); !readmeMatches(status, "…4 of 4 members are up…learner…") {
		t.Errorf("pontoon status prints %q, want 4 of 4 members up, including a learner", status)
	}
	s.Procs[4].Stop()
	s.do("pontoon put missed 1")
	s.Kill(1, 2, 3)

	s.runOn(4, s.block("pontoon recover --data-dir"))
	s.do("export PONTOON_ENDPOINTS=10.0.0.4:9121; pontoon put later 1; pontoon ls # → later\n# → leased\n# → web/greeting")
	s.do(`pontoon get leased --json # → …"expires"…`)
	s.do(`curl --cacert ca.pem -H "Authorization: Bearer $(cat web.token)" https://10.0.0.4:9121/web/greeting # → hello`)
	s.resetDisk(1)
	s.join(1, s.operator.run("pontoon members add https://10.0.0.1:12379"))
}

// A downgrade through a backup keeps the keys, the tokens and the old directories. TestUpgrade covers real differences
// between the versions.
func TestDowngradeGuide(t *testing.T) {
	t.Parallel()
	s := newMachines(t, 3)
	s.run("go build", "cat > pontoon.env")
	s.replace(1, 2, 3)
	s.awaitHealthy(s.block("pontoon status"))
	s.run("token create web")
	s.do("cp pontoon pontoon-older")

	steps := s.section("reference/upgrades", "Downgrade after the feature level has risen")
	s.do(steps[0])
	s.runOnEach(steps[1])
	s.start(1, 2, 3)
	s.WaitReady(1, 2, 3)
	s.do(steps[2])
	s.do(`curl --cacert ca.pem -H "Authorization: Bearer $(cat web.token)" https://10.0.0.2:9121/web/greeting # → hello`)
	s.runOnEach("ls /var/lib/pontoon.newer.* # → …wal")
}

// A member that was started without flags keeps its data while it grows to three machines.
func TestGrowSingleMember(t *testing.T) {
	t.Parallel()
	s := newMachines(t, 3)
	steps := s.section("reference/members", "Grow one member to three machines")
	start := func(id int, command string) {
		if p := s.Procs[id]; p != nil {
			p.Stop()
		}
		s.Run(id, harness.Command(s.path(id, "root"), nil, pontoontest.Binary(t), strings.Fields(command)[1:]...))
	}
	start(1, "pontoon")
	s.Procs[1].WaitForLog("ready to serve")
	s.runOn(1, pontoontest.Binary(t)+" put greeting hello")

	s.do("go build; PATH=$PWD:$PATH")
	s.do(steps[0] + "for id in 1 2 3; do scp cluster.secret root@10.0.0.$id: ; done")
	start(1, steps[1])
	s.Procs[1].WaitForLog("ready to serve")
	for id := 2; id <= 3; id++ {
		add := strings.NewReplacer("10.0.0.2", fmt.Sprint("10.0.0.", id), "--id 2", fmt.Sprint("--id ", id)).Replace(steps[2])
		command := s.operator.run(add)
		s.checkOutput(add, command)
		start(id, command)
		poll.Until(t, "the new member to become a voter", func() bool {
			return !strings.Contains(s.operator.run("pontoon members"), "learner")
		})
	}
	start(1, steps[3])
	s.awaitHealthy("pontoon status")

	s.Procs[1].Kill()
	s.do("pontoon get greeting --endpoints 10.0.0.2:9121,10.0.0.3:9121 # → hello")
}

// join installs and starts a machine with the flags that pontoon members add has printed.
func (s *machines) join(id int, command string) {
	flags := regexp.MustCompile(`--id (\d+) --join .* --cluster (\S+)`).FindStringSubmatch(command)
	s.install(id)
	s.runOn(id, fmt.Sprintf(`printf 'PONTOON_JOIN=yes\nPONTOON_ID=%s\nPONTOON_CLUSTER=%s\n' > /etc/pontoon/env.local`,
		flags[1], flags[2]))
	s.start(id)
	s.WaitReady(id)
}

// Prometheus accepts the configuration in docs/operate.md.
func TestPrometheusConfiguration(t *testing.T) {
	t.Parallel()
	_, config, _ := strings.Cut(harness.ReadFile(t, "../../docs/operate.md"), "```yaml\n")
	config, _, _ = strings.Cut(config, "```")
	dir := t.TempDir()
	file := harness.WriteFile(t, dir, "prometheus.yml", config)
	harness.WriteFile(t, dir, "alerts.yml", harness.ReadFile(t, "../../deploy/alerts.yml"))
	if out := harness.RunTool(t, "promtool", "check", "config", file); !strings.Contains(out, "1 rule files found") {
		t.Error(out)
	}
}

// machines are the machines on the pages: 10.0.0.1 and so on.
type machines struct {
	*harness.NetCluster
	shells   []*docShell // one for each machine
	operator *docShell
	blocks   []readmeBlock
}

// newMachines creates n empty machines.
func newMachines(t *testing.T, n int) *machines {
	s := &machines{NetCluster: harness.NewNetCluster(t, n)}
	s.Web.Timeout = poll.Timeout // these tests do not disconnect members
	s.operator = s.newOperator(pontoontest.Binary(t))
	pages := []string{"deploy", "security", "operate", "emergencies", "from-etcd", "reference/etcd-moves", "reference/sites"}
	for _, page := range pages {
		s.blocks = append(s.blocks, readmeBlocks(t, harness.ReadFile(t, "../../docs/"+page+".md"))...)
	}
	for id := range s.Namespaces {
		s.resetDisk(id + 1)
		sh := s.shell(s.Namespaces[id], id+1, s.path(id+1, "root"))
		sh.run("PATH=$PATH:" + s.path(id+1, "usr/local/bin"))
		s.shells = append(s.shells, sh)
	}
	return s
}

// block returns the first code block of the pages that contains a text.
func (s *machines) block(text string) string {
	s.T.Helper()
	i := slices.IndexFunc(s.blocks, func(b readmeBlock) bool { return strings.Contains(b.text, text) })
	if i < 0 {
		s.T.Fatalf("no code block contains %q", text)
	}
	return s.blocks[i].text
}

// run runs the code blocks with these texts in the operator's shell.
func (s *machines) run(texts ...string) {
	s.T.Helper()
	for _, text := range texts {
		s.do(s.block(text))
	}
}

// section returns the shell blocks in the text that sectionText returns, except those that are not run.
func (s *machines) section(page, heading string) (texts []string) {
	s.T.Helper()
	for _, b := range readmeBlocks(s.T, sectionText(s.T, page, heading)) {
		if b.notRun == "" {
			texts = append(texts, b.text)
		}
	}
	return texts
}

// follow runs the shell blocks of these sections in the operator's shell.
func (s *machines) follow(page string, headings ...string) {
	s.T.Helper()
	for _, heading := range headings {
		for _, text := range s.section(page, heading) {
			s.doWithSSH(text)
		}
	}
}

// awaitHealthy repeats the commands until the last one, pontoon status, succeeds, and returns their output. On a busy
// machine, a slow disk or an election can impair the cluster at any time.
func (s *machines) awaitHealthy(commands string) (output string) {
	s.T.Helper()
	const failed = "the command failed"
	defer func() { s.T.Log(output) }() // explains a timeout
	poll.Until(s.T, "a healthy cluster", func() bool {
		output = s.operator.run(strings.TrimSpace(commands) + " || echo " + failed)
		return !strings.HasSuffix(output, failed)
	})
	return output
}

// install follows "Set up the machines" in docs/deploy.md.
func (s *machines) install(ids ...int) {
	s.T.Helper()
	for _, id := range ids {
		s.do(strings.Replace(s.block("scp pontoon"), "10.0.0.1 10.0.0.2 10.0.0.3", fmt.Sprint("10.0.0.", id), 1))
		s.runOn(id, s.block("useradd"))
		s.runOn(id, strings.Replace(s.block("id=1 "), "id=1 ", fmt.Sprintf("id=%d ", id), 1))
	}
}

func (s *machines) start(ids ...int) {
	s.T.Helper()
	for _, id := range ids {
		s.runOn(id, s.block("systemctl start --no-block"))
	}
}

// replace sets up machines with empty disks, and waits until they are ready.
func (s *machines) replace(ids ...int) {
	s.T.Helper()
	for _, id := range ids {
		s.resetDisk(id)
	}
	s.install(ids...)
	s.start(ids...)
	s.WaitReady(ids...)
}

// changeSettings applies pontoon.env to the first three machines.
func (s *machines) changeSettings() {
	s.T.Helper()
	s.follow("operate", "Change settings")
}

// newOperator starts the operator's shell, in a directory that looks like a clone of the repository.
func (s *machines) newOperator(binary string) *docShell {
	s.T.Helper()
	source, err := filepath.Abs("../..")
	harness.Must(s.T, err)
	sh := s.shell(s.Hub, 254, s.Dir)
	sh.run(fmt.Sprintf(`ln -s %s/deploy deploy
		go() { ln -sf %s pontoon; }
		path() { echo "$1" | sed 's|^root@\([^:]*\):$|\1/root|; s|^root@\([^:]*\):|\1|'; }
		scp() { # FILE... DIRECTORY
			for to; do :; done
			while [ $# -gt 1 ]; do cp $(path "$1") "$(path "$to")"; shift; done
		}`, source, binary))
	sh.run(`ssh() { echo "$*" >> ssh.log; }`) // see doWithSSH
	// An operator would repeat a command that fails during an election, and a busy machine can have one at any time.
	sh.run(`export PONTOON_TIMEOUT=1m; curl() { command curl -s --fail --retry 60 --retry-delay 1 "$@"; }`)
	return sh
}

// resetDisk deletes the files of a machine, except those in root's home directory.
func (s *machines) resetDisk(id int) {
	s.T.Helper()
	for _, dir := range []string{"usr", "etc", "var"} {
		harness.Must(s.T, os.RemoveAll(s.path(id, dir)))
	}
	for _, dir := range strings.Fields("usr/local/bin etc/systemd/system etc/default var/lib var/log/pontoon var/tmp root") {
		harness.Must(s.T, os.MkdirAll(s.path(id, dir), 0o700))
	}
}

// awaitBackup waits until a machine has a backup that contains a text. A member writes one when it starts, or within
// a minute of the first write.
func (s *machines) awaitBackup(id int, text string) {
	s.T.Helper()
	poll.Within(s.T, 2*time.Minute+poll.Timeout, "a backup", func() bool {
		files, err := filepath.Glob(s.path(id, "var/backups/pontoon*/*.ndjson"))
		harness.Must(s.T, err)
		return slices.ContainsFunc(files, func(f string) bool { return strings.Contains(harness.ReadFile(s.T, f), text) })
	})
}

// path returns the path of a machine's file.
func (s *machines) path(id int, file string) string {
	return filepath.Join(s.Dir, fmt.Sprintf("10.0.0.%d", id), file)
}

// localPaths replaces absolute paths in a text with those of a machine's files. It removes the users and the
// package commands, which belong to the host.
func (s *machines) localPaths(id int, text string) string {
	text = regexp.MustCompile(`(^|[\s=])(/(?:usr|etc|var)/)`).ReplaceAllString(text, "${1}"+s.path(id, "")+"${2}")
	return strings.NewReplacer(" -o pontoon ", " ", " -o etcd ", " ", "apt-mark ", ": ").Replace(text)
}

// shell starts a shell on a machine.
func (s *machines) shell(ns harness.Netns, id int, dir string) (sh *docShell) {
	s.T.Helper()
	ns.IP("addr add 10.0.0.%d/24 dev peers", id)
	ns.Do(func() { sh = newDocShell(s.T, dir) })
	sh.run(`set -e; useradd() { :; }; chown() { :; }; systemctl() { :; }`)
	sh.run(`alias etcdctl='etcdctl --command-timeout 1m'`) // "etcdctl get" ignores ETCDCTL_COMMAND_TIMEOUT
	return sh
}

// do runs commands in the operator's shell, and checks their output. If a command fails, the shell and the test end.
func (s *machines) do(text string) {
	s.T.Helper()
	s.checkOutput(text, s.operator.run(text))
}

// checkOutput compares the output of commands with the text after their arrows, if they have any.
func (s *machines) checkOutput(commands, got string) {
	s.T.Helper()
	want := harness.Submatches(`(?m)# → (.*)$`, commands)
	if want != nil && !readmeMatches(got, strings.Join(want, "\n")) {
		s.T.Errorf("%s\nprints %q", commands, got)
	}
}

// doWithSSH is like do, but afterward runs the commands that were passed to ssh on their machines.
func (s *machines) doWithSSH(text string) {
	s.T.Helper()
	log := harness.WriteFile(s.T, s.Dir, "ssh.log", "")
	s.do(text)
	for line := range strings.Lines(harness.ReadFile(s.T, log)) {
		host, command, _ := strings.Cut(line, " ")
		id, err := strconv.Atoi(strings.TrimPrefix(host, "root@10.0.0."))
		harness.Must(s.T, err)
		s.runOn(id, command)
	}
}

// unitCommand matches a line that starts or stops a unit.
var unitCommand = regexp.MustCompile(`^systemctl (start|stop|restart) (--no-block )?(\w+)`)

// runOn runs a code block of the page on a machine, and checks its output.
func (s *machines) runOn(id int, text string) {
	s.T.Helper()
	var commands, output string
	for line := range strings.Lines(s.localPaths(id, text)) {
		m := unitCommand.FindStringSubmatch(line)
		if m == nil {
			commands += line
			continue
		}
		output += s.shells[id-1].run(commands)
		commands = ""
		action, noBlock, unit := m[1], m[2], m[3]
		isRunning := s.Procs[id] != nil && s.Procs[id].Running()
		if action != "start" && isRunning {
			s.Procs[id].Stop()
		}
		if action == "stop" {
			continue
		}
		if unit == "etcd" {
			s.bootEtcd(id)
		} else {
			s.boot(id)
		}
		if noBlock == "" {
			s.WaitReady(id)
		}
	}
	s.checkOutput(text, output+s.shells[id-1].run(commands))
}

// boot starts the unit that the page has installed, as systemd would.
func (s *machines) boot(id int) {
	s.T.Helper()
	unit := harness.ReadFile(s.T, s.path(id, "etc/systemd/system/pontoon.service"))
	var env []string
	for _, file := range harness.Submatches(`(?m)^EnvironmentFile=-?(.*)$`, unit) {
		env = append(env, strings.Fields(s.localPaths(id, harness.ReadFile(s.T, s.path(id, file))))...)
	}
	args := strings.Fields(s.localPaths(id, harness.Submatches(`(?m)^ExecStart=(.*)$`, unit)[0]))
	s.Run(id, harness.Command("/", env, args[0], args[1:]...)).URL = fmt.Sprintf("http://10.0.0.%d:9122", id)
}

// listeningPorts returns the TCP ports on which a process listens. No other process may listen in its namespace.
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
