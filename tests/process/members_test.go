package tests

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"pontoon/api"
)

// A member that has moved to another address still knows it after a restart of the whole cluster, when it cannot ask
// the others.
func TestProcessMove(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 3)
	s.start(1, 2, 3)
	s.nodes[1].put("my-key", "hello")
	for id := 1; id <= 3; id++ {
		moved := s.peers[id+2]
		at := s.nodes[s.others(id)[0]]
		s.nodes[id].stop()
		waitFor(t, "the new address to be accepted", func() bool {
			a, err := at.try(http.MethodPut, fmt.Sprintf("/v1/members/%d", id), fmt.Sprintf(`{"peer_url":%q}`, moved))
			return err == nil && a.status == http.StatusNoContent
		})
		s.peers[id-1] = moved
		s.start(id)
		s.nodes[id].get("my-key", "hello")
	}
	s.killAll()
	s.start(1, 2, 3)
	s.nodes[2].get("my-key", "hello")
}

// All members get new addresses while none is running, so the cluster could not be updated before. Some members get
// addresses that others had.
func TestLongAllMove(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 1)
	s.start(1, 2, 3)
	s.nodes[1].put("my-key", "hello")
	s.killAll()
	free := s.peers[0]
	copy(s.peers, s.peers[1:])
	badStart{1, "--moved"}.check(t, s.spawn(1))
	for id := 1; id <= 3; id++ {
		s.spawn(id, "--moved")
	}
	for id := 1; id <= 3; id++ {
		s.nodes[id].ready()
		s.nodes[id].get("my-key", "hello")
		waitFor(t, "the new address in the member table", func() bool {
			return slices.Equal(s.member(1, id).PeerURLs, s.peers[id-1:id])
		})
	}
	for id := 1; id <= 3; id++ {
		s.waitForPeers(id, 2) // at their current addresses
	}
	s.peers[3], s.listed = free, 4
	s.nodes[1].want(http.StatusNoContent, http.MethodPost, "/4", free)
	s.spawn(4, "--join").ready()
	s.killAll()
	s.start(1, 2, 3, 4)
	s.nodes[2].get("my-key", "hello")
}

// Three of four members lose their data and create a new cluster. The fourth has data of the old cluster, and the
// longer log. It must not join the new one, and logs what to do.
func TestLongOldData(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 1)
	create := func() {
		s.listed = 3
		s.start(1, 2, 3)
		s.nodes[1].want(http.StatusNoContent, http.MethodPost, "/4", s.peers[3])
		s.listed = 4
	}
	create()
	s.spawn(4, "--join").ready()
	for i := range 200 {
		s.nodes[4].put(fmt.Sprint("old-", i), "before")
	}
	s.killAll()
	for id := 1; id <= 3; id++ {
		s.deleteData(id)
	}
	create()
	badStart{1, "choose another --data-dir"}.check(t, s.spawn(4, "--join"))
	old := s.spawn(4)
	waitFor(t, "a message about the other cluster", func() bool {
		return strings.Contains(s.nodes[1].stderr.String(), "a peer of another cluster")
	})
	for id := 1; id <= 3; id++ {
		s.nodes[id].put("my-key", fmt.Sprint(id))
	}
	old.want(http.StatusServiceUnavailable, http.MethodGet, "/old-7", "")
	s.nodes[2].want(http.StatusNotFound, http.MethodGet, "/old-7", "")
	old.crash()
	s.deleteData(4)
	s.spawn(4, "--join").ready()
	s.nodes[4].get("my-key", "3")
}

// deleteData deletes the data of a member that is not running.
func (s *cluster) deleteData(id int) {
	s.t.Helper()
	if err := os.RemoveAll(s.data(id)); err != nil {
		s.t.Fatal(err)
	}
}

