package tests

import (
	"bytes"
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net"
	"net/http"
	"net/url"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"pontoon/api"
	"pontoon/client"
)

// cluster has the processes of one cluster. They run in dir, so their data is in dir/pontoon-1 and so on.
type cluster struct {
	t      *testing.T
	dir    string
	flags  []string         // passed to every process
	binary string           // the program to start; empty: the current one
	ports  []int            // client port of member i+1
	peers  []string         // peer URL of member i+1
	listed int              // the number of peers that --cluster has
	nodes  map[int]*process // by member ID
	via    *http.Client     // for requests with https; nil: plain text
}

// newCluster chooses addresses for n members, and for more that join later. It does not start them.
func newCluster(t *testing.T, n, joiners int, flags ...string) *cluster {
	t.Helper()
	s := &cluster{t: t, dir: t.TempDir(), flags: flags, listed: n, nodes: map[int]*process{}}
	free := freePorts(t, 2*(n+joiners))
	for i := range n + joiners {
		s.ports = append(s.ports, free[2*i])
		s.peers = append(s.peers, fmt.Sprintf("http://127.0.0.1:%d", free[2*i+1]))
	}
	return s
}

// claimedPorts has a UDP socket for each port that freePorts has returned. Pontoon does not use UDP; the sockets show
// other runs of the tests that these ports are in use.
var claimedPorts sync.Map

// freePorts returns unused ports that no other test gets, in this run or in a concurrent one. They are below the range
// from which systems choose the local port of a connection; otherwise a member might find its port in use when it is
// restarted.
func freePorts(t *testing.T, n int) []int {
	t.Helper()
	const low, high = 10_000, 32_768
	var ports []int
	for range high {
		if len(ports) == n {
			return ports
		}
		port := low + rand.IntN(high-low)
		claim, err := net.ListenPacket("udp", fmt.Sprintf("127.0.0.1:%d", port))
		if err != nil {
			continue
		}
		claimedPorts.Store(port, claim) // keeps the socket open until the process ends
		if l, err := net.Listen("tcp", fmt.Sprintf(":%d", port)); err == nil {
			l.Close()
			ports = append(ports, port)
		}
	}
	t.Fatalf("could not find %d free ports", n)
	return nil
}

// clusterFlag returns the value of --cluster.
func (s *cluster) clusterFlag() string { return strings.Join(s.peers[:s.listed], ",") }

// data returns a member's data directory.
func (s *cluster) data(id int) string {
	return filepath.Join(s.dir, fmt.Sprintf("pontoon-%d", id))
}

// args returns a member's command line.
func (s *cluster) args(id int) []string {
	port := strconv.Itoa(s.ports[id-1])
	return append([]string{"--id", strconv.Itoa(id), "--cluster", s.clusterFlag(), "--port", port}, s.flags...)
}

// spawn starts a member without waiting until it is ready.
func (s *cluster) spawn(id int, flags ...string) *process {
	s.t.Helper()
	if s.binary == "" {
		s.binary = program(s.t)
	}
	args := append(s.args(id), flags...)
	p := launchCommand(s.t, s.dir, nil, exec.Command(s.binary, args...), args)
	p.url, p.via = s.clientURL(id), s.via
	s.nodes[id] = p
	return p
}

func (s *cluster) clientURL(id int) string {
	scheme := "http"
	if s.via != nil {
		scheme = "https"
	}
	return fmt.Sprintf("%s://127.0.0.1:%d", scheme, s.ports[id-1])
}

// setClient sets the HTTP client for all further requests; nil: plain text.
func (s *cluster) setClient(via *http.Client) {
	s.via = via
	for id, p := range s.nodes {
		p.url, p.via = s.clientURL(id), via
	}
}

// start starts members and waits until all of them are ready.
func (s *cluster) start(ids ...int) {
	s.t.Helper()
	for _, id := range ids {
		s.spawn(id)
	}
	for _, id := range ids {
		s.nodes[id].ready()
	}
}

