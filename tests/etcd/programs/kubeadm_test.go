package programs

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	corev1 "k8s.io/api/core/v1"
	"sigs.k8s.io/yaml"

	"pontoon/pontoontest"
	"pontoon/tests/etcd/launch"
	"pontoon/tests/internal/harness"
)

// Paths on a machine.
const (
	pki         = "/etc/kubernetes/pki/"
	adminConfig = "/etc/kubernetes/admin.conf"
)

// kubeadm creates a control plane on one machine, and joins two more. The test takes the place of the kubelets: it runs
// the unchanged commands of kubeadm's manifests, with Pontoon as etcd.
func TestKubeadm(t *testing.T) {
	machines := newMachines(t, "m", "z", "a") // the sorted order differs from the order in which they join
	first := machines[0]
	first.initControlPlane()
	first.checkClientCertificates()
	first.kubectl("create", "configmap", "kept", "--from-literal=text=hello")
	for _, m := range machines[1:] {
		m.join(first)
	}
	first.checkMembers(machines)

	first.pods["kube-apiserver"].Kill()
	for _, m := range machines {
		m.pods["etcd"].Kill()
	}
	for _, m := range machines {
		m.startPod("etcd")
	}
	for _, m := range machines {
		m.waitForPod("etcd")
	}
	first.pods["etcd"].Kill()
	last := machines[2]
	last.waitForPod("etcd")
	last.startPod("kube-apiserver")
	last.waitForPod("kube-apiserver")
	if got := last.kubectl("get", "configmap", "kept", "--output=jsonpath={.data.text}"); got != "hello" {
		t.Errorf("without the first member, the object has %q", got)
	}
	last.kubectl("delete", "configmap", "kept")
	last.checkMembers(machines)
}

// pontoonAsEtcd returns the path of a link to Pontoon that is named etcd.
func pontoonAsEtcd(t *testing.T) string {
	t.Helper()
	link := filepath.Join(t.TempDir(), "etcd")
	harness.Must(t, os.Symlink(pontoontest.Binary(t), link))
	return link
}

// machine is a control plane node. It has its own network, /etc and /var/lib.
type machine struct {
	*workspace
	name, ip string
	net      harness.Netns
	programs map[string]string               // paths, by name
	pods     map[string]*pontoontest.Process // by the names of their manifests
}

// newMachines prepares a machine for each name, or skips the test if this user cannot.
func newMachines(t *testing.T, names ...string) (all []*machine) {
	t.Helper()
	harness.Need(t, "unshare", "mount")
	network, w := harness.NewNetCluster(t, len(names)), newWorkspace(t)
	programs := map[string]string{"etcd": pontoonAsEtcd(t), "etcdctl": launch.Tool(t, launch.Etcdctl)}
	for _, name := range []string{"kubeadm", "kube-apiserver", "kubectl"} {
		programs[name] = program(t, name, kubernetesPackage)
	}
	for i, name := range names {
		m := &machine{
			workspace: w, name: name, ip: harness.PeerAddr(i + 1), net: network.Namespaces[i], programs: programs,
			pods: map[string]*pontoontest.Process{},
		}
		harness.Must(t, os.MkdirAll(m.path(pki+"etcd"), 0o700))
		harness.Must(t, os.MkdirAll(m.path("/var/lib"), 0o700))
		all = append(all, m)
	}
	return all
}

// path returns where the test finds a file of the machine.
func (m *machine) path(file string) string { return filepath.Join(m.dir, m.name, file) }

// launch starts a program on the machine.
func (m *machine) launch(name string, args ...string) (p *pontoontest.Process) {
	m.Helper()
	const script = `mount --bind "$0/var/lib" /var/lib && mount --bind "$0/etc" /etc && exec "$@"`
	args = append([]string{"--mount", "sh", "-c", script, m.path("/"), m.programs[name]}, args...)
	m.net.Do(func() { p = pontoontest.Run(m.T, exec.Command("unshare", args...)) })
	return p
}

