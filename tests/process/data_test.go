//go:build long

package process

import (
	"context"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"net/http"
	"net/http/httptest"
	"strconv"
	"sync"
	"syscall"
	"testing"
	"time"

	"pontoon/api"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// killRepeatedly kills the leader twice, and then all members. It restarts them, and waits for n writes after each
// step.
func killRepeatedly(s *harness.Cluster, writes *harness.Progress, n int) {
	for range 2 {
		writes.WaitForWrites(n)
		leader := s.Leader()
		s.Kill(leader)
		writes.WaitForWrites(n)
		s.Start(leader)
	}
	s.KillAll()
	s.Start(1, 2, 3)
	writes.WaitForWrites(n)
}

// increment increments a number in the store until ctx ends. It reads the number, and writes the next one if the key
// has not changed. It retries a failed request on the next member, with the same idempotency key, until the outcome is
// known.
func increment(ctx context.Context, urls []string, id int, added *harness.Progress) {
	at := id
	ask := func(method, body string, headers ...string) harness.Reply {
		for ; added.T.Context().Err() == nil; at++ {
			limit := 5 * time.Second
			if rand.IntN(8) == 0 {
				limit = rand.N(3 * time.Millisecond) // often aborts the request
			}
			try, cancel := context.WithTimeout(context.Background(), limit)
			a, err := (&harness.Process{URL: urls[at%len(urls)]}).Send(try, method, "/v1/kv/counter", body, headers...)
			cancel()
			if err == nil && a.Status < 500 && a.Status != http.StatusTooManyRequests {
				return a
			}
		}
		return harness.Reply{}
	}
	for n := 0; ctx.Err() == nil; n++ {
		now := ask(http.MethodGet, "")
		value, err := strconv.Atoi(now.Body)
		a := ask(http.MethodPut, strconv.Itoa(value+1), "If-Match", now.Header.Get("ETag"),
			"Idempotency-Key", fmt.Sprintf("writer-%d-%d", id, n))
		if err != nil {
			added.T.Errorf("the read of the counter returned %d %q, want a number", now.Status, now.Body)
			return
		}
		if a.Status != http.StatusNoContent && a.Status != http.StatusPreconditionFailed {
			added.T.Errorf("the write of the counter returned %d %q, want 204 or 412", a.Status, a.Body)
			return
		}
		if a.Status == http.StatusNoContent { // otherwise another writer was faster
			added.Acknowledge()
		}
	}
}

// A counter that is updated with If-Match and Idempotency-Key stays exact, although leaders and whole clusters are
// killed, and clients abort requests and retry them.
func TestCounter(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	s.Procs[1].Want(http.StatusCreated, http.MethodPut, "/v1/kv/counter", "0")
	ctx, stop := context.WithCancel(t.Context())
	added := &harness.Progress{T: t}
	var writers sync.WaitGroup
	t.Cleanup(writers.Wait)
	for id := range 6 {
		writers.Go(func() { increment(ctx, s.ClientURLs(), id, added) })
	}
	killRepeatedly(s, added, 30)
	stop()
	writers.Wait()
	a, n := s.Procs[2].Want(http.StatusOK, http.MethodGet, "/v1/kv/counter", ""), added.Count()
	if version := a.Header.Get("Kv-Version"); a.Body != strconv.Itoa(n) || version != strconv.Itoa(n+1) {
		t.Errorf("the counter is %s, with version %s, after %d acknowledged additions", a.Body, version, n)
	}
}

// watchUntilEnd returns the changes of keys under w/ from a revision until the key w/end is written. When the
// connection breaks, it resumes on the next member, after the last message.
func watchUntilEnd(t *testing.T, urls []string, at int, from int64) (changes []api.Change) {
	for last := int64(0); t.Context().Err() == nil; time.Sleep(10 * time.Millisecond) { // all members may be down
		at++
		url := fmt.Sprint(urls[at%len(urls)], "/v1/watch?prefix=w/&from=", from)
		req := httptest.NewRequestWithContext(t.Context(), http.MethodGet, url, nil)
		req.RequestURI = "" // only for servers
		if last > 0 {
			req.Header.Set("Last-Event-ID", fmt.Sprint(last))
		}
		resp, err := http.DefaultClient.Do(req)
		if err != nil {
			continue
		}
		defer resp.Body.Close()
		for lines := json.NewDecoder(resp.Body); resp.StatusCode == http.StatusOK; { // otherwise there is no leader yet
			var c api.Change
			if lines.Decode(&c) != nil {
				break
			}
			last = c.Revision
			if len(c.Events) == 0 {
				continue
			}
			changes = append(changes, c)
			if c.Events[0].Entry.Key == "w/end" {
				return changes
			}
		}
	}
	return changes
}

// A watch that is resumed on other members when its member is killed misses no event, repeats none, and never splits a
// transaction.
func TestProcessWatch(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	mark := func(key string) (revision int64) {
		a := s.Procs[3].Want(http.StatusCreated, http.MethodPut, "/v1/kv/"+key, "0")
		return harness.Decode[int64](t, a.Header.Get("Kv-Revision"))
	}
	first, urls := mark("w/start"), s.ClientURLs()
	watches := make(chan []api.Change, 3)
	for at := range 3 {
		go func() { watches <- watchUntilEnd(t, urls, at, first) }()
	}
	ctx, stop := context.WithCancel(t.Context())
	written := &harness.Progress{T: t}
	var writers sync.WaitGroup
	for id := range 4 {
		writers.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				time.Sleep(8 * time.Millisecond) // limits the rate of writes
				txn := fmt.Sprintf(`{"then":[{"put":{"key":"w/a%[1]d","value":"%[2]d"}},`+
					`{"put":{"key":"w/b%[1]d","value":"%[2]d"}}]}`, id, n)
				if (&harness.Process{URL: urls[(id+n)%3]}).Returns(http.StatusOK, http.MethodPost, "/v1/txn?timeout=2s", txn) {
					written.Acknowledge()
				}
			}
		})
	}
	killRepeatedly(s, written, 50)
	stop()
	writers.Wait()
	last := mark("w/end")
	poll.Until(t, "the watches to catch up", func() bool { return len(watches) == 3 })
	for range 3 {
		for i, c := range <-watches { // the last change is that of w/end
			if want := first + int64(i); c.Revision != want {
				t.Fatalf("revision %d, want %d", c.Revision, want)
			}
			if n := len(c.Events); n != 2 && c.Revision != first && c.Revision != last {
				t.Fatalf("revision %d has %d events, want the 2 of its transaction", c.Revision, n)
			}
		}
	}
}

