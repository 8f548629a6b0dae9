//go:build long && linux

package docs

import (
	"context"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pontoon/api"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// leakedToken is the heading of the procedure in docs/security.md.
const leakedToken = "Revoke compromised credentials"

// The headings of the two procedures in docs/reference/break-in.md.
const (
	narrowLeak = "Revoke an application's credentials"
	wideLeak   = "Lock out an attacker with wider access"
)

// A leak is a scenario in which an attacker has one kind of credential. Each cluster has the tokens web and admin, and
// the user alice. All commands run in the operator's shell, with the functions in leakSetup.
type leak struct {
	name     string
	wide     bool     // whether it needs the procedure for wider access
	when     string   // in that procedure, the start of the condition that applies, if any
	skips    []int    // in that procedure, the steps that do not apply
	row      string   // in the other procedure, the start of the credential's row in the table; empty for a token
	owner    string   // the token or user that NAME stands for in that row
	steal    string   // commands that obtain the credential
	probes   []string // commands that use the credential; see checkAccess
	admin    string   // the flags with which the attacker creates backDoors, if the credential allows that
	hasKey   bool     // whether the attacker has stolen.pem, a certificate and key for the third machine
	ownCA    bool     // whether the members use certificates from the operator's authority
	noSecret bool     // whether the cluster has neither a secret nor TLS
}

var leaks = []leak{
	{
		name:   "token",
		steal:  "cp web.token stolen",
		probes: []string{"with_token stolen"},
	},
	{
		name:   "password",
		row:    "a user's password",
		owner:  "alice",
		steal:  `log_in alice weak; sed 's/.*"token":"\([^"]*\).*/\1/' response > stolen`,
		probes: []string{"log_in alice weak", "with_token stolen"},
	},
	{
		name:   "client certificate",
		row:    "a client certificate",
		owner:  "web",
		steal:  "pontoon ca issue web stolen",
		probes: []string{"write --cert stolen"},
	},
	{
		name:   "admin token",
		wide:   true,
		steal:  "cp admin.token stolen",
		probes: []string{"with_token stolen"},
		admin:  "--token $(cat stolen)",
	},
	{
		name:     "admin token without a secret",
		wide:     true,
		skips:    []int{4},
		steal:    "cp admin.token stolen; etcdctl user add root:weak; etcdctl user grant-role root root",
		probes:   []string{"with_token stolen", "log_in root weak"},
		admin:    "--token $(cat stolen)",
		noSecret: true,
	},
	{
		name: "cluster secret",
		wide: true,
		// The holder of the secret can issue a certificate like the member's.
		steal:  "pontoon token > stolen; pontoon ca issue root root.pem; pontoon ca issue web web.pem; " + stealKey,
		probes: []string{"with_token stolen", "write --cert root.pem", "write --cert web.pem", "as_peer"},
		admin:  "--token $(cat stolen)",
		hasKey: true,
	},
	{
		name:   "data directory",
		wide:   true,
		when:   "If a machine or a data directory",
		steal:  stealKey,
		probes: []string{"as_peer", "log_in alice weak"},
		admin:  "--token $(pontoon token)", // stands in for the commands that a member can propose
		hasKey: true,
	},
	{
		name:   "own certificate",
		wide:   true,
		when:   "If you use your own certificates",
		steal:  "cat member.pem member.key > stolen.pem",
		probes: []string{"as_peer", "write --cert stolen.pem"},
		admin:  "--token $(pontoon token)",
		hasKey: true,
		ownCA:  true,
	},
	{
		name:   "backup",
		wide:   true,
		skips:  []int{3, 4, 5},
		steal:  `pontoon backup - | grep '"token":"alice"'`,
		probes: []string{"log_in alice weak"}, // guessed from its hash
	},
}

const stealKey = "cp 10.0.0.3/var/lib/pontoon/tls/member.pem stolen.pem"

// The commands in one of these constants precede leakSetup.
const (
	withSecret = `scheme=https tls='--ca ca.pem'
		pontoon token create admin --write '' --cluster --tokens > admin.token
		alias etcdctl='etcdctl --command-timeout 1m --endpoints 10.0.0.1:2379 --cacert ca.pem --user root:$(pontoon token)'`
	withoutSecret = `scheme=http tls=
		export PONTOON_ENDPOINTS=http://10.0.0.1:9121,http://10.0.0.2:9121,http://10.0.0.3:9121
		pontoon token create admin --write '' --cluster --tokens > admin.token
		export PONTOON_TOKEN=$(cat admin.token)
		pontoon token create web --write web/; pontoon put web/greeting hello
		alias etcdctl='etcdctl --command-timeout 1m --endpoints 10.0.0.1:2379 --user admin:$PONTOON_TOKEN'`
)

const leakSetup = `
	etcdctl role add writer; etcdctl role grant-permission writer --prefix readwrite web/
	etcdctl user add alice:weak; etcdctl user grant-role alice writer

	request() { command curl -sSk -m 20 -o response -w 'status %{http_code}' "$@" || true; }
	write() { request -X PUT "$@" $scheme://10.0.0.1:9121/web/forged; }
	with_token() { write -H "Authorization: Bearer $(cat $1)"; }
	log_in() { request -d "{\"name\":\"$1\",\"password\":\"$2\"}" $scheme://10.0.0.1:2379/v3/auth/authenticate; }
	as_peer() { request --cert stolen.pem https://10.0.0.1:12379/raft/probing; }`

// backDoors lists the back doors that an attacker with all rights can create, and the commands that use them.
var backDoors = []struct{ create, probe string }{
	{"attacker token create spare --write '' > spare", "with_token spare"},
	{`attacker token create --write '' -- '-web \ "*" ' > odd`, "with_token odd"},
	{"attacker token create .. --write '' > dots", "with_token dots"},
	{"attacker token update web --new-secret --overlap 8760h > second", "with_token second"},
	{"attacker token create anonymous --write web/", "write"},
	{"etcdctl user add mallory:secret", "log_in mallory secret"},
	{
		"attacker members add --learner $scheme://10.0.0.9:12379",
		"pontoon members | grep -q 10.0.0.9 && echo status 200 || echo status 404",
	},
}

// The steps for each kind of leaked credential end the attacker's access, including access that the attacker has added.
func TestLeakedCredentials(t *testing.T) {
	t.Parallel()
	harness.Need(t, "etcdctl", "jq")
	for _, l := range leaks {
		t.Run(l.name, func(t *testing.T) {
			t.Parallel()
			s := newClusterWithLeak(t, l)
			stopAttack := func() {}
			if l.admin != "" {
				s.do(`attacker() { env -u PONTOON_SECRET_FILE pontoon $tls ` + l.admin + ` "$@"; }`)
				for _, door := range backDoors {
					s.do(door.create)
					l.probes = append(l.probes, door.probe)
				}
			}
			s.checkAccess(l, true)
			if l.admin != "" {
				stopAttack = s.keepCreatingTokens()
				l.probes = append(l.probes, "with_token latest")
			}

			s.revoke(l)
			stopAttack()
			s.checkAccess(l, false)
			s.do(`curl -k -H "Authorization: Bearer $(cat admin.token)" $scheme://10.0.0.2:9121/web/greeting # → hello`)
		})
	}
}

// newClusterWithLeak starts a cluster, and lets the attacker obtain the credential.
func newClusterWithLeak(t *testing.T, l leak) (s *machines) {
	if l.noSecret {
		s = newPlaintextCluster(t)
		s.do(withoutSecret)
	} else {
		s = newMachines(t, 3)
		s.run("go build", "cat > pontoon.env")
		s.replace(1, 2, 3)
		s.awaitHealthy(s.block("pontoon status"))
		s.run("token create web")
		s.do(withSecret)
	}
	s.do(leakSetup)
	if l.ownCA {
		s.useOwnAuthority()
	}
	s.do(l.steal)
	return s
}

// keepCreatingTokens starts an attacker whose connection was open before the firewall blocked new ones. The attacker
// keeps replacing its administrator token, faster than the operator can list and delete it. stop ends the attack, and
// writes the attacker's last token to the file "latest".
func (s *machines) keepCreatingTokens() (stop func()) {
	s.T.Helper()
	token := s.operator.run("attacker token create moving-0 --write '' --cluster --tokens")
	tokensURL := s.operator.run("echo $scheme://10.0.0.1:9121/v1/tokens")
	var hasConnected atomic.Bool
	transport := &http.Transport{
		TLSClientConfig: &tls.Config{InsecureSkipVerify: true},
		DialContext: func(ctx context.Context, network, address string) (net.Conn, error) {
			if hasConnected.Swap(true) {
				return nil, errors.New("blocked by the firewall")
			}
			return s.Dial(ctx, network, address)
		},
	}
	ctx, cancel := context.WithCancel(s.T.Context())
	send := func(method, url, body string) (created api.Token) {
		request, _ := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body)) // the arguments are valid
		request.Header.Set("Authorization", "Bearer "+token)
		if response, err := transport.RoundTrip(request); err == nil {
			defer response.Body.Close()
			text, _ := io.ReadAll(response.Body)
			_ = json.Unmarshal(text, &created) // a failed request has no token
		}
		return created
	}

	var replacements atomic.Int64
	var attack sync.WaitGroup
	attack.Go(func() {
		const admin = `{"name":"moving-%d","grants":[{"prefix":"","access":"write"}],"cluster":true,"tokens":true}`
		for i := 1; ctx.Err() == nil; i++ {
			if created := send(http.MethodPost, tokensURL, fmt.Sprintf(admin, i)); created.Token != "" {
				token = created.Token
				send(http.MethodDelete, fmt.Sprint(tokensURL, "/moving-", i-1), "")
				replacements.Add(1)
			}
			time.Sleep(5 * time.Millisecond) // leaves CPU time for the members
		}
	})
	poll.Until(s.T, "the attacker to create tokens", func() bool { return replacements.Load() > 1 })
	return func() {
		cancel()
		attack.Wait()
		harness.WriteFile(s.T, s.Dir, "latest", token)
	}
}

