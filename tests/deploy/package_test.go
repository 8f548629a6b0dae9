//go:build long

package deploy

import (
	"errors"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"runtime"
	"strings"
	"testing"

	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// cannotMount is the exit code of packageRoot if this machine cannot mount the file systems, as in some containers.
const cannotMount = 77

// packageRoot mounts an overlay on the root file system $1 and runs /packages/test.sh in it, so that $1 does not
// change.
const packageRoot = `set -e
mount -t tmpfs tmpfs /mnt || exit 77
mkdir /mnt/upper /mnt/work /mnt/root
mount -t overlay overlay -o "lowerdir=$1,upperdir=/mnt/upper,workdir=/mnt/work" /mnt/root || exit 77
mkdir -p /mnt/root/packages
cp "$2"/*.deb "$2"/test.sh /mnt/root/packages
mount -t proc proc /mnt/root/proc
mount --bind /dev /mnt/root/dev
chroot /mnt/root sh -ex /packages/test.sh`

// packageTest installs, upgrades, removes and purges the package. A script that logs its arguments replaces systemctl.
const packageTest = `
export DEBIAN_FRONTEND=noninteractive PATH=/usr/sbin:/usr/bin:/sbin:/bin
mkdir -p /run/systemd/system
rm -f /usr/bin/systemctl /var/lib/man-db/auto-update # which takes longer than the rest of the test
cat > /usr/bin/systemctl <<'END'
#!/bin/sh
echo "$*" >> /systemctl.log
case $1 in
is-active) exit 3 ;; # the member is stopped, or is waiting for a majority
show) echo "MainPID=$(cat /pid)" ;;
esac
END
chmod +x /usr/bin/systemctl

echo 0 > /pid
apt-get install -qq -y /packages/*.deb > /apt.log
grep 'To start pontoon' /apt.log
pontoon version
[ "$(stat -c '%U %a' /var/lib/pontoon /var/backups/pontoon | uniq)" = 'pontoon 700' ]
if grep -E 'start|enable' /systemctl.log; then exit 1; fi

echo PONTOON_ID=2 >> /etc/pontoon/env
echo data > /var/lib/pontoon/file
echo 304 > /pid
install -o pontoon -m 0400 /dev/null /etc/pontoon/cluster.secret
setpriv --reuid pontoon --regid pontoon --clear-groups cat /etc/pontoon/cluster.secret
apt-get install -qq -y --reinstall /packages/*.deb > /apt.log
grep 'still runs the previous version' /apt.log
if grep -E 'stop|start' /systemctl.log; then exit 1; fi
grep PONTOON_ID=2 /etc/pontoon/env

apt-get remove -qq -y pontoon
[ "$(grep -c 'stop pontoon' /systemctl.log)" = 1 ]
[ ! -e /usr/bin/pontoon ]
grep data /var/lib/pontoon/file
grep PONTOON_ID=2 /etc/pontoon/env

apt-get purge -qq -y pontoon
[ ! -e /var/lib/pontoon ]
[ "$(ls /etc/pontoon)" = cluster.secret ]
`

// buildPackages runs GoReleaser on the working tree, only for Linux on this machine's architecture. It returns the
// directory that contains the packages.
func buildPackages(t *testing.T) string {
	t.Helper()
	harness.Need(t, "goreleaser")
	// "goreleaser release" has no flags for the targets or the output directory.
	dist := t.TempDir()
	config := harness.ReadFile(t, "../../.goreleaser.yaml")
	config = regexp.MustCompile(`targets: \[.*\]`).ReplaceAllString(config, "targets: [linux_"+runtime.GOARCH+"]")
	file := harness.WriteFile(t, t.TempDir(), "goreleaser.yaml", config+"\ndist: "+dist+"\n")

	env := []string{"VERSION=1.2.3", "MAINTAINER=Test <test@example.org>"}
	cmd := harness.Command("../..", env, "goreleaser", "release", "--snapshot", "--skip=sign", "--config", file)
	out, err := cmd.CombinedOutput()
	if err != nil {
		t.Fatalf("goreleaser: %v\n%s", err, out)
	}
	return dist
}

// The Debian package can be installed, upgraded, removed and purged with apt. An upgrade neither stops the service nor
// changes its settings, and only a purge deletes data. With -deploy.image, this is tested on a new Debian system from
// debootstrap instead of a copy of this one.
func TestPackage(t *testing.T) {
	t.Parallel()
	harness.Need(t, "dpkg-deb")
	dir := buildPackages(t)
	debs, err := filepath.Glob(filepath.Join(dir, "*.deb"))
	if err != nil || len(debs) != 1 {
		t.Fatalf("found the packages %q: %v", debs, err)
	}
	list := harness.RunTool(t, "dpkg-deb", "-c", debs[0])
	for _, file := range []string{
		"-rwxr-xr-x root/root /usr/bin/pontoon",
		"-rw------- root/root /etc/pontoon/env",
		"-rw-r--r-- root/root /usr/lib/systemd/system/pontoon.service",
		"-rw-r--r-- root/root /usr/share/man/man1/pontoon.1.gz",
		"-rw-r--r-- root/root /usr/share/man/man1/pontoon-token-create.1.gz",
		"-rw-r--r-- root/root /usr/share/bash-completion/completions/pontoon",
		"-rw-r--r-- root/root /usr/share/fish/vendor_completions.d/pontoon.fish",
		"-rw-r--r-- root/root /usr/share/zsh/vendor-completions/_pontoon",
		"-rw-r--r-- root/root /usr/share/doc/pontoon/copyright",
		"-rw-r--r-- root/root /usr/share/doc/pontoon/docs/emergencies.md",
		"-rw-r--r-- root/root /usr/share/doc/pontoon/docs/reference/alerts.md",
	} {
		found := false
		for line := range strings.Lines(list) {
			f := strings.Fields(line) // mode, owner, size, date, time, name
			found = found || f[0]+" "+f[1]+" "+f[5][1:] == file
		}
		if !found {
			t.Errorf("the package does not contain %s:\n%s", file, list)
		}
	}

	checkLicenses(t, harness.RunTool(t, "sh", "-c", `dpkg-deb --fsys-tarfile "$0" | tar -xO ./usr/share/doc/pontoon/copyright`, debs[0]))

	if os.Geteuid() != 0 {
		t.Skip("needs root, to install a package")
	}
	root := "/"
	if *deployImage {
		root = filepath.Join(t.TempDir(), "root")
		harness.RunTool(t, "debootstrap", "--variant=minbase", "stable", root)
	}
	harness.Must(t, os.WriteFile(filepath.Join(dir, "test.sh"), []byte(packageTest), 0o600))
	if out, err := exec.Command("unshare", "--mount", "true").CombinedOutput(); err != nil {
		t.Skipf("cannot create a mount namespace: %v\n%s", err, out)
	}
	out, err := exec.Command("unshare", "--mount", "sh", "-c", packageRoot, "sh", root, dir).CombinedOutput()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok && exit.ExitCode() == cannotMount {
		t.Skipf("cannot mount a copy of %s:\n%s", root, out)
	}
	if err != nil {
		t.Fatalf("the script that tests the package failed: %v\n%s", err, out)
	}
}

// The systemd unit is valid, and restricts the process as much as intended.
func TestDeployUnit(t *testing.T) {
	t.Parallel()
	text := strings.ReplaceAll(harness.ReadFile(t, "../../deploy/pontoon.service"), "/usr/local/bin/pontoon", pontoontest.Binary(t))
	unit := harness.WriteFile(t, t.TempDir(), "pontoon.service", text)
	if out := harness.RunTool(t, "systemd-analyze", "verify", "--man=no", unit); strings.Contains(out, unit) {
		t.Errorf("systemd-analyze verify: %s", out)
	}
	t.Log(harness.Tail(harness.RunTool(t, "systemd-analyze", "security", "--offline=true", "--threshold=15", unit), 1))
}

// The alert rules fire when they should, and only then.
func TestDeployAlerts(t *testing.T) {
	t.Parallel()
	harness.RunTool(t, "promtool", "check", "rules", "../../deploy/alerts.yml")
	harness.RunTool(t, "promtool", "test", "rules", "../../deploy/alerts_test.yml")
}

// The dashboard shows a lost majority as a drop, and does not show clients that wait for a lock as slow responses.
func TestDeployDashboard(t *testing.T) {
	t.Parallel()
	dashboard := harness.ReadFile(t, "../../deploy/dashboard.json")
	query := func(metric string) string { // as a JSON string, which is also valid YAML
		quoted := harness.Submatches(`"expr": (".*`+metric+`.*")}`, dashboard)[0]
		return strings.NewReplacer("$job", "p", "$__rate_interval", "5m").Replace(quoted)
	}
	harness.RunTool(t, "promtool", "test", "rules", harness.WriteFile(t, t.TempDir(), "test.yml", `
tests:
  - interval: 1m
    input_series:
      - {series: 'pontoon_connected_voters{job="p"}', values: '1x5'}
      - {series: 'pontoon_is_leader{job="p"}', values: '0x5'}
      - {series: 'grpc_server_handling_seconds_bucket{job="p", grpc_method="Lock", le="30"}', values: '0+1x5'}
      - {series: 'grpc_server_handling_seconds_bucket{job="p", grpc_method="Lock", le="+Inf"}', values: '0+1x5'}
    promql_expr_test:
      - {eval_time: 5m, expr: `+query("pontoon_connected_voters")+`, exp_samples: [{labels: '{}', value: 0}]}
      - {eval_time: 5m, expr: `+query("grpc_server_handling_seconds")+`, exp_samples: []}
`))
}

// checkLicenses checks that a release's license file includes each kind of file that its dependencies require.
func checkLicenses(t *testing.T, text string) {
	t.Helper()
	for _, file := range []string{
		"Go/LICENSE",
		"google.golang.org/grpc/NOTICE.txt",
		"github.com/aws/aws-sdk-go-v2/NOTICE.txt",
		"github.com/minio/md5-simd/LICENSE.Golang",     // a second license
		"github.com/klauspost/compress/s2/LICENSE",     // in a subdirectory
		"github.com/inconshreveable/mousetrap/LICENSE", // only for Windows
	} {
		if !strings.Contains(text, "\n"+file+"\n") {
			t.Errorf("the license file does not include %s", file)
		}
	}
}
