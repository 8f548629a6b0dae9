//go:build long && linux

package docs

import (
	"fmt"
	"net/http"
	"os"
	"regexp"
	"strings"
	"testing"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// These tests run the procedures for security, for daily operation and for etcd, on the machines of machines_test.go.

// newPlaintextCluster starts three members without TLS.
func newPlaintextCluster(t *testing.T) *machines {
	s := newMachines(t, 3)
	s.run("go build", "cat > pontoon.env")
	s.do(`PATH=$PWD:$PATH; sed -i 's/https:/http:/g; s/^PONTOON_SECRET_FILE=.*/PONTOON_INSECURE=yes/' pontoon.env`)
	s.replace(1, 2, 3)
	return s
}

// tlsSetup defines the clients of TestEnableTLS. A client creates the file NAME.held once it holds its lock, and
// releases the lock when the file is deleted.
const tlsSetup = `
	members=10.0.0.1:PORT,10.0.0.2:PORT,10.0.0.3:PORT
	plain() { env -u PONTOON_SECRET_FILE PONTOON_ENDPOINTS=$(echo $members | sed 's#\([0-9.]*\):PORT#http://\1:9121#g') "$@"; }
	etcd() { command etcdctl --command-timeout 1m --endpoints $(echo $members | sed s/PORT/2379/g) "$@"; }
	echo 'touch $1.held; while [ -e $1.held ]; do sleep 0.1; done' > hold
	hold() { name=$1; shift; "$@" -- sh hold $name > $name.log 2>&1 & holder=$!; until [ -e $name.held ]; do sleep 0.1; done; }
	without_token() {
		command curl -sk --retry 60 --retry-delay 1 -o /dev/null -w '%{http_code} ' -X PUT $1://10.0.0.2:9121/web/forged
		command curl -sk --retry 60 --retry-delay 1 -o /dev/null -w '%{http_code}' -d '{"key":"aw=="}' $1://10.0.0.3:2379/v3/kv/put
	}`

// While a cluster is migrating to TLS, its clients keep their rights and their locks, and nobody gains any rights.
func TestEnableTLS(t *testing.T) {
	t.Parallel()
	harness.Need(t, "etcdctl")
	const accepted, rejected = "204 200", "401 400" // etcd reports a missing user name as an invalid argument
	for name, start := range map[string]struct{ setup, withoutToken string }{
		"open": {"token= user=", accepted},
		"tokens required": {
			`secret=$(plain pontoon token create admin --write '' --cluster --tokens)
			token="--token $secret" user="--user admin:$secret"`,
			rejected,
		},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newPlaintextCluster(t)
			s.do(tlsSetup + "\n" + start.setup)
			s.do("hold http plain pontoon lock $token --ttl 1m web/http; http=$holder")
			s.do("hold grpc etcd lock $user --ttl 60 web/grpc; grpc=$holder")
			const listLocks = "plain pontoon ls $token web/http; plain pontoon ls $token web/grpc"
			locks := s.operator.run(listLocks)

			steps := s.section("reference/tls", "Enable TLS and authentication")
			check := func() {
				t.Helper()
				s.do("without_token http # → " + start.withoutToken)
				s.do("plain pontoon put $token web/a 1; etcd $user put web/b 1")
				s.do("for id in $(etcd $user lease list | sed 1d); do etcd $user lease keep-alive --once $id; done | wc -l # → 2")
			}
			s.doWithSSH(steps[0])
			s.doWithSSH(steps[1])
			check()
			s.do("export PONTOON_TOKEN=deleted PONTOON_USER=deleted:password") // they must not take precedence over the secret
			s.awaitHealthy(steps[2])
			s.do(strings.Replace(steps[3], "curl", "command curl", 1))
			check()
			s.follow("security", "Give an application a token")
			check()
			if got := s.operator.run(listLocks); got != locks || len(strings.Fields(got)) != 2 {
				t.Errorf("the locks are %q, want these two: %q", got, locks)
			}
			s.do("rm http.held grpc.held; wait $http; wait $grpc")

			if start.withoutToken == accepted {
				s.do(steps[4])
			}
			s.do("pontoon get web/a --endpoints 10.0.0.2:9121; pontoon get web/a --endpoints 10.0.0.3:9121") // wait for them to catch up
			s.do("without_token http # → " + rejected)
			s.doWithSSH(steps[5])
			s.do(strings.Replace(steps[6], "curl", "command curl", 1))
			s.do("without_token https # → " + rejected)
			s.awaitHealthy("pontoon status")
		})
	}
}