// When the leader freezes and another one takes over, keys with a TTL are deleted neither too early nor much too late.
// The old leader does not change that when it continues.
func TestProcessTTLFrozenLeader(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	const ttl = 4 * time.Second
	leader := s.Leader()
	other := s.Procs[s.Others(leader)[0]]
	// When the request was sent, and when its response arrived. The TTL starts in between.
	var before, after [2]time.Time
	before[0] = time.Now()
	other.Want(http.StatusCreated, http.MethodPut, "/v1/kv/before?ttl=4s", "x")
	before[1] = time.Now()
	s.Procs[leader].Signal(syscall.SIGSTOP)
	poll.Until(t, "a lease on the new leader", func() bool {
		after[0] = time.Now()
		a, err := other.Try(http.MethodPut, "/v1/kv/after?ttl=4s&timeout=1s", "x")
		return err == nil && a.Status/100 == 2
	})
	after[1] = time.Now()
	time.Sleep(time.Until(before[1].Add(ttl / 2))) // uses up half of the TTL
	s.Procs[leader].Signal(syscall.SIGCONT)
	checkExpiry := func(key string, written [2]time.Time) {
		limit := time.Until(written[1].Add(ttl + harness.MaxWriteGap))
		poll.Within(t, limit, key+" to expire", func() bool {
			return other.Returns(http.StatusNotFound, http.MethodGet, "/v1/kv/"+key, "")
		})
		if age := time.Since(written[0]); age < ttl {
			t.Errorf("%s was deleted after %v; its TTL is %v", key, age, ttl)
		}
	}
	checkExpiry("before", before)
	checkExpiry("after", after)
}