// revoke follows the procedure for a leak.
func (s *machines) revoke(l leak) {
	s.T.Helper()
	switch {
	case l.wide:
		s.lockOut(l)
	case l.row != "":
		row := harness.Submatches(`(?m)^\| `+l.row+`.*?\|(.*)$`, sectionText(s.T, "reference/break-in", narrowLeak))
		s.followAdvice(l, strings.ReplaceAll(strings.Join(row, ""), "NAME", l.owner))
	default:
		s.follow("security", leakedToken)
	}
}

// lockOut follows the numbered steps of the procedure for wider access.
func (s *machines) lockOut(l leak) {
	s.T.Helper()
	text, _, _ := strings.Cut(sectionText(s.T, "reference/break-in", wideLeak), "The procedure differs")
	for number, step := range regexp.MustCompile(`(?m)^\*\*\d\. `).Split(text, -1) {
		meetsCondition := !strings.HasPrefix(step, "If ") || (l.when != "" && strings.HasPrefix(step, l.when))
		if number == 0 || !meetsCondition || slices.Contains(l.skips, number) {
			continue
		}
		if strings.Contains(step, "restart the members") {
			s.runOnEach("systemctl restart pontoon")
		}
		if strings.Contains(step, "```sh") {
			s.deleteTokens(l, readmeBlocks(s.T, step))
		} else {
			s.followAdvice(l, step)
		}
	}
}

