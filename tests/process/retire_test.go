//go:build long

package process

import (
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"pontoon/api"
	"pontoon/internal/base/secret"
	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// waitForVoters waits until a member reports exactly the voters with these IDs.
func waitForVoters(member *harness.Process, want []uint64) {
	member.T.Helper()
	poll.Until(member.T, fmt.Sprintf("the voters to be %v", want), func() bool {
		var list api.MemberList
		var ids []uint64
		a, err := member.Try(http.MethodGet, "/v1/members", "")
		if err != nil || json.Unmarshal([]byte(a.Body), &list) != nil {
			return false
		}
		for _, m := range list.Members {
			if m.Role == api.RoleVoter {
				ids = append(ids, m.ID)
			}
		}
		return slices.Equal(ids, want)
	})
}

func transferLeadership(s *harness.Cluster, to int) {
	s.Procs[to].Want(http.StatusNoContent, http.MethodPost, "/v1/leader", fmt.Sprintf(`{"to":%d}`, to))
}

// wantRejoined waits until the process of member 3 is a voter with a new ID, and has deleted its old files.
func wantRejoined(s *harness.Cluster, id uint64) {
	s.T.Helper()
	waitForVoters(s.Procs[1], []uint64{1, 2, id})
	s.Procs[3].WaitReady()
	s.Procs[3].WaitForLog(fmt.Sprintf(`"member":%d`, id))
	poll.Until(s.T, "the old files to be deleted", func() bool {
		_, err := os.Stat(filepath.Join(s.DataDir(3), "old"))
		return errors.Is(err, fs.ErrNotExist)
	})
}

// wantMajorityWithMember3 kills member 1, and checks that the others have all writes and accept more.
func wantMajorityWithMember3(s *harness.Cluster, l *harness.Load) {
	s.T.Helper()
	s.Kill(1)
	s.Procs[3].WaitForStatus(http.StatusNoContent, http.MethodPut, "/my-key", "hello")
	l.Verify()
}

// Whichever file of a member is damaged, it rejoins under a new ID, with the same flags. Clients of the other members do
// not notice.
func TestProcessRecovery(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	transferLeadership(s, 1)
	l := s.Load(1, 2)
	for i, file := range []string{"wal", "snap/*.snap.db", "synced", "starts", "format"} {
		l.WaitForWrites(100)
		s.Kill(3)
		if file == "wal" {
			damageLog(t, s.DataDir(3))
		} else {
			names, err := filepath.Glob(filepath.Join(s.DataDir(3), file))
			harness.Must(t, err)
			for _, name := range names {
				b := harness.ReadFile(t, name)
				writeAt(t, name, int64(len(b)/2), b[len(b)/2]^1)
			}
		}
		s.Spawn(3)
		wantRejoined(s, uint64(4+i))
	}
	s.Procs[3].Stop()
	s.Start(3)
	wantRejoined(s, 8)
	l.CheckNoFailures("while a member was replaced")
	for _, p := range []*harness.Process{s.Procs[3], s.Procs[2]} {
		p.Stop()
	}
	s.Start(2, 3)
	if s.Procs[2].Logged("--cluster does not match") {
		t.Error("another member warns about the new ID")
	}
	wantMajorityWithMember3(s, l)
}

// A member whose data directory is rolled back rejoins under a new ID, whether or not it was the leader. It does so again
// if the same image is restored once more, although the ID in that image is removed by then.
func TestRollback(t *testing.T) {
	t.Parallel()
	for _, leader := range []int{1, 3} {
		t.Run(fmt.Sprint("leader=", leader), func(t *testing.T) {
			t.Parallel()
			s := harness.NewCluster(t, 3)
			s.HTTP = harness.WithToken(s.HTTP, s.RootToken(s.NewSecret()))
			s.Start(1, 2, 3)
			restore := image(s, 3)
			s.Start(3)
			transferLeadership(s, leader)
			l := s.Load(1, 2)
			for id := uint64(4); id <= 5; id++ {
				l.WaitForWrites(50)
				restore()
				s.Spawn(3).WaitForLog("rolled back")
				wantRejoined(s, id)
			}
			l.CheckNoFailures("while a member was replaced")
			wantMajorityWithMember3(s, l)
		})
	}
}

// One of two voters cannot be replaced. It stops, and pontoon recover continues with the other one.
func TestRollbackOfOneOfTwo(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 2)
	restore := image(s, 2)
	s.Start(2)
	s.Procs[1].Put("my-key", "hello")
	restore()
	for range 2 {
		s.Spawn(2).WantFailure(1, "pontoon recover")
	}
	s.Kill(1)
	s.Output("recover", "--data-dir", s.DataDir(1))
	s.Start(1)
	s.Procs[1].Get("my-key", "hello")
	s.Spawn(2).WantFailure(1, "start it with --replace and an empty --data-dir")
	s.DeleteData(2)
	s.Spawn(2, "--replace")
	waitForVoters(s.Procs[1], []uint64{1, 3})
}

