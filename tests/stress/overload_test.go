//go:build long && linux

package stress

import (
	"bufio"
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// These tests attack a real process with malicious or excessive requests. During each attack, an honest client must get
// its responses, and memory must stay below the limit for this attack. When the attack has ended, its connections and
// goroutines must be gone.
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

// attack is a kind of attack, run by many concurrent clients.
type attack struct {
	name         string
	conns        int    // with -overload.full
	bytesPerConn int64  // memory that each connection may cost
	wantStatus   string // a status that at least one attacker must get, unless it is empty
	allow429     bool   // honest clients may get 429
	run          func(a *attackers)
}

// attackers are the clients of one attack. They run until ctx is done.
type attackers struct {
	v     *victim
	n     int
	ctx   context.Context
	wg    sync.WaitGroup
	ready atomic.Int64 // number of attackers that have started
	mu    struct {
		sync.Mutex
		seen map[string]int // number of responses and errors by kind
	}
}

// countResult counts a response or an error.
func (a *attackers) countResult(what string) {
	a.mu.Lock()
	a.mu.seen[what]++
	a.mu.Unlock()
}

// resultCount returns how often countResult was called with what.
func (a *attackers) resultCount(what string) int {
	a.mu.Lock()
	defer a.mu.Unlock()
	return a.mu.seen[what]
}

// each runs f in a loop for every attacker, until the attack ends. f gets a new connection each time, which is closed
// when f returns or the attack ends.
func (a *attackers) each(f func(i int, c net.Conn) error) {
	for i := range a.n {
		a.wg.Go(func() {
			begun := false
			for a.ctx.Err() == nil {
				c, err := (&net.Dialer{}).DialContext(a.ctx, "tcp", harness.Address(a.v.URL))
				if err != nil {
					a.countResult("dial: " + errorKind(err))
				} else {
					stop := context.AfterFunc(a.ctx, func() { c.Close() })
					if !begun {
						begun = true
						a.ready.Add(1)
					}
					if err := f(i, c); err != nil {
						a.countResult(errorKind(err))
					}
					stop()
					c.Close()
				}
				a.pause(2 * a.pace())
			}
		})
	}
}

// pace returns the time between two steps of an attacker. All attackers together take 5,000 steps per second, so that
// the machine has enough time for the victim.
func (a *attackers) pace() time.Duration { return time.Duration(a.n) * time.Second / 5000 }

// errorKind describes an error without addresses, so that similar errors are counted together.
func errorKind(err error) string {
	var no syscall.Errno
	switch {
	case errors.Is(err, net.ErrClosed), errors.Is(err, context.Canceled):
		return "open until the end"
	case errors.As(err, &no):
		return no.Error()
	case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
		return "closed"
	}
	return err.Error()
}

// pause waits for d, or until the attack ends.
func (a *attackers) pause(d time.Duration) {
	select {
	case <-time.After(d):
	case <-a.ctx.Done():
	}
}

// writeSlowly writes s byte by byte, and then repeats the last byte until the attack ends.
func (a *attackers) writeSlowly(c net.Conn, s string) error {
	for i := 0; a.ctx.Err() == nil; i++ {
		if _, err := c.Write([]byte{s[min(i, len(s)-1)]}); err != nil {
			return err
		}
		a.pause(a.pace())
	}
	return nil
}

// countResponse reads one response and counts its status.
func (a *attackers) countResponse(c net.Conn) {
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	if err != nil {
		a.countResult(errorKind(err))
		return
	}
	retry := ""
	if resp.Header.Get("Retry-After") != "" {
		retry = ", Retry-After"
	}
	a.countResult(strconv.Itoa(resp.StatusCode) + retry)
	_, _ = io.CopyN(io.Discard, resp.Body, 1<<20) // only the status matters
	resp.Body.Close()
}

// writeForever writes head, and then repeats piece until there is a response, the attack ends, or maxBytes are written.
func (a *attackers) writeForever(c net.Conn, head, piece string, maxBytes int) error {
	var answered atomic.Bool
	done := make(chan struct{})
	a.wg.Go(func() { a.countResponse(c); answered.Store(true); c.Close(); close(done) })
	wait := a.pace()
	if *overloadFull {
		wait *= 4 // limits the total to 80 MB/s, because attackers and victim share the machine
	}
	n, err := io.WriteString(c, head)
	for n < maxBytes && err == nil && a.ctx.Err() == nil && !answered.Load() {
		var k int
		k, err = io.WriteString(c, piece)
		n += k
		a.pause(wait)
	}
	<-done
	return nil // only the response matters
}

const mib = 1 << 20

func attacks() []attack {
	chunk := func(s string) string { return strconv.FormatInt(int64(len(s)), 16) + "\r\n" + s + "\r\n" }
	large := strings.Repeat("x", 64<<10)
	put := func(path, more string) string {
		return "PUT " + path + " HTTP/1.1\r\nHost: x\r\n" + more + "\r\n"
	}
	return []attack{
		{name: "headers byte by byte", conns: 5000, bytesPerConn: 40 << 10, run: func(a *attackers) {
			a.each(func(i int, c net.Conn) error {
				heads := []string{"GET /k HTTP/1.1\r\nHost: x\r\nUser-Agent: ", "POST /v1/txn HTTP/1.1\r\nX: "}
				return a.writeSlowly(c, heads[i%2])
			})
		}},
		{name: "bodies byte by byte", conns: 5000, bytesPerConn: 60 << 10, run: func(a *attackers) {
			a.each(func(i int, c net.Conn) error {
				heads := []string{
					put("/slow", "Content-Length: 60000\r\n"),
					put("/v1/kv/slow?timeout=60s", "Content-Length: 1000000\r\n"),
					put("/v1/kv/slow", "Transfer-Encoding: chunked\r\n") + "fffff\r\n",
					"POST /v1/txn HTTP/1.1\r\nHost: x\r\nContent-Length: 100000\r\n\r\n",
				}
				if _, err := io.WriteString(c, heads[i%4]); err != nil {
					return err
				}
				return a.writeSlowly(c, " ")
			})
		}},
		{name: "idle", conns: 10000, bytesPerConn: 40 << 10, run: func(a *attackers) {
			a.each(func(i int, c net.Conn) error {
				if i%2 == 0 {
					if _, err := io.WriteString(c, "GET /honest?consistency=stale HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
						return err
					}
				}
				_, err := io.Copy(io.Discard, c)
				return err
			})
		}},
		{name: "bodies of 1 GiB", conns: 640, wantStatus: "413", bytesPerConn: 1 << 20, run: func(a *attackers) {
			const chunked = " HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
			a.each(func(i int, c net.Conn) error {
				switch i % 4 {
				case 0:
					return a.writeForever(c, put("/large", "Content-Length: 1073741824\r\n"), large, 1<<30)
				case 1:
					return a.writeForever(c, put("/v1/kv/large", "Transfer-Encoding: chunked\r\n"), chunk(large), 1<<30)
				case 2: // a line that never ends
					return a.writeForever(c, "POST /v1/kv"+chunked, chunk(large), 1<<30)
				}
				return a.writeForever(c, "POST /v1/txn"+chunked, chunk(large), 1<<30)
			})
		}},
		{name: "headers of 1 MiB", conns: 2000, wantStatus: "431", bytesPerConn: 160 << 10, run: func(a *attackers) {
			a.each(func(i int, c net.Conn) error {
				headers := strings.Repeat("X-"+strconv.Itoa(i)+": "+large[:8000]+"\r\n", 8)
				return a.writeForever(c, "GET /k HTTP/1.1\r\nHost: x\r\n", headers, mib)
			})
		}},
		{name: "too many writes", conns: 5120, bytesPerConn: 100 << 10, wantStatus: "429", allow429: true, run: func(a *attackers) {
			a.each(func(i int, c net.Conn) error {
				r := bufio.NewReader(c)
				for a.ctx.Err() == nil {
					head := put("/flood-"+strconv.Itoa(i%1000), "Content-Length: 1000\r\n")
					if _, err := io.WriteString(c, head+large[:1000]); err != nil {
						return err
					}
					resp, err := http.ReadResponse(r, nil)
					if err != nil {
						return err
					}
					if resp.StatusCode == 429 && resp.Header.Get("Retry-After") == "" {
						a.countResult("429 without Retry-After")
					}
					a.countResult(strconv.Itoa(resp.StatusCode))
					if _, err := io.Copy(io.Discard, resp.Body); err != nil {
						return err
					}
				}
				return nil
			})
		}},
	}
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
	calm := h.run(lasts)
	goroutines := v.Metric("go_goroutines")
	base := v.rss()
	t.Logf("before: p99 %v, %d MiB, %.0f goroutines; --max-in-flight %d", calm, base>>20, goroutines, inFlight)
	for _, x := range attacks() {
		t.Run(x.name, func(t *testing.T) {
			ctx, end := context.WithCancel(context.Background())
			a := &attackers{v: v, n: scale(t, x.conns), ctx: ctx}
			a.mu.seen = map[string]int{}
			defer func() { end(); a.wg.Wait() }()
			v.resetPeak()
			before := v.rss()
			x.run(a)
			poll.Until(t, "all attackers to start", func() bool { return a.ready.Load() >= int64(a.n) })
			h.run(lasts / 3)
			p99 := h.run(lasts)
			failed := 0
			for what, n := range h.errors {
				if failed += n; !x.allow429 || !strings.HasSuffix(what, ": 429") {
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
			maxBytes := int64(a.n)*x.bytesPerConn + 96*mib
			t.Logf("%d attackers: honest p99 %v (before %v, after %v), %d of %d requests failed, %d MiB more (limit %d); %v",
				a.n, p99, calm, after, failed, len(h.latencies), (peak-before)>>20, maxBytes>>20, a.mu.seen)
			// The limit is loose, because attackers and victim share the machine's cores.
			limit := max(20*calm, 4*time.Second)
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
	a := &attackers{v: v, n: 2 * limit, ctx: ctx}
	a.mu.seen = map[string]int{}
	a.each(func(i int, c net.Conn) error {
		if _, err := io.WriteString(c, "GET /honest?consistency=stale HTTP/1.1\r\nHost: x\r\n\r\n"); err != nil {
			return err
		}
		_, err := io.Copy(io.Discard, c)
		return err
	})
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
	for dir, want := range map[string]int{"wal/*-*.wal": 2, "snap/*.snap.db": 2} {
		if files, err := filepath.Glob(filepath.Join(s.DataDir(1), dir)); err != nil || len(files) < want {
			t.Errorf("%s: %v %v", dir, files, err)
		}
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
