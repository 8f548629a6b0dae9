//go:build long && linux

package deploy

import (
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pontoon/tests/internal/harness"
)

// apiServerManifest has a probe with a host and a port, which is either a number or the name of the other port.
const apiServerManifest = `apiVersion: v1
kind: Pod
metadata: {name: kube-apiserver}
spec:
  containers:
    - name: kube-apiserver
      readinessProbe: {httpGet: {host: "%s", port: %s, path: /readyz, scheme: HTTPS}}
      ports: [{name: probe-port, containerPort: %s}]
`

// The step "check" of swap.sh finds the node's addresses and binaries, and refuses a node that the other steps would
// fail on. The node is a directory in which etcd's binaries and Pontoon are scripts.
func TestKubeadmCheck(t *testing.T) {
	t.Parallel()
	harness.Need(t, "kubectl", "curl")
	const canRestore = `echo "$@" --initial-cluster-token`
	for name, node := range map[string]struct {
		apiHost, etcdURL string
		namedPort        bool
		status           int    // of the API server's /readyz
		etcdctl          string // the script; the image has no etcdutl
		want             string // in the output
		refused          bool
	}{
		"other addresses": {
			apiHost: "127.0.0.2",
			etcdURL: "https://0.0.0.0:2479",
			status:  http.StatusOK,
			etcdctl: canRestore,
			want:    "--endpoints https://127.0.0.1:2479 ",
		},
		"IPv6 and a named port": {
			apiHost:   "::1",
			etcdURL:   "https://[::1]:2379",
			namedPort: true,
			status:    http.StatusOK,
			etcdctl:   canRestore,
			want:      "--endpoints https://[::1]:2379 ",
		},
		"no anonymous probes": {
			apiHost: "127.0.0.1",
			status:  http.StatusUnauthorized,
			etcdctl: canRestore,
			want:    "without credentials",
			refused: true,
		},
		"no way back": {
			apiHost: "127.0.0.1",
			status:  http.StatusOK,
			etcdctl: "true",
			want:    "restore a snapshot",
			refused: true,
		},
	} {
		t.Run(name, func(t *testing.T) {
			port := serveStatus(t, node.apiHost, node.status)
			probePort := port
			if node.namedPort {
				probePort = "probe-port"
			}
			root := t.TempDir()
			for path, text := range map[string]string{
				"etc/kubernetes/manifests/kube-apiserver.yaml": fmt.Sprintf(apiServerManifest, node.apiHost, probePort, port),
				"etc/kubernetes/manifests/etcd.yaml": fmt.Sprintf("- --data-dir=%s\n- --listen-client-urls=%s,https://n1:2379\n",
					root, node.etcdURL),
				"image/usr/local/bin/etcd":    "",
				"image/usr/local/bin/etcdctl": node.etcdctl,
				"opt/pontoon/pontoon":         "true",
			} {
				harness.Must(t, os.MkdirAll(filepath.Dir(filepath.Join(root, path)), 0o700))
				harness.Must(t, os.WriteFile(filepath.Join(root, path), []byte(text), 0o700))
			}
			script := strings.NewReplacer(
				"/etc/kubernetes", root+"/etc/kubernetes",
				"/opt/pontoon", root+"/opt/pontoon",
				"/proc/$pid/root/usr", root+"/image/usr",
				"\n\"step_$1\"", "\nchroot() { true; }; member_pid() { echo $$; }; step_check",
			).Replace(harness.ReadFile(t, "../../deploy/kubeadm/swap.sh"))

			p := harness.Run(t, harness.Command(root, nil, "bash", harness.WriteFile(t, root, "swap.sh", script), "check"))
			refused := p.Wait() != 0
			if output := p.Stdout() + p.Stderr(); refused != node.refused || !strings.Contains(output, node.want) {
				t.Errorf("the check prints %q, and refuses: %t; want %q and %t", output, refused, node.want, node.refused)
			}
			if _, err := os.Stat(root + "/opt/pontoon/etcd"); (err != nil) != node.refused {
				t.Errorf("stat of the file that the step mount needs returns %v, want it to be missing: %t", err, node.refused)
			}
		})
	}
}

// The step "restart" stops the member only after it has restarted the kubelet, which ends the kubelet's back-off.
func TestKubeadmRestart(t *testing.T) {
	t.Parallel()
	const node = `
		systemctl() { [[ $1 != restart ]] || echo "$*"; }
		kill() { echo "kill $*"; }
		sleep() { true; }
		member_pid() { echo 7; }
		runs_current_file() { false; }
		check_members() { true; }
		step_wait() { echo wait; }
		`
	for _, c := range []struct{ name, difference, want string }{
		{"outdated member", "", "restart kubelet\nkill 7\nwait\n"},
		{"upgraded member", "runs_current_file() { true; }", "wait\n"},
		{"unhealthy cluster", "check_members() { fail unhealthy; }", ""},
		{"member fails meanwhile", "sleep() { check_members() { fail unhealthy; }; }", "restart kubelet\n"},
		{"kubelet does not start", "systemctl() { [[ $1 == restart ]]; }", ""},
	} {
		t.Run(c.name, func(t *testing.T) {
			root := t.TempDir()
			functions, _, _ := strings.Cut(harness.ReadFile(t, "../../deploy/kubeadm/swap.sh"), "\nif [[ $# != 1 ]]")
			script := strings.ReplaceAll(functions, "/opt/pontoon", root) + node + c.difference + "\nstep_restart"
			p := harness.Run(t, harness.Command(root, nil, "bash", harness.WriteFile(t, root, "swap.sh", script)))
			succeeded := p.Wait() == 0
			if p.Stdout() != c.want || succeeded != strings.HasSuffix(c.want, "wait\n") {
				t.Errorf("the step runs %q, succeeds: %t, and reports %q; want it to run %q", p.Stdout(), succeeded, p.Stderr(), c.want)
			}
		})
	}
}

// serveStatus starts an HTTPS server that responds with a status, and returns its port.
func serveStatus(t *testing.T, host string, status int) string {
	listener, err := net.Listen("tcp", net.JoinHostPort(host, "0"))
	if err != nil {
		t.Skipf("needs the address %s: %v", host, err)
	}
	handler := func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(status) }
	server := &httptest.Server{Listener: listener, Config: &http.Server{Handler: http.HandlerFunc(handler)}}
	server.StartTLS()
	t.Cleanup(server.Close)
	return harness.Port(server.URL)
}
