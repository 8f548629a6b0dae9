package swap

import (
	"context"
	"crypto/rand"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"pontoon/internal/testing/poll"
)

const (
	writersPerMember = 2
	writePrefix      = "written/"
)

// writers create keys through all members, whether these are running or not. So if etcd and Pontoon both accepted
// writes, check would find a lost key, or a revision that was used twice.
type writers struct {
	*cluster
	add  func(*member) // starts writing through another member
	stop func()        // waits for the requests in progress; it may be called more than once

	mu struct {
		sync.Mutex
		acknowledged []write // in the order of the responses
	}
}

type write struct {
	key      string
	revision int64
	at       time.Time
}

// write starts the writers, and waits until they have made progress.
func (c *cluster) write() *writers {
	c.Helper()
	var running sync.WaitGroup
	ctx, cancel := context.WithCancel(c.Context())
	w := &writers{cluster: c}
	w.stop = func() {
		cancel()
		running.Wait()
	}
	c.Cleanup(w.stop)
	w.add = func(m *member) {
		for range writersPerMember {
			running.Go(func() { w.writeTo(ctx, m) })
		}
	}
	for _, m := range c.members {
		w.add(m)
	}
	w.waitForProgress()
	return w
}

func (w *writers) writeTo(ctx context.Context, m *member) {
	for pace := time.Tick(20 * time.Millisecond); ctx.Err() == nil; <-pace {
		key := writePrefix + rand.Text()
		attempt, cancel := context.WithTimeout(w.Context(), time.Second)
		resp, err := m.Client.Put(attempt, key, key)
		cancel()
		if err != nil {
			continue // the key may or may not exist
		}
		w.mu.Lock()
		w.mu.acknowledged = append(w.mu.acknowledged, write{key, resp.Header.Revision, time.Now()})
		w.mu.Unlock()
	}
}

// acknowledged returns the writes that have succeeded so far.
func (w *writers) acknowledged() []write {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.mu.acknowledged
}

// waitForProgress waits until the cluster has acknowledged more writes.
func (w *writers) waitForProgress() {
	w.Helper()
	want := len(w.acknowledged()) + 100
	poll.Until(w, "more writes", func() bool { return len(w.acknowledged()) >= want })
}

// finish stops the writers after more writes, and checks the members.
func (w *writers) finish(members ...*member) {
	w.Helper()
	w.waitForProgress()
	w.stop()
	w.check(members...)
}

// check checks that the members have each acknowledged write at its revision, and that revisions have no gaps.
func (w *writers) check(members ...*member) {
	w.Helper()
	writes := w.acknowledged()
	for _, m := range members {
		revisions := m.revisions()
		for _, write := range writes {
			if got := revisions[write.key]; got != write.revision {
				w.Fatalf("%s has %s at revision %d, but it was acknowledged at %d", m.Name, write.key, got, write.revision)
			}
		}
	}
}

// logPause logs the longest time in which no write was acknowledged.
func (w *writers) logPause() {
	w.Helper()
	writes := w.acknowledged()
	var pause time.Duration
	for i := 1; i < len(writes); i++ {
		pause = max(pause, writes[i].at.Sub(writes[i-1].at))
	}
	w.Logf("%d writes were acknowledged; the longest pause was %v", len(writes), pause.Round(time.Millisecond))
}

// revisions returns the revisions of the writers' keys, and checks that they are consecutive.
func (m *member) revisions() map[string]int64 {
	m.cluster.Helper()
	var resp *clientv3.GetResponse
	m.cluster.retry("read from "+m.Name, func(ctx context.Context) (err error) {
		resp, err = m.Client.Get(ctx, writePrefix, clientv3.WithPrefix(),
			clientv3.WithSort(clientv3.SortByModRevision, clientv3.SortAscend))
		return err
	})

	revisions := map[string]int64{}
	for i, e := range resp.Kvs {
		want := resp.Kvs[0].ModRevision + int64(i)
		if e.ModRevision != want || e.Version != 1 || string(e.Value) != string(e.Key) {
			m.cluster.Fatalf("%s has %v; want version 1 at revision %d, with the key as its value", m.Name, e, want)
		}
		revisions[string(e.Key)] = e.ModRevision
	}
	return revisions
}
