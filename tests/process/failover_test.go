//go:build long

package process

import (
	"fmt"
	"io"
	"net"
	"net/http"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"pontoon/api"
	"pontoon/internal/replication/transport"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// A planned stop is quick, and the leader first transfers its leadership. Otherwise, writes would stop for an election
// timeout, which is at least 500 ms.
func TestProcessTerm(t *testing.T) {
	const maxStop, maxGap = 2500 * time.Millisecond, 400 * time.Millisecond
	s := harness.StartCluster(t, 3)
	harness.TryFiveTimes(t, "stop the leader without a gap between writes", func() bool {
		leader := s.Leader()
		l := s.Load(s.Others(leader)...)
		l.WaitForWrites(100)
		at := time.Now()
		s.Procs[leader].Stop()
		took := time.Since(at)
		l.WaitForWrites(200)
		l.Stop()
		gap := l.LongestGap(at)
		t.Logf("SIGTERM to leader %d: exit after %v, longest gap between writes %v",
			leader, took.Round(time.Millisecond), gap.Round(time.Millisecond))
		s.Start(leader)
		l.Verify()
		return took <= maxStop && gap <= maxGap
	})
	harness.TryFiveTimes(t, "stop all members together", func() bool {
		l := s.Load(1, 2, 3)
		l.WaitForWrites(50)
		at := time.Now()
		for _, p := range s.Procs {
			p.Signal(syscall.SIGINT)
		}
		for _, p := range s.Procs {
			p.WantExit(0)
		}
		took := time.Since(at)
		t.Logf("SIGINT to all: exit after %v", took.Round(time.Millisecond))
		l.Stop()
		s.Start(1, 2, 3)
		l.Verify()
		return took <= maxStop
	})
}

// A member that is stopped first finishes the writes that it has received, even if the leader hangs and another one
// must be elected.
func TestProcessStopFinishesWrites(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	harness.TryFiveTimes(t, "finish a write on a member that is stopped", func() bool {
		leader := s.Leader()
		stopped := s.Others(leader)[0]
		proposals := func() float64 { return s.Procs[stopped].Metric("pontoon_proposals_total") }
		before := proposals()
		s.Procs[leader].Signal(syscall.SIGSTOP)
		written := make(chan string, 1)
		go func() {
			a, err := s.Procs[stopped].Try(http.MethodPut, "/k?timeout=20s", "v")
			written <- fmt.Sprint(a.Status, a.Body, err)
		}()
		poll.Until(t, "the proposal", func() bool { return proposals() != before })
		s.Procs[stopped].Stop()
		s.Procs[leader].Signal(syscall.SIGCONT)
		s.Start(stopped)
		got := <-written
		t.Log(got)
		return got == fmt.Sprint(http.StatusNoContent, "", nil)
	})
}

// After a leader was frozen, it may not know that there is a new leader. It must not answer linearizable reads with its
// old data.
func TestProcessFrozenLeader(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	for round := range 2 {
		old := s.Leader()
		key, frozen := fmt.Sprintf("key-%d", round), s.Procs[old]
		frozen.Put(key, "before")
		frozen.Signal(syscall.SIGSTOP)
		other := s.Procs[s.Others(old)[0]]
		other.WaitForStatus(http.StatusNoContent, http.MethodPut, "/"+key, "after")
		var reads sync.WaitGroup
		read := func(when string) {
			a, err := frozen.Try(http.MethodGet, "/"+key, "")
			refused := a.Status == http.StatusServiceUnavailable || a.Status == http.StatusGatewayTimeout
			current := a.Status == http.StatusOK && a.Body == "after"
			if err != nil || (!refused && !current) {
				t.Errorf("read sent %s: %d %q %v, want the new value, 503 or 504", when, a.Status, a.Body, err)
			}
		}
		for range 4 { // these wait in its sockets when it continues
			reads.Go(func() { read("before SIGCONT") })
			time.Sleep(25 * time.Millisecond) // spreads the reads over time
		}
		frozen.Signal(syscall.SIGCONT)
		for range 10 {
			reads.Go(func() { read("after SIGCONT") })
			time.Sleep(5 * time.Millisecond) // spreads the reads over time
		}
		reads.Wait()
		frozen.WaitReady()
	}
}

// forward passes the connections that it accepts at one address to another. If the listener is closed, those that are
// open keep working.
func forward(t *testing.T, from, to string) net.Listener {
	l, err := net.Listen("tcp", from)
	harness.Must(t, err)
	t.Cleanup(func() { l.Close() })
	pipe := func(dst, src net.Conn) {
		_, _ = io.Copy(dst, src) // ends when either side closes its connection
		dst.Close()
	}
	go func() {
		for in, err := l.Accept(); err == nil; in, err = l.Accept() {
			out, err := net.Dial("tcp", to)
			if err != nil {
				in.Close()
				continue
			}
			go pipe(in, out)
			go pipe(out, in)
		}
	}()
	return l
}

// Elections and leadership transfers need only the connections that are open. Members keep those to a peer that is
// frozen for longer than they wait for a response.
func TestProcessNewConnectionsFail(t *testing.T) {
	t.Parallel()
	for _, signal := range []syscall.Signal{syscall.SIGKILL, syscall.SIGTERM} {
		t.Run(signal.String(), func(t *testing.T) {
			t.Parallel()
			s := harness.NewCluster(t, 3, "--log-level", "debug")
			root := s.RootToken(s.NewSecret())
			s.SetClient(harness.WithToken(s.HTTP, root))
			var ports []net.Listener
			for _, id := range s.IDs() {
				hidden := "127.0.0.1:" + harness.FreePort(t)
				ports = append(ports, forward(t, harness.Address(s.Peer(id)), hidden))
				s.Spawn(id, "--listen-peer", hidden)
			}
			s.WaitReady(s.IDs()...)
			for _, p := range s.Procs {
				poll.Until(t, "two streams to and from each peer", func() bool {
					return strings.Count(p.Stderr(), "established TCP streaming connection") >= 8
				})
			}
			for _, l := range ports {
				l.Close()
			}
			frozen := s.Procs[s.Others(s.Leader())[0]]
			frozen.Signal(syscall.SIGSTOP)
			time.Sleep(transport.PeerTimeout + 3*time.Second) // the duration of the fault
			frozen.Signal(syscall.SIGCONT)
			s.WaitReady(s.IDs()...)
			leader := s.Leader()
			s.Procs[leader].Signal(signal)
			s.Procs[leader].Wait()
			waiting := s.Others(leader)
			poll.Until(t, "a new leader", func() bool { return slices.Contains(waiting, s.CommonLeader(waiting)) })
			s.WaitReady(waiting...)
			if signal == syscall.SIGTERM {
				s.Procs[s.Leader()].WantLog(fmt.Sprint("received MsgTimeoutNow from ", leader))
			}
		})
	}
}

// Without a quorum, every request still ends in time.
func TestQuorumLost(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	s.Procs[1].Put("my-key", "old")
	leader := s.Leader()
	for _, survivor := range []int{leader, s.Others(leader)[0]} {
		last := s.Procs[survivor]
		s.Kill(s.Others(survivor)...)
		checkRefused := func(method, target string, limit time.Duration) {
			t.Helper()
			at := time.Now()
			a, err := last.Try(method, target, "new")
			took := time.Since(at)
			refused := a.Status == http.StatusServiceUnavailable || a.Status == http.StatusGatewayTimeout
			if err != nil || !refused {
				t.Errorf("%s %s: %d %q %v, want 503 or 504", method, target, a.Status, a.Body, err)
			}
			if took > limit {
				t.Errorf("%s %s: response after %v, want at most %v", method, target, took, limit)
			}
		}
		checkRefused(http.MethodPut, "/my-key?timeout=200ms", time.Second)
		checkRefused(http.MethodGet, "/my-key?timeout=200ms", time.Second)
		if a := last.Want(http.StatusOK, http.MethodGet, "/my-key?consistency=stale", ""); a.Body == "" {
			t.Error("a stale read returns no value")
		}
		poll.Until(t, "the survivor to notice that there is no leader", func() bool { return last.Status().Leader == 0 })
		checkRefused(http.MethodPut, "/my-key?timeout=200ms", time.Second)
		checkRefused(http.MethodPut, "/my-key", 2*time.Second) // one election timeout, not the default deadline of 5s
		checkRefused(http.MethodGet, "/my-key", 2*time.Second)
		a := last.Want(http.StatusServiceUnavailable, http.MethodPut, "/my-key", "new")
		if a.Header.Get("Retry-After") == "" {
			t.Error("503 without Retry-After")
		}
		last.Want(http.StatusServiceUnavailable, http.MethodGet, "/readyz", "")
		last.Want(http.StatusOK, http.MethodGet, "/livez", "")
		s.Start(s.Others(survivor)...)
		last.WaitReady()
	}
}

// The leader can be removed under load, and a cluster can shrink until it has a member that was not in the initial
// --cluster.
func TestRemoveLeader(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	s.Join(1)
	poll.Until(t, "member 4 to be a voter", func() bool { return s.MemberEntry(1, 4).Role == api.RoleVoter })
	for range 2 {
		leader := s.Leader()
		rest := s.Others(leader)
		l := s.Load(rest...)
		l.WaitForWrites(50)
		at := time.Now()
		s.Procs[rest[0]].Want(http.StatusNoContent, http.MethodDelete, fmt.Sprintf("/%d", leader), "")
		s.Procs[leader].WantExit(0)
		delete(s.Procs, leader)
		l.WaitForWrites(200)
		l.CheckGap(at, harness.MaxWriteGap)
		l.Verify()
	}
	left := s.Others(0)
	s.KillAll()
	for _, id := range left {
		s.Listed = 3
		if id == 4 {
			s.Listed = 4
		}
		s.Spawn(id)
	}
	s.WaitReady(left...)
	s.Procs[left[0]].Put("my-key", "two are left")
	s.Procs[left[1]].Get("my-key", "two are left")
}

// A leader that hangs can be removed through a follower, when there is a new leader. The metrics no longer contain the
// removed member, and the leader logs a warning when one more failure would stop all writes.
func TestProcessRemoveFrozenLeader(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 4)
	frozen := s.Leader()
	s.Procs[frozen].Signal(syscall.SIGSTOP)
	asked := s.Procs[s.Others(frozen)[0]]
	asked.Want(http.StatusNoContent, http.MethodDelete, fmt.Sprintf("/%d?timeout=30s", frozen), "")
	m := asked.Want(http.StatusOK, http.MethodGet, "/metrics", "").Body
	if !strings.Contains(m, "\npontoon_voters 3\n") || strings.Contains(m, fmt.Sprintf(`Remote="%d"`, frozen)) {
		t.Errorf("metrics after the removal of member %d:\n%s", frozen, m)
	}
	s.Procs[frozen].Kill()
	delete(s.Procs, frozen)
	leader := s.Leader()
	s.Procs[s.Others(leader)[0]].Kill()
	s.Procs[leader].WaitForLog("one more failure will stop all writes")
}

