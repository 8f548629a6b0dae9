package programs

import (
	"encoding/json"
	"flag"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/etcd/launch"
	"pontoon/tests/internal/harness"
)

var onlyFault = flag.String("fault", "", "TestTrouble causes only the faults whose description contains this `text`")

// maxDelay is the time within which each watcher must see a change, and after which no write may fail because of a
// fault.
const maxDelay = 10 * time.Second

// patroniConfig is the key with Patroni's settings. All Patroni processes watch it, and show it at /config.
const patroniConfig = "/service/db/config"

// Each member in turn has a full or hung disk, or is cut off from its peers while clients still reach it. Patroni, the
// Kubernetes API server and pontoon watch know all three members, and must keep working.
//
// A client stays with its member until that member fails, and so does the leadership. So each kind of fault hits the
// leader, and the member of each client, at least once.
func TestTrouble(t *testing.T) {
	program(t, "kube-apiserver", kubernetesPackage)
	p := newPatroni(t)
	x := &trouble{workspace: p.workspace, patroni: p}
	x.startMembers()
	x.net.Hub.Do(func() { // the clients' network
		x.startClients()
		x.change()
		for _, fault := range []struct {
			name  string
			cause func(id int) (repair func())
		}{{"full disk", x.fillDisk}, {"hanging disk", x.hangDisk}, {"cut off", x.cutOff}} {
			for _, id := range x.net.IDs() {
				if name := fmt.Sprintf("%s, member %d", fault.name, id); strings.Contains(name, *onlyFault) {
					x.endure(name, id, fault.cause)
				}
			}
		}
	})
}

// Patroni does not move its watch to another member until a write or a lease renewal fails, because its reads accept
// stale data. This test shows that the same is true with etcd: with a long loop_wait, Patroni misses a change for more
// than maxDelay after its member was cut off.
func TestPatroniStaysOnEtcdMember(t *testing.T) {
	p := newPatroni(t)
	p.must(os.Chown(p.pair, int(p.user.Uid), int(p.user.Gid)))
	s, e := harness.NewNetCluster(t, 3), p.newEtcd(3)
	p.dial = s.Dial
	useURLs(e.members, "https://", s.Cluster)
	clients := addresses(e.members)
	launch.Tool(t, launch.Etcdctl) // may need the machine's network
	for i, ns := range s.Namespaces {
		e.members[i].Dial = s.Dial
		ns.Do(func() { e.members[i].Launch(e.binary) })
	}
	s.Hub.Do(func() {
		for _, m := range e.members {
			m.WaitReady()
		}
		p.hosts, p.login = clients, fmt.Sprintf("cert: %s, key: %[1]s", p.pair)
		p.launch(0)
		p.waitFor("a primary", func() bool { return p.primary(1) == 0 })
		log := p.running[0].Stdout.(*os.File).Name()
		selected := harness.Submatches(`Selected new etcd server https://(\S+)`, harness.ReadFile(t, log))
		used := slices.Index(clients, selected[len(selected)-1])
		others := store{addrs: slices.Delete(slices.Clone(clients), used, used+1), ca: e.ca, pair: e.pair}
		// Patroni logs this after the cycle in which it has seen new settings. It then sends nothing for loop_wait.
		seen := func() int {
			return strings.Count(harness.ReadFile(t, log), "No PostgreSQL configuration items changed")
		}
		change := func(n int) {
			settings := fmt.Sprintf(`{"ttl":120,"loop_wait":50,"retry_timeout":5,"change":%d}`, n)
			p.retry(p.etcdctlCommand(others, "put", patroniConfig, settings))
		}
		for n := range 3 { // after the first change, Patroni replaces its lease
			before := seen()
			change(n)
			poll.Within(t, maxDelay, "Patroni to see a change before the fault", func() bool { return seen() > before })
		}
		before := seen()
		cutOff(s, used+1)
		change(3)
		time.Sleep(maxDelay) // the change must not arrive in this time
		if seen() > before {
			t.Errorf("with etcd, Patroni has seen the change within %v", maxDelay)
		}
	})
}

// trouble is a cluster on a network and on disks with faults, and its clients.
type trouble struct {
	*workspace
	net     *harness.NetCluster
	disks   *harness.SmallDisks
	cluster *cluster

	patroni    *patroni
	postgres   int // process ID of the primary, which Patroni restarts to demote it
	kubernetes *kubernetes
	watchers   []watcher
	changes    int // so far; they are numbered from 1
}

// watcher is a client that watches the changes.
type watcher struct {
	name string
	seen func() []int // returns the numbers of the changes that it has seen, in this order
	all  bool         // seen returns all changes, not only the latest one
}