// Two of three members retire. They wait, and keep their files, from which pontoon recover can create a cluster.
func TestRollbackOfMajority(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3)
	s.Procs[2].Put("my-key", "hello")
	var restore []func()
	for id := 2; id <= 3; id++ {
		s.Procs[id].Get("my-key", "hello")
		restore = append(restore, image(s, id))
		s.Start(id)
	}
	transferLeadership(s, 1)
	s.Kill(2, 3)
	for i, f := range restore { // one after the other, so that each reaches member 1 first
		f()
		s.Spawn(2 + i).WaitForLog("pontoon recover")
	}
	poll.Until(t, "clients to get the hint", func() bool {
		a, err := s.Procs[2].Try(http.MethodGet, "/readyz", "")
		return err == nil && a.Status == http.StatusServiceUnavailable && strings.Contains(a.Body, "pontoon recover")
	})
	s.KillAll()
	s.Output("recover", "--data-dir", s.DataDir(2))
	s.Start(2)
	s.Procs[2].Get("my-key", "hello")
	s.Procs[2].Put("my-key", "after")
}

// A member that an operator has removed does not rejoin when it finds damage, not even with --replace.
func TestRemovedMemberDoesNotRejoin(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3, "--replace")
	s.Kill(3)
	s.Procs[1].WaitForStatus(http.StatusNoContent, http.MethodDelete, "/3", "")
	harness.Must(t, os.RemoveAll(filepath.Join(s.DataDir(3), "wal")))
	for range 2 {
		s.Spawn(3).WantFailure(1, "was removed")
	}
	if m := s.MemberEntry(1, 4); m.ID != 0 {
		t.Errorf("the cluster has a new member: %+v", m)
	}
}

// A member whose certificate names its ID cannot rejoin on its own. It changes nothing, and its advice works.
func TestRetiredMemberNeedsNewCertificate(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 3)
	company, err := secret.New().CA()
	harness.Must(t, err)
	authority := harness.WriteFile(t, s.Dir, "ca.pem", string(company.PEM()))
	certificate := func(id int) []string {
		pair := issue(t, company, fmt.Sprint("pontoon://pontoon/member/", id))
		file := harness.WriteFile(t, s.Dir, fmt.Sprint("member", id), string(pair))
		return []string{"--cert", file, "--key", file, "--ca", authority}
	}
	s.SetClient(clientOf(t, company, "pontoon://pontoon/token/root"))
	for id := 1; id <= 3; id++ {
		s.Spawn(id, certificate(id)...)
	}
	s.WaitReady(1, 2, 3)
	s.Kill(3)
	harness.Must(t, os.RemoveAll(filepath.Join(s.DataDir(3), "wal")))
	s.Spawn(3, certificate(3)...).WantFailure(1, "pontoon://pontoon/member/4")
	waitForVoters(s.Procs[1], []uint64{1, 2, 3})
	cluster := fmt.Sprintf("1=%s,2=%s,4=%s", s.Peer(1), s.Peer(2), s.Peer(3))
	s.Spawn(3, append(certificate(4), "--id", "4", "--cluster", cluster, "--data-dir", s.DataDir(3))...)
	wantRejoined(s, 4)
}
