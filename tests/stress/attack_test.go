//go:build long && linux

package stress

import (
	"cmp"
	"context"
	"crypto/tls"
	"flag"
	"fmt"
	"io"
	"maps"
	"math/rand/v2"
	"net"
	"net/http"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"

	"pontoon/api"
	"pontoon/internal/data/kv"
	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

var (
	attackDuration = flag.Duration("attack.duration", 10*time.Second, "TestAttack: how long to attack")
	attackSeed     = flag.Uint64("attack.seed", 0, "TestAttack: seed for the attacks; zero selects a random one")
)

// intruder is a malicious client of a secured member.
type intruder struct {
	*catalog
	ports  []string   // addresses: the client port, and that of etcd's API
	tokens []string   // values of the Authorization header
	until  time.Time  // end of the attack
	rand   *rand.Rand // each goroutine has its own
}

// newIntruder returns an intruder without a target. It sends requests without a token, with a token that has no rights,
// and with one that can read a/.
func newIntruder(admin *harness.Process) intruder {
	none, reader := admin.CreateToken("none", ""), admin.CreateToken("reader", `{"prefix":"a/","access":"read"}`)
	return intruder{catalog: newCatalog(admin.T), tokens: []string{"", "Bearer " + none, "Bearer " + reader}}
}

const derived = "requests derived from the descriptions of the APIs"

// intrusions returns everything that an intruder can do, by name: each of the attacks on the protocols, and two kinds of
// volleys. Each takes up to five seconds.
func intrusions() map[string]func(*intruder) {
	all := map[string]func(*intruder){
		derived: (*intruder).sendDerived,
		"messages that grow when they are decoded": (*intruder).sendGrowingMessages,
	}
	for _, x := range append(attacks, canceledLists) {
		all[x.name] = func(a *intruder) { a.runAttack(x, time.Duration(1000+a.rand.IntN(4000))*time.Millisecond) }
	}
	return all
}

// runAttack runs an attack on the protocols. Each connection goes to a random port.
func (a *intruder) runAttack(x attack, lasts time.Duration) {
	ctx, cancel := context.WithTimeout(context.Background(), min(lasts, time.Until(a.until)))
	defer cancel()

	ports := a.ports
	if x.etcdOnly {
		ports = ports[1:]
	}
	addrs := make([]string, x.intruderConns)
	for i := range addrs {
		addrs[i] = pick(a.rand, ports)
	}
	clients := &attackers{
		n:              x.intruderConns,
		ctx:            ctx,
		dial:           func(i int) (net.Conn, error) { return dialTLS(ctx, addrs[i], x.protocol) },
		token:          pick(a.rand, a.tokens),
		firstVariant:   a.rand.IntN(1000),
		stepsPerSecond: 500,
	}
	clients.start(x.run)
	clients.wg.Wait()
}

// dialTLS opens a TLS connection for a protocol. If protocol is empty, it does not start the handshake.
func dialTLS(ctx context.Context, addr, protocol string) (net.Conn, error) {
	if protocol == "" {
		return new(net.Dialer).DialContext(ctx, "tcp", addr)
	}
	d := tls.Dialer{Config: &tls.Config{InsecureSkipVerify: true, NextProtos: []string{protocol}}}
	return d.DialContext(ctx, "tcp", addr)
}

// sendGrowingMessages sends a volley of transactions that have about a million empty comparisons each.
func (a *intruder) sendGrowingMessages() {
	r := pick(a.rand, []request{
		{protocol: "h2", target: "/etcdserverpb.KV/Txn", body: grpcMessage(strings.Repeat("\x0a\x00", 1<<20-100))},
		{protocol: "http/1.1", target: "/v3/kv/txn", body: `{"compare":[{}` + strings.Repeat(",{}", 900_000) + `]}`},
	})
	r.method = http.MethodPost
	r.addr = a.ports[1]
	r.header = http.Header{"Content-Type": {"application/grpc"}, "Authorization": {pick(a.rand, a.tokens)}}
	a.volley(func(int) request { return r })
}

func pick[T any](r *rand.Rand, from []T) T { return from[r.IntN(len(from))] }

// together runs f several times concurrently.
func together(times int, f func(i int)) {
	var wg sync.WaitGroup
	for i := range times {
		wg.Go(func() { f(i) })
	}
	wg.Wait()
}

// The quota of the intruder that can write q/.
const quotaBytes, quotaKeys = 2 << 20, 500

// startTarget starts a secured member with 512 MiB of memory. It also returns a client with all rights for each API.
func startTarget(t *testing.T, flags ...string) (p, admin *harness.Process, etcd *clientv3.Client) {
	t.Helper()
	s := harness.NewCluster(t, 1, append(flags, "--disk-reserve", "0")...)
	root := s.RootToken(s.NewSecret())
	p = s.SpawnInShell(1, limitMemory(t, 512<<20))
	p.WaitReady()
	etcd, err := clientv3.New(clientv3.Config{
		Endpoints: []string{harness.Address(s.Members[0].EtcdURL)}, Username: "root", Password: root,
		TLS: &tls.Config{InsecureSkipVerify: true}, DialTimeout: poll.Timeout, Logger: zap.NewNop(),
	})
	harness.Must(t, err)
	t.Cleanup(func() { etcd.Close() })
	return p, p.As(root), etcd
}

// intruderUser is the name of the intruders' user.
const intruderUser = "mallory"

// addUser creates a user that can read a/, and returns its token. Its password and its role are its name.
func addUser(t *testing.T, etcd *clientv3.Client, name string) string {
	t.Helper()
	ctx, must := t.Context(), func(_ any, err error) { t.Helper(); harness.Must(t, err) }
	must(etcd.UserAdd(ctx, name, name))
	must(etcd.RoleAdd(ctx, name))
	must(etcd.RoleGrantPermission(ctx, name, "a/", "a0", clientv3.PermissionType(clientv3.PermRead)))
	must(etcd.UserGrantRole(ctx, name, name))
	login, err := etcd.Authenticate(ctx, name, name)
	harness.Must(t, err)
	return login.Token
}

// Malicious clients attack a member that has 512 MiB of memory and an aged store (see ageStore). The member survives,
// and serves well-behaved clients without failures, completing 99% of their requests within a second. The intruders
// stay within their quota, and fill neither the disk nor the logs.
func TestAttack(t *testing.T) {
	seed := cmp.Or(*attackSeed, rand.Uint64())
	t.Logf("-attack.seed=%d", seed)
	audit := filepath.Join(t.TempDir(), "audit")
	debugAddr := pontoontest.FreeAddress(t)
	p, admin, etcd := startTarget(t, "--audit-log", audit, "--listen-debug", debugAddr)
	a := newIntruder(admin)
	a.ports = []string{harness.Address(p.URL), etcd.Endpoints()[0]}
	writer := harness.Decode[api.Token](t, admin.Want(http.StatusCreated, http.MethodPost, "/v1/tokens", fmt.Sprintf(
		`{"name":"writer","grants":[{"prefix":"a/","access":"read"},{"prefix":"q/","access":"write"}],
		"max_bytes":%d,"max_keys":%d}`, quotaBytes, quotaKeys)).Body).Token
	a.tokens = append(a.tokens, slices.Repeat([]string{"Bearer " + writer}, 5)...) // this token passes the most checks
	a.tokens = append(a.tokens, "Bearer "+addUser(t, etcd, intruderUser))
	ageStore(admin, etcd)
	goroutines, began := admin.Metric("go_goroutines"), time.Now()

	// Single requests come first, so that each call is attacked however slow the machine is.
	a.until, a.rand = began.Add(time.Hour), rand.New(rand.NewPCG(seed, 8))
	a.observe(admin, p.As(writer))
	a.probeAll(slices.Repeat(a.calls, 8))
	t.Logf("single requests took %v", time.Since(began))
	alone := a // other attacks would keep its huge responses waiting
	alone.tokens = []string{"Bearer " + writer}
	alone.runAttack(canceledLists, 8*time.Second)
	a.until = time.Now().Add(*attackDuration)
	running := func() bool { return p.Running() && time.Now().Before(a.until) }
	var wg sync.WaitGroup
	defer wg.Wait() // after t.Fatal
	all := intrusions()
	for i := range 8 {
		one := a
		one.rand = rand.New(rand.NewPCG(seed, uint64(i)))
		names := []string{derived}
		if i < 2 {
			names = slices.Sorted(maps.Keys(all))
		}
		wg.Go(func() {
			for running() {
				all[pick(one.rand, names)](&one)
			}
		})
	}
	for name, send := range wellBehaved(admin, etcd) {
		wg.Go(func() {
			h := honestClient{send: send, pause: 50 * time.Millisecond}
			p99 := h.runWhile(running)
			t.Logf("%s: %d rounds, median %v, p99 %v", name, len(h.latencies), h.latencies[len(h.latencies)/2], p99)
			if len(h.errors) > 0 || p99 >= time.Second {
				t.Errorf("the well-behaved %s client had a p99 latency of %v and the failures %v, want less than 1s and none",
					name, p99, h.errors)
			}
		})
	}
	var most usage
	for pace := time.Tick(100 * time.Millisecond); running(); <-pace {
		u := a.observe(admin, p.As(writer))
		most = usage{max(most.bytes, u.bytes), max(most.keys, u.keys), max(most.diskMiB, u.diskMiB)}
	}
	wg.Wait()
	if !p.Running() {
		t.Fatalf("the member exited with code %d; the last slow requests:\n%s", p.Wait(),
			strings.Join(a.mu.slow, "\n"))
	}
	a.checkCoverage(t)
	t.Logf("peak: %d MiB of memory, %+v", (&victim{p}).procStatus("VmHWM:")>>10, most)
	if most.bytes > quotaBytes+kv.UpdateMargin || most.keys > quotaKeys {
		t.Errorf("the quota of %d bytes and %d keys was exceeded", quotaBytes, quotaKeys)
	}
	if most.diskMiB > 1024 { // the log and the snapshots need about half as much
		t.Error("the data directory has grown too much")
	}
	lines := harness.ReadFile(t, audit)
	for _, token := range []string{"none", "reader"} {
		if n := strings.Count(lines, `"token":"`+token+`"`); n > 60*(int(time.Since(began).Minutes())+2) {
			t.Errorf("the token %s, which cannot change anything, has %d lines in the audit log", token, n)
		}
	}
	if long := harness.Submatches(`(?m)^(.{200})`+strings.Repeat(`.{1000}`, 8), lines); len(long) > 0 {
		t.Errorf("a line of the audit log is too long: %s", long[0])
	}
	if log := p.Stderr(); strings.Contains(log, `"level":"error"`) || len(log) > 1<<20 {
		t.Errorf("the member has logged an error, or too much (%d bytes)", len(log))
	}
	defer logGoroutinesOnFailure(t, debugAddr)
	poll.Until(t, "the goroutines of the attack to end", func() bool { return admin.Metric("go_goroutines") <= goroutines+20 })
}

// logGoroutinesOnFailure logs the goroutines of the member with this debug port, if the test has failed.
func logGoroutinesOnFailure(t *testing.T, addr string) {
	if !t.Failed() {
		return
	}
	resp, err := http.Get("http://" + addr + "/debug/pprof/goroutine?debug=1")
	harness.Must(t, err)
	defer resp.Body.Close()
	stacks, err := io.ReadAll(resp.Body)
	harness.Must(t, err)
	t.Logf("%s", stacks)
}

// ageStore fills a/ with what a store accumulates over time: many leases, many small keys, large values, and a history
// that takes little memory, but a gigabyte if it is expanded.
func ageStore(admin *harness.Process, etcd *clientv3.Client) {
	load := func(n int, line string) {
		var lines strings.Builder
		for i := range n {
			fmt.Fprintf(&lines, line+"\n", i)
		}
		admin.Want(http.StatusOK, http.MethodPost, "/v1/kv", lines.String())
	}
	grant := &etcdserverpb.LeaseGrantRequest{ID: 1, TTL: 8000 * 3600} // intruders try this ID
	if _, err := clientv3.RetryLeaseClient(etcd).LeaseGrant(admin.T.Context(), grant); err != nil {
		admin.T.Fatal(err)
	}
	load(20_000, `{"key":"a/many/leased/%d","value":"","lease":"1"}`)
	load(10_000, `{"key":"a/many/expiring/%d","value":"","ttl":"8000h"}`)
	load(70_000, `{"key":"a/many/%d","value":"x"}`)
	load(500, `{"key":"a/config","value":"%d`+largeValue[:60_000]+`"}`)
	load(20, `{"key":"a/large","value":"%d`+largeValue[100:]+`"}`)
	together(10, func(int) {
		for i := range 500 {
			_, err := etcd.Grant(admin.T.Context(), 1e7)
			if err == nil && i < 50 {
				_, err = etcd.Put(admin.T.Context(), "a/large", "", clientv3.WithIgnoreValue())
			}
			if err != nil {
				admin.T.Error(err)
			}
		}
	})
	load(20, `{"key":"a/large/%d","value":"`+largeValue+`"}`) // also moves the older versions to the archive
}

// wellBehaved returns the requests of well-behaved clients, by name. Their writes keep the history of a/config long,
// even when the store drops its oldest part.
func wellBehaved(web *harness.Process, etcd *clientv3.Client) map[string]func(n int) error {
	return map[string]func(int) error{
		"HTTP": func(n int) error {
			_, err := succeed(web, http.MethodPut, "/v1/kv/a/config", fmt.Sprint(n, largeValue[:60_000]))
			_, listErr := succeed(web, http.MethodGet, "/v1/kv?prefix=a/many/&limit=100", "")
			return cmp.Or(err, listErr)
		},
		"gRPC": func(n int) error {
			ctx, cancel := context.WithTimeout(web.T.Context(), 10*time.Second)
			defer cancel()
			_, err := etcd.Txn(ctx).Then(clientv3.OpPut("good", fmt.Sprint(n)), clientv3.OpGet("a/config")).Commit()
			return err
		},
	}
}

// usage is what the intruder with the quota stores, and the size of the member's files.
type usage struct{ bytes, keys, diskMiB int64 }

// observe returns the current usage, and tells the intruders which revisions and leases exist.
func (a *intruder) observe(admin, writer *harness.Process) usage {
	st := tryJSON[api.Status](admin, http.MethodGet, "/v1/status", "")
	a.compacted.Store(st.CompactRevision)
	a.revision.Store(st.Revision)
	if id := tryJSON[api.Lease](writer, http.MethodPost, "/v1/leases", `{"ttl":"20s"}`).ID; id != 0 {
		a.lease.Store(id)
	}
	token := tryJSON[api.Token](admin, http.MethodGet, "/v1/tokens/writer", "")
	return usage{token.Bytes, token.Keys, (st.Sizes.WALBytes + st.Sizes.SnapshotBytes) >> 20}
}

// tryJSON returns a decoded response, or the zero value if the request fails.
func tryJSON[T any](p *harness.Process, method, target, body string) (value T) {
	if text, err := succeed(p, method, target, body); err == nil {
		return harness.Decode[T](p.T, text)
	}
	return value
}
