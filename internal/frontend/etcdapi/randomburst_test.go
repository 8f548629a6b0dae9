//go:build long

package etcdapi

import (
	"context"
	"errors"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"pontoon/internal/base/wait"
	"pontoon/internal/testing/poll"
)

// This file contains the last part of each scenario of TestRandomClients. During a burst, the member may refuse all
// other requests, so only watches are checked.

const (
	burstTime      = 4 * time.Second
	bystanders     = 6 // of each kind
	bystanderKey   = "config"
	bulkKey        = "bulk"
	bulkEvents     = 100
	bulkValueBytes = 60_000
	timePerEvent   = 100 * time.Millisecond // of a client that pauses
)

// burst describes concurrent puts on one connection. Together, they need more memory than Memory.Calls has.
type burst struct {
	writers, valueBytes int
	token               string
	hangsAfter          int64 // The sender's machine hangs after this many bytes. Zero means that it never does.
}

// runBurst checks that watches survive another client's burst, whether they began before it or begin during it.
func (s *scenario) runBurst() {
	b := pick(s.rand, burst{writers: 20, valueBytes: 1e6}, burst{writers: 100, valueBytes: 1e5},
		burst{writers: 1000, valueBytes: 5e3})
	b.token = pick(s.rand, "", pick(s.rand, s.tokens...))
	if s.rand.IntN(2) == 0 {
		b.hangsAfter = 4<<20 + s.rand.Int64N(4<<20)
	}
	s.t.Logf("burst: %+v", b)
	ctx, cancel := context.WithTimeout(s.t.Context(), poll.Timeout)
	defer cancel()

	var early, late []*bystander
	for range bystanders {
		early = append(early, s.newBystander())
		late = append(late, s.newBystander())
	}
	for _, w := range early {
		w.begin(ctx)
	}
	time.Sleep(1500 * time.Millisecond) // so that these connections count as idle

	var running sync.WaitGroup
	for _, w := range late {
		delay := time.Duration(s.rand.Int64N(int64(burstTime)))
		running.Go(func() {
			time.Sleep(delay)
			w.begin(ctx)
		})
	}
	s.sendBurst(ctx, b)
	running.Wait()

	s.write(bystanderKey, 1)
	for _, w := range early {
		w.checkNextChange("before")
		if got := w.dials.Load(); got != 1 {
			s.t.Errorf("an idle watcher needed %d connections, want 1", got)
		}
	}
	for _, w := range late {
		w.checkNextChange("during")
	}
}

// sendBurst returns after burstTime. A sender that hangs does so until ctx ends.
func (s *scenario) sendBurst(ctx context.Context, b burst) {
	var sent atomic.Int64
	dial := func(dialing context.Context, addr string) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(dialing, "tcp", addr)
		if err != nil || b.hangsAfter == 0 {
			return conn, err
		}
		return hangingConn{Conn: conn, sent: &sent, limit: b.hangsAfter, resume: ctx.Done()}, nil
	}
	sender := s.dial(s.t, clientv3.Config{Token: b.token, DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)}})

	writing, stop := context.WithTimeout(ctx, burstTime)
	defer stop()
	value := strings.Repeat("v", b.valueBytes)
	var writers sync.WaitGroup
	for range b.writers {
		writers.Go(func() {
			for writing.Err() == nil {
				if _, err := sender.Put(writing, "burst", value); err != nil { // the sender may fail
					wait.Sleep(writing, 50*time.Millisecond)
				}
			}
		})
	}
	writers.Wait()
}

// hangingConn stops sending after a number of bytes, until resume is closed.
type hangingConn struct {
	net.Conn
	sent   *atomic.Int64
	limit  int64
	resume <-chan struct{}
}

func (c hangingConn) Write(p []byte) (int, error) {
	if c.sent.Add(int64(len(p))) > c.limit {
		<-c.resume
	}
	return c.Conn.Write(p)
}

// bystander is etcd's Go client, with one watch.
type bystander struct {
	s      *scenario
	etcd   *clientv3.Client
	dials  atomic.Int64
	events clientv3.WatchChan
	last   clientv3.WatchResponse
}

func (s *scenario) newBystander() *bystander {
	w := &bystander{s: s}
	dial := func(ctx context.Context, addr string) (net.Conn, error) {
		w.dials.Add(1)
		return new(net.Dialer).DialContext(ctx, "tcp", addr)
	}
	w.etcd = s.dial(s.t, clientv3.Config{
		Token:       pick(s.rand, s.tokens...),
		DialOptions: []grpc.DialOption{grpc.WithContextDialer(dial)},
	})
	return w
}

// begin returns when the watch has been created, or has failed.
func (w *bystander) begin(ctx context.Context) {
	w.events = w.etcd.Watch(ctx, bystanderKey, clientv3.WithCreatedNotify())
	w.last = <-w.events
}

func (w *bystander) checkNextChange(began string) {
	if w.last.Created && w.last.Err() == nil {
		w.last = <-w.events
	}
	trimmed := w.dials.Load() > 1 && errors.Is(w.last.Err(), rpctypes.ErrCompacted)
	if len(w.last.Events) != 1 && !trimmed {
		w.s.t.Errorf("a watch that began %s the burst got %d events and the error %v, want the next change",
			began, len(w.last.Events), w.last.Err())
	}
}

// runBulkUpdate checks that workers keep their connections if they process each message before they read the next one.
func (s *scenario) runBulkUpdate() {
	ctx, cancel := context.WithTimeout(s.t.Context(), 2*poll.Timeout)
	defer cancel()
	var workers sync.WaitGroup
	defer workers.Wait()
	count := 8 + s.rand.IntN(8)
	s.t.Logf("bulk update: %d workers", count)
	for range count {
		c := &randomClient{s: s, habit: pauses, token: pick(s.rand, s.tokens...)}
		c.protocol = pick(s.rand, overGRPC, overGRPC, overGRPC, overJSON)
		c.connect(64 << 10)
		next, err := c.open(ctx, randomCall{key: bulkKey}, 0)
		if err == nil {
			_, err = next() // the watch has been created
		}
		if err != nil {
			s.t.Errorf("%v could not start its watch: %v", c, err)
			cancel()
			return
		}
		workers.Go(func() { c.work(next) })
	}
	for range bulkEvents {
		s.write(bulkKey, bulkValueBytes)
	}
}

// work processes the events of a bulk update.
func (c *randomClient) work(next receiver) {
	for done := 0; done < bulkEvents; {
		got, err := next()
		if err != nil {
			c.s.t.Errorf("%v got %v after %d events, want %d events", c, err, done, bulkEvents)
			return
		}
		done += len(got.revisions)
		time.Sleep(time.Duration(len(got.revisions)) * timePerEvent)
	}
}
