//go:build long

package join

import (
	"context"
	"errors"
	"net/http"
	"strings"
	"sync"
	"testing"
	"time"

	"pontoon/internal/base/wait"
	"pontoon/internal/replication/storage"
)

// loseDirectory gives member 1 an empty data directory, and flags that list no other member.
func (c *fakeCluster) loseDirectory() {
	c.cfg.DataDir = c.t.TempDir()
	c.cfg.Cluster = c.cfg.Cluster[:1]
	c.cfg.HasPeerURL = true
}

// call makes member 2 send requests to member 1, as its transport would, until stop is called or the test ends.
func (c *fakeCluster) call() (stop func()) {
	ctx, cancel := context.WithCancel(c.t.Context())
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, c.cfg.PeerURL()+"/raft/stream/message/2", nil)
	must(c.t, err)
	req.Header.Set("X-PeerURLs", c.servers[0].URL)
	var calling sync.WaitGroup
	calling.Go(func() {
		for wait.Sleep(ctx, 10*time.Millisecond) == nil {
			if resp, err := http.DefaultClient.Do(req); err == nil {
				resp.Body.Close()
			}
		}
	})
	stop = func() {
		cancel()
		calling.Wait()
	}
	c.t.Cleanup(stop)
	return stop
}

// A first member that has lost its directory learns of its cluster from the members that call it.
func TestFirstMemberLosesDirectory(t *testing.T) {
	run := func(name string, test func(t *testing.T, c *fakeCluster)) {
		c := newFakeCluster(t, 3) // It changes the global segment size, which a parallel test must not do.
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c.t = t
			c.loseDirectory()
			test(t, c)
		})
	}
	run("it refuses to start", func(t *testing.T, c *fakeCluster) {
		c.call()
		_, err := c.start()
		if !errors.Is(err, storage.ErrRefused) || !strings.Contains(err.Error(), "is empty") {
			t.Errorf("got %v, want a refusal because of the empty directory", err)
		}
	})
	run("it rejoins, and restarts before its first snapshot", func(t *testing.T, c *fakeCluster) {
		c.cfg.Replace = true
		stop := c.call()
		r, err := c.start()
		must(t, err)
		if r.Meta.MemberID != 4 {
			t.Fatalf("started as %+v", r.Meta)
		}
		stop()
		c.maxWaits = 1
		c.onWait = func() { c.call() } // The others call only after the first second.
		r, err = c.start()
		must(t, err)
		if r.Meta.MemberID != 4 || r.Meta.ClusterID != c.table().ClusterID {
			t.Errorf("restarted as %+v", r.Meta)
		}
	})
	run("without callers, it creates a cluster", func(t *testing.T, c *fakeCluster) {
		r, err := c.start()
		must(t, err)
		if len(r.Table().Members) != 1 {
			t.Errorf("started with %+v", r.Table())
		}
	})
	run("without a configured peer URL, it does not listen", func(t *testing.T, c *fakeCluster) {
		c.cfg.HasPeerURL = false
		c.call()
		_, err := c.start()
		must(t, err)
	})
}
