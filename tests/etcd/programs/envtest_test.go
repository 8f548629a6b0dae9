package programs

import (
	"testing"
	"time"

	"github.com/go-logr/logr"
	corev1 "k8s.io/api/core/v1"
	metav1 "k8s.io/apimachinery/pkg/apis/meta/v1"
	"sigs.k8s.io/controller-runtime/pkg/client"
	"sigs.k8s.io/controller-runtime/pkg/envtest"
	"sigs.k8s.io/controller-runtime/pkg/log"

	"pontoon/tests/internal/harness"
)

// Authors of Kubernetes controllers test them with envtest, which starts etcd and an API server.
func TestEnvtest(t *testing.T) {
	t.Setenv("TEST_ASSET_KUBE_APISERVER", program(t, "kube-apiserver", kubernetesPackage))
	t.Setenv("TEST_ASSET_KUBECTL", program(t, "kubectl", kubernetesPackage))
	t.Setenv("TEST_ASSET_ETCD", pontoonAsEtcd(t))
	log.SetLogger(logr.Discard()) // otherwise controller-runtime prints a warning
	env := &envtest.Environment{
		UseExistingCluster: new(false), ControlPlaneStartTimeout: 3 * time.Minute, ControlPlaneStopTimeout: time.Minute,
	}
	env.ControlPlane.Etcd = &envtest.Etcd{Out: t.Output(), Err: t.Output()}
	config, err := env.Start()
	harness.Must(t, err)
	t.Cleanup(func() { harness.Must(t, env.Stop()) })

	c, err := client.New(config, client.Options{})
	harness.Must(t, err)
	written := &corev1.ConfigMap{
		ObjectMeta: metav1.ObjectMeta{Namespace: "kube-system", Name: "kept"}, Data: map[string]string{"text": "hello"},
	}
	harness.Must(t, c.Create(t.Context(), written))
	var read corev1.ConfigMap
	harness.Must(t, c.Get(t.Context(), client.ObjectKeyFromObject(written), &read))
	if read.Data["text"] != "hello" || read.ResourceVersion != written.ResourceVersion {
		t.Errorf("wrote %v, but read %v", written, &read)
	}
}