// Three members are added to --cluster of a cluster of two, and they start first. They do not create another cluster,
// and log how to add them to the existing one.
func TestLongLongerList(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 2, 3)
	s.start(1, 2)
	s.nodes[1].put("my-key", "hello")
	s.killAll()
	s.listed = 5
	for id := 3; id <= 5; id++ {
		p := s.spawn(id)
		waitFor(t, "a new member to log what it is waiting for", func() bool {
			return strings.Contains(p.stderr.String(), "no response from "+s.peers[0])
		})
	}
	s.start(1, 2)
	for id := 3; id <= 5; id++ {
		command := fmt.Sprint("pontoon members add --id ", id, " ", s.peers[id-1], " --endpoints http://127.0.0.1:")
		for _, at := range []int{1, id} {
			waitFor(t, fmt.Sprintf("member %d to log how to add member %d", at, id), func() bool {
				return strings.Contains(s.nodes[at].stderr.String(), command)
			})
		}
		s.nodes[id].want(http.StatusServiceUnavailable, http.MethodGet, "/my-key", "")
	}
	s.nodes[2].get("my-key", "hello")
	s.nodes[1].want(http.StatusNoContent, http.MethodPost, "/3", s.peers[2])
	s.nodes[3].ready() // without --join or a restart
	s.nodes[3].get("my-key", "hello")
}

// The majority is permanently lost, and the last member forms a new cluster. If the old members are started after all,
// they exit and change nothing. New members can join.
func TestLongRecover(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 1)
	s.start(1, 2, 3)
	for i := range 20 {
		s.nodes[1].put(fmt.Sprint("key-", i), "before")
	}
	recoverMember := func(id int) *process {
		return launch(t, s.dir, nil, "recover", "--data-dir", s.data(id), "--id", fmt.Sprint(id))
	}
	s.nodes[3].crash()
	badStart{1, "in use by process"}.check(t, recoverMember(1))
	s.nodes[1].crash()
	delete(s.nodes, 1)
	s.start(3)
	badStart{1, "members [1 2 3] form a majority"}.check(t, recoverMember(1))
	s.killAll()
	wrongID := launch(t, s.dir, nil, "recover", "--data-dir", s.data(1), "--id", "2")
	badStart{1, "belongs to member 1"}.check(t, wrongID)
	badStart{2, "data-dir"}.check(t, launch(t, s.dir, nil, "recover"))
	p := recoverMember(1)
	indexes := regexp.MustCompile(`commit index was \d+ and its log ends at \d+`)
	if code := p.wait(); code != 0 || !indexes.MatchString(p.stdout.String()) {
		t.Fatalf("exit code %d: %s", code, p.stdout.String())
	}
	s.start(1)
	s.nodes[1].put("my-key", "after")
	for id := 2; id <= 3; id++ {
		s.spawn(id)
	}
	for id := 2; id <= 3; id++ {
		if code := s.nodes[id].wait(); code != 0 || !strings.Contains(s.nodes[id].stderr.String(), "continues as") {
			t.Errorf("member %d: exit code %d", id, code)
		}
		badStart{1, "IDs are never reused"}.check(t, s.spawn(id))
	}
	s.listed = 4
	s.nodes[1].want(http.StatusNoContent, http.MethodPost, "/4", s.peers[3])
	s.spawn(4, "--join").ready()
	s.nodes[4].get("my-key", "after")
	for i := range 20 {
		s.nodes[4].get(fmt.Sprint("key-", i), "before")
	}
}

// waitForPeers waits until a member is connected to this many others.
func (s *cluster) waitForPeers(id, others int) {
	s.t.Helper()
	waitFor(s.t, fmt.Sprintf("member %d to connect to %d others", id, others), func() bool {
		st, err := s.nodes[id].status()
		active := 0
		for _, peer := range st.Peers {
			if peer.Active {
				active++
			}
		}
		return err == nil && active == others
	})
}

// A single node uses its new address without --moved.
func TestProcessMoveSingleNode(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 1, 1)
	s.start(1)
	s.nodes[1].put("my-key", "hello")
	s.killAll()
	s.peers[0] = s.peers[1]
	s.start(1)
	s.nodes[1].get("my-key", "hello")
	waitFor(t, "the new address in the member table", func() bool {
		return slices.Equal(s.member(1, 1).PeerURLs, s.peers[:1])
	})
}

// A member that has lost its data no longer knows how it voted and what it acknowledged, so it must not use its old ID
// (Ongaro's raft thesis, section 3.8). It can be detected, because a new member starts as a learner, while this one is
// a voter.
func TestProcessWipedVoter(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	s.start(1, 2, 3)
	s.nodes[1].put("my-key", "hello")
	id := s.others(s.leader())[0]
	s.nodes[id].crash()
	s.deleteData(id)
	p := s.spawn(id, "--join", "--join-timeout", "3s")
	waitFor(t, "the member to exit or join", func() bool {
		return !p.running() || strings.Contains(p.stderr.String(), "serves clients")
	})
	if p.running() {
		t.Fatal("a voter without data has joined")
	}
	badStart{1, fmt.Sprintf("member %d", id)}.check(t, p)
}

