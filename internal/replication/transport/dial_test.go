package transport

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"runtime/debug"
	"strings"
	"sync/atomic"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"go.etcd.io/etcd/client/pkg/v3/types"
	"go.uber.org/zap"
	"go.uber.org/zap/zaptest/observer"

	"pontoon/internal/base/logging"
	"pontoon/internal/base/membership"
	"pontoon/internal/base/secret"
	"pontoon/internal/testing/poll"
)

const peerHost = "peer.example"

// testDNS gives the same response for all hosts.
type testDNS struct {
	*resolver
	respond atomic.Value // the argument of set
	lookups atomic.Int64
}

func newTestDNS(addrs ...string) *testDNS {
	d := &testDNS{}
	d.resolver = &resolver{latest: map[string]*lookup{}, lookupHost: func(ctx context.Context, _ string) ([]string, error) {
		d.lookups.Add(1)
		return d.respond.Load().(func(context.Context) ([]string, error))(ctx)
	}}
	d.set(resolvesTo(addrs...))
	return d
}

func (d *testDNS) set(respond func(context.Context) ([]string, error)) { d.respond.Store(respond) }

func resolvesTo(addrs ...string) func(context.Context) ([]string, error) {
	return func(context.Context) ([]string, error) { return addrs, nil }
}

func dnsDown(context.Context) ([]string, error) {
	text := fmt.Sprintf("read udp 10.0.0.1:%d->10.0.0.2:53: read: connection refused", time.Now().Nanosecond())
	return nil, &net.DNSError{Name: peerHost, Server: "10.0.0.2:53", Err: text}
}

const dnsDownText = "the DNS lookup of peer.example failed: connection refused; check the name and the name servers"

func dnsHangs(ctx context.Context) ([]string, error) { <-ctx.Done(); return nil, ctx.Err() }

// newEnd returns a member that uses d.
func (d *testDNS) newEnd(t *testing.T, id types.ID, call PeerClient) *end {
	call.resolver = d.resolver
	e := newEndWith(t, id, Config{Call: call, Log: zap.NewNop()})
	e.node.table.Store(membership.New("x", []membership.ClusterEntry{{ID: uint64(id), URL: e.url}}, nil))
	return e
}

// named returns the URL of e with a host name.
func (e *end) named() string { return strings.Replace(e.url, "127.0.0.1", peerHost, 1) }

// answers reports whether other responds to a request from e.
func (e *end) answers(t *testing.T, other *end) bool {
	var id types.ID
	return e.Get(t.Context(), other.ID, "/own", &id) == nil
}

// link returns the current link to a peer.
func (e *end) link(id types.ID) *link {
	e.mu.RLock()
	defer e.mu.RUnlock()
	return e.mu.peers[id].link
}

// exchange waits until a new message has arrived in each direction.
func exchange(t *testing.T, a, b *end) {
	t.Helper()
	for from, to := range map[*end]*end{a: b, b: a} {
		for len(to.node.received) > 0 {
			<-to.node.received
		}
		poll.Until(t, "a message", func() bool { from.beat(uint64(to.ID)); return len(to.node.received) > 0 })
	}
}

// securityModes returns the ways in which two members can be configured.
func securityModes(t *testing.T) map[string][2]PeerClient {
	s := secret.New()
	return map[string][2]PeerClient{
		"plain":      {},
		"TLS":        {{Identity: secured(t, s)}, {Identity: secured(t, s)}},
		"transition": {{Identity: secured(t, s), Plain: true}, {}},
	}
}

// connectedByName returns two members that know each other by a host name, once all four streams are open.
func connectedByName(t *testing.T, dns *testDNS, calls [2]PeerClient) (a, b *end) {
	t.Helper()
	a, b = dns.newEnd(t, 1, calls[0]), dns.newEnd(t, 2, calls[1])
	core, logs := observer.New(zap.DebugLevel)
	a.Log, b.Log = zap.New(core), zap.New(core)
	a.AddPeer(b.ID, []string{b.named()})
	b.AddPeer(a.ID, []string{a.named()})
	poll.Until(t, "both ends of four streams", func() bool {
		return logs.FilterMessageSnippet("established TCP streaming connection").Len() >= 8
	})
	return a, b
}