// finish waits until a program has succeeded, and returns its output.
func (m *machine) finish(p *pontoontest.Process) string {
	m.Helper()
	m.waitFor("a command to exit", func() bool { return !p.Running() })
	if code := p.Wait(); code != 0 {
		m.Fatalf("a command on machine %s exited with code %d:\n%s%s", m.name, code, p.Stdout(), p.Stderr())
	}
	return p.Stdout()
}

// kubectl runs kubectl with the machine's own API server, and returns its output.
func (m *machine) kubectl(args ...string) string {
	m.Helper()
	return m.finish(m.launch("kubectl", append(args, "--kubeconfig="+adminConfig, "--server=https://"+m.ip+":6443")...))
}

// kubeadmConfig writes a configuration file for kubeadm, and returns its flag. The first document gets the node's name.
func (m *machine) kubeadmConfig(documents ...string) string {
	m.Helper()
	documents[0] += fmt.Sprintf("\nnodeRegistration: {name: %s, criSocket: 'unix:///unused'}", m.name)
	const header = "apiVersion: kubeadm.k8s.io/v1beta4\n"
	return "--config=" + m.file(m.name+".yaml", header+strings.Join(documents, "\n---\n"+header))
}

// initControlPlane runs the phases of kubeadm init that need no kubelet.
func (m *machine) initControlPlane() {
	m.Helper()
	version := strings.TrimSpace(m.finish(m.launch("kubeadm", "version", "--output=short")))
	config := m.kubeadmConfig("kind: InitConfiguration\nlocalAPIEndpoint: {advertiseAddress: "+m.ip+"}",
		"kind: ClusterConfiguration\nkubernetesVersion: "+version+"\ncontrolPlaneEndpoint: "+m.ip)
	run := func(phases ...string) {
		for _, phase := range phases {
			m.finish(m.launch("kubeadm", append(strings.Fields("init phase "+phase), config)...))
		}
	}
	run("certs all", "kubeconfig all", "etcd local", "control-plane apiserver")
	for _, pod := range []string{"etcd", "kube-apiserver"} {
		m.startPod(pod)
		m.waitForPod(pod)
	}
	run("upload-config all", "bootstrap-token")
	m.publishEtcdPod(m)
}

// join runs the phases of kubeadm join that need no kubelet. kubeadm checks the cluster's health, adds a learner,
// writes its manifest, and promotes it once it has caught up.
func (m *machine) join(first *machine) {
	m.Helper()
	shared := "ca.crt ca.key sa.pub sa.key front-proxy-ca.crt front-proxy-ca.key etcd/ca.crt etcd/ca.key"
	for file := range strings.FieldsSeq(shared) {
		harness.Must(m, os.Link(first.path(pki+file), m.path(pki+file)))
	}
	config := m.kubeadmConfig(fmt.Sprintf(`kind: JoinConfiguration
controlPlane: {localAPIEndpoint: {advertiseAddress: %s}}
discovery: {file: {kubeConfigPath: %s}}
skipPhases: [preflight, kubelet-start, kubelet-wait-bootstrap, control-plane-join, wait-control-plane]`,
		m.ip, first.path(adminConfig)))
	kubeadm := m.launch("kubeadm", "join", config, "--v=5") // logs why it retries
	m.waitFor("the manifest of etcd", func() bool {
		if !kubeadm.Running() {
			m.Fatalf("kubeadm join has exited before the member was started:\n%s%s", kubeadm.Stdout(), kubeadm.Stderr())
		}
		// kubeadm does not write the file atomically, and the status is its last line.
		text, _ := os.ReadFile(m.manifest("etcd"))
		return strings.HasSuffix(string(text), "status: {}\n")
	})
	m.startPod("etcd")
	m.finish(kubeadm)
	m.waitForPod("etcd")
	m.publishEtcdPod(first)
}

// publishEtcdPod creates the member's pod in the API server of a machine, as a kubelet does for a static pod. kubeadm
// finds the members through the annotations of these pods.
func (m *machine) publishEtcdPod(server *machine) {
	m.Helper()
	pod := m.pod("etcd")
	pod.Name, pod.Spec.NodeName = "etcd-"+m.name, m.name
	pod.Annotations[corev1.MirrorPodAnnotationKey] = m.name
	text, err := yaml.Marshal(pod)
	harness.Must(m, err)
	server.kubectl("create", "--filename="+m.file(pod.Name+".yaml", string(text)))
}

