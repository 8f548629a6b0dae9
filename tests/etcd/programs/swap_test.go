package programs

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"pontoon/tests/etcd/launch"
	"pontoon/tests/internal/harness"
)

// kubeadm creates three real etcd members. They are swapped for Pontoon under a running API server, with unchanged
// manifests. Then the cluster is backed up and restored as Kubernetes' documentation describes.
func TestSwapKubeadm(t *testing.T) {
	machines := newMachines(t, "m", "z", "a")
	first := machines[0]
	programs := first.programs // all machines share this map; a change affects the pods that are started afterward
	pontoon := programs["etcd"]
	programs["etcd"] = launch.Tool(t, launch.Etcd)
	programs["etcdutl"] = launch.Tool(t, launch.Etcdutl)
	first.initControlPlane()
	for _, m := range machines[1:] {
		m.join(first)
	}

	// kubeadm's API server uses only the member on its own machine. That member is swapped second, so that it is never
	// in the minority.
	programs["etcd"] = pontoon
	created := first.writeAndWatch(machines[1].swapEtcd, first.swapEtcd, func() {
		machines[2].pods["etcd"].Wait() // the last etcd member exits once Pontoon has taken over
		machines[2].swapEtcd()
	})
	if !first.pods["kube-apiserver"].Running() {
		t.Fatal("the API server has exited")
	}
	for _, m := range machines {
		m.waitForPod("etcd")
		m.checkStored(created)
	}
	first.checkMembers(machines)

	snapshot := first.backUp()
	// Kubernetes' command has no flags that describe the members. As with etcd, it creates a cluster of one member.
	first.restoreCluster(machines, created, func() { first.restoreEtcd(snapshot) })
	// For several members, Kubernetes refers to etcd's documentation, which adds these flags.
	first.restoreCluster(machines, created, func() {
		var peers []string
		for _, m := range machines {
			peers = append(peers, m.name+"="+m.peerURL())
		}
		for _, m := range machines {
			m.restoreEtcd(snapshot, "--name", m.name, "--initial-cluster", strings.Join(peers, ","),
				"--initial-advertise-peer-urls", m.peerURL())
		}
	})
	for _, m := range machines {
		m.waitForPod("etcd")
		m.checkStored(created)
	}
	first.checkMembers(machines)
}

func (m *machine) peerURL() string { return "https://" + m.ip + ":2380" }

// stopPod stops a pod as the kubelet does, unless it has been stopped already.
func (m *machine) stopPod(name string) {
	m.Helper()
	if p := m.pods[name]; p.Running() {
		p.Signal(syscall.SIGTERM)
		p.Wait()
	}
}

// swapEtcd restarts the member with Pontoon, and waits until Pontoon has read etcd's data or serves clients.
func (m *machine) swapEtcd() {
	m.Helper()
	began := time.Now()
	m.stopPod("etcd")
	m.Logf("etcd took %v to stop on machine %s", time.Since(began).Round(time.Millisecond), m.name)
	m.startPod("etcd")
	p := m.pods["etcd"]
	client := m.client(nil)
	m.waitFor("Pontoon on machine "+m.name, func() bool {
		if !p.Running() {
			m.Fatalf("Pontoon has exited on machine %s:\n%s", m.name, p.Stderr())
		}
		return strings.Contains(p.Stderr(), "waiting until a majority") || succeeded(client.Get("http://127.0.0.1:2381/readyz"))
	})
}

// kubernetes returns an administrator's client for the machine's API server. It cannot run kubectl.
func (m *machine) kubernetes() *kubernetes {
	m.Helper()
	pair, err := tls.LoadX509KeyPair(m.path(pki+"apiserver-kubelet-client.crt"), m.path(pki+"apiserver-kubelet-client.key"))
	m.must(err)
	config := &tls.Config{RootCAs: x509.NewCertPool(), Certificates: []tls.Certificate{pair}}
	config.RootCAs.AppendCertsFromPEM([]byte(harness.ReadFile(m.T, m.path(pki+"ca.crt"))))
	transport := &http.Transport{
		TLSClientConfig:     config,
		DialContext:         (&harness.NetCluster{Hub: m.net}).Dial,
		MaxIdleConnsPerHost: writers,
	}
	return &kubernetes{workspace: m.workspace, url: "https://" + m.ip + ":6443", client: http.Client{Transport: transport}}
}

