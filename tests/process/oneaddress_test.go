//go:build long && linux

package process

import (
	"context"
	"crypto/tls"
	"fmt"
	"net/http"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"go.etcd.io/etcd/client/v3/concurrency"
	"go.uber.org/zap"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// balancedCluster has three members with TLS behind one address per API. As with a Kubernetes Service, a connection
// stays with its member, and the client learns nothing if that member's packets are dropped.
type balancedCluster struct {
	*harness.NetCluster
	target      atomic.Int64 // the member that gets new connections
	connections atomic.Int64 // accepted so far
	url, token  string
	trust       *tls.Config
	env         []string // for commands and example programs
}

func startBalancedCluster(t *testing.T) *balancedCluster {
	harness.Need(t, "ip")
	s := &balancedCluster{NetCluster: harness.NewNetClusterAt(harness.NewNetns(t), 3)}
	secretFile := s.NewSecret()
	transport := s.HTTP.Transport.(*http.Transport)
	transport.DialContext = s.Dial
	transport.DisableKeepAlives = true
	s.trust = transport.TLSClientConfig.Clone()
	s.token = s.RootToken(secretFile)
	s.SetClient(harness.WithToken(s.HTTP, s.token))
	s.Start(1, 2, 3)

	s.target.Store(1)
	s.url = s.balance(s.ClientURL)
	ca := harness.WriteFile(t, s.Dir, "ca.pem", s.Output("ca", "--secret-file", secretFile))
	s.env = []string{"PONTOON_ENDPOINTS=" + s.url, "PONTOON_CA=" + ca, "PONTOON_TOKEN=" + s.token}
	return s
}

// balance returns a URL whose connections are forwarded to the given URL of the target.
func (s *balancedCluster) balance(urlOf func(id int) string) string {
	return s.Forward(func() string {
		s.connections.Add(1)
		return urlOf(int(s.target.Load()))
	})
}

// unplug drops all packets of a member on the given networks, until the result is called.
func (s *balancedCluster) unplug(id int, networks ...string) (plugIn func()) {
	for _, network := range networks {
		s.Hub.IP("link set %s%d nomaster", network, id)
	}
	return func() {
		for _, network := range networks {
			s.Hub.IP("link set %[1]s%[2]d master %[1]s", network, id)
		}
	}
}

// programs returns the commands of pontoon and the example programs, by name.
func (s *balancedCluster) programs() map[string][]string {
	return map[string][]string{
		"pontoon":    {pontoontest.Binary(s.T)},
		"Python":     exampleCommand(s.T, "Python"),
		"JavaScript": exampleCommand(s.T, "JavaScript"),
	}
}

// watchWithEtcdClient keeps the key held/etcd, and returns a function that lists the values of a watch so far. It uses
// the settings in docs/reference/leases.md.
func (s *balancedCluster) watchWithEtcdClient(prefix string) (output func() string) {
	c, err := clientv3.New(clientv3.Config{
		Endpoints:            []string{s.balance(func(id int) string { return s.Members[id-1].EtcdURL })},
		DialKeepAliveTime:    10 * time.Second,
		DialKeepAliveTimeout: 2 * time.Second,
		TLS:                  s.trust,
		Username:             "root",
		Password:             s.token,
		Logger:               zap.NewNop(),
	})
	harness.Must(s.T, err)
	s.T.Cleanup(func() { c.Close() })
	session, err := concurrency.NewSession(c)
	harness.Must(s.T, err)
	_, err = c.Put(s.T.Context(), "held/etcd", "", clientv3.WithLease(session.Lease()))
	harness.Must(s.T, err)

	var values atomic.Value
	values.Store("")
	changes := c.Watch(s.T.Context(), prefix, clientv3.WithPrefix())
	go func() {
		for change := range changes {
			for _, e := range change.Events {
				values.Store(values.Load().(string) + string(e.Kv.Value))
			}
		}
	}()
	return func() string { return values.Load().(string) }
}

// awaitChange writes a value through a member, and returns how long after that each watch has delivered it.
func (s *balancedCluster) awaitChange(id int, value string, watches map[string]func() string) map[string]time.Duration {
	poll.Until(s.T, "a write", func() bool {
		reply, err := s.Procs[id].Try(http.MethodPut, "/v1/kv/watched/key", value, "Idempotency-Key", value)
		return err == nil && reply.Status < 300
	})
	written := time.Now()
	delays := map[string]time.Duration{}
	defer func() { s.T.Logf("%s arrived after %v", value, delays) }()
	poll.Until(s.T, "all watches to deliver "+value, func() bool {
		for name, output := range watches {
			if _, done := delays[name]; !done && strings.Contains(output(), value) {
				delays[name] = time.Since(written).Round(100 * time.Millisecond)
			}
		}
		return len(delays) == len(watches)
	})
	return delays
}

// Watches, locks and a registration behind one address survive the failure of the member that they are connected to.
// The test is not parallel, because a lock has only about a second to spare.
func TestOneAddress(t *testing.T) {
	const rerouteAfter, ttl = 2 * time.Second, 10 * time.Second
	s := startBalancedCluster(t)
	watches := map[string]func() string{"etcd's client": s.watchWithEtcdClient("watched/")}
	holders := []*harness.Process{harness.Launch(t, s.Dir, s.env, "register", "held/service", "up")}
	for name, program := range s.programs() {
		watches[name] = runExample(t, program, s.env, "watch", "watched/").Stdout
		lock := []string{"lock", "held/" + name, "sleep", "1000"}
		if name == "pontoon" {
			lock = []string{"lock", "held/" + name, "--", "sleep", "1000"}
		}
		holders = append(holders, runExample(t, program, s.env, lock...))
	}
	poll.Until(t, "the locks, the registration and the watches", func() bool {
		return len(s.Procs[1].Export("held/")) == len(holders)+1 && int(s.Procs[1].Metric("pontoon_watches")) == len(watches)
	})
	held := s.Procs[1].Export("held/")

	var longest time.Duration
	for fault, networks := range map[string][]string{"power-off": {"peers", "clients"}, "cut-off": {"peers"}} {
		for _, id := range s.IDs() {
			next := id%3 + 1
			plugIn := s.unplug(id, networks...)
			time.AfterFunc(rerouteAfter, func() { s.target.Store(int64(next)) })
			expired := time.After(ttl + rerouteAfter) // by then, a lease that is no longer renewed has ended
			delays := s.awaitChange(next, fmt.Sprint(fault, "-", id), watches)
			longest = max(longest, delays["pontoon"])
			<-expired

			now := s.Procs[next].Export("held/")
			for key, entry := range held {
				if got := now[key].ModRevision; got != entry.ModRevision {
					t.Fatalf("after the %s of member %d, %s has revision %d, want %d", fault, id, key, got, entry.ModRevision)
				}
			}
			plugIn()
			s.WaitReady(id)
		}
	}

	t.Logf("the longest delay of an event in pontoon watch was %v", longest)
	if longest > ttl {
		t.Errorf("an event was delayed by %v, want at most %v", longest, ttl)
	}
	for _, p := range holders {
		if !p.Running() {
			t.Fatalf("%s has exited, want it to keep its key", p.Name)
		}
		p.Signal(syscall.SIGTERM)
		p.Wait()
	}
}

// While the whole cluster is unavailable, a client opens about one connection per second, even if it never pauses.
func TestOutageCausesFewHandshakes(t *testing.T) {
	const period = 6 * time.Second
	s := startBalancedCluster(t)
	s.Kill(2, 3)
	s.Procs[1].WaitForLog("unavailable: sending clients")

	count := func(name string, run func(context.Context)) {
		ctx, cancel := context.WithTimeout(t.Context(), period)
		defer cancel()
		s.connections.Store(0)
		run(ctx)
		n := s.connections.Load()
		t.Logf("%s opened %d connections in %v", name, n, period)
		if n < 2 || n > 16 {
			t.Errorf("%s opened %d connections in %v, want 2 to 16", name, n, period)
		}
	}
	for name, program := range s.programs() {
		count(name, func(ctx context.Context) {
			defer runExample(t, program, s.env, "watch", "watched/").Kill()
			<-ctx.Done()
		})
	}
	count("a loop without pauses", func(ctx context.Context) {
		client := *s.Procs[1]
		client.URL = s.url
		client.HTTP = harness.WithToken(harness.TLSClient(s.trust), s.token)
		for ctx.Err() == nil {
			if !client.Returns(http.StatusServiceUnavailable, http.MethodGet, "/v1/kv/key", "") {
				t.Fatal("a read during the outage did not return 503")
			}
		}
	})
}
