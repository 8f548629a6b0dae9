//go:build long

package process

import (
	"strings"
	"testing"

	"pontoon/tests/internal/harness"
)

// A member that was down too long, and one that is new, receive a snapshot.
func TestProcessSnapshotCatchUp(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 3, "--snapshot-entries", "50", "--catch-up-bytes", "0")
	down := s.Others(s.Leader())[0]
	rest := s.Others(down)
	s.Procs[down].Kill()
	delete(s.Procs, down)
	large := strings.Repeat("\xff\x00", 1<<19)
	s.Procs[rest[0]].Put("large", large)
	l := s.Load(rest...)
	l.WaitForWrites(400)
	l.Stop()
	s.Start(down)
	restarted := s.Procs[down]
	restarted.Get("large", large)
	restarted.WaitForLog("installed a snapshot")
	restarted.Kill()
	s.Start(down)
	s.Procs[down].Get("large", large)

	s.Join(down)
	s.Procs[4].Get("large", large)
	l.Verify()
	s.Procs[4].Kill()
	s.Start(4) // a restart needs no --join
	l.Verify()
}