// deleteTokens pastes the commands for both kinds of clusters, twice. Neither the wrong commands nor the repetition may
// lock out the operator or erase the saved rights.
func (s *machines) deleteTokens(l leak, blocks []readmeBlock) {
	s.T.Helper()
	if !l.noSecret { // the tokens must survive as long as their rights cannot be saved
		s.do("ln -s /dev/full old-tokens.ndjson\n" + blocks[0].text + "rm old-tokens.ndjson")
	}
	own := blocks[0]
	if l.noSecret {
		own = blocks[1]
	}
	s.wantFailure("pontoon", "token delete", own.text)
	for _, b := range slices.Concat(blocks, blocks) {
		s.do(b.text)
	}
	want := "[]"
	if l.noSecret {
		want = s.operator.run(`echo "[\"$admin\",\"root\"]"`)
	}
	if got := s.operator.run("pontoon token list --json | jq -c '[.tokens[].name]'"); got != want {
		s.T.Fatalf("the remaining tokens are %s, want %s", got, want)
	}
}

// wantFailure runs a block in which the first call of a subcommand fails. The block must then fail too, and not print
// its final list.
func (s *machines) wantFailure(program, subcommand, block string) {
	s.T.Helper()
	const script = `rm -f failed listed
		%[1]s() {
			case "$*" in '%[2]s'*) [ -e failed ] || { touch failed; return 1; } ;; esac
			case "$*" in *--json*) ;; *' list'*) [ ! -e failed ] || touch listed ;; esac
			command %[1]s "$@"
		}
		if { %[3]s } > /dev/null; then echo succeeded; fi
		unset -f %[1]s; ls failed; [ ! -e listed ] || echo listed`
	got := s.operator.run(fmt.Sprintf(script, program, subcommand, block))
	if !strings.HasSuffix(got, "failed") || strings.Contains(got, "succeeded") {
		s.T.Errorf("%s\nprints %q if %s %s fails, want a failure without a list", block, got, program, subcommand)
	}
}

