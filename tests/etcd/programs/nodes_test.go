package programs

import (
	"encoding/json"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"pontoon/tests/internal/harness"
)

// kwok simulates the nodes of a Kubernetes cluster: https://kwok.sigs.k8s.io.
const (
	kwok        = "sigs.k8s.io/kwok"
	kwokVersion = "v0.8.0"
)

var (
	nodesFlag  = flag.Int("nodes", 1000, "number of nodes in TestNodes, a multiple of 20; there are five pods per node")
	outageFlag = flag.Duration("outage", time.Minute, "how long each member is down in TestNodes")
)

// A Kubernetes cluster with many nodes and pods does not notice that members of its store fail. In the end, it has the
// same objects as after the same run on etcd.
func TestNodes(t *testing.T) {
	program(t, "kube-apiserver", kubernetesPackage)
	s := scenario{nodes: *nodesFlag, deployments: *nodesFlag / 20, replicas: 100, outage: *outageFlag, kwok: true}
	var onPontoon, onEtcd inventory
	t.Run("Pontoon", func(t *testing.T) { onPontoon = s.runOnPontoon(t).inventory() })
	t.Run("etcd", func(t *testing.T) {
		e := newWorkspace(t).newEtcd(3)
		e.start()
		// On two cores, etcd delays heartbeats while the pods are created. Pods of late nodes would never be ready again.
		s.lateHeartbeats = true
		onEtcd = s.run(e.workspace, e, e.store()).inventory()
	})
	if onPontoon != nil && onEtcd != nil { // otherwise a run has failed, or was excluded with -run
		compareInventories(t, onPontoon, onEtcd)
	}
}

// TestFewNodes is a short version of TestNodes without KWOK and etcd, which take minutes to build.
func TestFewNodes(t *testing.T) {
	scenario{nodes: 20, deployments: 3, replicas: 20}.runOnPontoon(t)
}

// scenario describes a Kubernetes cluster whose store loses one member after another.
type scenario struct {
	nodes, deployments int
	replicas           int           // pods per deployment
	outage             time.Duration // minimum time for which each member is down
	kwok               bool          // without it, nodes send no heartbeats, and pods are scheduled but never run
	lateHeartbeats     bool          // nodes stay ready even if their heartbeats are late
}

// memberSet is a cluster of Pontoon or of etcd with three members.
type memberSet interface {
	killMember(i int)
	startMember(i int, flags ...string)
	replaceMember(i int)
}

// runOnPontoon runs the scenario with a token that has a prefix and a quota, as on a store that is shared.
func (s scenario) runOnPontoon(t *testing.T) *kubernetes {
	c := start(t)
	c.pontoon("token", "create", "team-a", "--write", "/team-a/", "--max-bytes", "2000000000")
	return s.run(c.workspace, c, c.store("team-a"))
}

// run stops each member for a while, and then replaces one. It checks that the controllers continue to create and
// delete pods, and that no program has to list its objects again.
func (s scenario) run(w *workspace, members memberSet, data store) *kubernetes {
	k := s.startKubernetes(w, data)
	s.createNodes(k)
	s.createDeployments(k)
	defer k.checkNoRelists(k.watchCaches(), time.Now()) // also after a timeout, which it may explain
	for i := range 3 {
		k.logStep("stopping member ", i)
		members.killMember(i)
		ended := time.After(s.outage)
		s.scale(k, i%s.deployments, s.replicas/2)
		<-ended
		k.logStep("starting member ", i)
		members.startMember(i)
		s.scale(k, i%s.deployments, s.replicas)
	}
	k.logStep("replacing member 2")
	members.killMember(2)
	members.replaceMember(2)
	s.scale(k, 0, s.replicas/2)
	s.scale(k, 0, s.replicas)

	k.logStep("checking the result")
	if got, want := s.activePods(k, "app"), s.deployments*s.replicas; got != want {
		k.Errorf("%d pods are active, want %d", got, want)
	}
	if got := k.readyNodes(); got != s.nodes {
		k.Errorf("%d nodes are ready, want %d", got, s.nodes)
	}
	return k
}

// logStep logs a step with its time, for comparison with the logs of the programs.
func (k *kubernetes) logStep(step ...any) {
	k.Helper()
	k.Log(time.Now().Format(time.StampMilli), fmt.Sprint(step...))
}

