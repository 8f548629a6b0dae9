package host

import (
	"context"
	"runtime"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestPercent(t *testing.T) {
	for _, tt := range []struct {
		alive   int64
		share   float64
		percent int
	}{
		{0, shareServing, 75}, // the same as for 4 MiB
		{2 << 20, shareServing, 75},
		{8 << 20, shareServing, 75},
		{40 << 20, shareServing, 75},
		{80 << 20, shareServing, 50},
		{256 << 20, shareServing, 25},
		{10 << 30, shareServing, 25},
		{20 << 20, shareLoading, 100},
		{10 << 30, shareLoading, 100},
	} {
		if got := percentFor(tt.alive, tt.share); got != tt.percent {
			t.Errorf("%d bytes alive, share %v: %d percent, not %d", tt.alive, tt.share, got, tt.percent)
		}
	}
}

// The percentage is set only if the difference is significant.
func TestTuner(t *testing.T) {
	var alive int64
	var sets []int
	g := &Tuner{liveHeap: func() int64 { return alive }, setPercent: func(percent int) { sets = append(sets, percent) }}
	for _, mib := range []int64{1, 1, 128, 130, 400} {
		alive = mib << 20
		g.tune()
	}
	g.Serving()
	for _, mib := range []int64{400, 410, 125, 120, 260} {
		alive = mib << 20
		g.tune()
	}
	if want := []int{100, 25, 32, 25}; !slices.Equal(sets, want) {
		t.Errorf("set to %v, not %v", sets, want)
	}
}

// The tuner keeps adjusting the percentage until the process ends.
func TestTunerRuns(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		ctx, cancel := context.WithCancel(t.Context())
		alive, sets := int64(128<<20), 0
		g := &Tuner{liveHeap: func() int64 { alive *= 2; return alive }, setPercent: func(int) { sets++ }}
		go g.run(ctx)
		time.Sleep(3*tuneInterval + tuneInterval/2)
		synctest.Wait()
		if alive != 128<<23 || sets != 1 {
			t.Errorf("%d bytes alive, set %d times", alive, sets)
		}
		cancel()
	})
}

func TestMeasureHeap(t *testing.T) {
	const size = 32 << 20
	before := MeasureHeap()
	held := make([]byte, size)
	during := MeasureHeap()
	runtime.KeepAlive(held)
	if after := MeasureHeap(); during-before < size*9/10 || during-after < size*9/10 || after <= 0 {
		t.Errorf("%d bytes before an allocation of %d, %d during, and %d after", before, size, during, after)
	}
}
