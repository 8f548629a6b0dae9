package programs

import (
	"bytes"
	"encoding/base64"
	"fmt"
	"io"
	"net/http"
	"strings"
	"syscall"
	"testing"

	"pontoon/tests/internal/harness"
)

// send sends a JSON request to the API server, and returns the response.
func (k *kubernetes) send(method, path, body string) (code int, text string) {
	k.Helper()
	r, err := http.NewRequest(method, k.url+path, strings.NewReader(body))
	harness.Must(k, err)
	r.Header.Set("Content-Type", "application/json")
	r.Header.Set("Accept", "application/json;as=Table;g=meta.k8s.io;v=v1") // without the data of the objects
	resp, err := k.client.Do(r)
	harness.Must(k, err)
	defer resp.Body.Close()
	answer, err := io.ReadAll(resp.Body)
	harness.Must(k, err)
	return resp.StatusCode, string(answer)
}

// When the API server starts, it reads all Secrets in pages of 10,000, which exceed the size limit of a response.
func TestKubernetesWithLargeSecrets(t *testing.T) {
	const (
		secrets = 400
		path    = "/api/v1/namespaces/kube-system/secrets"
	)
	program(t, "kube-apiserver", kubernetesPackage)
	c := start(t)
	k := newKubernetes(c.workspace)
	server := k.serve(c.store("root"), "--watch-cache=false") // only to create the Secrets
	data := base64.StdEncoding.EncodeToString(bytes.Repeat([]byte("x"), 1_000_000))
	for i := range secrets {
		secret := fmt.Sprintf(`{"metadata":{"name":"large-%d"},"data":{"a":"%s"}}`, i, data)
		if code, text := k.send(http.MethodPost, path, secret); code != http.StatusCreated {
			t.Fatalf("Secret %d: %d %s", i, code, text)
		}
	}
	end(server, syscall.SIGKILL)
	k.serve(c.store("root"))
	for _, query := range []string{"", "&limit=500"} {
		var code int
		var text string
		k.waitFor("the cache of Secrets", func() bool {
			code, text = k.send(http.MethodGet, path+"?includeObject=None"+query, "")
			return code != http.StatusTooManyRequests
		})
		if n := strings.Count(text, `"large-`); code != http.StatusOK || n != secrets {
			t.Errorf("the list with %q has %d Secrets, want %d: %d %.300s", query, n, secrets, code, text)
		}
	}
}

// These deletions first enlarge the object, which must be possible although the quota is used up.
func TestKubernetesWithFullQuota(t *testing.T) {
	program(t, "kube-apiserver", kubernetesPackage)
	c := start(t)
	c.pontoon("token", "create", "team", "--write", "/team/", "--max-bytes", "100000000")
	k := newKubernetes(c.workspace)
	k.serve(c.store("team"), "--etcd-prefix=/team", "--etcd-compaction-interval=0",
		"--disable-admission-plugins=ServiceAccount")
	k.control("--controllers=namespace-controller")
	k.ctl("create", "--filename="+c.file("objects.yaml", `---
{apiVersion: v1, kind: Namespace, metadata: {name: old}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: content, namespace: old}}
---
{apiVersion: v1, kind: ConfigMap, metadata: {name: guarded, namespace: kube-system, finalizers: [example.org/guard]}}
---
{apiVersion: v1, kind: Pod, metadata: {name: pod, namespace: kube-system}, spec: {containers: [{name: c, image: c}]}}
`))
	// With this quota, the deletions cannot make room for each other.
	c.pontoon("token", "update", "team", "--max-bytes", "1000")
	k.waitFor("the quota to apply", func() bool {
		_, text := k.send(http.MethodPost, "/api/v1/namespaces/old/configmaps", `{"metadata":{"generateName":"new"}}`)
		return strings.Contains(text, "database space exceeded")
	})

	k.ctl("delete", "pod", "pod", "--namespace=kube-system", "--wait=false")
	k.ctl("delete", "configmap", "guarded", "--namespace=kube-system", "--wait=false")
	k.ctl("patch", "configmap", "guarded", "--namespace=kube-system", `--patch={"metadata":{"finalizers":null}}`)
	k.ctl("delete", "namespace", "old", "--wait=false")
	for _, path := range []string{"kube-system/pods/pod", "kube-system/configmaps/guarded", "old"} {
		k.waitFor("the deletion of "+path, func() bool {
			code, _ := k.get(k.url + "/api/v1/namespaces/" + path)
			return code == http.StatusNotFound
		})
	}
}
