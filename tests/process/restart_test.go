package tests

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"pontoon/api"
)

// The steps in raftexample's README work here, with the same requests and flags.
func TestProcessRaftexampleTour(t *testing.T) {
	t.Parallel()
	t.Run("single node", func(t *testing.T) {
		s := newCluster(t, 1, 0)
		s.start(1)
		s.nodes[1].put("my-key", "hello")
		s.nodes[1].get("my-key", "hello")
		if a := s.nodes[1].want(http.StatusNotFound, http.MethodGet, "/no-key", ""); !strings.HasPrefix(a.body, "Failed to GET\n") {
			t.Errorf("GET of a missing key returns %q", a.body)
		}
	})
	t.Run("cluster", func(t *testing.T) {
		s := newCluster(t, 3, 1)
		s.start(1, 2, 3)
		for w := range 3 {
			value := fmt.Sprintf("written to %d", w+1)
			s.nodes[w+1].put("my-key", value)
			for r := range 3 {
				s.nodes[r+1].get("my-key", value)
			}
		}

		s.nodes[2].stop()
		s.nodes[1].put("my-key", "while 2 was down")
		s.nodes[3].get("my-key", "while 2 was down")
		s.start(2)
		s.nodes[2].get("my-key", "while 2 was down")
		waitFor(t, "the value on node 2", func() bool {
			return s.nodes[2].want(http.StatusOK, http.MethodGet, "/my-key?consistency=stale", "").body == "while 2 was down"
		})

		s.nodes[1].want(http.StatusNoContent, http.MethodPost, "/4", s.peers[3])
		s.listed = 4
		s.spawn(4, "--join").ready()
		s.nodes[4].get("my-key", "while 2 was down")
		s.nodes[4].put("from-four", "hello")
		s.nodes[1].get("from-four", "hello")
		waitFor(t, "member 4 to be a voter", func() bool { return s.member(1, 4).Role == api.RoleVoter })
		s.nodes[1].want(http.StatusNoContent, http.MethodPost, "/4", s.peers[3]) // a repeated request succeeds
		s.nodes[1].want(http.StatusConflict, http.MethodPost, "/4", "http://127.0.0.1:1")

		s.nodes[1].want(http.StatusNoContent, http.MethodDelete, "/3", "")
		if code := s.nodes[3].wait(); code != 0 {
			t.Errorf("the removed node: exit code %d, want 0", code)
		}
		if out := s.nodes[3].stderr.String(); !strings.Contains(out, "removed from the cluster") {
			t.Errorf("the removed node does not log why it exits:\n%s", out)
		}
		badStart{code: 1, message: "member 3 was removed from cluster"}.check(t, s.spawn(3))
		if err := os.RemoveAll(s.data(3)); err != nil {
			t.Fatal(err)
		}
		badStart{code: 1, message: "IDs are never reused"}.check(t, s.spawn(3, "--join"))
		delete(s.nodes, 3)
		s.nodes[1].want(http.StatusConflict, http.MethodPost, "/3", s.peers[2])
		s.nodes[2].put("my-key", "three are left")
		s.nodes[4].get("my-key", "three are left")
	})
}

// maxWriteGap is how long writes may stop when the leader fails. It is generous, for busy machines. The tests log the
// actual time.
const maxWriteGap = 10 * time.Second

// Acknowledged writes survive kill -9 of the leader, and of all members together.
func TestProcessKill(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	s.start(1, 2, 3)
	l := s.load(1, 2, 3)
	l.waitForWrites(50)
	for range 3 {
		leader := s.leader()
		at := time.Now()
		s.nodes[leader].crash()
		s.leader()
		l.waitForWrites(100)
		gap := l.longestGap(at)
		t.Logf("leader %d killed: longest gap between writes %v", leader, gap.Round(time.Millisecond))
		if gap > maxWriteGap {
			t.Errorf("no write for %v after the leader was killed, want at most %v", gap, maxWriteGap)
		}
		s.start(leader)
	}
	for range 3 {
		l.waitForWrites(100)
		s.killAll()
		s.start(1, 2, 3)
	}
	l.waitForWrites(100)
	l.stop()
	l.verify()
}