func (m *machine) manifest(name string) string {
	return m.path("/etc/kubernetes/manifests/" + name + ".yaml")
}

func (m *machine) pod(name string) (pod corev1.Pod) {
	m.Helper()
	harness.Must(m, yaml.Unmarshal([]byte(harness.ReadFile(m.T, m.manifest(name))), &pod))
	return pod
}

// startPod runs the command of a manifest.
func (m *machine) startPod(name string) {
	m.Helper()
	command := m.pod(name).Spec.Containers[0].Command
	m.pods[name] = m.launch(command[0], command[1:]...)
}

// waitForPod waits until all probes of a manifest succeed.
func (m *machine) waitForPod(name string) {
	m.Helper()
	c := m.pod(name).Spec.Containers[0]
	client := m.client(&tls.Config{InsecureSkipVerify: true}) // like the kubelet
	for _, probe := range []*corev1.Probe{c.StartupProbe, c.LivenessProbe, c.ReadinessProbe} {
		get := probe.HTTPGet
		port := slices.IndexFunc(c.Ports, func(p corev1.ContainerPort) bool { return p.Name == get.Port.StrVal })
		url := fmt.Sprintf("%s://%s:%d%s", get.Scheme, get.Host, c.Ports[port].ContainerPort, get.Path)
		m.waitFor(url+" on machine "+m.name, func() bool {
			if p := m.pods[name]; !p.Running() {
				m.Fatalf("%s has exited on machine %s:\n%s", name, m.name, p.Stderr())
			}
			return succeeded(client.Get(url))
		})
	}
}

// client returns an HTTP client on the machine.
func (m *machine) client(config *tls.Config) *http.Client {
	dial := (&harness.NetCluster{Hub: m.net}).Dial
	transport := &http.Transport{TLSClientConfig: config, DialContext: dial, DisableKeepAlives: true}
	return &http.Client{Transport: transport, Timeout: 30 * time.Second}
}

// succeeded reports whether a request has returned status 200.
func succeeded(resp *http.Response, err error) bool {
	if err != nil {
		return false
	}
	resp.Body.Close()
	return resp.StatusCode == http.StatusOK
}

// checkClientCertificates checks that only clients with a certificate from etcd's CA can read.
func (m *machine) checkClientCertificates() {
	m.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(harness.ReadFile(m.T, m.path(pki+"etcd/ca.crt"))))
	accepted := map[string]bool{"": false, "apiserver-kubelet-client": false, "apiserver-etcd-client": true}
	for name, want := range accepted {
		var pair tls.Certificate
		if name != "" {
			var err error
			pair, err = tls.LoadX509KeyPair(m.path(pki+name+".crt"), m.path(pki+name+".key"))
			harness.Must(m, err)
		}
		// With the field Certificates, the client would not send a certificate from another CA.
		send := func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
		client := m.client(&tls.Config{RootCAs: roots, GetClientCertificate: send})
		for _, host := range []string{"127.0.0.1", m.ip} {
			read := strings.NewReader(`{"key":"YQ=="}`)
			got := succeeded(client.Post("https://"+host+":2379/v3/kv/range", "application/json", read))
			if got != want {
				m.Errorf("a read at %s with the certificate %q succeeded: %v, want %v", host, name, got, want)
			}
		}
	}
}

// checkMembers checks that the member list has one voter for each machine, with its name and URLs.
func (m *machine) checkMembers(machines []*machine) {
	m.Helper()
	list := m.finish(m.launch("etcdctl", "member", "list", "--command-timeout=1m", "--cacert="+pki+"etcd/ca.crt",
		"--cert="+pki+"etcd/healthcheck-client.crt", "--key="+pki+"etcd/healthcheck-client.key"))
	for _, member := range machines {
		want := fmt.Sprintf(", started, %s, https://%s:2380, https://%[2]s:2379, false\n", member.name, member.ip)
		if !strings.Contains(list, want) || strings.Count(list, "\n") != len(machines) {
			m.Errorf("want %d members, one with %q, but the list is:\n%s", len(machines), want, list)
		}
	}
}