// The resolver keeps addresses until a lookup returns others, and only the first lookup delays its callers for long.
func TestResolver(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dns := newTestDNS()
		slow := func(context.Context) ([]string, error) { time.Sleep(5 * time.Second); return []string{"a"}, nil }
		for _, step := range []struct {
			name    string
			after   time.Duration
			respond func(context.Context) ([]string, error)
			mode    lookupMode
			want    string
			took    time.Duration
		}{
			{"the first lookup", 0, slow, reuseLookup, "[a] <nil>", 5 * time.Second},
			{"too soon for another", 0, dnsDown, repeatLookup, "[a] <nil>", 0},
			{"no new connection", time.Hour, dnsDown, reuseLookup, "[a] <nil>", 0},
			{"a failure", 0, dnsDown, repeatLookup, "[a] " + dnsDownText, 0},
			{"new addresses", lookupInterval, resolvesTo("b", "c"), repeatLookup, "[b c] <nil>", 0},
			{"no response", lookupInterval, dnsHangs, repeatLookup, "[b c] <nil>", lookupWait},
			{"still no response", time.Second, dnsDown, repeatLookup, "[b c] <nil>", 0},
			{"after the timeout", lookupTimeout, resolvesTo("d"), repeatLookup, "[d] <nil>", 0},
		} {
			time.Sleep(step.after)
			dns.set(step.respond)
			start := time.Now()
			addrs, err := dns.resolve(t.Context(), peerHost, step.mode)
			if got, took := fmt.Sprint(addrs, err), time.Since(start); got != step.want || took != step.took {
				t.Errorf("%s: %s after %v, want %s after %v", step.name, got, took, step.want, step.took)
			}
		}
	})
}

// Streams, snapshots and requests get new connections while DNS is down.
func TestConnectWhileDNSIsDown(t *testing.T) {
	t.Parallel()
	for name, calls := range securityModes(t) {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			dns := newTestDNS("127.0.0.1")
			a, b := connectedByName(t, dns, calls)
			dns.set(dnsDown)
			poll.Until(t, "a failed lookup", func() bool {
				_, err := dns.resolve(t.Context(), peerHost, repeatLookup)
				return err != nil
			})
			old := a.link(b.ID)
			a.Reconnect(b.ID)
			poll.Until(t, "new connections", func() bool { return a.link(b.ID) != old && !a.ActiveSince(b.ID).IsZero() })
			exchange(t, a, b)
			if err := <-a.sendSnapshot(snapMessage(2, 1)); err != nil {
				t.Errorf("sending a snapshot returned %v, want success", err)
			}

			// A busy machine can exceed the timeout of Get.
			request := call{method: http.MethodGet, url: "/own", timeout: poll.Timeout}
			if err := a.call(t.Context(), b.ID, request, new(types.ID)); err != nil {
				t.Errorf("the first request returned %v, want a response", err)
			}
		})
	}
}

// A member follows a changed address, skips addresses that do not work, and verifies the host name, not the address.
func TestAddressesOfHost(t *testing.T) {
	t.Parallel()
	calls, dns := securityModes(t)["TLS"], newTestDNS("::1")
	a, b := dns.newEnd(t, 1, calls[0]), dns.newEnd(t, 2, calls[1])
	a.AddPeer(b.ID, []string{b.named()})
	if a.answers(t, b) {
		t.Fatal("a response from the wrong address")
	}
	dns.set(resolvesTo("::1", "192.0.2.1", "127.0.0.1")) // the second one is reserved for documentation
	poll.Until(t, "the new address", func() bool { return !a.ActiveSince(b.ID).IsZero() && a.answers(t, b) })
	_, err := a.Call.Query(t.Context(), strings.Replace(b.named(), peerHost, "other.example", 1))
	if !strings.Contains(fmt.Sprint(err), "not other.example") {
		t.Errorf("a certificate for another host: %v", err)
	}
}

