package tests

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"math/rand/v2"
	"net/http"
	"net/url"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"pontoon/api"
)

// send sends one request. headers are pairs of names and values.
func (p *process) send(ctx context.Context, method, target, body string, headers ...string) (reply, error) {
	req, err := http.NewRequestWithContext(ctx, method, p.url+target, strings.NewReader(body))
	if err != nil {
		return reply{}, err
	}
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	resp, err := p.client().Do(req)
	if err != nil {
		return reply{}, err
	}
	defer resp.Body.Close()
	b, err := io.ReadAll(resp.Body)
	return reply{resp.StatusCode, resp.Header, string(b)}, err
}

// counter increments a number in the store: it reads the number, writes the next one if the key has not changed, and
// retries failed requests with the same idempotency key.
type counter struct {
	s       *cluster
	id      int
	urls    []string
	added   atomic.Int64
	retries atomic.Int64
}

func (c *counter) run(ctx context.Context) {
	at := 0
	ask := func(method, body string, headers ...string) (reply, bool) {
		for ctx.Err() == nil || method == http.MethodPut { // retry a write until its outcome is known
			p := process{url: c.urls[at%len(c.urls)]}
			limit := 5 * time.Second
			if rand.IntN(8) == 0 {
				limit = time.Duration(rand.IntN(3000)) * time.Microsecond // an impatient client
			}
			try, cancel := context.WithTimeout(context.Background(), limit)
			a, err := p.send(try, method, "/v1/kv/counter", body, headers...)
			cancel()
			if err == nil && a.status < 500 && a.status != http.StatusTooManyRequests {
				return a, true
			}
			c.retries.Add(1)
			at++
		}
		return reply{}, false
	}
	for n := 0; ctx.Err() == nil; {
		now, ok := ask(http.MethodGet, "")
		if !ok {
			return
		}
		value, err := strconv.Atoi(now.body)
		if err != nil {
			c.s.t.Errorf("read the counter: %d %q", now.status, now.body)
			return
		}
		n++
		a, _ := ask(http.MethodPut, strconv.Itoa(value+1), "If-Match", now.header.Get("ETag"),
			"Idempotency-Key", fmt.Sprintf("writer-%d-%d", c.id, n))
		switch a.status {
		case http.StatusNoContent:
			c.added.Add(1)
		case http.StatusPreconditionFailed: // another writer was faster
		default:
			c.s.t.Errorf("write the counter: %d %q", a.status, a.body)
			return
		}
	}
}

// A counter that is updated with If-Match and Idempotency-Key stays exact, although leaders and whole clusters are
// killed, and clients abort requests and retry them.
func TestLongCounter(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	s.start(1, 2, 3)
	s.nodes[1].want(http.StatusCreated, http.MethodPut, "/v1/kv/counter", "0")
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var wg sync.WaitGroup
	var counters []*counter
	for id := range 6 {
		c := &counter{s: s, id: id}
		for i := range 3 {
			c.urls = append(c.urls, s.nodes[(id+i)%3+1].url)
		}
		counters = append(counters, c)
		wg.Go(func() { c.run(ctx) })
	}
	total := func() (added, retries int64) {
		for _, c := range counters {
			added += c.added.Load()
			retries += c.retries.Load()
		}
		return added, retries
	}
	grow := func(n int64) {
		from, _ := total()
		waitFor(t, fmt.Sprintf("%d more additions", n), func() bool { a, _ := total(); return a >= from+n })
	}
	for range 2 {
		grow(30)
		leader := s.leader()
		s.nodes[leader].crash()
		grow(30)
		s.start(leader)
	}
	s.killAll()
	s.start(1, 2, 3)
	grow(30)
	cancel()
	wg.Wait()
	added, retries := total()
	a := s.nodes[2].want(http.StatusOK, http.MethodGet, "/v1/kv/counter", "")
	t.Logf("%d additions acknowledged, the counter is %s, %d requests were retried", added, a.body, retries)
	if a.body != strconv.FormatInt(added, 10) {
		t.Errorf("the counter is %s after %d acknowledged additions", a.body, added)
	}
	if version := a.header.Get("Kv-Version"); version != strconv.FormatInt(added+1, 10) {
		t.Errorf("the counter has version %s after %d additions", version, added)
	}
}