// startMembers starts three members with TLS and tokens, each in its own network namespace and on its own disk.
func (x *trouble) startMembers() {
	c := &cluster{workspace: x.workspace}
	c.secret = c.file("secret", c.pontoon("secret"))
	c.token = strings.TrimSpace(c.pontoon("token", "--secret-file", c.secret))
	s := harness.NewNetCluster(x.T, 3)
	x.cluster, x.net, x.disks, x.dial = c, s, harness.NewSmallDisks(x.T), s.Dial
	s.Flags = []string{"--secret-file", c.secret, "--cert", c.pair, "--key", c.pair, "--ca", c.ca, "--disk-reserve", "128MiB"}
	s.TLS, s.HTTP = true, &http.Client{Transport: &http.Transport{TLSClientConfig: x.certificate.Config, DialContext: s.Dial}}
	s.Enter = func(id int, start func()) { x.disks.Do(func() { s.Namespaces[id-1].Do(start) }) }
	c.members = s.Members[:3]
	for _, m := range c.members {
		m.URL, m.PeerURL = s.ClientURL(m.ID), "https://"+harness.Address(m.PeerURL)
		c.etcd = append(c.etcd, harness.Address(m.EtcdURL))
		x.disks.Mount(s.DataDir(m.ID), s.DataDir(m.ID)+".ext4", 400<<20)
	}
	s.Start(s.IDs()...)
}

// fillDisk leaves less than half of the reserve free, which is the most severe shortage.
func (x *trouble) fillDisk(id int) (repair func()) {
	x.disks.Fill(x.net.DataDir(id), 40<<20)
	return func() { x.disks.RemoveFiller(x.net.DataDir(id)) }
}

func (x *trouble) hangDisk(id int) (repair func()) {
	const calls = "fsync,fdatasync"
	return harness.Inject(x.net.Procs[id], "-e", "trace="+calls, "-e", "inject="+calls+":delay_enter=3600000000").Detach
}

func (x *trouble) cutOff(id int) (repair func()) { return cutOff(x.net, id) }

func cutOff(s *harness.NetCluster, id int) (repair func()) {
	each := func(set func(from, to int)) {
		for _, peer := range s.IDs() {
			if peer != id {
				set(id, peer)
				set(peer, id)
			}
		}
	}
	each(s.Cut)
	return func() { each(s.Restore) }
}

// startClients starts a primary with a replica, an API server with a watch, and one pontoon watch on each member.
func (x *trouble) startClients() {
	c, p := x.cluster, x.patroni
	p.hosts, p.login = c.etcd, "username: root, password: "+c.token
	p.launch(0)
	x.kubernetes = newKubernetes(x.workspace)
	x.kubernetes.serve(c.store("root"), "--advertise-address=10.2.0.254") // the network has no default route
	x.kubernetes.client.Timeout = maxDelay
	x.watchKubernetes()
	p.waitFor("a primary", func() bool { return p.primary(1) == 0 })
	p.launch(1)
	p.waitFor("a replica", func() bool { return p.primary(2) == 0 })
	x.postgres = p.postgresPID(0)
	for i, web := range p.web[:2] {
		x.watchers = append(x.watchers, watcher{name: "Patroni " + p.names[i], seen: func() []int {
			_, text := x.get("http://" + web + "/config")
			return x.numbers(text)
		}})
	}
	for i := range c.members {
		urls := x.net.ClientURLs()
		watch := harness.Run(x.T, exec.Command(pontoontest.Binary(x), "watch", patroniConfig, "--ca", c.ca,
			"--endpoints", strings.Join(slices.Concat(urls[i:], urls[:i]), ","), "--secret-file", c.secret))
		x.waitFor("pontoon watch to start", func() bool {
			x.configure(0)
			return watch.Stdout() != ""
		})
		x.watchers = append(x.watchers, watcher{
			name: fmt.Sprint("pontoon watch ", i+1), all: true, seen: func() []int { return x.numbers(watch.Stdout()) },
		})
	}
}

// configure writes Patroni's settings with the number of a change. Zero is not a change.
//
// Patroni can take twice its loop_wait to leave a member (see TestPatroniStaysOnEtcdMember), so that must be short.
func (x *trouble) configure(change int) {
	const format = `{"ttl":%v,"loop_wait":2,"retry_timeout":5,"change":%d}`
	x.cluster.pontoon("put", patroniConfig, fmt.Sprintf(format, ttl.Seconds(), change))
}

