package transport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"strings"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.etcd.io/raft/v3/raftpb"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/internal/base/logging"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/secret"
	"pontoon/internal/testing/poll"
)

// probedEnd returns a member of the given cluster that responds to probes.
func probedEnd(t *testing.T, id types.ID, cluster uint64, call PeerClient) *end {
	e := newEndWith(t, id, Config{Call: call, Log: zap.NewNop()})
	table := membership.New("x", []membership.ClusterEntry{{ID: uint64(id), URL: e.url}}, nil)
	table.ClusterID = cluster
	e.node.table.Store(table)
	return e
}

// The monitor runs in virtual time, which stands still while it waits for the real peer.
func TestMonitorConnections(t *testing.T) {
	b := probedEnd(t, 2, 7, PeerClient{})
	synctest.Test(t, func(t *testing.T) {
		core, logs := observer.New(zap.InfoLevel)
		a := &Transport{Config: Config{ClusterID: 7, Log: logging.TrackFailures(zap.New(core))}}
		p := &peer{id: b.ID, urls: []string{b.url}}
		a.mu.peers = map[types.ID]*peer{p.id: p}
		go a.MonitorConnections(t.Context())

		stream := p.observeStream(io.NopCloser(zeros{}))
		running := func() { _, _ = stream.Read(make([]byte, 1)) } // never fails
		silent := func() {}
		restarting := func() {
			stream = p.observeStream(io.NopCloser(zeros{}))
			running()
		}
		for _, step := range []struct {
			name      string
			peer      func() // called every second
			rejecting bool
			seconds   int
			probes    int64 // at most
			reported  bool
			quiet     bool // nothing is reported or logged at any time
		}{
			{"a healthy peer", running, false, 300, 10, false, true},
			{"a peer that is frozen or down", silent, true, 300, 1, false, true},
			{"a peer that keeps restarting", restarting, true, 300, 0, false, true},
			{"an idle peer", running, false, 29, 0, false, true},
			{"an outdated DNS record in Kubernetes", running, true, 33, 9, false, true},
			{"the new record", running, false, 5, 1, false, true},
			{"a firewall", running, true, 90, 20, true, false},
			{"the firewall later", running, true, 300, 75, true, false},
			{"the repair", running, false, 20, 1, false, false},
		} {
			b.port.rejecting.Store(step.rejecting)
			before := b.port.accepted.Load() + b.port.rejected.Load()
			for range step.seconds {
				step.peer()
				time.Sleep(time.Second)
				synctest.Wait()
			}
			if got := strings.Join(logging.Failures(a.Log), "\n"); strings.Contains(got, b.url) != step.reported {
				t.Errorf("%s: the problems are %q; want one that names the peer: %t", step.name, got, step.reported)
			}
			if got := b.port.accepted.Load() + b.port.rejected.Load() - before; got > step.probes {
				t.Errorf("%s: %d new connections, want at most %d", step.name, got, step.probes)
			}
			if got := logs.TakeAll(); step.quiet && len(got) > 0 {
				t.Errorf("%s: the log has the messages %v, want none", step.name, got)
			}
		}
	})
}

// A probe succeeds only if the right member responds, and otherwise names the cause.
func TestProbe(t *testing.T) {
	s := secret.New()
	ours := PeerClient{Identity: secured(t, s)}
	theirs := PeerClient{Identity: secured(t, secret.New())}
	trustsBoth := PeerClient{Identity: secured(t, secret.New()+"\n"+s)}
	right := probedEnd(t, 2, 7, ours).url
	wrong := probedEnd(t, 3, 7, ours).url
	joining := newEndWith(t, 2, Config{Call: ours, Log: zap.NewNop()}).url
	for _, row := range []struct {
		name string
		call PeerClient
		urls []string
		want string
	}{
		{"the right member", ours, []string{right}, "<nil>"},
		{"a member that is waiting for its first snapshot", ours, []string{joining}, "<nil>"},
		{"one of several URLs", ours, []string{unreachableURL[0], right, unreachableURL[0]}, "<nil>"},
		{"a peer that is not in the member table", ours, nil, "<nil>"},
		{"another member", ours, []string{wrong}, membership.WithScheme("https", wrong) + " leads to member 3"},
		{"another cluster", ours, []string{probedEnd(t, 2, 8, ours).url}, "of cluster 0000000000000008"},
		{"another authority", theirs, []string{right}, "different secret"},
		{"a certificate that only this member trusts", trustsBoth, []string{right}, "rejected this member's certificate"},
	} {
		a := &Transport{Config: Config{ClusterID: 7, Call: row.call}}
		// A reset can overtake the peer's TLS alert, and a busy machine can exceed the timeout.
		poll.Until(t, row.name+" to result in "+row.want, func() bool {
			err := a.probe(t.Context(), &peer{id: 2, urls: row.urls})
			t.Logf("%s: the probe returned %v", row.name, err)
			return strings.Contains(fmt.Sprint(err), row.want)
		})
	}
}

// Dropped packets cause different errors, depending on which timer fires first. The report must not alternate between
// these errors, because each change is logged.
func TestDroppedPacketsHaveOneCause(t *testing.T) {
	for _, cause := range []error{
		context.DeadlineExceeded,
		os.ErrDeadlineExceeded,
		os.NewSyscallError("connect", syscall.ETIMEDOUT),
		os.NewSyscallError("connect", syscall.EHOSTUNREACH),
	} {
		err := &url.Error{Op: "Get", Err: &net.OpError{Op: "dial", Addr: &net.TCPAddr{}, Err: cause}}
		if got := connectionError(err); !errors.Is(got, errNoResponse) {
			t.Errorf("for the cause %q, connectionError returned %q, want %q", cause, got, errNoResponse)
		}
	}
}

// A peer counts as running if its streams deliver heartbeats or if it sends messages, but not if it rejects streams.
func TestSignsOfLife(t *testing.T) {
	t.Parallel()
	a := newEnd(t, 1)
	a.AddPeer(2, []string{newEnd(t, 2).url})
	poll.Until(t, "a heartbeat on an idle stream", a.link(2).peer.heard.Load)
	if due := a.duePeers(); len(due) > 0 {
		t.Errorf("member %d is due for a probe right after a new stream, want no probe", due[0].id)
	}

	a.AddPeer(3, unreachableURL)
	l := a.link(3)
	etcd := httptest.NewServer(http.NotFoundHandler())
	defer etcd.Close()
	client := http.Client{Transport: streamDialer{pool: a.Call.newPoolWithoutReuse(), link: l}}
	resp, err := client.Get(etcd.URL)
	if err != nil {
		t.Fatal(err)
	}
	defer resp.Body.Close()
	if n, _ := resp.Body.Read(make([]byte, 1)); n != 1 || l.peer.heard.Load() {
		t.Errorf("after reading %d bytes of a rejection, the peer counts as running; want 1 byte and no sign of life", n)
	}

	err = l.Process(t.Context(), &raftpb.Message{Type: raftpb.MsgHeartbeat.Enum(), From: new(uint64(3))})
	if due := a.duePeers(); err != nil || len(due) != 1 {
		t.Errorf("after a message (%v) from a peer without streams, %d peers are due, want 1", err, len(due))
	}
}
