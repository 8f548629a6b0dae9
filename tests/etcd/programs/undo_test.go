package programs

import (
	"flag"
	"fmt"
	"net/http"
	"os/exec"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// volume is a volume and its claim, both with the name %[1]s.
const volume = `---
{apiVersion: v1, kind: PersistentVolume, metadata: {name: %[1]s},
 spec: {accessModes: [ReadWriteOnce], capacity: {storage: 1Gi}, csi: {driver: disks, volumeHandle: %[1]s}}}
---
{apiVersion: v1, kind: PersistentVolumeClaim, metadata: {name: %[1]s},
 spec: {accessModes: [ReadWriteOnce], resources: {requests: {storage: 1Gi}}, volumeName: %[1]s}}
`

// gatedPod is a pod with the number %d and the environment variables %s. It stays in the scheduler's queue, and no
// controller would replace it.
const gatedPod = `---
{apiVersion: v1, kind: Pod, metadata: {name: gated-%d},
 spec: {schedulingGates: [{name: test}], containers: [{name: web, image: web, env: [%s]}]}}
`

// gatedPods is so large that the API server may close the scheduler's watch when all pods return at once. The
// scheduler resumes after the last revision that it has seen, so it would miss other pods with that revision.
const gatedPods = 500

var compactionInterval = flag.Duration("undo.compaction", 2*time.Second,
	"how often the API server compacts in TestUndoNamespace; Kubernetes' default is 5m")

// onePage turns off kubectl's pagination. On a busy machine, a compaction can expire a list's continue token.
const onePage = "--chunk-size=0 "

// The command in the document brings back a deleted namespace after two compactions, and keeps later changes. A
// scheduler that keeps running sees all pods return.
func TestUndoNamespace(t *testing.T) {
	program(t, "kube-apiserver", kubernetesPackage)
	c := start(t)
	k := newKubernetes(c.workspace)
	k.serve(c.store("root"), "--etcd-compaction-interval="+compactionInterval.String())
	controllers := k.control()
	scheduler := k.startScheduler()
	k.createShop()
	k.createGatedPods()
	k.waitForGatedPods(scheduler, gatedPods)
	k.ctl("create", "configmap", "changed")
	k.ctl("create", "configmap", "deleted")
	const list = "get namespaces,deployments,replicasets,pods,services,secrets,configmaps,serviceaccounts,pvc,pv " + onePage +
		`--output=jsonpath={range.items[*]}{.kind}/{.metadata.name}/{.metadata.uid}{"\n"}{end}`
	before := k.shop(list)
	moment := time.Now().Add(2 * time.Second).Truncate(time.Second) // revisions have times in whole seconds
	k.waitFor("the moment to pass", func() bool { return time.Since(moment) > time.Second })

	k.shop("delete namespace shop --wait=false")
	k.waitFor("the deletion of the namespace", func() bool {
		code, _ := c.get(k.url + "/api/v1/namespaces/shop")
		return code == http.StatusNotFound
	})
	k.waitForGatedPods(scheduler, 0)
	k.awaitCompaction(c)
	k.ctl("delete", "pv", "temporary") // as its driver would with the reclaim policy Delete
	k.ctl("create", "configmap", "created")
	k.ctl("label", "configmap", "changed", "a=b")
	k.ctl("delete", "configmap", "deleted")
	k.ctl("wait", "--for=create", "--timeout=10m", "configmap/kube-root-ca.crt")
	others := k.ctl("get", "configmaps", "--output=yaml")

	end(controllers, syscall.SIGKILL) // as the document requires
	k.control()
	command := harness.Submatches("(?s)\npontoon (undo .*?)```", harness.ReadFile(t, "../../../docs/reference/kubernetes.md"))[0]
	command = strings.NewReplacer("'", "", "\\\n", "", "14:02", moment.Format(time.RFC3339)).Replace(command)
	plan := strings.Join(strings.Fields(c.pontoon(append(strings.Fields(command), "--dry-run")...)), " ")
	for _, want := range []string{"create .* /registry/ipaddresses/10.96.0.80 .*skip", "skip .* /registry/events/shop/"} {
		if !regexp.MustCompile(want).MatchString(plan) {
			t.Errorf("the plan lacks %q: %s", want, plan)
		}
	}
	c.pontoon(append(strings.Fields(command), "--yes")...)

	k.waitForGatedPods(scheduler, gatedPods)
	k.checkPodRevisions()
	k.waitFor("the namespace", func() bool { return strings.Contains(k.shop(list), "Deployment/web/") })
	k.exerciseShop()
	after := k.shop(list)
	for object := range strings.Lines(before) {
		if !strings.Contains(after, object) {
			t.Errorf("%s is missing in\n%s", object, after)
		}
	}
	if got := k.ctl("get", "configmaps", "--output=yaml"); got != others {
		t.Errorf("another namespace has\n%s\nwant\n%s", got, others)
	}
	k.shop("wait --for=create --timeout=10m ipaddress/10.96.0.80")
	out, err := exec.Command(k.kubectl, "create", "service", "clusterip", "other", "--tcp=80", "--clusterip=10.96.0.80",
		"--kubeconfig="+k.config).CombinedOutput()
	if !strings.Contains(string(out), "already allocated") {
		t.Errorf("a Service with the same address: %v: %s", err, out)
	}
}

// startScheduler starts the scheduler, and returns the URL of its metrics.
func (k *kubernetes) startScheduler() string {
	k.Helper()
	addr := pontoontest.FreeAddress(k.T)
	k.spawn(exec.Command(program(k.T, "kube-scheduler", kubernetesPackage),
		"--kubeconfig="+k.config, "--leader-elect=false", "--authorization-always-allow-paths=/metrics",
		"--bind-address=127.0.0.1", "--secure-port="+harness.Port(addr),
		"--tls-cert-file="+k.pair, "--tls-private-key-file="+k.pair))
	return "https://" + addr + "/metrics"
}

func (k *kubernetes) createGatedPods() {
	k.Helper()
	var env, pods strings.Builder
	for i := range 50 { // with tiny pods, watches rarely fall behind
		fmt.Fprintf(&env, "{name: SETTING_%d, value: default},", i)
	}
	for i := range gatedPods {
		fmt.Fprintf(&pods, gatedPod, i, &env)
	}
	k.shop("create --validate=false --filename=" + k.file("pods.yaml", pods.String()))
}

// waitForGatedPods waits until the scheduler knows exactly this many pods with scheduling gates.
func (k *kubernetes) waitForGatedPods(metricsURL string, want int) {
	k.Helper()
	var known string
	defer func() { k.Logf("the scheduler knows %s gated pods", known) }()
	poll.Until(k.T, fmt.Sprintf("the scheduler to know %d gated pods", want), func() bool {
		_, metrics := k.get(metricsURL)
		known = strings.Join(harness.Submatches(`scheduler_pending_pods\{queue="gated"\} (\d+)`, metrics), "")
		return known == fmt.Sprint(want)
	})
}

// checkPodRevisions checks that a watch could resume after any pod, whether or not one was closed in this run.
func (k *kubernetes) checkPodRevisions() {
	k.Helper()
	revisions := strings.Fields(k.shop("get pods " + onePage + "--output=jsonpath={.items[*].metadata.resourceVersion}"))
	slices.Sort(revisions)
	if distinct := len(slices.Compact(revisions)); distinct != len(revisions) {
		k.Errorf("%d pods have only %d different revisions", len(revisions), distinct)
	}
}

// shop runs kubectl in the namespace shop.
func (k *kubernetes) shop(command string) string {
	k.Helper()
	return k.ctl(append(strings.Fields(command), "--namespace=shop")...)
}

// createShop creates the namespace shop with its objects, and waits for those that the controllers add.
func (k *kubernetes) createShop() {
	k.Helper()
	for _, object := range []string{
		"namespace shop", "secret generic password --from-literal=a=b", "configmap settings", "serviceaccount robot",
		"service clusterip web --tcp=80 --clusterip=10.96.0.80", "service nodeport outside --tcp=80",
		"deployment web --image=web --replicas=2",
		"--filename=" + k.file("retained.yaml", fmt.Sprintf(volume, "retained")),
		"--filename=" + k.file("temporary.yaml", fmt.Sprintf(volume, "temporary")),
	} {
		k.shop("create " + object)
	}
	k.shop("wait --for=create --timeout=10m configmap/kube-root-ca.crt")
	k.shop("wait --for=jsonpath={.status.replicas}=2 --timeout=10m deployment/web")
	k.shop("wait --for=jsonpath={.status.phase}=Bound --timeout=10m pvc --all")
	// There is no kubelet to do this. A controller that sees its ReplicaSet return before the pods creates new ones,
	// and then deletes the surplus, starting with those that are not running.
	for _, pod := range strings.Fields(k.shop("get pods --output=name")) {
		k.shop(`patch --subresource=status --patch={"status":{"phase":"Running"}} ` + pod)
	}
	k.waitFor("an event", func() bool { return k.shop("get events --output=name") != "" })
}

// exerciseShop waits until the deployment and volume controllers and the garbage collector have processed the
// namespace.
func (k *kubernetes) exerciseShop() {
	k.Helper()
	k.shop("scale deployment web --replicas=3")
	k.shop("wait --for=jsonpath={.status.replicas}=3 --timeout=10m deployment/web")
	k.shop("wait --for=jsonpath={.status.phase}=Bound --timeout=10m pv,pvc --all")
	k.shop("create configmap garbage")
	k.shop(`patch configmap garbage --patch={"metadata":{"ownerReferences":` +
		`[{"apiVersion":"apps/v1","kind":"ReplicaSet","name":"gone","uid":"1"}]}}`)
	k.waitFor("the garbage collector", func() bool { return !strings.Contains(k.shop("get configmaps"), "garbage") })
}