// startKubernetes starts the API server, the controllers, the scheduler and KWOK.
func (s scenario) startKubernetes(w *workspace, data store) *kubernetes {
	k := newKubernetes(w)
	k.logStep("starting Kubernetes")
	k.serve(data, append(k.auditFlags(), logWatchErrors, "--etcd-prefix=/team-a", "--etcd-compaction-interval=0",
		"--max-requests-inflight=2000", "--max-mutating-requests-inflight=1000")...)
	flags := []string{logWatchErrors, "--kube-api-qps=1000", "--kube-api-burst=1000"}
	k.spawn(exec.Command(program(k.T, "kube-scheduler", kubernetesPackage),
		append(flags, "--kubeconfig="+k.config, "--leader-elect=false", "--secure-port=0")...))
	if s.kwok {
		simulator := buildKwok(k.T)
		simulator.Args = append(simulator.Args, "--kubeconfig="+k.config)
		k.spawn(simulator)
	}
	if !s.kwok || s.lateHeartbeats {
		flags = append(flags, "--node-monitor-grace-period=1h")
	}
	k.control(flags...)
	return k
}

// buildKwok builds the program kwok, and returns a command that simulates all nodes and their pods.
func buildKwok(t *testing.T) *exec.Cmd {
	t.Helper()
	dir := t.TempDir()
	install := exec.Command("go", "install", kwok+"/cmd/kwok@"+kwokVersion)
	install.Env = append(os.Environ(), "GOBIN="+dir)
	if out, err := install.CombinedOutput(); err != nil {
		t.Fatalf("kwok could not be built: %v\n%s", err, out)
	}
	out, err := exec.Command("go", "mod", "download", "-json", kwok+"@"+kwokVersion).Output()
	var module struct{ Dir string }
	if err == nil {
		err = json.Unmarshal(out, &module)
	}
	harness.Must(t, err)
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

// createNodes creates the nodes, and waits until they are ready.
func (s scenario) createNodes(k *kubernetes) {
	k.logStep("creating nodes")
	status := `{capacity: {pods: 110}, conditions: [{type: Ready, status: "True"}]}`
	if s.kwok {
		status = "{}"
	}
	var list strings.Builder
	for i := range s.nodes {
		fmt.Fprintf(&list, "---\n{apiVersion: v1, kind: Node, metadata: {name: node-%d}, status: %s}\n", i, status)
	}
	k.retryCtl("apply", "--server-side", "--validate=false", "--filename="+k.file("nodes.yaml", list.String()))
	k.waitFor("the nodes", func() bool { return k.readyNodes() == s.nodes })
}

func (k *kubernetes) readyNodes() int {
	return strings.Count(k.retryCtl("get", "nodes", "--no-headers"), " Ready ")
}

// createDeployments creates the deployments, and waits for their pods.
func (s scenario) createDeployments(k *kubernetes) {
	k.logStep("creating pods")
	gracePeriod := 0 // pods are deleted without the help of their node
	if s.kwok {
		gracePeriod = 30
	}
	var list strings.Builder
	for i := range s.deployments {
		fmt.Fprintf(&list, `---
{apiVersion: apps/v1, kind: Deployment, metadata: {name: app-%d}, spec: {replicas: %d,
  selector: {matchLabels: {app: app-%[1]d}}, template: {metadata: {labels: {app: app-%[1]d}},
    spec: {terminationGracePeriodSeconds: %[3]d, containers: [{name: app, image: none}]}}}}
`, i, s.replicas, gracePeriod)
	}
	k.retryCtl("apply", "--server-side", "--validate=false", "--filename="+k.file("deployments.yaml", list.String()))
	for i := range s.deployments {
		s.waitForPods(k, i, s.replicas)
	}
}

// scale changes the number of pods of a deployment, and waits for them.
func (s scenario) scale(k *kubernetes, deployment, pods int) {
	k.Helper()
	k.retryCtl("scale", fmt.Sprint("deployment/app-", deployment), fmt.Sprint("--replicas=", pods))
	s.waitForPods(k, deployment, pods)
}

// waitForPods waits until a deployment has this many active pods, and reports them in its status.
func (s scenario) waitForPods(k *kubernetes, deployment, pods int) {
	k.Helper()
	name, status := fmt.Sprint("app-", deployment), "{.status.replicas} {.status.updatedReplicas}"
	if s.kwok {
		status = "{.status.replicas} {.status.availableReplicas}"
	}
	k.waitFor(fmt.Sprint(pods, " pods of ", name), func() bool {
		return k.retryCtl("get", "deployment", name, "--output=jsonpath="+status) == fmt.Sprint(pods, " ", pods) &&
			s.activePods(k, "app="+name) == pods
	})
}

// activePods counts the pods with a label that are running or, without KWOK, scheduled.
func (s scenario) activePods(k *kubernetes, label string) int {
	active := "spec.nodeName!="
	if s.kwok {
		active = "status.phase=Running"
	}
	return strings.Count(k.retryCtl("get", "pods", "--no-headers", "--selector="+label, "--field-selector="+active), "\n")
}