// recreateTokens recreates the operator's own tokens from the saved rights.
func (s *machines) recreateTokens(l leak) {
	s.T.Helper()
	steps := s.section("reference/break-in", "Recreate tokens and users")
	s.do(steps[0])
	s.do(`grep -c -e '"name":"anonymous"' -e '"name":"alice"' tokens.ndjson || true # → 0`)
	s.do(`sed -Ei '/"name":"(web|admin)"/!d' tokens.ndjson`)
	if l.noSecret {
		steps[1] = strings.NewReplacer("$root", "$PONTOON_TOKEN", "https:", "http:", "--cacert ca.pem", "").Replace(steps[1])
	}
	s.do(steps[1])
	s.do(`jq -j 'select(.name == "admin") | .token' new-tokens.ndjson > admin.token`)
	s.do(`pontoon token list | grep ^web # → web…write "web/"`)
}

// useOwnAuthority restarts the members with the operator's certificates on all ports.
func (s *machines) useOwnAuthority() {
	s.T.Helper()
	s.Kill(1, 2, 3)
	s.issueCertificates("etc/pontoon")
	s.runOnEach(`for file in CERT=/etc/pontoon/member.pem KEY=/etc/pontoon/member.key CA=/etc/pontoon/own.pem; do
			printf 'PONTOON_%s\n' $file PEER_$file >> /etc/pontoon/env.local
		done
		echo PONTOON_CLIENT_CERT_AUTH=cn >> /etc/pontoon/env.local`)
	s.start(1, 2, 3)
	s.WaitReady(1, 2, 3)
	s.do("cp own.pem ca.pem; export PONTOON_SERVER_CA=ca.pem")
}

// replaceAuthority follows the steps for replacing the operator's authority, for which the guide has no commands.
func (s *machines) replaceAuthority() {
	s.T.Helper()
	s.issueCertificates("root")
	for _, step := range []string{
		"cat own.pem >> /etc/pontoon/own.pem",
		"cp member.pem member.key /etc/pontoon/",
		"cp own.pem /etc/pontoon/",
	} {
		s.runOnEach(step + "\nsystemctl restart pontoon")
	}
	s.do("cp own.pem ca.pem")
}