// leader waits until all running members report the same leader, and returns it.
func (s *cluster) leader() int {
	s.t.Helper()
	leader := 0
	waitFor(s.t, "a leader", func() bool {
		leader = 0
		for _, p := range s.nodes {
			if !p.running() {
				continue
			}
			st, err := p.status()
			if err != nil || st.Leader == 0 || leader != 0 && int(st.Leader) != leader {
				return false
			}
			leader = int(st.Leader)
		}
		return s.nodes[leader] != nil && s.nodes[leader].running()
	})
	return leader
}

// others returns the IDs of all started members except one, in ascending order.
func (s *cluster) others(id int) (out []int) {
	for other := range s.nodes {
		if other != id {
			out = append(out, other)
		}
	}
	slices.Sort(out)
	return out
}

// member returns the entry of member id in the member table, as member at reports it.
func (s *cluster) member(at, id int) api.Member {
	s.t.Helper()
	var list api.MemberList
	a := s.nodes[at].want(http.StatusOK, http.MethodGet, "/v1/members", "")
	if err := json.Unmarshal([]byte(a.body), &list); err != nil {
		s.t.Fatal(err)
	}
	for _, m := range list.Members {
		if m.ID == uint64(id) {
			return m
		}
	}
	return api.Member{}
}

// killAll kills all members with SIGKILL. Unlike a power loss, this does not lose data that is not yet synced.
func (s *cluster) killAll() {
	s.t.Helper()
	for _, p := range s.nodes {
		p.signal(syscall.SIGKILL)
	}
	for _, p := range s.nodes {
		p.wait()
	}
}

// load writes unique values to unique keys until it is stopped. Each writer waits for the response, and pauses
// briefly. After any response other than 2xx, it continues with the next member.
type load struct {
	s      *cluster
	prefix string // of all its keys
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	mu     struct {
		sync.Mutex
		acked  map[string]string // acknowledged writes: the value of each key
		times  []time.Time       // of the acknowledgements, ascending
		failed []string          // responses other than 2xx, and errors of package client
	}
}

const (
	loadWriters = 12
	loadPause   = 16 * time.Millisecond
)

// load starts writers that use these members.
func (s *cluster) load(ids ...int) *load {
	ctx, cancel := context.WithCancel(context.Background())
	l := &load{s: s, ctx: ctx, cancel: cancel, prefix: fmt.Sprintf("load-%08x-", rand.Uint32())}
	l.mu.acked = map[string]string{}
	for w := range loadWriters {
		members := make([]*process, len(ids))
		for i := range ids {
			p := s.nodes[ids[(i+w)%len(ids)]]
			members[i] = &process{url: p.url, via: p.via}
		}
		at := 0
		l.runWriter(w, func(key, value string) (bool, string) {
			a, err := members[at].try(http.MethodPut, "/"+key+"?timeout=20s", value)
			if err == nil && a.status/100 == 2 {
				return true, ""
			}
			at = (at + 1) % len(members)
			if err != nil || strings.HasPrefix(a.body, "No leader") {
				return false, "" // the connection was closed, or a busy machine has an election: try the next member
			}
			return false, fmt.Sprintf("%d %s", a.status, a.body)
		})
	}
	s.t.Cleanup(l.stop)
	return l
}

// addLibraryWriters starts four more writers. They use package client, which tries other members automatically.
func (l *load) addLibraryWriters(o client.Options) {
	l.s.t.Helper()
	c, err := client.New(o)
	if err != nil {
		l.s.t.Fatal(err)
	}
	for w := range 4 {
		l.runWriter(loadWriters+w, func(key, value string) (bool, string) {
			_, err := c.Put(context.WithoutCancel(l.ctx), key, []byte(value), nil)
			return err == nil, fmt.Sprint(err)
		})
	}
}