// TestSecurityGuide follows the procedures for a cluster that has a secret.
func TestSecurityGuide(t *testing.T) {
	t.Parallel()
	harness.Need(t, "openssl")
	s := newMachines(t, 3)
	s.run("go build", "cat > pontoon.env")
	s.replace(1, 2, 3)
	s.awaitHealthy(s.block("pontoon status"))
	s.follow("security", "Give an application a token")
	s.awaitHealthy(s.section("reference/tls", "Protect the peer port")[0])

	s.follow("security", "Turn on the audit log")
	s.changeSettings()
	s.follow("security", "Change the rights of a token", "Give a person access")
	s.do("pontoon put config/by anna --token $(cat anna.token); cp web.token old.token")
	s.follow("security", "When somebody leaves", "Replace a token without downtime")
	s.do("pontoon get config/by --token $(cat anna.token) || true # → …the token is unknown…")
	s.do("pontoon get config/by --token $(cat old.token) # → anna")
	s.follow("reference/tls", "Issue a client certificate")
	s.follow("security", leakedToken)
	poll.Until(t, "a line in the audit log", func() bool {
		return strings.Contains(s.operator.run("cat 10.0.0.*/var/log/pontoon/audit.log"), "web")
	})

	s.rotateSecret()
	s.do(`curl --cacert ca.pem -H "Authorization: Bearer $(cat web.token)" https://10.0.0.2:9121/web/greeting # → hello`)

	s.issueCertificates("root")
	s.runOnEach(s.section("reference/tls", "Use your own certificates")[0])
	s.do("export PONTOON_SERVER_CA=own.pem; pontoon get web/greeting # → hello")
	s.runOnEach(s.section("reference/tls", "Accept certificates from your authority")[0])
	s.do("curl --cacert own.pem --cert member.pem --key member.key https://10.0.0.1:9121/web/greeting # → hello")

	s.follow("reference/tls", "Renew a certificate")
	s.do("cat renewed.pem own.pem > both.pem; install -m 0600 both.pem " + s.path(1, "etc/pontoon/own.pem"))
	s.Procs[1].WaitForLog("new certificates are in use")
	s.do("openssl x509 -in both.pem -noout -checkend 31536000 # → Certificate will not expire")
	s.do("curl --cacert renewed.pem --cert member.pem --key member.key https://10.0.0.1:9121/web/greeting # → hello")
}

// rotateSecret follows the steps for rotating the secret, and waits for all members after each one.
func (s *machines) rotateSecret() {
	s.T.Helper()
	blocks := s.section("reference/tls", "Rotate the secret")
	s.do(blocks[0]) // defines a function
	for i, step := range blocks[1:] {
		s.do(step)
		for _, p := range s.Procs {
			poll.Until(s.T, "the end of the step", func() bool { return strings.Count(p.Stderr(), "credentials have changed") > i })
		}
	}
	s.do("pontoon status --secret-file old.secret --timeout 2s > /dev/null 2>&1 || echo rejected # → rejected")
}

// issueCertificates creates the authority own.pem, and a certificate that is valid for the first three machines and for
// the client web. It leaves the files with the operator, and copies them to a directory on each of these machines.
func (s *machines) issueCertificates(dir string) {
	s.T.Helper()
	s.do(`certify() { openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 90 "$@"; }
		certify -subj /CN=own -keyout own.key -out own.pem
		certify -subj /CN=web -keyout member.key -out member.pem -CA own.pem -CAkey own.key \
			-addext basicConstraints=CA:FALSE -addext extendedKeyUsage=serverAuth,clientAuth \
			-addext subjectAltName=IP:10.0.0.1,IP:10.0.0.2,IP:10.0.0.3`)
	for id := 1; id <= 3; id++ {
		s.do("install -D -m 0600 -t " + s.path(id, dir) + " own.pem member.pem member.key")
	}
}

