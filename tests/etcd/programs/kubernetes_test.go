package programs

import (
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"

	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// kubernetesPackage has all Kubernetes programs, including kubectl.
const kubernetesPackage = "kubernetes-server=1.34"

const (
	objects = 2_000
	writers = 20
)

// store describes how a client of etcd's API connects to a cluster of Pontoon or of etcd.
type store struct {
	addrs []string // of the members
	ca    string   // file with the CA of the members' certificates
	pair  string   // file with the client's certificate and its key
}

// endpoints returns the URLs of the members, separated by commas.
func (s store) endpoints() string { return "https://" + strings.Join(s.addrs, ",https://") }

// kubernetes is a Kubernetes API server and its controllers.
type kubernetes struct {
	*workspace
	addr    string // of the API server
	url     string // of the API server
	kubectl string // path of the program
	config  string // kubeconfig file
	client  http.Client
}

// newKubernetes prepares an API server.
func newKubernetes(w *workspace) *kubernetes {
	w.Helper()
	addr := pontoontest.FreeAddress(w.T)
	transport := &http.Transport{TLSClientConfig: w.certificate.Config, DialContext: w.dial, MaxIdleConnsPerHost: writers}
	k := &kubernetes{
		workspace: w, addr: addr, url: "https://" + addr, kubectl: program(w.T, "kubectl", kubernetesPackage),
		client: http.Client{Transport: transport},
	}
	k.config = w.file("kubeconfig", fmt.Sprintf(`
clusters: [{name: c, cluster: {server: "%s", certificate-authority: %s}}]
users: [{name: u, user: {client-certificate: %s, client-key: %[3]s}}]
contexts: [{name: c, context: {cluster: c, user: u}}]
current-context: c
`, k.url, w.ca, w.pair))
	return k
}

// serve starts the API server, and waits until it is ready. After it has ended, it can be started again at the same
// address, even with a different store.
func (k *kubernetes) serve(s store, flags ...string) *exec.Cmd {
	k.Helper()
	server := k.spawn(exec.Command(program(k.T, "kube-apiserver", kubernetesPackage), append(flags,
		"--etcd-servers="+s.endpoints(), "--etcd-cafile="+s.ca, "--etcd-certfile="+s.pair, "--etcd-keyfile="+s.pair,
		"--bind-address=127.0.0.1", "--secure-port="+k.addr[strings.LastIndexByte(k.addr, ':')+1:],
		"--tls-cert-file="+k.pair, "--tls-private-key-file="+k.pair, "--client-ca-file="+k.ca,
		"--authorization-mode=RBAC", "--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.96.0.0/16",
		"--service-account-issuer=https://kubernetes.default.svc",
		"--service-account-key-file="+k.pair, "--service-account-signing-key-file="+k.pair)...))
	k.Cleanup(func() { end(server, syscall.SIGKILL) }) // after SIGTERM, it would wait for its store
	k.waitFor("the API server", func() bool { code, _ := k.get(k.url + "/readyz"); return code == http.StatusOK })
	return server
}

// control starts the controllers.
func (k *kubernetes) control(flags ...string) *exec.Cmd {
	k.Helper()
	return k.spawn(exec.Command(program(k.T, "kube-controller-manager", kubernetesPackage), append(flags,
		"--kubeconfig="+k.config, "--leader-elect=false", "--secure-port=0",
		"--service-account-private-key-file="+k.pair, "--root-ca-file="+k.ca)...))
}

// Kubernetes stores all its data in etcd. The test kills the leader during writes, and then the API server.
func TestKubernetes(t *testing.T) {
	program(t, "kube-apiserver", kubernetesPackage)
	c := start(t)
	k := newKubernetes(c.workspace)
	server := k.serve(c.store("root"))
	k.control()

	k.applyChartVariants()
	k.applyManifests(c.secret)
	text := strings.Repeat("0123456789abcdef", 1<<16)
	k.ctl("create", "configmap", "large", "--from-file=text="+c.file("large", text))
	if got := k.ctl("get", "configmap", "large", "--output=jsonpath={.data.text}"); got != text {
		t.Errorf("an object of %d bytes was read back with %d", len(text), len(got))
	}
	k.killLeader(c)
	end(server, syscall.SIGKILL)
	k.serve(c.store("root"), "--etcd-compaction-interval=2s")
	got := k.ctl("get", "configmap", "c1", "--namespace=many", "--output=jsonpath={.data.text}")
	if got != fmt.Sprintf("%0500d", 1) {
		t.Errorf("after a restart, an object has %q", got)
	}
	k.awaitCompaction(c)
	k.ctl("delete", "namespace", "many", "--wait=false")
	k.waitFor("the deletion of the namespace", func() bool {
		code, _ := c.get(k.url + "/api/v1/namespaces/many")
		return code == http.StatusNotFound
	})
}

// awaitCompaction waits until the API server has compacted the current revision. That takes two compactions, because each
// one goes up to the revision of the previous one.
func (k *kubernetes) awaitCompaction(c *cluster) {
	k.Helper()
	read := func(revision string) string {
		request := strings.NewReader(`{"key":"YQ==","revision":"` + revision + `"}`)
		resp, err := k.client.Post("https://"+c.etcd[0]+"/v3/kv/range", "application/json", request)
		harness.Must(k.T, err)
		defer resp.Body.Close()
		answer, err := io.ReadAll(resp.Body)
		harness.Must(k.T, err)
		return string(answer)
	}
	current := harness.Submatches(`"revision":"(\d+)"`, read("0"))[0]
	k.waitFor("the API server to compact", func() bool {
		return strings.Contains(read(current), "required revision has been compacted")
	})
}

// ctl runs kubectl, and returns its output.
func (k *kubernetes) ctl(args ...string) string {
	k.Helper()
	return k.output(exec.Command(k.kubectl, append(args, "--kubeconfig="+k.config)...))
}

// retryCtl is like ctl, but repeats the command if it fails, as it may when a member of the store has just failed.
func (k *kubernetes) retryCtl(args ...string) string {
	k.Helper()
	return k.retry(exec.Command(k.kubectl, append(args, "--kubeconfig="+k.config)...))
}

// applyManifests applies the manifests in deploy/. The controllers then create a pod for each member.
func (k *kubernetes) applyManifests(secret string) {
	k.Helper()
	file := "../../../deploy/kubernetes.yaml"
	k.ctl("apply", "--dry-run=server", "--filename="+file)
	k.ctl("create", "secret", "generic", "pontoon", "--from-file=cluster.secret="+secret)
	k.ctl("apply", "--filename="+file)
	k.waitFor("three pods", func() bool {
		return k.ctl("get", "pods", "--output=name") == "pod/pontoon-1\npod/pontoon-2\npod/pontoon-3\n"
	})
}

// applyChartVariants has the API server validate each variant of the chart. Custom resources are accepted with any content.
func (k *kubernetes) applyChartVariants() {
	k.Helper()
	for kind, group := range map[string]string{
		"Certificate": "cert-manager.io", "ServiceMonitor": "monitoring.coreos.com", "PrometheusRule": "monitoring.coreos.com",
	} {
		k.ctl("create", "--filename="+k.file("crd.yaml", fmt.Sprintf(`---
{apiVersion: apiextensions.k8s.io/v1, kind: CustomResourceDefinition, metadata: {name: %[2]ss.%[3]s},
 spec: {group: %[3]s, scope: Namespaced, names: {kind: %[1]s, plural: %[2]ss}, versions: [{name: v1, served: true,
  storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}]}}
`, kind, strings.ToLower(kind), group)))
	}
	k.ctl("wait", "--for=condition=Established", "--timeout=10m", "crd", "--all")
	variants, err := filepath.Glob("../../deploy/testdata/chart/*.yaml")
	if err != nil || len(variants) == 0 {
		k.Fatal(variants, err)
	}
	for _, values := range variants {
		helm := exec.Command(program(k.T, "helm", "kubernetes-helm"), "template", "../../../deploy/helm", "--values", values)
		k.ctl("create", "--dry-run=server", "--validate=strict", "--filename="+k.file("chart.yaml", k.output(helm)))
	}
}

// killLeader writes many objects, and kills the leader in between. A watch must return each object exactly once.
func (k *kubernetes) killLeader(c *cluster) {
	k.Helper()
	from := k.ctl("create", "namespace", "many", "--output=jsonpath={.metadata.resourceVersion}")
	var next, failed atomic.Int64
	var wg sync.WaitGroup
	for range writers {
		wg.Go(func() {
			for i := next.Add(1); i <= objects; i = next.Add(1) {
				for !k.create(i) {
					failed.Add(1)
				}
			}
		})
	}
	leader, seen := c.leader(), map[string]bool{}
	for len(seen) < objects {
		from = k.watch(from, func(name string) bool {
			if seen[name] {
				k.Errorf("the watch returned %s twice", name)
			}
			seen[name] = true
			if len(seen) == objects/2 {
				c.members[leader].Kill()
			}
			return len(seen) < objects
		})
	}
	wg.Wait()
	c.startMember(leader)
	k.Logf("%d requests were repeated", failed.Load())
	k.checkList()
}

// watch passes the objects that were created after the version from to more, until that returns false. It returns the
// version at which to resume, because the API server closes the watches of slow clients.
func (k *kubernetes) watch(from string, more func(name string) bool) string {
	k.Helper()
	const query = "?watch=true&fieldSelector=metadata.name!=kube-root-ca.crt&resourceVersion="
	resp, err := k.client.Get(k.url + "/api/v1/namespaces/many/configmaps" + query + from)
	harness.Must(k, err)
	defer resp.Body.Close()
	for lines := json.NewDecoder(resp.Body); ; {
		var event struct {
			Type   string
			Object struct {
				Metadata struct{ Name, ResourceVersion string }
			}
		}
		err := lines.Decode(&event)
		if errors.Is(err, io.EOF) {
			return from
		} else if err != nil || event.Type != "ADDED" {
			k.Fatalf("the watch from %s returned %v, %v", from, event, err)
		}
		from = event.Object.Metadata.ResourceVersion
		if !more(event.Object.Metadata.Name) {
			return from
		}
	}
}

// create creates an object, and reports whether it certainly exists. If not, it may still exist.
func (k *kubernetes) create(i int64) bool {
	text := fmt.Sprintf(`{"apiVersion":"v1","kind":"ConfigMap","metadata":{"name":"c%d"},"data":{"text":"%0500d"}}`, i, i)
	url := k.url + "/api/v1/namespaces/many/configmaps"
	resp, err := k.client.Post(url, "application/json", strings.NewReader(text))
	if err != nil {
		return false
	}
	defer resp.Body.Close()
	_, err = io.Copy(io.Discard, resp.Body)
	return err == nil && (resp.StatusCode == http.StatusCreated || resp.StatusCode == http.StatusConflict)
}

// checkList checks that a list in several pages has all objects.
func (k *kubernetes) checkList() {
	k.Helper()
	list := k.ctl("get", "configmaps", "--namespace=many", "--chunk-size=500", "--output=name")
	if n := strings.Count(list, "configmap/c"); n != objects {
		k.Errorf("the list has %d objects, want %d", n, objects)
	}
}
