package quota

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"go.uber.org/zap"

	"pontoon/internal/base/logging"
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
		Log:             zap.NewNop(),
	}
	requestsIn := func(d time.Duration) int {
		requests = 0
		for range d / checkEvery {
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
	if got := requestsIn(checkEvery); got != 1 {
		t.Errorf("%d snapshots were requested when the log grew, want 1", got)
	}
}

// A volume that is too small for the reserve is reported with its minimum size, until it has that size.
func TestVolumeTooSmallForReserve(t *testing.T) {
	log := logging.TrackFailures(zap.NewNop())
	for _, x := range []struct {
		sizeMiB, reserveMiB int64
		want                string
	}{
		{256, 256, "it has 256 MiB, but needs at least 466 MiB"},
		{400, 256, "lower --disk-reserve"},
		{466, 256, "[]"},
		{400, 128, "[]"},
		{150, 0, "[]"},
		{0, 256, "[]"}, // the size is unknown
	} {
		planner := DiskPlanner{
			Monitor: &Monitor{DiskReserve: x.reserveMiB << 20},
			Data:    &replica.Replica{State: kv.NewState()},
			Files:   func() (space.Files, error) { return space.Files{Size: x.sizeMiB << 20}, nil },
			Log:     log,
		}
		if _, err := planner.MakeRoom(t.Context()); err != nil {
			t.Fatal(err)
		}
		if got := fmt.Sprint(logging.Failures(log)); !strings.Contains(got, x.want) {
			t.Errorf("with %d MiB and a reserve of %d MiB, the problems are %s, want %q", x.sizeMiB, x.reserveMiB, got, x.want)
		}
	}
}