// If another process has taken over a peer's address, its responses are not accepted, and its connection is not kept.
func TestAddressOfAnotherMember(t *testing.T) {
	for path, want := range map[string]string{"/own": "a member other than", "/unknown": "421 Misdirected"} {
		a, b := newEnd(t, 1), newEnd(t, 2)
		a.AddPeer(3, []string{b.url})
		var id uint64
		if err := a.Get(t.Context(), 3, path, &id); !strings.Contains(fmt.Sprint(err), want) {
			t.Errorf("%s: %v, want %q", path, err, want)
		}
		b.port.rejecting.Store(true)
		if err := a.Get(t.Context(), 3, path, &id); !errors.Is(err, ErrNoAnswer) {
			t.Errorf("%s: the connection was kept: %v", path, err)
		}
	}
}

// A failed TLS handshake closes its connection. Otherwise, each retry would use up a file descriptor on both members.
func TestFailedHandshakeClosesConnection(t *testing.T) {
	l, err := Listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	defer l.Close()
	var closed atomic.Bool
	go func() {
		conn, err := l.Accept()
		if err != nil {
			return // the test has ended
		}
		defer conn.Close()
		fmt.Fprint(conn, "not TLS")
		_, _ = io.Copy(io.Discard, conn) // a reset also means that the caller has closed the connection
		closed.Store(true)
	}()

	defer debug.SetGCPercent(debug.SetGCPercent(-1)) // the garbage collector would close a leaked connection
	call := PeerClient{Identity: secured(t, secret.New())}
	if _, err := call.dialTLS(t.Context(), "tcp", l.Addr().String()); err == nil {
		t.Fatal("the handshake with a non-TLS peer succeeded, want an error")
	}
	poll.Until(t, "the connection to be closed", closed.Load)
}

// Failed lookups are reported as such, in errors and in the log.
func TestDNSErrorsAreExplained(t *testing.T) {
	dns := newTestDNS()
	dns.set(dnsDown)
	core, logs := observer.New(zap.ErrorLevel)
	e := newEndWith(t, 1, Config{Call: PeerClient{resolver: dns.resolver}, Log: logging.TrackFailures(zap.New(core))})
	const url = "http://" + peerHost + ":1"
	check := func(ctx context.Context, url, want string) {
		t.Helper()
		if _, err := e.Call.Query(ctx, url); !errors.Is(err, ErrNoAnswer) || !strings.HasSuffix(err.Error(), want) {
			t.Errorf("%v, want %q", err, want)
		}
	}
	check(t.Context(), url, url+": "+dnsDownText)
	e.AddPeer(2, []string{url})
	poll.Until(t, "an error in the log", func() bool { return logs.Len() > 0 })
	if all := logs.All(); len(all) != 1 || all[0].ContextMap()["error"] != dnsDownText {
		t.Errorf("the log contains %v", all)
	}
	dns.set(dnsHangs)
	ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
	defer cancel()
	check(ctx, "http://other.example:1", "the DNS lookup of other.example has not completed yet")
}

// A name that is missing while a pod is being recreated is not a problem. A lasting fault is reported until it ends,
// even if the member opens no further connections.
func TestOnlyLastingDNSFaultsAreProblems(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dns := newTestDNS()
		call := PeerClient{resolver: dns.resolver}
		log := logging.TrackFailures(zap.NewNop())
		for _, step := range []struct {
			name     string
			respond  func(context.Context) ([]string, error)
			connects bool
			seconds  int
			problems int
		}{
			{"DNS works", resolvesTo("a"), true, 1, 0},
			{"the name is missing, and that is cached", dnsDown, true, 35, 0},
			{"the name is back", resolvesTo("b"), false, 2, 0},
			{"the next restart", dnsDown, true, 35, 0},
			{"the fault lasts", dnsDown, false, 10, 1},
			{"the fault lasts all night", dnsHangs, false, 8 * 3600, 1},
			{"DNS refuses connections again", dnsDown, false, 35, 1},
			{"the fault has ended", resolvesTo("b"), false, 2, 0},
		} {
			dns.set(step.respond)
			if step.connects {
				_, _ = dns.resolve(t.Context(), peerHost, repeatLookup) // checkLookup reports the result
			}
			for range step.seconds {
				time.Sleep(time.Second)
				call.checkLookup(log, "https://"+peerHost+":12379")
				synctest.Wait()
			}
			if got := logging.Failures(log); len(got) != step.problems {
				t.Errorf("%s: the problems are %q, want %d", step.name, got, step.problems)
			}
		}

		before := dns.lookups.Load()
		time.Sleep(time.Second)
		call.checkLookup(log, "https://"+peerHost+":12379")
		synctest.Wait()
		if n := dns.lookups.Load() - before; n != 0 {
			t.Errorf("an idle member made %d lookups while DNS was working, want none", n)
		}
	})
}