// numbers returns the numbers of the changes in a text with Patroni's settings.
func (x *trouble) numbers(text string) (all []int) {
	for _, n := range harness.Submatches(`change\\?": ?([1-9]\d*)`, text) {
		all = append(all, harness.Decode[int](x.T, n))
	}
	return all
}

// watchKubernetes follows the objects that kubernetes.create creates. Like an informer, it relists them when its
// watch ends. The API server closes its watches if the member it is connected to has no leader, because it asks the
// etcd API to return an error in that case.
func (x *trouble) watchKubernetes() {
	k := x.kubernetes
	k.ctl("create", "namespace", "many")
	type object struct {
		Metadata struct{ Name, ResourceVersion string }
		Items    []object // set only for a list
	}
	number := func(o object) int {
		// Any unexpected name counts as zero, which is out of order.
		n, _ := strconv.Atoi(strings.TrimPrefix(o.Metadata.Name, "c"))
		return n
	}
	var seen atomic.Pointer[[]int]
	seen.Store(new([]int))
	client, url := http.Client{Transport: k.client.Transport}, k.url+"/api/v1/namespaces/many/configmaps"
	follow := func() {
		code, text := x.get(url)
		var list object
		if code != http.StatusOK || json.Unmarshal([]byte(text), &list) != nil {
			return
		}
		var numbers []int
		for _, o := range list.Items {
			numbers = append(numbers, number(o))
		}
		slices.Sort(numbers)
		seen.Store(new(numbers))
		resp, err := client.Get(url + "?watch=true&resourceVersion=" + list.Metadata.ResourceVersion)
		if err != nil {
			return
		}
		defer resp.Body.Close()
		for lines := json.NewDecoder(resp.Body); ; {
			var event struct {
				Type   string
				Object object
			}
			if lines.Decode(&event) != nil || event.Type != "ADDED" {
				return
			}
			numbers = append(numbers, number(event.Object))
			seen.Store(new(numbers))
		}
	}
	go func() { // ends with the API server
		for ctx := x.Context(); ctx.Err() == nil; time.Sleep(time.Second) { // pauses before it reconnects
			follow()
		}
	}()
	x.watchers = append(x.watchers, watcher{name: "Kubernetes", all: true, seen: func() []int { return *seen.Load() }})
}

// endure causes a fault on a member, and makes changes for longer than the TTL of the primary's lease. Then it repairs
// the fault.
func (x *trouble) endure(name string, id int, cause func(id int) (repair func())) {
	x.Logf("%s; the leader is member %d", name, x.cluster.leader()+1)
	repair := cause(id)
	var longest time.Duration
	var failures int
	pace := time.NewTicker(time.Second)
	defer pace.Stop()
	for start := time.Now(); time.Since(start) <= ttl; <-pace.C {
		late := time.Since(start) > maxDelay
		delay, failed := x.change()
		if late && failed > 0 {
			x.Errorf("%s: after more than %v, %d writes through the API server still failed", name, maxDelay, failed)
		}
		longest, failures = max(longest, delay), failures+failed
		if code, text := x.get("http://" + x.patroni.web[0] + "/primary"); code != http.StatusOK {
			x.Fatalf("%s: PostgreSQL has lost its primary: %d %s", name, code, text)
		}
	}
	if x.patroni.postgresPID(0) != x.postgres {
		x.Fatalf("%s: the primary was restarted", name)
	}
	if !x.net.Procs[id].Returns(http.StatusServiceUnavailable, http.MethodGet, "/readyz", "") {
		x.Errorf("%s: /readyz does not return 503", name)
	}
	x.Logf("each change arrived after %v at most; %d writes were repeated", longest.Round(time.Millisecond), failures)
	repair()
	x.net.WaitReady(x.net.IDs()...)
}

// change creates an object in Kubernetes, changes Patroni's settings, and waits until all watchers have seen this. It
// returns how long it has waited, and how many writes through the API server have failed. As with etcd, a write fails
// if it is in progress on a member when the trouble begins.
func (x *trouble) change() (delay time.Duration, failed int) {
	x.changes++
	poll.Within(x, maxDelay, "a write through the API server", func() bool {
		failed++
		return x.kubernetes.create(int64(x.changes))
	})
	x.configure(x.changes)
	written := time.Now()
	for _, w := range x.watchers {
		var seen []int
		poll.Within(x, maxDelay-time.Since(written), fmt.Sprintf("%s to see change %d", w.name, x.changes), func() bool {
			seen = w.seen()
			return slices.Contains(seen, x.changes)
		})
		for i, n := range seen {
			if w.all && n != i+1 {
				x.Fatalf("%s has missed or repeated a change: %v", w.name, seen)
			}
		}
	}
	return time.Since(written), failed - 1
}
