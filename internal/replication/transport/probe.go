package transport

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"slices"
	"sync"
	"time"

	"pontoon/internal/base/logging"
	"pontoon/internal/base/wait"
)

// Open connections outlast a wrong firewall rule, DNS record or certificate, so such a mistake stops the cluster only
// when the members restart. A probe finds the mistake earlier. A probe is a request on a new connection, and does not
// affect other connections.
//
// A peer is probed only if it has sent something since the previous round. A peer that is down or frozen sends nothing,
// whereas a running one sends a heartbeat on each stream every 1.7 s. A new stream counts as a successful probe, so a
// peer that keeps restarting is never due for a probe.

// These constants ensure that a fault is reported within 90 s, and that the report clears within 20 s of the repair.
const (
	probeInterval    = 30 * time.Second // since the last new connection to the peer
	probePause       = 4 * time.Second  // between rounds; a failed probe is repeated in each round
	probeTimeout     = 10 * time.Second // for a whole probe
	probeDialTimeout = 5 * time.Second  // longer than dialTimeout, because a snapshot may fill the queues of a slow link
	probeGrace       = 35 * time.Second // in Kubernetes, DNS may return a pod's previous address for 30 s
)

var probeTask = logging.Task{
	Name:    "new peer connections",
	Message: "cannot open new connections to peers, although existing connections still work",
	Hint:    `do not restart any member; see "Members cannot reconnect" in docs/reference/members.md`,
	Grace:   probeGrace,
}

// MonitorConnections runs until ctx ends, and reports running peers to which this member could not reconnect.
func (t *Transport) MonitorConnections(ctx context.Context) {
	for wait.Sleep(ctx, probePause) == nil {
		due := t.duePeers()
		failures := make([]error, len(due))
		var probes sync.WaitGroup
		for i, p := range due {
			probes.Go(func() { failures[i] = t.probe(ctx, p) })
		}
		probes.Wait()
		if ctx.Err() == nil {
			probeTask.Report(t.Log, errors.Join(failures...))
		}
	}
}

// duePeers starts a round, and returns the peers to probe in it, sorted by ID.
func (t *Transport) duePeers() (due []*peer) {
	t.forEachPeer(func(p *peer) {
		isRunning := p.heard.Swap(false)
		age := time.Since(time.Unix(0, p.connectedAt.Load())).Abs() // the clock may have been set back
		if isRunning && age >= probeInterval {
			due = append(due, p)
		}
	})
	slices.SortFunc(due, func(a, b *peer) int { return cmp.Compare(a.id, b.id) })
	return due
}

// probe returns an error unless p responds on a new connection to one of its URLs.
func (t *Transport) probe(ctx context.Context, p *peer) (err error) {
	t.mu.RLock()
	urls := p.urls
	t.mu.RUnlock()
	for _, url := range urls {
		err = t.probeURL(ctx, url, uint64(p.id))
		if err == nil {
			p.connectedAt.Store(time.Now().UnixNano())
			break
		}
	}
	return err
}

func (t *Transport) probeURL(ctx context.Context, url string, id uint64) error {
	ctx, cancel := context.WithTimeout(ctx, probeTimeout)
	defer cancel()
	client := t.Call
	client.dialTimeout = probeDialTimeout
	info, err := client.query(ctx, call{method: http.MethodGet, url: url + InfoPath})
	switch {
	case errors.Is(err, errNoSnapshot):
		return nil // a member has responded, but cannot identify itself yet
	case err != nil:
		return err
	case info.Member != id || info.Members.ClusterID != uint64(t.ClusterID):
		return fmt.Errorf("%s leads to member %d of cluster %016x, not to member %d of this cluster",
			client.withScheme(url), info.Member, info.Members.ClusterID, id)
	}
	return nil
}

// observeStream records that a stream from p has been opened, and returns a body that records when data arrives.
func (p *peer) observeStream(body io.ReadCloser) io.ReadCloser {
	p.connectedAt.Store(time.Now().UnixNano())
	return streamBody{body, p}
}

// streamBody records all data that arrives on a stream, including the heartbeats, which rafthttp does not pass on.
type streamBody struct {
	io.ReadCloser
	peer *peer
}

func (b streamBody) Read(p []byte) (int, error) {
	n, err := b.ReadCloser.Read(p)
	if n > 0 {
		b.peer.heard.Store(true)
	}
	return n, err
}