// runOnEach runs a code block on the first three machines in turn. The block is written for the first machine.
func (s *machines) runOnEach(text string) {
	s.T.Helper()
	for id := 1; id <= 3; id++ {
		s.runOn(id, strings.NewReplacer("etcd1", fmt.Sprint("etcd", id), "10.0.0.1", fmt.Sprint("10.0.0.", id)).Replace(text))
	}
}

func TestOperationsGuide(t *testing.T) {
	t.Parallel()
	harness.Need(t, "haproxy", "etcdctl")
	s := newMachines(t, 3)
	s.run("go build", "cat > pontoon.env")
	s.replace(1, 2, 3)
	s.awaitHealthy(s.block("pontoon status"))
	s.run("token create web")

	check := s.section("operate", "Check the cluster")[0]
	commands, _, _ := strings.Cut(check, "# →")
	s.checkOutput(check, s.awaitHealthy(commands))
	s.follow("reference/sizing", "Size of the data")
	s.follow("reference/health", "Handle refused clients")
	s.follow("operate", "Install the new release")
	s.follow("etcd-programs", "Connect with a token")

	s.runOn(2, s.section("reference/sites", "Keep the leader near your clients")[0])
	poll.Until(t, "member 2 to become the leader", func() bool {
		return strings.Contains(s.operator.run("pontoon leader"), "10.0.0.2")
	})

	install, start, _ := strings.Cut(s.localPaths(254, s.section("reference/proxies", "Set up a load balancer")[0]), "\nhaproxy -f ")
	s.do(install)
	s.startHAProxy(s.localPaths(254, harness.ReadFile(t, strings.TrimSpace(start))))
	s.do(`curl -H "Authorization: Bearer $(cat web.token)" http://127.0.0.1:8080/web/greeting # → …hello`)

	s.runOn(3, "systemctl stop pontoon\ncp -a /var/lib/pontoon image\nsystemctl start pontoon\n")
	s.do("pontoon put after/image 1 --endpoints 10.0.0.3:9121")
	s.runOn(3, "systemctl stop pontoon\nrm -r /var/lib/pontoon; mv image /var/lib/pontoon")
	s.runOn(3, s.section("emergencies", "Recover from a damaged disk")[0])
	s.awaitHealthy("pontoon status")
	s.do("pontoon get after/image --endpoints 10.0.0.3:9121 # → 1")
}

// startHAProxy starts HAProxy on the operator's machine, and waits until it is listening.
func (s *machines) startHAProxy(config string) {
	file := harness.WriteFile(s.T, s.Dir, "haproxy.cfg", config)
	var proxy *harness.Process
	s.Hub.Do(func() { proxy = harness.Run(s.T, harness.Command(s.Dir, nil, "haproxy", "-f", file)) })
	poll.Until(s.T, "HAProxy to listen", func() bool { return len(listeningPorts(s.T, proxy)) > 0 })
}

