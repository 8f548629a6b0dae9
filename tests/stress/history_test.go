//go:build long && linux

package stress

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log"
	"math/rand/v2"
	"net"
	"net/http"
	"os"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"pontoon/internal/data/kv"
	"pontoon/internal/testing/linearizable"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

func TestMain(m *testing.M) {
	if endpoint := os.Getenv(sessionVariable); endpoint != "" {
		log.Fatal(holdSession(endpoint))
	}
	harness.Main(m)
}

// clients send requests to random members, and record the history of each key.
type clients struct {
	harness.Progress
	history *linearizable.History
	seed    uint64
	urls    []string // in the order of the member IDs
	via     *http.Client
	avoided atomic.Int64 // bits of the member IDs that get few requests, because they may not respond
	round   atomic.Int64 // part of the keys; it changes with each fault, because short histories are checked faster
	stop    func()       // returns when all clients have finished
}

const (
	historyClients = 8
	historyPause   = 20 * time.Millisecond
	historyKeys    = 4 // at a time
)

// newClients starts clients of the members in --cluster, with the keys of a round. Each pauses between its requests.
func newClients(s *harness.Cluster, seed uint64, round int64, pause time.Duration) *clients {
	c := &clients{Progress: harness.Progress{T: s.T}, history: linearizable.New(linearizable.SharedStore), seed: seed}
	transport := cmp.Or(s.HTTP, harness.Web).Transport
	c.urls, c.via = s.ClientURLs(), &http.Client{Transport: transport, Timeout: 1500 * time.Millisecond}
	c.round.Store(round)
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	for id := range historyClients {
		running.Go(func() { c.run(ctx, id, pause) })
	}
	c.stop = func() { cancel(); running.Wait() }
	s.T.Cleanup(c.stop)
	return c
}

// avoid makes most requests go to members other than those that are disturbed. It replaces the previous list.
func (c *clients) avoid(disturbed ...int) {
	var bits int64
	for _, id := range disturbed {
		bits |= 1 << id
	}
	c.avoided.Store(bits)
}

// pickMember returns a random member, and seldom one that is disturbed.
func (c *clients) pickMember(r *rand.Rand) int {
	for {
		id := r.IntN(len(c.urls)) + 1
		if c.avoided.Load()&(1<<id) == 0 || r.IntN(10) == 0 {
			return id
		}
	}
}

func (c *clients) run(ctx context.Context, id int, pause time.Duration) {
	r := rand.New(rand.NewPCG(c.seed, uint64(id)))
	for i, pace := 0, time.Tick(pause); ctx.Err() == nil; i++ {
		<-pace
		in, headers := c.draw(r, fmt.Sprintf("%d-%d", id, i))
		idempotent := in.Kind != linearizable.Get && id%2 == 0
		if idempotent {
			headers = append(headers, "Idempotency-Key", fmt.Sprintf("%x-%d-%d", c.seed, id, i))
		}
		send := func(int) (linearizable.Response, bool) { return c.request(c.pickMember(r), in, headers...) }
		out := c.history.Call(id, in, send, func(attempt int) bool {
			time.Sleep(20 * time.Millisecond) // the pause before a retry
			return idempotent && attempt < 200 && ctx.Err() == nil
		})
		if out.Known && in.Kind != linearizable.Get {
			c.Acknowledge()
		}
		if out.Known && idempotent && r.IntN(4) == 0 {
			c.history.CountRetry()
			if again, _ := send(0); again.Known && again != out {
				c.T.Errorf("%+v returned %+v, but its retry returned %+v", in, out, again)
			}
		}
	}
}

// draw returns a random request for one of the current keys, and its headers. The keys change after 32 writes of
// unknown outcome, because each of these can double the time that it takes to check a history.
func (c *clients) draw(r *rand.Rand, value string) (in linearizable.Request, headers []string) {
	key := fmt.Sprintf("r%d/k%d", c.round.Load(), c.history.Unknown()/32*historyKeys+r.IntN(historyKeys))
	in = linearizable.Request{Group: key, Kind: linearizable.Put, Value: value}
	switch n, latest := r.IntN(15), c.history.Latest(key); {
	case n < 3:
		return linearizable.Request{Group: key, Kind: linearizable.Get}, nil
	case n < 4:
		return linearizable.Request{Group: key, Kind: linearizable.Delete}, nil
	case n < 7:
		in.If, headers = kv.CheckAbsent, []string{"If-None-Match", "*"}
	case n < 10 && latest.Mod > 0:
		in.If, in.IfRevision, in.IfValue = kv.CheckAnyOf, latest.Mod, latest.Value
		headers = []string{"If-Match", fmt.Sprintf(`"%d"`, latest.Mod)}
	}
	return in, headers
}

// request sends one request. If its outcome is not known, notApplied reports whether it certainly had no effect.
func (c *clients) request(member int, in linearizable.Request, headers ...string) (out linearizable.Response, notApplied bool) {
	p := harness.Process{URL: c.urls[member-1], HTTP: c.via}
	method := map[linearizable.Kind]string{linearizable.Get: "GET", linearizable.Put: "PUT", linearizable.Delete: "DELETE"}[in.Kind]
	a, err := p.Try(method, "/v1/kv/"+in.Group+"?timeout=1s", in.Value, headers...)
	var dial *net.OpError
	switch {
	case errors.As(err, &dial) && dial.Op == "dial", a.Status == http.StatusServiceUnavailable,
		a.Status == http.StatusTooManyRequests:
		return out, true
	case err != nil, a.Status == http.StatusGatewayTimeout:
		return out, false
	case a.Status == http.StatusPreconditionFailed:
		return linearizable.Response{Known: true, Refused: true}, true
	case a.Status == http.StatusNotFound && in.Kind == linearizable.Get, a.Status/100 == 2 && in.Kind == linearizable.Delete:
		return linearizable.Response{Known: true}, true
	case a.Status/100 != 2:
		c.T.Errorf("member %d: %s %s: %d %q", member, method, in.Group, a.Status, a.Body)
		return out, false
	}
	number := func(header string) int64 {
		n, err := strconv.ParseInt(strings.Trim(a.Header.Get(header), `"`), 10, 64)
		if err != nil {
			c.T.Errorf("member %d: %s %s: header %s: %v in %v", member, method, in.Group, header, err, a.Header)
		}
		return n
	}
	entry := linearizable.Entry{Value: in.Value, Mod: number("ETag")}
	if in.Kind == linearizable.Get {
		entry.Value, entry.Version = a.Body, number("Kv-Version")
	}
	return linearizable.Response{Known: true, Existed: a.Status != http.StatusCreated, Entry: entry}, true
}

// verify stops the clients, reads every key once more, and checks that all histories are linearizable.
func (c *clients) verify() {
	c.T.Helper()
	c.stop()
	r := rand.New(rand.NewPCG(c.seed, historyClients))
	for _, key := range c.history.Groups() {
		in := linearizable.Request{Group: key, Kind: linearizable.Get}
		send := func(int) (linearizable.Response, bool) { return c.request(c.pickMember(r), in) }
		poll.Until(c.T, "a last read of "+key, func() bool { return c.history.Call(historyClients, in, send, nil).Known })
	}
	c.history.Check(c.T)
}