// followAdvice follows the procedures that text links to, and runs the revocation commands in text, in order of
// appearance.
func (s *machines) followAdvice(l leak, text string) {
	s.T.Helper()
	for _, step := range harness.Submatches("(\\]\\([^)]+\\)|`[^`\n]+`)", text) {
		switch step = strings.Trim(step, "]()`"); {
		case step == "tls.md#rotate-the-secret":
			s.rotateSecret()
		case step == "tls.md#replace-your-authority":
			s.replaceAuthority()
		case step == "../emergencies.md#replace-a-lost-machine":
			s.Kill(3)
			s.replace(3)
		case step == "#recreate-tokens-and-users":
			s.recreateTokens(l)
		case strings.HasPrefix(step, "pontoon token delete "):
			s.do(step)
		case strings.HasPrefix(step, "etcdctl user passwd "):
			s.do("echo strong | " + step + " --interactive=false")
		case step == "pontoon members remove ID":
			s.do(`for id in $(pontoon members | awk '!/10.0.0.[123]:/ { print $1 }'); do pontoon members remove $id; done`)
		}
	}
}

// checkAccess checks whether the attacker has access. It repeats a probe until the probe is accepted with status 2xx,
// or is rejected with status 4xx or a TLS alert, so that an outage does not count as a rejection.
func (s *machines) checkAccess(l leak, want bool) {
	s.T.Helper()
	s.do("pontoon get web/greeting --endpoints $scheme://10.0.0.1:9121") // waits until the probed member has all changes
	for _, probe := range l.probes {
		var output string
		has := func(text string) bool { return strings.Contains(output, text) }
		poll.Until(s.T, "a result from "+probe, func() bool {
			output = s.operator.run(probe)
			return slices.ContainsFunc([]string{"status 2", "status 4", "alert"}, has)
		})
		if has("status 2") != want {
			s.T.Errorf("%s prints %q, want access: %t", probe, output, want)
		}
	}
	if !l.hasKey {
		return
	}

	s.Procs[3].Stop()
	for _, victim := range []struct{ name, port, command string }{
		{"another member", "12379", ":"},
		{"an application", "9121", "command curl --cacert ca.pem https://10.0.0.3:9121/web/greeting"},
		{"the operator", "2379", "pontoon get web/greeting --endpoints https://10.0.0.3:2379"},
	} {
		if got := s.trustsImpostor(victim.port, victim.command); got != want {
			s.T.Errorf("%s trusts a server with the leaked key: %t, want %t", victim.name, got, want)
		}
	}
	s.runOn(3, "systemctl start pontoon")
}

// trustsImpostor serves TLS with stolen.pem on a port of the third machine while a command is running. It reports
// whether the first client that checks the certificate accepts it.
func (s *machines) trustsImpostor(port, command string) bool {
	s.T.Helper()
	file := filepath.Join(s.Dir, "stolen.pem")
	pair, err := tls.LoadX509KeyPair(file, file)
	harness.Must(s.T, err)
	var listener net.Listener
	s.Namespaces[2].Do(func() { listener, err = net.Listen("tcp", "10.0.0.3:"+port) })
	harness.Must(s.T, err)
	defer listener.Close()
	deadline := time.Now().Add(poll.Timeout)
	harness.Must(s.T, listener.(*net.TCPListener).SetDeadline(deadline))

	s.do(command + " > /dev/null 2>&1 &")
	defer s.do("kill $! 2> /dev/null || true; wait")
	for {
		conn, err := listener.Accept()
		harness.Must(s.T, err)
		harness.Must(s.T, conn.SetDeadline(deadline))
		err = tls.Server(conn, &tls.Config{Certificates: []tls.Certificate{pair}}).Handshake()
		conn.Close()
		if err == nil || strings.Contains(err.Error(), "tls: ") { // otherwise, the client has only closed the connection
			return err == nil
		}
	}
}

const deleteUsers = "Delete all users and roles"

