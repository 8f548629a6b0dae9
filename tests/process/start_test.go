package process

import (
	"testing"

	"pontoon/internal/testing/poll"
	"pontoon/tests/internal/harness"
)

// A member can be stopped while it waits to be accepted by the cluster.
func TestProcessStopWhileJoining(t *testing.T) {
	t.Parallel()
	s := harness.StartCluster(t, 1)
	s.Listed = 2
	p := s.Spawn(2, "--join")
	p.WaitForLog("waiting for a cluster")
	p.Stop()
	if p.Logged("gave up after") {
		t.Error("the member was stopped, but logs a timeout")
	}
}

// The process sets the percentage for garbage collection itself, unless GOGC is set.
func TestProcessGC(t *testing.T) {
	t.Parallel()
	s := harness.NewCluster(t, 1)
	percent := func() float64 { return s.Procs[1].Metric("go_gc_gogc_percent") }

	s.Env = []string{"GOGC="}
	s.Start(1)
	// The percentage is rounded down.
	poll.Until(t, "the percentage for a small heap", func() bool { return percent() == 74 || percent() == 75 })
	s.Kill(1)

	s.Env = []string{"GOGC=77"}
	s.Start(1)
	if got := percent(); got != 77 {
		t.Errorf("the percentage is %v with GOGC=77", got)
	}
}
