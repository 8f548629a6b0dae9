//go:build long && linux

package deploy

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// host is a real systemd with its own namespaces, control group and root directory. Its only service is "member".
type host struct {
	t       *testing.T
	root    string
	systemd *harness.Process
}

const (
	unitDir   = "etc/systemd/system/"
	memberUID = 900
)

// newHost prepares the files of a host whose service has this unit and these settings.
func newHost(t *testing.T, unit string, settings ...string) *host {
	if os.Geteuid() != 0 {
		t.Skip("needs root, to run systemd")
	}
	harness.Need(t, "/usr/lib/systemd/systemd", "findmnt", "ip", "nsenter", "setpriv", "unshare")
	h := &host{t: t, root: t.TempDir()}
	h.write("opt/pontoon", harness.ReadFile(t, pontoontest.Binary(t)), 0o755)
	h.write("etc/passwd", fmt.Sprintf("root:x:0:0::/:/bin/sh\npontoon:x:%d:%[1]d::/:/bin/false\n", memberUID), 0o644)
	h.write("etc/group", fmt.Sprintf("root:x:0:\npontoon:x:%d:\n", memberUID), 0o644)
	h.write("etc/machine-id", "", 0o644)
	h.write("etc/pontoon/env", "PONTOON_DISK_RESERVE=0\n"+strings.Join(settings, "\n")+"\n", 0o600)

	for _, target := range []string{"sysinit", "basic", "network-online", "shutdown"} {
		h.write(unitDir+target+".target", "[Unit]\nDefaultDependencies=no\n", 0o644)
	}
	h.write(unitDir+"multi-user.target", "[Unit]\nWants=member.service\n", 0o644)
	unit = strings.ReplaceAll(unit, "/usr/local/bin/", "/opt/")
	h.write(unitDir+"member.service", unit+"\n[Service]\nStandardOutput=append:/member.log\n", 0o644)
	h.write("member.log", "", 0o644)
	return h
}

func (h *host) write(name, text string, mode os.FileMode) {
	path := filepath.Join(h.root, name)
	harness.Must(h.t, os.MkdirAll(filepath.Dir(path), 0o755))
	harness.Must(h.t, os.WriteFile(path, []byte(text), mode))
	harness.Must(h.t, os.Chmod(path, mode)) // regardless of the umask
}

// addBackupDisk adds the drop-in from docs/reference/packages.md, and a disk that is mounted only if another unit wants
// it.
func (h *host) addBackupDisk() {
	const mountUnit = "[Mount]\nWhat=tmpfs\nType=tmpfs\nWhere=/mnt/backups\nOptions=mode=700,uid=%d\n"
	h.write(unitDir+"mnt-backups.mount", fmt.Sprintf(mountUnit, memberUID), 0o644)
	dropIn := harness.Submatches("(?s)```ini\n(.*?)```", harness.ReadFile(h.t, "../../docs/reference/packages.md"))[0]
	h.write(unitDir+"member.service.d/override.conf", dropIn, 0o644)
}

func (h *host) log() string { return harness.ReadFile(h.t, filepath.Join(h.root, "member.log")) }

// newControlGroup creates a control group below that of the test, and returns it as an open directory.
func newControlGroup(t *testing.T) *os.File {
	mount, err := exec.Command("findmnt", "-n", "-f", "-t", "cgroup2", "-o", "TARGET").Output()
	if err != nil {
		t.Skipf("needs cgroup v2: %v", err)
	}
	own := harness.Submatches(`(?m)^0::(.*)$`, harness.ReadFile(t, "/proc/self/cgroup"))[0]
	dir, err := os.MkdirTemp(strings.TrimSpace(string(mount))+own, "pontoon-test-")
	if err != nil {
		t.Skipf("needs a writable control group: %v", err)
	}
	t.Cleanup(func() {
		poll.Until(t, "the control group to be empty", func() bool {
			return exec.Command("find", dir, "-depth", "-type", "d", "-delete").Run() == nil
		})
	})
	harness.Must(t, os.Chmod(dir, 0o755))
	group, err := os.Open(dir)
	harness.Must(t, err)
	return group
}

// boot starts systemd, and waits until the boot is complete and the member has started.
func (h *host) boot() {
	t := h.t
	if out, err := exec.Command("unshare", "-Cmuinpf", "true").CombinedOutput(); err != nil {
		t.Skipf("cannot create namespaces: %v\n%s", err, out)
	}
	group := newControlGroup(t)
	defer group.Close()
	script, err := filepath.Abs("testdata/boot.sh")
	harness.Must(t, err)
	cmd := harness.Command(h.root, nil, "unshare", "--cgroup", "--mount", "--uts", "--ipc", "--net", "bash", script)
	cmd.SysProcAttr = &syscall.SysProcAttr{
		Cloneflags:  syscall.CLONE_NEWPID,
		UseCgroupFD: true,
		CgroupFD:    int(group.Fd()),
		Pdeathsig:   syscall.SIGKILL,
	}
	h.systemd = harness.Run(t, cmd)
	t.Cleanup(func() {
		h.systemd.Kill()
		if t.Failed() {
			t.Logf("the member's log:\n%s", harness.Tail(h.log(), 20))
		}
	})
	// Until the member has started, a command could still run outside the new root.
	poll.Until(t, "the member to start", func() bool { return h.log() != "" })
	h.await("systemctl is-active multi-user.target")
}