// Connections to a peer that is no longer trusted are closed, even if it accepts no new ones.
func TestFormerSecretLosesConnections(t *testing.T) {
	t.Parallel()
	calls := securityModes(t)["TLS"]
	a, b := connectedByName(t, newTestDNS("127.0.0.1"), calls)
	b.port.rejecting.Store(true)
	old, id := a.link(b.ID), calls[0].Identity
	if err := errors.Join(os.WriteFile(id.SecretFile, []byte(secret.New()), 0o600), id.SetMember(1)); err != nil {
		t.Fatal(err)
	}
	poll.Until(t, "the connections to be closed", old.closed.Load)
}

// A peer is reported as down when its port refuses new streams, and only once until it has accepted a stream again.
func TestDownIsReported(t *testing.T) {
	refused := &net.OpError{Op: "dial", Err: syscall.ECONNREFUSED}
	reset := &net.OpError{Op: "read", Err: syscall.ECONNRESET}
	timeout := &net.OpError{Op: "dial", Err: os.ErrDeadlineExceeded}
	server := httptest.NewServer(http.NotFoundHandler())
	defer server.Close()
	for name, x := range map[string]struct {
		dials    []error // the results of new connections
		requests int     // by rafthttp
		reports  int64
	}{
		"it has never run":          {[]error{refused}, 1, 0},
		"it dies":                   {[]error{nil, refused, refused}, 3, 1},
		"it dies twice":             {[]error{nil, refused, nil, refused}, 4, 2},
		"its port is closed last":   {[]error{nil, reset, refused}, 2, 1},
		"its connections are reset": {[]error{nil, reset, reset, nil}, 3, 0},
		"its machine disappears":    {[]error{nil, timeout}, 2, 0},
	} {
		dial := func(_ context.Context, network, address string) (net.Conn, error) {
			err := x.dials[0]
			x.dials = x.dials[1:]
			if err != nil {
				return nil, err
			}
			return net.Dial(network, address)
		}
		node := &testNode{}
		client := http.Client{Transport: streamDialer{
			pool: pool{&http.Transport{DialContext: dial, DisableKeepAlives: true}},
			link: &link{peer: &peer{id: 2}, node: node},
		}}
		for range x.requests {
			if resp, err := client.Get(server.URL); err == nil {
				resp.Body.Close()
			}
		}
		if got := node.down.Load(); got != x.reports || len(x.dials) > 0 {
			t.Errorf("%s: %d reports, want %d; %d connections were not opened", name, got, x.reports, len(x.dials))
		}
	}
}

// A transport notices by itself that a peer has closed its port and its connections.
func TestClosedPortIsReported(t *testing.T) {
	a, b := newEnd(t, 1), newEnd(t, 2)
	b.AddPeer(1, []string{a.url})
	a.AddPeer(2, []string{b.url})
	// ActiveSince would also count the streams that b has opened, but only a's own streams can detect the failure.
	poll.Until(t, "a stream to b", a.link(2).wasUp.Load)
	if err := b.port.Close(); err != nil {
		t.Fatal(err)
	}
	b.Stop()
	// Unlike a dead process, b may still respond on a connection that it has accepted. That causes a second report.
	poll.Until(t, "a report", func() bool { return a.node.down.Load() > 0 })
}