func TestEtcdGuide(t *testing.T) {
	t.Parallel()
	harness.Need(t, "haproxy", "etcdctl", "openssl")
	s := newMachines(t, 3)
	s.run("go build")
	s.do("PATH=$PWD:$PATH")

	steps := s.section("reference/etcd-mode", "Start a member with etcd's settings")
	var sole *harness.Process
	s.Hub.Do(func() {
		sole = harness.Run(t, harness.Command(s.Dir, nil, pontoontest.Binary(t), strings.Fields(steps[0])[1:]...))
	})
	sole.WaitForLog("ready to serve client requests")
	s.do(steps[1])
	sole.Stop()

	const endpoints = "export ETCDCTL_ENDPOINTS=http://10.0.0.1:2379,http://10.0.0.2:2379,http://10.0.0.3:2379"
	s.do(endpoints)
	for id := 1; id <= 3; id++ {
		s.installEtcd(id, "etcd1=http://10.0.0.1:2380,etcd2=http://10.0.0.2:2380,etcd3=http://10.0.0.3:2380")
		s.runOn(id, endpoints+"\ninstall pontoon /usr/local/bin/")
		s.swap(id)
	}
	s.WaitReady(1, 2, 3)
	s.awaitHealthy("pontoon status --endpoints http://10.0.0.1:2379")
	s.do("etcdctl put greeting hello")
	s.follow("reference/etcd-mode", "Run Pontoon's commands at etcd's client URL", "Save and restore a snapshot", "Monitor the members")

	s.startHAProxy(harness.Submatches("(?s)```haproxy\n(.*?)```", harness.ReadFile(t, "../../docs/reference/proxies.md"))[0])
	s.do("ETCDCTL_ENDPOINTS=127.0.0.1:2379 etcdctl get greeting --print-value-only # → …hello")

	s.runOn(3, s.section("reference/etcd-mode", "Replace a member")[0])
	s.awaitHealthy("pontoon status --endpoints http://10.0.0.1:2379")

	s.issueCertificates("etc/etcd")
	for _, step := range s.section("reference/etcd-mode", "Enable TLS between members") {
		s.runOnEach(step)
	}
	s.do("etcdctl member list | grep -c https:// # → 3")

	s.Kill(2, 3)
	s.runOn(1, s.section("reference/etcd-mode", "Recover from a lost majority")[0])
	users := s.section("reference/etcd-mode", "Add users and enable authentication")[0]
	s.do(regexp.MustCompile(`user add \w+`).ReplaceAllString(users, "$0:password")) // instead of the prompt
	s.do("etcdctl --user web:password put web/greeting hello # → …OK")

	for _, step := range s.section("reference/etcd-mode", "Reset a lost root password") {
		s.runOn(1, strings.Replace(step, "passwd root", "passwd root --interactive=false <<END\nnew\nEND", 1))
	}
	s.do("etcdctl --user root:new user list # → …root…")
	s.runOn(1, "grep -r reset /etc/default || find /var/lib -name root.key | wc -l # → 0")
}

// After either of the guide's restores, a watch that has seen later revisions learns that it must start over.
func TestSnapshotRestoreEndsWatches(t *testing.T) {
	t.Parallel()
	harness.Need(t, "etcdctl", "etcdutl")
	const heading = "Save and restore a snapshot"
	text := sectionText(t, "reference/etcd-mode", heading)
	for name, restore := range map[string]string{
		"etcdutl": harness.Submatches("`(etcdutl snapshot restore [^`]*)`", text)[0] + " etcd.db --name etcd1" +
			" --data-dir /var/lib/etcd/default --initial-cluster etcd1=http://10.0.0.1:2380" +
			" --initial-advertise-peer-urls http://10.0.0.1:2380",
		"variables": `printf '%s\n' PONTOON_INITIAL_DATA=$PWD/etcd.db ` +
			strings.Join(harness.Submatches("`(PONTOON_\\w+=\\w+)`", text), " ") + " >> /etc/default/etcd",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newMachines(t, 1)
			s.run("go build")
			s.installEtcd(1, "etcd1=http://10.0.0.1:2380")
			s.runOn(1, "install pontoon /usr/local/bin/")
			s.swap(1)
			s.WaitReady(1)
			s.runOn(1, "export ETCDCTL_ENDPOINTS=http://10.0.0.1:2379; etcdctl put key saved")
			s.runOn(1, s.section("reference/etcd-mode", heading)[0])
			seen := harness.Submatches(`"revision":(\d+)`, s.shells[0].run("etcdctl put key lost -w json"))[0]

			s.runOn(1, "systemctl stop etcd\nrm -r /var/lib/etcd/default\n"+restore+"\nsystemctl start etcd\n")
			s.runOn(1, "etcdctl get key --print-value-only # → saved")
			s.runOn(1, "timeout 20 etcdctl watch key --rev $(("+seen+" + 1)) 2>&1 || true # → …compacted…")
		})
	}
}