// A planned stop is quick, and the leader first transfers its leadership. Otherwise, writes would stop for an election
// timeout, which is at least 500 ms.
func TestProcessTerm(t *testing.T) {
	const maxStop, maxGap = 2500 * time.Millisecond, 400 * time.Millisecond
	s := newCluster(t, 3, 0)
	s.start(1, 2, 3)
	tryFiveTimes(t, "stop the leader without a gap between writes", func() bool {
		leader := s.leader()
		l := s.load(s.others(leader)...)
		l.waitForWrites(100)
		at := time.Now()
		s.nodes[leader].stop()
		took := time.Since(at)
		l.waitForWrites(200)
		l.stop()
		gap := l.longestGap(at)
		t.Logf("SIGTERM to leader %d: exit after %v, longest gap between writes %v",
			leader, took.Round(time.Millisecond), gap.Round(time.Millisecond))
		s.start(leader)
		l.verify()
		return took <= maxStop && gap <= maxGap
	})
	tryFiveTimes(t, "stop all members together", func() bool {
		l := s.load(1, 2, 3)
		l.waitForWrites(50)
		at := time.Now()
		for _, p := range s.nodes {
			p.signal(syscall.SIGINT)
		}
		for id, p := range s.nodes {
			if code := p.wait(); code != 0 {
				t.Errorf("node %d: exit code %d after SIGINT", id, code)
			}
		}
		took := time.Since(at)
		t.Logf("SIGINT to all: exit after %v", took.Round(time.Millisecond))
		l.stop()
		s.start(1, 2, 3)
		l.verify()
		return took <= maxStop
	})
}

// A member that is stopped first finishes the writes that it has received, even if the leader hangs and another one
// must be elected.
func TestProcessStopFinishesWrites(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	s.start(1, 2, 3)
	tryFiveTimes(t, "finish a write on a member that is stopped", func() bool {
		leader := s.leader()
		stopped := s.others(leader)[0]
		proposals := func() string {
			for line := range strings.Lines(s.nodes[stopped].want(http.StatusOK, http.MethodGet, "/metrics", "").body) {
				if strings.HasPrefix(line, "pontoon_proposals_total ") {
					return line
				}
			}
			t.Fatal("/metrics has no pontoon_proposals_total")
			return ""
		}
		before := proposals()
		s.nodes[leader].signal(syscall.SIGSTOP)
		written := make(chan string, 1)
		go func() {
			a, err := s.nodes[stopped].try(http.MethodPut, "/k?timeout=20s", "v")
			written <- fmt.Sprint(a.status, a.body, err)
		}()
		waitFor(t, "the proposal", func() bool { return proposals() != before })
		s.nodes[stopped].stop()
		s.nodes[leader].signal(syscall.SIGCONT)
		s.start(stopped)
		got := <-written
		t.Log(got)
		return got == fmt.Sprint(http.StatusNoContent, "", nil)
	})
}

// After a leader was frozen, it may not know that there is a new leader. It must not answer linearizable reads with its
// old data.
func TestProcessFrozenLeader(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	s.start(1, 2, 3)
	for round := range 2 {
		old := s.leader()
		key, frozen := fmt.Sprintf("key-%d", round), s.nodes[old]
		frozen.put(key, "before")
		frozen.signal(syscall.SIGSTOP)
		other := s.nodes[s.others(old)[0]]
		waitFor(t, "a write without the frozen leader", func() bool {
			a, err := other.try(http.MethodPut, "/"+key, "after")
			return err == nil && a.status == http.StatusNoContent
		})
		type read struct {
			when string
			reply
			err error
		}
		reads := make(chan read, 16)
		sendRead := func(when string) {
			go func() {
				a, err := frozen.try(http.MethodGet, "/"+key, "")
				reads <- read{when, a, err}
			}()
		}
		n := 0
		for range 4 { // these wait in its sockets when it continues
			sendRead("before SIGCONT")
			n++
		}
		poll := time.NewTicker(5 * time.Millisecond)
		for range 20 {
			<-poll.C
		}
		frozen.signal(syscall.SIGCONT)
		for range 10 {
			sendRead("after SIGCONT")
			n++
			<-poll.C
		}
		poll.Stop()
		served := 0
		for range n {
			r := <-reads
			switch {
			case r.err != nil:
				t.Errorf("read sent %s: %v", r.when, r.err)
			case r.status == http.StatusOK && r.body == "after":
				served++
			case r.status != http.StatusServiceUnavailable && r.status != http.StatusGatewayTimeout:
				t.Errorf("read sent %s: %d %q, want the new value, 503 or 504", r.when, r.status, r.body)
			}
		}
		t.Logf("%d of %d reads on the old leader succeeded", served, n)
		frozen.ready()
	}
}