// runWriter writes one key after another. put reports whether a write was acknowledged, and otherwise why it failed
// (empty: there was no response).
func (l *load) runWriter(writer int, put func(key, value string) (ok bool, failure string)) {
	l.wg.Go(func() {
		pace := time.NewTicker(loadPause)
		defer pace.Stop()
		for n := 0; ; n++ {
			select {
			case <-pace.C:
			case <-l.ctx.Done():
				return
			}
			key := fmt.Sprintf("%s%d-%d", l.prefix, writer, n)
			ok, failure := put(key, "value of "+key)
			l.mu.Lock()
			if ok {
				l.mu.acked[key] = "value of " + key
				l.mu.times = append(l.mu.times, time.Now())
			} else if failure != "" {
				l.mu.failed = append(l.mu.failed, failure)
			}
			l.mu.Unlock()
		}
	})
}

// checkNoFailures stops the load, and checks that no client received an error.
func (l *load) checkNoFailures(when string) {
	l.s.t.Helper()
	l.stop()
	if n := len(l.mu.failed); n > 0 {
		l.s.t.Errorf("%s: %d of %d writes failed, such as %s", when, n, n+len(l.mu.acked), l.mu.failed[0])
	}
}

// stop stops the writers, and waits until each has finished its last write.
func (l *load) stop() {
	l.cancel()
	l.wg.Wait()
}

func (l *load) count() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return len(l.mu.times)
}

// waitForWrites waits until n more writes are acknowledged.
func (l *load) waitForWrites(n int) {
	l.s.t.Helper()
	from := l.count()
	waitFor(l.s.t, fmt.Sprintf("%d more writes", n), func() bool { return l.count() >= from+n })
}

// longestGap returns the longest time between two acknowledged writes, the second of which came after since.
func (l *load) longestGap(since time.Time) (worst time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for i := 1; i < len(l.mu.times); i++ {
		if l.mu.times[i].After(since) {
			worst = max(worst, l.mu.times[i].Sub(l.mu.times[i-1]))
		}
	}
	return worst
}

// verify checks that all members have every acknowledged write, with linearizable reads. Each key was written once, so
// a version above 1 means that a write was applied twice.
func (l *load) verify() {
	l.s.t.Helper()
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.s.nodes {
		if !p.running() {
			continue
		}
		found, lost := p.export(l.prefix), 0
		for key, value := range l.mu.acked {
			if e, ok := found[key]; !ok || string(e.Value) != value || e.Version != 1 {
				if lost++; lost <= 10 {
					l.s.t.Errorf("%s: acknowledged write %s: read back %q, version %d", p.name, key, e.Value, e.Version)
				}
			}
		}
		if lost > 0 {
			l.s.t.Fatalf("%s: %d of %d acknowledged writes are missing or wrong", p.name, lost, len(l.mu.acked))
		}
	}
	l.s.t.Logf("found all %d acknowledged writes", len(l.mu.acked))
}

// export returns all entries with a prefix, by key.
func (p *process) export(prefix string) map[string]api.Entry {
	p.t.Helper()
	req, err := http.NewRequest(http.MethodGet, p.url+"/v1/kv?prefix="+url.QueryEscape(prefix), nil)
	if err != nil {
		p.t.Fatal(err)
	}
	req.Header.Set("Accept", "application/x-ndjson")
	resp, err := p.client().Do(req)
	if err != nil {
		p.t.Fatal(err)
	}
	defer resp.Body.Close()
	all := map[string]api.Entry{}
	for lines := json.NewDecoder(resp.Body); ; {
		var line json.RawMessage
		var e api.Entry
		err := lines.Decode(&line)
		if bytes.HasPrefix(line, []byte(`{"end":true`)) {
			return all
		}
		if err == nil {
			err = json.Unmarshal(line, &e)
		}
		if err != nil || resp.StatusCode != http.StatusOK {
			p.t.Fatalf("%s: export: %s: %v after %d keys", p.name, resp.Status, err, len(all))
		}
		all[e.Key] = e
	}
}