// TestSwapGuide swaps the only member of an etcd cluster, and goes back. tests/etcd covers larger clusters.
func TestSwapGuide(t *testing.T) {
	t.Parallel()
	harness.Need(t, "etcd", "etcdctl", "etcdutl")
	const page = "from-etcd"
	s := newMachines(t, 1)
	s.run("go build")
	s.installEtcd(1, "etcd1=http://10.0.0.1:2380")
	s.runOn(1, "systemctl start etcd\nexport ETCDCTL_ENDPOINTS=http://10.0.0.1:2379")
	s.runOn(1, "etcdctl put before 1")

	s.runOn(1, fmt.Sprintf(`runuser() { shift 3; "$@"; }; systemctl() { [ $1 != show ] || echo %d; }`, s.Procs[1].PID()))
	s.runOn(1, strings.Replace(s.section(page, "Do a dry run")[0], "member.…", "member.…member/snap/db…", 1))
	s.Kill(1) // Stop would fail, because etcd does not exit with code 0
	s.swap(1)
	s.WaitReady(1)
	s.runOn(1, "etcdctl put after 2")
	s.awaitBackup(1, "before")
	s.runOn(1, s.block("ls /var/backups/pontoon-etcd"))

	const back = "reference/back-to-etcd"
	s.runOn(1, s.section(back, "Stop the members")[0])
	s.runOn(1, s.section(back, "If the swap did not finish")[0])
	steps := s.section(back, "Export Pontoon's data")
	s.runOn(1, steps[0])
	printed := s.shells[0].run(s.localPaths(1, steps[1]))
	s.runOn(1, "token="+harness.Submatches(`--initial-cluster-token (\S+)`, printed)[0])
	s.runOn(1, strings.ReplaceAll(steps[2], "https://10.0.1.1", "http://10.0.0.1"))
	s.runOn(1, s.section(back, "Start etcd again")[0])
	s.Procs[1].WaitForStatus(http.StatusOK, http.MethodGet, "/health", "")
	s.runOn(1, "etcdctl get --prefix '' --print-value-only # → 2\n# → 1")
}

// installEtcd writes the settings of a machine's etcd unit, and copies Pontoon to root's home directory.
func (s *machines) installEtcd(id int, cluster string) {
	s.T.Helper()
	s.do(fmt.Sprintf("scp pontoon root@10.0.0.%d:", id))
	harness.WriteFile(s.T, s.path(id, "etc/default"), "etcd", fmt.Sprintf(`ETCD_NAME=etcd%d
ETCD_DATA_DIR=/var/lib/etcd/default
ETCD_LISTEN_CLIENT_URLS=http://10.0.0.%[1]d:2379
ETCD_ADVERTISE_CLIENT_URLS=http://10.0.0.%[1]d:2379
ETCD_LISTEN_PEER_URLS=http://10.0.0.%[1]d:2380
ETCD_INITIAL_ADVERTISE_PEER_URLS=http://10.0.0.%[1]d:2380
ETCD_INITIAL_CLUSTER=%s
`, id, cluster))
}

// swap adds the drop-in of docs/from-etcd.md to a machine's etcd unit, and restarts the unit.
func (s *machines) swap(id int) {
	s.T.Helper()
	commands, _, _ := strings.Cut(s.block("pontoon.conf"), "journalctl")
	s.runOn(id, commands)
}

// bootEtcd starts a machine's etcd unit, as systemd would. The unit runs etcd, unless a drop-in replaces the command.
func (s *machines) bootEtcd(id int) {
	s.T.Helper()
	args := []string{"etcd"}
	dropIn, err := os.ReadFile(s.path(id, "etc/systemd/system/etcd.service.d/pontoon.conf"))
	if err == nil {
		args = strings.Fields(harness.Submatches(`(?m)^ExecStart=(.+)$`, string(dropIn))[0])
	}
	env := strings.Fields(s.localPaths(id, harness.ReadFile(s.T, s.path(id, "etc/default/etcd"))))
	env = append(env, harness.Submatches(`(?m)^Environment=(.+)$`, string(dropIn))...)
	// The dry run must accept spaces, quotes and backslashes in a value.
	env = append(env, `ETCD_LOG_ROTATION_CONFIG_JSON={"maxsize": 100, "note": "it's C:\\"}`)
	s.Run(id, harness.Command("/", env, args[0], args[1:]...)).URL = fmt.Sprintf("http://10.0.0.%d:2379", id)
}
