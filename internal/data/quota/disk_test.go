package quota

import (
	"testing"
	"time"

	"pontoon/internal/base/space"
	"pontoon/internal/data/kv"
	"pontoon/internal/data/replica"
)

// Snapshots that free nothing are requested less and less often. A growing log still causes one at once.
func TestSnapshotsThatFreeNothing(t *testing.T) {
	files := space.Files{Size: 1 << 30, Free: 40 << 20, Log: 5 * space.Segment}
	requests := 0
	planner := DiskPlanner{
		Monitor:         &Monitor{},
		Data:            &replica.Replica{State: kv.NewState()},
		Files:           func() (space.Files, error) { return files, nil },
		RequestSnapshot: func() { requests++ },
	}
	requestsIn := func(d time.Duration) int {
		requests = 0
		for range d / lookEvery {
			if _, err := planner.MakeRoom(t.Context()); err != nil {
				t.Fatal(err)
			}
		}
		return requests
	}

	if got := requestsIn(time.Hour); got < 60 || got > 70 {
		t.Errorf("%d snapshots were requested in an hour, want about one a minute", got)
	}
	files.Log += space.Segment
	if got := requestsIn(lookEvery); got != 1 {
		t.Errorf("%d snapshots were requested when the log grew, want 1", got)
	}
}