// To rafthttp, the statuses 403 and 410 mean that this member was removed. If a proxy, or another program at a peer's
// port, returns them, the member must not exit: its data directory would be marked as removed, and could not be used
// again.
func TestProcessForbiddenIsNotRemoved(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	s.Procs[3].Stop()
	delete(s.Procs, 3)
	l, err := net.Listen("tcp", harness.Address(s.Peer(3)))
	harness.Must(t, err)
	var responses atomic.Int32
	srv := &http.Server{Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		n := responses.Add(1)
		http.Error(w, "no", []int{http.StatusForbidden, http.StatusGone}[n%2])
	})}
	go func() { _ = srv.Serve(l) }()
	defer srv.Close()
	poll.Until(t, "40 such responses", func() bool { return responses.Load() > 40 })
	for id, p := range s.Procs {
		if !p.Running() {
			t.Fatalf("member %d has exited", id)
		}
	}
	s.Procs[1].Put("my-key", "here")
}

// If the leader's process dies, the others do not wait for their election timeout, which is at least 2.9 s here.
func TestProcessFastFailover(t *testing.T) {
	t.Parallel()
	for _, secure := range []bool{false, true} {
		t.Run(fmt.Sprint("TLS=", secure), func(t *testing.T) {
			t.Parallel()
			s := harness.NewCluster(t, 3, "--election-ticks", "30")
			if secure {
				token := s.RootToken(s.NewSecret())
				s.SetClient(harness.WithToken(s.HTTP, token))
			}
			s.Start(1, 2, 3)
			harness.TryFiveTimes(t, "replace a killed leader early", func() bool {
				leader := s.Leader()
				l := s.Load(s.Others(leader)...)
				l.WaitForWrites(100)
				at := time.Now()
				s.Kill(leader)
				l.WaitForWrites(100)
				l.Stop()
				gap := l.LongestGap(at)
				t.Logf("writes paused for %v", gap.Round(time.Millisecond))
				s.Start(leader)
				l.Verify()
				return gap < 2*time.Second
			})
		})
	}
}

// While a member is down, a healthy one is removed only with --force, even if the quorum would allow it.
func TestProcessRemoveWhileMemberIsDown(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 5)
	leader := s.Leader()
	others := s.Others(leader)
	asked, healthy := others[0], others[1]
	c := commandLine{s, []string{"PONTOON_ENDPOINTS=" + s.ClientURL(asked)}}
	named := func(id int) string { return fmt.Sprintf("member %d (%s)", id, s.Peer(id)) }
	remove := func(id int, flags ...string) {
		t.Helper()
		p := c.begin(append([]string{"members", "remove", s.Peer(id)}, flags...)...)
		if code := p.Wait(); code != 0 || p.Stdout() != "removed "+named(id)+"\n" {
			t.Fatalf("remove member %d: exit code %d, %q, %s", id, code, p.Stdout(), p.Stderr())
		}
	}

	s.Kill(leader)
	c.begin("members", "remove", fmt.Sprint(healthy)).WantFailure(1, "is down: "+named(leader))
	remove(healthy, "--force")
	s.Procs[healthy].WantExit(0)
	remove(leader)
	remove(others[2])
}