// writeAndWatch takes the steps while objects are being created and a counter is being incremented. It checks that a
// watch returns each object once and in order, and returns the number of objects.
func (m *machine) writeAndWatch(steps ...func()) int {
	m.Helper()
	const objectsPerStep = 100
	k := m.kubernetes()
	m.kubectl("create", "configmap", "counter", "--from-literal=n=0")
	from := m.kubectl("create", "namespace", "many", "--output=jsonpath={.metadata.resourceVersion}")

	var created, increments atomic.Int64
	var running sync.WaitGroup
	ctx, stop := context.WithCancel(m.Context())
	defer running.Wait()
	defer stop()
	running.Go(func() { k.count(ctx, &increments) })
	running.Go(func() { k.createMany(ctx, &created) })

	var seen int64
	goal := int64(objectsPerStep) // the object at which to take the next step or, after the last step, to stop watching
	onObject := func(name string) (more bool) {
		seen++
		if want := fmt.Sprint("c", seen); name != want {
			m.Fatalf("the watch returned %s, want %s", name, want)
		}
		if seen == goal && len(steps) > 0 { // the watch stays open during the step
			steps[0]()
			steps = steps[1:]
			goal = created.Load() + objectsPerStep
		}
		return seen < goal
	}
	for seen < goal {
		from = k.watch(from, onObject)
	}

	before := increments.Load()
	m.waitFor("the counter", func() bool { return increments.Load() > before+10 || m.Failed() })
	stop()
	running.Wait()
	for goal = created.Load(); seen < goal; {
		from = k.watch(from, onObject)
	}
	return int(seen)
}

// createMany creates one object after another until ctx ends, and logs the longest time that one of them took.
func (k *kubernetes) createMany(ctx context.Context, created *atomic.Int64) {
	var pause time.Duration
	last := time.Now()
	for pace := time.Tick(20 * time.Millisecond); ctx.Err() == nil; <-pace {
		if k.create(created.Load() + 1) {
			created.Add(1)
			pause = max(pause, time.Since(last))
			last = time.Now()
		}
	}
	k.Logf("%d objects were created; the longest pause was %v", created.Load(), pause.Round(time.Millisecond))
}

// etcdctlLocal runs etcdctl on the machine's own member, and returns its output.
func (m *machine) etcdctlLocal(args ...string) string {
	m.Helper()
	return m.finish(m.launch("etcdctl", append([]string{
		"--endpoints=https://127.0.0.1:2379", "--cacert=" + pki + "etcd/ca.crt",
		"--cert=" + pki + "etcd/server.crt", "--key=" + pki + "etcd/server.key",
	}, args...)...))
}

// checkStored checks that the member itself has the objects, and not just the API server's cache.
func (m *machine) checkStored(want int) {
	m.Helper()
	const prefix = "/registry/configmaps/many/c"
	if got := strings.Count(m.etcdctlLocal("get", prefix, "--prefix", "--keys-only"), prefix); got != want {
		m.Errorf("the member on machine %s has %d objects, want %d", m.name, got, want)
	}
}

// backUp saves and verifies a snapshot, and returns a path that is valid on all machines.
func (m *machine) backUp() (snapshot string) {
	m.Helper()
	snapshot = filepath.Join(m.dir, "snapshot.db")
	m.etcdctlLocal("snapshot", "save", snapshot)
	m.Log("\n", m.finish(m.launch("etcdutl", "--write-out=table", "snapshot", "status", snapshot)))
	return snapshot
}

// restoreCluster makes changes that the restore must undo, stops the API server and all members, and calls restore.
// Then it restarts the API server, and checks that it has the objects in the snapshot.
func (m *machine) restoreCluster(machines []*machine, want int, restore func()) {
	m.Helper()
	m.kubectl("create", "configmap", "c0", "--namespace=many")
	m.kubectl("delete", "configmap", "counter")
	m.stopPod("kube-apiserver")
	for _, other := range machines {
		other.stopPod("etcd")
	}

	restore()
	m.waitForPod("etcd")
	m.startPod("kube-apiserver")
	m.waitForPod("kube-apiserver")
	m.kubectl("get", "configmap", "counter")
	list := m.kubectl("get", "configmaps", "--namespace=many", "--output=name")
	if got := strings.Count(list, "configmap/c"); got != want {
		m.Errorf("after the restore, the API server has %d objects, want %d", got, want)
	}
}

// restoreEtcd replaces the data directory of a stopped member with a snapshot, and starts the member.
func (m *machine) restoreEtcd(snapshot string, flags ...string) {
	m.Helper()
	const dataDir = "/var/lib/etcd"
	m.must(os.RemoveAll(m.path(dataDir)))
	m.finish(m.launch("etcdutl", append([]string{"--data-dir", dataDir, "snapshot", "restore", snapshot}, flags...)...))
	m.startPod("etcd")
}
