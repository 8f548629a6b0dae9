//go:build long

package process

import (
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// image stops a member and copies its data directory. restore kills the member and replaces the directory with the copy.
func image(s *harness.Cluster, id int) (restore func()) {
	s.Procs[id].Stop()
	dir := filepath.Join(s.T.TempDir(), "image")
	harness.Must(s.T, os.CopyFS(dir, os.DirFS(s.DataDir(id))))
	return func() {
		if s.Procs[id].Running() {
			s.Kill(id)
		}
		harness.Must(s.T, errors.Join(os.RemoveAll(s.DataDir(id)), os.CopyFS(s.DataDir(id), os.DirFS(dir))))
	}
}

// rollBackSoleVoter returns a stopped cluster of voter 1 and learner 2, in which only the learner has the last write.
func rollBackSoleVoter(t *testing.T) *harness.Cluster {
	s := harness.StartCluster(t, 1)
	s.Output("members", "add", "--learner", s.Peer(2), "--endpoints", s.ClientURL(1))
	s.Listed = 2
	s.Spawn(2, "--join").WaitReady()
	restore := image(s, 1)
	s.Start(1)
	s.Procs[1].Put("my-key", "hello")
	s.Procs[2].WaitForStatus(http.StatusOK, http.MethodGet, "/my-key", "")
	s.Procs[2].Stop()
	restore()
	return s
}

// wantLossReported waits until the first problem in the status of a member names member 1.
func wantLossReported(s *harness.Cluster, id int) {
	s.T.Helper()
	poll.Until(s.T, "the status to report the loss", func() bool {
		st, err := s.Procs[id].TryStatus()
		return err == nil && len(st.Problems) > 0 && strings.HasPrefix(st.Problems[0], "member 1 has lost data")
	})
}

// A sole voter that was rolled back retires before it serves. The cluster can be recovered from its learner.
func TestSoleVoterAsksLearner(t *testing.T) {
	t.Parallel()
	s := rollBackSoleVoter(t)
	wrongMember := harness.Launch(t, s.Dir, nil, "recover", "--data-dir", s.DataDir(1))
	wrongMember.WantFailure(1, "run pontoon recover on a learner")
	s.Spawn(2).WaitForLog("serves clients")
	s.Spawn(1).WantFailure(1, "member 2 has committed entry")
	wantLossReported(s, 2)

	s.Procs[2].Stop()
	s.Output("recover", "--data-dir", s.DataDir(2))
	s.Start(2)
	s.Procs[2].Get("my-key", "hello")
}

// A sole voter serves if its learner does not answer. When the learner returns, both report the loss, even if the
// voter's log has grown longer than the learner's. The cluster can still be recovered from the learner.
func TestSoleVoterServesWithoutLearner(t *testing.T) {
	t.Parallel()
	for _, writes := range []int{0, 1, 50} {
		t.Run(fmt.Sprint(writes, " writes"), func(t *testing.T) {
			t.Parallel()
			s := rollBackSoleVoter(t)
			s.Start(1)
			s.Procs[1].WantLog("learners did not answer")
			for range writes {
				s.Procs[1].Put("other-key", "hello")
			}
			s.Spawn(2)
			wantLossReported(s, 1)
			wantLossReported(s, 2)

			s.Procs[1].Stop()
			s.Procs[2].Stop()
			s.Output("recover", "--data-dir", s.DataDir(2))
			s.Start(2)
			s.Procs[2].Get("my-key", "hello")
		})
	}
}