// watchFollower reads a watch. When the connection breaks, it resumes on the next member after the last message.
type watchFollower struct {
	t       *testing.T
	urls    []string
	query   string
	last    int64 // revision of the last message
	changes []api.Change
	resumes int
	seen    atomic.Int64 // last, for other goroutines
}

func (f *watchFollower) run(ctx context.Context) {
	for at := 0; ctx.Err() == nil; at++ {
		f.stream(ctx, f.urls[at%len(f.urls)])
		f.resumes++
		<-time.After(10 * time.Millisecond) // all may be down
	}
}

func (f *watchFollower) stream(ctx context.Context, base string) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, base+"/v1/watch?"+f.query, nil)
	if err != nil {
		f.t.Error(err)
		return
	}
	if f.last > 0 {
		req.Header.Set("Last-Event-ID", strconv.FormatInt(f.last, 10))
	}
	resp, err := (&http.Client{}).Do(req)
	if err != nil {
		return
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return // no leader yet
	}
	lines := bufio.NewScanner(resp.Body)
	lines.Buffer(nil, 16<<20)
	for lines.Scan() {
		var c api.Change
		if err := json.Unmarshal(lines.Bytes(), &c); err != nil {
			return // the connection broke in the middle of a line
		}
		f.last = c.Revision
		f.seen.Store(c.Revision)
		if len(c.Events) > 0 {
			f.changes = append(f.changes, c)
		}
	}
}

