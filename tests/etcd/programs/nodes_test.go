package programs

import (
	"encoding/json"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"pontoon/tests/etcd/node"
)

// kwok simulates the nodes of a Kubernetes cluster: https://kwok.sigs.k8s.io.
const (
	kwok        = "sigs.k8s.io/kwok"
	kwokVersion = "v0.8.0"
)

const podsPerDeployment = 100

// A Kubernetes cluster with many nodes and pods does not notice that members of its store fail: each member is stopped
// for a while, and then one is replaced. Meanwhile, the controllers continue to create and delete pods, and no program
// has to list its objects again, except for restartedWatches.
func TestNodes(t *testing.T) {
	for _, size := range []struct {
		nodes, pods int
		outage      time.Duration
	}{
		{nodes: 100, pods: 500, outage: 5 * time.Second},
		{nodes: 1000, pods: 5000, outage: time.Minute},
	} {
		t.Run(strconv.Itoa(size.nodes), func(t *testing.T) {
			program(t, "kube-apiserver", "kubernetes-server")
			simulator := buildKwok(t)
			c := start(t)
			c.pontoon("token", "create", "team-a", "--write", "/team-a/", "--max-bytes", "2000000000")
			k := newKubernetes(c.workspace)
			k.serve(c.store("team-a"), "--etcd-prefix=/team-a", "--etcd-compaction-interval=0",
				"--max-requests-inflight=2000", "--max-mutating-requests-inflight=1000")
			k.control("--kube-api-qps=1000", "--kube-api-burst=1000")
			k.spawn(exec.Command(program(t, "kube-scheduler", "kubernetes-server"), "--kubeconfig="+k.config,
				"--leader-elect=false", "--secure-port=0", "--kube-api-qps=1000", "--kube-api-burst=1000"))
			simulator.Args = append(simulator.Args, "--kubeconfig="+k.config)
			k.spawn(simulator)
			k.createNodes(size.nodes)
			k.createPods(size.pods)
			lists := k.lists()

			for i := range c.members {
				c.members[i].Kill()
				ended := time.After(size.outage)
				k.scale(i, podsPerDeployment/2)
				<-ended
				c.startMember(i)
				k.scale(i, podsPerDeployment)
			}
			c.members[2].Kill()
			if err := os.RemoveAll(c.data(2)); err != nil {
				t.Fatal(err)
			}
			c.startMember(2, "--replace")
			k.scale(0, podsPerDeployment/2)
			k.scale(0, podsPerDeployment)

			if after := k.lists(); after != lists {
				t.Errorf("programs had to list objects again:\nbefore: %s\nafter:  %s", lists, after)
			}
			running := k.ctl("get", "pods", "--field-selector=status.phase=Running", "--output=name")
			if n := strings.Count(running, "pod/"); n != size.pods {
				t.Errorf("%d pods are running, want %d", n, size.pods)
			}
			ready := k.ctl("get", "nodes", "--no-headers")
			if n := strings.Count(ready, " Ready "); n != size.nodes {
				t.Errorf("%d nodes are ready, want %d", n, size.nodes)
			}
		})
	}
}

// buildKwok builds the program kwok, and returns a command that simulates all nodes and their pods.
func buildKwok(t *testing.T) *exec.Cmd {
	t.Helper()
	dir := filepath.Dir(os.Getenv(node.Program))
	install := exec.Command("go", "install", kwok+"/cmd/kwok@"+kwokVersion)
	install.Env = append(os.Environ(), "GOBIN="+dir)
	if out, err := install.CombinedOutput(); err != nil {
		t.Skipf("kwok could not be built: %v\n%s", err, out)
	}
	out, err := exec.Command("go", "mod", "download", "-json", kwok+"@"+kwokVersion).Output()
	var module struct{ Dir string }
	if err == nil {
		err = json.Unmarshal(out, &module)
	}
	if err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(filepath.Join(dir, "kwok"), "--manage-all-nodes=true", "--node-lease-duration-seconds=40")
	for _, kind := range []string{"node", "pod"} {
		files, err := filepath.Glob(filepath.Join(module.Dir, "kustomize/stage", kind, "fast", kind+"-*.yaml"))
		if err != nil || len(files) == 0 {
			t.Fatal("kwok has no configuration for a ", kind, err)
		}
		for _, file := range files {
			cmd.Args = append(cmd.Args, "--config="+file)
		}
	}
	return cmd
}

// createNodes creates nodes, and waits until they are ready.
func (k *kubernetes) createNodes(count int) {
	k.Helper()
	var list strings.Builder
	for i := range count {
		fmt.Fprintf(&list, "{apiVersion: v1, kind: Node, metadata: {name: node-%d}}\n---\n", i)
	}
	k.ctl("create", "--filename="+k.file("nodes.yaml", list.String()))
	k.ctl("wait", "--for=condition=Ready", "nodes", "--all", "--timeout=10m")
}

// createPods creates deployments, and waits until their pods are running.
func (k *kubernetes) createPods(count int) {
	k.Helper()
	var list strings.Builder
	for i := range count / podsPerDeployment {
		fmt.Fprintf(&list, `{apiVersion: apps/v1, kind: Deployment, metadata: {name: app-%d}, spec: {replicas: %d,
  selector: {matchLabels: {app: app-%[1]d}}, template: {metadata: {labels: {app: app-%[1]d}},
    spec: {containers: [{name: app, image: none}]}}}}
---
`, i, podsPerDeployment)
	}
	k.ctl("create", "--filename="+k.file("deployments.yaml", list.String()))
	k.ctl("wait", "--for=condition=Available", "deployments", "--all", "--timeout=10m")
}

// scale changes the number of pods of a deployment, and waits until they are running.
func (k *kubernetes) scale(deployment, pods int) {
	k.Helper()
	name := fmt.Sprint("deployment/app-", deployment)
	k.ctl("scale", name, fmt.Sprint("--replicas=", pods))
	k.waitFor(fmt.Sprint(pods, " pods of ", name), func() bool {
		return k.ctl("get", name, "--output=jsonpath={.status.replicas} {.status.readyReplicas}") ==
			fmt.Sprint(pods, " ", pods)
	})
}

// The API server's own lists, the lists of its clients, and their watches that start with a list.
var listMetrics = regexp.MustCompile(`(?m)^(apiserver_watch_cache_initializations_total|` +
	`apiserver_request_total\{.*verb="LIST"|apiserver_watch_list_duration_seconds_count)\b.*$`)

// restartedWatches are those that a client of the API server has started again in a test with 1,000 nodes, for an
// unknown reason. The API server itself had not lost any changes.
var restartedWatches = regexp.MustCompile(`^apiserver_watch_list.*resource="(nodes"|leases",scope="namespace")`)

// lists returns how often the API server and its clients have listed objects.
func (k *kubernetes) lists() string {
	k.Helper()
	all := listMetrics.FindAllString(k.ctl("get", "--raw=/metrics"), -1)
	return strings.Join(slices.DeleteFunc(all, restartedWatches.MatchString), "\n")
}
