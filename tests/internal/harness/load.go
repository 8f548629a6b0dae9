package harness

import (
	"context"
	"fmt"
	"math/rand/v2"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"pontoon/client"
	"pontoon/internal/testing/poll"
)

// MaxWriteGap is how long writes may stop when the leader fails. It is generous, for busy machines. The tests log the
// actual time.
const MaxWriteGap = 10 * time.Second

// Progress records when the writes of concurrent clients were acknowledged.
type Progress struct {
	T  *testing.T
	mu struct {
		sync.Mutex
		times []time.Time // ascending
	}
}

// Acknowledge records a write.
func (p *Progress) Acknowledge() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.mu.times = append(p.mu.times, time.Now())
}

// Count returns the number of acknowledged writes.
func (p *Progress) Count() int {
	p.mu.Lock()
	defer p.mu.Unlock()
	return len(p.mu.times)
}

// WaitForWrites waits until n more writes are acknowledged.
func (p *Progress) WaitForWrites(n int) {
	p.T.Helper()
	from := p.Count()
	poll.Until(p.T, fmt.Sprintf("%d more writes", n), func() bool { return p.Count() >= from+n })
}

// LongestGap returns the longest time between two acknowledged writes, the second of which came after since.
func (p *Progress) LongestGap(since time.Time) (worst time.Duration) {
	p.mu.Lock()
	defer p.mu.Unlock()
	for i := 1; i < len(p.mu.times); i++ {
		if p.mu.times[i].After(since) {
			worst = max(worst, p.mu.times[i].Sub(p.mu.times[i-1]))
		}
	}
	return worst
}

// CheckGap logs the LongestGap, and checks that it does not exceed the limit.
func (p *Progress) CheckGap(since time.Time, limit time.Duration) {
	p.T.Helper()
	gap := p.LongestGap(since)
	p.T.Logf("longest gap between writes: %v", gap.Round(time.Millisecond))
	if gap > limit {
		p.T.Errorf("no write for %v, want at most %v", gap, limit)
	}
}

// Load writes unique values to unique keys until it is stopped. Each writer waits for the response, and pauses
// briefly. After any response other than 2xx, it continues with the next member.
type Load struct {
	Progress
	s       *Cluster
	prefix  string // of all its keys
	ctx     context.Context
	cancel  context.CancelFunc
	writers sync.WaitGroup
	mu      struct {
		sync.Mutex
		acked  []string // the keys of acknowledged writes
		failed []string // responses other than 2xx, and errors of package client
	}
}

const (
	loadWriters = 12
	loadPause   = 16 * time.Millisecond
)

// Load starts writers that use these members.
func (s *Cluster) Load(ids ...int) *Load {
	l := &Load{Progress: Progress{T: s.T}, s: s, prefix: fmt.Sprintf("load-%08x-", rand.Uint32())}
	l.ctx, l.cancel = context.WithCancel(context.Background())
	var members []Process
	for _, id := range ids {
		members = append(members, *s.Procs[id])
	}
	for w := range loadWriters {
		at := w
		l.runWriter(w, func(key, value string) (bool, string) {
			a, err := members[at%len(members)].Try(http.MethodPut, "/"+key+"?timeout=20s", value)
			if err == nil && a.Status/100 == 2 {
				return true, ""
			}
			at++
			if err != nil || strings.HasPrefix(a.Body, "No leader") {
				return false, "" // the connection was closed, or a busy machine has an election: try the next member
			}
			return false, fmt.Sprintf("%d %s", a.Status, a.Body)
		})
	}
	s.T.Cleanup(l.Stop)
	return l
}

// AddLibraryWriters starts four more writers. They use package client, which tries other members automatically. The
// secret file is empty for a cluster without TLS.
func (l *Load) AddLibraryWriters(secretFile string) {
	c, err := client.New(client.Options{Endpoints: l.s.ClientURLs(), SecretFile: secretFile})
	Must(l.T, err)
	for w := range 4 {
		l.runWriter(loadWriters+w, func(key, value string) (bool, string) {
			_, err := c.Put(context.Background(), key, []byte(value), nil)
			return err == nil, fmt.Sprint(err)
		})
	}
}

// runWriter writes one key after another. put reports whether a write was acknowledged. If not, it returns the reason,
// which is empty if there was no response.
func (l *Load) runWriter(writer int, put func(key, value string) (ok bool, failure string)) {
	l.writers.Go(func() {
		pace := time.Tick(loadPause)
		for n := 0; l.ctx.Err() == nil; n++ {
			<-pace
			key := fmt.Sprintf("%s%d-%d", l.prefix, writer, n)
			ok, failure := put(key, "value of "+key)
			l.mu.Lock()
			if ok {
				l.mu.acked = append(l.mu.acked, key)
				l.Acknowledge()
			} else if failure != "" {
				l.mu.failed = append(l.mu.failed, failure)
			}
			l.mu.Unlock()
		}
	})
}

// Stop stops the writers, and waits until each has finished its last write.
func (l *Load) Stop() {
	l.cancel()
	l.writers.Wait()
}

// CheckNoFailures stops the load, and checks that no client received an error.
func (l *Load) CheckNoFailures(when string) {
	l.T.Helper()
	l.Stop()
	if n := len(l.mu.failed); n > 0 {
		l.T.Errorf("%s: %d of %d writes failed, such as %s", when, n, n+l.Count(), l.mu.failed[0])
	}
}

// Verify stops the load, and checks that all running members have every acknowledged write, with linearizable reads.
// Each key was written once, so a version above 1 means that a write was applied twice.
func (l *Load) Verify() {
	l.T.Helper()
	l.Stop()
	for _, p := range l.s.Procs {
		if !p.Running() {
			continue
		}
		found := p.Export(l.prefix)
		for _, key := range l.mu.acked {
			if e := found[key]; string(e.Value) != "value of "+key || e.Version != 1 {
				l.T.Fatalf("%s has %d keys after %d acknowledged writes; %s is %q, with version %d",
					p.Name, len(found), l.Count(), key, e.Value, e.Version)
			}
		}
	}
	l.T.Logf("found all %d acknowledged writes", l.Count())
}
