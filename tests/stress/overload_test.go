//go:build long && linux

package stress

import (
	"context"
	"flag"
	"fmt"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// These tests run the attacks of attacklist_test.go against a real process without credentials. During each attack, an
// honest client must get its responses, and memory must stay below the limit for this attack. When the attack has ended,
// its connections and goroutines must be gone.
//
// By default, the attacks are small. To run them in full and print the measurements, use make overload.

var overloadFull = flag.Bool("overload.full", false, "attack with thousands of connections, for several seconds each")

// scale returns the number of connections for an attack that has n connections in full: an 80th by default, and never
// more than the open-file limit allows.
func scale(t *testing.T, n int) int {
	t.Helper()
	if !*overloadFull {
		n = max(n/80, 8)
	}
	var l syscall.Rlimit
	harness.Must(t, syscall.Getrlimit(syscall.RLIMIT_NOFILE, &l))
	if most := int(min(l.Cur, 1<<20)) - 512; n > most {
		t.Logf("%d connections instead of %d, because the open-file limit is %d", most, n, l.Cur)
		n = most
	}
	return n
}

// victim is the process under attack.
type victim struct{ *harness.Process }

// rss returns the memory that the process uses, in bytes.
func (v *victim) rss() int64 { return v.procStatus("VmRSS:") << 10 }

// procStatus returns a number from /proc/PID/status.
func (v *victim) procStatus(field string) int64 {
	status := harness.ReadFile(v.T, fmt.Sprintf("/proc/%d/status", v.PID()))
	return harness.Decode[int64](v.T, harness.Submatches(field+`\s*(\d+)`, status)[0])
}

// resetPeak sets VmHWM, the maximum memory use, to the current use.
func (v *victim) resetPeak() {
	v.T.Helper()
	harness.Must(v.T, os.WriteFile(fmt.Sprintf("/proc/%d/clear_refs", v.PID()), []byte("5"), 0))
}

// honestClient repeats a request, with pauses, and records the latencies.
type honestClient struct {
	send      func(n int) error
	pause     time.Duration
	latencies []time.Duration // sorted
	errors    map[string]int  // number of requests by error
}

// newHonestClient returns a client that writes and reads one key over one connection.
func newHonestClient(v *victim) *honestClient {
	client := &http.Client{Timeout: 10 * time.Second, Transport: &http.Transport{MaxIdleConnsPerHost: 1}}
	p := &harness.Process{URL: v.URL, HTTP: client}
	return &honestClient{pause: 5 * time.Millisecond, send: func(n int) error {
		if _, err := succeed(p, http.MethodPut, "/honest", strconv.Itoa(n)); err != nil {
			return err
		}
		value, err := succeed(p, http.MethodGet, "/honest", "")
		if err == nil && value != strconv.Itoa(n) {
			return fmt.Errorf("read %q after writing %d", value, n)
		}
		return err
	}}
}

// succeed returns the body of a response, or an error unless its status is 2xx.
func succeed(p *harness.Process, method, target, body string) (string, error) {
	a, err := p.Try(method, target, body)
	if err == nil && a.Status/100 != 2 {
		err = fmt.Errorf("%s: %d", method, a.Status)
	}
	return a.Body, err
}

// run sends requests for the time d, and returns the 99th percentile of the latency.
func (h *honestClient) run(d time.Duration) time.Duration {
	end := time.Now().Add(d)
	return h.runWhile(func() bool { return time.Now().Before(end) })
}

func (h *honestClient) runWhile(running func() bool) (p99 time.Duration) {
	h.latencies, h.errors = nil, map[string]int{}
	for pace := time.Tick(h.pause); h.latencies == nil || running(); <-pace {
		start := time.Now()
		if err := h.send(len(h.latencies)); err != nil {
			h.errors[err.Error()]++
		}
		h.latencies = append(h.latencies, time.Since(start))
	}
	slices.Sort(h.latencies)
	return h.latencies[len(h.latencies)*99/100]
}

// plainAttackers returns n attackers that connect to a URL without TLS.
func plainAttackers(ctx context.Context, n int, url string) *attackers {
	dial := func(int) (net.Conn, error) { return new(net.Dialer).DialContext(ctx, "tcp", harness.Address(url)) }
	return &attackers{n: n, ctx: ctx, dial: dial, stepsPerSecond: 5000}
}

// forbiddenResults must not occur in any attack.
var forbiddenResults = []string{"500", "502", "429 without Retry-After"}

// An honest client gets its responses during each attack, and the attack does not cost too much memory.
func TestOverload(t *testing.T) {
	t.Parallel()
	conns := scale(t, 16000)
	inFlight := max(conns/31, 16)
	s := harness.StartCluster(t, 1, "--log-level", "warn", "--allowed-hosts", "x", "--max-in-flight", strconv.Itoa(inFlight))
	v := &victim{s.Procs[1]}
	h := newHonestClient(v)
	lasts := 200 * time.Millisecond
	if *overloadFull {
		lasts = 8 * time.Second
	}
	h.run(lasts / 2)
	quiet := h.run(lasts)
	goroutines := v.Metric("go_goroutines")
	base := v.rss()
	t.Logf("before: p99 %v, %d MiB, %.0f goroutines; --max-in-flight %d", quiet, base>>20, goroutines, inFlight)
	for _, x := range attacks {
		t.Run(x.name, func(t *testing.T) {
			ctx, end := context.WithCancel(context.Background())
			url := v.URL
			if x.etcdOnly {
				url = s.Members[0].EtcdURL
			}
			a := plainAttackers(ctx, scale(t, x.overloadConns), url)
			defer func() { end(); a.wg.Wait() }()
			v.resetPeak()
			before := v.rss()
			a.start(x.run)
			poll.Until(t, "all attackers to start", func() bool { return a.ready.Load() >= int64(a.n) })
			h.run(lasts / 3)
			p99 := h.run(lasts)
			failed := 0
			for what, n := range h.errors {
				failed += n
				if !x.allow429 || !strings.HasSuffix(what, ": 429") {
					t.Errorf("an honest client got %q for %d of %d requests", what, n, len(h.latencies))
				}
			}
			if x.wantStatus != "" {
				poll.Until(t, "an attacker to get "+x.wantStatus, func() bool {
					return a.resultCount(x.wantStatus)+a.resultCount(x.wantStatus+", Retry-After") > 0
				})
			}
			peak := v.procStatus("VmHWM:") << 10
			end()
			a.wg.Wait()
			after := h.run(lasts / 3)
			// 96 MiB are for the honest client and the garbage collector.
			maxBytes := int64(a.n)*x.bytesPerConn + x.sharedBytes + 96*mib
			t.Logf("%d attackers: honest p99 %v (before %v, after %v), %d of %d requests failed, %d MiB more (limit %d); %v",
				a.n, p99, quiet, after, failed, len(h.latencies), (peak-before)>>20, maxBytes>>20, a.mu.seen)
			// The limit is loose, because attackers and victim share the machine's cores.
			limit := max(20*quiet, 4*time.Second)
			if p99 > limit {
				t.Errorf("an honest client waited %v", p99)
			}
			if after > limit {
				t.Errorf("an honest client waited %v after the attack", after)
			}
			if peak-before > maxBytes {
				t.Errorf("the attack used %d MiB of memory, want at most %d", (peak-before)>>20, maxBytes>>20)
			}
			for _, what := range forbiddenResults {
				if n := a.resultCount(what); n > 0 {
					t.Errorf("%d attackers got %s", n, what)
				}
			}
			poll.Until(t, "the goroutines of the attack to end", func() bool { return v.Metric("go_goroutines") <= goroutines+8 })
		})
		if !v.Running() {
			t.Fatalf("the process exited with code %d", v.Wait())
		}
	}
}

// Clients cannot use up the descriptors that the log, snapshots and peers need.
func TestDescriptors(t *testing.T) {
	const limit = 256
	s := harness.NewCluster(t, 1)
	p := s.SpawnInShell(1, fmt.Sprintf(`ulimit -n %d && exec "$@"`, limit), "--snapshot-entries", "20", "--log-level", "warn")
	p.WaitReady()
	v := &victim{p}
	h := newHonestClient(v)
	h.run(100 * time.Millisecond) // opens its connection
	ctx, end := context.WithCancel(context.Background())
	a := plainAttackers(ctx, 2*limit, v.URL)
	a.start(func(_ *attackers, _ int, c net.Conn) error { return sendAndDiscard(c, smallRequest) })
	defer func() { end(); a.wg.Wait() }()
	poll.Until(t, "the attackers", func() bool { return a.ready.Load() == int64(a.n) })
	open := func() int {
		fds, err := os.ReadDir(fmt.Sprintf("/proc/%d/fd", p.PID()))
		harness.Must(t, err)
		return len(fds)
	}
	poll.Until(t, "the client connections to be in use", func() bool { return open() > limit/3 })
	// During the attack, write more than one segment of the log, and snapshots.
	large := strings.Repeat("x", mib)
	for i := range 70 {
		poll.Until(t, fmt.Sprintf("write %d", i), func() bool {
			a, err := p.Try(http.MethodPut, "/large"+strconv.Itoa(i%3), large)
			if err == nil && a.Status != http.StatusNoContent {
				t.Fatalf("write %d: %d", i, a.Status)
			}
			return err == nil // otherwise this idle connection was closed for a new one: try again
		})
	}
	if got := open(); got > limit*9/10 {
		t.Errorf("%d of %d descriptors are open", got, limit)
	}
	if last := filepath.Base(harness.LastSegment(t, s.DataDir(1))); strings.HasPrefix(last, "0000000000000000-") {
		t.Error("the log has no new segment")
	}
	if snaps, err := filepath.Glob(filepath.Join(s.DataDir(1), "snap/*.snap.db")); err != nil || len(snaps) == 0 ||
		filepath.Base(slices.Max(snaps)) == "0000000000000001.snap.db" {
		t.Errorf("there is no new snapshot: %v, %v", snaps, err)
	}
	end()
	a.wg.Wait()
	p.Get("large0", large)
	log := p.Stderr()
	if strings.Contains(log, "too many open files") || !strings.Contains(log, "fewer client connections") {
		t.Errorf("unexpected log:\n%s", log)
	}
	p.Stop()
}
