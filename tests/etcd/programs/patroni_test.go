package programs

import (
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// patroni has three Patroni processes, each with its PostgreSQL server.
type patroni struct {
	*workspace
	hosts    []string            // addresses of the store
	login    string              // settings with the credentials for it
	protocol string              // http or https
	section  string              // the whole section etcd3; if it is set, the three fields above are ignored
	scope    string              // name of the Patroni cluster, whose keys are under /service/SCOPE/
	timing   string              // settings with the TTL of the primary's lease, and the intervals that depend on it
	program  string              // path of Patroni
	postgres string              // directory of PostgreSQL's programs
	names    []string            // of the Patroni nodes
	web, sql []string            // their addresses: Patroni's REST API, and PostgreSQL
	running  []*exec.Cmd         // the Patroni processes
	user     *syscall.Credential // runs PostgreSQL, which rejects root
}

// Patroni selects the primary with a lease, which the primary renews every few seconds. The primary changes after a
// switchover, or if it fails.
func TestPatroni(t *testing.T) {
	p := newPatroni(t)
	c := p.newPontoon()
	c.start()
	p.section = c.followGuide("Patroni", "/etc/ssl/pontoon-ca.pem", "ca.pem") // each node has a copy
	for i := range p.running {
		p.launch(i)
	}
	p.waitFor("a primary with two replicas", func() bool { return p.primary(3) >= 0 })

	old := p.primary(3)
	next := (old + 1) % len(p.running)
	switchover := fmt.Sprintf(`{"leader":"%s","candidate":"%s"}`, p.names[old], p.names[next])
	p.waitFor("Patroni to accept the switchover", func() bool {
		resp, err := http.Post("http://"+p.web[old]+"/switchover", "application/json", strings.NewReader(switchover))
		harness.Must(t, err)
		resp.Body.Close()
		return resp.StatusCode != http.StatusPreconditionFailed || p.primary(3) == next // the candidate may not be ready yet
	})
	p.waitFor("the switchover", func() bool { return p.primary(3) == next })

	p.kill(next)
	p.waitFor("another primary", func() bool { now := p.primary(2); return now >= 0 && now != next })
	p.launch(next)
	p.waitFor("the old primary to become a replica", func() bool { now := p.primary(3); return now >= 0 && now != next })
}

// Patroni moves from etcd to Pontoon and back, as in docs/reference/etcd-moves.md, while PostgreSQL keeps running.
func TestPatroniMigration(t *testing.T) {
	p := newPatroni(t)
	p.must(os.Chown(p.pair, int(p.user.Uid), int(p.user.Gid)))
	first := p.newEtcd(3)
	first.start()
	from := first.side()
	launch := func() {
		p.hosts, p.login = from.addrs, fmt.Sprintf("cert: %s, key: %[1]s", p.pair)
		for i := range p.running {
			p.launch(i)
		}
		p.waitFor("a primary with two replicas", func() bool { return p.primary(3) >= 0 })
	}
	launch()
	primary := p.primary(3)
	pid, config := p.postgresPID(primary), filepath.Join(p.dir, "patroni0", "config.yml")
	for _, to := range []side{p.newPontoon().side(), p.newEtcd(3).side()} {
		p.output(exec.Command("patronictl", "-c", config, "pause", "--wait"))
		for _, cmd := range p.running {
			end(cmd, syscall.SIGTERM)
		}
		p.migrate(from, to)
		if to.anonymous { // etcd's JSON API does not authenticate clients by their certificates
			p.etcdctl(to.store, "auth", "disable")
		}
		from = to
		launch()
		p.output(exec.Command("patronictl", "-c", config, "resume", "--wait"))
		if p.primary(3) != primary || p.postgresPID(primary) != pid {
			t.Fatal("the primary has changed, or was restarted")
		}
	}
}

// ttl is the TTL of the primary's lease. Patroni does not accept a shorter one.
const ttl = 20 * time.Second

func newPatroni(t *testing.T) *patroni {
	t.Helper()
	p := &patroni{
		protocol: "https",
		scope:    "db",
		timing:   fmt.Sprintf("ttl: %v, loop_wait: 5, retry_timeout: 5", ttl.Seconds()),
		running:  make([]*exec.Cmd, 3),
		user:     &syscall.Credential{Uid: uint32(os.Getuid()), Gid: uint32(os.Getgid())},
	}
	var err error
	if p.program, err = exec.LookPath("patroni"); err != nil {
		t.Skip("needs Debian's package patroni, which is not installed:", err)
	}
	found, err := filepath.Glob("/usr/lib/postgresql/*/bin/postgres")
	if err != nil || len(found) == 0 {
		t.Skip("needs Debian's package postgresql, which is not installed: found no /usr/lib/postgresql/*/bin/postgres")
	}
	p.postgres = filepath.Dir(found[len(found)-1])
	if os.Getuid() == 0 {
		u, err := user.Lookup("postgres")
		if err != nil {
			t.Skip("PostgreSQL cannot run as root, and there is no other user for it:", err)
		}
		for field, text := range map[*uint32]string{&p.user.Uid: u.Uid, &p.user.Gid: u.Gid} {
			n, err := strconv.ParseUint(text, 10, 32)
			harness.Must(t, err)
			*field = uint32(n)
		}
	}
	p.workspace = newWorkspace(t)
	for i := range p.running {
		p.names = append(p.names, fmt.Sprint("p", i))
		p.web = append(p.web, pontoontest.FreeAddress(t))
		p.sql = append(p.sql, pontoontest.FreeAddress(t))
	}
	return p
}

// launch starts a Patroni process.
func (p *patroni) launch(i int) {
	p.Helper()
	p.running[i] = p.spawn(p.command(i))
}

// command prepares a Patroni process, with its configuration and data in its own directory.
func (p *patroni) command(i int) *exec.Cmd {
	p.Helper()
	dir := filepath.Join(p.dir, fmt.Sprint("patroni", i))
	harness.Must(p, os.MkdirAll(dir, 0o700))
	ca, err := os.ReadFile(p.ca)
	harness.Must(p, err)
	section := fmt.Sprintf("etcd3: {hosts: [%s], protocol: %s, cacert: %s/ca.pem, %s}",
		strings.Join(p.hosts, ", "), p.protocol, dir, p.login)
	for name, text := range map[string]string{"ca.pem": string(ca), "config.yml": fmt.Sprintf(`
scope: %[8]s
name: %[1]s
restapi: {listen: %[2]s, connect_address: %[2]s}
%[3]s
watchdog: {mode: "off"}
bootstrap:
  dcs: {%[5]s}
  initdb: [data-checksums]
  pg_hba: [host all all 127.0.0.1/32 md5, host replication all 127.0.0.1/32 md5]
postgresql:
  listen: %[6]s
  connect_address: %[6]s
  data_dir: %[4]s/data
  bin_dir: %[7]s
  pgpass: %[4]s/pgpass
  authentication: {superuser: {username: postgres, password: a}, replication: {username: replicator, password: b}}
  parameters: {unix_socket_directories: %[4]s}
`, p.names[i], p.web[i], cmp.Or(p.section, section), dir, p.timing, p.sql[i], p.postgres, p.scope)} {
		name = p.file(filepath.Join(filepath.Base(dir), name), text)
		harness.Must(p, os.Chown(name, int(p.user.Uid), int(p.user.Gid)))
	}
	harness.Must(p, os.Chown(dir, int(p.user.Uid), int(p.user.Gid)))
	cmd := exec.Command(p.program, filepath.Join(dir, "config.yml"))
	cmd.Dir, cmd.SysProcAttr = dir, &syscall.SysProcAttr{Credential: p.user}
	return cmd
}

// kill kills a Patroni process and its PostgreSQL server, like a failure of their machine.
func (p *patroni) kill(i int) {
	p.Helper()
	end(p.running[i], syscall.SIGKILL)
	p.must(syscall.Kill(p.postgresPID(i), syscall.SIGKILL))
}

func (p *patroni) postgresPID(i int) int {
	p.Helper()
	text, err := os.ReadFile(filepath.Join(p.dir, fmt.Sprint("patroni", i), "data", "postmaster.pid"))
	p.must(err)
	pid, err := strconv.Atoi(strings.Fields(string(text))[0])
	p.must(err)
	return pid
}

// primary returns the index of the primary, or -1 if there is none or fewer nodes than this number are running.
func (p *patroni) primary(running int) int {
	p.Helper()
	primary := -1
	for _, web := range p.web { // ask the next one if this one is down
		code, text := p.get("http://" + web + "/cluster")
		if code != http.StatusOK {
			continue
		}
		var cluster struct {
			Members []struct{ Name, Role, State string }
		}
		harness.Must(p, json.Unmarshal([]byte(text), &cluster))
		for _, m := range cluster.Members {
			if m.State == "running" || m.State == "streaming" {
				running--
			}
			if m.Role == "leader" {
				primary = slices.Index(p.names, m.Name)
			}
		}
		break
	}
	if running > 0 {
		return -1
	}
	return primary
}