// Without a quorum, every request still ends in time.
func TestLongQuorumLost(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	s.start(1, 2, 3)
	s.nodes[1].put("my-key", "old")
	leader := s.leader()
	for _, survivor := range []int{leader, s.others(leader)[0]} {
		last := s.nodes[survivor]
		for _, id := range s.others(survivor) {
			s.nodes[id].signal(syscall.SIGKILL)
		}
		for _, id := range s.others(survivor) {
			s.nodes[id].wait()
		}
		checkRefused := func(method, target string, limit time.Duration) {
			t.Helper()
			at := time.Now()
			a, err := last.try(method, target, "new")
			took := time.Since(at)
			if err != nil || a.status != http.StatusServiceUnavailable && a.status != http.StatusGatewayTimeout {
				t.Errorf("%s %s: %d %q %v, want 503 or 504", method, target, a.status, a.body, err)
			}
			if took > limit {
				t.Errorf("%s %s: response after %v, want at most %v", method, target, took, limit)
			}
		}
		checkRefused(http.MethodPut, "/my-key?timeout=200ms", time.Second)
		checkRefused(http.MethodGet, "/my-key?timeout=200ms", time.Second)
		if a := last.want(http.StatusOK, http.MethodGet, "/my-key?consistency=stale", ""); a.body == "" {
			t.Error("a stale read returns no value")
		}
		waitFor(t, "the survivor to notice that there is no leader", func() bool {
			st, err := last.status()
			return err == nil && st.Leader == 0
		})
		checkRefused(http.MethodPut, "/my-key?timeout=200ms", time.Second)
		checkRefused(http.MethodPut, "/my-key", 2*time.Second) // one election timeout, not the default deadline of 5s
		checkRefused(http.MethodGet, "/my-key", 2*time.Second)
		a := last.want(http.StatusServiceUnavailable, http.MethodPut, "/my-key", "new")
		if a.header.Get("Retry-After") == "" {
			t.Error("503 without Retry-After")
		}
		if a, err := last.try(http.MethodGet, "/readyz", ""); err != nil || a.status != http.StatusServiceUnavailable {
			t.Errorf("/readyz without a quorum: %d %v", a.status, err)
		}
		last.want(http.StatusOK, http.MethodGet, "/livez", "")
		s.start(s.others(survivor)...)
		last.ready()
	}
}

// A member that was down too long, and one that is new, receive a snapshot.
func TestProcessSnapshotCatchUp(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 1, "--snapshot-entries", "50", "--catch-up-bytes", "0")
	s.start(1, 2, 3)
	down := s.others(s.leader())[0]
	rest := s.others(down)
	s.nodes[down].crash()
	delete(s.nodes, down)
	large := strings.Repeat("\xff\x00", 1<<19)
	s.nodes[rest[0]].put("large", large)
	l := s.load(rest...)
	l.waitForWrites(400)
	l.stop()
	s.start(down)
	restarted := s.nodes[down]
	restarted.get("large", large)
	if out := restarted.stderr.String(); !strings.Contains(out, "installed a snapshot") {
		t.Errorf("the member caught up without a snapshot:\n%s", out)
	}
	restarted.crash()
	s.start(down)
	s.nodes[down].get("large", large)

	s.nodes[down].want(http.StatusNoContent, http.MethodPost, "/4", s.peers[3])
	s.listed = 4
	s.spawn(4, "--join").ready()
	s.nodes[4].get("large", large)
	l.verify()
	s.nodes[4].crash()
	s.start(4) // a restart needs no --join
	l.verify()
}

// Keys and values can contain any bytes, and the log and snapshots preserve them.
func TestProcessBinary(t *testing.T) {
	t.Parallel()
	values := []string{"\xff\xfe\x00", "", "\x00", "\r\n", strings.Repeat("\xf0\x28\x8c\x28", 1000)}
	keys := []string{
		"%00", "%2F", "%2F%2F", "%FF%FE", "a//b", "..", "a/../b", ".",
		"%C3%A9", "é/ü", "a%20b+c", "%25", "x?timeout=1s",
	}
	s := newCluster(t, 1, 0, "--snapshot-entries", "5")
	s.start(1)
	n := s.nodes[1]
	want := map[string]string{}
	for round := range 3 {
		for i, key := range keys {
			want[key] = values[(i+round)%len(values)]
			n.put(key, want[key])
		}
	}
	n.put("%C3%A9", "the same key in two spellings")
	n.get("é", "the same key in two spellings")
	want["%C3%A9"] = "the same key in two spellings"
	waitFor(t, "a snapshot", func() bool { st, err := n.status(); return err == nil && st.SnapshotIndex > 30 })
	check := func() {
		t.Helper()
		for key, value := range want {
			n.get(key, value)
			if a := n.want(http.StatusOK, http.MethodGet, "/v1/kv/"+key, ""); a.body != value {
				t.Errorf("/v1/kv/%s: %q, want %q", key, a.body, value)
			}
		}
		if st, err := n.status(); err != nil || int(st.Keys) != len(want) {
			t.Errorf("%d keys, want %d (%v)", st.Keys, len(want), err)
		}
	}
	check()
	n.crash()
	s.start(1)
	n = s.nodes[1]
	check()

	// Without the newest snapshot, the member starts from the previous one and the log.
	n.crash()
	snaps, err := filepath.Glob(filepath.Join(s.data(1), "snap", "*.snap.db"))
	if err != nil || len(snaps) < 2 {
		t.Fatalf("snapshots %v, %v; want at least two", snaps, err)
	}
	slices.Sort(snaps)
	if err := os.Remove(snaps[len(snaps)-1]); err != nil {
		t.Fatal(err)
	}
	s.start(1)
	n = s.nodes[1]
	check()
}
