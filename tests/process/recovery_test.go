//go:build long

package process

import (
	"cmp"
	"fmt"
	"net/http"
	"net/url"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"pontoon/internal/base/secret"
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
	s.Spawn(4, "--join").WantFailure(1, "move the directory away first")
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

	waitForVoters(s.Procs[1], []uint64{1, 2, 3})
	for _, want := range [][]uint64{{1, 3, 4}, {1, 3, 5}} { // the second time, --id is not the current ID any more
		s.Procs[2].Kill()
		s.DeleteData(2)
		s.Start(2)
		waitForVoters(s.Procs[1], want)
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
	waitForVoters(s.Procs[1], []uint64{1, 3, 5})
}

// A member that has moved to another address still knows it after a restart of the whole cluster, when it cannot ask
// the others.
func TestProcessMove(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	s.Procs[1].Put("my-key", "hello")
	for id := 1; id <= 3; id++ {
		moved := s.Peer(id + 3)
		at := s.Procs[s.Others(id)[0]]
		s.Procs[id].Stop()
		at.WaitForStatus(http.StatusNoContent, http.MethodPut, fmt.Sprintf("/v1/members/%d", id), fmt.Sprintf(`{"peer_url":%q}`, moved))
		s.Members[id-1].PeerURL = moved
		s.Start(id)
		s.Procs[id].Get("my-key", "hello")
	}
	s.KillAll()
	s.Start(1, 2, 3)
	s.Procs[2].Get("my-key", "hello")
}

// The first member of a cluster that has grown lists only itself. When it has lost its directory, it does not create a
// second cluster while the others are calling it, and it can rejoin. If they call too late, it becomes unavailable,
// and its log says what to do.
func TestFirstMemberLosesDirectory(t *testing.T) {
	t.Parallel()
	for _, mode := range []string{"plain", "host certificates"} {
		t.Run(mode, func(t *testing.T) {
			t.Parallel()
			s := harness.NewCluster(t, 1)
			// The certificates of the other members are not valid for this host.
			s.Members[0].PeerURL = strings.Replace(s.Peer(1), "127.0.0.1", "localhost", 1)
			own := []string{"--cluster", s.Peer(1)}
			if mode != "plain" {
				company, err := secret.New().CA()
				harness.Must(t, err)
				certificate := func(hosts ...string) []string {
					pair, err := company.Issue(&url.URL{Scheme: "spiffe", Host: "company"}, hosts, time.Now())
					harness.Must(t, err)
					file := harness.WriteFile(t, s.Dir, fmt.Sprint(hosts[0], ".pem"), string(pair))
					return []string{"--cert", file, "--key", file}
				}
				authority := harness.WriteFile(t, s.Dir, "ca.pem", string(company.PEM()))
				s.Flags = append(certificate("127.0.0.1"), "--ca", authority)
				own = append(own, certificate("localhost", "127.0.0.1")...)
				s.SetClient(clientOf(t, company, "pontoon://pontoon/token/root"))
			}
			first := func(flags ...string) *harness.Process { return s.Spawn(1, append(flags, own...)...) }
			first().WaitReady()
			s.Procs[1].Put("my-key", "hello")
			s.Join(1)
			waitForVoters(s.Procs[2], []uint64{1, 2})
			s.Join(1)
			waitForVoters(s.Procs[3], []uint64{1, 2, 3})

			s.KillAll()
			s.DeleteData(1)
			first().WaitReady()
			s.Start(2, 3)
			s.Procs[1].WaitForLog("expect this member at its URL")
			s.Procs[1].WaitForStatus(http.StatusServiceUnavailable, http.MethodGet, "/my-key", "")
			s.Procs[1].Want(http.StatusServiceUnavailable, http.MethodPut, "/my-key", "lost")

			s.Kill(1)
			s.DeleteData(1)
			first().WantFailure(1, "is empty")

			// The disk reserve keeps the member from storing its first snapshot.
			first("--replace", "--disk-reserve", "1000000GiB").WaitForLog("serves clients")
			for range 2 {
				s.Kill(1)
				first("--replace").WaitForStatus(http.StatusOK, http.MethodGet, "/my-key", "")
				waitForVoters(s.Procs[1], []uint64{2, 3, 4})
			}
		})
	}
}

// Members that were replaced have new IDs. After a move, their URLs no longer identify them either.
func TestReplacedMembersMove(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	s.Procs[1].Put("my-key", "hello")
	for id := 1; id <= 3; id++ {
		s.Procs[id].Kill()
		harness.Must(t, os.RemoveAll(s.DataDir(id)))
		s.Spawn(id, "--replace").WaitReady()
	}
	s.KillAll()
	for id := 1; id <= 3; id++ {
		s.Members[id-1].PeerURL = s.Peer(id + 3)
	}
	for id := 1; id <= 3; id++ {
		s.Spawn(id, "--replace", "--moved")
	}
	for id := 1; id <= 3; id++ {
		s.Procs[id].WaitReady()
		s.Procs[id].Get("my-key", "hello")
	}
}

// Without the file LOCK, the directory of a running member is still in use. Once the member has stopped, all commands
// accept the directory, and its files keep their owner.
func TestDeletedLockFile(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 2)
	s.Procs[1].Put("color", "blue")
	dir := s.DataDir(1)
	harness.Must(t, os.Remove(filepath.Join(dir, "LOCK")))
	commands := [][]string{{"recover", "--dry-run"}, {"etcd", "export", "etcd.db"}, {"recover"}}
	launch := func(args []string, dir string) *harness.Process {
		return harness.Launch(t, s.Dir, nil, slices.Concat(args, []string{"--data-dir", dir})...)
	}
	refused := []*harness.Process{harness.Run(t, s.Command(1))}
	for _, args := range commands {
		refused = append(refused, launch(args, dir))
	}
	for _, p := range refused {
		p.WantFailure(1, "is in use by another process")
	}
	s.KillAll()

	// As root, the test gives the files to another user, who cannot access the test's own directory.
	public, err := os.MkdirTemp("/tmp", "pontoon-")
	harness.Must(t, err)
	defer os.RemoveAll(public)
	moved := filepath.Join(public, "data")
	owner := fmt.Sprint(cmp.Or(os.Geteuid(), 65532))
	harness.RunTool(t, "mv", dir, moved)
	harness.RunTool(t, "chown", "-R", owner, public)
	for _, args := range commands {
		launch(args, moved).WantExit(0)
	}
	if others := harness.RunTool(t, "find", moved, "!", "-user", owner); others != "" {
		t.Errorf("these files do not belong to the member's user, want none:\n%s", others)
	}

	harness.RunTool(t, "chown", "-R", fmt.Sprint(os.Geteuid()), public)
	harness.RunTool(t, "mv", moved, dir)
	s.Start(1)
	s.Procs[1].Get("color", "blue")
}

// A member also runs on a file system that cannot lock directories. The file LOCK then keeps other processes out.
func TestWithoutDirectoryLocks(t *testing.T) {
	t.Parallel()
	harness.Need(t, "strace")
	s := harness.StartCluster(t, 1)
	for _, errno := range []string{"EBADF", "EINVAL", "EOPNOTSUPP"} {
		s.Procs[1].Stop()
		const strace = `exec strace -D -f --seccomp-bpf -qq -o /dev/null -e trace=flock -e inject=flock:error=%s "$@"`
		s.SpawnInShell(1, fmt.Sprintf(strace, errno)).WaitReady()
	}
	harness.Run(t, s.Command(1)).WantFailure(1, "is in use by process")
}
