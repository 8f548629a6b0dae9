//go:build long

package process

import (
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"testing"

	"pontoon/internal/testing/poll"
	"pontoon/pontoontest"
	"pontoon/tests/internal/harness"
)

// All members get new addresses while none is running, so the cluster could not be updated before. Some members get
// addresses that others had.
func TestAllMove(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	s.Procs[1].Put("my-key", "hello")
	s.KillAll()
	free := s.Peer(1)
	for id := 1; id <= 3; id++ {
		s.Members[id-1].PeerURL = s.Peer(id + 1)
	}
	s.Spawn(1).WantFailure(1, "--moved")
	for id := 1; id <= 3; id++ {
		s.Spawn(id, "--moved")
	}
	for id := 1; id <= 3; id++ {
		s.Procs[id].WaitReady()
		s.Procs[id].Get("my-key", "hello")
		poll.Until(t, "the new address in the member table", func() bool {
			return slices.Equal(s.MemberEntry(1, id).PeerURLs, []string{s.Peer(id)})
		})
	}
	for _, p := range s.Procs {
		poll.Until(t, p.Name+" to connect to the others at their new addresses", func() bool {
			active := 0
			for _, peer := range p.Status().Peers {
				if peer.Active {
					active++
				}
			}
			return active == 2
		})
	}
	s.Members[3].PeerURL = free
	s.Join(1)
	s.KillAll()
	s.Start(1, 2, 3, 4)
	s.Procs[2].Get("my-key", "hello")
}

// Three of four members lose their data and create a new cluster. The fourth has data of the old cluster, and the
// longer log. It must not join the new one, and logs what to do.
func TestOldData(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 3)
	create := func() {
		s.Listed = 3
		s.Start(1, 2, 3)
		s.Procs[1].Want(http.StatusNoContent, http.MethodPost, "/4", s.Peer(4))
		s.Listed = 4
	}
	create()
	s.Spawn(4, "--join").WaitReady()
	for i := range 200 {
		s.Procs[4].Put(fmt.Sprint("old-", i), "before")
	}
	s.KillAll()
	for id := 1; id <= 3; id++ {
		s.DeleteData(id)
	}
	create()
	s.Spawn(4, "--join").WantFailure(1, "choose another --data-dir")
	old := s.Spawn(4)
	s.Procs[1].WaitForLog("a peer of another cluster")
	for id := 1; id <= 3; id++ {
		s.Procs[id].Put("my-key", fmt.Sprint(id))
	}
	old.Want(http.StatusServiceUnavailable, http.MethodGet, "/old-7", "")
	s.Procs[2].Want(http.StatusNotFound, http.MethodGet, "/old-7", "")
	old.Kill()
	s.DeleteData(4)
	s.Spawn(4, "--join").WaitReady()
	s.Procs[4].Get("my-key", "3")
}

// Three members are added to --cluster of a cluster of two, and they start first. They do not create another cluster,
// and log how to add them to the existing one.
func TestLongerList(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 2)
	s.Procs[1].Put("my-key", "hello")
	s.KillAll()
	s.Listed = 5
	for id := 3; id <= 5; id++ {
		p := s.Spawn(id)
		p.WaitForLog("no response from " + s.Peer(1))
	}
	s.Start(1, 2)
	for id := 3; id <= 5; id++ {
		command := fmt.Sprint("pontoon members add --id ", id, " ", s.Peer(id), " --endpoints http://127.0.0.1:")
		s.Procs[1].WaitForLog(command)
		s.Procs[id].WaitForLog(command)
		s.Procs[id].Want(http.StatusServiceUnavailable, http.MethodGet, "/my-key", "")
	}
	s.Procs[2].Get("my-key", "hello")
	s.Procs[1].Want(http.StatusNoContent, http.MethodPost, "/3", s.Peer(3))
	s.Procs[3].WaitReady() // without --join or a restart
	s.Procs[3].Get("my-key", "hello")
}

// The majority is permanently lost, and the last member forms a new cluster. If the old members are started after all,
// they exit and change nothing. New members can join.
func TestRecover(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	for i := range 20 {
		s.Procs[1].Put(fmt.Sprint("key-", i), "before")
	}
	recoverMember := func(id int) *harness.Process {
		return harness.Launch(t, s.Dir, nil, "recover", "--data-dir", s.DataDir(id), "--id", fmt.Sprint(id))
	}
	s.Procs[3].Kill()
	recoverMember(1).WantFailure(1, "in use by process")
	s.Procs[1].Kill()
	delete(s.Procs, 1)
	s.Start(3)
	recoverMember(1).WantFailure(1, "members [1 2 3] form a majority")
	s.KillAll()
	wrongID := harness.Launch(t, s.Dir, nil, "recover", "--data-dir", s.DataDir(1), "--id", "2")
	wrongID.WantFailure(1, "belongs to member 1")
	harness.Launch(t, s.Dir, nil, "recover").WantFailure(2, "data-dir")
	p := recoverMember(1)
	indexes := regexp.MustCompile(`commit index was \d+ and its log ends at \d+`)
	if code := p.Wait(); code != 0 || !indexes.MatchString(p.Stdout()) {
		t.Fatalf("exit code %d: %s", code, p.Stdout())
	}
	s.Start(1)
	s.Procs[1].Put("my-key", "after")
	for id := 2; id <= 3; id++ {
		s.Spawn(id)
	}
	for id := 2; id <= 3; id++ {
		s.Procs[id].WantExit(0)
		s.Procs[id].WantLog("continues as")
		s.Spawn(id).WantFailure(1, "IDs are never reused")
	}
	s.Join(1)
	s.Procs[4].Get("my-key", "after")
	for i := range 20 {
		s.Procs[4].Get(fmt.Sprint("key-", i), "before")
	}
}

// A member that has lost its data is started with --replace and its usual flags. It takes its old place under a new ID,
// which it keeps after restarts. This is refused while another process is running under the old ID.
func TestReplace(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 3, "--replace")
	file := s.NewSecret() // the certificate of the old ID does not work for the new one
	s.HTTP = harness.WithToken(s.HTTP, s.RootToken(file))
	s.Start(1, 2, 3)
	s.Procs[1].Put("my-key", "hello")
	duplicate := harness.Run(t, s.Command(2, "--data-dir", "other", "--listen-etcd=",
		"--listen-peer", pontoontest.FreeAddress(t), "--listen-client", pontoontest.FreeAddress(t)))
	duplicate.WaitForLog("member 2 is already running")
	duplicate.Kill()

	waitForVoters(s, 1, 1, 2, 3)
	for _, want := range [][]uint64{{1, 3, 4}, {1, 3, 5}} { // the second time, --id is not the current ID any more
		s.Procs[2].Kill()
		s.DeleteData(2)
		s.Start(2)
		waitForVoters(s, 1, want...)
		s.Procs[2].Get("my-key", "hello")
		s.Procs[2].Stop()
		s.Start(2)
		if id := s.Procs[2].Status().ID; id != want[2] {
			t.Errorf("after a restart it is member %d, want %d", id, want[2])
		}
	}
	s.KillAll()
	s.Start(1, 2, 3)
	s.Procs[2].Get("my-key", "hello")
	waitForVoters(s, 1, 1, 3, 5)
}
