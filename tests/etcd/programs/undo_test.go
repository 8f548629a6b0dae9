package programs

import (
	"net/http"
	"os/exec"
	"strings"
	"testing"
	"time"

	"pontoon/tests/internal/harness"
)

// The command in the document brings back a deleted namespace, and keeps later changes.
func TestUndoNamespace(t *testing.T) {
	program(t, "kube-apiserver", kubernetesPackage)
	c := start(t)
	k := newKubernetes(c.workspace)
	k.serve(c.store("root"))
	k.control()
	shop := func(command string) string { return k.ctl(append(strings.Fields(command), "--namespace=shop")...) }
	waitForPods := func(n int) {
		k.waitFor("the pods", func() bool { return strings.Count(shop("get pods --output=name"), "\n") == n })
	}
	for _, object := range []string{
		"namespace shop", "secret generic password --from-literal=a=b", "configmap settings", "serviceaccount robot",
		"service clusterip web --tcp=80 --clusterip=10.96.0.80", "service nodeport outside --tcp=80",
		"deployment web --image=web --replicas=2",
	} {
		shop("create " + object)
	}
	waitForPods(2)
	shop("wait --for=create --timeout=10m configmap/kube-root-ca.crt")
	const list = "get deployments,replicasets,pods,services,secrets,configmaps,serviceaccounts,ipaddresses " +
		"--output=custom-columns=KIND:.kind,NAME:.metadata.name,UID:.metadata.uid"
	before := shop(list)
	moment := time.Now().Add(2 * time.Second).Truncate(time.Second) // revisions have times in whole seconds
	k.waitFor("the moment to pass", func() bool { return time.Since(moment) > time.Second })

	shop("delete namespace shop --wait=false")
	k.waitFor("the deletion of the namespace", func() bool {
		code, _ := c.get(k.url + "/api/v1/namespaces/shop")
		return code == http.StatusNotFound
	})
	k.ctl("create", "configmap", "later")
	command := harness.Submatches("(?s)\npontoon (undo .*?)```", harness.ReadFile(t, "../../../docs/kubernetes.md"))[0]
	command = strings.NewReplacer("'", "", "\\\n", "", "14:02", moment.Format(time.RFC3339)).Replace(command)
	c.pontoon(append(strings.Fields(command), "--yes")...)

	k.waitFor("the original objects", func() bool { return shop(list) == before })
	k.ctl("get", "configmap", "later")
	out, _ := exec.Command(k.kubectl, "create", "service", "clusterip", "other", "--tcp=80", "--clusterip=10.96.0.80",
		"--kubeconfig="+k.config).CombinedOutput()
	if !strings.Contains(string(out), "already allocated") {
		t.Errorf("a Service with the same address: %s", out)
	}
	shop("scale deployment web --replicas=3")
	waitForPods(3)
	after := strings.Join(strings.Fields(shop(list)), " ")
	for object := range strings.Lines(before) {
		if !strings.Contains(after, strings.Join(strings.Fields(object), " ")) {
			t.Errorf("the controllers have deleted %s", object)
		}
	}
}
