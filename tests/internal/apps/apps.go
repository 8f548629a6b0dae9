// Package apps keeps a cluster in use during a test. Its applications update large objects, send heartbeats, work
// through a job queue, compete for a lock, and keep caches up to date with watches. They use only etcd's client, with
// all endpoints, so the members may be Pontoon, etcd, or both.
//
// The test fails if a request is rejected, if an acknowledged write or a lease is lost, if the lock has two holders, or
// if a cache differs from the store. The applications tolerate an outage of up to poll.Timeout.
//
// They write only in the folders objects, heartbeats, queue and lock under Prefix, and fail the test if another client
// changes their objects, heartbeats or jobs. The test may change all other keys, and the caches follow those, too.
package apps

import (
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/internal/base/wait"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// Prefix is the common prefix of all keys that the applications write.
const Prefix = "apps/"

// pause is the time between the steps of the applications that write small values.
const pause = 500 * time.Millisecond

// Apps is a set of applications. Its methods must be called from the goroutine that runs the test.
type Apps struct {
	// Client is the applications' client, which the test may use as well.
	Client *clientv3.Client

	t        *testing.T
	stopping context.Context // when it ends, the writers finish their current step and return
	stop     context.CancelFunc
	writers  sync.WaitGroup
	watchers sync.WaitGroup
	steps    map[string]*atomic.Int64 // completed steps, by the writer's name

	records   []*record // of all applications
	updaters  [4]updater
	queue     queue
	caches    [2]cache
	compactTo int64 // the store's revision at the latest call of Compact
}

// New connects to a cluster that has none of the applications' keys. Call AddObjects, Start and Finish, in this order.
func New(t *testing.T, endpoints []string) *Apps {
	client, err := clientv3.New(clientConfig(endpoints...))
	harness.Must(t, err)
	a := &Apps{Client: client, t: t, steps: map[string]*atomic.Int64{}}
	a.stopping, a.stop = context.WithCancel(t.Context())
	t.Cleanup(func() {
		a.Client.Close()
		a.writers.Wait()
		a.watchers.Wait()
	})
	return a
}

// Options are the settings of the applications. All of them are required.
type Options struct {
	RewriteEvery time.Duration // time in which each object is updated once, if the cluster is fast enough
	LeaseTTL     time.Duration // of the heartbeats and the lock; a longer outage fails the test
}

// Start starts all applications, and waits until they are working.
func (a *Apps) Start(o Options) {
	a.startCaches()
	a.startUpdaters(o.RewriteEvery)
	a.startQueue()
	a.startHeartbeats(o.LeaseTTL)
	a.startLock(o.LeaseTTL)
	a.WaitForProgress()
}

// startWriter calls step once per interval until Finish, or until it fails. After a delay, it catches up.
func (a *Apps) startWriter(name string, interval time.Duration, step func(context.Context) error) {
	steps := new(atomic.Int64)
	a.steps[name] = steps
	a.writers.Go(func() {
		next := time.Now()
		for a.stopping.Err() == nil {
			if err := step(a.t.Context()); err != nil {
				a.report(name, err)
				return
			}
			steps.Add(1)
			next = next.Add(interval)
			wait.Sleep(a.stopping, time.Until(next))
		}
	})
}

// report fails the test with an application's error, unless the test has ended.
func (a *Apps) report(name string, err error) {
	if a.t.Context().Err() == nil {
		a.t.Errorf("%s %s: %v", time.Now().UTC().Format(time.TimeOnly), name, err)
	}
}

// waitUntil is like poll.Until, but ends the test as soon as it has failed.
func (a *Apps) waitUntil(what string, ok func() bool) {
	poll.Until(a.t, what, func() bool {
		if a.t.Failed() {
			a.t.FailNow()
		}
		return ok()
	})
}

// WaitForProgress waits until each writer has completed another step, and each cache has seen all earlier writes.
func (a *Apps) WaitForProgress() {
	before := map[string]int64{}
	for name, steps := range a.steps {
		before[name] = steps.Load()
	}
	for name, steps := range a.steps {
		a.waitUntil(name+" to make progress", func() bool { return steps.Load() > before[name] })
	}
	a.waitForCaches(a.revision())
}

// Finish stops the writers, and compares the store with the acknowledged writes and with the caches. No other client
// may be writing.
func (a *Apps) Finish() {
	a.stop()
	a.writers.Wait()
	if a.t.Failed() {
		a.t.FailNow()
	}
	harness.Must(a.t, a.queue.drain(a.t.Context()))

	stored, revision, err := list(a.t.Context(), a.Client)
	harness.Must(a.t, err)
	for _, r := range a.records {
		harness.Must(a.t, r.check(stored[r.key]))
	}
	a.waitForCaches(revision)
	for i := range a.caches {
		harness.Must(a.t, a.caches[i].check(stored))
	}
}

// String summarizes the work that the applications have done so far.
func (a *Apps) String() string {
	return fmt.Sprintf("rewrote the data %.1f times, and finished %d jobs; %d watches ended with a compaction",
		a.Rewrites(), a.queue.consumed.Load(), a.CompactedWatches())
}

// revision returns the store's current revision.
func (a *Apps) revision() int64 {
	resp, err := get(a.t.Context(), a.Client, Prefix)
	harness.Must(a.t, err)
	return resp.Header.Revision
}