// A watch that is resumed on other members when its member is killed misses no event, repeats none, and never splits a
// transaction.
func TestProcessWatch(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	s.start(1, 2, 3)
	first := s.nodes[1].want(http.StatusCreated, http.MethodPut, "/v1/kv/w/start", "0")
	from := first.header.Get("Kv-Revision")
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var wg, readers sync.WaitGroup
	var followers []*watchFollower
	for i := range 3 {
		f := &watchFollower{t: t, query: "prefix=w/&from=" + from}
		for j := range 3 {
			f.urls = append(f.urls, s.nodes[(i+j)%3+1].url)
		}
		followers = append(followers, f)
		readers.Go(func() { f.run(ctx) })
	}
	writing, stop := context.WithCancel(context.Background())
	defer stop()
	var written atomic.Int64
	urls := followers[0].urls
	for id := range 4 {
		wg.Go(func() {
			for n := 0; writing.Err() == nil; n++ {
				<-time.After(loadPause / 2)
				p := process{url: urls[(id+n)%3]}
				txn := fmt.Sprintf(`{"then":[{"put":{"key":"w/a%[1]d","value":"%[2]d"}},`+
					`{"put":{"key":"w/b%[1]d","value":"%[2]d"}}]}`, id, n)
				a, err := p.try(http.MethodPost, "/v1/txn?timeout=2s", txn)
				if err == nil && a.status == http.StatusOK {
					written.Add(1)
				}
			}
		})
	}
	grow := func(n int64) {
		from := written.Load()
		waitFor(t, "more writes", func() bool { return written.Load() >= from+n })
	}
	for range 2 {
		grow(50)
		leader := s.leader()
		s.nodes[leader].crash()
		grow(50)
		s.start(leader)
	}
	s.killAll()
	s.start(1, 2, 3)
	grow(50)
	stop()
	wg.Wait()
	end := s.nodes[3].want(http.StatusCreated, http.MethodPut, "/v1/kv/w/end", "0")
	last, err := strconv.ParseInt(end.header.Get("Kv-Revision"), 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	for _, f := range followers {
		waitFor(t, "the watches to catch up", func() bool { return f.seen.Load() >= last })
	}
	cancel()
	readers.Wait()
	want, err := strconv.ParseInt(from, 10, 64)
	if err != nil {
		t.Fatal(err)
	}
	for i, f := range followers {
		next := want
		for _, c := range f.changes {
			if c.Revision != next {
				t.Fatalf("watch %d: revision %d, want %d", i, c.Revision, next)
			}
			next++
			if n := len(c.Events); n != 2 && c.Revision != want && c.Revision != last {
				t.Fatalf("watch %d: revision %d has %d events, want the 2 of its transaction", i, c.Revision, n)
			}
		}
		if next != last+1 {
			t.Errorf("watch %d ended before revision %d, want it to end after %d", i, next, last)
		}
		t.Logf("watch %d: %d revisions in order, resumed %d times", i, len(f.changes), f.resumes-1)
	}
}

// When the leader freezes and another one takes over, keys with a TTL are deleted neither too early nor much too late.
// The old leader does not change that when it continues.
func TestProcessTTLFrozenLeader(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	s.start(1, 2, 3)
	const ttl = 4 * time.Second
	leader := s.leader()
	other := s.nodes[s.others(leader)[0]]
	// When the request was sent, and when its response arrived. The TTL starts in between.
	var before, after [2]time.Time
	before[0] = time.Now()
	other.want(http.StatusCreated, http.MethodPut, "/v1/kv/before?ttl=4s", "x")
	before[1] = time.Now()
	s.nodes[leader].signal(syscall.SIGSTOP)
	waitFor(t, "a lease on the new leader", func() bool {
		after[0] = time.Now()
		a, err := other.try(http.MethodPut, "/v1/kv/after?ttl=4s&timeout=1s", "x")
		return err == nil && a.status/100 == 2
	})
	after[1] = time.Now()
	poll := time.NewTicker(20 * time.Millisecond)
	defer poll.Stop()
	for time.Since(before[1]) < 2*time.Second {
		<-poll.C
	}
	s.nodes[leader].signal(syscall.SIGCONT)
	checkExpiry := func(key string, written [2]time.Time) {
		for {
			a, err := other.try(http.MethodGet, "/v1/kv/"+key, "")
			early, age := time.Since(written[0]) < ttl, time.Since(written[1])
			switch {
			case err != nil || a.status >= 500:
			case a.status == http.StatusNotFound && early:
				t.Errorf("%s was deleted after %v; its TTL is %v", key, age, ttl)
				return
			case a.status == http.StatusNotFound:
				t.Logf("%s was deleted after %v", key, age.Round(time.Millisecond))
				return
			case age > ttl+maxWriteGap:
				t.Errorf("%s still exists after %v; its TTL is %v", key, age, ttl)
				return
			}
			<-poll.C
		}
	}
	checkExpiry("before", before)
	checkExpiry("after", after)
}

// All pages of a list show the same revision, although they are read from different members while keys change.
func TestProcessPagination(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	s.start(1, 2, 3)
	var lines strings.Builder
	for i := range 300 {
		fmt.Fprintf(&lines, `{"key":"p/%03d","value":"%d"}`+"\n", i, i)
	}
	s.nodes[1].want(http.StatusOK, http.MethodPost, "/v1/kv?atomic=true", lines.String())
	var next string
	var revision int64
	total := 0
	for page := 0; ; page++ {
		p := s.nodes[page%3+1]
		target := "/v1/kv?prefix=p/&limit=70"
		if page > 0 {
			target += "&after=" + url.QueryEscape(next)
		}
		a := p.want(http.StatusOK, http.MethodGet, target, "")
		var l api.List
		if err := json.Unmarshal([]byte(a.body), &l); err != nil {
			t.Fatal(err)
		}
		if page == 0 {
			revision = l.Revision
		}
		if l.Revision != revision || l.Count != 300 {
			t.Fatalf("page %d: revision %d with %d keys, want %d with 300", page, l.Revision, l.Count, revision)
		}
		for _, e := range l.Items {
			if e.Key != fmt.Sprintf("p/%03d", total) || string(e.Value) != strconv.Itoa(total) {
				t.Fatalf("item %d is %q = %q, want key p/%[1]03d with value %[1]d", total, e.Key, e.Value)
			}
			total++
		}
		if next = l.Next; next == "" {
			break
		}
		// These changes between two pages must not be visible.
		s.nodes[2].want(http.StatusNoContent, http.MethodPut, fmt.Sprintf("/v1/kv/p/%03d", 299-page), "changed")
		s.nodes[3].want(http.StatusNoContent, http.MethodDelete, fmt.Sprintf("/v1/kv/p/%03d", 200+page), "")
	}
	if total != 300 {
		t.Errorf("the pages have %d items, want 300", total)
	}
}
