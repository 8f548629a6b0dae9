//go:build long && linux

package docs

import (
	"fmt"
	"regexp"
	"strings"
	"testing"

	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// fakeEngine imitates Podman 4.3, whose "compose run" always exits with 0. It runs $binary in namespaces with the host
// name $host, and prints the commands that would change the containers.
const fakeEngine = `
	docker() {
		case "$*" in
		'compose ps'*) echo id ;;
		inspect*) echo "--name etcd1 --data-dir $data" ;;
		'compose run'*)
			while [ "$1" != /host/etcd.db ]; do shift; done; shift
			unshare --uts --pid --fork sh -c 'hostname $0; exec "$@"' $host $binary etcd check etcd.db "$@" || true ;;
		*) echo "docker $*" ;;
		esac
	}`

// The function swap in docs/reference/docker.md replaces containers only after a successful dry run. TestDocker runs it
// in a real engine.
func TestComposeSwap(t *testing.T) {
	t.Parallel()
	harness.Need(t, "etcd", "etcdctl", "unshare", "hostname")
	s := newMachines(t, 1)
	s.run("go build")
	s.installEtcd(1, "etcd1=http://10.0.0.1:2380")
	s.runOn(1, "systemctl start etcd")
	// The dry run checks peer URLs only if there are several members. It cannot reach either of these.
	s.do(`export ETCDCTL_ENDPOINTS=http://10.0.0.1:2379 PONTOON_DISK_RESERVE=0
		etcdctl member update $(etcdctl member list | cut -d , -f 1) --peer-urls http://etcd1.invalid:2380
		etcdctl member add etcd2 --learner --peer-urls http://10.0.0.1:1
		etcdctl snapshot save etcd.db`)

	block := readmeBlocks(t, sectionText(t, "reference/docker", "Replace etcd in a Compose file"))[1].text
	s.do(fakeEngine + "\n" + strings.TrimSuffix(block, "swap etcd\n"))
	const replaced = "docker compose up"
	for _, row := range []struct{ name, change, want string }{
		{"the container has the member's host name", "", replaced + " -d --no-deps etcd"},
		{"the member cannot be reached", "host=other", "could not connect to member"},
		{"the data is not on a volume", "data=empty", "contains no data from etcd"},
		{"the dry run does not start", "binary=./missing", "not found"},
		{"no service is listed", "services=", "list the services"},
	} {
		s.do(fmt.Sprintf("host=etcd1 services=etcd binary=%s data=%s; %s",
			pontoontest.Binary(t), s.path(1, "var/lib/etcd/default"), row.change))
		got := s.operator.run("swap $services || true")
		if !strings.Contains(got, row.want) || strings.Contains(got, replaced) != (row.change == "") {
			t.Errorf("%s: swap prints\n%s\nwant %q, and a replaced container: %t", row.name, got, row.want, row.change == "")
		}
	}
}

// Readers who follow a link to these steps miss the advice for zsh, which by default treats a comment as arguments.
func TestComposeStepsHaveNoComments(t *testing.T) {
	_, steps, _ := strings.Cut(harness.ReadFile(t, "../../docs/reference/docker.md"), "## Replace etcd in a Compose file")
	for _, b := range readmeBlocks(t, steps) {
		if comment := regexp.MustCompile(`(?m)(^|\s)#.*`).FindString(b.text); comment != "" {
			t.Errorf("a block has the comment %q, want none", comment)
		}
	}
}