// The same without --join. This member could otherwise create a new cluster, and vote again.
func TestProcessWipedInitialMember(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	s.start(1, 2, 3)
	id := s.others(s.leader())[0]
	s.nodes[id].crash()
	s.deleteData(id)
	badStart{1, "if the data is lost"}.check(t, s.spawn(id))
}

// The leader can be removed under load, and a cluster can shrink until it has a member that was not in the initial
// --cluster.
func TestLongRemoveLeader(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 1)
	s.start(1, 2, 3)
	s.nodes[1].want(http.StatusNoContent, http.MethodPost, "/4", s.peers[3])
	s.listed = 4
	s.spawn(4, "--join").ready()
	waitFor(t, "member 4 to be a voter", func() bool { return s.member(1, 4).Role == api.RoleVoter })
	for range 2 {
		leader := s.leader()
		rest := s.others(leader)
		l := s.load(rest...)
		l.waitForWrites(50)
		at := time.Now()
		s.nodes[rest[0]].want(http.StatusNoContent, http.MethodDelete, fmt.Sprintf("/%d", leader), "")
		if code := s.nodes[leader].wait(); code != 0 {
			t.Errorf("removed leader: exit code %d", code)
		}
		delete(s.nodes, leader)
		l.waitForWrites(200)
		l.stop()
		gap := l.longestGap(at)
		t.Logf("removed leader %d: longest gap between writes %v", leader, gap.Round(time.Millisecond))
		if gap > maxWriteGap {
			t.Errorf("no write for %v after the leader was removed", gap)
		}
		l.verify()
	}
	left := s.others(0)
	s.killAll()
	for _, id := range left {
		if s.listed = 3; id == 4 {
			s.listed = 4
		}
		s.spawn(id)
	}
	for _, id := range left {
		s.nodes[id].ready()
	}
	s.nodes[left[0]].put("my-key", "two are left")
	s.nodes[left[1]].get("my-key", "two are left")
}

// A leader that hangs can be removed through a follower, when there is a new leader. The metrics no longer contain the
// removed member, and the leader logs a warning when one more failure would stop all writes.
func TestProcessRemoveFrozenLeader(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 4, 0)
	s.start(1, 2, 3, 4)
	frozen := s.leader()
	s.nodes[frozen].signal(syscall.SIGSTOP)
	asked := s.nodes[s.others(frozen)[0]]
	asked.want(http.StatusNoContent, http.MethodDelete, fmt.Sprintf("/%d?timeout=30s", frozen), "")
	m := asked.want(http.StatusOK, http.MethodGet, "/metrics", "").body
	if !strings.Contains(m, "\npontoon_voters 3\n") || strings.Contains(m, fmt.Sprintf(`Remote="%d"`, frozen)) {
		t.Errorf("metrics after the removal of member %d:\n%s", frozen, m)
	}
	s.nodes[frozen].crash()
	delete(s.nodes, frozen)
	leader := s.leader()
	s.nodes[s.others(leader)[0]].crash()
	waitFor(t, "a warning about the missing voter", func() bool {
		return strings.Contains(s.nodes[leader].stderr.String(), "one more failure will stop all writes")
	})
}

// Every member returns the status of any other member, which it requests on the peer port.
func TestMemberStatus(t *testing.T) {
	t.Parallel()
	s := newCluster(t, 3, 0)
	s.start(1, 2, 3)
	leader := s.leader()
	for id := 1; id <= 3; id++ {
		var st api.Status
		a := s.nodes[1].want(http.StatusOK, http.MethodGet, fmt.Sprint("/v1/status?member=", id), "")
		if err := json.Unmarshal([]byte(a.body), &st); err != nil {
			t.Fatal(err)
		}
		if st.ID != uint64(id) || st.MemoryBytes < 1<<20 || st.DiskFreeBytes < 1<<20 ||
			id == leader && st.Vote != uint64(id) {
			t.Errorf("member %d (the leader is %d): %s", id, leader, a.body)
		}
	}
	s.nodes[3].crash()
	s.nodes[1].want(http.StatusGatewayTimeout, http.MethodGet, "/v1/status?member=3", "")
	s.nodes[1].want(http.StatusNotFound, http.MethodGet, "/v1/status?member=9", "")
}