func (h *host) command(script string) *exec.Cmd {
	return exec.Command("nsenter", "-t", fmt.Sprint(h.systemd.PID()), "-m", "-n", "-p", "-r", "-w", "sh", "-ec", script)
}

// want runs a script on the host, and checks that it succeeds and prints each of the words.
func (h *host) want(script string, words ...string) {
	h.t.Helper()
	p := harness.Run(h.t, h.command(script))
	p.WantExit(0)
	for _, word := range words {
		if !slices.Contains(strings.Fields(p.Stdout()), word) {
			h.t.Errorf("%s printed %q, want %q in it", script, p.Stdout(), word)
		}
	}
}

// await repeats a script until it succeeds. A member can take a minute to write its first backup.
func (h *host) await(script string) {
	h.t.Helper()
	poll.Within(h.t, time.Minute+poll.Timeout, script, func() bool { return h.command(script).Run() == nil })
}

// The unit starts a member that can read its secret and write to another disk. A restart waits until the member serves
// clients, and a shutdown stops it cleanly.
func TestSystemdUnit(t *testing.T) {
	t.Parallel()
	h := newHost(t, harness.ReadFile(t, "../../deploy/pontoon.service"),
		"PONTOON_CLUSTER=https://127.0.0.1:12379", "PONTOON_SECRET_FILE=/etc/pontoon/secret",
		"PONTOON_BACKUP_DIR=/mnt/backups", "PONTOON_AUDIT_LOG=/mnt/audit.log")
	h.write("etc/pontoon/secret", harness.RunTool(t, pontoontest.Binary(t), "secret"), 0o400)
	harness.Must(t, os.Chown(filepath.Join(h.root, "etc/pontoon/secret"), memberUID, memberUID))
	h.addBackupDisk()
	h.boot()

	const pontoon = "/opt/pontoon --secret-file /etc/pontoon/secret --timeout 1m "
	h.want(pontoon + "put color crimson")
	h.want("systemctl restart member; systemctl is-active member", "active")
	h.want(pontoon+"get color", "crimson")
	h.await("grep crimson /mnt/backups/*.ndjson")
	h.await("grep color /mnt/audit.log")

	h.want("findmnt /mnt/backups", "tmpfs")
	h.want("systemctl show --value -p After member",
		"network-online.target", "sysinit.target", "var-lib-pontoon.mount", "mnt-backups.mount")
	h.want("systemctl start shutdown.target; systemctl show --value -p ActiveState,Result member", "inactive", "success")
	if stops := strings.Count(h.log(), "stopped by a signal"); stops != 2 {
		t.Errorf("the member has logged %d clean stops, want 2", stops)
	}
}

// Without a majority, the machine finishes booting, and the unit keeps waiting. The same holds with the drop-in for a
// swap.
func TestSystemdBootsWithoutMajority(t *testing.T) {
	t.Parallel()
	const etcdUnit = "[Service]\nType=notify\nUser=pontoon\nEnvironmentFile=/etc/pontoon/env\nExecStart=/bin/false\n"
	dropIn := harness.Submatches(`(?s)pontoon.conf <<'END'\n(.*?)END`, harness.ReadFile(t, "../../docs/from-etcd.md"))[0]
	for _, h := range []*host{
		newHost(t, harness.ReadFile(t, "../../deploy/pontoon.service"),
			"PONTOON_ID=1", "PONTOON_CLUSTER=http://127.0.0.1:2380,http://127.0.0.1:2381"),
		newHost(t, etcdUnit+dropIn,
			"ETCD_DATA_DIR=/mnt/data", "ETCD_INITIAL_CLUSTER=default=http://127.0.0.1:2380,other=http://127.0.0.1:2381",
			"ETCD_LISTEN_PEER_URLS=http://127.0.0.1:2380", "ETCD_INITIAL_ADVERTISE_PEER_URLS=http://127.0.0.1:2380",
			"ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:2379", "ETCD_ADVERTISE_CLIENT_URLS=http://127.0.0.1:2379"),
	} {
		h.boot()
		h.want("systemctl show --value -p SubState,TimeoutStartUSec member", "start", "infinity")
		h.want("systemctl start shutdown.target; systemctl show --value -p ActiveState member", "inactive")
	}
}