// newEtcdMember starts a member with etcd's settings, which requires client certificates. It defines the function app,
// which runs etcdctl as an application whose certificate has the common name web.
func newEtcdMember(t *testing.T) *machines {
	harness.Need(t, "etcdctl", "openssl")
	s := newMachines(t, 1)
	s.run("go build")
	s.installEtcd(1, "etcd1=http://10.0.0.1:2380")
	s.issueCertificates("etc/etcd")
	s.runOn(1, `install pontoon /usr/local/bin/
		sed -i /CLIENT_URLS/s/http:/https:/ /etc/default/etcd
		printf 'ETCD_%s\n' CERT_FILE=/etc/etcd/member.pem KEY_FILE=/etc/etcd/member.key \
			TRUSTED_CA_FILE=/etc/etcd/own.pem CLIENT_CERT_AUTH=true >> /etc/default/etcd`)
	s.swap(1)
	s.Procs[1].WaitForLog("ready to serve")
	s.do(`unalias etcdctl
		export ETCDCTL_ENDPOINTS=https://10.0.0.1:2379 ETCDCTL_DIAL_TIMEOUT=1m ETCDCTL_COMMAND_TIMEOUT=1m
		export ETCDCTL_CACERT=own.pem ETCDCTL_CERT=member.pem ETCDCTL_KEY=member.key
		app() { (unset ETCDCTL_USER ETCDCTL_PASSWORD; etcdctl "$@" 2> /dev/null || echo rejected); }`)
	return s
}

// chooseAuth runs the command in the table row that mentions a situation.
func (s *machines) chooseAuth(situation string) {
	s.T.Helper()
	s.do(harness.Submatches(situation+".*`(auth=[a-z]+)`", sectionText(s.T, "reference/break-in", deleteUsers))[0])
}

// With certificates and no users, as with kubeadm, the application keeps working.
func TestLeakWithoutUsers(t *testing.T) {
	t.Parallel()
	s := newEtcdMember(t)
	s.do("etcdctl user add mallory:secret")
	block := strings.TrimSpace(s.section("reference/break-in", deleteUsers)[0])
	for _, choice := range []string{"unset auth", "auth=disabled"} {
		s.do(choice + "\n" + block + " || echo failed # → first set auth…failed")
		s.do("app put web/greeting hello # → OK")
	}

	s.chooseAuth("kubeadm")
	s.do(block)
	s.do("etcdctl user list 2> /dev/null # → root")
	s.do("app put web/greeting hello # → OK")
}

// A cluster that had users ends up with authentication enabled, whatever the attacker has changed. Its applications get
// new users.
func TestLeakWithUsers(t *testing.T) {
	t.Parallel()
	for name, attack := range map[string]string{
		"authentication is enabled":  "",
		"authentication is disabled": "etcdctl auth disable; etcdctl user delete root",
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			s := newEtcdMember(t)
			users := s.section("reference/etcd-mode", "Add users and enable authentication")[0]
			s.do(regexp.MustCompile(`user add \w+`).ReplaceAllString(users, "$0:old")) // instead of the prompt
			s.do("export ETCDCTL_USER=root ETCDCTL_PASSWORD=old; etcdctl user add -- '-root :old'; etcdctl role add spare")
			s.do(attack)

			s.do("export ETCDCTL_WRITE_OUT=json")
			s.chooseAuth("had users")
			block := s.section("reference/break-in", deleteUsers)[0]
			s.wantFailure("etcdctl", "user delete", block)
			s.wantFailure("etcdctl", "role delete", block)
			s.do(block)
			s.do("etcdctl user list; etcdctl role list | grep -vx root || true # → root")
			s.do("grep -c 'prefix web/' old-users.txt # → 2") // for reading and for writing
			s.do("app put web/k v; app --user root:old put web/k v; app --user web:old put web/k v # → rejected\n" +
				"# → rejected\n# → rejected")

			steps := s.section("reference/break-in", "Recreate users and roles")
			s.do(steps[0])
			s.do(`app --user "web:$password" put web/greeting hello # → OK`)
			s.do("etcdctl user delete web")
			s.do(strings.ReplaceAll(steps[1], "kube-apiserver-etcd-client", "web"))
			s.do("app put /registry/k v # → rejected")
			time.Sleep(time.Second) // a certificate's validity begins at a whole second, which must be after the deletion
			s.do("certify -subj /CN=web -keyout member.key -out member.pem -CA own.pem -CAkey own.key")
			s.do("app put /registry/k v # → OK")
		})
	}
}
